//! The fast world: the core alone, driven by one queue of events. It has no tasks, no bytes on a wire and no files.
//!
//! It runs the scenarios that say `world = "fast"`, with the plans, the history and the checkers of the full world.
//! Each message between members has its own latency, so messages overtake each other. Some arrive twice.
//!
//! Each file adds one part to [`World`]: `machine.rs` does what a node's driver does, and `api.rs` does what a node's
//! services do. `contract/` checks each step of a replica.
mod api;
mod clients;
mod contract;
mod disk_bugs;
mod faults;
mod machine;
mod network;
mod operator;
mod queue;
mod random_operators;
mod watchers;

use std::{sync::Arc, time::Duration};

use detcd_core::{
    consensus::Message,
    replica::{Input, LongCommand, Snapshot},
    types::{MemberId, PersistId},
};
use detcd_history::{Event, NodeNumber, OpId, Outcome, Phase};
use detcd_sim_core::{
    injected_bugs::InjectedBug,
    injector::FaultStatsMap,
    monitor::recorder::Recorder,
    scenario::{Scenario, schedule::Schedule},
};
use detcd_world::{
    clock::Delay,
    cluster::Wrap,
    executor::SimTime,
    seed::{ChaCha8Rng, Rng, Seed},
};

use self::{
    clients::Clients, contract::Ledger, faults::Faults, machine::Machine, network::Network, operator::Operator,
    queue::Queue, random_operators::RandomOperators, watchers::Watcher,
};

/// The time limit for the operator to finish a change after the faults have ended, in election timeouts.
const CHANGE_ELECTIONS_MAX: u32 = 100;

/// The inputs of a run in the fast world.
pub struct Setup {
    pub scenario: Arc<Scenario>,
    pub schedule: Schedule,
    pub seed: Seed,
    /// The seed that decides how long everything takes.
    pub timing: Seed,
    /// If this run is a fork of another run, `(time of the fork, seed)`. From that time on, the seed replaces `timing`.
    pub fork: Option<(Duration, Seed)>,
    pub recorder: Recorder,
    pub wrap: Wrap,
    /// The injected bug. If it is a bug of the core, `wrap` injects it.
    pub bug: Option<InjectedBug>,
    pub fault_stats: FaultStatsMap,
}

/// The ways in which a run has failed, not counting the violations that checkers report.
#[derive(Default)]
pub struct Troubles {
    pub exits: Vec<(NodeNumber, String)>,
    pub incomplete: Vec<NodeNumber>,
    /// The first breach of a replica's contract.
    pub breach: Option<String>,
}

struct World {
    scenario: Arc<Scenario>,
    seed: Seed,
    recorder: Recorder,
    wrap: Wrap,
    time: SimTime,
    now: Duration,
    election: Duration,
    random: ChaCha8Rng,
    queue: Queue<Due>,
    machines: Vec<Machine>,
    network: Network,
    clients: Clients,
    watchers: Vec<Watcher>,
    faults: Faults,
    operator: Operator,
    random_operators: RandomOperators,
    ledger: Ledger,
    troubles: Troubles,
}

/// Identifies a process by its machine and a number that changes with each restart. Queued events for a process that
/// has ended are dropped.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Process {
    node: NodeNumber,
    number: u64,
}

enum Due {
    Tick(Process),
    /// The process is no longer busy, and can take the next turn of its event loop.
    Turn(Process),
    Synced(Process, PersistId),
    Applied(Process, Box<LongCommand>),
    Input(Process, Box<Input>),
    Message(Box<Message>),
    /// A snapshot arrives at a member. The first field is the sending process, which waits for the result. It is `None`
    /// for a duplicate.
    Snapshot(Option<Process>, Box<(Message, Snapshot)>),
    NextCall(u64),
    Arrives(OpId),
    Returns(OpId, Box<Outcome>),
    /// A periodic round, in which clients give up slow calls, watchers act, and the operator takes its next step.
    Round,
    Fork(Seed),
    Reinstall(NodeNumber, MemberId),
    /// An operator makes a random request. Holds `(mean interval between requests, time at which the requests stop)`.
    RandomRequest(Box<(Duration, Duration)>),
    Join(NodeNumber),
    Retire(MemberId),
    /// The fault at this position in the schedule begins.
    FaultBegins(usize),
    FaultEnds(usize),
}

