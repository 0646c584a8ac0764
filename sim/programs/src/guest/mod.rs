//! A machine that runs a guest. It restarts the program as needed after faults, and after the program exits by itself.
//! "The process" here means the program's first process. When that process ends, all of the program's other processes
//! end too. The machine of a pod has no such process, and `pod` runs its containers.
//!
//! Invariant: a process starts only if none runs, nothing holds the machine down, and the program is not done.
pub mod cache;
mod debugging;
mod faults;
mod files;
mod pod;
mod processes;

use std::{
    collections::BTreeMap,
    future::poll_fn,
    net::Ipv4Addr,
    pin::pin,
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use detcd_guest::{Child, Command, Control, Disk, Error, Exit, Output};
use detcd_history::{Ending, ProgramEvent, Text};
use detcd_kubernetes::{Balancer, kubelet::UNKNOWN_EXIT_CODE};
use detcd_sim_core::{
    faults::programs::ProgramMachine,
    monitor::watchdog::{self, AbortKind},
    scenario::programs::{OnExit, ProgramOptions},
};
use detcd_world::{
    clock::SimClock,
    executor::{self, Process, SimTime},
    net::SimNet,
    seed::Seed,
};
use parking_lot::Mutex;

pub use self::debugging::{Cores, Debugging};
use super::{
    calls::Calls,
    checks::output::{Line, Reader, is_operation, is_panic},
    disk::GuestDisk,
    host::{Host, Hosts, Naming},
    leaders::Leaders,
    log::Log,
    startup::Startup,
    store::StoreLog,
};

/// The time that a program gets to print the rest of a panic after its first line.
const PANIC_TIME: Duration = Duration::from_millis(10);
/// A process that has run for this long has got past its start.
pub const START_TIME: Duration = Duration::from_secs(1);
/// The number of output lines that are shown to explain a panic or an exit.
const LINES_SHOWN: usize = 12;
/// The output of a machine is no longer recorded once it takes this much of the simulator's memory.
const OUTPUT_BYTES_MAX: usize = 64 << 20;
/// The memory that a recorded line takes beside its text.
const LINE_OVERHEAD_BYTES: usize = 300;

/// A handle to a guest's machine. Clones refer to the same machine.
#[derive(Clone)]
pub struct Guest(Arc<Shared>);

pub struct Setup {
    pub name: Text,
    /// The guest's number in its run, counted from 0.
    pub number: u64,
    pub address: Ipv4Addr,
    pub options: ProgramOptions,
    pub hosts: Hosts,
    pub naming: Naming,
    pub clock: SimClock,
    pub seed: Seed,
    pub net: SimNet,
    pub log: Log,
    pub reader: Arc<Reader>,
    pub calls: Calls,
    pub store: StoreLog,
    pub balancer: Balancer,
    pub disk: GuestDisk,
    pub leaders: Leaders,
    pub startup: Startup,
    pub debugging: Debugging,
}

/// The command and the disk with which a guest starts, or the reason why it cannot start. A pod has no command.
pub type Launch = Result<(Option<Command>, Disk), String>;

struct Shared {
    setup: Setup,
    /// Owns the tasks that outlive a process.
    machine: Process,
    is_server: Arc<AtomicBool>,
    /// The memory that all printed lines would take.
    output_bytes: AtomicUsize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The command and the disk for starting the guest. Cleared when the run is over, so that the disk's memory is
    /// freed even if a handle to the guest remains.
    launch: Option<Launch>,
    running: Option<Running>,
    /// The number of processes that have been started.
    starts: u64,
    /// The number of faults and timers that keep the guest from starting.
    holds: u32,
    is_done: bool,
    checked_exits: u64,
    /// Whether any process has run for [`START_TIME`].
    has_lasted: bool,
    /// The last lines of the last process that has ended by itself.
    last_words: Vec<String>,
    power_losses: u64,
    /// The number of faults that ask for the eviction of this pod.
    evictions: u32,
    is_evicted: bool,
    /// The other pods that mount one of the volumes of this one.
    neighbours: Vec<Guest>,
}

struct Running {
    process: Process,
    began: Duration,
    control: Control,
    pauses: u32,
    /// For each process id, the number of faults that pause that process individually.
    process_pauses: BTreeMap<i32, u32>,
    /// Whether the process was sent SIGTERM. It may then die from that signal, or exit with any code.
    is_stopping: bool,
    /// The last lines that the process printed, or the first lines of its panic.
    lines: Vec<String>,
    has_panicked: bool,
    /// Whether the program runs. In a pod, it does only while the main container does.
    has_program: bool,
    /// The first process of a pod's main container, until the checks have learned of its end.
    main: Option<Child>,
}

impl State {
    fn note_lifetime(&mut self) {
        self.has_lasted |= self.running.as_ref().is_some_and(|it| it.began + START_TIME <= SimTime::current().now());
    }
}

impl Guest {
    /// Creates a machine that is switched on, but whose process does not run yet.
    pub(super) fn new(setup: Setup, launch: Launch) -> Guest {
        setup.net.kill(setup.address.into());
        let state = Mutex::new(State { launch: Some(launch), ..State::default() });
        let guest = Guest(Arc::new(Shared {
            setup,
            machine: Process::empty(),
            is_server: Arc::default(),
            output_bytes: 0.into(),
            state,
        }));
        drop(guest.0.machine.spawn(guest.clone().write_back()));
        guest
    }

    pub(super) fn number(&self) -> u64 {
        self.0.setup.number
    }

    pub fn is_running(&self) -> bool {
        self.0.state.lock().running.is_some()
    }

    /// Returns the number of the process that runs, counted from 1.
    pub(super) fn start_count(&self) -> Option<u64> {
        let state = self.0.state.lock();
        state.running.as_ref().map(|_| state.starts)
    }

    /// Whether the program has ended by itself, and stays down.
    pub(super) fn is_done(&self) -> bool {
        self.0.state.lock().is_done
    }

    /// Whether the program has yet to start, to start again, or to end.
    pub(super) fn is_pending(&self) -> bool {
        let state = self.0.state.lock();
        !state.is_done && (state.running.is_none() || self.0.setup.options.on_exit == OnExit::Done)
    }

    /// Returns how many of the guest's exits count as evidence that the program works. An exit with an error that the
    /// scenario tolerates does not count, because the program might do nothing but fail.
    pub(super) fn checked_exits(&self) -> u64 {
        if self.0.setup.options.is_infrastructure { 0 } else { self.0.state.lock().checked_exits }
    }

    /// Whether the program has started again and again, but has always failed at once.
    pub(super) fn is_in_crash_loop(&self) -> bool {
        const STARTS_MIN: u64 = 3;
        let options = &self.0.setup.options;
        let State { starts, checked_exits, has_lasted, .. } = *self.0.state.lock();
        let restarts = options.on_exit == OnExit::Restart && !options.is_infrastructure;
        restarts && starts >= STARTS_MIN && checked_exits == 0 && !has_lasted
    }

    /// If the program has started three times and has always exited at once, returns what it has printed last.
    pub(super) fn last_words_of_failed_start(&self) -> Option<String> {
        let state = self.0.state.lock();
        (state.starts >= 3 && !state.has_lasted && !state.last_words.is_empty()).then(|| quote(&state.last_words))
    }

    pub(super) fn start_at(&self, at: Duration) {
        self.hold();
        let guest = self.clone();
        drop(self.0.machine.spawn(async move {
            SimTime::current().sleep_until(at).await;
            let Setup { startup, options, .. } = &guest.0.setup;
            startup.wait_for(|program| options.after.contains(program)).await;
            guest.release();
        }));
    }

    /// Starts a process, even if the program was done.
    pub fn start(&self) {
        self.0.state.lock().is_done = false;
        self.start_unless_done();
    }

    fn start_unless_done(&self) {
        let Setup { name, log, .. } = &self.0.setup;
        let mut state = self.0.state.lock();
        if state.running.is_some() || state.holds > 0 || state.is_done {
            return;
        }
        let (command, disk) = match &state.launch {
            None => return,
            Some(Ok(launch)) => launch.clone(),
            Some(Err(why)) => return log.give_up(format!("{name} does not start: {why}")),
        };
        state.starts += 1;
        self.0.setup.disk.process_started();
        let control = Control::default();
        let process = Process::start(self.clone().run(command, disk, control.clone(), state.starts));
        state.running = Some(Running {
            process,
            began: SimTime::current().now(),
            control,
            pauses: 0,
            process_pauses: BTreeMap::new(),
            is_stopping: false,
            lines: Vec::new(),
            has_panicked: false,
            has_program: !self.is_pod(),
            main: None,
        });
        if !self.is_pod() {
            log.record(name, ProgramEvent::Started);
        }
    }

    async fn run(self, command: Option<Command>, disk: Disk, control: Control, start: u64) {
        let Setup { name, number, address, hosts, clock, seed, net, log, calls, balancer, options, .. } = &self.0.setup;
        let debugging = &self.0.setup.debugging;
        let cores = debugging.cores_of(name).filter(|cores| SimTime::current().now() <= cores.at);
        let guest = self.clone();
        let host = Host {
            name: name.clone(),
            number: *number,
            address: *address,
            clock: clock.clone(),
            net: net.sockets((*address).into()),
            disk: self.0.setup.disk.clone(),
            is_server: self.0.is_server.clone(),
            startup: self.0.setup.startup.clone(),
            hosts: hosts.clone(),
            naming: self.0.setup.naming.clone(),
            calls: calls.clone(),
            balancer: balancer.clone(),
            start,
            options: options.clone(),
            recorder: log.recorder().clone(),
            cores: cores.map(|cores| (cores.at, cores.folder.clone())),
            print: Box::new(move |output, thread, line| guest.printed(output, Some(thread), line)),
        };
        host.net.accept_datagrams();
        let ending = {
            watchdog::add_guest(name, control.clone(), options.memory_mib);
            let options = debugging.options(name, options, seed.child("start", start));
            let mut running = pin!(detcd_guest::run(command.as_ref(), disk, Rc::new(host), control, options));
            poll_fn(|cx| {
                let polled = watchdog::step_guest(name, || running.as_mut().poll(cx));
                if self.is_pod() {
                    self.notice_exit();
                }
                polled
            })
            .await
        };
        self.ended(ending);
    }

    /// Handles a line of the guest. See [`Line::thread`].
    fn printed(&self, output: Output, thread: Option<u64>, line: &str) {
        let Setup { name, options, reader, .. } = &self.0.setup;
        let is_infrastructure = options.is_infrastructure;
        let read = Line { program: &options.name, machine: name, is_infrastructure, output, thread, text: line };
        if output == Output::Assertions {
            return reader.read(read);
        }
        tracing::info!(target: "programs", "{name} {line}");
        // The reader records a line of a history as an operation.
        if !is_operation(line) {
            self.record_line(line);
        }
        reader.read(read);
        self.0.setup.startup.printed(name, line);
        let mut state = self.0.state.lock();
        let Some(running) = &mut state.running else { return };
        let may_panic = || options.may_panic || self.0.setup.disk.excuses_exit();
        if !running.has_panicked && output == Output::Stderr && is_panic(line) && !may_panic() {
            running.has_panicked = true;
            running.lines.clear();
            let guest = self.clone();
            drop(self.0.machine.spawn(async move {
                executor::sleep(PANIC_TIME).await;
                guest.0.state.lock().running.iter().for_each(|running| guest.report_panic(running));
            }));
        }
        if !line.trim().is_empty()
            && !is_operation(line)
            && (!running.has_panicked || running.lines.len() < LINES_SHOWN)
        {
            running.lines.push(line.to_owned());
            running.lines.drain(..running.lines.len().saturating_sub(LINES_SHOWN));
        }
    }

    fn record_line(&self, line: &str) {
        let Setup { name, log, .. } = &self.0.setup;
        let bytes = line.len() + LINE_OVERHEAD_BYTES;
        let before = self.0.output_bytes.fetch_add(bytes, Relaxed);
        if before + bytes <= OUTPUT_BYTES_MAX {
            log.record(name, ProgramEvent::Printed { line: line.into() });
        } else if before <= OUTPUT_BYTES_MAX {
            log.note(
                name,
                "has printed too much; its further lines are checked, but only `--log programs=info` shows them",
            );
        }
    }

    /// Handles the lines that the guest has not ended with a newline, because it will print no more.
    fn print_unfinished_lines(&self) {
        let lines = self.0.state.lock().running.as_ref().map(|running| running.control.take_unfinished_lines());
        lines.into_iter().flatten().for_each(|(output, line)| self.printed(output, None, &line));
    }

    fn report_panic(&self, running: &Running) {
        if running.has_panicked {
            self.fail(format!("{} panics", self.name()), running);
        }
    }

    fn fail(&self, why: String, running: &Running) {
        let lines = quote(&running.lines);
        let crash = running.control.crash().map(|crash| format!("\n{crash}")).unwrap_or_default();
        self.0.setup.log.blame(AbortKind::Program, self.name(), why + &lines + &crash);
    }

    /// Fails the run because of a loop that nothing ends. `thread` is a sentence, followed by a backtrace.
    fn report_loop(&self, thread: &str) {
        let advice = "If this is as it should be, set the program's spin_ms_max above the length of the loop";
        self.0.setup.log.blame(AbortKind::Loop, self.name(), format!("{} hangs: {thread}\n{advice}", self.name()));
    }

    fn ended(&self, ending: Result<Exit, Error>) {
        let Setup { name, options, log, net, .. } = &self.0.setup;
        let exit = match ending {
            Ok(exit) => exit,
            Err(Error::Hangs(thread)) => return self.report_loop(&thread),
            Err(error) => {
                if let Error::Spins(spin) = error {
                    log.recorder().with(|record| _ = record.new_spin.get_or_insert((name.to_string(), spin)));
                    tracing::info!(target: "programs", "{name} spins, so the run begins again");
                }
                return log.give_up(format!("{name} {error}"));
            }
        };
        net.kill(self.address());
        let Some(running) = self.end_process(ending_of(exit)) else { return };
        self.0.state.lock().last_words.clone_from(&running.lines);
        if running.is_stopping && matches!(exit, Exit::Code(_) | Exit::Signal(libc::SIGTERM)) {
            return;
        }
        if exit == Exit::Code(0) {
            self.0.setup.startup.has_succeeded(name);
        }
        let is_listed = matches!(exit, Exit::Code(code) if options.exit_codes.contains(&(code as u64)));
        let restart = || self.start_at(SimTime::current().now() + Duration::from_millis(options.restart_ms));
        // A program that gives up exits or aborts. Any other signal is a crash.
        let has_given_up =
            matches!(exit, Exit::Code(_) | Exit::Signal(libc::SIGABRT)) && self.0.setup.disk.excuses_exit();
        match options.on_exit {
            on_exit if (on_exit == OnExit::Fail || !is_listed) && has_given_up => restart(),
            OnExit::Fail => self.fail(format!("{name} ends with {exit}, and must not end (on_exit)"), &running),
            _ if !is_listed && options.is_test => self.fail(format!("the test of {name} fails with {exit}"), &running),
            _ if !is_listed => self.fail(
                format!("{name} ends with {exit}, but exit_codes allows only {:?}", options.exit_codes),
                &running,
            ),
            on_exit => {
                self.0.state.lock().checked_exits += u64::from(exit == Exit::Code(0) || on_exit == OnExit::Done);
                match on_exit {
                    OnExit::Restart => restart(),
                    _ => self.0.state.lock().is_done = true,
                }
            }
        }
    }

    fn end_process(&self, how: Ending) -> Option<Running> {
        let Setup { name, log, reader, store, .. } = &self.0.setup;
        self.print_unfinished_lines();
        store.process_ended(name);
        self.0.state.lock().note_lifetime();
        let running = self.0.state.lock().running.take()?;
        running.process.kill();
        let has_lost_power = how == Ending::LostPower;
        self.0.state.lock().power_losses += u64::from(has_lost_power);
        running.control.end_children(if has_lost_power {
            Exit::Code(UNKNOWN_EXIT_CODE)
        } else {
            Exit::Signal(libc::SIGKILL)
        });
        if running.has_program {
            log.record(name, ProgramEvent::Ended { how });
        }
        reader.ended(name);
        self.report_panic(&running);
        Some(running)
    }

    /// Called when the run is over. Fails the run if the program should have ended by now.
    pub(super) fn expect_done(&self) {
        self.print_unfinished_lines();
        let mut state = self.0.state.lock();
        state.note_lifetime();
        state.running.iter().for_each(|running| self.report_panic(running));
        if let Some(thread) = state.running.as_ref().and_then(|running| running.control.endless_loop()) {
            self.report_loop(&thread.to_string());
        }
        if self.0.setup.options.on_exit == OnExit::Done && !state.is_done {
            let why = format!("{} has not ended when the run does, and must (on_exit)", self.name());
            match &state.running {
                Some(running) => {
                    self.fail(
                        format!("{why}\n`show --core {}` saves its threads for a debugger", self.name()),
                        running,
                    );
                }
                None => self.0.setup.log.blame(AbortKind::Program, self.name(), why),
            }
        }
    }

    /// Kills the guest's real processes immediately, and prevents any restart. This also works while the simulation
    /// unwinds from a panic.
    pub(super) fn abandon(&self) {
        let mut state = self.0.state.lock();
        state.is_done = true;
        state.launch = None;
        state.neighbours.clear();
        if let Some(running) = state.running.take() {
            running.process.kill();
            // Processes that are yet to be saved for a debugger end a moment later, with their task.
            if self.0.setup.debugging.cores_of(self.name()).is_none() {
                running.control.abandon();
            }
        }
    }
}

fn ending_of(exit: Exit) -> Ending {
    if exit == Exit::Code(0) { Ending::Succeeded } else { Ending::Failed { status: exit.to_string().into() } }
}

fn quote(lines: &[String]) -> String {
    lines.iter().map(|line| format!("\n  | {line}")).collect()
}
