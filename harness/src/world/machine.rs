//! A [`Machine`] lets a test pause, kill or disconnect a simulated machine. It works in the same way for members and
//! for the test's own programs.
use std::{collections::BTreeSet, future::Future, net::IpAddr, pin::Pin, sync::Arc};

use detcd_history::{Ending, Event, NodeNumber, ProgramEvent};
use detcd_programs::Guest;
use detcd_sim_core::{
    faults::programs::{Paused, ProgramMachine},
    monitor::trigger::{Moment, Verb, WriteTrigger},
};
use detcd_world::{cluster::PauseId, executor::Process};
use futures::{
    channel::oneshot,
    future::{Either, select},
};
use parking_lot::Mutex;

use super::World;

const PAUSE: &str = "pause";
const KILL: &str = "kill";
const POWER_OFF: &str = "power_off";
const CUT_OFF: &str = "cut_off";

/// The set of faults that are active on a machine.
pub(crate) type Faults = Arc<Mutex<BTreeSet<&'static str>>>;

/// A function that starts a program from its beginning.
pub(crate) type Start = dyn Fn() -> Pin<Box<dyn Future<Output = ()>>> + Send + Sync;

/// A `Machine` is one simulated machine and the process on it. Clones refer to the same machine.
#[derive(Clone)]
pub struct Machine {
    pub(crate) world: World,
    pub(crate) name: Arc<str>,
    pub(crate) ip: IpAddr,
    pub(crate) runs: Runs,
    pub(crate) faults: Faults,
}

#[derive(Clone)]
pub(crate) enum Runs {
    Member { number: NodeNumber, pause: Arc<Mutex<Option<PauseId>>> },
    Program { start: Arc<Start>, process: Arc<Mutex<Process>> },
    Guest { guest: Guest, pause: Arc<Mutex<Option<Paused>>> },
}

impl Machine {
    /// Returns the name that reports use: `n2` for the second member, and for a program the name that it was started
    /// with.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Cuts the power. The process ends without closing its connections, and a member or a binary loses a random
    /// part of what it has not synced.
    pub fn power_off(&self) {
        self.stops(POWER_OFF);
        match &self.runs {
            Runs::Member { number, .. } => {
                let mut rng = self.world.next_seed("power").rng();
                self.world.inside().cluster.power_off(*number, &mut rng);
            }
            Runs::Program { process, .. } => {
                self.world.inside().cluster.net.power_off(self.ip);
                self.end_program(process, Ending::LostPower);
            }
            Runs::Guest { guest, .. } => drop(guest.power_off(Some(self.world.next_seed("power")))),
        }
    }

    /// Kills the process, as SIGKILL does. A member keeps everything that it has written.
    pub fn kill(&self) {
        self.stops(KILL);
        match &self.runs {
            Runs::Member { number, .. } => {
                self.world.inside().cluster.kill(*number, self.world.next_seed("kill"));
            }
            Runs::Program { process, .. } => {
                self.world.inside().cluster.net.kill(self.ip);
                self.end_program(process, Ending::Killed);
            }
            Runs::Guest { guest, .. } => drop(guest.kill()),
        }
    }

    fn end_program(&self, process: &Mutex<Process>, how: Ending) {
        let process = process.lock();
        if !process.is_killed() {
            self.world.log().record(&self.name, ProgramEvent::Ended { how });
        }
        process.kill();
    }

    /// Starts the process again after [`Machine::power_off`] or [`Machine::kill`], and does nothing if it is running. A
    /// member starts from its disk, and a program starts from its beginning. If an injected fault has also stopped the
    /// member, the member starts only when that fault ends.
    pub fn restart(&self) {
        let was_stopped = self.end(&[POWER_OFF, KILL]);
        match &self.runs {
            Runs::Member { number, .. } => {
                let cluster = &self.world.inside().cluster;
                if was_stopped {
                    cluster.unblock_start(*number);
                }
                cluster.restart(*number);
            }
            Runs::Program { start, process } => {
                let mut process = process.lock();
                if process.is_killed() {
                    *process = Process::start(start());
                }
            }
            Runs::Guest { guest, .. } => {
                if was_stopped {
                    guest.release();
                }
                guest.start();
            }
        }
    }

    /// Freezes the process until [`Machine::resume`] is called. Its clocks keep running and its connections stay open.
    pub fn pause(&self) {
        self.begins(PAUSE);
        match &self.runs {
            Runs::Member { number, pause } => {
                let cluster = &self.world.inside().cluster;
                let mut pause = pause.lock();
                let before = std::mem::replace(&mut *pause, cluster.pause(*number));
                if let Some(before) = before {
                    cluster.resume(*number, before);
                }
            }
            Runs::Program { process, .. } => process.lock().pause(),
            Runs::Guest { guest, pause } => {
                if let Some(before) = std::mem::replace(&mut *pause.lock(), guest.pause()) {
                    guest.resume(before);
                }
            }
        }
    }