/// Executes a whole run.
pub fn simulate(setup: Setup) -> Troubles {
    let mut world = World::new(setup);
    let Scenario { run_ms, recovery_phase_ms, .. } = *world.scenario;
    world.run_until(Duration::from_millis(run_ms));
    for _ in 0..CHANGE_ELECTIONS_MAX {
        if world.operator.target().is_some() {
            world.run_until(world.now + world.election);
        }
    }
    world.troubles.incomplete.extend(world.operator.target());
    world.recorder.record(Event::Phase(Phase::Recovery));
    let end = world.now + Duration::from_millis(recovery_phase_ms);
    world.clients.end = end;
    world.run_until(end + Duration::from_millis(world.scenario.workload.timeout_ms) + world.election);
    world.recorder.record(Event::Phase(Phase::Over));
    world.troubles
}

impl World {
    fn new(Setup { scenario, schedule, seed, timing, fork, recorder, wrap, bug, fault_stats }: Setup) -> World {
        let mut world = World {
            seed,
            recorder,
            wrap,
            time: SimTime::current(),
            now: Duration::ZERO,
            election: Duration::from_millis(scenario.cluster.election_ms),
            random: timing.rng(),
            queue: Queue::default(),
            machines: Machine::of_new_cluster(&scenario, seed, bug),
            network: Network::default(),
            clients: Clients::new(&scenario),
            watchers: Watcher::all(&scenario.workload, seed),
            faults: Faults::new(schedule, fault_stats),
            operator: Operator::default(),
            random_operators: RandomOperators::default(),
            ledger: Ledger::default(),
            troubles: Troubles::default(),
            scenario,
        };
        world.recorder.record(Event::Phase(Phase::Safety));
        world.nodes().for_each(|node| world.record_drift(node));
        world.nodes().for_each(|node| world.start(node));
        world.plan_faults();
        world.plan_calls();
        world.after(Duration::ZERO, Due::Round);
        fork.into_iter().for_each(|(at, timing)| world.after(at, Due::Fork(timing)));
        world
    }

    fn nodes(&self) -> impl Iterator<Item = NodeNumber> + use<> {
        (1..=self.machines.len()).map(NodeNumber)
    }

    fn after(&mut self, delay: Duration, due: Due) {
        self.queue.push(self.now + delay, due);
    }

    fn draw(&mut self, delay: Delay) -> Duration {
        delay.draw(&mut self.random)
    }

    fn below(&mut self, bound: u64) -> u64 {
        self.random.next_u64() % bound
    }

    fn up_to(&mut self, most: Duration) -> Duration {
        Duration::from_micros(self.below(most.as_micros() as u64))
    }

    fn any_node(&mut self) -> NodeNumber {
        NodeNumber(1 + self.below(self.machines.len() as u64) as usize)
    }

    fn run_until(&mut self, end: Duration) {
        while let Some((at, due)) = self.queue.pop_until(end) {
            self.set_time(at);
            self.handle(due);
        }
        self.set_time(end);
    }

    fn set_time(&mut self, now: Duration) {
        self.now = now;
        self.time.set(now);
    }

    fn handle(&mut self, due: Due) {
        match due {
            Due::Tick(process) => self.tick(process),
            Due::Turn(process) => self.turn(process),
            Due::Synced(process, batch) => self.synced(process, batch),
            Due::Applied(process, command) => self.give(process, Input::Applied(command.apply())),
            Due::Input(process, input) => self.give(process, *input),
            Due::Message(message) => self.deliver(*message),
            Due::Snapshot(sender, sent) => self.deliver_snapshot(sender, sent.0, sent.1),
            Due::NextCall(client) => self.next_call(client),
            Due::Arrives(op) => self.call_arrives(op),
            Due::Returns(op, outcome) => self.call_returns(op, *outcome),
            Due::Round => {
                self.give_up_calls();
                (0..self.watchers.len()).for_each(|watcher| self.let_watcher_act(watcher));
                self.operate();
                self.look_for_removed_members();
                self.after(self.election / 4, Due::Round);
            }
            Due::Fork(timing) => self.random = timing.rng(),
            Due::Reinstall(node, member) => self.reinstall(node, member),
            Due::RandomRequest(times) => self.ask_at_random(times.0, times.1),
            Due::Join(node) => {
                self.start(node);
                self.record_healthy();
            }
            Due::Retire(member) => self.retire(member),
            Due::FaultBegins(fault) => self.begin_fault(fault),
            Due::FaultEnds(fault) => self.end_fault(fault),
        }
    }
}
