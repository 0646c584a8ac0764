//! Runs a scenario against any program that has etcd's flags.
//!
//! The clients, the schedule of faults, the history and the page are those of simulated runs. A checker can be used
//! only if it needs nothing but the clients' calls. The members are of one of two kinds (`members.rs`):
//!
//! - `processes.rs`: they run in network namespaces and in real time, and `sockets.rs` connects the clients to them. A
//!   seed gives the same plan, but not the same run.
//! - `guests.rs`: they run on the simulated network and clocks. A seed gives the same run.
//!
//! `faults.rs` injects the faults. This module uses no other part of this crate.
mod faults;
mod guests;
mod members;
mod processes;
mod sockets;

use std::{collections::BTreeMap, io, path::Path, sync::Arc, time::Duration};

use detcd_core::{
    event::{NodeEvent, Role},
    types::{MemberId, Term},
};
use detcd_engine::{
    repetition,
    runner::{self, Plan, Shared},
    spins,
};
use detcd_history::{Answer, Body, Event, Maintenance, NodeNumber, OpId, Outcome, Phase, RaftStatus, Request};
use detcd_node::runtime::host::Net;
use detcd_oracle::checkers::{self, Checkers};
use detcd_programs::PROGRAMS;
use detcd_sim_core::{
    faults::Effect,
    monitor::{recorder::Recorder, target::numbers},
    run::{Run, options::net_params},
    scenario::{Recovers, Scenario, Timing, programs::PROGRAMS_MAX, schedule::Schedule},
    workload::{Channel, Client, Common, End, Mix, SharedKnown, WatchClient, Wire, WorkloadOptions},
};
use detcd_world::{
    addresses::client_ip,
    executor::{self, Pace, SimTime},
    net::SimNet,
    seed::Seed,
};
use parking_lot::Mutex;

pub use self::members::Binary;
use self::{faults::Injector, guests::Guests, members::Members, processes::Processes, sockets::Sockets};

/// The interval at which a member is asked for its Raft role.
const ASK_INTERVAL: Duration = Duration::from_millis(100);
/// The time that a member has to answer the request for its Raft role.
const ASK_TIMEOUT: Duration = Duration::from_secs(1);

/// Lists the features of the scenario that cannot be used with real members.
pub fn lacking(scenario: &Scenario) -> Vec<String> {
    let settings = [
        (scenario.swarm, "a swarm"),
        (!scenario.programs.is_empty(), "programs beside them"),
        (scenario.calls.is_some(), "fixed `calls`"),
        (scenario.cluster.varies_flags, "cluster.vary_flags"),
        (scenario.workload.users > 0, "workload.users"),
        (scenario.bounds.is_exact, "bounds.exact"),
        (scenario.recovers == Recovers::Quorum, "recovers = 'quorum'"),
    ];
    let settings = settings.into_iter().filter(|(is_set, _)| *is_set).map(|(_, what)| what.to_owned());
    let faults = scenario.faults.iter().filter_map(|entry| match entry.timing {
        Timing::When { .. } => Some(format!("`when` in the fault {}", entry.name)),
        _ if entry.fault.effect().is_some_and(Effect::is_for_real_processes) => None,
        _ => Some(format!("the fault {}", entry.fault.kind())),
    });
    settings.chain(faults).collect()
}

/// Runs the plan against real processes. This process must be root in a network namespace of its own. `dir` gets the
/// members' data and logs.
///
/// # Errors
/// Fails if the machines could not be set up.
pub fn run_processes(plan: &Plan, binary: &Binary, dir: &Path) -> io::Result<Run> {
    let sockets = Arc::new(Sockets::start()?);
    let failure = Arc::new(Mutex::new(None));
    let own = failure.clone();
    let binary = binary.clone();
    let dir = dir.to_owned();
    let run = runner::execute(plan, &|_| {}, move |plan, shared| async move {
        let recorder = begin(&shared);
        let result = async {
            let members = Processes::start(&plan.scenario.cluster, binary, dir, recorder.clone())?;
            let _pace = Pace::keep();
            drive(&plan, &shared, &recorder, Arc::new(Mutex::new(members)), sockets).await
        };
        *own.lock() = result.await.err();
    });
    failure.lock().take().map_or(Ok(run), Err)
}

/// Runs the plan with the members as guests. A failing run is repeated to check that it is deterministic.
pub fn run_guests(plan: &Plan, binary: &Binary) -> Run {
    let execute = |plan: &Plan| {
        let binary = binary.clone();
        runner::execute(plan, &|_| {}, move |plan, shared| async move { drive_guests(&plan, &shared, &binary).await })
    };
    let mut run = spins::until_known(plan, execute);
    repetition::confirm(&mut run, plan, execute);
    run
}

