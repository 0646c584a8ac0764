//! Keeps the cluster version at the highest version that all members support. Operators' tools and etcd members read
//! it. etcd's counterpart is `server/etcdserver/version/monitor.go`.
//!
//! Only the leader changes the version. A new cluster begins with the version of its first leader, and data that was
//! taken over from etcd keeps the version that it had. During a downgrade, the target version of the downgrade is used.
use std::time::Duration;

use detcd_core::{
    state_machine::{command::Command, version::MinorVersion},
    types::TraceId,
};

use crate::{
    config::CLUSTER_VERSION,
    peers::calls::version::{DOWNGRADE_PATH, VERSION_PATH, ask_others, parse},
    runtime::host::Host,
    shared::{inbox::Handle, status::Overview},
};

/// The interval between two checks of the members' versions, as in etcd.
const CHECK_INTERVAL: Duration = Duration::from_secs(4);

pub async fn keep_up_to_date(host: Host, handle: Handle) {
    let own: MinorVersion = CLUSTER_VERSION.parse().expect("our own version is valid");
    loop {
        host.clock.sleep(CHECK_INTERVAL).await;
        if handle.status().leader != Some(handle.member) {
            continue;
        }
        let present = handle.cluster_version().and_then(|version| version.parse().ok());
        let wanted = match handle.downgrade_target() {
            Some(target) => Some(target),
            None if present == Some(own) => continue,
            None => lowest_version(&host, &handle, own).await,
        };
        if let (Some(present), Some(wanted)) = (present, wanted)
            && present != wanted
        {
            tracing::info!(target: "node", %present, new = %wanted, "changing the cluster version to what all members can do");
            let command = Command::ClusterVersion { version: wanted.to_string() };
            // If the proposal fails, the next check repeats it.
            let _ = handle.propose(command, TraceId(0)).await;
        }
    }
}

/// Returns the lowest version of all members. Returns `None` if one of them does not answer.
async fn lowest_version(host: &Host, handle: &Handle, own: MinorVersion) -> Option<MinorVersion> {
    let answers = ask_others(host, handle, VERSION_PATH).await?;
    let versions: Option<Vec<_>> = answers.iter().map(parse).collect();
    Some(versions?.into_iter().fold(own, MinorVersion::min))
}

/// Returns whether every member can apply entries about downgrades. A member that cannot apply such an entry would stop
/// on it, and would stop again after each restart.
pub async fn all_know_downgrades(host: &Host, overview: &Overview) -> bool {
    ask_others(host, overview, DOWNGRADE_PATH).await.is_some()
}
