//! Runs a simulation in a thread of its own. The calling thread watches it, and gives up if simulated time stands
//! still, or if the simulation needs too much memory. Several simulations may run in one process at the same time.
mod branch;
mod guests;
mod standstill;

use std::{
    backtrace::Backtrace,
    cell::RefCell,
    collections::BTreeMap,
    env, fmt, fs,
    panic::{self, PanicHookInfo},
    path::{Path, PathBuf},
    sync::{
        Arc, Once,
        atomic::{
            AtomicBool, AtomicU64, AtomicUsize,
            Ordering::{Relaxed, SeqCst},
        },
        mpsc,
    },
    thread,
    time::Duration,
};

use detcd_guest::Control;
use detcd_history::{NodeNumber, Text};
use detcd_world::executor::Executor;
use parking_lot::Mutex;

pub use self::branch::{Finish, branch};
use self::{guests::Watched, standstill::Standstill};
use super::{memory, memory::MEMORY_BYTES_MAX};

/// The time between two checks of the simulation's thread.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Whether panics abort the process in this build. If so, the panicking thread is parked instead, so that there is
/// still a report.
const PANICS_ABORT: bool = cfg!(panic = "abort");
/// The maximum number of frames that are shown from a panic's backtrace.
const FRAMES_SHOWN: usize = 12;
/// Path fragments that identify code outside this repository and the test: Rust's libraries, other crates, and libc.
const LIBRARIES: [&str; 6] = ["/rustc/", "/rustlib/", "/registry/src/", "/git/checkouts/", "/nptl/", "/sysdeps/"];

