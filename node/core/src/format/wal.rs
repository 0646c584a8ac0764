//! etcd's write-ahead log (WAL): the encoding of its records in a segment. etcd's own code is in
//! `server/storage/wal/encoder.go` and `server/storage/wal/decoder.go`.
//!
//! A segment is a sequence of frames, followed by zeros. Every frame starts at a multiple of 8 bytes.
//!
//! ```text
//! | length: u64 LE | record: protobuf | pad: 0..7 zero bytes |
//!   low 56 bits: size of the record; if it is padded, the top byte is 0x80 + size of the pad
//! record: type = 1, crc = 2, data = 3
//! ```
//!
//! The CRC-32C covers only `data`. It is a chain over all records and segments: each checksum continues the one before.
//! A segment begins with a record of type "crc", which holds the value of the chain so far, so that reading can begin
//! at any segment.
//!
//! Invariants:
//! - A length of 0 is never written, so zeros are never mistaken for a frame.
//! - A reader never skips a damaged frame. It reports whether the damage looks like a torn write: after a power loss,
//!   one of the frame's 512-byte sectors is all zero. Other damage does not look like that.
//! - No checksum covers a frame's length field. But the record inside the frame states the length of its own data. If
//!   the record is valid when read with that length, the frame does not count as torn, even if its length field is
//!   wrong.
//!
//! This module does not know about files and fsync. It works on bytes in memory.
use bytes::Bytes;
use prost::Message;
use raft::eraftpb::{Entry, EntryType};

use super::position;
use crate::{
    image,
    limits::RECORD_BYTES_MAX,
    proto::{
        etcdserverpb, raftpb, walpb,
        wire::{self, Value},
    },
    types::{ClusterId, Index, MemberId, Term},
};

/// The unit that a disk writes atomically, in bytes. After a torn write each sector is either old or new.
pub const SECTOR_BYTES: usize = 512;
const LENGTH_BYTES: usize = 8;
const LENGTH_MASK: u64 = (1 << 56) - 1;
/// The most bytes that a record takes in addition to its data: six varints before the data, and the padding after it.
const FRAME_REST_BYTES_MAX: usize = 6 * 10 + 7;

/// The state of raft that must be durable, besides the entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct HardState {
    pub term: Term,
    /// The member that this member voted for in `term`.
    pub vote: Option<MemberId>,
    pub commit: Index,
}

image!(HardState { term, vote, commit });

/// The member and the cluster that a log belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Metadata {
    pub member: MemberId,
    pub cluster: ClusterId,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Record {
    Metadata(Metadata),
    Entry(Entry),
    State(HardState),
    /// The value of the checksum chain at the beginning of the segment.
    Crc(u32),
    /// A snapshot of this index exists, so entries up to it may be missing.
    Snapshot(WalSnapshot),
}

#[derive(Debug, Clone, PartialEq)]
/// Points to a snapshot, which is stored elsewhere. `conf_state` is `None` for index 0 and in logs of etcd before 3.5.
pub struct WalSnapshot {
    pub index: Index,
    pub term: Term,
    pub conf_state: Option<raftpb::ConfState>,
}

const METADATA: i64 = 1;
const ENTRY: i64 = 2;
const STATE: i64 = 3;
const CRC: i64 = 4;
const SNAPSHOT: i64 = 5;

/// The most bytes that an encoded entry has before its data: three numbers and the length of the data, each with its
/// protobuf tag.
const ENTRY_HEAD_BYTES_MAX: usize = 4 * (1 + 10);

/// Returns the file name of a segment. `first` is the first log index that the segment may hold.
pub fn segment_name(sequence: u64, first: Index) -> String {
    format!("{sequence:016x}-{:016x}.wal", first.0)
}

pub fn parse_segment_name(name: &str) -> Option<(u64, Index)> {
    let (sequence, first) = name.strip_suffix(".wal")?.split_once('-')?;
    let hex = |digits: &str| (digits.len() == 16).then(|| u64::from_str_radix(digits, 16).ok()).flatten();
    Some((hex(sequence)?, Index(hex(first)?)))
}

