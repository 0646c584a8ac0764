//! A full queue accepts nothing more.
//!
//! How it checks: the monitor measures a member's queues: its unanswered writes, its unanswered reads, and the bytes of
//! events that a watch stream has not taken yet. It records an event whenever a queue accepts an item while the queue
//! is longer than ever before.
//!
//! What it does not see: the queues for peers and disks, and those outside of the core.
use detcd_history::{Event, Queue, Stamped, node::Limits};

use super::shared::finding::{CHECKED, Checker, Finding, NOTHING, Violation};
use crate::describe;

pub struct Queues(pub Limits);

impl Checker for Queues {
    fn observe(&mut self, event: &Stamped) -> Finding {
        let Event::Queued { node, queue, waiting } = event.event else { return Ok(NOTHING) };
        let limit = match queue {
            Queue::Writes => self.0.pending_proposals_max,
            Queue::Reads => self.0.pending_reads_max,
            Queue::WatchBytes => self.0.watch_stream_bytes_max,
        };
        if waiting < limit {
            return Ok(CHECKED);
        }
        let expected = format!("it to take no more once {limit} {} wait", describe::queue(queue));
        Violation::new(node.to_string(), expected, format!("it takes more while {waiting} wait")).report()
    }
}
