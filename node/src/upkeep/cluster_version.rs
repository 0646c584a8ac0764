//! Keeps the cluster version at what all members can do. Operators' tools and members of etcd read it.
//!
//! The leader changes it. A new cluster begins with that of its first leader. Data that was taken over brings the version of its etcd.
//! While an operator has a downgrade going on, its target counts.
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

/// As in etcd.
const CHECK_INTERVAL: Duration = Duration::from_secs(4);

pub async fn keep_up_to_date(host: Host, handle: Handle) {
    let own: MinorVersion = CLUSTER_VERSION.parse().expect("our own version is valid");
    loop {
        host.clock.sleep(CHECK_INTERVAL).await;
        if handle.status().leader != handle.member {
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
            // The next check finds out again.
            let _ = handle.propose(command, TraceId(0)).await;
        }
    }
}

/// The lowest version of all members. `None` if one of them does not answer.
async fn lowest_version(host: &Host, handle: &Handle, own: MinorVersion) -> Option<MinorVersion> {
    let answers = ask_others(host, handle, VERSION_PATH).await?;
    let versions: Option<Vec<_>> = answers.iter().map(parse).collect();
    Some(versions?.into_iter().fold(own, MinorVersion::min))
}

/// Whether every member can apply entries about downgrades. One that cannot would end, also after each restart.
pub async fn all_know_downgrades(host: &Host, overview: &Overview) -> bool {
    ask_others(host, overview, DOWNGRADE_PATH).await.is_some()
}
