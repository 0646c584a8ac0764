//! Keeps track of the threads that are preempted at yield points again and again, without a system call in between.
//!
//! A thread whose loop provably waits is blocked until the memory that it reads changes, so its wait costs no CPU time.
//! Any other thread is charged simulated time for its rounds, so that sleeping threads wake up meanwhile.
use std::{collections::BTreeMap, time::Duration};

use super::turn::End;
use crate::{
    Error, Options, Report,
    linux::{
        abi::Pid,
        clock::{ClockKind, Deadline},
        code::{
            Stepper,
            loops::{self, Kind},
        },
        kernel::Kernel,
    },
};

/// The number of times that a thread may pass yield points in one turn. Fewer would make tight loops much slower.
const ROUNDS: u64 = 10_000;
/// After this many preemptions in a row, a turn lasts for at least `LONG_TURN_INSTRUCTIONS`.
const SHORT_TURNS: u32 = 64;
const LONG_TURN_INSTRUCTIONS: u64 = 4_000_000;
/// A loop is examined after this many preemptions in a row, and again each time that number has doubled.
const FIRST_LOOK: u32 = 4;
const LOOK_INSTRUCTIONS: usize = 2_000;
/// The length of a round until it was measured.
const INSTRUCTIONS_PER_ROUND: u64 = 40;
/// No CPU is much faster, so a computation takes at most the simulated time that it would really take.
const INSTRUCTIONS_PER_NS: u64 = 4;
/// A loop that counts is blocked for a quarter of the time for which it has spun, within these bounds.
const PAUSE_NS: (u64, u64) = (100_000, 20_000_000);
/// A thread that was not preempted for this long has left its loop.
const GAP_NS: u64 = 200_000_000;

/// The spinners, by [`Kernel::thread_or_goroutine`]. Go interrupts a goroutine that spins, and moves it to other
/// threads.
#[derive(Default)]
pub struct Spinners(BTreeMap<u64, Spinner>);

struct Spinner {
    pid: Pid,
    tid: Pid,
    since_ns: u64,
    seen_ns: u64,
    preemptions: u32,
    instructions_per_round: u64,
    /// The simulated time that it was charged.
    busy_ns: u64,
    /// Set once it has spun for so long that the run fails if it ends now.
    report: Option<Report>,
}

impl Spinner {
    fn rounds(&self) -> u64 {
        let long =
            if self.preemptions < SHORT_TURNS { 0 } else { LONG_TURN_INSTRUCTIONS / self.instructions_per_round };
        ROUNDS.max(long)
    }

    fn is_blocked(&self, kernel: &Kernel) -> bool {
        let thread = kernel.processes.get(&self.pid).and_then(|process| process.threads.get(&self.tid));
        thread.is_some_and(|thread| thread.watch.is_some())
    }

    fn report_at_ns(&self, options: &Options) -> u64 {
        self.since_ns + options.spin_max.as_nanos() as u64
    }
}

impl Spinners {
    /// Returns the number of rounds for the next turn of the current thread.
    pub fn rounds(&self, kernel: &Kernel) -> u64 {
        self.0.get(&kernel.thread_or_goroutine()).map_or(ROUNDS, Spinner::rounds)
    }

    /// Called when the current thread makes a system call.
    pub fn has_called(&mut self, kernel: &Kernel) {
        // After a signal handler, the thread goes on with its loop.
        if !self.0.is_empty() && kernel.thread().registers.orig_rax != libc::SYS_rt_sigreturn as u64 {
            self.0.remove(&kernel.thread_or_goroutine());
        }
    }

    /// Ends the wait of the current thread, because its memory has changed, a signal has come, or it is to count on.
    pub fn wake(&mut self, kernel: &mut Kernel) {
        let Some(watch) = kernel.thread_mut().watch.take() else { return };
        let task = kernel.thread_or_goroutine();
        if watch.has_changed(&kernel.process().image.tracee) {
            self.0.remove(&task);
        } else if let Some(spinner) = self.0.get_mut(&task) {
            spinner.seen_ns = kernel.clock.now_ns;
        }
    }

