//! The inputs for starting a replica: its configuration, and the state that was recovered from its files.
mod foreign_entries;
pub(super) mod members;

use raft::eraftpb::{Entry, EntryType};

use super::{Persist, Snapshot, conf_change_entry};
use crate::{
    consensus::hash_entry,
    event::{Members, NodeEvent},
    format::wal::HardState,
    image, lease,
    limits::Limits,
    state_machine::{
        StateMachine,
        membership::{ConfChange, ConfChangeError, Configuration, Member, Membership},
    },
    types::{Index, MemberId, PersistId, RequestId, Term},
};

#[derive(Debug, Clone)]
pub struct Config {
    pub id: MemberId,
    /// The name and the client URLs that this member publishes to the cluster.
    pub name: String,
    pub client_urls: Vec<String>,
    /// The cluster version that a new cluster starts with, such as "3.6.0".
    pub cluster_version: String,
    /// The time between two ticks, in milliseconds.
    pub heartbeat_ms: u64,
    pub election_ms: u64,
    /// The maximum size of an encoded command.
    pub request_bytes_max: usize,
    pub limits: Limits,
    /// The interval of progress notifications, in milliseconds.
    pub watch_progress_ms: u64,
    /// The time between two lease checkpoints. `None` if the leader writes none.
    pub lease_checkpoint_ms: Option<u64>,
    /// Whether to reject a conf change that could leave the cluster without a quorum.
    pub strict_reconfig_check: bool,
    /// Whether this member asks for pre-votes before it begins an election.
    pub pre_vote: bool,
    /// The most learners that the cluster may have (`--max-learners`). It applies to learners that are added through
    /// this member, and to log entries that add a learner without stating a limit.
    pub learners_max: usize,
    /// The source of all randomness. It must differ at every start.
    pub seed: u64,
}

image!(Config {
    id,
    name,
    client_urls,
    cluster_version,
    heartbeat_ms,
    election_ms,
    request_bytes_max,
    limits,
    watch_progress_ms,
    lease_checkpoint_ms,
    strict_reconfig_check,
    seed,
} since 3 { pre_vote: true, learners_max: crate::limits::LEARNERS_MAX });

impl Config {
    pub(super) fn election_ticks(&self) -> u64 {
        (self.election_ms / self.heartbeat_ms).max(2)
    }

    pub(super) fn lease_ttl_min(&self) -> i64 {
        lease::ttl_min(self.heartbeat_ms, self.election_ms)
    }

    /// Returns the number of ticks for which a removed member keeps running if it cannot tell whether the others know
    /// of the removal.
    pub(super) fn removed_ticks(&self) -> u64 {
        self.limits.removed_member_linger_ms / self.heartbeat_ms
    }

    pub(super) fn conf_change_ticks(&self) -> u64 {
        self.limits.conf_change_timeout_ms / self.heartbeat_ms
    }

    /// Returns the request timeout in ticks. As in etcd's `ReqTimeout`, it is 5 s plus two election timeouts.
    pub(super) fn request_ticks(&self) -> u64 {
        (self.limits.request_timeout_ms + 2 * self.election_ms) / self.heartbeat_ms
    }
}

/// The state that was read from a member's files at startup: hard state, log entries and snapshot.
#[derive(Debug, Clone, PartialEq)]
pub struct Recovered {
    pub hard_state: HardState,
    /// The index and term of the entry that precedes `entries`.
    pub before: (Index, Term),
    /// The entries of the log, without gaps.
    pub entries: Vec<Entry>,
    /// A snapshot of the state machine. Its applied index is the index of one of `entries`, or of `before`.
    pub snapshot: Snapshot,
}

image!(Recovered { hard_state, before, entries, snapshot });

impl Default for Recovered {
    /// Returns the empty state with which a member starts when it joins an existing cluster.
    fn default() -> Recovered {
        let (before, snapshot) = ((Index(0), Term(0)), Snapshot::default());
        Recovered { hard_state: HardState::default(), before, entries: Vec::new(), snapshot }
    }
}

impl Recovered {
    pub fn last(&self) -> Index {
        self.entries.last().map_or(self.before.0, |entry| Index(entry.index))
    }

    /// Returns the membership as it will be once all committed entries have been applied.
    pub fn committed_membership(&self, learners_max: usize) -> Membership {
        let unapplied = self.snapshot.0.applied().0 + 1..=self.hard_state.commit.0;
        let mut membership = (*self.snapshot.0.membership).clone();
        for entry in self.entries.iter().filter(|entry| unapplied.contains(&entry.index)) {
            if entry.entry_type == EntryType::EntryConfChange
                && let Ok((_, change)) = conf_change_entry::decode(&entry.data)
            {
                let learners_max = conf_change_entry::learners_max(&entry.data).unwrap_or(learners_max);
                let _ = membership.apply_within(change, learners_max); // An invalid change has no effect.
            }
        }
        membership
    }