/// Encodes frames and continues the checksum chain.
#[derive(Debug, Clone)]
pub struct Writer {
    crc: u32,
}

impl Writer {
    /// Creates a writer. `crc` is the value of the checksum chain so far, which is 0 in a new log.
    pub fn new(crc: u32) -> Writer {
        Writer { crc }
    }

    /// Appends the frames that begin a segment. `state` is `None` in the first segment of a log.
    pub fn begin(&mut self, out: &mut Vec<u8>, metadata: Metadata, state: Option<HardState>) {
        self.frame(out, CRC, &[]);
        let Metadata { member, cluster } = metadata;
        let metadata = etcdserverpb::Metadata { node_id: Some(member.0), cluster_id: Some(cluster.0) };
        self.frame(out, METADATA, &[&metadata.encode_to_vec()]);
        match state {
            Some(state) if state == HardState::default() => {}
            Some(state) => self.state(out, state),
            None => self.snapshot(out, &WalSnapshot { index: Index(0), term: Term(0), conf_state: None }),
        }
    }

    pub fn entry(&mut self, out: &mut Vec<u8>, entry: &Entry) {
        let kind = match entry.entry_type {
            EntryType::EntryNormal => raftpb::EntryType::EntryNormal,
            EntryType::EntryConfChange => raftpb::EntryType::EntryConfChange,
            EntryType::EntryConfChangeV2 => {
                panic!("a joint conf change must not reach the log, because etcd stops on it")
            }
        };
        let (kind, term, index) = (Some(kind as i32), Some(entry.term), Some(entry.index));
        let before_data = raftpb::Entry { r#type: kind, term, index, data: None };
        let (mut space, size) = ([0; ENTRY_HEAD_BYTES_MAX], entry.data.len());
        let mut rest = &mut space[..];
        before_data.encode(&mut rest).expect("three numbers fit");
        if size > 0 {
            // Only the field's prefix is encoded here. The data can follow separately, because it is the last field of
            // both the entry and the record.
            wire::put_prefix(raftpb::Entry::DATA, size, &mut rest);
        }
        let unused = rest.len();
        self.frame(out, ENTRY, &[&space[..ENTRY_HEAD_BYTES_MAX - unused], &entry.data]);
    }

    pub fn state(&mut self, out: &mut Vec<u8>, state: HardState) {
        let HardState { term, vote, commit } = state;
        let state =
            raftpb::HardState { term: Some(term.0), vote: Some(MemberId::or_zero(vote)), commit: Some(commit.0) };
        self.frame(out, STATE, &[&state.encode_to_vec()]);
    }

    pub fn snapshot(&mut self, out: &mut Vec<u8>, record: &WalSnapshot) {
        assert!(record.index == Index(0) || record.conf_state.is_some(), "a snapshot record needs its voters");
        let conf_state = record.conf_state.clone();
        let record = walpb::Snapshot { index: Some(record.index.0), term: Some(record.term.0), conf_state };
        self.frame(out, SNAPSHOT, &[&record.encode_to_vec()]);
    }

    /// Appends a frame with one record. The record's data is the concatenation of the slices in `data`, which saves
    /// copying a large entry twice. `data` is empty for a record without data.
    fn frame(&mut self, out: &mut Vec<u8>, kind: i64, data: &[&[u8]]) {
        self.crc = data.iter().fold(self.crc, |crc, part| crc32c::crc32c_append(crc, part));
        let size = data.iter().map(|part| part.len()).sum::<usize>();
        let before_data = walpb::Record { r#type: Some(kind), crc: Some(self.crc), data: None };
        let mut length = before_data.encoded_len();
        if !data.is_empty() {
            length += wire::delimited_len(walpb::Record::DATA, size);
        }
        assert!(length > 0 && length <= RECORD_BYTES_MAX, "a record of {length} bytes");
        let pad = length.wrapping_neg() % 8;
        let flag = if pad == 0 { 0 } else { (0x80 | pad as u64) << 56 };
        out.reserve(LENGTH_BYTES + length + pad);
        out.extend_from_slice(&(length as u64 | flag).to_le_bytes());
        before_data.encode(out).expect("a Vec grows");
        if !data.is_empty() {
            wire::put_prefix(walpb::Record::DATA, size, out);
            data.iter().for_each(|part| out.extend_from_slice(part));
        }
        out.extend_from_slice(&[0; 7][..pad]);
    }
}

/// A damaged frame.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct Damage {
    /// The offset of the frame in the segment, in bytes.
    pub offset: usize,
    /// Whether an interrupted write explains the damage.
    pub torn: bool,
    pub reason: String,
}

/// Reads the records of a segment, or of a part of one. Returned entries share the reader's buffer instead of copying
/// their data, so each one keeps the whole buffer in memory.
#[derive(Debug)]
pub struct Reader<'a> {
    segment: &'a Bytes,
    offset: usize,
    /// The value of the checksum chain. It is `None` before the first record of the segment where reading begins.
    crc: Option<u32>,
}