    /// Handles the current thread, which stands at a yield point after a turn with this many rounds.
    pub fn preempted(&mut self, kernel: &mut Kernel, end: End, rounds: u64, options: &Options) -> Result<(), Error> {
        let spinner = self.0.entry(kernel.thread_or_goroutine()).or_insert(Spinner {
            pid: kernel.pid,
            tid: kernel.tid,
            since_ns: kernel.clock.now_ns,
            seen_ns: 0,
            preemptions: 0,
            instructions_per_round: INSTRUCTIONS_PER_ROUND,
            busy_ns: 0,
            report: None,
        });
        spinner.tid = kernel.tid;
        spinner.preemptions = if end == End::Idles { FIRST_LOOK } else { spinner.preemptions + 1 };
        let ns = rounds * spinner.instructions_per_round / INSTRUCTIONS_PER_NS;
        kernel.spend(ns);
        spinner.seen_ns = kernel.clock.now_ns;
        spinner.busy_ns += ns;
        if spinner.preemptions >= FIRST_LOOK && spinner.preemptions.is_power_of_two() {
            let place = kernel.thread().registers.rip;
            let trace = kernel.with_code(|tracee, code, thread| {
                let real = thread.real;
                let mut stepper = Stepper::new(tracee, code, real, &mut thread.registers);
                code.without_yield_points(tracee, real, || loops::follow(&mut stepper, LOOK_INSTRUCTIONS))
            })?;
            spinner.instructions_per_round = trace.instructions_per_round(place);
            // A blocked thread uses no CPU time, so a timer that counts such time would never end its loop.
            if trace.kind != Kind::Unknown && !kernel.waits_for_cpu_time() {
                let pause_ns = ((kernel.clock.now_ns - spinner.since_ns) / 4).clamp(PAUSE_NS.0, PAUSE_NS.1);
                let until_ns = if trace.kind == Kind::Counts { kernel.clock.now_ns + pause_ns } else { u64::MAX };
                kernel.thread_mut().watch_until_ns = until_ns;
                kernel.thread_mut().watch = Some(trace.watch(&kernel.process().image.tracee));
                spinner.preemptions = FIRST_LOOK - 1;
                spinner.busy_ns = 0;
            }
        }
        if Duration::from_nanos(spinner.busy_ns) < options.spin_max {
            return Ok(());
        }
        let what = format!("has made no system call for {} seconds of CPU time", options.spin_max.as_secs());
        Err(Error::Hangs(kernel.describe_thread(kernel.pid, kernel.tid, &what).to_string()))
    }

    /// Forgets the threads that have left their loops, and tells the simulator about one that has spun for long.
    pub fn survey(&mut self, kernel: &Kernel, options: &Options) {
        let now_ns = kernel.clock.now_ns;
        self.0.retain(|_, spinner| spinner.is_blocked(kernel) || now_ns - spinner.seen_ns < GAP_NS);
        for spinner in self.0.values_mut().filter(|it| it.report.is_none() && it.report_at_ns(options) <= now_ns) {
            if spinner.is_blocked(kernel) || spinner.seen_ns == now_ns {
                let what = "spins without a system call, and nothing has ended its loop when the run ends";
                spinner.report = Some(kernel.describe_thread(spinner.pid, spinner.tid, what));
            }
        }
        kernel.control.set_endless_loop(self.0.values().find_map(|spinner| spinner.report.clone()));
    }

    /// Returns the times at which [`Spinners::survey`] has something to do, even if no thread runs.
    pub fn deadlines(&self, kernel: &Kernel, options: &Options) -> impl Iterator<Item = Deadline> {
        let times = self.0.values().filter_map(|spinner| match (spinner.is_blocked(kernel), &spinner.report) {
            (true, None) => Some(spinner.report_at_ns(options)),
            (false, Some(_)) => Some(spinner.seen_ns + GAP_NS),
            _ => None,
        });
        times.map(|ns| Deadline { clock: ClockKind::Monotonic, ns })
    }
}
