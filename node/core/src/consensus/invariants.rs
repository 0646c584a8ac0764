//! The conditions that the state of consensus meets between two steps of the replica.
//!
//! They are asserted in production, too, because a member that stops does less harm than one that goes on in a state
//! for which nobody has thought the code through. Each check takes constant time. No message of a peer can break one,
//! however wrong the message is; `replica/tests/untrusted.rs` tests that.
use super::{Consensus, ready::SoftState};
use crate::{
    event::Role,
    types::{Index, MemberId},
};

impl Consensus {
    /// Panics if an invariant is broken. `applied` is the index of the state machine.
    pub(crate) fn check_invariants(&self, applied: Index) {
        self.check_role();
        self.check_hard_state();
        self.check_indexes(applied);
        self.check_batches();
        assert!(self.deferred.len() <= self.limits.deferred_proposals_max, "too many proposals are deferred");
        assert!(self.pending_read_index.len() <= self.limits.pending_read_index_max, "too many reads are kept");
    }

    fn check_role(&self) {
        let role = self.role();
        let own = Some(MemberId(self.raft.id));
        let soft_state = SoftState { role, term: self.term(), leader: self.leader() };
        assert_eq!(self.soft_state, soft_state, "a change of role, term or leader was not reported");
        assert_eq!(role == Role::Leader, self.leader() == own, "a member names itself as leader only if it leads");
        if matches!(role, Role::Candidate | Role::Leader) {
            assert_eq!(self.vote(), own, "a candidate or leader has voted for itself");
            assert!(self.snapshot_batch.is_none(), "a member does not campaign while it writes a snapshot");
        }
        assert!(role != Role::Leader || self.is_voter(), "a leader is a voter");
        assert!(role == Role::Leader || self.transferee().is_none(), "only a leader transfers leadership");
    }

    /// Compares the hard state in memory with the one that was last written.
    fn check_hard_state(&self) {
        let written = self.written_state;
        assert!(written.term <= self.term(), "the term never decreases");
        assert!(written.commit <= self.committed(), "the commit index never decreases");
        if written.term == self.term() && written.vote.is_some() {
            assert_eq!(self.vote(), written.vote, "a member votes once in a term");
        }
        assert_eq!(self.written_vote, (written.term, written.vote), "a new term or vote is written with a sync");
    }

    fn check_indexes(&self, applied: Index) {
        let log = &self.raft.raft_log;
        assert_eq!(log.store.applied.0, applied.0, "consensus knows how far the state machine is");
        assert!(log.applied <= applied.0, "raft-rs does not take an entry for applied before it is");
        assert!(applied <= self.noted_commit, "only committed entries are applied");
        assert!(self.noted_commit.max(self.own_commit) <= self.committed(), "the commit index never decreases");
        assert!(self.committed() <= self.last_index(), "the log has every committed entry");
        assert!(log.persisted <= log.last_index(), "only entries of the log count as durable");
        let is_compacted = log.store.before().0 > applied.0;
        assert!(!is_compacted || self.snapshot_batch.is_some(), "only a snapshot replaces unapplied entries");
    }

    fn check_batches(&self) {
        let is_being_written = |batch| self.durable_batch < batch && batch <= self.last_batch;
        let newest = self.durable_batch.max(self.vote_batch).max(self.conf_change_batch);
        assert!(newest <= self.last_batch, "a batch has a number only once it has been started");
        assert!(self.snapshot_batch.is_none_or(is_being_written), "a durable snapshot is not waited for");
        assert!(self.held.front().is_none_or(|held| is_being_written(held.until)), "a message waits for nothing");
        match self.pending_syncs.front() {
            Some(oldest) => assert!(is_being_written(oldest.id), "a durable batch is not waited for"),
            None => assert_eq!(self.durable_bytes, self.written_bytes, "entries are written with a sync"),
        }
    }
}
