//! `detcd-sim serve`: a simulated cluster behind real ports.
//!
//! - `ports` has the sockets and runs on a thread of its own, with tokio. It sends each connection and each request of
//!   the control port to the simulation.
//! - `control` answers these requests: it injects faults and reports. `fault_request` reads a fault from JSON.
//! - This file is the simulation. Each client's connection goes through the simulated network, so that faults of the
//!   network reach real clients, too. For these faults all clients are one machine.
//!
//! The answers that clients get are not checked, because their calls are not in the history. When clients have gone, a
//! few simulated ones call the cluster, to show whether it recovers. `obstacle` tells if the real ones have made
//! that impossible.
//!
//! This module uses no other part of this crate.
mod control;
mod fault_request;
mod obstacle;
mod ports;

use std::{net::IpAddr, sync::Arc, time::Duration};

use detcd_engine::runner::{self, Plan, Shared};
use detcd_history::{Event, ExitKind, NodeNumber, Phase};
use detcd_node::runtime::host::{ConnectionKind, Net};
use detcd_oracle::checkers::{self, Checkers};
use detcd_selftest::trials;
use detcd_sim_core::{
    faults,
    injector::{Injector, InjectorOptions},
    monitor::{recorder::Recorder, store_observer},
    run::{
        Run,
        options::{checker_config, cluster_options, link},
    },
    scenario::{Expect, FaultEntry, Recovers, Scenario, schedule::Schedule},
    workload::{Common, End, Operator, SharedKnown, WorkloadOptions},
};
use detcd_world::{
    addresses::{client_ip, client_url},
    cluster::{Cluster, ClusterOptions},
    executor::{self, Pace, Process, SimTime, from_outside},
    seed::Seed,
};
use parking_lot::Mutex;
use tokio::{
    io::{DuplexStream, copy_bidirectional},
    sync::{mpsc, oneshot},
};

use self::control::{Answer, Command, Control};
pub use self::ports::Ports;

/// The client number of the operator's machine.
const OPERATOR_NUMBER: u64 = 200;
/// The client number of the simulated machine from which all real clients connect.
const OUTSIDE_NUMBER: u64 = 201;
/// A time that is longer than any run.
const NEVER_ENDS: Duration = Duration::from_secs(10 * 365 * 86_400);
/// The exits that are always allowed. Real clients may remove a member at any time, which makes it exit.
const REMOVED: &[ExitKind] = &[ExitKind::Removed];
/// The checkers that `serve` uses. They need either no client calls, or only the few simulated calls at the end of the
/// run.
const CHECKERS: [&str; 11] = [
    "trials",
    "durability",
    "state_machine_safety",
    "log_matching",
    "election_safety",
    "quorums",
    "preconditions",
    "raft_rules",
    "membership",
    "availability",
    "recovery",
];

/// A message from the thread that owns the real ports to the simulation.
pub enum Request {
    /// A client has connected to this member. The simulation has the other end of the stream. If the connection breaks,
    /// the simulation reports that through `broken`.
    Connect {
        node: NodeNumber,
        stream: DuplexStream,
        broken: oneshot::Sender<()>,
    },
    Control {
        command: Command,
        answer: oneshot::Sender<Answer>,
    },
    Stop,
}

/// The simulation's side of its link to the thread that owns the real ports.
pub struct Outside {
    /// The URL of each machine, at which its member is reached.
    pub client_urls: Vec<String>,
    pub requests: mpsc::UnboundedReceiver<Request>,
    /// The simulation sends on this channel as soon as the cluster is ready for clients.
    pub serves: oneshot::Sender<()>,
}

/// The results of `serve` that the `Run` does not include.
#[derive(Debug, Default)]
pub struct Served {
    /// The faults that were asked for.
    pub faults: Vec<FaultEntry>,
    /// The amount by which simulated time has fallen behind real time.
    pub lost: Duration,
}

