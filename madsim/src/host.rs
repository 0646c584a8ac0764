//! A member's [`Host`] consists of madsim's tasks, clock and random numbers, and of this crate's disk and network.
use std::{
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use detcd_node::{
    config::Config,
    event::NodeEvent,
    runtime::host::{BoxFuture, Clock, Computation, Host, Probe, Sleep, Threads},
};
use madsim::{rand::random, runtime::Handle, time::TimeHandle};

use crate::{disk::MemoryDisk, net::MadsimNet};

pub fn new(config: &Config, disk: MemoryDisk) -> Host {
    let machine = Arc::new(Machine { time: TimeHandle::current() });
    Host {
        disk: Arc::new(disk),
        net: Arc::new(MadsimNet { connect_timeout: config.peer_connect_timeout() }),
        clock: machine.clone(),
        threads: machine.clone(),
        probe: machine,
        seed: random(),
        secret: random(),
    }
}

/// Starts a task on the caller's madsim node, so that it ends with that node.
pub fn spawn(task: BoxFuture<'static, ()>) {
    // A member also starts tasks while it is dropped, which may be after the end of the simulation.
    if Handle::try_current().is_ok() {
        madsim::task::spawn(task);
    }
}

struct Machine {
    time: TimeHandle,
}

impl Clock for Machine {
    fn now(&self) -> Duration {
        self.time.elapsed()
    }

    fn wall(&self) -> Duration {
        self.time.now_time().duration_since(UNIX_EPOCH).expect("madsim's time starts around 2022")
    }

    fn sleep(&self, time: Duration) -> Sleep {
        Box::pin(self.time.sleep(time))
    }
}

/// Work that would run on another thread runs as a madsim task instead, and takes no simulated time.
impl Threads for Machine {
    fn run(&self, _: Computation, work: Box<dyn FnOnce() + Send>) {
        spawn(Box::pin(async move { work() }));
    }
}

/// The member's events are discarded. Only the checkers of detcd's own simulator read them, and those do not run under
/// madsim.
impl Probe for Machine {
    fn note(&self, _: NodeEvent) {}
}
