//! The simulated machines of one run.
mod machine;

use std::{
    fmt::Display,
    future::Future,
    net::IpAddr,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    task::Context,
    time::Duration,
};

use detcd_sim_core::{
    engine::runner::{Inside, PROGRAMS_MAX},
    history::{Event, ExitKind},
    world::{
        addresses::{NodeNumber, client_ip, node_ip},
        executor::Process,
        seed::Seed,
    },
};
use futures::task::AtomicWaker;
use parking_lot::Mutex;
use tokio::runtime::Handle;

pub use self::machine::Machine;
use self::machine::{Faults, Runs};
use crate::{
    calls::Calls,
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
    /// The number of programs that were started.
    programs: AtomicU64,
    /// Counts random choices.
    draws: AtomicU64,
    members: Vec<(Runs, Faults)>,
    network: Network,
    tally: Tally,
    failure: Mutex<Option<String>>,
    /// The test itself, which ends the run after a failure.
    waits_for_failure: AtomicWaker,
    /// Where the test itself runs.
    runtime: OnceLock<Handle>,
}

impl World {
    pub(crate) fn new(inside: Inside, tally: Tally) -> World {
        let member = |number| (Runs::Member { number, pause: Arc::default() }, Faults::default());
        let members = inside.cluster.numbers().map(member).collect();
        inside.cluster.numbers().for_each(|number| inside.cluster.allow_exit(number, REMOVED));
        let (programs, draws) = (AtomicU64::new(0), AtomicU64::new(0));
        let network = Network::of(&inside, client_ip(TEST), Calls::new(inside.recorder.clone(), "test"));
        World(Arc::new(Parts {
            network,
            inside,
            process: Process::current(),
            programs,
            draws,
            members,
            tally,
            failure: Mutex::default(),
            waits_for_failure: AtomicWaker::new(),
            runtime: OnceLock::new(),
        }))
    }

    pub(crate) fn inside(&self) -> &Inside {
        &self.0.inside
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
        let number = self.0.programs.fetch_add(1, Relaxed);
        assert!(
            number < PROGRAMS_MAX,
            "{name} is one program too many: a test has at most {PROGRAMS_MAX}. To start one of them anew, restart its machine"
        );
        let ip = client_ip(number);
        let calls = Calls::new(self.inside().recorder.clone(), &name.to_string());
        let (world, program) = (self.clone(), Arc::new(program));
        let start = Arc::new(move || {
            let (network, program) = (Network::of(world.inside(), ip, calls.clone()), program.clone());
            // Also what the program does before its first `async` belongs to its runtime.
            Box::pin(on_tokio(async move { program(network).await })) as _
        });
        let process = Arc::new(Mutex::new(Process::start(start())));
        let runs = Runs::Program { start, process };
        Machine { world: self.clone(), name: name.to_string().into(), ip, runs, faults: Arc::default() }
    }

    /// The simulated time since the start of the run.
    pub fn now(&self) -> Duration {
        self.0.inside.cluster.time.now()
    }

    /// Shows an event of yours in the report and on the page of the run.
    pub fn note(&self, who: impl Display, text: impl Display) {
        let (who, text, recorder) = (who.to_string(), text.to_string(), self.0.inside.recorder.clone());
        in_order(format!("{who} {text}"), move || {
            recorder.record(Event::Note { program: who.into(), text: text.into() });
        });
    }

    /// Ends the run as a failure, whatever task calls it.
    pub fn fail(&self, why: impl Display) {
        self.note("check", &why);
        self.0.failure.lock().get_or_insert_with(|| why.to_string());
        self.0.waits_for_failure.wake();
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

    /// The failure, if there is one. Otherwise the task is woken when there is.
    pub(crate) fn poll_failure(&self, cx: &Context<'_>) -> Option<String> {
        self.0.waits_for_failure.register(cx.waker());
        self.0.failure.lock().clone()
    }

    pub(crate) fn next_seed(&self, what: &str) -> Seed {
        self.0.inside.seed.child(what, self.0.draws.fetch_add(1, Relaxed))
    }

    /// All machines but that of the test itself, also those of programs that are still to be started.
    pub(crate) fn machines(&self) -> impl Iterator<Item = IpAddr> {
        (1..=self.0.members.len()).map(node_ip).chain((0..PROGRAMS_MAX).map(client_ip))
    }
}
