//! Runs the tasks of all simulated processes in one thread. The seed decides their order, and how time passes.
//!
//! The next task is chosen at random from those that are ready, and each run of a task takes a few nanoseconds. If none
//! is ready, time moves on to the next timer. So the same seed always gives the same run, and a different seed gives a
//! different interleaving.
//!
//! Libraries read clocks and random numbers by themselves. In the thread of a simulation they get simulated ones
//! (`libc`).
//!
//! Invariants:
//! - Nothing depends on real time, on addresses in memory, or on other threads, unless a task asks for it (`outside`).
//! - A process that was killed runs no more. Its tasks are dropped one after the other, in random order.
pub mod dormant;
mod hyper_timer;
mod libc;
mod main_task;
mod outside;
mod process;
mod random;
mod time;

use std::{num::NonZero, pin::pin, sync::Arc, thread};

use async_task::Runnable;
use parking_lot::Mutex;

use self::{
    main_task::MainTask,
    outside::Outside,
    process::{Entered, WeakProcess},
    random::Random,
    time::Timers,
};
pub use self::{
    outside::{Pace, from_outside},
    process::{Killed, Process, Task, spawn},
    time::{NEVER, SimTime, SleepUntil, sleep, timeout},
};

/// The bounds of the simulated time that one poll of a task takes, in nanoseconds.
const TASK_NS: (u64, u64) = (50, 100);

/// The state of one simulation.
struct World {
    random: Mutex<Random>,
    timers: Timers,
    /// Tasks that may run now.
    ready: Mutex<Vec<Ready>>,
    processes: Mutex<Vec<WeakProcess>>,
    outside: Arc<Outside>,
}

enum Ready {
    Main,
    Of(Runnable<Process>),
}

impl World {
    fn add(&self, process: &Process) {
        let mut processes = self.processes.lock();
        processes.retain(|process| process.upgrade().is_some());
        processes.push(process.downgrade());
    }

    /// Runs tasks until each of them waits for something.
    fn run_ready(&self, mut run_main: impl FnMut()) {
        while let Some(task) = self.next() {
            match task {
                Ready::Main => run_main(),
                Ready::Of(task) => {
                    if !task.metadata().clone().run(task) {
                        continue;
                    }
                }
            }
            let ns = self.random.lock().between(TASK_NS.0, TASK_NS.1);
            self.timers.advance(ns);
        }
    }

    fn next(&self) -> Option<Ready> {
        let mut ready = self.ready.lock();
        let count = NonZero::new(ready.len() as u64)?;
        Some(ready.swap_remove(self.random.lock().between(0, count.get()) as usize))
    }
}

/// A simulation. Create it in a new thread, because a thread chooses the keys of its hash maps only once.
pub struct Executor {
    world: Arc<World>,
    /// The process to which the future of [`Executor::block_on`] belongs.
    main: Process,
}

impl Executor {
    pub fn new(seed: u64) -> Executor {
        libc::choose_hash_keys(seed);
        detcd_node::runtime::tasks::start_with(|task| drop(spawn(task)));
        detcd_node::runtime::abort::abort_with(process::abort);
        let mut random = Random::new(seed);
        let timers = Timers::new(&mut random);
        let world = Arc::new(World {
            random: Mutex::new(random),
            timers,
            ready: Mutex::default(),
            processes: Mutex::default(),
            outside: Arc::default(),
        });
        let main = Process::of(&world);
        Executor { world, main }
    }

    /// Runs the simulation until this future ends.
    pub fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        let _simulated = self.enter();
        let future = pin!(future);
        let mut main = MainTask::start(&self.world, future);
        loop {
            self.world.run_ready(|| main.run());
            if let Some(result) = main.take_result() {
                return result;
            }
            if dormant::run_next(|| self.world.timers.next()) {
                continue;
            }
            let has_passed = self.world.outside.wait(&self.world.timers) || self.world.timers.advance_to_next();
            assert!(has_passed, "all tasks wait, and nothing will ever wake them");
        }
    }

    /// Puts this thread into the simulation for as long as the returned guards live.
    fn enter(&self) -> (Entered, SimulatedClocks) {
        self.world.timers.show_time();
        (self.main.enter(), SimulatedClocks)
    }
}

/// Kills the remaining tasks, which would otherwise leak because they hold references to each other.
impl Drop for Executor {
    fn drop(&mut self) {
        if thread::panicking() {
            return;
        }
        let _simulated = self.enter();
        dormant::clear();
        let processes = std::mem::take(&mut *self.world.processes.lock());
        processes.iter().filter_map(WeakProcess::upgrade).for_each(|process| process.kill());
        self.world.run_ready(|| {});
        self.world.timers.clear();
        self.world.outside.clear();
        self.world.run_ready(|| {});
    }
}

struct SimulatedClocks;

impl Drop for SimulatedClocks {
    fn drop(&mut self) {
        libc::set_clocks(None);
    }
}

/// Draws from the executor's shared random generator, so the result depends on everything that has happened so far.
pub fn random() -> u64 {
    Process::current().world().random.lock().next()
}