/// Serves the cluster until it is told to stop, and then adds the requested faults to `plan`. Returns the run, and how
/// far it has fallen behind real time.
pub fn run(plan: &mut Plan, outside: Outside) -> (Run, Duration) {
    let served = Arc::new(Mutex::new(Served::default()));
    plan.scenario = Arc::new(without_clients(&plan.scenario));
    let result = served.clone();
    let mut run = runner::execute(plan, &|_| {}, move |plan, shared| simulate(plan, shared, outside, result));
    obstacle::excuse(&mut run);
    let Served { faults, lost } = std::mem::take(&mut *served.lock());
    plan.scenario = Arc::new(with_faults(&plan.scenario, faults, run.simulated));
    (run, lost)
}

/// Returns the scenario for the last phase, after the real clients have gone: a light load from two simulated clients.
/// The scenario's expectations about calls during the faults are dropped.
fn without_clients(scenario: &Scenario) -> Scenario {
    let expect = Expect {
        outcome: scenario.expect.outcome,
        acknowledged_min: 1,
        under_fault_min: 0,
        must_take_effect: Vec::new(),
        must_observe: Vec::new(),
    };
    let workload =
        WorkloadOptions { clients: 2, watchers: 0, users: 0, ops_per_second: 20, ..scenario.workload.clone() };
    Scenario { expect, workload, calls: None, recovers: Recovers::All, ..scenario.clone() }
}

/// Adds the faults that were requested through the control port to the scenario, so that its repro file has them.
fn with_faults(scenario: &Scenario, faults: Vec<FaultEntry>, lasted: Duration) -> Scenario {
    let mut settings: toml::Table = scenario.text.parse().expect("a scenario is valid TOML");
    let run_ms = scenario.run_ms.max(lasted.as_millis() as u64);
    settings.insert("run_ms".into(), toml::Value::Integer(run_ms as i64));
    let all = scenario.faults.iter().cloned().chain(faults).collect();
    Scenario { text: settings.to_string(), run_ms, faults: all, ..scenario.clone() }
}

async fn simulate(plan: Plan, shared: Arc<Mutex<Shared>>, outside: Outside, served: Arc<Mutex<Served>>) {
    let Outside { client_urls, mut requests, serves } = outside;
    let (time, scenario, seed) = (SimTime::current(), plan.scenario.clone(), Seed(plan.seed));
    let mut checkers = checkers::all(&checker_config(&scenario));
    checkers.retain(|(name, _)| CHECKERS.contains(name));
    let recorder = Recorder::new(time.clone(), Checkers::new(checkers), None);
    shared.lock().recorder = Some(recorder.clone());
    recorder.record(Event::Phase(Phase::Safety));
    let wrap = store_observer::wrap(store_observer::witnesses(&recorder, false, false), None, plan.wrap());
    let options = cluster_options(&scenario);
    let options = ClusterOptions { advertised: client_urls, ..options };
    let cluster = Cluster::start(&options, seed, Arc::new(recorder.clone()), wrap);
    cluster.nodes.iter().for_each(|node| faults::record_drift(&recorder, &node.machine));
    let operator = Operator::new(host(&cluster, &scenario, OPERATOR_NUMBER), &recorder, election(&scenario));
    let clients = host(&cluster, &scenario, OUTSIDE_NUMBER);
    wait_until_it_serves(&cluster, &operator).await;
    let schedule = Schedule::new(&scenario, seed);
    let options = InjectorOptions {
        initial_members: scenario.cluster.nodes,
        seed,
        operator,
        clients: vec![client_ip(OUTSIDE_NUMBER)],
        guests: Default::default(),
        calls: None,
        play_trial: trials::play,
        election: election(&scenario),
        end: NEVER_ENDS,
        expected_outcome: scenario.expect.outcome,
    };
    let injector = Injector::start(&cluster, &recorder, &schedule, options).open();
    cluster.numbers().for_each(|number| cluster.allow_exit(number, REMOVED));
    shared.lock().faults = injector.fault_stats.clone();
    let pace = Pace::keep();
    let _ = serves.send(()); // The send cannot fail, because the thread of the ports runs until the process ends.
    let control = Arc::new(Control {
        scenario: scenario.clone(),
        seed,
        cluster: cluster.clone(),
        recorder: recorder.clone(),
        injector: injector.clone(),
        served: served.clone(),
    });
    let connections = Process::empty();
    drop(connections.spawn(reset_connections_of_dead(cluster.clone(), recorder.clone())));
    loop {
        let request = from_outside(requests.recv()).await;
        served.lock().lost = pace.lost();
        match request {
            Some(Request::Connect { node, stream, broken }) => {
                drop(connections.spawn(forward(clients.clone(), node, stream, broken)));
            }
            Some(Request::Control { command, answer }) => {
                let control = control.clone();
                // The task is detached, so that faults continue when connections end.
                drop(executor::spawn(async move {
                    let _ = answer.send(control.answer(command).await); // The caller may have gone.
                }));
            }
            Some(Request::Stop) | None => break,
        }
    }
    connections.kill();
    drop(pace);
    finish(&plan, &cluster, &recorder, &injector, &shared).await;
}