    /// Makes this member the only one of its cluster, for etcd's `--force-new-cluster`. Returns the batches that must
    /// become durable, in order. There are none if the member is already alone.
    ///
    /// All entries in the log count as committed, because a client may have been answered for an entry before this
    /// member learned of its commit. etcd drops such entries. etcd's counterpart to this function is
    /// `CreateConfigChangeEnts` in `server/storage/util.go`.
    ///
    /// Each conf change is committed before the next one is written. So after a crash at any point, at most one is
    /// uncommitted.
    ///
    /// # Errors
    /// Fails if the member was removed from its cluster, or was never added.
    pub fn remove_others(&mut self, id: MemberId, learners_max: usize) -> Result<Vec<Persist>, ConfChangeError> {
        let (applied, commit) = (self.snapshot.0.applied().0, self.hard_state.commit.0);
        let mut membership = (*self.snapshot.0.membership).clone();
        let mut is_alone = applied >= commit && is_only_member(&membership, id);
        let mut at = 0;
        while let Some(entry) = self.entries.get(at) {
            if entry.index > applied
                && entry.entry_type == EntryType::EntryConfChange
                && let Ok((_, change)) = conf_change_entry::decode(&entry.data)
            {
                if change == ConfChange::Remove(id) && entry.index > commit {
                    // Drop the uncommitted entry that removes this member, and all entries after it. The members that
                    // wanted the removal no longer exist.
                    self.entries.truncate(at);
                    break;
                }
                let learners_max = conf_change_entry::learners_max(&entry.data).unwrap_or(learners_max);
                let _ = membership.apply_within(change, learners_max); // An invalid change has no effect.
            }
            if entry.index == commit {
                is_alone = is_only_member(&membership, id);
            }
            at += 1;
        }
        let own = membership.get(id).ok_or(ConfChangeError::Unknown(id))?;
        let promotion = own.is_learner.then_some(ConfChange::Promote(id));
        let others = membership.members().map(|member| member.id).filter(|other| *other != id);
        let changes: Vec<_> = promotion.into_iter().chain(others.map(ConfChange::Remove)).collect();
        if is_alone && changes.is_empty() {
            return Ok(Vec::new());
        }
        let mut batches = vec![self.commit_all(None)];
        for change in changes {
            let (term, index) = (self.hard_state.term.0, self.last().0 + 1);
            let entry = Entry { term, index, ..conf_change_entry::encode(change, RequestId(0)) };
            batches.push(self.commit_all(Some(entry)));
        }
        Ok(batches)
    }

    /// Appends `entry`, if any, and marks the whole log as committed. Returns the batch to write to disk.
    fn commit_all(&mut self, entry: Option<Entry>) -> Persist {
        self.entries.extend(entry.clone());
        self.hard_state.commit = self.last();
        let (id, hard_state) = (PersistId(0), Some(self.hard_state));
        Persist { id, hard_state, entries: entry.into_iter().collect(), snapshot: None, sync: true }
    }

    /// The event that reports the recovery.
    pub fn event(&self) -> NodeEvent {
        let (state, state_machine) = (self.hard_state, &self.snapshot.0);
        NodeEvent::Recovered {
            term: state.term,
            vote: state.vote,
            commit: state.commit,
            before: self.before.0,
            last: self.last(),
            entries: self.entries.iter().map(|entry| (Term(entry.term), hash_entry(entry))).collect(),
            applied: state_machine.applied(),
            revision: state_machine.store.revision(),
            digest: state_machine.digest(),
            members: members_of(state_machine),
        }
    }
}

fn is_only_member(membership: &Membership, id: MemberId) -> bool {
    membership.members().len() == 1 && membership.voters().any(|member| member.id == id)
}

pub(super) fn members_of(state_machine: &StateMachine) -> Box<Members> {
    let Configuration { voters, learners } = state_machine.membership.configuration();
    Box::new(Members { voters, learners, removed: state_machine.membership.removed().collect() })
}

/// The log with which each initial member of a new cluster starts. It adds all initial members, and is committed in
/// term 1, as in etcd.
pub fn bootstrap_log(initial_members: &[Member]) -> Recovered {
    let mut members = initial_members.to_vec();
    members.sort_by_key(|member| member.id);
    let entries = members.into_iter().zip(1..).map(|(member, index)| {
        let entry = conf_change_entry::encode(ConfChange::Add(member), RequestId(0));
        Entry { term: 1, index, ..entry }
    });
    let entries: Vec<_> = entries.collect();
    let commit = Index(entries.len() as u64);
    let hard_state = HardState { term: Term(1), vote: None, commit };
    Recovered { hard_state, entries, ..Recovered::default() }
}
