//! A [`World`] holds the simulated machines of one run.
mod machine;

use std::{
    fmt::Display,
    future::Future,
    net::IpAddr,
    path::Path,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use detcd_engine::runner::Inside;
use detcd_history::{ExitKind, NodeNumber, ProgramEvent};
use detcd_programs::{
    Log,
    calls::{Caller, Calls},
    checks,
};
use detcd_sim_core::scenario::programs::PROGRAMS_MAX;
use detcd_world::{
    addresses::{client_ip, node_ip},
    executor::Process,
    seed::Seed,
};
use parking_lot::Mutex;
use tokio::runtime::Handle;

pub use self::machine::Machine;
use self::machine::{Faults, Runs};
use crate::{
    command::Command,
    coverage::{Check, Coverage, Kind},
    network::Network,
    runtime::{in_order, on_tokio},
};

/// The test itself runs on the client machine with this number.
const TEST: u64 = 250;
/// A test may remove members from the cluster, so their processes are allowed to exit for that reason.
const REMOVED: &[ExitKind] = &[ExitKind::Removed];

/// A `World` holds the machines of one run: the members, your programs, and the test itself. Clones refer to the same
/// world.
#[derive(Clone)]
pub struct World(Arc<Parts>);

struct Parts {
    inside: Inside,
    /// The test itself runs in this simulated process.
    process: Process,
    /// A counter that gives each random choice a seed of its own.
    draws: AtomicU64,
    members: Vec<(Runs, Faults)>,
    network: Network,
    coverage: Coverage,
    /// The test itself runs on this runtime.
    runtime: OnceLock<Handle>,
    /// The names of the programs that the test has started.
    programs: Mutex<Vec<String>>,
}

fn calls_of(inside: &Inside, name: &str) -> Calls {
    inside.programs.calls(Caller { program: name.into(), machine: name.into(), retries_per_second_max: None })
}

impl World {
    pub(crate) fn new(inside: Inside, coverage: Coverage) -> World {
        let member = |number| (Runs::Member { number, pause: Arc::default() }, Faults::default());
        let members = inside.cluster.numbers().map(member).collect();
        inside.cluster.numbers().for_each(|number| inside.cluster.allow_exit(number, REMOVED));
        let network = Network::of(&inside, client_ip(TEST), calls_of(&inside, "test"));
        World(Arc::new(Parts {
            network,
            inside,
            process: Process::current(),
            draws: AtomicU64::new(0),
            members,
            coverage,
            runtime: OnceLock::new(),
            programs: Mutex::default(),
        }))
    }

    pub(crate) fn inside(&self) -> &Inside {
        &self.0.inside
    }

    pub(crate) fn log(&self) -> &Log {
        self.0.inside.programs.log()
    }

    /// Returns the network of the machine on which the test itself runs. No fault affects that machine.
    pub fn network(&self) -> Network {
        self.0.network.clone()
    }

    /// Returns the machine of a member. Members are numbered from 1.
    ///
    /// # Panics
    /// It panics if there is no such member.
    pub fn member(&self, number: usize) -> Machine {
        let members = &self.0.members;
        let Some((runs, faults)) = number.checked_sub(1).and_then(|at| members.get(at)) else {
            panic!("there is no member {number}; they have the numbers 1 to {}", members.len());
        };
        let name = NodeNumber(number).to_string().into();
        let ip = node_ip(number);
        Machine { world: self.clone(), name, ip, runs: runs.clone(), faults: faults.clone() }
    }

    /// Returns the machine of the current leader, if there is one.
    pub fn leader(&self) -> Option<Machine> {
        self.0.inside.recorder.leader().map(|number| self.member(number.0))
    }

    /// Starts one of your programs on a machine of its own. The closure is called again whenever the machine restarts.
    ///
    /// # Panics
    /// It panics if the test already has 200 programs.
    pub fn start<F>(&self, name: impl Display, program: impl Fn(Network) -> F + Send + Sync + 'static) -> Machine
    where
        F: Future<Output = ()> + 'static,
    {
        let name = name.to_string();
        let ip = self.next_address(&name);
        let calls = calls_of(self.inside(), &name);
        let world = self.clone();
        let program = Arc::new(program);
        let own = name.clone();
        let start = Arc::new(move || {
            world.log().record(&own, ProgramEvent::Started);
            let network = Network::of(world.inside(), ip, calls.clone());
            let program = program.clone();
            // The closure is called inside the runtime, because it may use the runtime before it returns its future.
            Box::pin(on_tokio(async move { program(network).await })) as _
        });
        let process = Arc::new(Mutex::new(Process::start(start())));
        let runs = Runs::Program { start, process };
        Machine { world: self.clone(), name: name.into(), ip, runs, faults: Arc::default() }
    }

    /// Starts an unchanged binary on a machine of its own. Its threads, clocks, random numbers and sockets are
    /// simulated, so it can connect and listen as it does in production. Other binaries reach it under `name`.
    ///
    /// The lines that the binary prints feed the checks. Here, `@detcd write report 7` has the same effect as a call of
    /// `report.write("a", 7)`:
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use detcd_test::{Command, Test, sleep};
    /// # if detcd_guest::check_host().is_ok() {
    /// Test::default().seeds(1..=2).run(|world| async move {
    ///     let report = world.fenced("report");
    ///     world.start_command("a", &Command::new("echo").arg("@detcd write report 7").must_exit([0]));
    ///     sleep(Duration::from_secs(1)).await;
    ///     assert_eq!(report.newest(), Some(7));
    /// });
    /// # }
    /// ```
    ///
    /// For a binary `worker` of your own crate, write
    /// `Command::new(env!("CARGO_BIN_EXE_worker")).arg("--etcd={endpoints}")`.
    ///
    /// This needs Linux on x86-64. `docs/guides/programs.md` in the detcd repository lists all kinds of lines, and
    /// what the simulator does not support.
    ///
    /// # Panics
    /// It panics if the test already has 200 programs.
    pub fn start_command(&self, name: impl Display, command: &Command) -> Machine {
        let name = name.to_string();
        let ip = self.next_address(&name);
        let guest = self.inside().programs.add(&command.options(&name), 1, ip, Path::new("."));
        guest.start();
        let runs = Runs::Guest { guest, pause: Arc::default() };
        Machine { world: self.clone(), name: name.into(), ip, runs, faults: Arc::default() }
    }

    /// Returns the names that a fault can have as its target: those of the programs, and that of the test itself.
    pub(crate) fn program_names(&self) -> Vec<String> {
        self.0.programs.lock().iter().cloned().chain(["test".to_owned()]).collect()
    }

    fn next_address(&self, name: &str) -> IpAddr {
        self.0.programs.lock().push(name.to_owned());
        self.inside().programs.next_address().unwrap_or_else(|| {
            panic!(
                "{name} is one program too many: a test has at most {PROGRAMS_MAX}. To start one of them anew, \
                 restart its machine"
            )
        })
    }

    /// Returns the simulated time since the start of the run.
    pub fn now(&self) -> Duration {
        self.0.inside.cluster.time.now()
    }

    /// Adds an event of your own to the report and to the page of the run.
    pub fn note(&self, who: impl Display, text: impl Display) {
        let who = who.to_string();
        let text = text.to_string();
        let log = self.log().clone();
        in_order(format!("{who} {text}"), move || log.note(&who, &text));
    }

    /// Fails the run with this message. Any task may call it.
    pub fn fail(&self, why: impl Display) {
        self.log().fail("check", why.to_string());
    }

    /// Ends the programs when the test is over. Binaries report to checks by printing lines, so this also records which
    /// of those checks have run.
    pub(crate) fn finish(&self) {
        let programs = &self.inside().programs;
        programs.finish();
        for (kind, name, runs) in programs.checks().runs() {
            let kind = match kind {
                checks::Kind::Exclusive => Kind::Exclusive,
                checks::Kind::Fenced => Kind::Fenced,
                checks::Kind::Applied => Kind::Applied,
            };
            let check = self.check(kind, name);
            if runs > 0 {
                check.mark_run();
            }
        }
    }

    /// Registers a check. The test does not pass unless the check runs.
    #[track_caller]
    pub(crate) fn check(&self, kind: Kind, name: impl Display) -> Check {
        self.0.coverage.add(kind, name.to_string())
    }

    /// Records the runtime on which the test itself runs.
    pub(crate) fn runs_on(&self, runtime: Handle) {
        self.0.runtime.get_or_init(|| runtime);
    }

    /// Spawns a task on the test's own runtime. No fault affects the task there, even if a fault hits the program that
    /// has spawned it.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.0.runtime.get().expect("the test runs").spawn(task);
    }

    /// Spawns a task in the test's simulated process, but outside its tokio runtime. The task outlives the program that
    /// calls this method.
    pub(crate) fn start_beside(&self, task: impl Future<Output = ()> + 'static) {
        drop(self.0.process.spawn(task));
    }

    /// Fails the run if it is still going at this time.
    pub(crate) fn end_at(&self, limit: Duration) {
        let world = self.clone();
        self.start_beside(async move {
            world.inside().cluster.time.sleep_until(limit).await;
            world.fail(format!("the test has not ended after {limit:?} of simulated time"));
        });
    }

    pub(crate) fn next_seed(&self, what: &str) -> Seed {
        self.0.inside.seed.child(what, self.0.draws.fetch_add(1, Relaxed))
    }

    /// Returns the addresses of all machines except the test's own, including those of programs that have not started
    /// yet.
    pub(crate) fn machines(&self) -> impl Iterator<Item = IpAddr> {
        (1..=self.0.members.len()).map(node_ip).chain((0..PROGRAMS_MAX).map(client_ip))
    }
}