    /// Lets a paused process continue.
    pub fn resume(&self) {
        self.end(&[PAUSE]);
        match &self.runs {
            Runs::Member { number, pause } => {
                if let Some(pause) = pause.lock().take() {
                    self.world.inside().cluster.resume(*number, pause);
                }
            }
            Runs::Program { process, .. } => process.lock().resume(),
            Runs::Guest { guest, pause } => {
                if let Some(pause) = pause.lock().take() {
                    guest.resume(pause);
                }
            }
        }
    }

    /// Cuts the links between this machine and all others, except the machine on which the test itself runs.
    pub fn cut_off(&self) {
        if self.begins(CUT_OFF) {
            self.world.inside().injector.cut(&self.links());
        }
    }

    /// Undoes [`Machine::cut_off`]. A link stays cut while an injected fault cuts it, or while the machine at its other
    /// end is cut off.
    pub fn reconnect(&self) {
        if self.end(&[CUT_OFF]) {
            self.world.inside().injector.reconnect(&self.links());
        }
    }

    /// Waits until the program on this machine is about to write a key that begins with `key`, and calls `act` before
    /// the request leaves the machine.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use detcd_node::proto::etcdserverpb::{PutRequest, kv_client::KvClient};
    /// # use detcd_test::{Machine, Test, sleep};
    /// Test::default().seeds(1..=2).run(|world| async move {
    ///     sleep(Duration::from_secs(3)).await; // The members elect a leader.
    ///     let writer = world.start("writer", |network| async move {
    ///         let put = PutRequest { key: "jobs/1".into(), ..Default::default() };
    ///         KvClient::new(network.default_channel()).put(put).await.unwrap();
    ///         unreachable!("the writer is killed first");
    ///     });
    ///     writer.before_write("jobs/", Machine::kill).await;
    ///     sleep(Duration::from_secs(1)).await;
    /// });
    /// ```
    ///
    /// # Panics
    /// It panics if this is the machine of a member.
    pub async fn before_write(&self, key: &str, act: impl FnOnce(&Machine) + Send + 'static) {
        self.at_write(Moment::Before, key, Box::new(act)).await;
    }

    /// Waits until the program on this machine has written a key that begins with `key`, and calls `act` before the
    /// program reads the answer.
    ///
    /// # Panics
    /// It panics if this is the machine of a member.
    pub async fn after_write(&self, key: &str, act: impl FnOnce(&Machine) + Send + 'static) {
        self.at_write(Moment::After, key, Box::new(act)).await;
    }

    async fn at_write(&self, moment: Moment, key: &str, act: Box<dyn FnOnce(&Machine) + Send>) {
        assert!(!matches!(self.runs, Runs::Member { .. }), "{} is a member; expected a program's machine", self.name);
        let trigger =
            WriteTrigger { program: self.name.to_string(), moment, verb: Verb::Write, count: 1, key: key.to_owned() };
        let reached = self.world.inside().programs.interceptor().wait_for(trigger);
        let (mut done, has_acted) = oneshot::channel();
        let machine = self.clone();
        // The test's runtime would wake too late, so `act` runs outside of it. It does not run if the test has stopped
        // waiting.
        self.world.start_beside(async move {
            if matches!(select(done.cancellation(), reached).await, Either::Right((Ok(_), _))) {
                act(&machine);
                let _ = done.send(()); // The test may have ended.
            }
        });
        let _ = has_acted.await; // An error means that the run is over.
    }

    /// Returns both directions of every link of this machine.
    fn links(&self) -> Vec<(IpAddr, IpAddr)> {
        let others = self.world.machines().filter(|ip| *ip != self.ip);
        others.flat_map(|other| [(self.ip, other), (other, self.ip)]).collect()
    }

    /// Records that `fault` is about to stop the process. Until [`Machine::restart`] is called, the end of another
    /// fault does not start the process again.
    fn stops(&self, fault: &'static str) {
        self.end(&[PAUSE]);
        let is_stopped = [POWER_OFF, KILL].iter().any(|fault| self.faults.lock().contains(fault));
        self.begins(fault);
        match &self.runs {
            Runs::Member { number, pause } => {
                *pause.lock() = None;
                if !is_stopped {
                    self.world.inside().cluster.block_start(*number);
                }
            }
            Runs::Guest { guest, .. } if !is_stopped => guest.hold(),
            _ => {}
        }
    }

    /// Records in the timeline that a fault of this machine begins. Returns false if the fault was already active.
    fn begins(&self, fault: &'static str) -> bool {
        let is_new = self.faults.lock().insert(fault);
        if is_new {
            self.record(fault, true);
        }
        is_new
    }

    /// Ends these faults, and returns whether any of them was active.
    fn end(&self, faults: &[&'static str]) -> bool {
        let mut active = self.faults.lock();
        let ended = faults.iter().filter(|fault| active.remove(*fault));
        ended.map(|fault| self.record(fault, false)).count() > 0
    }

    fn record(&self, fault: &str, on: bool) {
        let fault = format!("{fault} on {}", self.name).into();
        self.world.inside().recorder.record(Event::Fault { fault, on, is_harmless: false });
    }
}
