//! One run: starts the cluster and its clients, injects the faults, ends them, lets the cluster recover, and collects
//! what the checkers found.
use std::{
    collections::BTreeSet,
    fs::File,
    net::IpAddr,
    pin::pin,
    sync::Arc,
    time::{Duration, Instant},
};

use detcd_history::{Event, NodeNumber, Phase, WATCH_CLIENTS_FROM};
use detcd_oracle::checkers::{self, Checkers, Verdict};
use detcd_programs::{
    Cleanup, Comparison, Debugging, Log, PROGRAMS, Programs, Settings, StoreLog,
    search::{self, CalmRun, Choice, Searched},
};
use detcd_selftest::{fast, trials};
use detcd_sim_core::{
    faults,
    injector::{self, FaultStatsMap, Injector, InjectorOptions, Variants},
    monitor::{
        coverage::Coverage,
        recorder::Recorder,
        store_observer::{self, Feed},
        watchdog::{self, Abort, AbortKind, Ended},
    },
    run::{
        Ops, Run, earlier_release,
        options::{checker_config, cluster_options, has_users, link},
    },
    scenario::{
        Scenario, World,
        programs::{MachineSpin, PROGRAMS_MAX},
    },
    workload::{Client, Common, End, Operator, PlannedCall, SharedKnown, WatchClient, WorkloadOptions},
};
use detcd_world::{
    addresses::client_ip,
    cluster::Cluster,
    executor::{self, SimTime},
    net::{LinkParams, SimNet},
    seed::Seed,
};
use futures::future::select;
use parking_lot::Mutex;

pub use super::plan::{Fork, Inside, Plan, Program, Recording};
use super::{phases::Phases, spins};

/// The time limit for getting the lock on the history. A simulation that hangs may never release that lock.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);
/// The operator's client number, which gives it an address.
const OPERATOR_NUMBER: u64 = PROGRAMS_MAX;

