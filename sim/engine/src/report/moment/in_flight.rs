//! The messages between members that were sent and have not arrived, as far as a run's events tell.
//!
//! Messages from one sender to one receiver arrive in order. So when one arrives, any earlier ones that are still
//! outstanding have been lost.
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use detcd_core::event::{MessageKind, NodeEvent};
use detcd_history::Nanos;

#[derive(Default)]
pub struct InFlight {
    /// The messages in flight, by the ids of the sender and the receiver.
    links: BTreeMap<(u64, u64), VecDeque<Message>>,
    /// The `(sender, receiver)` links whose stream has just connected and has delivered nothing yet. The first arrival
    /// on such a link is matched with the newest identical message, not the oldest, because messages that were sent
    /// while the link had no stream are lost.
    new: BTreeSet<(u64, u64)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Message {
    pub kind: MessageKind,
    pub term: u64,
    pub index: u64,
    pub sent_at: Nanos,
    /// The number of the event with which the message was sent.
    pub sent_by: u64,
}

impl InFlight {
    /// Handles an event of this member. If the event is the receipt of a message in flight, returns that message.
    pub fn observe(&mut self, member: u64, what: &NodeEvent, at: Nanos, number: u64) -> Option<Message> {
        match what {
            // Messages that were sent on this stream and have not arrived are lost.
            NodeEvent::PeerLost { peer } => drop(self.links.remove(&(peer.0, member))),
            NodeEvent::PeerConnected { peer } => drop(self.new.insert((peer.0, member))),
            NodeEvent::Sent { to, kind, term, index, .. } => {
                let message = Message { kind: *kind, term: term.0, index: index.0, sent_at: at, sent_by: number };
                self.links.entry((member, to.0)).or_default().push_back(message);
            }
            NodeEvent::Received { from, kind, term, index, .. } => {
                let link = self.links.entry((from.0, member)).or_default();
                let is_it = |message: &Message| (message.kind, message.term, message.index) == (*kind, term.0, index.0);
                let is_new = self.new.remove(&(from.0, member));
                let place = if is_new { link.iter().rposition(is_it)? } else { link.iter().position(is_it)? };
                return link.drain(..=place).next_back();
            }
            _ => {}
        }
        None
    }

    /// Drops the messages to this member. Called when its process has ended, which closes its incoming streams.
    pub fn ended(&mut self, member: u64) {
        self.links.retain(|(_, to), _| *to != member);
    }

    /// Yields `((sender id, receiver id), messages in flight)` for each link.
    pub fn links(&self) -> impl Iterator<Item = ((u64, u64), &VecDeque<Message>)> {
        self.links.iter().map(|(link, messages)| (*link, messages))
    }
}
