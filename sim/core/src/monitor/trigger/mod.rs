//! Triggers: a fault is injected at the moment of an event of a node. `write.rs` and `file.rs` have the triggers for a
//! program's writes and for its operations on files.
//!
//! The format is `[before|after] EVENT [COUNT] [after EVENT]`. An event is the name of a node event, or `fsync`. For
//! `fsync`, `before` means the call and `after` its completion. For example,
//! `before fsync 2 after conf_change_appended` is the second fsync that a node calls after it has appended a conf
//! change.
mod file;
mod write;

use std::fmt;

pub use self::{
    file::{FileTrigger, begins_with, matches_path, operation_of, word_of},
    write::{Moment, Verb, WriteTrigger},
};
use crate::fields::spelling;

/// The name and the meaning of each node event. `docs/reference/events.md` is generated from this list.
pub const NODE_EVENTS: &[(&str, &str)] = &[
    ("recovered", "A starting member has loaded its snapshot and WAL, and is about to join the cluster."),
    ("role_changed", "The member's Raft role, its term or the leader that it knows has changed."),
    ("proposed", "The member is about to propose a client's write to Raft."),
    ("appended", "The member has appended an entry to its Raft log in memory."),
    ("conf_change_appended", "The entry that the member has just appended is a membership change."),
    ("persist_started", "The member has begun to write a batch of entries and Raft state to its WAL."),
    ("persisted", "A batch that the member wrote to its WAL has become durable."),
    ("sent", "The member has sent a Raft message to a peer."),
    ("received", "The member has received a Raft message from a peer."),
    ("committed", "The member's commit index has advanced."),
    ("applied", "The member has applied a committed entry to its store."),
    ("acknowledged", "The member tells a client that its write has succeeded."),
    ("rejected", "The member tells a client that a write which had passed the first checks has failed."),
    ("read_confirmed", "A quorum has confirmed the leader, so linearizable reads can proceed (ReadIndex)."),
    ("segment_started", "The member has started a new WAL segment."),
    ("peer_connected", "The member has opened the stream on which it receives a peer's messages."),
    ("peer_lost", "The stream on which the member receives a peer's messages has closed."),
    ("lease_expired", "The leader has found that a lease's TTL has run out, and proposes to revoke the lease."),
    ("disk_stalled", "The leader steps down, because a disk write has hung for an election timeout."),
    ("serving", "The member has begun to accept requests from clients."),
    ("stopped", "The member has exited on request or after an error. It was not killed."),
    ("log_restarted", "A snapshot from the leader has replaced the member's Raft log in memory."),
    ("long_command_started", "The member has begun to apply a large write on a background thread."),
    ("previewed", "The member has applied an entry to its preview of an unfinished large write."),
    ("conf_change_applied", "The member has applied a membership change."),
    ("snapshot_installed", "A snapshot from the leader has replaced the member's store."),
    ("snapshot_sent", "The leader has begun to send a snapshot to a follower."),
    ("snapshot_reported", "The leader has finished sending a snapshot, successfully or not."),
    ("snapshot_received", "The member has received a complete and valid snapshot."),
    ("snapshot_rejected", "The member has received a snapshot that is damaged or could not be stored."),
    ("log_compacted", "The member has dropped old entries from its Raft log in memory."),
    ("checkpoint_started", "The member has begun to write a snapshot of its own store to disk."),
    ("checkpoint_done", "The snapshot that the member wrote of its own store has become durable."),
    ("checkpoint_failed", "The member could not write a snapshot of its own store, and will try again."),
    ("segment_removed", "The member has deleted an obsolete WAL segment."),
    ("leader_transfer_started", "The leader has begun to transfer its leadership to another member."),
    ("removed", "The member has learned that it was removed from the cluster, and stops."),
    ("hash_received", "Before a repair, the member has learned the hash of a peer's data."),
    ("repairing", "In a repair, the starting member replaces its snapshot with one from a peer."),
];

pub fn event_names() -> impl Iterator<Item = &'static str> {
    NODE_EVENTS.iter().map(|(name, _)| *name)
}

/// An event that a trigger can wait for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Point {
    /// The node event with this name.
    Event(&'static str),
    SyncCalled,
    Synced,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Trigger {
    pub point: Point,
    /// The occurrence of the event that the trigger waits for: 1 for the first, 2 for the second, and so on.
    pub count: u64,
    /// If set, occurrences of the trigger's event are counted only after the node has reported this other event.
    pub after: Option<Point>,
}

impl Point {
    fn parse(side: Option<&str>, word: &str) -> Result<Point, String> {
        match (word, side) {
            ("fsync", Some("before")) => Ok(Point::SyncCalled),
            ("fsync", Some(_)) => Ok(Point::Synced),
            ("fsync", None) => Err("expected before fsync, or after fsync".into()),
            (_, Some("before")) if event_names().any(|name| name == word) => {
                Err(format!("the word before works only with fsync; expected {word}, or before fsync"))
            }
            _ => match event_names().find(|name| *name == word) {
                Some(name) => Ok(Point::Event(name)),
                None => {
                    let names = Vec::from_iter(["fsync"].into_iter().chain(event_names()));
                    Err(format!("there is no event {word:?}; {}", spelling::advice(word, &names)))
                }
            },
        }
    }
}

impl Trigger {
    pub fn parse(text: &str) -> Result<Trigger, String> {
        let mut words = text.split_whitespace().peekable();
        let side = words.next_if(|word| ["before", "after"].contains(word));
        let word = words.next().ok_or("expected [before|after] EVENT [COUNT] [after EVENT]")?;
        let point = Point::parse(side, word)?;
        let count = words.peek().and_then(|word| word.parse::<u64>().ok());
        words.next_if(|_| count.is_some());
        let count = count.unwrap_or(1);
        if count == 0 {
            return Err("expected a count of at least 1".into());
        }
        let after = match words.next() {
            None => None,
            Some("after") => {
                let word = words.next().ok_or("expected an event following the word after")?;
                Some(if word == "fsync" { Point::Synced } else { Point::parse(None, word)? })
            }
            Some(word) => {
                return Err(format!("unexpected {word:?}; expected [before|after] EVENT [COUNT] [after EVENT]"));
            }
        };
        match words.next() {
            None => Ok(Trigger { point, count, after }),
            Some(word) => Err(format!("unexpected {word:?}; expected nothing after the last event")),
        }
    }
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Point::Event(name) => name,
            Point::SyncCalled => "before fsync",
            Point::Synced => "after fsync",
        })
    }
}

/// Formats the trigger as in scenario files.
impl fmt::Display for Trigger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.point.fmt(f)?;
        if self.count > 1 {
            write!(f, " {}", self.count)?;
        }
        match self.after {
            None => Ok(()),
            Some(Point::Synced) => f.write_str(" after fsync"),
            Some(point) => write!(f, " after {point}"),
        }
    }
}