/// The results that the simulation's thread shares with its caller, so that they can be reported even if the thread
/// hangs.
#[derive(Default)]
pub struct Shared {
    pub recorder: Option<Recorder>,
    pub faults: FaultStatsMap,
    pub exits: Vec<(NodeNumber, String)>,
    /// Machines on which a change of the membership was not completed after the faults.
    pub incomplete: Vec<NodeNumber>,
    /// The description of the breach, if a replica of the fast world has broken its contract.
    pub breach: Option<String>,
    /// The failure, if a user's program has failed the run.
    pub failure: Option<Abort>,
    /// The verdicts of the programs' checks.
    pub checks: Vec<(&'static str, Verdict)>,
}

/// Executes a run. `progress` gets the simulated time now and then.
pub fn run(plan: &Plan, progress: &dyn Fn(Duration)) -> Run {
    match plan.scenario.world {
        World::Full => {
            let run = spins::until_known(plan, |plan| execute(plan, progress, simulate));
            settle_excuse(plan, run, progress)
        }
        World::Fast => execute(plan, progress, simulate_fast),
    }
}

/// Returns the run, or its repetition in which the refusals that are harmless excuse nothing.
pub(crate) fn settle_excuse(plan: &Plan, run: Run, progress: &dyn Fn(Duration)) -> Run {
    without_excuse(plan, &run).map_or(run, |plan| spins::until_known(&plan, |plan| execute(plan, progress, simulate)))
}

/// If refused system calls have excused the failure of a run with faults, tries the programs without the faults. If
/// they then survive some of these refusals, returns the plan in which those excuse nothing.
fn without_excuse(plan: &Plan, excused: &Run) -> Option<Plan> {
    let has_faults = excused.history.iter().any(|stamped| matches!(stamped.event, Event::Fault { .. }));
    // The faults of a test's own program cannot be left out.
    if !excused.guest_calls.has_excused || !has_faults || plan.harmless_refusals.is_some() || plan.program.is_some() {
        return None;
    }
    let scenario = Arc::new(Scenario { faults: Vec::new(), ..(*plan.scenario).clone() });
    let calm = Plan { scenario, fork: None, trace: None, repeats: None, ..plan.repeating(&excused.spins) };
    let calm = spins::until_known(&calm, |plan| execute(plan, &|_| {}, simulate));
    let holds = calm.abort.is_none() && !calm.has_violation() && calm.undecided(PROGRAMS).is_none();
    let refusals = calm.guest_calls.refusals;
    let helps = holds && !refusals.is_disjoint(&excused.guest_calls.refusals);
    let debugging = Debugging { spins: excused.spins.clone(), ..plan.debugging.clone() };
    helps.then(|| Plan { harmless_refusals: Some(refusals), debugging, ..plan.clone() })
}

/// Like [`Plan::new`], but first makes a survey if the scenario has `[search]` or `[compare]`.
pub fn plan_with_survey(scenario: Scenario, seed: u64) -> Plan {
    match search::choose(&scenario, seed, &run_for_survey) {
        Some(Searched { scenario, reference, choice, failure }) => {
            let world = seed - choice.map_or(0, Choice::offset);
            Plan { reference, choice, search_failure: failure, ..Plan::new(scenario, world) }
        }
        None => Plan::new(scenario, seed),
    }
}

/// Makes one of the runs without faults that a search asks for.
pub fn run_for_survey(scenario: &Scenario, seed: u64) -> CalmRun {
    let started = Instant::now();
    let Run { history, checkers, abort, host_files, .. } = run(&Plan::new(scenario.clone(), seed), &|_| {});
    CalmRun { history, checkers, abort, host_files, time: started.elapsed() }
}

/// Like [`run`], but the caller supplies the function that simulates the plan.
pub fn execute<F: Future<Output = ()>>(
    plan: &Plan,
    progress: &dyn Fn(Duration),
    simulate: impl FnOnce(Plan, Arc<Mutex<Shared>>) -> F + Send + 'static,
) -> Run {
    let shared = Arc::new(Mutex::new(Shared::default()));
    let (simulated, own) = (plan.clone(), shared.clone());
    let ended = watchdog::simulate(plan.executor_seed(), move || simulate(simulated, own), progress);
    result(plan, &shared, ended)
}

/// Returns the results of a simulation of this plan that has ended.
pub(crate) fn result(plan: &Plan, shared: &Mutex<Shared>, ended: Ended) -> Run {
    let mut run = collect(&shared.lock(), ended, plan.scenario.cluster.election_ms);
    run.spins = [&plan.debugging.spins[..], &run.spins].concat();
    run
}

fn collect(shared: &Shared, Ended { simulated, mut abort }: Ended, election_ms: u64) -> Run {
    let recorder = shared.recorder.as_ref();
    abort = abort.or(shared.failure.clone());
    if abort.is_none()
        && let Some((node, reason)) = shared.exits.first()
    {
        abort = Some(Abort { kind: AbortKind::Exit, text: format!("the process of {node} ended by itself: {reason}") });
    }
    if abort.is_none() && !shared.incomplete.is_empty() {
        let machines = shared.incomplete.iter().map(NodeNumber::to_string).collect::<Vec<_>>().join(" ");
        let text = format!("after the faults, these machines did not join or leave the cluster as planned: {machines}");
        abort = Some(Abort { kind: AbortKind::Incomplete, text });
    }
    let abort = abort.or_else(|| shared.breach.clone().map(|text| Abort { kind: AbortKind::Contract, text }));
    // A simulation that hangs may hold the lock on the record. In that case the report has only the reason for the
    // abort, without the history or the checkers' results.
    let results = recorder.and_then(|recorder| {
        recorder.try_with(LOCK_TIMEOUT, |record| {
            // An aborted run has not flushed its trace yet. A write error is ignored, so that the run still gets a
            // report.
            let _ = record.flush();
            let history = std::mem::take(&mut record.history);
            let guest_calls = std::mem::take(&mut record.guest_calls);
            let spins = Vec::from_iter(record.new_spin.take().map(|(machine, spin)| MachineSpin { machine, spin }));
            (record.hash(), history, record.checkers.finish(), guest_calls, record.host_files.paths(), spins)
        })
    });
    let ((hash, events), history, checkers, guest_calls, host_files, spins) = results.unwrap_or_default();
    let checks = match &abort {
        Some(Abort { kind: AbortKind::Stall, text }) => vec![(PROGRAMS, Verdict::Undecided { why: text.clone() })],
        _ => shared.checks.clone(),
    };
    Run {
        hash,
        events,
        simulated,
        ops: Ops::count(&history, election_ms),
        coverage: Coverage::of(&history),
        history,
        faults: injector::fault_stats(&shared.faults),
        checkers: [checks, checkers].concat(),
        abort,
        guest_calls,
        fails_on_ext4: None,
        host_files,
        spins,
    }
}

/// Executes the whole run, in simulated time.
async fn simulate(plan: Plan, shared: Arc<Mutex<Shared>>) {
    simulate_variants([plan].into(), Variants::new(1), shared).await;
}

/// Executes the runs of plans with one [world](Plan::world), and branches where they part.
pub(crate) async fn simulate_variants(plans: Arc<[Plan]>, variants: Variants, shared: Arc<Mutex<Shared>>) {
    let plan = plans[0].clone();
    let time = SimTime::current();
    let (scenario, seed) = (plan.scenario.clone(), Seed(plan.seed));
    let recorder = recorder(&plan, &time);
    shared.lock().recorder = Some(recorder.clone());
    recorder.record(Event::Phase(Phase::Safety));
    let store = store_log(&plan, &recorder);
    let cluster = start_cluster(&plan, &recorder, &store);
    let clients = client_addresses(&plan);
    let operator = client_ip(OPERATOR_NUMBER);
    set_client_links(&cluster, &clients, link(scenario.network.clients));
    set_client_links(&cluster, &[operator], link(scenario.network.clients));
    if let Some(bug) = plan.bug {
        bug.inject(&cluster, &clients);
    }
    // Clients also run in the recovery phase, because a recovered cluster must serve them.
    let end = End::default();
    let common = Common {
        options: scenario.workload.clone(),
        nodes: cluster.nodes.len(),
        recorder: recorder.clone(),
        known: SharedKnown::default(),
        bug: plan.bug,
        seed,
    };
    let (programs, _cleanup) = programs(&plan, &cluster.net, store);
    let set_up = start_callers(&plan, &cluster, &common, &programs, &end).await;
    let faults_end = set_up + Duration::from_millis(scenario.run_ms);
    let election = Duration::from_millis(scenario.cluster.election_ms);
    let operator = Operator::new(cluster.net.host(operator), &recorder, election);
    // A program may inject faults as long as it runs.
    let end_of_faults = if plan.program.is_some() { Duration::MAX } else { faults_end };
    let options = InjectorOptions {
        initial_members: scenario.cluster.nodes,
        seed,
        operator,
        clients,
        guests: programs.machines(),
        calls: Some(programs.interceptor()),
        play_trial: trials::play,
        election,
        end: end_of_faults,
        expected_outcome: scenario.expect.outcome,
    };
    let schedules = Vec::from_iter(plans.iter().map(|plan| plan.schedule(set_up)));
    let (injector, dormant) = if scenario.programs.is_empty() || plan.program.is_some() {
        (Injector::start(&cluster, &recorder, &schedules[0], options), None)
    } else {
        let (injector, dormant) = Injector::start_dormant(&cluster, &recorder, &schedules, options, variants.clone());
        (injector, Some(dormant))
    };
    shared.lock().faults = injector.fault_stats.clone();
    if let Some(program) = &plan.program {
        program(Inside { cluster: cluster.clone(), recorder: recorder.clone(), injector, programs, scenario, seed })
            .await;
        return end_run(&cluster, &recorder, &shared, seed).await;
    }
    let phases =
        Phases { plans: &plans, variants, cluster: &cluster, injector: &injector, dormant, programs: &programs };
    let phases = phases.pass(faults_end, &recorder, &end, |incomplete| shared.lock().incomplete = incomplete);
    if scenario.programs.is_empty() {
        phases.await;
    } else {
        judge_programs(&programs, phases, &shared).await;
    }
    shared.lock().checks.extend(search_failure(&plan));
    end_run(&cluster, &recorder, &shared, seed).await;
}

/// Returns the row that says why a search cannot work. If there is a comparison, that gives the reason instead.
fn search_failure(plan: &Plan) -> Option<(&'static str, Verdict)> {
    let why = plan.search_failure.clone().filter(|_| plan.scenario.programs.compare.is_none())?;
    Some(("search", Verdict::Undecided { why }))
}

/// Starts the simulator's clients, the scenario's programs and Kubernetes, as far as the plan has them. Waits until
/// the programs are ready, and returns the time from which the faults count.
async fn start_callers(plan: &Plan, cluster: &Cluster, common: &Common, programs: &Programs, end: &End) -> Duration {
    let list = &plan.scenario.programs;
    let calls = plan.scenario.calls.as_deref();
    if !plan.has_programs() {
        start_clients(cluster, common, calls, end, client_ip);
    } else if !list.is_empty() && list.has_clients {
        let writers = Common { options: WorkloadOptions { watchers: 0, ..common.options.clone() }, ..common.clone() };
        start_clients(cluster, &writers, calls, end, beside_programs);
    }
    programs.expect_ready(list);
    programs.start_all(&list.all, list.folder());
    list.kubernetes.iter().for_each(|kubernetes| programs.start_kubernetes(kubernetes, list.folder()));
    if list.awaited().next().is_none() && !list.has_setup_steps() {
        return Duration::ZERO;
    }
    programs.set_up(list).await;
    cluster.time.now()
}

/// The address of a client in a run in which programs have the first addresses.
fn beside_programs(client: u64) -> IpAddr {
    client_ip(OPERATOR_NUMBER + 1 + client)
}

/// Creates the log of a run's programs and of their changes to the store.
pub fn store_log(plan: &Plan, recorder: &Recorder) -> StoreLog {
    recorder.with(|record| {
        record.guest_calls.expected = plan.repeats.clone();
        record.guest_calls.harmless = plan.harmless_refusals.clone().unwrap_or_default();
    });
    StoreLog::new(Log::new(recorder.clone()), &plan.scenario.programs.key_checks)
}

/// Creates the set of a run's programs. None of the programs has a machine yet.
pub fn programs(plan: &Plan, net: &SimNet, store: StoreLog) -> (Programs, Cleanup) {
    let scenario = &plan.scenario;
    let comparison = scenario.programs.compare.as_ref().map(|compare| Comparison {
        reference: plan.reference.clone(),
        ignored: compare.ignore.clone(),
        machines: scenario.programs.tested_machines(),
        has_planned_calls: scenario.calls.is_some(),
    });
    let settings = Settings {
        members: scenario.cluster.nodes,
        wall: Duration::from_secs(scenario.clock.epoch_s),
        drift_ppm_max: scenario.clock.drift_ppm_max,
        patterns: scenario.programs.patterns.clone(),
        claims: scenario.programs.claims,
        comparison,
        file_system: scenario.disk.file_system,
        is_survey: scenario.programs.search.is_some(),
        debugging: plan.debugging.clone(),
        has_kubernetes: scenario.programs.kubernetes.is_some(),
        pod_programs: scenario.programs.in_pods().cloned().collect(),
    };
    Programs::new(net.clone(), store, Seed(plan.seed), settings)
}

/// Waits until `phases` completes or a program ends the run early. Then stops the programs, and stores their verdicts
/// and any failure in `shared`.
pub async fn judge_programs(programs: &Programs, phases: impl Future<Output = ()>, shared: &Mutex<Shared>) {
    select(pin!(programs.log().stopped()), pin!(phases)).await;
    programs.finish();
    let mut shared = shared.lock();
    shared.checks = programs.verdicts();
    shared.failure = programs.failure();
}

async fn simulate_fast(plan: Plan, shared: Arc<Mutex<Shared>>) {
    let (recorder, fault_stats) = (recorder(&plan, &SimTime::current()), shared.lock().faults.clone());
    shared.lock().recorder = Some(recorder.clone());
    let wrap = store_observer::wrap(store_observer::witnesses(&recorder, true, false), None, plan.wrap());
    let (scenario, seed, timing) = (plan.scenario.clone(), Seed(plan.seed), Seed(plan.executor_seed()));
    let schedule = plan.schedule(Duration::ZERO);
    let fork = plan.fork.filter(|fork| fork.latencies > 0);
    let fork = fork.map(|fork| (fork.at, Seed(fork.latencies)));
    let setup = fast::Setup {
        scenario,
        schedule,
        seed,
        timing,
        fork,
        recorder: recorder.clone(),
        wrap,
        bug: plan.bug,
        fault_stats,
    };
    let fast::Troubles { exits, incomplete, breach } = fast::simulate(setup);
    recorder.flush();
    let mut shared = shared.lock();
    (shared.exits, shared.incomplete) = (exits, incomplete);
    shared.breach = breach;
}

fn start_cluster(plan: &Plan, recorder: &Recorder, store: &StoreLog) -> Cluster {
    let witnesses = store_observer::witnesses(recorder, !plan.has_programs(), has_users(&plan.scenario));
    let feed = plan.has_programs().then(|| Feed::new(store.clone()));
    let wrap = store_observer::wrap(witnesses.clone(), feed, plan.wrap());
    let cluster = Cluster::start(&cluster_options(&plan.scenario), Seed(plan.seed), Arc::new(recorder.clone()), wrap);
    cluster.nodes.iter().for_each(|node| faults::record_drift(recorder, &node.machine));
    if let Some(run) = earlier_release::LINKED.get() {
        cluster.alternate_with(Arc::new(move |node, config, host, stop| run(config, host, stop, witnesses(node))));
    }
    cluster
}

fn recorder(plan: &Plan, time: &SimTime) -> Recorder {
    let trace = plan.trace.as_ref().map(|path| File::create(path).expect("the trace file was created before"));
    let config = checker_config(&plan.scenario);
    let checkers = match (plan.recording, plan.has_programs()) {
        _ if config.nodes == 0 => Vec::new(),
        (Recording::Checked, false) => checkers::all(&config),
        (Recording::Checked, true) => checkers::of_members(&config),
        _ => Vec::new(),
    };
    match plan.recording {
        Recording::None => Recorder::without_history(time.clone()),
        _ => Recorder::new(time.clone(), Checkers::new(checkers), trace),
    }
}

/// Closes the record of the run, and kills all processes.
pub async fn end_run(cluster: &Cluster, recorder: &Recorder, shared: &Mutex<Shared>, seed: Seed) {
    recorder.record(Event::Phase(Phase::Over));
    shared.lock().exits = cluster.exits();
    recorder.flush();
    // The record is closed first, so that events caused by killing the processes are not part of the run.
    recorder.close();
    for number in cluster.numbers() {
        cluster.kill(number, seed.child("end", number.0 as u64));
    }
    cluster.time.sleep_until(cluster.time.now() + Duration::from_millis(1)).await;
}

/// Starts the watchers and the clients. Without `calls`, the clients make random calls. `address` gives each client
/// its machine.
pub fn start_clients(
    cluster: &Cluster,
    common: &Common,
    calls: Option<&[PlannedCall]>,
    end: &End,
    address: fn(u64) -> IpAddr,
) {
    for number in 0..common.options.watchers {
        let net = cluster.net.host(client_ip(WATCH_CLIENTS_FROM + number));
        executor::spawn(WatchClient::new(number, net, common).run());
    }
    let client = |number| Client::new(number, cluster.net.host(address(number)), common);
    let Some(calls) = calls else {
        return (0..common.options.clients).for_each(|number| drop(executor::spawn(client(number).run(end.clone()))));
    };
    for number in calls.iter().map(|call| call.client).collect::<BTreeSet<_>>() {
        let own = calls.iter().filter(|call| call.client == number).cloned().collect();
        executor::spawn(client(number).make(own));
    }
}

fn client_addresses(Plan { scenario, program, .. }: &Plan) -> Vec<IpAddr> {
    if program.is_some() {
        return (0..PROGRAMS_MAX).map(client_ip).collect();
    }
    let watchers = (0..scenario.workload.watchers).map(|number| WATCH_CLIENTS_FROM + number);
    let planned = scenario.calls.iter().flatten().map(|call| call.client + 1).max();
    let callers = planned.unwrap_or(scenario.workload.clients);
    if !scenario.programs.is_empty() {
        let clients = (0..callers).filter(|_| scenario.programs.has_clients).map(beside_programs);
        return (0..scenario.programs.machines().len() as u64).map(client_ip).chain(clients).collect();
    }
    (0..callers).chain(watchers).map(client_ip).collect()
}

/// Sets the parameters of the links between these clients and all nodes.
pub fn set_client_links(cluster: &Cluster, clients: &[IpAddr], link: LinkParams) {
    for client in clients {
        for node in cluster.nodes.iter() {
            cluster.net.set_link(*client, node.machine.ip, Some(link));
            cluster.net.set_link(node.machine.ip, *client, Some(link));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use detcd_world::executor::Executor;

    use super::*;

    #[test]
    fn a_hang_is_reported_even_if_the_simulation_holds_the_lock() {
        let executor = Executor::new(1);
        let recorder = executor.block_on(async { Recorder::new(SimTime::current(), Checkers::new(Vec::new()), None) });
        let (locked, is_locked) = mpsc::channel();
        let (unlock, may_unlock) = mpsc::channel::<()>();
        let holder = {
            let recorder = recorder.clone();
            std::thread::spawn(move || {
                recorder.with(|_| {
                    locked.send(()).unwrap();
                    may_unlock.recv().unwrap();
                });
            })
        };
        is_locked.recv().unwrap();
        let shared = Shared { recorder: Some(recorder), ..Shared::default() };
        let abort = Abort { kind: AbortKind::Hang, text: String::new() };
        let ended = Ended { simulated: Duration::ZERO, abort: Some(abort.clone()) };
        assert_eq!(collect(&shared, ended, 1_000).abort, Some(abort));
        unlock.send(()).unwrap();
        holder.join().unwrap();
    }
}
