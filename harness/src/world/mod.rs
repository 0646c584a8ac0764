//! The simulated machines of one run.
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

use detcd_sim_core::{
    engine::runner::Inside,
    history::{ExitKind, ProgramEvent},
    programs::{Log, PROGRAMS_MAX, checks, wiretap::Calls},
    world::{
        addresses::{NodeNumber, client_ip, node_ip},
        executor::Process,
        seed::Seed,
    },
};
use parking_lot::Mutex;
use tokio::runtime::Handle;

pub use self::machine::Machine;
use self::machine::{Faults, Runs};
use crate::{
    command::Command,
    network::Network,
    runtime::{in_order, on_tokio},
    tally::{Check, Kind, Tally},
};

/// The machine on which the test itself runs.
const TEST: u64 = 250;
/// A test may remove members, whose processes end then.
const REMOVED: &[ExitKind] = &[ExitKind::Removed];

/// The machines of a run: three or more members, your programs, and the test itself. Clones are the same world.
#[derive(Clone)]
pub struct World(Arc<Parts>);

struct Parts {
    inside: Inside,
    /// That of the test itself.
    process: Process,
    /// Counts random choices.
    draws: AtomicU64,
    members: Vec<(Runs, Faults)>,
    network: Network,
    tally: Tally,
    /// Where the test itself runs.
    runtime: OnceLock<Handle>,
}

impl World {
    pub(crate) fn new(inside: Inside, tally: Tally) -> World {
        let member = |number| (Runs::Member { number, pause: Arc::default() }, Faults::default());
        let members = inside.cluster.numbers().map(member).collect();
        inside.cluster.numbers().for_each(|number| inside.cluster.allow_exit(number, REMOVED));
        let network = Network::of(&inside, client_ip(TEST), Calls::new(inside.programs.log().clone(), "test"));
        World(Arc::new(Parts {
            network,
            inside,
            process: Process::current(),
            draws: AtomicU64::new(0),
            members,
            tally,
            runtime: OnceLock::new(),
        }))
    }

    pub(crate) fn inside(&self) -> &Inside {
        &self.0.inside
    }

    pub(crate) fn log(&self) -> &Log {
        self.0.inside.programs.log()
    }

    /// The network of the machine on which the test itself runs. No fault affects it.
    pub fn network(&self) -> Network {
        self.0.network.clone()
    }

    /// The machine of a member, from 1.
    ///
    /// # Panics
    /// If there is no such member.
    pub fn member(&self, number: usize) -> Machine {
        let members = &self.0.members;
        let Some((runs, faults)) = number.checked_sub(1).and_then(|at| members.get(at)) else {
            panic!("there is no member {number}; they have the numbers 1 to {}", members.len());
        };
        let (name, ip) = (NodeNumber(number).to_string().into(), node_ip(number));
        Machine { world: self.clone(), name, ip, runs: runs.clone(), faults: faults.clone() }
    }

    /// The machine of the member that leads, if there is one.
    pub fn leader(&self) -> Option<Machine> {
        self.0.inside.recorder.leader().map(|number| self.member(number.0))
    }

    /// Starts a program of yours on a machine of its own. It is called again whenever the machine restarts.
    ///
    /// # Panics
    /// If there are 200 programs already.
    pub fn start<F>(&self, name: impl Display, program: impl Fn(Network) -> F + Send + Sync + 'static) -> Machine
    where
        F: Future<Output = ()> + 'static,
    {
        let name = name.to_string();
        let ip = self.next_address(&name);
        let calls = Calls::new(self.log().clone(), &name);
        let world = self.clone();
        let program = Arc::new(program);
        let own = name.clone();
        let start = Arc::new(move || {
            world.log().record(&own, ProgramEvent::Started);
            let (network, program) = (Network::of(world.inside(), ip, calls.clone()), program.clone());
            // Also what the program does before its first `async` belongs to its runtime.
            Box::pin(on_tokio(async move { program(network).await })) as _
        });
        let process = Arc::new(Mutex::new(Process::start(start())));
        let runs = Runs::Program { start, process };
        Machine { world: self.clone(), name: name.into(), ip, runs, faults: Arc::default() }
    }

    /// Starts an unchanged binary, in any language, on a machine of its own. Its threads, clocks, random numbers and sockets are
    /// simulated, so it connects and listens as in production. Others reach it by this name. It needs Linux on x86-64.
    ///
    /// ```ignore
    /// let report = world.fenced("report");
    /// let worker = world.start_command("a", &Command::new(env!("CARGO_BIN_EXE_worker")).arg("--etcd={endpoints}"));
    /// ```
    ///
    /// A line `@detcd write report 7` that it prints is then a call of `report.write("a", 7)`. `docs/guides/programs.md` has all forms.
    ///
    /// # Panics
    /// If there are 200 programs already.
    pub fn start_command(&self, name: impl Display, command: &Command) -> Machine {
        let name = name.to_string();
        let ip = self.next_address(&name);
        let guest = self.inside().programs.add(&command.options(&name), 1, ip, Path::new("."));
        guest.start();
        let runs = Runs::Guest { guest, pause: Arc::default() };
        Machine { world: self.clone(), name: name.into(), ip, runs, faults: Arc::default() }
    }

    fn next_address(&self, name: &str) -> IpAddr {
        self.inside().programs.next_address().unwrap_or_else(|| {
            panic!("{name} is one program too many: a test has at most {PROGRAMS_MAX}. To start one of them anew, restart its machine")
        })
    }

    /// The simulated time since the start of the run.
    pub fn now(&self) -> Duration {
        self.0.inside.cluster.time.now()
    }

    /// Shows an event of yours in the report and on the page of the run.
    pub fn note(&self, who: impl Display, text: impl Display) {
        let who = who.to_string();
        let text = text.to_string();
        let log = self.log().clone();
        in_order(format!("{who} {text}"), move || log.note(&who, &text));
    }

    /// Ends the run as a failure, whatever task calls it.
    pub fn fail(&self, why: impl Display) {
        self.log().fail("check", why.to_string());
    }

    /// The test has ended. Counts the checks that printed lines have fed, or should have.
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

    /// Announces a check. The test does not pass unless the check runs.
    #[track_caller]
    pub(crate) fn check(&self, kind: Kind, name: impl Display) -> Check {
        self.0.tally.add(kind, name.to_string())
    }

    /// The test runs on this runtime.
    pub(crate) fn runs_on(&self, runtime: Handle) {
        self.0.runtime.get_or_init(|| runtime);
    }

    /// Runs a task beside the test itself, so that no fault affects it, whatever program started it.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.0.runtime.get().expect("the test runs").spawn(task);
    }

    /// Starts a task of the test itself, outside of its runtime. It goes on when the program that calls this ends.
    pub(crate) fn start_beside(&self, task: impl Future<Output = ()> + 'static) {
        drop(self.0.process.spawn(task));
    }

    /// Ends the run as a failure at this time.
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

    /// All machines but that of the test itself, also those of programs that are still to be started.
    pub(crate) fn machines(&self) -> impl Iterator<Item = IpAddr> {
        (1..=self.0.members.len()).map(node_ip).chain((0..PROGRAMS_MAX).map(client_ip))
    }
}
