//! A machine with its disk and its process. The process feeds inputs to a replica and executes its outputs.
use std::{collections::VecDeque, mem::take, time::Duration};

use detcd_core::{
    event::NodeEvent,
    replica::{
        Config, Input, Output, Recovered, Replica, Snapshot, Status, bootstrap_log,
        test_driver::{BatchDisk, Survivors, carry_out},
    },
    state_machine::membership::Member,
    types::{MemberId, Millis, PersistId},
};
use detcd_history::{Event, ExitKind, NodeNumber, OpId};
use detcd_node::{config::CLUSTER_VERSION, driver::Step};
use detcd_sim_core::{injected_bugs::InjectedBug, scenario::Scenario};
use detcd_world::{
    addresses::{client_url, peer_url},
    clock::Delay,
    seed::Seed,
};

use super::{Due, Process, World, contract::Contract, disk_bugs::DiskBug};

/// The assumed size of an entry in the WAL.
const ENTRY_BYTES: u64 = 100;
/// After a checkpoint, the log keeps fewer than this many of the entries that the checkpoint covers.
const KEPT_ENTRIES_BOUND: u64 = 4;
const MILLION: i64 = 1_000_000;

pub struct Machine {
    pub member: MemberId,
    pub disk: BatchDisk,
    disk_bug: DiskBug,
    pub process: Option<Running>,
    starts: u64,
    /// The number of faults that keep the process from starting.
    pub start_blocks: u32,
    /// The number of faults that pause the process.
    pub pauses: u32,
    /// The number of faults that keep the disk from completing an fsync.
    pub stalls: u32,
    /// The delay that faults add to each fsync.
    pub sync_delay: Duration,
    /// The microseconds that the machine's clock gains each second.
    pub drift_ppm: i64,
}

pub struct Running {
    pub replica: Box<dyn Step>,
    contract: Contract,
    inbox: VecDeque<Work>,
    outputs: Vec<Output>,
    busy_until: Duration,
    /// Whether a [`Due::Turn`] for this process is in the event queue.
    has_turn: bool,
    /// Whether a [`Due::Synced`] for this process is in the event queue.
    is_syncing: bool,
    /// A reference point for the process's drifting clock: `(clock reading, true time of that reading)`.
    clock: (Duration, Duration),
    /// A checkpoint that is not written yet. It is written once the commit index on the disk has reached the
    /// checkpoint's index.
    checkpoint: Option<Snapshot>,
}

pub enum Work {
    Tick,
    Input(Input),
    Call(OpId),
}

pub fn described(node: NodeNumber, token: &str) -> Member {
    Member::initial(&node.to_string(), vec![peer_url(node)], token)
}

impl Machine {
    pub fn of_new_cluster(scenario: &Scenario, seed: Seed, bug: Option<InjectedBug>) -> Vec<Machine> {
        let members: Vec<_> = (1..=scenario.cluster.nodes).map(|node| described(NodeNumber(node), "")).collect();
        let drift_max = u64::from(scenario.clock.drift_ppm_max);
        let machine = |node: NodeNumber| Machine {
            member: members.get(node.0 - 1).map_or(MemberId(0), |member| member.id),
            disk: BatchDisk::new(bootstrap_log(&members)),
            disk_bug: DiskBug::new(bug, node),
            process: None,
            starts: 0,
            start_blocks: 0,
            pauses: 0,
            stalls: 0,
            sync_delay: Duration::ZERO,
            drift_ppm: seed.child("drift", node.0 as u64).draws().between(0, 2 * drift_max) as i64 - drift_max as i64,
        };
        (1..=members.len() + scenario.cluster.spares).map(NodeNumber).map(machine).collect()
    }

    /// Erases the disk, and assigns the machine to `member`. The id for "no member" leaves the machine unassigned. The
    /// machine must have no running process.
    pub fn wipe(&mut self, member: MemberId) {
        (self.member, self.disk) = (member, BatchDisk::new(Recovered::default()));
        self.disk_bug.wipe();
    }

    pub fn works(&self) -> bool {
        self.process.is_some() && self.pauses == 0
    }

    /// The rate of the machine's clock, in parts per million. It is never below half speed. The drifts of several
    /// faults add up, and a tick is not rescheduled when the rate changes, so a clock that almost stood still would
    /// never tick again.
    fn rate_ppm(&self) -> i64 {
        (MILLION + self.drift_ppm).max(MILLION / 2)
    }

