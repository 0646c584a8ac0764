//! etcd's snapshot files, named `TERM-INDEX.snap`. Each has the voters and the members of the cluster as of its index.
//! etcd reads and writes them in `server/etcdserver/api/snap/snapshotter.go`.
//!
//! ```text
//! file:     crc = 1: CRC-32C of data | data = 2: raftpb.Snapshot
//! snapshot: data = 1: the v2 store, see below | metadata = 2: configuration, index, term
//! ```
//!
//! The v2 store is etcd's old store, of which only the membership and the cluster version are still in use; see
//! [`crate::state_machine::v2store`].
//!
//! The keys and values are not in this file. They are in the backend, a bbolt file named `db`. A backend that was
//! received from another member is named `INDEX.snap.db` until it replaces `db`. A snapshot file is valid only if the
//! log has a snapshot record with the same index and term.
use bytes::Bytes;
use prost::Message;

use super::{TooLarge, position};
use crate::{
    proto::{raftpb, snappb},
    types::{Index, Term},
};

#[derive(Debug, Clone, PartialEq)]
pub struct Snapshot {
    pub index: Index,
    pub term: Term,
    /// The voters and learners as of `index`.
    pub conf_state: raftpb::ConfState,
    /// The v2 store: members and cluster version as of `index`. etcd does not start without it.
    pub data: Bytes,
}

/// An invalid snapshot file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SnapError {
    /// A crash can leave an empty file, because etcd writes the file under its final name.
    #[error("the snapshot file has no data or no checksum")]
    Empty,
    #[error("the snapshot file is not valid protobuf: {0}")]
    Malformed(#[from] prost::DecodeError),
    #[error("the snapshot file stores checksum {stored:08x}, but its data has {computed:08x}")]
    Checksum { stored: u32, computed: u32 },
    #[error("the snapshot file lacks the index, the term or the voters")]
    NoMetadata,
    #[error("the snapshot file is not valid: {0}")]
    TooLarge(#[from] TooLarge),
}

/// The file name of a snapshot. The newest snapshot has the greatest name; etcd relies on this order.
pub fn name(term: Term, index: Index) -> String {
    format!("{:016x}-{:016x}.snap", term.0, index.0)
}

pub fn parse_name(name: &str) -> Option<(Term, Index)> {
    let (term, index) = name.strip_suffix(".snap")?.split_once('-')?;
    Some((Term(hex(term)?), Index(hex(index)?)))
}

/// The name of a backend that was received and has not replaced `db` yet.
pub fn db_name(index: Index) -> String {
    format!("{:016x}.snap.db", index.0)
}

pub fn parse_db_name(name: &str) -> Option<Index> {
    name.strip_suffix(".snap.db").and_then(hex).map(Index)
}

fn hex(digits: &str) -> Option<u64> {
    let plain = digits.len() == 16 && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
    plain.then(|| u64::from_str_radix(digits, 16).ok()).flatten()
}

impl Snapshot {
    pub fn encode(&self) -> Vec<u8> {
        assert!(!self.data.is_empty(), "a snapshot needs its v2 store, because etcd stops without it");
        let metadata = raftpb::SnapshotMetadata {
            conf_state: Some(self.conf_state.clone()),
            index: Some(self.index.0),
            term: Some(self.term.0),
        };
        let data = raftpb::Snapshot { data: Some(self.data.clone()), metadata: Some(metadata) }.encode_to_vec();
        snappb::Snapshot { crc: Some(crc32c::crc32c(&data)), data: Some(data.into()) }.encode_to_vec()
    }

    pub fn decode(file: &[u8]) -> Result<Snapshot, SnapError> {
        let file = snappb::Snapshot::decode(file)?;
        let (stored, data) = (file.crc(), file.data.unwrap_or_default());
        if data.is_empty() || stored == 0 {
            return Err(SnapError::Empty);
        }
        let computed = crc32c::crc32c(&data);
        if computed != stored {
            return Err(SnapError::Checksum { stored, computed });
        }
        let snapshot = raftpb::Snapshot::decode(data)?;
        let metadata = snapshot.metadata.ok_or(SnapError::NoMetadata)?;
        let (index, term) = (Index(position(metadata.index())?), Term(position(metadata.term())?));
        let conf_state = metadata.conf_state.filter(|_| index != Index(0) && term != Term(0));
        let conf_state = conf_state.ok_or(SnapError::NoMetadata)?;
        Ok(Snapshot { index, term, conf_state, data: snapshot.data.unwrap_or_default() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn snapshot() -> Snapshot {
        let conf_state = raftpb::ConfState { voters: vec![1, 1 << 63], auto_leave: Some(false), ..Default::default() };
        Snapshot { index: Index(0x79), term: Term(2), conf_state, data: Bytes::from_static(b"{\"Root\":{}}") }
    }

    #[test]
    fn a_written_snapshot_is_read_back() {
        assert_eq!(Snapshot::decode(&snapshot().encode()), Ok(snapshot()));
    }

    #[test]
    fn an_index_or_a_term_that_could_overflow_is_refused() {
        for wrong in
            [Snapshot { index: Index(u64::MAX), ..snapshot() }, Snapshot { term: Term(u64::MAX), ..snapshot() }]
        {
            assert_eq!(Snapshot::decode(&wrong.encode()), Err(TooLarge(u64::MAX).into()));
        }
    }

    #[test]
    fn a_damaged_file_never_reads_as_another_snapshot() {
        let file = snapshot().encode();
        for cut in 0..file.len() {
            assert!(Snapshot::decode(&file[..cut]).is_err(), "cut at {cut}");
        }
        for bit in 0..file.len() * 8 {
            let mut bad = file.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            // A flipped bit may be harmless, because protobuf decoding truncates the checksum to 32 bits.
            assert!(Snapshot::decode(&bad).ok().is_none_or(|read| read == snapshot()), "bit {bit}");
        }
    }

    #[test]
    fn file_names_are_those_of_etcd() {
        assert_eq!(name(Term(2), Index(0x79)), "0000000000000002-0000000000000079.snap");
        assert_eq!(parse_name("0000000000000002-0000000000000079.snap"), Some((Term(2), Index(0x79))));
        assert_eq!(db_name(Index(0xabc)), "0000000000000abc.snap.db");
        assert_eq!(parse_db_name("0000000000000abc.snap.db"), Some(Index(0xabc)));
        for name in [
            "db",
            "2-79.snap",
            "0000000000000002-0000000000000079.snap.broken",
            "+000000000000002-0000000000000079.snap",
        ] {
            assert_eq!((parse_name(name), parse_db_name(name)), (None, None), "{name}");
        }
        assert_eq!(parse_name("0000000000000abc.snap.db"), None);
    }
}
