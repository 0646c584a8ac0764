//! Test data for the crash scripts: a cluster's committed log, a snapshot of the state after each entry, and entries
//! that were never committed.
use detcd_core::{
    consensus::Entry,
    format::{
        bbolt::Writer,
        wal::{HardState, Metadata},
    },
    replica::{Persist, Recovered, Snapshot, SnapshotRecord, bootstrap_log},
    state_machine::{
        StateMachine,
        backend::View,
        command::{Command, LoggedCommand, Put},
        membership::{ConfChange, Member, cluster_id},
    },
    types::{Index, LeaseId, MemberId, PersistId, RequestId, Term},
};
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

/// Invariant: `snapshots[i]` is the snapshot after the first `i` entries.
pub struct History {
    initial_members: Vec<Member>,
    entries: Vec<Entry>,
    snapshots: Vec<Snapshot>,
    /// The result of `hash_snapshot` for each snapshot.
    hashes: Vec<u64>,
}

impl History {
    /// Creates a history that adds three initial members, and then puts a value for each element of `puts`. An element
    /// is the entry's term and the value's length in bytes.
    pub fn new(puts: &[(u64, usize)]) -> History {
        let member = |number| Member::initial(&format!("n{number}"), vec![format!("http://n{number}:2380")], "token");
        let mut initial_members: Vec<_> = (1..=3).map(member).collect();
        initial_members.sort_by_key(|member| member.id);
        let mut entries = bootstrap_log(&initial_members).entries;
        for (term, size) in puts {
            entries.push(put(entries.len() as u64 + 1, *term, *size, "agreed"));
        }
        let mut state_machine = StateMachine::default();
        let mut snapshots = vec![Snapshot(Box::new(state_machine.clone()))];
        for entry in &entries {
            let (index, term) = (Index(entry.index), Term(entry.term));
            match initial_members.get(entry.index as usize - 1) {
                Some(member) => state_machine
                    .apply_conf_change(index, term, ConfChange::Add(member.clone()), 1)
                    .expect("the member is new"),
                None => {
                    let put = LoggedCommand::decode(entry.data.clone()).expect("the put is valid");
                    drop(state_machine.apply(index, term, put, false))
                }
            }
            snapshots.push(Snapshot(Box::new(state_machine.clone())));
        }
        let hashes = snapshots.iter().map(|snapshot| hash_snapshot(&snapshot.0)).collect();
        History { initial_members, entries, snapshots, hashes }
    }

    pub fn metadata(&self) -> Metadata {
        Metadata { member: self.initial_members[0].id, cluster: cluster_id(&self.initial_members) }
    }

    pub fn bootstrap(&self) -> Recovered {
        bootstrap_log(&self.initial_members)
    }

    pub fn leader(&self) -> MemberId {
        self.initial_members[1].id
    }

    pub fn last(&self) -> u64 {
        self.entries.len() as u64
    }

    pub fn term(&self, index: u64) -> u64 {
        self.entries[index as usize - 1].term
    }

    pub fn entries(&self, indices: impl IntoIterator<Item = u64>) -> Vec<Entry> {
        indices.into_iter().map(|index| self.entries[index as usize - 1].clone()).collect()
    }

    pub fn snapshot(&self, index: u64) -> &Snapshot {
        &self.snapshots[index as usize]
    }

    pub fn snapshot_hash(&self, index: u64) -> u64 {
        self.hashes[index as usize]
    }

    pub fn snapshot_record(&self, index: u64) -> SnapshotRecord {
        let configuration = self.snapshot(index).0.membership.configuration();
        SnapshotRecord { index: Index(index), term: Term(self.term(index)), configuration }
    }

    /// Returns the snapshot after entry `index`, as a member writes it to a file.
    pub fn snapshot_file(&self, index: u64) -> Vec<u8> {
        let mut writer = Writer::new(View::new((*self.snapshot(index).0).clone()));
        std::iter::from_fn(|| writer.next_chunk(1 << 20)).flatten().collect()
    }
}

/// Returns an entry that a leader appended, but that was never committed.
pub fn uncommitted(index: u64, term: u64, size: usize) -> Entry {
    put(index, term, size, "other")
}

fn put(index: u64, term: u64, size: usize, what: &str) -> Entry {
    // Some values are all zeros, like sectors that were never written.
    let byte = if index.is_multiple_of(5) { 0 } else { b'a' + (index % 26) as u8 };
    let put = Put {
        key: format!("{what} {index} {term}").into(),
        value: vec![byte; size].into(),
        lease: LeaseId(0),
        previous: false,
        ignore_value: false,
        ignore_lease: false,
    };
    let data = Command::Put(put).encode().with_header(RequestId(index << 8 | term).into());
    let mut entry = Entry::default();
    (entry.index, entry.term, entry.data) = (index, term, data);
    entry
}

pub fn hash_entry(entry: &Entry) -> u64 {
    xxh3_64(&entry.data) ^ entry.entry_type as u64
}

/// Hashes the complete content, in the format of a snapshot file.
pub fn hash_snapshot(state_machine: &StateMachine) -> u64 {
    let mut writer = Writer::new(View::new(state_machine.clone()));
    let mut hash = Xxh3::new();
    while let Some(chunk) = writer.next_chunk(1 << 20) {
        hash.update(&chunk);
    }
    hash.digest()
}

pub fn hard_state(term: u64, commit: u64) -> HardState {
    HardState { term: Term(term), vote: None, commit: Index(commit) }
}

/// Returns a batch that must be durable before the member responds.
pub fn batch(entries: Vec<Entry>, hard_state: Option<HardState>) -> Persist {
    Persist { id: PersistId(0), hard_state, entries, snapshot: None, sync: true }
}

/// Returns a batch that has no entries and need not be synced at once.
pub fn unsynced(hard_state: HardState) -> Persist {
    Persist { sync: false, ..batch(Vec::new(), Some(hard_state)) }
}
