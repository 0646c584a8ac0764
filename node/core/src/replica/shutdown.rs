//! Shuts a member down, either on request or after its removal from the cluster.
//!
//! A leader that is asked to stop first transfers leadership, so that clients need not wait for an election timeout. A
//! removed member stays for a while, because the others may need its vote until they know of the removal.
use super::{Output, Replica, proposals::FORWARDING_TICKS};
use crate::{
    event::{NodeEvent, Role},
    image,
};

#[derive(Clone, Default)]
pub(super) struct Shutdown {
    /// The tick at which a requested stop takes place at the latest. `None` if no stop was requested.
    stop_by: Option<u64>,
    /// Whether this member is still transferring leadership, or is waiting for the new leader, which may need its vote.
    is_transferring: bool,
    /// The tick until which a former leader keeps running, so that it can forward late requests to the new leader.
    /// `None` until leadership has been transferred.
    forwards_until: Option<u64>,
    /// The tick at which this member learned of its removal.
    removed_at: Option<u64>,
}

image!(Shutdown { stop_by, is_transferring, forwards_until, removed_at });

impl Shutdown {
    /// Creates the shutdown state of a starting member. `removed` says whether the member had already learned of its
    /// removal from the cluster before this start.
    pub fn new(removed: bool) -> Shutdown {
        Shutdown { removed_at: removed.then_some(0), ..Shutdown::default() }
    }

    pub fn check_invariants(&self) {
        let has_handed_over = self.forwards_until.is_some();
        assert!(!(self.is_transferring && has_handed_over), "a member forwards only after its transfer");
        let has_begun = self.is_transferring || has_handed_over;
        assert!(!has_begun || self.stop_by.is_some(), "a member hands over only if it is asked to stop");
    }

    pub fn request_stop(&mut self, stop_by: u64) {
        self.stop_by.get_or_insert(stop_by);
    }

    /// Whether a stop was requested and the member should stop now, because it has handed over its leadership or has
    /// run out of time to do so.
    fn is_due(&self, now: u64) -> bool {
        let has_handed_over = !self.is_transferring && self.forwards_until.is_none_or(|until| now >= until);
        self.stop_by.is_some_and(|by| now >= by || has_handed_over)
    }

    pub fn removed(&mut self, now: u64) {
        self.removed_at.get_or_insert(now);
    }
}

impl Replica {
    /// If a stop was requested and this member leads, transfers leadership. Repeats the transfer if it fails.
    pub(super) fn transfer_before_stop(&mut self) {
        if self.shutdown.stop_by.is_none() {
            return;
        }
        let is_leader = self.consensus.role() == Role::Leader;
        if self.shutdown.forwards_until.is_some() {
            // If this member has become leader again after its transfer, stop at once. Otherwise members that are all
            // asked to stop would keep passing leadership around.
            if is_leader {
                self.shutdown.forwards_until = Some(0);
            }
            return;
        }
        let target = if is_leader { self.consensus.transfer_target() } else { None };
        let awaits_leader = self.shutdown.is_transferring && !is_leader && self.consensus.leader().is_none();
        let was_transferring = std::mem::replace(&mut self.shutdown.is_transferring, target.is_some() || awaits_leader);
        if was_transferring && !self.shutdown.is_transferring && !is_leader {
            self.shutdown.forwards_until = Some(self.ticks + FORWARDING_TICKS);
        }
        if let Some(target) = target
            && self.consensus.transferee().is_none()
        {
            self.consensus.transfer_leadership(target);
        }
    }

    /// Stops the replica if a requested stop is due, or if the member was removed from the cluster and has lingered
    /// long enough.
    pub(super) fn end_if_due(&mut self, out: &mut Vec<Output>) {
        let stay_ticks = if self.consensus.is_removal_unconfirmed() {
            self.config.removed_ticks()
        } else {
            self.config.election_ticks()
        };
        if self.shutdown.removed_at.is_some_and(|removed_at| self.ticks >= removed_at + stay_ticks) {
            self.reject_all(out);
            out.push(Output::Note(NodeEvent::Removed));
            out.push(Output::Removed);
            self.has_ended = true;
        } else if self.shutdown.is_due(self.ticks) {
            self.reject_all(out);
            out.push(Output::Stopped);
            self.has_ended = true;
        }
    }
}
