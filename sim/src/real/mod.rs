//! Runs a scenario against real processes of any program that has etcd's flags, in real time.
//!
//! The clients, the schedule of faults, the history and the page are those of simulated runs. A seed gives the same plan, but not the
//! same run. Only the checkers that need nothing but the clients' calls can judge.
//!
//! - `machines.rs` has the processes and their network namespaces.
//! - `sockets.rs` connects the clients to them.
//! - `faults.rs` injects the faults.
//!
//! Uses no other part of this crate.
mod faults;
mod machines;
mod sockets;

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use detcd_core::{
    event::{NodeEvent, Role},
    types::{MemberId, Term},
};
use detcd_node::runtime::host::Net;
use detcd_sim_core::{
    checkers,
    checkers::Checkers,
    engine::{
        runner,
        runner::{Plan, Run, Shared},
    },
    faults::Effect,
    history::{Answer, Body, Event, Maintenance, NodeNumber, OpId, Outcome, Phase, RaftStatus, Request},
    monitor::{recorder::Recorder, target::numbers},
    scenario::{Recovers, Scenario, Timing, schedule::Schedule},
    workload::{Channel, Client, Common, End, Mix, SharedKnown, WatchClient, Wire, WorkloadOptions},
    world::{
        executor,
        executor::{Pace, SimTime},
        seed::Seed,
    },
};
use parking_lot::Mutex;

use self::{faults::Injector, machines::Machines, sockets::Sockets};

/// The time between two questions to a member about its role, and how long it has for the answer.
const ASK_INTERVAL: Duration = Duration::from_millis(100);
const ASK_TIMEOUT: Duration = Duration::from_secs(1);

/// What the scenario needs and real processes do not have.
pub fn lacking(scenario: &Scenario) -> Vec<String> {
    let settings = [
        (scenario.swarm, "a swarm"),
        (scenario.calls.is_some(), "calls"),
        (scenario.workload.users > 0, "workload.users"),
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

/// This process must be in a network namespace of its own, and root there. `dir` gets the members' data and logs.
///
/// # Errors
/// The machines could not be set up.
pub fn run(plan: &Plan, binary: &Path, dir: &Path) -> io::Result<Run> {
    let (sockets, failure) = (Arc::new(Sockets::start()?), Arc::new(Mutex::new(None)));
    let (paths, own) = ((binary.to_owned(), dir.to_owned()), failure.clone());
    let run = runner::execute(plan, &|_| {}, move |plan, shared| async move {
        let result = drive(plan, shared, paths, sockets).await;
        *own.lock() = result.err();
    });
    failure.lock().take().map_or(Ok(run), Err)
}

async fn drive(plan: Plan, shared: Arc<Mutex<Shared>>, paths: (PathBuf, PathBuf), net: Arc<dyn Net>) -> io::Result<()> {
    let (time, scenario, seed) = (SimTime::current(), plan.scenario, Seed(plan.seed));
    let recorder = Recorder::new(time.clone(), Checkers::new(checkers::of_clients()), None);
    shared.lock().recorder = Some(recorder.clone());
    recorder.record(Event::Phase(Phase::Safety));
    let machines = Arc::new(Mutex::new(Machines::start(&scenario.cluster, paths.0, paths.1, recorder.clone())?));
    let _pace = Pace::keep();
    for node in numbers(scenario.cluster.nodes) {
        executor::spawn(follow_role(node, net.clone(), machines.clone(), recorder.clone()));
    }
    let (end, options) = (End::default(), visible_calls(&scenario.workload));
    let (nodes, known) = (scenario.cluster.nodes, SharedKnown::default());
    let common = Common { options, nodes, recorder: recorder.clone(), known, bug: None, seed };
    (0..common.options.watchers)
        .for_each(|number| drop(executor::spawn(WatchClient::new(number, net.clone(), &common).run())));
    (0..common.options.clients)
        .for_each(|number| drop(executor::spawn(Client::new(number, net.clone(), &common).run(end.clone()))));
    let stats = shared.lock().faults.clone();
    let injector = Injector {
        machines: machines.clone(),
        recorder: recorder.clone(),
        stats,
        on: Mutex::new(BTreeMap::new()),
        nodes,
    };
    let faults_end = Duration::from_millis(scenario.run_ms);
    injector.inject_all(&Schedule::new(&scenario, seed), faults_end).await?;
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

/// Without the calls after which members write by themselves, because no checker would see that, and without those that etcd lacks.
fn visible_calls(options: &WorkloadOptions) -> WorkloadOptions {
    let mix = Mix { lease: 0, contest: 0, maintenance: 0, alarm: 0, rare: 0, ..options.mix };
    WorkloadOptions { mix: Mix { put: mix.put.max(1), ..mix }, range_stream_percent: 0, ..options.clone() }
}

/// Records the role of a member whenever it has changed, for the page and for the choice of targets.
async fn follow_role(node: NodeNumber, net: Arc<dyn Net>, machines: Arc<Mutex<Machines>>, recorder: Recorder) {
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
                    Some(NodeEvent::RoleChanged { role, term: Term(term), leader: MemberId(leader.unwrap_or(0)) })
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