fn election(scenario: &Scenario) -> Duration {
    Duration::from_millis(scenario.cluster.election_ms)
}

/// Adds a client machine to the simulated network, with the scenario's link settings for clients.
fn host(cluster: &Cluster, scenario: &Scenario, number: u64) -> Arc<dyn Net> {
    let ip: IpAddr = client_ip(number);
    runner::set_client_links(cluster, &[ip], link(scenario.network.clients));
    cluster.net.host(ip)
}

/// Waits until each member answers a linearizable request for the member list.
async fn wait_until_it_serves(cluster: &Cluster, operator: &Operator) {
    for number in cluster.numbers().filter(|number| cluster.member(*number) != 0) {
        while operator.list(number, true).await.is_none() {
            executor::sleep(Duration::from_millis(50)).await;
        }
    }
}

/// Resets the real clients' connections to a member whose process has died, as the kernel of a real machine does.
/// Simulated members must cope without such resets, but real clients may rely on them.
async fn reset_connections_of_dead(cluster: Cluster, recorder: Recorder) {
    loop {
        for number in cluster.numbers().filter(|number| !cluster.is_running(*number)) {
            let ip = cluster.node(number).machine.ip;
            if cluster.net.is_powered(ip) {
                cluster.net.reset_connections(ip, client_ip(OUTSIDE_NUMBER));
            }
        }
        // Tell the watchdog that time is passing. While all members are dead there may be no events, which would look
        // like a hang.
        recorder.show_time();
        executor::sleep(Duration::from_millis(10)).await;
    }
}

/// Carries the bytes between a real connection and a simulated one.
async fn forward(net: Arc<dyn Net>, node: NodeNumber, mut stream: DuplexStream, broken: oneshot::Sender<()>) {
    let simulated = net.connect(ConnectionKind::Client, &client_url(node)).await;
    let result = match simulated {
        Ok(mut simulated) => from_outside(copy_bidirectional(&mut simulated, &mut stream)).await,
        Err(error) => Err(error),
    };
    if result.is_err() {
        let _ = broken.send(()); // The client may have gone.
    }
}

/// Ends all faults, and runs the recovery phase with simulated clients. No real client is left, so the simulation may
/// run faster than real time.
async fn finish(plan: &Plan, cluster: &Cluster, recorder: &Recorder, injector: &Injector, shared: &Mutex<Shared>) {
    let (time, scenario, seed) = (&cluster.time, &plan.scenario, Seed(plan.seed));
    injector.end_all();
    let incomplete = injector.heal().await;
    shared.lock().incomplete = incomplete;
    recorder.record(Event::Phase(Phase::Recovery));
    let end = End::default();
    let common = Common {
        options: scenario.workload.clone(),
        nodes: cluster.nodes.len(),
        recorder: recorder.clone(),
        known: SharedKnown::default(),
        bug: plan.bug,
        seed,
    };
    runner::start_clients(cluster, &common, None, &end, client_ip);
    let recovered = time.now() + Duration::from_millis(scenario.recovery_phase_ms);
    end.set(recovered);
    time.sleep_until(recovered + Duration::from_millis(scenario.workload.timeout_ms)).await;
    runner::end_run(cluster, recorder, shared, seed).await;
}