    /// Converts a duration of true time to the duration that the machine's drifting clock measures.
    fn local(&self, time: Duration) -> Duration {
        Duration::from_nanos((time.as_nanos() as i128 * i128::from(self.rate_ppm()) / i128::from(MILLION)) as u64)
    }
}

impl World {
    pub(super) fn machine(&mut self, node: NodeNumber) -> &mut Machine {
        &mut self.machines[node.0 - 1]
    }

    pub(super) fn process(&self, node: NodeNumber) -> Option<Process> {
        let machine = &self.machines[node.0 - 1];
        machine.process.as_ref().map(|_| Process { node, number: machine.starts })
    }

    pub(super) fn running(&mut self, process: Process) -> Option<&mut Running> {
        let machine = self.machine(process.node);
        machine.process.as_mut().filter(|_| machine.starts == process.number)
    }

    pub(super) fn status(&self, node: NodeNumber) -> Option<Status> {
        self.machines[node.0 - 1].process.as_ref().map(|running| running.replica.status())
    }

    pub(super) fn node_of(&self, member: MemberId) -> Option<NodeNumber> {
        self.nodes().find(|node| self.machines[node.0 - 1].member == member && member != MemberId(0))
    }

    fn note(&self, node: NodeNumber, event: NodeEvent) {
        self.recorder.record(Event::Node { node, event });
    }

    /// Starts a process, unless one is running, the machine has no member, or a fault blocks the start.
    pub(super) fn start(&mut self, node: NodeNumber) {
        let machine = self.machine(node);
        if machine.process.is_some() || machine.start_blocks > 0 || machine.member == MemberId(0) {
            return;
        }
        machine.starts += 1;
        let (id, number, mut recovered) = (machine.member, machine.starts, machine.disk.durable.clone());
        self.recorder.record(Event::Started { node, member: id.0 });
        self.note(node, recovered.event());
        self.machine(node).disk_bug.read(&mut recovered);
        let cluster = &self.scenario.cluster;
        let config = Config {
            id,
            name: node.to_string(),
            client_urls: vec![client_url(node)],
            cluster_version: CLUSTER_VERSION.into(),
            heartbeat_ms: cluster.heartbeat_ms,
            election_ms: cluster.election_ms,
            request_bytes_max: cluster.request_bytes_max,
            limits: cluster.limits,
            watch_progress_ms: cluster.watch_progress_ms,
            lease_checkpoint_ms: Some(2 * cluster.election_ms),
            strict_reconfig_check: true,
            pre_vote: cluster.pre_vote,
            learners_max: cluster.learners_max,
            seed: self.seed.child("node", node.0 as u64).child("start", number).0,
        };
        self.machine(node).process = Some(Running {
            contract: Contract::new(&config, &recovered),
            replica: (self.wrap)(node, Replica::new(config, recovered)),
            inbox: VecDeque::new(),
            outputs: Vec::new(),
            busy_until: self.now,
            has_turn: false,
            is_syncing: false,
            clock: (Duration::ZERO, self.now),
            checkpoint: None,
        });
        let process = Process { node, number };
        let first_tick = Duration::from_micros(self.below(self.scenario.cluster.heartbeat_ms * 1_000));
        self.after(first_tick, Due::Tick(process));
        self.iterate(process);
    }

    /// Kills the process. `is_torn` says whether the disk may keep some of the data that is not durable.
    pub(super) fn kill(&mut self, node: NodeNumber, power_loss: bool, is_torn: bool) {
        if self.process(node).is_some() {
            let kept = if is_torn { self.draw_survivors(node) } else { Survivors::default() };
            self.recorder.record(Event::Killed { node, power_loss });
            self.end_process(node, kept);
            if power_loss {
                let Machine { disk, disk_bug, .. } = self.machine(node);
                disk_bug.lose_power(&mut disk.durable);
            }
        }
    }

    fn draw_survivors(&mut self, node: NodeNumber) -> Survivors {
        let outcomes = self.machine(node).disk.outcomes();
        outcomes[self.below(outcomes.len() as u64) as usize]
    }