async fn drive_guests(plan: &Plan, shared: &Mutex<Shared>, binary: &Binary) {
    let Plan { scenario, seed, .. } = plan;
    let recorder = begin(shared);
    let params = net_params(&scenario.network);
    let net = SimNet::new(SimTime::current(), params, Seed(*seed).child("net", 0), Arc::new(recorder.clone()));
    let (programs, _cleanup) = runner::programs(plan, &net, runner::store_log(plan, &recorder));
    let clients = net.host(client_ip(PROGRAMS_MAX));
    let members = Arc::new(Mutex::new(Guests::start(&scenario.cluster, binary, &programs, net)));
    let run =
        async { drive(plan, shared, &recorder, members, clients).await.expect("nothing fails that is done to guests") };
    runner::judge_programs(&programs, run, shared).await;
    // Keep only the check of how the programs themselves behaved. The other checks depend on lines that programs print,
    // and members print no such lines.
    shared.lock().checks.retain(|(name, _)| *name == PROGRAMS);
}

fn begin(shared: &Mutex<Shared>) -> Recorder {
    let recorder = Recorder::new(SimTime::current(), Checkers::new(checkers::of_clients()), None);
    shared.lock().recorder = Some(recorder.clone());
    recorder.record(Event::Phase(Phase::Safety));
    recorder
}

async fn drive(
    plan: &Plan,
    shared: &Mutex<Shared>,
    recorder: &Recorder,
    machines: Arc<Mutex<dyn Members>>,
    net: Arc<dyn Net>,
) -> io::Result<()> {
    let time = SimTime::current();
    let scenario = &plan.scenario;
    let seed = Seed(plan.seed);
    for node in numbers(scenario.cluster.nodes) {
        executor::spawn(follow_role(node, net.clone(), machines.clone(), recorder.clone()));
    }
    let end = End::default();
    let options = visible_calls(&scenario.workload);
    let nodes = scenario.cluster.nodes;
    let common = Common { options, nodes, recorder: recorder.clone(), known: SharedKnown::default(), bug: None, seed };
    for number in 0..common.options.watchers {
        executor::spawn(WatchClient::new(number, net.clone(), &common).run());
    }
    for number in 0..common.options.clients {
        executor::spawn(Client::new(number, net.clone(), &common).run(end.clone()));
    }
    let stats = shared.lock().faults.clone();
    let injector = Injector {
        machines: machines.clone(),
        recorder: recorder.clone(),
        stats,
        on: Mutex::new(BTreeMap::new()),
        nodes,
    };
    let faults_end = Duration::from_millis(scenario.run_ms);
    injector.inject_all(&Schedule::new(scenario, seed), faults_end).await?;
    time.sleep_until(faults_end).await;
    recorder.record(Event::Phase(Phase::Recovery));
    let recovery_ends = time.now() + Duration::from_millis(scenario.recovery_phase_ms);
    end.set(recovery_ends);
    time.sleep_until(recovery_ends + Duration::from_millis(scenario.workload.timeout_ms)).await;
    recorder.record(Event::Phase(Phase::Over));
    recorder.close();
    shared.lock().exits = machines.lock().end();
    Ok(())
}

/// Removes two kinds of calls from the workload: calls that etcd lacks, and calls that make members write by
/// themselves, as when a lease expires. No checker would see those writes.
fn visible_calls(options: &WorkloadOptions) -> WorkloadOptions {
    let mix = Mix { lease: 0, contest: 0, maintenance: 0, alarm: 0, rare: 0, ..options.mix };
    WorkloadOptions { mix: Mix { put: mix.put.max(1), ..mix }, range_stream_percent: 0, ..options.clone() }
}

/// Polls a member's Raft role and records each change. The roles are shown in the HTML report, and are used to choose
/// the targets of faults.
async fn follow_role(node: NodeNumber, net: Arc<dyn Net>, machines: Arc<Mutex<dyn Members>>, recorder: Recorder) {
    let mut known = None;
    loop {
        executor::sleep(ASK_INTERVAL).await;
        machines.lock().notice_exit(node);
        recorder.show_time();
        let ask = async {
            let channel = Channel::connect(&*net, node).await.ok()?;
            let wire = Wire { channel, origin: Channel::origin(node), op: OpId(0), requires_leader: false };
            match wire.call(&Request::Maintenance(Maintenance::Status)).await {
                Outcome::Ok(Answer {
                    member,
                    body: Body::Status { raft: RaftStatus { term, leader, .. }, .. },
                    ..
                }) => {
                    let role = if leader == Some(member) { Role::Leader } else { Role::Follower };
                    Some(NodeEvent::RoleChanged { role, term: Term(term), leader: Some(MemberId(leader.unwrap_or(0))) })
                }
                _ => None,
            }
        };
        let event = executor::timeout(ASK_TIMEOUT, ask).await.flatten();
        if std::mem::replace(&mut known, event.clone()) != event {
            event.into_iter().for_each(|event| recorder.record(Event::Node { node, event }));
        }
    }
}
