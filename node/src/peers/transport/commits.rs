//! Delays the announcement of a commit until the next message, if no client waits for it.
//!
//! A leader announces each commit by an append without entries. These are a third of the messages of a single put, and
//! each one wakes a follower. So a follower marks its acknowledgements if it has no call and no watch. An empty append
//! to that follower then waits for the next message, but for at most [`DELAY`], so that serializable reads there lag
//! only a little.
//!
//! If the leader is killed meanwhile, the append is lost, as any message may be. An etcd follower never sets the mark,
//! and an etcd leader ignores it.
use std::{
    collections::{BTreeMap, BTreeSet},
    task::Context,
    time::Duration,
};

use detcd_core::{consensus::Message, types::MemberId};

use crate::runtime::host::{Clock, Sleep};

const DELAY: Duration = Duration::from_millis(1);

/// The delayed announcements of commits. Each method returns the messages that must be sent now, in order.
#[derive(Default)]
pub struct Commits {
    /// The followers whose last message said that no client waits there.
    unhurried: BTreeSet<MemberId>,
    postponed: BTreeMap<MemberId, Message>,
    /// The timer that ends when the oldest message in `postponed` is due.
    delay: Option<Sleep>,
}

impl Commits {
    pub fn received(&mut self, message: &Message) -> Option<Message> {
        if message.says_nobody_waits() {
            self.unhurried.insert(message.from());
            return None;
        }
        self.unhurried.remove(&message.from());
        self.take(message.from())
    }

    pub fn send(&mut self, message: Message) -> impl Iterator<Item = Message> + use<> {
        let to = message.to();
        let earlier = self.take(to);
        if earlier.is_none() && message.is_empty_append() && self.unhurried.contains(&to) {
            self.postponed.insert(to, message);
            return [None, None].into_iter().flatten();
        }
        [earlier, Some(message)].into_iter().flatten()
    }

    pub fn poll_due(&mut self, clock: &dyn Clock, cx: &mut Context<'_>) -> Vec<Message> {
        if self.postponed.is_empty() {
            return Vec::new();
        }
        let delay = self.delay.get_or_insert_with(|| clock.sleep(DELAY));
        if delay.as_mut().poll(cx).is_ready() { self.reset() } else { Vec::new() }
    }

    /// Forgets what the followers have said.
    pub fn reset(&mut self) -> Vec<Message> {
        std::mem::take(self).postponed.into_values().collect()
    }

    fn take(&mut self, to: MemberId) -> Option<Message> {
        let message = self.postponed.remove(&to)?;
        if self.postponed.is_empty() {
            self.delay = None;
        }
        Some(message)
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::Arc, task::Waker};

    use detcd_core::proto::raftpb::{self, MessageType};
    use prost::Message as _;

    use super::*;
    use crate::shared::testing::Ticks;

    const LEADER: u64 = 1;

    fn message(kind: MessageType, from: u64, to: u64, entries: usize) -> Message {
        let message = raftpb::Message {
            r#type: Some(kind as i32),
            from: Some(from),
            to: Some(to),
            entries: vec![raftpb::Entry::default(); entries],
            ..Default::default()
        };
        Message::decode(&message.encode_to_vec()).unwrap()
    }

    fn append(to: u64, entries: usize) -> Message {
        message(MessageType::MsgApp, LEADER, to, entries)
    }

    fn acknowledgement(from: u64) -> Message {
        message(MessageType::MsgAppResp, from, LEADER, 0)
    }

    /// A `Commits` in which an announcement to member 2 is waiting.
    fn postponing() -> Commits {
        let mut commits = Commits::default();
        let mut acknowledgement = acknowledgement(2);
        acknowledgement.say_nobody_waits();
        assert_eq!(commits.received(&acknowledgement), None);
        assert_eq!(commits.send(append(2, 0)).count(), 0);
        commits
    }

    #[test]
    fn a_commit_goes_with_the_next_message_to_the_same_member() {
        let mut commits = postponing();
        assert_eq!(Vec::from_iter(commits.send(append(3, 0))), [append(3, 0)]);
        assert_eq!(Vec::from_iter(commits.send(append(2, 1))), [append(2, 0), append(2, 1)]);
        assert_eq!(Vec::from_iter(commits.send(append(2, 1))), [append(2, 1)]);
        assert_eq!(commits.reset(), []);
    }

    #[test]
    fn a_commit_goes_at_once_if_somebody_may_wait() {
        for from_follower in [acknowledgement(2), message(MessageType::MsgProp, 2, LEADER, 1)] {
            let mut commits = postponing();
            assert_eq!(commits.received(&from_follower), Some(append(2, 0)));
            assert_eq!(Vec::from_iter(commits.send(append(2, 0))), [append(2, 0)]);
        }
    }

    #[test]
    fn a_commit_goes_alone_if_no_message_follows() {
        let mut commits = postponing();
        let clock = Ticks(Arc::default());
        let mut cx = Context::from_waker(Waker::noop());
        assert_eq!(commits.poll_due(&clock, &mut cx), []);
        clock.0.notify_one();
        assert_eq!(commits.poll_due(&clock, &mut cx), [append(2, 0)]);
    }
}