    /// Ends a process that exits by itself. The power may fail right afterwards.
    fn exit(&mut self, node: NodeNumber, kind: ExitKind, reason: String) {
        self.note(node, NodeEvent::Stopped { reason: reason.clone() });
        self.recorder.record(Event::Exited { node, kind });
        let kept = self.draw_survivors(node);
        self.end_process(node, kept);
        if kind == ExitKind::Removed {
            self.plan_retirement(self.machines[node.0 - 1].member);
        }
        if kind == ExitKind::Halted {
            self.machine(node).start_blocks += 1;
            self.troubles.exits.push((node, reason));
        }
    }

    fn end_process(&mut self, node: NodeNumber, kept: Survivors) {
        let machine = self.machine(node);
        machine.process = None;
        machine.disk.crash(kept);
        self.break_calls(node);
        self.break_watches(node);
    }

    pub(super) fn tick(&mut self, process: Process) {
        let Some(running) = self.running(process) else { return };
        // After a pause there is one tick, not one for each interval that was missed.
        let is_due = !running.inbox.iter().any(|work| matches!(work, Work::Tick));
        let interval_ns = self.scenario.cluster.heartbeat_ms as i64 * MILLION;
        let interval = interval_ns * MILLION / self.machine(process.node).rate_ppm();
        self.after(Duration::from_nanos(interval as u64), Due::Tick(process));
        if is_due {
            self.push(process, Work::Tick);
        }
    }

    pub(super) fn give(&mut self, process: Process, input: Input) {
        self.push(process, Work::Input(input));
    }

    pub(super) fn push(&mut self, process: Process, work: Work) {
        let now = self.now;
        let Some(running) = self.running(process) else { return };
        running.inbox.push_back(work);
        if running.busy_until > now {
            self.plan_turn(process);
        } else if !running.has_turn {
            self.iterate(process);
        }
    }

    pub(super) fn plan_turn(&mut self, process: Process) {
        let now = self.now;
        let Some(running) = self.running(process) else { return };
        if !std::mem::replace(&mut running.has_turn, true) {
            let wait = running.busy_until.saturating_sub(now);
            self.after(wait, Due::Turn(process));
        }
    }

    pub(super) fn turn(&mut self, process: Process) {
        let Some(running) = self.running(process) else { return };
        running.has_turn = false;
        self.iterate(process);
    }

    /// Handles everything in the process's inbox. Inputs that arrive meanwhile wait for its next turn.
    fn iterate(&mut self, process: Process) {
        if self.machine(process.node).pauses > 0 {
            return;
        }
        let busy_until =
            self.now + self.draw(Delay::new(0, self.scenario.cluster.turn_us_mean)) + Duration::from_nanos(1);
        let Some(running) = self.running(process) else { return };
        running.busy_until = busy_until;
        for _ in 0..running.inbox.len() {
            match self.running(process).and_then(|running| running.inbox.pop_front()) {
                Some(Work::Tick) => self.step_tick(process),
                Some(Work::Input(input)) => self.step(process, input),
                Some(Work::Call(op)) => self.serve(process, op),
                None => return,
            }
        }
        self.step(process, Input::InboxEmpty);
        self.begin_sync(process);
        if self.running(process).is_some_and(|running| running.replica.unfinished().is_some()) {
            self.plan_turn(process);
        }
    }

    /// The time on the process's clock.
    pub(super) fn clock(&mut self, process: Process) -> Millis {
        let (now, machine) = (self.now, self.machine(process.node));
        let (local, then) = machine.process.as_ref().expect("the process runs").clock;
        let local = local + machine.local(now - then);
        machine.process.as_mut().expect("the process runs").clock = (local, now);
        Millis(local.as_millis() as u64)
    }

    /// Changes the clock's drift. The time until now still counts at the old rate.
    pub(super) fn add_drift(&mut self, node: NodeNumber, ppm: i64) {
        if let Some(process) = self.process(node) {
            self.clock(process);
        }
        self.machine(node).drift_ppm += ppm;
        self.record_drift(node);
    }

    pub(super) fn record_drift(&self, node: NodeNumber) {
        self.recorder.record(Event::Drift { node, ppm: self.machines[node.0 - 1].rate_ppm() - MILLION });
    }

    fn step_tick(&mut self, process: Process) {
        self.checkpoint(process);
        let now = self.clock(process);
        self.step(process, Input::Tick { now });
    }