impl<'a> Reader<'a> {
    /// Creates a reader. `crc` is the value of the checksum chain at the end of the previous segment, or `None` if
    /// reading begins with this one.
    pub fn new(segment: &'a Bytes, crc: Option<u32>) -> Reader<'a> {
        Reader { segment, offset: 0, crc }
    }

    /// Creates a reader for a part of a segment. `part` must begin at a sector boundary, and `offset` is where its next
    /// frame begins. All offsets are relative to the beginning of `part`.
    pub fn at(part: &'a Bytes, offset: usize, crc: Option<u32>) -> Reader<'a> {
        Reader { segment: part, offset, crc }
    }

    /// Returns the offset up to which the next [`Reader::read`] may look. If the reader holds only a part of the
    /// segment and that part ends before this offset, `read` may wrongly report damage or the end of the log. The
    /// caller must then retry with a longer part.
    pub fn extent(&self) -> usize {
        let (field, record) = self.segment[self.offset..].split_first_chunk().unwrap_or((&[0; LENGTH_BYTES], &[]));
        let lengths = [Some(u64::from_le_bytes(*field) & LENGTH_MASK), own_length(record)];
        let longest = lengths.into_iter().flatten().filter(|length| *length <= RECORD_BYTES_MAX as u64).max();
        self.offset + LENGTH_BYTES + longest.unwrap_or(0) as usize + FRAME_REST_BYTES_MAX
    }

    /// The offset of the next frame. At the end of the log or after an error, this is where the valid log ends.
    pub fn offset(&self) -> usize {
        self.offset
    }

    pub fn crc(&self) -> Option<u32> {
        self.crc
    }

    /// Returns the next record, or `None` at the first zeros or at the end of the segment.
    pub fn read(&mut self) -> Result<Option<Record>, Damage> {
        let rest = &self.segment[self.offset..];
        let Some(length) = rest.first_chunk::<LENGTH_BYTES>() else {
            return match rest.iter().all(|byte| *byte == 0) {
                true => Ok(None),
                false => Err(self.damage(rest.len(), "the segment ends inside a length field".into())),
            };
        };
        let field = u64::from_le_bytes(*length);
        if field == 0 {
            // A zero length followed by a valid record is corruption, unless the length field is the last thing in its
            // sector. In that case a torn write may have lost this sector but kept the next one.
            let ends_sector = (self.offset + LENGTH_BYTES).is_multiple_of(SECTOR_BYTES);
            return match self.begins_with_valid_record(&rest[LENGTH_BYTES..]) && !ends_sector {
                true => Err(self.damage(LENGTH_BYTES, "a valid record follows a length of 0".into())),
                false => Ok(None),
            };
        }
        let length = (field & LENGTH_MASK) as usize;
        let top = (field >> 56) as u8;
        let pad = if top & 0x80 != 0 { usize::from(top & 7) } else { 0 };
        if length == 0 || length > RECORD_BYTES_MAX || top & 0x78 != 0 || !(length + pad).is_multiple_of(8) {
            return Err(self.damage(LENGTH_BYTES, format!("{field:#018x} is not a valid record length")));
        }
        let size = LENGTH_BYTES + length + pad;
        let Some(frame) = rest.get(..size) else {
            let (have, need) = (rest.len(), size);
            let reason = format!("a record of {need} bytes begins only {have} bytes before the end of the segment");
            // Treat the sectors beyond the end of the file as zero, as if a crash had interrupted the write that
            // extends the file.
            let torn = !self.begins_with_valid_record(&rest[LENGTH_BYTES..]);
            return Err(Damage { torn, ..self.damage(have, reason) });
        };
        let record = self
            .decode(self.segment.slice_ref(&frame[LENGTH_BYTES..][..length]))
            .map_err(|reason| self.damage(size, reason))?;
        self.offset += size;
        Ok(Some(record))
    }

    fn decode(&mut self, bytes: Bytes) -> Result<Record, String> {
        let record =
            walpb::Record::decode(bytes).map_err(|error| format!("the record is not valid protobuf: {error}"))?;
        let (kind, stored) = (record.r#type(), record.crc());
        let data = record.data.unwrap_or_default();
        if kind == CRC {
            return match self.crc {
                Some(crc) if crc != stored => Err(format!(
                    "the segment continues checksum {stored:08x}, but the previous segment ends with {crc:08x}"
                )),
                _ => {
                    self.crc = Some(stored);
                    Ok(Record::Crc(stored))
                }
            };
        }
        let crc = self.crc.ok_or("the segment does not begin with a checksum record")?;
        let computed = crc32c::crc32c_append(crc, &data);
        if computed != stored {
            return Err(format!("the stored checksum is {stored:08x}, the computed one is {computed:08x}"));
        }
        let record = parse(kind, data)?;
        self.crc = Some(computed);
        Ok(record)
    }

    /// Describes a damaged frame of `size` bytes. It counts as torn if one of its sectors is all zero. The sector that
    /// holds the length was written, because the length is not zero. etcd's test is `isTornEntry` in
    /// `server/storage/wal/decoder.go`.
    fn damage(&self, size: usize, reason: String) -> Damage {
        let end = (self.offset + size).min(self.segment.len());
        let mut at = (self.offset + LENGTH_BYTES).min(end);
        let mut torn = false;
        while at < end {
            let next = (at / SECTOR_BYTES + 1) * SECTOR_BYTES;
            torn |= self.segment[at..next.min(end)].iter().all(|byte| *byte == 0);
            at = next;
        }
        torn = torn && !self.begins_with_valid_record(&self.segment[self.offset + LENGTH_BYTES..]);
        Damage { offset: self.offset, torn, reason }
    }

    /// Whether these bytes begin with a record that continues the checksum chain. The record's length is taken from its
    /// own fields, not from the frame.
    fn begins_with_valid_record(&self, bytes: &[u8]) -> bool {
        let Some((kind, stored, data)) = split_record(bytes) else { return false };
        match self.crc {
            Some(crc) if kind == CRC => crc == stored,
            Some(crc) => crc32c::crc32c_append(crc, data) == stored,
            None => kind == CRC,
        }
    }
}

/// Parses the record at the start of `bytes` and returns `(type, checksum, data)`. Returns `None` if the record or its
/// padding is incomplete.
fn split_record(bytes: &[u8]) -> Option<(i64, u32, &[u8])> {
    let mut rest = bytes;
    let (walpb::Record::TYPE, Value::Number(kind)) = wire::take(&mut rest)? else { return None };
    let (walpb::Record::CRC, Value::Number(crc)) = wire::take(&mut rest)? else { return None };
    let crc = u32::try_from(crc).ok()?;
    let data = if wire::begins_with(rest, walpb::Record::DATA) { wire::take_delimited(&mut rest)?.1 } else { &[] };
    let pad = (bytes.len() - rest.len()).wrapping_neg() % 8;
    (rest.len() >= pad).then_some((kind as i64, crc, data))
}

/// Returns the length of a record's data as encoded in the record itself, as opposed to the frame's length field.
fn own_length(mut record: &[u8]) -> Option<u64> {
    wire::take(&mut record)?;
    wire::take(&mut record)?;
    let mut length = record.get(1..).filter(|_| wire::begins_with(record, walpb::Record::DATA))?;
    prost::encoding::decode_varint(&mut length).ok()
}

fn parse(kind: i64, data: Bytes) -> Result<Record, String> {
    let invalid = |what: &'static str| move |error: prost::DecodeError| format!("invalid {what}: {error}");
    Ok(match kind {
        METADATA => {
            let metadata = etcdserverpb::Metadata::decode(data).map_err(invalid("metadata"))?;
            let (member, cluster) = (MemberId(metadata.node_id()), ClusterId(metadata.cluster_id()));
            Record::Metadata(Metadata { member, cluster })
        }
        ENTRY => Record::Entry(parse_entry(raftpb::Entry::decode(data).map_err(invalid("entry"))?)?),
        STATE => {
            let state = raftpb::HardState::decode(data).map_err(invalid("state"))?;
            let (term, vote) = (Term(position(state.term())?), MemberId::unless_zero(state.vote()));
            Record::State(HardState { term, vote, commit: Index(position(state.commit())?) })
        }
        SNAPSHOT => {
            let record = walpb::Snapshot::decode(data).map_err(invalid("snapshot record"))?;
            let (index, term) = (Index(position(record.index())?), Term(position(record.term())?));
            Record::Snapshot(WalSnapshot { index, term, conf_state: record.conf_state })
        }
        _ => return Err(format!("the record has the unknown type {kind}")),
    })
}

fn parse_entry(entry: raftpb::Entry) -> Result<Entry, String> {
    let kind = match entry.r#type.unwrap_or(0) {
        0 => EntryType::EntryNormal,
        1 => EntryType::EntryConfChange,
        other => return Err(format!("entry {} has the unsupported type {other}", entry.index())),
    };
    let mut parsed = Entry::default();
    parsed.set_entry_type(kind);
    (parsed.term, parsed.index) = (position(entry.term())?, position(entry.index())?);
    parsed.data = entry.data.unwrap_or_default();
    Ok(parsed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(index: u64, data: &'static [u8]) -> Entry {
        let mut entry = Entry::default();
        (entry.index, entry.term, entry.data) = (index, 2, Bytes::from_static(data));
        entry
    }

    fn log() -> (Vec<u8>, Vec<Record>) {
        let metadata = Metadata { member: MemberId(7), cluster: ClusterId(9) };
        let state = HardState { term: Term(2), vote: Some(MemberId(7)), commit: Index(1) };
        let (mut writer, mut out) = (Writer::new(0), Vec::new());
        writer.begin(&mut out, metadata, None);
        writer.entry(&mut out, &entry(1, b"put k v"));
        writer.entry(&mut out, &entry(2, b""));
        writer.state(&mut out, state);
        let records = vec![
            Record::Crc(0),
            Record::Metadata(metadata),
            Record::Snapshot(WalSnapshot { index: Index(0), term: Term(0), conf_state: None }),
            Record::Entry(entry(1, b"put k v")),
            Record::Entry(entry(2, b"")),
            Record::State(state),
        ];
        (out, records)
    }

    fn read_all(bytes: &[u8]) -> (Vec<Record>, Result<(), Damage>) {
        let bytes = Bytes::copy_from_slice(bytes);
        let (mut reader, mut records) = (Reader::new(&bytes, None), Vec::new());
        loop {
            match reader.read() {
                Ok(Some(record)) => records.push(record),
                Ok(None) => return (records, Ok(())),
                Err(damage) => return (records, Err(damage)),
            }
        }
    }

    #[test]
    fn written_records_are_read_back_and_zeros_end_the_log() {
        let (mut bytes, records) = log();
        assert_eq!(read_all(&bytes), (records.clone(), Ok(())));
        bytes.extend_from_slice(&[0; 1000]);
        assert_eq!(read_all(&bytes), (records, Ok(())));
    }

    #[test]
    fn an_index_or_a_term_that_could_overflow_is_damage() {
        type Write = fn(&mut Writer, &mut Vec<u8>, u64, u64);
        let writes: [Write; 3] = [
            |writer, out, index, term| writer.entry(out, &Entry { term, ..entry(index, b"") }),
            |writer, out, index, term| {
                writer.state(out, HardState { term: Term(term), vote: None, commit: Index(index) });
            },
            |writer, out, index, term| {
                let conf_state = Some(raftpb::ConfState { voters: vec![7], ..Default::default() });
                writer.snapshot(out, &WalSnapshot { index: Index(index), term: Term(term), conf_state });
            },
        ];
        for write in writes {
            let is_read = |index, term| {
                let (mut writer, mut out) = (Writer::new(0), Vec::new());
                writer.begin(&mut out, Metadata { member: MemberId(7), cluster: ClusterId(9) }, None);
                write(&mut writer, &mut out, index, term);
                read_all(&out).1.is_ok()
            };
            assert_eq!([is_read(1 << 63, 1 << 63), is_read(u64::MAX, 1), is_read(1, u64::MAX)], [true, false, false]);
        }
    }

    #[test]
    fn frames_have_the_layout_of_etcd() {
        let (bytes, _) = log();
        // The crc record has 4 bytes and 4 bytes of padding. The metadata record has 10 bytes and 6 bytes of padding.
        assert_eq!(&bytes[..12], [4, 0, 0, 0, 0, 0, 0, 0x84, 8, 4, 0x10, 0]);
        assert_eq!(bytes[16..24], [14, 0, 0, 0, 0, 0, 0, 0x82]);
    }

    #[test]
    fn truncation_and_every_flipped_bit_are_detected() {
        let (bytes, records) = log();
        for cut in 1..bytes.len() {
            let (read, end) = read_all(&bytes[..cut]);
            assert!(records.starts_with(&read));
            assert!(end.is_err() || read.len() < records.len(), "cut at {cut}");
        }
        // The checksum does not cover the type of a record, so the test leaves out that byte, the tenth of each frame.
        let mut types = Vec::new();
        let segment = Bytes::copy_from_slice(&bytes);
        let mut reader = Reader::new(&segment, None);
        loop {
            types.push(reader.offset() + LENGTH_BYTES + 1);
            if reader.read().unwrap().is_none() {
                break;
            }
        }
        for bit in (0..bytes.len() * 8).filter(|bit| !types.contains(&(bit / 8))) {
            let mut bad = bytes.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            let (read, end) = read_all(&bad);
            let without_effect = end.is_ok() && read == records; // A flip has no effect if the bit is in the padding.
            assert!(end.is_err() || without_effect || read.len() < records.len(), "bit {bit}");
        }
    }

    #[test]
    fn a_damaged_record_counts_as_torn_only_if_a_sector_is_zero() {
        let (mut writer, mut bytes) = (Writer::new(0), Vec::new());
        writer.begin(&mut bytes, Metadata { member: MemberId(1), cluster: ClusterId(1) }, None);
        let start = bytes.len();
        static LARGE: [u8; 3000] = [0xaa; 3000];
        writer.entry(&mut bytes, &entry(1, &LARGE));
        for sector in 0..bytes.len() / SECTOR_BYTES {
            let range = (sector * SECTOR_BYTES).max(start + LENGTH_BYTES)..(sector + 1) * SECTOR_BYTES;
            let mut torn = bytes.clone();
            torn[range.clone()].fill(0);
            assert!(read_all(&torn).1.unwrap_err().torn);
            let mut flipped = bytes.clone();
            flipped[range.start + 10] ^= 1;
            assert!(!read_all(&flipped).1.unwrap_err().torn);
        }
    }

    /// The corrupted length may point into the zeros after the log, point past the end of the file, or be 0.
    #[test]
    fn a_flipped_bit_in_a_length_does_not_count_as_a_torn_write() {
        let (mut writer, mut bytes) = (Writer::new(0), Vec::new());
        writer.begin(&mut bytes, Metadata { member: MemberId(1), cluster: ClusterId(1) }, None);
        static ZEROS: [u8; 2_000] = [0; 2_000];
        static LARGE: [u8; 3_000] = [0xaa; 3_000];
        // These record sizes cover every remainder modulo 8, and include a power of two.
        (1..20).for_each(|size| writer.entry(&mut bytes, &entry(size, &LARGE[..size as usize])));
        writer.entry(&mut bytes, &entry(20, &LARGE));
        writer.entry(&mut bytes, &entry(21, &ZEROS));
        writer.entry(&mut bytes, &entry(22, &LARGE[..600]));
        let segment = Bytes::copy_from_slice(&bytes);
        let (mut reader, mut starts) = (Reader::new(&segment, None), vec![0]);
        while reader.read().unwrap().is_some() {
            starts.push(reader.offset());
        }
        starts.pop();
        for zeros in [0, 512, 20_000] {
            let mut preallocated = bytes.clone();
            preallocated.extend_from_slice(&vec![0; zeros]);
            for bit in starts.iter().flat_map(|start| start * 8..(start + LENGTH_BYTES) * 8) {
                let mut bad = preallocated.clone();
                bad[bit / 8] ^= 1 << (bit % 8);
                let (records, end) = read_all(&bad);
                let Err(damage) = end else {
                    // The flipped bit only set a padding size, which is ignored because the flag for padding is not
                    // set.
                    assert_eq!((records.len(), bit % 64 / 8), (starts.len(), 7));
                    continue;
                };
                let start = bit / 8 / LENGTH_BYTES * LENGTH_BYTES;
                assert_eq!((damage.offset, damage.torn), (start, false), "bit {}: {damage}", bit - start * 8);
            }
        }
    }

    #[test]
    fn the_log_ends_at_a_length_whose_sector_was_not_written() {
        let (mut writer, mut bytes) = (Writer::new(0), Vec::new());
        writer.begin(&mut bytes, Metadata { member: MemberId(1), cluster: ClusterId(1) }, None);
        static FILL: [u8; SECTOR_BYTES] = [0xaa; SECTOR_BYTES];
        let room = SECTOR_BYTES - LENGTH_BYTES - bytes.len();
        let fitting = (0..room).find(|size| {
            let (mut writer, mut frame) = (writer.clone(), Vec::new());
            writer.entry(&mut frame, &entry(1, &FILL[..*size]));
            frame.len() == room
        });
        writer.entry(&mut bytes, &entry(1, &FILL[..fitting.expect("frame sizes are multiples of 8")]));
        let end = bytes.len();
        assert_eq!(end, SECTOR_BYTES - LENGTH_BYTES);
        writer.entry(&mut bytes, &entry(2, b"put k v"));
        bytes[end..SECTOR_BYTES].fill(0);
        let (records, result) = read_all(&bytes);
        assert_eq!((records.len(), result), (4, Ok(())));
    }

    #[test]
    fn a_record_cut_off_by_the_end_of_the_file_is_torn() {
        let bytes = Bytes::from(log().0);
        let (mut reader, mut starts) = (Reader::new(&bytes, None), Vec::new());
        while reader.read().unwrap().is_some() {
            starts.push(reader.offset());
        }
        let last = starts[starts.len() - 2];
        for cut in last + LENGTH_BYTES..bytes.len() {
            assert!(read_all(&bytes[..cut]).1.unwrap_err().torn, "cut at {cut}");
        }
    }

    #[test]
    fn segment_names_are_those_of_etcd() {
        let name = segment_name(1, Index(0x79));
        assert_eq!(name, "0000000000000001-0000000000000079.wal");
        assert_eq!(parse_segment_name(&name), Some((1, Index(0x79))));
        assert_eq!(parse_segment_name("0.tmp"), None);
    }
}
