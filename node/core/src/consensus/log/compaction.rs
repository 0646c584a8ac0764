//! Decides how much of the log stays in memory.
use raft::{Progress, ProgressState, StateRole};

use crate::{consensus::Consensus, types::Index};

impl Consensus {
    /// Compacts the log in memory to `tail_bytes`. A leader keeps up to `tail_bytes_max` if an active follower still
    /// needs the entries. Returns the index up to which the log was compacted, or `None` if nothing changed.
    pub(crate) fn compact_log(&mut self, tail_bytes: u64, tail_bytes_max: u64) -> Option<Index> {
        let raft = &self.raft;
        let log = &raft.raft_log.store;
        // Wait until the log exceeds the limit by a quarter, to avoid compacting a few entries in every step.
        if log.bytes() <= tail_bytes + tail_bytes / 4 {
            return None;
        }
        let last = if raft.state == StateRole::Leader {
            let is_active = |id, progress: &Progress| progress.recent_active || self.previously_active.contains(id);
            let active = raft.prs().iter().filter(|(id, progress)| **id != raft.id && is_active(id, progress));
            let matched = active.map(|(_, progress)| match progress.state {
                ProgressState::Snapshot => progress.pending_snapshot,
                _ => progress.matched,
            });
            matched.min().unwrap_or(u64::MAX)
        } else {
            u64::MAX
        };
        // Compact an entry only after raft-rs has been told that it is applied and `make_room` has subtracted its size
        // from the uncommitted bytes. Until then, raft-rs or `make_room` may still read it.
        let reported = if self.newly_settled().is_some() { 0 } else { raft.raft_log.applied };
        let index = log.compactable_to(tail_bytes, last.min(reported));
        let index = index.max(log.compactable_to(tail_bytes_max, reported));
        self.raft.mut_store().compact(index).then_some(Index(index))
    }
}
