//! Validates the messages of peers before raft-rs sees them.
//!
//! raft-rs panics on messages that no correct member sends. Without this module a faulty peer could crash this member,
//! and crash it again after each restart.
use raft::{
    StateRole,
    eraftpb::{Entry, EntryType, Message, MessageType, SnapshotMetadata},
};

use super::Consensus;
use crate::{
    limits,
    rare::{self, Rare},
};

/// The most by which a sender's term may exceed this member's term. No member misses that many elections, and the limit
/// keeps terms from overflowing. A limit on the term itself would be worse: one faulty message could raise the term to
/// that limit, and then no leader could be elected any more.
const TERM_LEAD_MAX: u64 = 1 << 32;
/// The highest index of a snapshot. No log gets that long, and the limit keeps calculations with indexes from
/// overflowing.
const INDEX_MAX: u64 = 1 << 56;

impl Consensus {
    /// Whether a correct member may have sent this message.
    pub(super) fn is_valid(&self, message: &Message) -> bool {
        let raft = &self.raft;
        let is_from_peer = message.from != 0 && message.from != raft.id;
        if !has_valid_entries(message) {
            rare::reached(Rare::PeerMessageRefused);
            return false;
        }
        is_from_peer && has_valid_term(message, raft.term) && self.is_expected(message)
    }

    /// Whether a correct peer could have sent the message, given this member's current role and log.
    fn is_expected(&self, message: &Message) -> bool {
        let raft = &self.raft;
        match message.msg_type {
            MessageType::MsgAppend => is_valid_append(message),
            // A follower cannot acknowledge entries that the leader does not have. Requesting a snapshot is a feature
            // of raft-rs that neither detcd's followers nor etcd's use.
            MessageType::MsgAppendResponse if raft.state == StateRole::Leader => {
                let hint = if message.reject { message.reject_hint } else { 0 };
                message.index <= raft.raft_log.last_index() && hint <= message.index && message.request_snapshot == 0
            }
            // A candidate requests votes once its log is durable, so there is no response before that.
            MessageType::MsgRequestVoteResponse => {
                raft.state != StateRole::Candidate || raft.raft_log.persisted == raft.raft_log.last_index()
            }
            // A pre-vote that was granted for an earlier campaign says nothing about this one, but raft-rs would count
            // it.
            MessageType::MsgRequestPreVoteResponse => message.reject || message.term == raft.term + 1,
            MessageType::MsgSnapshot => self.is_possible_snapshot(message),
            MessageType::MsgReadIndex | MessageType::MsgReadIndexResp => {
                matches!(&*message.entries, [entry] if entry.data.len() <= limits::READ_CONTEXT_BYTES_MAX)
            }
            // Operators request a leader transfer from the leader directly, so no peer has a reason to forward one.
            MessageType::MsgTransferLeader => false,
            _ => true,
        }
    }

    /// Whether a log that agrees with this member's committed entries could end where the snapshot does. raft-rs would
    /// replace the last committed entry by a snapshot of another term, and it takes term 0 for an entry that it has.
    fn is_possible_snapshot(&self, message: &Message) -> bool {
        let SnapshotMetadata { index, term, .. } = *message.get_snapshot().get_metadata();
        let log = &self.raft.raft_log;
        let contradicts = index == log.committed && !log.match_term(index, term);
        (1..=message.term).contains(&term) && (1..=INDEX_MAX).contains(&index) && !contradicts
    }
}

/// Whether the message's term is plausible, given this member's term `own`. raft-rs treats a message without a term as
/// a local one, so only requests that are forwarded to the leader may lack a term.
fn has_valid_term(message: &Message, own: u64) -> bool {
    match message.msg_type {
        MessageType::MsgReadIndex => message.term == 0,
        MessageType::MsgPropose => true,
        _ => (1..=own.saturating_add(TERM_LEAD_MAX)).contains(&message.term),
    }
}

/// Whether all entries are within the size limit and of a kind that etcd writes. etcd writes neither entries with a
/// context nor joint conf changes.
fn has_valid_entries(message: &Message) -> bool {
    message.entries.iter().all(|entry| {
        let is_plain = entry.context.is_empty() && !entry.sync_log;
        is_plain && entry.entry_type != EntryType::EntryConfChangeV2 && entry.data.len() <= limits::ENTRY_BYTES_MAX
    })
}

/// Whether an append is consistent: its entries have consecutive indexes from `message.index + 1` on, and their terms
/// never decrease.
///
/// Without this check raft-rs would acknowledge entries that it never received. Only index 0 may have term 0, because
/// raft-rs uses term 0 for any entry that it does not have.
fn is_valid_append(message: &Message) -> bool {
    let mut term = message.log_term;
    let mut follows = |(entry, offset): (&Entry, u64)| {
        let has_valid_term = entry.term >= term.max(1) && entry.term <= message.term;
        term = entry.term;
        has_valid_term && Some(entry.index) == message.index.checked_add(offset)
    };
    (message.index == 0) == (message.log_term == 0)
        && message.log_term <= message.term
        && message.entries.iter().zip(1..).all(&mut follows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_append_must_be_a_contiguous_part_of_a_log() {
        #[track_caller]
        fn check(before: (u64, u64), entries: &[(u64, u64)], expected: bool) {
            let entry = |(index, term): &(u64, u64)| Entry { index: *index, term: *term, ..Entry::default() };
            let entries: Vec<_> = entries.iter().map(entry).collect();
            let (index, log_term) = before;
            let message = Message { index, log_term, term: 5, entries: entries.into(), ..Message::default() };
            assert_eq!(is_valid_append(&message), expected);
        }
        check((0, 0), &[], true);
        check((0, 0), &[(1, 1), (2, 1)], true);
        check((7, 3), &[(8, 3), (9, 5)], true);
        check((7, 3), &[(9, 3)], false); // There is a gap.
        check((7, 3), &[(8, 3), (8, 3)], false);
        check((u64::MAX, 3), &[(0, 3)], false);
        check((7, 3), &[(8, 2)], false);
        check((7, 3), &[(8, 5), (9, 4)], false);
        check((7, 3), &[(8, 6)], false); // The entry has a later term than the sender.
        check((7, 6), &[], false);
        check((7, 0), &[(8, 1)], false);
        check((0, 1), &[], false);
        check((0, 0), &[(1, 0)], false);
    }
}
