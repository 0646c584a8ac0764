//! Merges consecutive append messages to the same member, up to a size that a peer stream accepts.
//!
//! raft-rs has an option for this (`batch_append`), which is not used because of two defects. It adds entries to an
//! empty append without comparing indexes, so that a follower acknowledges entries that it does not have. And it has no
//! size limit, so that a follower far behind is sent everything in one message.
use raft::eraftpb::{Message, MessageType};

use super::log::entry_bytes;

/// Merges each append into the previous append to the same member, where possible. Two appends are merged if their
/// entries are contiguous and total at most `bytes_max` bytes. The order of messages to each member is preserved.
pub fn merge(messages: Vec<Message>, bytes_max: u64) -> Vec<Message> {
    let mut merged: Vec<Message> = Vec::with_capacity(messages.len());
    for mut message in messages {
        let is_append_to_same =
            |previous: &&mut Message| previous.to == message.to && previous.msg_type == MessageType::MsgAppend;
        match merged.iter_mut().rev().find(is_append_to_same) {
            Some(previous)
                if message.msg_type == MessageType::MsgAppend && continues(previous, &message, bytes_max) =>
            {
                previous.commit = message.commit.max(previous.commit);
                previous.mut_entries().extend(message.take_entries());
            }
            _ => merged.push(message),
        }
    }
    merged
}

fn continues(previous: &Message, message: &Message, bytes_max: u64) -> bool {
    let bytes = |message: &Message| message.entries.iter().map(entry_bytes).sum::<u64>();
    message.term == previous.term
        && message.index == previous.index + previous.entries.len() as u64
        && (message.entries.is_empty() || bytes(previous) + bytes(message) <= bytes_max)
}

#[cfg(test)]
mod tests {
    use raft::eraftpb::Entry;

    use super::*;

    fn append(to: u64, index: u64, commit: u64, sizes: &[usize]) -> Message {
        let mut message = Message { to, index, commit, term: 3, ..Message::default() };
        message.set_msg_type(MessageType::MsgAppend);
        for (size, index) in sizes.iter().zip(index + 1..) {
            message.mut_entries().push(Entry { index, term: 3, data: vec![0; *size].into(), ..Entry::default() });
        }
        message
    }

    #[test]
    fn appends_merge_if_they_are_consecutive_and_fit_in_one_message() {
        #[track_caller]
        fn check(messages: &[Message], expected: &[Message]) {
            assert_eq!(merge(messages.to_vec(), 1 << 20), expected);
        }
        let heartbeat = Message { to: 1, ..Message::default() };
        check(&[append(1, 4, 3, &[1]), append(1, 5, 4, &[2, 3])], &[append(1, 4, 4, &[1, 2, 3])]);
        check(&[append(1, 4, 3, &[1]), append(1, 5, 4, &[])], &[append(1, 4, 4, &[1])]);
        check(
            &[append(1, 4, 3, &[]), append(2, 2, 3, &[]), heartbeat.clone(), append(1, 4, 4, &[1])],
            &[append(1, 4, 4, &[1]), append(2, 2, 3, &[]), heartbeat],
        );
        // The leader sends an empty append and then older entries again, because the follower was reported unreachable
        // in between.
        let resent = [append(1, 9, 7, &[]), append(1, 7, 7, &[1, 2, 3])];
        check(&resent, &resent);
        let large = [append(1, 4, 3, &[1 << 20]), append(1, 5, 3, &[1])];
        check(&large, &large);
    }
}
