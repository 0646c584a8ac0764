//! Tests with WAL files that real etcd servers wrote. Replaying them must lead to the same state as in etcd.
use bytes::Bytes;
use detcd_core::{
    event::NodeEvent,
    format::wal::{HardState, Metadata, Reader, Record, Writer},
    replica::{Config, Input, Output, Recovered, Replica, test_driver::config},
    types::{Index, Term},
};
use raft::eraftpb::Entry;

use super::files::{self, Files};

/// The log of a member, which has a single segment.
pub struct Log<'a> {
    segment: &'a Bytes,
    /// The offset of the zeros after the last record.
    end: usize,
    pub records: Vec<Record>,
}

fn read(segment: &Bytes) -> (Vec<Record>, usize) {
    let (mut reader, mut records) = (Reader::new(segment, Some(0)), Vec::new());
    while let Some(record) = reader.read().expect("the segment is not damaged") {
        records.push(record);
    }
    (records, reader.offset())
}

impl<'a> Log<'a> {
    pub fn of(files: &'a Files) -> Log<'a> {
        let (records, end) = read(&files.segment);
        Log { segment: &files.segment, end, records }
    }

    fn metadata(&self) -> Metadata {
        let found = self.records.iter().find_map(|record| match record {
            Record::Metadata(metadata) => Some(*metadata),
            _ => None,
        });
        found.expect("a log has a metadata record")
    }

    pub fn recovered(&self) -> Recovered {
        let mut recovered = Recovered::default();
        for record in &self.records {
            match record {
                Record::Entry(entry) => {
                    recovered.entries.truncate(entry.index as usize - 1);
                    recovered.entries.push(entry.clone());
                }
                Record::State(state) => recovered.hard_state = *state,
                _ => {}
            }
        }
        recovered
    }

    /// Starts a replica from this log. Returns the replica and its applied index.
    pub fn replay(&self) -> (Replica, Index) {
        let config = Config { name: "n1".into(), client_urls: Vec::new(), seed: 1, ..config(self.metadata().member.0) };
        let (mut replica, mut out) = (Replica::new(config, self.recovered()), Vec::new());
        replica.step(Input::InboxEmpty, &mut out);
        let mut applied = Index(0);
        for output in out {
            match output {
                Output::Note(NodeEvent::Applied { index, .. }) => applied = index,
                Output::Note(NodeEvent::ConfChangeApplied { .. }) | Output::Compacted { .. } => {}
                other => panic!("the member should only apply committed entries: {other:?}"),
            }
        }
        (replica, applied)
    }
}

fn for_each_version(check: impl Fn(&Files, &Log<'_>)) {
    files::for_each_version(|files| check(files, &Log::of(files)));
}

#[test]
fn the_logs_satisfy_the_rules_of_raft() {
    for_each_version(|_, log| {
        assert!(matches!(log.records[..3], [Record::Crc(0), Record::Metadata(_), Record::Snapshot(_)]));
        assert!(log.segment[log.end..].chunks(1 << 10).all(|zeros| zeros == &[0; 1 << 10][..zeros.len()]));
        let (mut last, mut state) = (Entry::default(), HardState::default());
        for record in &log.records[3..] {
            match record {
                Record::Entry(entry) => {
                    assert!(entry.index > state.commit.0 && entry.index <= last.index + 1, "{entry:?}");
                    assert!(entry.term >= last.term, "{entry:?}");
                    last = entry.clone();
                }
                Record::State(next) => {
                    assert!(next.term >= state.term && next.commit >= state.commit, "{next:?}");
                    assert!(next.commit.0 <= last.index, "{next:?}");
                    state = *next;
                }
                Record::Snapshot(record) => {
                    assert!(record.index <= state.commit && record.index.0 % 120 == 1, "{record:?}");
                    assert_eq!(record.conf_state.as_ref().expect("etcd 3.5 and later store it").voters.len(), 3);
                }
                other => panic!("{other:?} must be at the beginning of a segment"),
            }
        }
        assert!(state.commit.0 > 200 && last.index >= state.commit.0);
    });
}

#[test]
fn our_encoding_equals_that_of_etcd() {
    for_each_version(|files, log| {
        let (mut writer, mut bytes) = (Writer::new(0), Vec::new());
        writer.begin(&mut bytes, log.metadata(), None);
        for record in &log.records[3..] {
            match record {
                Record::Entry(entry) => writer.entry(&mut bytes, entry),
                Record::State(state) => writer.state(&mut bytes, *state),
                Record::Snapshot(record) => writer.snapshot(&mut bytes, record),
                other => panic!("{other:?} must be at the beginning of a segment"),
            }
        }
        let bytes = Bytes::from(bytes);
        let (again, end) = read(&bytes);
        assert!(again == log.records && end == bytes.len());
        // Skip the byte-for-byte comparison for etcd 3.7, which omits the type field of normal entries.
        if files.version != "3.7.3" {
            let same = bytes.iter().zip(log.segment).take_while(|(ours, theirs)| ours == theirs).count();
            assert_eq!((same, bytes.len()), (log.end, log.end));
        }
    });
}

#[test]
fn replaying_a_log_leads_to_the_state_of_etcd() {
    for_each_version(|files, log| {
        let (replica, applied) = log.replay();
        let recovered = log.recovered();
        assert_eq!(applied, recovered.hard_state.commit);
        let state_machine = replica.state_machine();
        assert_eq!(state_machine.applied(), applied);
        assert_eq!(state_machine.applied_term(), Term(recovered.entries[applied.0 as usize - 1].term));
        assert_eq!(files::keys(state_machine), files.keys);
        assert_eq!(files::leases(state_machine), files.leases);
        assert_eq!(files::members(state_machine), files.members);
        assert_eq!(files::hashkv(state_machine), files.hashkv);
        assert_eq!(state_machine.cluster_version.as_deref(), Some(files.cluster_version().as_str()));
        let removed: Vec<_> = state_machine.membership.removed().map(files::hex).collect();
        assert_eq!(removed, files.removed());
    });
}
