//! Proposals on their way into the log. A leader appends them at once and a follower forwards them to the leader.
//! Proposals that can be neither appended nor forwarded now are deferred.
//!
//! Deferring protects clients from two traits of raft-rs. It drops proposals during a leader transfer. And it replaces
//! a conf change by an empty entry while another conf change is not applied yet. In both cases the client would wait in
//! vain. When a leader loses its role, it forwards its deferred proposals to the next leader.
//!
//! A leader that is asked to remove itself first tries to transfer leadership. The next leader stays in the cluster and
//! can complete the removal.
//!
//! Conf changes bypass raft-rs's own proposal path. It would decode them with raft-rs's enum values, which differ from
//! etcd's, and drop those that it cannot decode.
//!
//! Invariant: commands stay in order among themselves, and so do conf changes, even if some are deferred. A command may
//! overtake a deferred conf change.
use raft::eraftpb::{self, Entry, EntryType, MessageType};

use super::{Consensus, Message, log::entry_bytes};
use crate::{
    event::Role,
    image, limits,
    proto::raftpb,
    rare::{self, Rare},
    types::MemberId,
};

/// The ways to handle a batch of proposed entries.
enum Action {
    /// Append the batch to this leader's log.
    Append,
    /// Send the batch to the leader.
    Forward,
    Defer,
    /// Transfer leadership to the given member first, and defer the batch until then.
    TransferFirst(MemberId),
}

/// Counts the data that a leader has appended but that is not yet both committed and on its own disk.
#[derive(Clone, Default)]
pub(super) struct Uncommitted {
    term: u64,
    /// `bytes` counts only the entries after this index.
    after: u64,
    bytes: u64,
}

image!(Uncommitted { term, after, bytes });

impl Consensus {
    /// Whether entries that are proposed now would be appended or forwarded. Otherwise they would be deferred.
    pub fn can_propose(&self) -> bool {
        self.leader().is_some() && self.transferee().is_none() && self.has_room_for_proposals()
    }

    /// Whether deferred proposals wait for room in this leader's log.
    pub fn is_congested(&self) -> bool {
        !self.deferred.is_empty() && !self.has_room_for_proposals()
    }

    /// Whether the uncommitted entries of this leader leave room for more. Always true on a follower.
    fn has_room_for_proposals(&self) -> bool {
        self.uncommitted_bytes() < self.limits.uncommitted_bytes_max
    }

    fn uncommitted_bytes(&self) -> u64 {
        if self.role() == Role::Leader && self.uncommitted.term == self.raft.term { self.uncommitted.bytes } else { 0 }
    }

    /// Returns the index of the last entry that is both committed and durable, if [`Consensus::make_room`] has not yet
    /// subtracted the entries up to it from the uncommitted bytes. Otherwise returns `None`.
    pub(super) fn newly_settled(&self) -> Option<u64> {
        let settled = self.raft.raft_log.committed.min(self.raft.raft_log.persisted);
        (self.uncommitted_bytes() > 0 && settled > self.uncommitted.after).then_some(settled)
    }

    pub(super) fn make_room(&mut self) {
        if let Some(settled) = self.newly_settled() {
            self.uncommitted.bytes -= self.raft.store().data_bytes(self.uncommitted.after, settled);
            self.uncommitted.after = settled;
        }
    }

    /// Extracts the entries from a proposal that a peer has forwarded. Returns an empty list if the message is invalid.
    pub fn forwarded_entries(&self, Message(mut proposal): Message) -> Vec<Entry> {
        if self.accepts(&proposal) { proposal.take_entries().into_vec() } else { Vec::new() }
    }

    /// Appends entries to the log, forwards them to the leader, or defers them. Forwarded entries may get lost on the
    /// way. Deferred entries are dropped if there are too many, or if there has been no leader for two election
    /// timeouts.
    pub fn propose(&mut self, mut entries: Vec<Entry>) {
        self.retry_deferred();
        while !entries.is_empty() {
            // Usually all entries fit into one batch, and then nothing is copied.
            let rest = entries.split_off(batch_len(&entries, self.limits.append_bytes_max));
            self.append_or_defer(std::mem::replace(&mut entries, rest));
        }
        self.limit_deferred();
    }

    /// Appends commands that originate from this leader itself. The leader must be able to propose right now. The
    /// commands are never forwarded, so a later leader can get them only through log replication.
    pub fn append_own(&mut self, entries: Vec<Entry>) {
        assert!(self.role() == Role::Leader && self.can_propose(), "only a leader that can append has such commands");
        if !entries.is_empty() {
            self.append(entries);
        }
    }

    /// Retries deferred proposals in their order. Those that must still wait keep their order.
    pub(super) fn retry_deferred(&mut self) {
        for _ in 0..self.deferred.len() {
            let batch = self.deferred.pop_front().expect("each round removes one batch and adds at most one");
            self.append_or_defer(batch);
        }
    }

