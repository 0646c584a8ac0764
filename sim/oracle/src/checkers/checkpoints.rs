//! A member finishes each checkpoint that it begins, and tries again after one has failed.
//!
//! A member that makes no more checkpoints serves its clients as before, so no other checker notices. But its WAL grows
//! until the disk is full, and each restart takes longer.
//!
//! How it checks: once no fault has affected a member for [`SETTLED`] election timeouts and the pause after a failed
//! checkpoint, it must have completed the checkpoint that it had begun before that time, or a later one. A restart or a
//! snapshot from the leader also settles the matter. A checkpoint must never take the place of a newer snapshot from
//! the leader, because the log that would close the gap is gone. And a member must restart from its last checkpoint, or
//! from a newer snapshot, unless a fault has damaged its disk.
//!
//! What it does not see: a member that never begins a checkpoint.
use detcd_history::{Event, Nanos, NodeNumber, Stamped, node::NodeEvent};

use super::{
    CheckerConfig,
    shared::{
        finding::{CHECKED, Checker, Finding, NOTHING, Violation},
        healthy::{Healthy, SETTLED},
        per_node::{PerMember, PerNode},
    },
};

pub struct Checkpoints {
    bound_ns: u64,
    healthy: Healthy,
    /// When each node has begun its oldest checkpoint that is not complete.
    began_at: PerNode<Option<Nanos>>,
    /// The index of the last snapshot that each process has installed.
    installed: PerNode<u64>,
    disks: PerMember<Disk>,
}

#[derive(Default)]
struct Disk {
    /// The index of the last checkpoint that the member has reported as durable.
    checkpoint: u64,
    was_tampered_with: bool,
}

impl Checkpoints {
    pub fn new(config: &CheckerConfig) -> Checkpoints {
        let bound_ms = config.limits.checkpoint_retry_ms + SETTLED * config.election_ms + config.latency_bound_ms;
        Checkpoints {
            bound_ns: bound_ms * 1_000_000,
            healthy: Healthy::new(config.election_ms, config.peer_silence_ms()),
            began_at: PerNode::default(),
            installed: PerNode::default(),
            disks: PerMember::default(),
        }
    }

    fn complete(&mut self, node: NodeNumber, index: u64) -> Finding {
        let installed = self.installed[node];
        if index < installed {
            let subject = format!("the checkpoint of {node} at index {index}");
            let expected = format!("it to be dropped, as the snapshot at index {installed} is newer");
            return Violation::new(subject, expected, "it has replaced that snapshot").at_index(index).report();
        }
        Ok(self.began_at[node].take().map_or(NOTHING, |_| CHECKED))
    }

    fn check_start(&self, node: NodeNumber, applied: u64) -> Finding {
        let Disk { checkpoint, was_tampered_with } = self.disks[node];
        if was_tampered_with || checkpoint == 0 {
            return Ok(NOTHING);
        }
        if applied >= checkpoint {
            return Ok(CHECKED);
        }
        let expected = format!("its checkpoint at index {checkpoint}");
        Violation::new(format!("the start of {node}"), expected, format!("a snapshot at index {applied}")).report()
    }

    fn check(&self, node: NodeNumber, now: Nanos) -> Finding {
        let Some((began_at, unaffected_since)) = self.began_at[node].zip(self.healthy.unaffected_since(node)) else {
            return Ok(NOTHING);
        };
        if now.0 <= began_at.max(unaffected_since).0 + self.bound_ns {
            return Ok(NOTHING);
        }
        let subject = format!("the checkpoint that {node} has begun at {began_at}");
        let expected = format!("a complete checkpoint within {} ms without a fault", self.bound_ns / 1_000_000);
        Violation::new(subject, expected, format!("there is none at {now}")).report()
    }
}

impl Checker for Checkpoints {
    fn observe(&mut self, event: &Stamped) -> Finding {
        self.healthy.observe(event);
        match event.event {
            Event::Started { node, member } => {
                self.disks.started(node, member);
                self.began_at[node] = None;
                self.installed[node] = 0;
            }
            Event::Node { node, event: NodeEvent::CheckpointStarted { .. } } => {
                self.began_at[node].get_or_insert(event.at);
            }
            Event::Tampered { node, .. } => self.disks[node].was_tampered_with = true,
            Event::Node { node, event: NodeEvent::Repairing { .. } } => self.disks[node].checkpoint = 0,
            Event::Node { node, event: NodeEvent::Recovered { applied, .. } } => {
                return self.check_start(node, applied.0);
            }
            Event::Node { node, event: NodeEvent::CheckpointDone { index } } => {
                self.disks[node].checkpoint = index.0;
                return self.complete(node, index.0);
            }
            Event::Node { node, event: NodeEvent::SnapshotInstalled { index, .. } } => {
                self.installed[node] = index.0;
                return self.complete(node, index.0);
            }
            Event::Node { node, event: NodeEvent::Applied { .. } } => return self.check(node, event.at),
            _ => {}
        }
        Ok(NOTHING)
    }
}
