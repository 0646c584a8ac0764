//! Finds out whether a cluster leaks anything when its members are replaced for a month.
//!
//! The cluster has three members and few writes. Every five minutes, one member is removed and an empty machine joins
//! in its place. At the end of each simulated day, it counts tasks, files, bytes and log entries.
use std::{fmt, sync::Arc, time::Duration};

use detcd_history::NodeNumber;
use detcd_node::{proto::etcdserverpb as pb, runtime::host::Net};
use detcd_sim_core::{
    injector::{self, Injector, InjectorOptions},
    monitor::{memory, recorder::Recorder},
    run::options::cluster_options,
    scenario::{
        Scenario,
        schedule::{Schedule, Start},
    },
    workload::{Channel, Operator},
};
use detcd_world::{
    addresses::client_ip,
    cluster::Cluster,
    executor::{self, Executor, Process, SimTime},
    preview_check::PreviewCheck,
    seed::Seed,
};

const DAY: Duration = Duration::from_secs(86_400);
const SCENARIO: &str = r#"
claim = "A cluster whose members are replaced for a month needs no more memory and disk than at the beginning."
run_ms = 86_400_000
recovery_phase_ms = 60_000
faults = [{ kind = "replace_member", on = "any", every_ms = 300_000, duration_ms = [100_000, 200_000] }]

[cluster]
nodes = 3
heartbeat_ms = 1_000
election_ms = 10_000
segment_bytes = 65_536
checkpoint_bytes = 65_536
limits.log_tail_bytes = 65_536
"#;
/// The number of writes per simulated day. This gives about a thousand per month.
const WRITES_PER_DAY: u32 = 34;
/// The time that a member has to answer a write before the next member is tried.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// The baseline day: resource usage on the last day is compared with usage on this day. Buffers and log segments have
/// their normal size by then.
const BASE_DAY: usize = 3;
/// The bytes that a member may need for the id of each removed member. This applies to memory and to disk separately.
const REMOVED_ID_BYTES: u64 = 200;

/// The resources that all members together use at the end of a day.
#[derive(Debug, Clone, Copy)]
pub struct Sample {
    day: u64,
    /// The number of members that have been removed so far.
    removed: u64,
    tasks: usize,
    files: usize,
    disk_bytes: u64,
    /// The number of log entries in memory.
    tail: u64,
    /// The memory of the whole simulation without the content of its disks.
    memory_bytes: u64,
}

/// The heading of a table whose rows are samples.
pub const HEADING: &str = " day  removed  tasks  files  disk bytes   tail  memory bytes";

impl fmt::Display for Sample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Sample { day, removed, tasks, files, disk_bytes, tail, memory_bytes } = self;
        write!(f, "{day:>4} {removed:>8} {tasks:>6} {files:>6} {disk_bytes:>11} {tail:>6} {memory_bytes:>13}")
    }
}

/// Simulates this many days, and returns a sample for each. `progress` gets each sample as soon as its day ends.
pub fn run(days: u64, seed: u64, progress: fn(&Sample)) -> Vec<Sample> {
    Executor::new(seed).block_on(simulate(days, Seed(seed), progress))
}

/// Returns an error message if a resource has grown too much between the base day and the last day, or if too few
/// members were removed to tell.
pub fn growth(samples: &[Sample]) -> Option<String> {
    let first = samples[BASE_DAY - 1];
    let last = *samples.last()?;
    let more = last.removed - first.removed;
    if more < (samples.len() - BASE_DAY) as u64 * 100 {
        return Some(format!("only {more} members were removed after day {BASE_DAY}, which proves nothing"));
    }
    let ids = more * REMOVED_ID_BYTES * 3;
    // The bounds have some slack, because a checkpoint or a replacement may be in progress when a day ends.
    let bounds = [
        ("tasks", last.tasks as u64, first.tasks as u64 + 30),
        ("files", last.files as u64, first.files as u64 + 12),
        ("bytes on disk", last.disk_bytes, first.disk_bytes + ids + (1 << 20)),
        ("entries in memory", last.tail, first.tail + 2_000),
        ("bytes in memory", last.memory_bytes, first.memory_bytes + ids + (1 << 20)),
    ];
    let grown = bounds.iter().find(|(_, now, bound)| now > bound)?;
    Some(format!(
        "the cluster grows: {} {} after {} days, expected at most {}",
        grown.0,
        grown.1,
        samples.len(),
        grown.2
    ))
}