    fn append_or_defer(&mut self, batch: Vec<Entry>) {
        match self.action(&batch) {
            Action::Append => self.append(batch),
            Action::Forward => self.forward(batch),
            Action::Defer => {
                rare::reached(Rare::ProposalDeferred);
                self.deferred.push_back(batch);
            }
            Action::TransferFirst(target) => {
                rare::reached(Rare::TransferBeforeRemoval);
                self.transfer_leadership(target);
                self.transferred_in_term = Some(self.raft.term);
                self.deferred.push_back(batch);
            }
        }
    }

    fn action(&self, batch: &[Entry]) -> Action {
        let raft = &self.raft;
        if self.role() != Role::Leader {
            return if self.leader().is_none() { Action::Defer } else { Action::Forward };
        }
        if raft.lead_transferee.is_some() || !self.has_room_for_proposals() {
            return Action::Defer;
        }
        if !is_conf_change(&batch[0]) {
            return Action::Append;
        }
        if raft.has_pending_conf() {
            return Action::Defer;
        }
        // A leader that is to be removed first tries to transfer leadership, once per term. If the transfer fails, the
        // leader appends its own removal.
        let removes_leader = removed_member(&batch[0]) == Some(raft.id);
        match self.transfer_target() {
            Some(target) if removes_leader && self.transferred_in_term != Some(raft.term) => {
                Action::TransferFirst(target)
            }
            _ => Action::Append,
        }
    }

    fn append(&mut self, mut batch: Vec<Entry>) {
        if self.uncommitted_bytes() == 0 {
            self.uncommitted = Uncommitted { term: self.raft.term, after: self.last_index().0, bytes: 0 };
        }
        self.uncommitted.bytes += batch.iter().map(|entry| entry.data.len() as u64).sum::<u64>();
        let raft = &mut self.raft;
        if is_conf_change(&batch[0]) {
            raft.pending_conf_index = raft.raft_log.last_index() + 1;
            if removed_member(&batch[0]) == Some(raft.id) {
                rare::reached(Rare::LeaderRemovesItself);
            }
        }
        assert!(raft.append_entry(&mut batch), "raft-rs has no limit of its own");
        raft.bcast_append();
    }

    fn forward(&mut self, batch: Vec<Entry>) {
        let mut message = eraftpb::Message::default();
        message.set_msg_type(MessageType::MsgPropose);
        // Name this member as the sender, even if the batch was forwarded to it, because peers reject a message that is
        // sent in another member's name.
        message.from = self.raft.id;
        message.entries = batch.into();
        self.raft.step(message).expect("a follower that knows its leader forwards proposals");
    }

    /// Drops the newest deferred proposals if there are too many.
    fn limit_deferred(&mut self) {
        let mut bytes = 0;
        let fitting = self.deferred.iter().take(self.limits.deferred_proposals_max).take_while(|batch| {
            bytes += batch.iter().map(entry_bytes).sum::<u64>();
            bytes <= limits::DEFERRED_PROPOSALS_BYTES_MAX
        });
        let fitting = fitting.count();
        if fitting < self.deferred.len() {
            rare::reached(Rare::ProposalDropped);
        }
        self.deferred.truncate(fitting);
    }

    /// Drops deferred proposals if there has been no leader for two election timeouts, so that a request does not take
    /// effect long after its client gave up. Call it once per tick.
    pub(super) fn expire_deferred(&mut self) {
        self.ticks_without_leader = if self.leader().is_none() { self.ticks_without_leader + 1 } else { 0 };
        if self.ticks_without_leader > 2 * self.timer.min_timeout() {
            if !self.deferred.is_empty() {
                rare::reached(Rare::ProposalDropped);
            }
            self.deferred.clear();
        }
    }
}

/// Returns the number of entries at the front of `entries` that form the next batch. A batch is either a single conf
/// change, or as many commands as fit in one message.
fn batch_len(entries: &[Entry], bytes_max: u64) -> usize {
    if is_conf_change(&entries[0]) {
        return 1;
    }
    let mut bytes = 0;
    let fits = |entry: &&Entry| {
        bytes += entry_bytes(entry);
        !is_conf_change(entry) && bytes <= bytes_max
    };
    entries.iter().take_while(fits).count().max(1)
}

pub(super) fn is_conf_change(entry: &Entry) -> bool {
    entry.entry_type == EntryType::EntryConfChange
}

/// The member that a conf change removes, if it removes one.
fn removed_member(entry: &Entry) -> Option<u64> {
    let change = <raftpb::ConfChange as prost::Message>::decode(entry.data.clone()).ok()?;
    (change.r#type() == raftpb::ConfChangeType::ConfChangeRemoveNode).then(|| change.node_id())
}
