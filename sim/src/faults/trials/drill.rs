//! What both drills do with a member on an isolated machine: disturb its start, and ask what it serves.
use std::{net::IpAddr, time::Duration};

use detcd_core::limits::Limits;
use detcd_node::{config::Config, host::Net};

use crate::{
    executor,
    history::{Body, OpId, Outcome, Request},
    seed::Draw,
    workload::{Channel, Wire},
    world::{
        disk::{FaultSpan, IoKind, Paths},
        isolated::{IsolatedMachine, Progress},
    },
};

/// A member that neither serves nor ends in this time never will.
pub const PATIENCE: Duration = Duration::from_secs(3);
/// About as long as a start and a stop take together.
const START_AND_STOP_US: u64 = 25_000;
const IO: [(IoKind, u64); 4] = [(IoKind::Read, 20), (IoKind::Write, 20), (IoKind::Sync, 30), (IoKind::Entry, 50)];

/// Elections are quick, so that no lease ends before the member was asked.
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
        limits: Limits { directory_conflict_ms: 200, ..Limits::DEFAULT },
        ..Config::new(name, "/data")
    }
}

/// Starts the member and stops it. At some point the machine loses power, or one operation of its disk fails. The disk may
/// be full, too. Returns what happened.
pub async fn disturb(machine: &mut IsolatedMachine, config: &Config, draw: &mut Draw) -> String {
    if draw.chance(40) {
        let after = Duration::from_micros(draw.below(START_AND_STOP_US));
        executor::timeout(after, start_and_stop(machine, config)).await;
        machine.power_off();
        return format!("a power loss {after:?} after the start");
    }
    let (io, most) = draw.one_of(&IO);
    // Few operations come before the first checkpoint, and they differ most.
    let earlier = draw.below(most).min(draw.below(most));
    let is_full = draw.chance(20);
    if is_full {
        machine.disk().limit_capacity(machine.disk().used());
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

/// A member without a quorum is stopped before it serves.
async fn start_and_stop(machine: &mut IsolatedMachine, config: &Config) {
    machine.start(config);
    machine.wait(Duration::from_micros(START_AND_STOP_US), |progress| progress.serves).await;
    machine.ask_to_stop();
    machine.wait(PATIENCE, |_| false).await;
}

/// The error says why the member does not serve.
pub async fn wait_until_serving(machine: &IsolatedMachine) -> Result<(), String> {
    match machine.wait(PATIENCE, |progress| progress.serves).await {
        Progress { end: Some(Err(error)), .. } => Err(format!("refuses: {error}")),
        Progress { serves: true, .. } => Ok(()),
        _ => Err(format!("neither serves nor ends within {PATIENCE:?}")),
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