    /// Completes the pending checkpoint, or begins one if the log is long.
    fn checkpoint(&mut self, process: Process) {
        let entries_max = self.scenario.cluster.checkpoint_bytes / ENTRY_BYTES;
        let kept = self.below(KEPT_ENTRIES_BOUND);
        let Machine { disk, disk_bug, process: Some(running), .. } = self.machine(process.node) else { return };
        let latest = disk.durable.snapshot.0.applied();
        running.checkpoint.take_if(|snapshot| snapshot.0.applied() <= latest);
        if let Some(done) = running.checkpoint.take_if(|snapshot| disk_bug.checkpoint(disk, snapshot, kept)) {
            self.note(process.node, NodeEvent::CheckpointDone { index: done.0.applied() });
        } else if running.checkpoint.is_none() && disk.durable.last().0 > latest.0 + entries_max {
            running.checkpoint = Some(Snapshot(Box::new(running.replica.state_machine().clone())));
        }
    }

    pub(super) fn step(&mut self, process: Process, input: Input) {
        let event = match &input {
            Input::Message(message) => Some(message.received()),
            Input::Persisted(persist) => Some(NodeEvent::Persisted { persist: *persist }),
            _ => None,
        };
        event.into_iter().for_each(|event| self.note(process.node, event));
        let Machine { disk, process: Some(running), .. } = &mut self.machines[process.node.0 - 1] else { return };
        let mut outputs = take(&mut running.outputs);
        let kept = running.contract.step(&mut *running.replica, input, &mut outputs, &disk.durable, &mut self.ledger);
        if let Err(breach) = kept {
            self.troubles
                .breach
                .get_or_insert_with(|| format!("{} {breach}, at {:.6}s", process.node, self.now.as_secs_f64()));
        }
        outputs.drain(..).for_each(|output| self.start_output(process, output));
        if let Some(running) = self.running(process) {
            running.outputs = outputs;
        }
    }

    fn start_output(&mut self, process: Process, output: Output) {
        let node = process.node;
        match output {
            Output::Note(event @ NodeEvent::ConfChangeApplied { .. }) => {
                self.note(node, event);
                self.install_newcomers();
            }
            Output::Note(event) => self.note(node, event),
            Output::Send(message) => {
                self.note(node, message.sent());
                self.send(process, message);
            }
            Output::SendSnapshot { message, snapshot } => self.send_snapshot(process, message, snapshot),
            Output::Apply(command) => {
                let takes = Duration::from_micros(self.scenario.cluster.computation_us);
                self.after(takes, Due::Applied(process, Box::new(command)));
            }
            Output::Respond { ticket, answer } => self.respond(process, ticket, answer),
            Output::ReadReady { ticket, result } => self.read_is_ready(process, ticket, result),
            Output::Notify(update) => self.notify(process, update),
            Output::Halt(halt) => self.exit(node, ExitKind::Halted, halt.to_string()),
            Output::Removed => self.exit(node, ExitKind::Removed, "removed".into()),
            Output::Stopped => self.exit(node, ExitKind::Stopped, "asked to".into()),
            other => {
                let Machine { disk, process: Some(_), .. } = self.machine(node) else { return };
                if let Some(output) = carry_out(other, disk) {
                    unreachable!("this world cannot carry out {output:?}");
                }
            }
        }
    }

    /// Starts one fsync that covers all waiting batches.
    pub(super) fn begin_sync(&mut self, process: Process) {
        let Machine { disk, process: Some(running), sync_delay, stalls: 0, .. } = self.machine(process.node) else {
            return;
        };
        let Some(last) = disk.awaited().next_back().filter(|_| !running.is_syncing) else { return };
        running.is_syncing = true;
        let delay = *sync_delay;
        let takes = self.draw(Delay::new(self.scenario.disk.sync_us_min, self.scenario.disk.sync_us_mean));
        self.after(takes + delay, Due::Synced(process, last));
    }

    pub(super) fn synced(&mut self, process: Process, batch: PersistId) {
        let Some(running) = self.running(process) else { return };
        running.is_syncing = false;
        let Machine { disk, disk_bug, .. } = self.machine(process.node);
        disk_bug.sync(disk, batch);
        self.give(process, Input::Persisted(batch));
    }
}