/// The result of a simulation that has ended.
pub struct Ended {
    pub simulated: Duration,
    /// The reason why the simulation did not run to its end.
    pub abort: Option<Abort>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Abort {
    pub kind: AbortKind,
    pub text: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AbortKind {
    /// The code panicked.
    Panic,
    /// A check of a program's test failed.
    Check,
    /// A guest panicked, or exited in a way that is not allowed.
    Program,
    /// Simulated time stood still.
    Hang,
    /// A thread of a guest is in a loop that nothing ends.
    Loop,
    /// The simulator is stuck or has panicked in a step of a guest, or guests have reached a limit of memory.
    /// This is the only kind that does not count as a violation. It leaves the run undecided.
    Stall,
    /// The run needed too much memory.
    Memory,
    /// A node's process ended by itself, and the scenario does not expect this.
    Exit,
    /// In the fast world, a replica broke its contract with its driver.
    Contract,
    /// A change of the membership was not completed after the faults.
    Incomplete,
}

impl AbortKind {
    /// The name in reports and in repro files.
    pub fn name(self) -> &'static str {
        match self {
            AbortKind::Panic => "panic",
            AbortKind::Check => "check",
            AbortKind::Program => "program",
            AbortKind::Hang | AbortKind::Loop => "hang",
            AbortKind::Stall => "stall",
            AbortKind::Memory => "memory",
            AbortKind::Exit => "exit",
            AbortKind::Contract => "contract",
            AbortKind::Incomplete => "incomplete",
        }
    }
}

impl fmt::Display for AbortKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl Abort {
    /// Whether the simulation's thread was abandoned, because it hangs, needs too much memory, or is parked in a panic.
    pub fn is_thread_lost(&self) -> bool {
        matches!(self.kind, AbortKind::Hang | AbortKind::Stall | AbortKind::Memory)
            || (PANICS_ABORT && self.kind == AbortKind::Panic)
    }
}

/// A panic payload that ends a run because a check failed. The report shows only the text, because no code is to blame.
pub struct FailedCheck(pub String);

/// The number of simulations in this process that have not ended, including abandoned ones.
static SIMULATIONS: AtomicUsize = AtomicUsize::new(0);

/// The state that the simulation's thread shares with the watchdog.
#[derive(Default)]
struct Shown {
    simulated_ns: AtomicU64,
    /// The number of the node whose replica is taking a step right now, or 0.
    stepping: AtomicUsize,
    /// The guest that runs right now.
    stepping_guest: Mutex<Option<Text>>,
    guests: Mutex<BTreeMap<Text, Watched>>,
    /// The first panic: `(abort kind, message with backtrace)`.
    panic: Mutex<Option<(AbortKind, String)>>,
    /// See [`ignore_panics`].
    ignores_panics: AtomicBool,
    /// Whether the watchdog has stopped waiting for the simulation.
    is_abandoned: AtomicBool,
    /// Gets whether the simulation has ended without a panic.
    done: Mutex<Option<mpsc::Sender<bool>>>,
    /// The watchdog holds this while it checks, and the simulation while it branches. It is no lock of `parking_lot`,
    /// which would hand it to the waiting thread, although that does not exist in a branch.
    turn: std::sync::Mutex<()>,
    is_branch: AtomicBool,
}

thread_local! {
    /// The shared state of this thread's simulation. It is set only in simulation threads.
    static SHOWN: RefCell<Option<Arc<Shown>>> = const { RefCell::new(None) };
}

fn show(change: impl FnOnce(&Shown)) {
    SHOWN.with_borrow(|shown| {
        if let Some(shown) = shown {
            change(shown);
        }
    });
}

pub fn show_time(simulated_ns: u64) {
    show(|shown| shown.simulated_ns.store(simulated_ns, Relaxed));
}

/// The time of the latest event of this thread's simulation.
pub fn simulated_ns() -> u64 {
    SHOWN.with_borrow(|shown| shown.as_ref().map_or(0, |shown| shown.simulated_ns.load(Relaxed)))
}

/// Runs one step of a node's replica, and notes the node's number meanwhile, so that a panic or a hang can be
/// attributed to that node.
pub fn step<T>(node: NodeNumber, step: impl FnOnce() -> T) -> T {
    show(|shown| {
        shown.stop_if_abandoned();
        shown.stepping.store(node.0, Relaxed);
    });
    let result = step();
    show(|shown| shown.stepping.store(0, Relaxed));
    result
}

/// Registers a guest's process, which is killed if the simulation is abandoned.
pub fn add_guest(name: &Text, control: Control, memory_mib: u64) {
    show(|shown| drop(shown.guests.lock().insert(name.clone(), Watched { control, memory_mib })));
}

/// Runs one step of a guest, and notes the guest's name meanwhile, so that a hang can be attributed to that guest.
pub fn step_guest<T>(name: &Text, step: impl FnOnce() -> T) -> T {
    show(|shown| {
        shown.stop_if_abandoned();
        *shown.stepping_guest.lock() = Some(name.clone());
    });
    let result = step();
    show(|shown| {
        shown.stop_if_abandoned();
        *shown.stepping_guest.lock() = None;
    });
    result
}

/// Whether the simulation of this thread has panicked. It may still be running, because tokio catches the panics of
/// tasks.
pub fn has_panicked() -> bool {
    SHOWN.with_borrow(|shown| shown.as_ref().is_some_and(|shown| shown.panic.lock().is_some()))
}

/// Drops the remains of a simulated process that has ended, and ignores any panics. A real process that is killed runs
/// no destructors, so panics in them mean nothing.
pub fn ignore_panics(destructors: impl FnOnce()) {
    show(|shown| shown.ignores_panics.store(true, Relaxed));
    let _ = panic::catch_unwind(panic::AssertUnwindSafe(destructors));
    show(|shown| shown.ignores_panics.store(false, Relaxed));
}

/// Runs the future that `simulation` creates, and periodically calls `progress` with the simulated time. Each
/// simulation gets a new thread, because the executor's state and the random keys of hash maps are thread-local.
pub fn simulate<F: Future<Output = ()>>(
    seed: u64,
    simulation: impl FnOnce() -> F + Send + 'static,
    progress: &dyn Fn(Duration),
) -> Ended {
    save_panics();
    let shown = Arc::<Shown>::default();
    let (done, ended) = mpsc::channel();
    *shown.done.lock() = Some(done);
    let thread = {
        let shown = shown.clone();
        let run = move || {
            SHOWN.set(Some(shown.clone()));
            let result = panic::catch_unwind(panic::AssertUnwindSafe(|| {
                let executor = Executor::new(seed);
                executor.block_on(simulation());
                if shown.is_abandoned.load(SeqCst) {
                    std::mem::forget(executor);
                }
            }));
            SIMULATIONS.fetch_sub(1, Relaxed);
            // The receiver is gone if the run was aborted.
            let _ = shown.done.lock().take().map(|done| done.send(result.is_ok()));
            // In a branch this is the first thread of the process, without which `/proc/self` has no descriptors.
            while shown.is_branch.load(SeqCst) {
                thread::park();
            }
        };
        SIMULATIONS.fetch_add(1, Relaxed);
        thread::Builder::new().name("simulation".into()).stack_size(16 << 20).spawn(run)
    };
    let thread = thread.expect("the system can start a thread");
    let ended = supervise(&ended, &shown, progress);
    if !shown.is_abandoned.load(SeqCst) {
        let _ = thread.join(); // The thread's result has already been received.
    }
    ended
}

/// Waits for the end of the simulation, and abandons it if it does not come to one.
fn supervise(ended: &mpsc::Receiver<bool>, shown: &Shown, progress: &dyn Fn(Duration)) -> Ended {
    let abort = watch(ended, shown, progress);
    if abort.as_ref().is_some_and(Abort::is_thread_lost) {
        shown.is_abandoned.store(true, SeqCst); // A thread cannot be stopped, so it parks itself at its next step.
        shown.guests.lock().values().for_each(|guest| guest.control.abandon());
    }
    Ended { simulated: Duration::from_nanos(shown.simulated_ns.load(Relaxed)), abort }
}

/// Installs a hook that keeps a simulation's panic for its report. Other panics go to the previous hook.
fn save_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let others = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            let shown = SHOWN.try_with(|shown| shown.try_borrow().ok()?.clone()).ok().flatten();
            match shown {
                Some(shown) => shown.save(info),
                None => others(info),
            }
        }));
    });
}

