//! Writes WAL records that no member would write.
use detcd_core::proto::walpb;
use prost::Message;

/// Builds a WAL segment from these records, with valid checksums.
pub fn frames(records: Vec<walpb::Record>) -> Vec<u8> {
    let (mut bytes, mut crc) = (Vec::new(), 0);
    for record in records {
        crc = crc32c::crc32c_append(crc, record.data());
        let record = walpb::Record { crc: Some(crc), ..record }.encode_to_vec();
        let pad = record.len().wrapping_neg() % 8;
        let flag = if pad == 0 { 0 } else { (0x80 | pad as u64) << 56 };
        bytes.extend((record.len() as u64 | flag).to_le_bytes());
        bytes.extend(record);
        bytes.extend(&[0; 7][..pad]);
    }
    bytes
}
