//! The conditions that a replica meets after each step. They are asserted in production, too, and each check takes
//! constant time. `consensus/invariants.rs` gives the reasons.
//!
//! Each part checks its own fields. This file checks how the parts relate to each other.
use super::Replica;

impl Replica {
    /// Panics if an invariant is broken.
    pub(super) fn check_invariants(&self) {
        assert!(self.buffers.effects.is_empty(), "every effect of consensus has become an output");
        assert!(self.buffers.watch_updates.is_empty(), "every update of a watch has become an output");
        // A replica may halt in the middle of its work, so only the answers to its callers are certain then.
        if self.has_ended {
            let is_idle = self.proposals.is_empty() && self.reads.is_empty() && self.lease_leader.is_empty();
            assert!(is_idle && self.transfers.is_empty(), "a replica answers every caller before it ends");
            return;
        }
        self.consensus.check_invariants(self.state_machine.applied());
        self.proposals.check_invariants();
        self.reads.check_invariants();
        self.lease_leader.check_invariants(self.consensus.term());
        self.shutdown.check_invariants();
        self.check_long_command();
        let newest_snapshot = self.received_snapshots.back().map(|(batch, _)| *batch);
        assert_eq!(newest_snapshot, self.consensus.snapshot_batch(), "a snapshot is kept until its record is durable");
    }

    fn check_long_command(&self) {
        let committed = self.consensus.committed();
        assert!(self.previews.frontier.index <= committed, "only committed entries are previewed");
        match self.long_command {
            Some(last) => {
                let is_unapplied = self.state_machine.applied() < last;
                assert!(is_unapplied && last <= committed, "a long command is committed, and is applied once");
            }
            None => assert!(self.previews.open.is_none(), "a preview ends with its long command"),
        }
    }
}
