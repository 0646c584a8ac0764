//! Clients of the cluster, which use the real gRPC client and make random calls from a seed.
//!
//! This module may use `fields`, `injected_bugs` and `monitor`.
pub mod accounts;
mod channel;
mod client;
pub mod convert;
mod edges;
mod gateway;
mod greeting;
mod known;
mod operator;
mod options;
mod planned_call;
mod requests;
mod watcher;
mod wire;

use std::{sync::Arc, time::Duration};

use detcd_history::{NodeNumber, Text};
use detcd_world::seed::Seed;
use parking_lot::Mutex;

pub use self::{
    channel::Channel,
    client::Client,
    known::{Known, SharedKnown},
    operator::{COMPACTION_KEY, Operator},
    options::{CLIENTS_MAX, Mix, WorkloadOptions},
    planned_call::PlannedCall,
    requests::draw_request,
    watcher::{WatchClient, draw_watched_keys},
    wire::{Wire, failure, unanswered},
};
use crate::{injected_bugs::InjectedBug, monitor::recorder::Recorder};

/// The settings and the state that all clients share.
#[derive(Clone)]
pub struct Common {
    pub options: WorkloadOptions,
    /// The number of machines.
    pub nodes: usize,
    pub recorder: Recorder,
    pub known: SharedKnown,
    pub bug: Option<InjectedBug>,
    pub seed: Seed,
}

/// Tells clients when and how to end their work. Its times are set during the run.
#[derive(Clone, Default)]
pub struct End(Arc<Mutex<Ending>>);

#[derive(Default)]
struct Ending {
    /// The time at which clients stop.
    at: Option<Duration>,
    spreads: bool,
    /// From this time on, clients call at the rate `late_rate_percent`.
    late_from: Option<Duration>,
}

impl End {
    pub fn set(&self, end: Duration) {
        self.0.lock().at = Some(end);
    }

    pub fn set_late(&self, from: Duration) {
        self.0.lock().late_from = Some(from);
    }

    fn is_late(&self, time: Duration) -> bool {
        self.0.lock().late_from.is_some_and(|from| from <= time)
    }

    /// Sends each client back to its initial node, because faults may have driven all clients to the same node.
    pub fn spread_clients(&self) {
        self.0.lock().spreads = true;
    }

    fn spreads(&self) -> bool {
        self.0.lock().spreads
    }

    fn has_come(&self, time: Duration) -> bool {
        self.0.lock().at.is_some_and(|end| end <= time)
    }
}

/// The end of a range that includes all keys of the workload.
fn keys_end() -> Text {
    Arc::from("l")
}

/// The node that a client is connected to.
#[derive(Debug, Clone)]
struct Endpoints {
    nodes: usize,
    current: usize,
    seed: Seed,
    /// The number of times that the client has switched to another node.
    changes: u64,
}

impl Endpoints {
    fn new(nodes: usize, start: u64, seed: Seed) -> Endpoints {
        Endpoints { nodes, current: (start % nodes as u64) as usize, seed, changes: 0 }
    }

    fn current(&self) -> NodeNumber {
        NodeNumber(self.current + 1)
    }

    /// Chooses a random other node. Clients that leave a node together therefore spread over the others.
    fn change(&mut self) {
        self.changes += 1;
        let others = (self.nodes as u64 - 1).max(1);
        let step = 1 + self.seed.child("endpoint", self.changes).draws().below(others) as usize;
        self.current = (self.current + step) % self.nodes;
    }
}
