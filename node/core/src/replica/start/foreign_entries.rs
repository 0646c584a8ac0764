//! Entries whose effect depends on the flags of the member that applies them.
//!
//! Two flags reach the state machine: `--max-learners` decides whether the addition of a learner is valid, and
//! `--election-timeout` sets the shortest TTL of a lease. A member of detcd writes its own value into the entry that it
//! proposes, so every member decides alike, whatever its flags are. etcd and earlier releases write no value, and each
//! of their members uses the flags that it has when it applies the entry (`ValidateConfigurationChange`,
//! `lessor.Grant`).
//!
//! Once an entry without such a value has been applied, its outcome must not be evaluated again, because the flags may
//! have changed in the meantime.
use prost::Message;
use raft::eraftpb::{Entry, EntryType};

use super::Recovered;
use crate::{
    replica::conf_change_entry,
    state_machine::command::LeaseFields,
    types::{Index, Term},
};

impl Recovered {
    /// Keeps other members from using their own flags to decide an entry whose outcome depends on flags. There are two
    /// cases:
    ///
    /// - The snapshot includes the entry. Then the log in memory is cut to begin after the entry, so a member that
    ///   needs the entry gets a snapshot instead.
    /// - The snapshot does not include the entry, so its outcome is unknown. If it adds a learner, this member's
    ///   `learners_max` is written into it, just as when such an entry arrives from a leader.
    ///
    /// Returns the index of the last entry into which `learners_max` was written. The entry on disk still lacks the
    /// limit, so a checkpoint that includes the entry must follow soon.
    pub fn settle_foreign_entries(&mut self, learners_max: usize) -> Option<Index> {
        let applied = self.snapshot.0.applied();
        let applied_count = self.entries.partition_point(|entry| entry.index <= applied.0);
        if let Some(at) = self.entries[..applied_count].iter().rposition(depends_on_flags) {
            let last = &self.entries[at];
            self.before = (Index(last.index), Term(last.term));
            self.entries.drain(..=at);
        }
        let mut last_limited = None;
        for entry in &mut self.entries {
            if conf_change_entry::add_missing_limit(entry, learners_max) {
                last_limited = Some(Index(entry.index));
            }
        }
        last_limited
    }
}

fn depends_on_flags(entry: &Entry) -> bool {
    match entry.entry_type {
        EntryType::EntryNormal => {
            LeaseFields::decode(entry.data.clone()).is_ok_and(|fields| fields.grant.is_some() && fields.ttl_min == 0)
        }
        _ => conf_change_entry::addition_without_limit(entry).is_some(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        replica::Snapshot,
        state_machine::{
            StateMachine,
            command::Command,
            membership::{ConfChange, Member},
        },
        types::{LeaseId, MemberId, RequestId},
    };

    fn learner(limit: Option<usize>) -> Entry {
        let member = Member { is_learner: true, ..Member::undescribed(MemberId(2)) };
        conf_change_entry::encode_within(ConfChange::Add(member), RequestId(0), limit)
    }

    fn grant(ttl_min: Option<i64>) -> Entry {
        let command = Command::LeaseGrant { id: LeaseId(1), ttl: 1, ttl_min };
        Entry { data: command.encode().with_header(RequestId(0).into()), ..Entry::default() }
    }

    /// Builds a recovered state whose log holds `entries` from index 1 on, and whose snapshot covers the first
    /// `applied` of them.
    fn recovered(entries: Vec<Entry>, applied: u64) -> Recovered {
        let mut state_machine = StateMachine::default();
        (1..=applied).for_each(|index| state_machine.skip_entry(Index(index), Term(2)));
        let entries = entries.into_iter().zip(1..).map(|(entry, index)| Entry { index, term: 2, ..entry }).collect();
        Recovered { entries, snapshot: Snapshot(Box::new(state_machine)), ..Recovered::default() }
    }

    #[test]
    fn the_log_begins_after_the_last_applied_entry_that_depends_on_flags() {
        for foreign in [learner(None), grant(None)] {
            let mut files = recovered(vec![foreign.clone(), foreign, learner(Some(1)), grant(Some(2)), grant(None)], 4);
            assert_eq!(files.settle_foreign_entries(1), None);
            assert_eq!(files.before, (Index(2), Term(2)));
            assert_eq!(Vec::from_iter(files.entries.iter().map(|entry| entry.index)), [3, 4, 5]);
        }
    }

    #[test]
    fn an_addition_that_is_not_applied_gets_the_limit_of_this_member() {
        let mut files = recovered(vec![Entry::default(), learner(None), learner(Some(1))], 1);
        assert_eq!(files.settle_foreign_entries(3), Some(Index(2)));
        let limits = files.entries[1..].iter().map(|entry| conf_change_entry::learners_max(&entry.data));
        assert_eq!(Vec::from_iter(limits), [Some(3), Some(1)]);
        assert_eq!(files.before, (Index(0), Term(0)));
    }
}