impl Shown {
    /// Parks the simulation's thread if the watchdog has abandoned it, so that it stops allocating. The process may
    /// need the memory for other runs.
    fn stop_if_abandoned(&self) {
        while self.is_abandoned.load(SeqCst) {
            thread::park();
        }
    }

    fn save(&self, info: &PanicHookInfo<'_>) {
        if self.ignores_panics.load(Relaxed) {
            return;
        }
        if let Some(FailedCheck(why)) = info.payload().downcast_ref() {
            self.panic.lock().get_or_insert_with(|| (AbortKind::Check, why.clone()));
            return;
        }
        let message = info.payload_as_str().unwrap_or("panic without a message");
        let place = info.location().map_or(String::new(), |place| format!(" ({}:{})", place.file(), place.line()));
        let backtrace = own_frames(&Backtrace::force_capture().to_string(), &env::current_dir().unwrap_or_default());
        let mut panic = self.panic.lock();
        if panic.is_none() {
            *panic = Some(match &*self.stepping_guest.lock() {
                None => (AbortKind::Panic, format!("{}{message}{place}{backtrace}", self.current_node())),
                Some(guest) => {
                    let blame = format!("the simulator has a bug, which is not the fault of {guest}; please report it");
                    (AbortKind::Stall, format!("{blame}: {message}{place}{backtrace}"))
                }
            });
        }
        drop(panic);
        while PANICS_ABORT {
            thread::park();
        }
    }

    /// Records that simulated time has not advanced for one check interval. The interval is attributed to the running
    /// guest, or to the simulator if no guest is running. Returns an abort if a time limit has been reached.
    fn stands_still(&self, standstill: &mut Standstill) -> Option<Abort> {
        let Some(guest) = self.stepping_guest.lock().clone() else {
            return standstill.add_simulator(CHECK_INTERVAL, &self.current_node());
        };
        standstill.add_guest(CHECK_INTERVAL, &guest)
    }

    /// Returns a prefix such as `in n2: ` if the simulation is in the code of a node.
    fn current_node(&self) -> String {
        match self.stepping.load(Relaxed) {
            0 => String::new(),
            node => format!("in {}: ", NodeNumber(node)),
        }
    }
}

/// Formats the innermost frames of a backtrace that are in the test's code, one line each:
/// `file:line:column in function`. If there are none, it uses the frames in this repository.
fn own_frames(backtrace: &str, folder: &Path) -> String {
    let lines: Vec<_> = backtrace.lines().map(str::trim).collect();
    let frames = lines.windows(2).filter_map(|pair| {
        // A backtrace shows paths below the working directory as relative paths, so they are made absolute.
        let place = folder.join(pair[1].strip_prefix("at ")?);
        let (_, function) = pair[0].split_once(": ")?;
        let function = function.split_once('<').map_or(function, |(name, _)| name);
        Some((place, function.trim_end_matches("::{{closure}}")))
    });
    let repository = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("the crate is sim/core");
    let (own, others): (Vec<_>, Vec<_>) =
        frames.partition(|(place, _)| place.strip_prefix(repository).is_ok_and(is_own));
    let is_of_library = |place: &Path| LIBRARIES.iter().any(|part| place.to_string_lossy().contains(part));
    let test: Vec<_> = others.into_iter().filter(|(place, _)| !is_of_library(place)).collect();
    let (frames, root) = if test.is_empty() { (own, repository) } else { (test, folder) };
    // `Shown::save` captures the backtrace, so its frame says nothing about the panic.
    let frames = frames.iter().filter(|(_, function)| *function != "save");
    let line = |(place, function): &(PathBuf, &str)| {
        format!("\n  at {} in {function}", place.strip_prefix(root).unwrap_or(place).display())
    };
    frames.take(FRAMES_SHOWN).map(line).collect()
}

