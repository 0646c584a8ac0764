//! Triggers: a fault is injected at the moment of an event of a node.
//!
//! The format is `[before|after] EVENT [COUNT] [after EVENT]`. An event is the name of a node event, or `fsync`. For
//! `fsync`, `before` means the call and `after` its completion. For example,
//! `before fsync 2 after conf_change_appended` is the second fsync that a node calls after it has appended a conf
//! change.
use crate::fields::spelling;
use std::fmt;

/// The names of all node events.
pub const NODE_EVENTS: &[&str] = &[
    "recovered",
    "role_changed",
    "proposed",
    "appended",
    "conf_change_appended",
    "persist_started",
    "persisted",
    "sent",
    "received",
    "committed",
    "applied",
    "acknowledged",
    "rejected",
    "read_confirmed",
    "segment_started",
    "peer_connected",
    "peer_lost",
    "lease_expired",
    "disk_stalled",
    "serving",
    "stopped",
    "log_restarted",
    "long_command_started",
    "previewed",
    "conf_change_applied",
    "snapshot_installed",
    "snapshot_sent",
    "snapshot_reported",
    "snapshot_received",
    "snapshot_rejected",
    "log_compacted",
    "checkpoint_started",
    "checkpoint_done",
    "checkpoint_failed",
    "segment_removed",
    "leader_transfer_started",
    "removed",
    "hash_received",
    "repairing",
];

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
    /// Which occurrence of the event the trigger waits for, counted from 1.
    pub count: u64,
    /// If set, events are counted only after this one.
    pub after: Option<Point>,
}

impl Point {
    fn parse(side: Option<&str>, word: &str) -> Result<Point, String> {
        match (word, side) {
            ("fsync", Some("before")) => Ok(Point::SyncCalled),
            ("fsync", Some(_)) => Ok(Point::Synced),
            ("fsync", None) => Err("expected before fsync, or after fsync".into()),
            (_, Some("before")) if NODE_EVENTS.contains(&word) => {
                Err(format!("only fsync has a before; expected {word}, or before fsync"))
            }
            _ => match NODE_EVENTS.iter().find(|name| **name == word) {
                Some(name) => Ok(Point::Event(name)),
                None => {
                    let names = [&["fsync"], NODE_EVENTS].concat();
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
                let word = words.next().ok_or("expected an event behind after")?;
                Some(if word == "fsync" { Point::Synced } else { Point::parse(None, word)? })
            }
            Some(word) => {
                return Err(format!("unexpected {word:?}; expected [before|after] EVENT [COUNT] [after EVENT]"));
            }
        };
        match words.next() {
            None => Ok(Trigger { point, count, after }),
            Some(word) => Err(format!("unexpected {word:?}; expected nothing behind the last event")),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trigger_is_printed_as_it_was_read() {
        for text in [
            "conf_change_appended",
            "before fsync",
            "before fsync 2 after conf_change_appended",
            "after fsync 3 after fsync",
            "snapshot_installed 2",
        ] {
            assert_eq!(Trigger::parse(text).map(|trigger| trigger.to_string()), Ok(text.to_owned()));
        }
        assert_eq!(Trigger::parse("after serving").map(|trigger| trigger.to_string()), Ok("serving".to_owned()));
    }

    #[test]
    fn error_messages_name_the_problem() {
        #[track_caller]
        fn check(text: &str, why: &str) {
            let error = Trigger::parse(text).expect_err("it has a mistake");
            assert!(error.contains(why), "{text}: {error}");
        }
        check("", "expected [before|after] EVENT");
        check("fsync", "before fsync, or after fsync");
        check("before serving", "only fsync has a before");
        check("fsink", "no event \"fsink\"");
        check("serving 0", "at least 1");
        check("serving 2 3", "unexpected \"3\"");
        check("serving after", "an event behind after");
        check("serving after removed now", "unexpected \"now\"");
    }
}