async fn simulate(days: u64, seed: Seed, progress: fn(&Sample)) -> Vec<Sample> {
    let time = SimTime::current();
    let scenario = Scenario::parse("churn", SCENARIO).expect("this scenario is valid");
    let recorder = Recorder::without_history(time.clone());
    let cluster = Cluster::start(
        &cluster_options(&scenario),
        seed,
        Arc::new(recorder.clone()),
        Arc::new(|_, replica| Box::new(PreviewCheck::new(replica))),
    );
    executor::spawn(write(cluster.clone()));
    let mut removed = 0;
    let mut samples = Vec::new();
    for day in 1..=days {
        let operators = Process::empty();
        let begin = DAY * (day as u32 - 1);
        let mut schedule = Schedule::new(&scenario, seed.child("day", day));
        for planned in &mut schedule.faults {
            if let Start::At(at) = &mut planned.start {
                *at += begin;
            }
        }
        let election = Duration::from_millis(scenario.cluster.election_ms);
        let options = InjectorOptions {
            calls: None,
            play_trial: |_, _| unreachable!("the scenario has no trials"),
            election,
            initial_members: scenario.cluster.nodes,
            seed: seed.child("nemesis of day", day),
            operator: Operator::new(cluster.net.host(client_ip(0)), &recorder, election),
            clients: Vec::new(),
            guests: Default::default(),
            end: begin + DAY - Duration::from_secs(600),
            expected_outcome: scenario.expect.outcome,
        };
        let replaced = {
            let cluster = cluster.clone();
            let recorder = recorder.clone();
            let time = time.clone();
            let end = options.end;
            operators.spawn(async move {
                let injector = Injector::start(&cluster, &recorder, &schedule, options);
                time.sleep_until(end).await;
                let left = injector.heal().await;
                assert!(
                    left.is_empty(),
                    "at the end of day {day}, members were not replaced completely on these machines: {left:?}"
                );
                injector::fault_stats(&injector.fault_stats).iter().map(|stats| stats.effective).sum::<u64>()
            })
        };
        removed += replaced.await.expect("this machine runs all day");
        operators.kill();
        time.sleep_until(begin + DAY).await;
        let sample = count(day, removed, &cluster, &recorder);
        progress(&sample);
        samples.push(sample);
    }
    recorder.close();
    for number in cluster.numbers() {
        cluster.kill(number, seed.child("end", number.0 as u64));
    }
    time.sleep_until(time.now() + Duration::from_millis(1)).await;
    samples
}

fn count(day: u64, removed: u64, cluster: &Cluster, recorder: &Recorder) -> Sample {
    let disks = || cluster.nodes.iter().map(|node| &node.machine.disk);
    Sample {
        day,
        removed,
        tasks: cluster.numbers().map(|number| cluster.tasks(number)).sum(),
        files: disks().map(|disk| disk.files()).sum(),
        disk_bytes: disks().map(|disk| disk.used()).sum(),
        tail: cluster.numbers().map(|number| recorder.tail(number)).sum(),
        memory_bytes: memory::used() as u64 - disks().map(|disk| disk.memory_bytes()).sum::<u64>(),
    }
}

/// Makes [`WRITES_PER_DAY`] writes a day, each to the first member that accepts it.
async fn write(cluster: Cluster) {
    let net = cluster.net.host(client_ip(1));
    for count in 0u64.. {
        cluster.time.sleep_until(cluster.time.now() + DAY / WRITES_PER_DAY).await;
        for number in cluster.numbers() {
            let write = put(&*net, number, format!("k{}", count % 10), format!("v{count}"));
            if executor::timeout(WRITE_TIMEOUT, write).await.unwrap_or(false) {
                break;
            }
        }
    }
}

/// Returns whether the node acknowledged the write.
async fn put(net: &dyn Net, node: NodeNumber, key: String, value: String) -> bool {
    let Ok(channel) = Channel::connect(net, node).await else { return false };
    let request = pb::PutRequest { key: key.into(), value: value.into(), ..Default::default() };
    pb::kv_client::KvClient::with_origin(channel, Channel::origin(node)).put(request).await.is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(day: u64) -> Sample {
        let removed = day * 280;
        Sample { day, removed, tasks: 90, files: 30, disk_bytes: 1 << 20, tail: 900, memory_bytes: 30 << 20 }
    }

    #[test]
    fn the_scenario_is_valid() {
        let scenario = Scenario::parse("churn", SCENARIO).unwrap();
        assert_eq!((scenario.cluster.nodes, scenario.cluster.limits.log_tail_bytes), (3, 65_536));
    }

    #[test]
    fn growth_of_each_kind_is_reported() {
        let month = || (1..=30).map(sample).collect::<Vec<_>>();
        assert_eq!(growth(&month()), None);
        let after = |change: fn(&mut Sample)| {
            let mut month = month();
            change(month.last_mut().expect("a month has days"));
            growth(&month).expect("it grew")
        };
        assert!(after(|last| last.tasks += 100).contains("tasks"));
        assert!(after(|last| last.files += 100).contains("files"));
        assert!(after(|last| last.disk_bytes += 10 << 20).contains("disk"));
        assert!(after(|last| last.tail += 10_000).contains("entries"));
        assert!(after(|last| last.memory_bytes += 10 << 20).contains("memory"));
        assert!(after(|last| last.removed = 900).contains("proves nothing"));
    }
}