/// Whether this file of the repository belongs to the node, the simulator or the test harness, rather than to a test.
fn is_own(file: &Path) -> bool {
    ["node", "sim", "harness/src"].iter().any(|folder| file.starts_with(folder))
}

/// Waits until the simulation ends, hangs or needs too much memory.
fn watch(ended: &mpsc::Receiver<bool>, shown: &Shown, progress: &dyn Fn(Duration)) -> Option<Abort> {
    let mut seen = 0;
    let mut standstill = Standstill::default();
    loop {
        match ended.recv_timeout(CHECK_INTERVAL) {
            Err(mpsc::RecvTimeoutError::Timeout) => {}
            result => {
                // There may be a panic that did not end the simulation, because something has caught it.
                let panic = shown.panic.lock().take();
                let is_lost = || (AbortKind::Panic, "the simulation's thread ended without a message".to_owned());
                let panic = panic.or_else(|| (result != Ok(true)).then(is_lost));
                return panic.map(|(kind, text)| Abort { kind, text });
            }
        }
        let _turn = shown.turn.lock();
        if let Some((kind, text)) = shown.panic.lock().take_if(|_| PANICS_ABORT) {
            return Some(Abort { kind, text });
        }
        let now = shown.simulated_ns.load(Relaxed);
        progress(Duration::from_nanos(now));
        let node = shown.current_node();
        if now != seen {
            seen = now;
            standstill = Standstill::default();
        } else if let Some(abort) = shown.stands_still(&mut standstill) {
            return Some(abort);
        }
        let guests = shown.guests.lock().clone();
        if let Some(text) = guests::exceeded_limit(&guests) {
            return Some(Abort { kind: AbortKind::Stall, text });
        }
        let runs = SIMULATIONS.load(Relaxed).max(1);
        if used_memory() > runs * MEMORY_BYTES_MAX {
            let who = if runs == 1 { "the run needs".to_owned() } else { format!("{runs} runs in this process need") };
            let text = format!("{node}{who} more than {} MiB of memory", (runs * MEMORY_BYTES_MAX) >> 20);
            if guests.is_empty() {
                return Some(Abort { kind: AbortKind::Memory, text });
            }
            let text = format!("{text}, which includes the files, the calls and the output of its programs");
            return Some(Abort { kind: AbortKind::Stall, text });
        }
    }
}

/// The bytes that the process has allocated. Where no allocator counts them, as in the tests of other programs, this is
/// the resident memory instead.
fn used_memory() -> usize {
    match memory::used() {
        0 => resident_memory(),
        counted => counted,
    }
}

/// The resident memory in bytes, from `VmRSS` in `/proc/self/status` (see `proc(5)`). It is 0 on systems other than
/// Linux.
fn resident_memory() -> usize {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let kib = status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.trim().strip_suffix(" kB")?.parse().ok());
    kib.map_or(0, |kib: usize| kib << 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The test binary has no counting allocator, so this exercises the fallback to resident memory.
    #[test]
    fn memory_that_nothing_counts_is_seen() {
        let bytes = vec![1_u8; 256 << 20];
        assert!(used_memory() > bytes.len());
    }

    #[test]
    fn a_backtrace_shows_the_test_or_else_this_repository() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap().display();
        let frames = |own: &str| {
            [
                "   0: save".to_owned(),
                format!("             at {root}/sim/core/src/monitor/watchdog/mod.rs:1:2"),
                "   1: panic_fmt".into(),
                "             at /rustc/x.rs:5:6".into(),
                "   2: poll".into(),
                "             at /cargo/registry/src/tokio/x.rs:5:6".into(),
                "   3: step<detcd::T>".into(),
                format!("             at {own}:3:4"),
                "   4: run::{{closure}}".into(),
                format!("             at {root}/harness/src/test.rs:7:8"),
            ]
            .join("\n")
        };
        let shown = |own: &str| own_frames(&frames(own), Path::new("/project"));
        assert_eq!(shown("./tests/a.rs"), "\n  at tests/a.rs:3:4 in step");
        assert_eq!(shown("/other/a.rs"), "\n  at /other/a.rs:3:4 in step");
        let own = shown(&format!("{root}/sim/src/a.rs"));
        assert_eq!(own, "\n  at sim/src/a.rs:3:4 in step\n  at harness/src/test.rs:7:8 in run");
        assert!(shown(&format!("{root}/harness/tests/a.rs")).ends_with("/harness/tests/a.rs:3:4 in step"));
    }
}
