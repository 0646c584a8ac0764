//! What both drills do with a member on an isolated machine: disturb its start, and ask what it serves.
use std::{collections::BTreeMap, net::IpAddr, time::Duration};

use detcd_core::{event::NodeEvent, limits::Limits};
use detcd_node::{config::Config, runtime::host::Net};

use super::damage;
use crate::{
    describe,
    history::{Body, Keys, OpId, Outcome, Range, Request},
    workload::{Channel, Wire},
    world::{
        disk::{FaultSpan, IoKind, Paths},
        executor,
        isolated::{IsolatedMachine, Progress},
        seed::Draw,
    },
};

/// A member that neither serves nor ends in this time never will.
pub const PATIENCE: Duration = Duration::from_secs(3);
/// A member that stops waits for open requests, at most as long as these may take.
const STOP_TIME_MAX: Duration = Duration::from_secs(10);
/// About as long as a start and a stop take together, without the heartbeat interval before the first election.
const START_AND_STOP: Duration = Duration::from_millis(15);
const IO: [(IoKind, u64); 4] = [(IoKind::Read, 20), (IoKind::Write, 20), (IoKind::Sync, 30), (IoKind::Entry, 50)];

/// Elections are quick, so that a drill takes little time.
pub fn config(name: &str, ip: IpAddr, peer_url: &str) -> Config {
    let client_urls = vec![format!("http://{ip}:2379")];
    Config {
        listen_client_urls: client_urls.clone(),
        advertise_client_urls: client_urls,
        listen_peer_urls: vec![peer_url.to_owned()],
        advertise_peer_urls: vec![peer_url.to_owned()],
        heartbeat_ms: 10,
        election_ms: 50,
        segment_bytes: 16 << 10,
        limits: Limits { directory_conflict_ms: 200, join_timeout_ms: 600, ..Limits::DEFAULT },
        ..Config::new(name, "/data")
    }
}

/// Starts the member and stops it. At some point the machine loses power, or one operation of its disk fails. The disk may
/// be full, too. Returns what happened.
pub async fn disturb(machine: &mut IsolatedMachine, config: &Config, draw: &mut Draw) -> String {
    if draw.chance(40) {
        let after = Duration::from_micros(draw.below(usual_time(config).as_micros() as u64));
        executor::timeout(after, start_and_stop(machine, config)).await;
        machine.power_off();
        return format!("a power loss {after:?} after the start");
    }
    let (io, most) = draw.one_of(&IO);
    // Few operations come before the first checkpoint, and they differ most.
    let earlier = draw.below(most).min(draw.below(most));
    let is_full = draw.chance(20);
    if is_full {
        // With some room an empty file still fits, and the log is repaired in place.
        machine.disk().limit_capacity(machine.disk().used() + draw.one_of(&[0, config.segment_bytes / 2]));
    }
    machine.disk().fail_io(io, FaultSpan::OneAfter(earlier), Paths::all());
    start_and_stop(machine, config).await;
    machine.disk().remove_faults();
    if draw.chance(50) {
        machine.power_off();
    }
    let disk = if is_full { "a full disk" } else { "the disk" };
    format!("an error of {disk} in operation {} of the kind {io:?}", earlier + 1)
}

fn usual_time(config: &Config) -> Duration {
    START_AND_STOP + Duration::from_millis(config.heartbeat_ms)
}

/// A member without a quorum is stopped before it serves.
async fn start_and_stop(machine: &mut IsolatedMachine, config: &Config) {
    machine.start(config);
    machine.wait(usual_time(config), |progress| progress.serves).await;
    stop(machine).await;
}

pub async fn stop(machine: &mut IsolatedMachine) {
    machine.ask_to_stop();
    let has_ended = machine.wait(STOP_TIME_MAX, |_| false).await.end.is_some();
    assert!(has_ended, "the member of a drill does not end within {STOP_TIME_MAX:?} after it was asked to stop");
}

/// Returns the event [`NodeEvent::Recovered`], or why there is none.
pub async fn wait_until_recovered(machine: &IsolatedMachine) -> Result<NodeEvent, String> {
    match machine.wait(PATIENCE, |progress| progress.recovered.is_some()).await {
        Progress { recovered: Some(recovered), .. } => Ok(recovered),
        Progress { end: Some(Err(error)), .. } => Err(format!("refuses: {error}")),
        _ => Err(format!("neither starts nor ends within {PATIENCE:?}")),
    }
}

/// The outcome of a start, with a remark if the member says that nothing was changed, and that is not true.
pub async fn with_changes(machine: &IsolatedMachine, fingerprint_before: u64, outcome: String) -> String {
    if outcome.contains("nothing was changed") && damage::fingerprint(machine.disk()).await != fingerprint_before {
        return format!("changes files, and {outcome}");
    }
    outcome
}

/// The error says why the member does not serve.
pub async fn wait_until_serving(machine: &IsolatedMachine) -> Result<(), String> {
    match machine.wait(PATIENCE, |progress| progress.serves).await {
        Progress { end: Some(Err(error)), .. } => Err(format!("refuses: {error}")),
        Progress { serves: true, .. } => Ok(()),
        _ => Err(format!("neither serves nor ends within {PATIENCE:?}")),
    }
}

/// Waits until the member serves, and returns all its keys with their values.
pub async fn served_keys(
    machine: &IsolatedMachine,
    client: &dyn Net,
    config: &Config,
) -> Result<BTreeMap<String, String>, String> {
    wait_until_serving(machine).await?;
    match ask(client, config, Request::Range(Range::new(Keys::all()))).await? {
        Body::Range { kvs, .. } => Ok(kvs.iter().map(|kv| (kv.key.to_string(), kv.value.to_string())).collect()),
        other => Err(describe::body(&other)),
    }
}

pub async fn ask(client: &dyn Net, config: &Config, request: Request) -> Result<Body, String> {
    let url = &config.listen_client_urls[0];
    let call = async {
        let channel = Channel::connect_to(client, url).await?;
        let origin = url.parse().expect("a URL");
        match (Wire { channel, origin, op: OpId(0), requires_leader: false }).call(&request).await {
            Outcome::Ok(answer) => Ok(answer.body),
            Outcome::Failed(error) | Outcome::Unknown(error) => Err(error),
        }
    };
    let answer = executor::timeout(PATIENCE, Box::pin(call)).await.unwrap_or_else(|| Err("no answer".to_owned()));
    answer.map_err(|error| format!("fails a call: {error}"))
}
