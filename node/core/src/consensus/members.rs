//! Applies conf changes to raft-rs, and chooses the target of a leader transfer.
use raft::{
    ProgressState,
    eraftpb::{self, ConfChangeSingle, ConfChangeType, ConfChangeV2, ConfState, MessageType},
};

use super::{Consensus, conf_state, ready::PendingEvent};
use crate::{
    event::Role,
    state_machine::membership::{ConfChange, Member},
    types::{Index, MemberId},
};

impl Consensus {
    /// Returns the percentage of this leader's log that `member` is known to have, or `None` if there is no such
    /// member.
    pub fn caught_up_percent(&self, member: MemberId) -> Option<u64> {
        let matched = |id| Some(self.raft.prs().get(id)?.matched);
        let own = matched(self.raft.id)?;
        Some(matched(member.0)? * 100 / own.max(1))
    }

    /// Picks the best voter to transfer leadership to: one that has answered recently and has the most complete log.
    ///
    /// raft-rs's own `recent_active` does not tell that. It stays set for up to an election timeout after a member has
    /// died, and it is cleared for all members at the very moment at which a transfer fails and is tried again.
    pub fn transfer_target(&self) -> Option<MemberId> {
        let raft = &self.raft;
        let voters = raft.prs().conf().voters();
        let others = raft.prs().iter().filter(|(id, _)| **id != raft.id && voters.contains(**id));
        // Break ties by the lowest id, so that the result does not depend on the iteration order of a hash map.
        let fitness = |(id, progress): &(&u64, &raft::Progress)| {
            let answered_at = self.answered_at.as_ref().and_then(|answers| answers.get(id));
            let is_alive = if self.answered_at.is_some() { answered_at.is_some() } else { progress.recent_active };
            let gets_appends = is_alive && progress.state != ProgressState::Snapshot;
            (gets_appends, progress.matched, answered_at, std::cmp::Reverse(**id))
        };
        others.max_by_key(fitness).map(|(id, _)| MemberId(*id))
    }

    /// Records the time of the message if it is a follower's answer to this leader.
    pub(super) fn note_answer(&mut self, message: &eraftpb::Message) {
        let is_answer = matches!(message.msg_type, MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse);
        if let Some(answers) = self.answered_at.as_mut().filter(|_| is_answer && message.term == self.raft.term) {
            answers.insert(message.from, self.ticks);
        }
    }

    /// Forgets the answers that are older than half an election timeout. Call it once per tick.
    pub(super) fn forget_old_answers(&mut self) {
        let oldest = self.ticks.saturating_sub(self.timer.min_timeout() as u64 / 2);
        self.answered_at.iter_mut().for_each(|answers| answers.retain(|_, tick| *tick >= oldest));
    }

    /// Starts a leader transfer, which may fail. Proposals are deferred until it ends.
    pub fn transfer_leadership(&mut self, to: MemberId) {
        self.pending_events.push(PendingEvent::TransferStarted(to));
        self.raft.tell(MessageType::MsgTransferLeader, to);
    }

    /// Passes an applied conf change on to raft-rs. `change` is `None` if the change was invalid, in which case the
    /// configuration stays the same.
    pub fn apply_conf_change(&mut self, index: Index, change: Option<&ConfChange>) {
        if change == Some(&ConfChange::Remove(MemberId(self.raft.id))) {
            // This member is being removed. If it is a follower and learned from its leader that the removal is
            // committed, then another member (the leader) already knows, and no further confirmation is needed.
            let leader_knows = self.role() != Role::Leader && index > self.own_commit;
            self.removal_unconfirmed = (!leader_knows).then_some(index);
        }
        let single = |kind, id: MemberId| {
            let mut single = ConfChangeSingle::default();
            single.set_change_type(kind);
            single.node_id = id.0;
            single
        };
        let change = match change {
            Some(ConfChange::Add(Member { id, is_learner: true, .. })) => single(ConfChangeType::AddLearnerNode, *id),
            Some(ConfChange::Add(member)) => single(ConfChangeType::AddNode, member.id),
            Some(ConfChange::Promote(id)) => single(ConfChangeType::AddNode, *id),
            Some(ConfChange::Remove(id)) => single(ConfChangeType::RemoveNode, *id),
            // raft-rs changes nothing if the id is 0.
            Some(ConfChange::UpdatePeers(..)) | None => single(ConfChangeType::AddNode, MemberId(0)),
        };
        let mut changes = ConfChangeV2::default();
        changes.mut_changes().push(change);
        let state: ConfState = self.raft.apply_conf_change(&changes).expect("a single change of a valid configuration");
        // Sort the ids, because raft-rs keeps them in hash sets and they are sent with snapshots.
        self.raft.mut_store().conf_state = conf_state::of(&conf_state::configuration(&state));
        self.update_soft_state();
        self.step_down_if_removed();
    }

    /// Updates `own_commit` if this member leads. Call it whenever the leader may have committed entries, because it
    /// may lose its leadership before it applies them.
    pub(super) fn note_own_commit(&mut self) {
        if self.role() == Role::Leader {
            self.own_commit = self.committed();
        }
    }

    /// Clears `removal_unconfirmed` if the message comes from a leader and its commit index covers this member's
    /// removal. That is proof enough, because a leader sends such a commit index only after writing it to disk.
    pub(super) fn confirm_removal(&mut self, message: &eraftpb::Message) {
        let is_from_leader = matches!(message.msg_type, MessageType::MsgAppend | MessageType::MsgHeartbeat);
        if is_from_leader && message.term >= self.raft.term {
            self.removal_unconfirmed.take_if(|index| message.commit >= index.0);
        }
    }

    /// Makes this leader step down if it has been removed from the cluster. raft-rs would let it keep leading and count
    /// itself toward the quorum, and would panic when the leader's next entry becomes durable. The other members
    /// receive what it committed and elect a new leader.
    fn step_down_if_removed(&mut self) {
        if self.role() == Role::Leader && !self.is_voter() {
            self.step_down();
        }
    }
}
