//! The version that the members of a cluster agree on. An older etcd does not serve a cluster of a newer version.
use super::calls::{maintenance_of, runtime};
use crate::support::{Cluster, cluster::Member, net::http, process, wait};
use detcd_core::state_machine::version::MinorVersion;
use detcd_node::proto::etcdserverpb::{DowngradeRequest, downgrade_request::DowngradeAction};
use std::{path::Path, process::Command};

/// The highest cluster version that detcd serves.
pub const DETCD: MinorVersion = MinorVersion { major: 3, minor: 6 };

/// Returns the version that a binary of etcd prints.
pub fn of_binary(etcd: &Path) -> MinorVersion {
    let mut command = Command::new(etcd);
    command.arg("--version");
    let output = process::run(command, "", wait::BOUND).stdout;
    let version = output.lines().find_map(|line| line.strip_prefix("etcd Version: "));
    let version = version.and_then(|version| version.parse().ok());
    version.unwrap_or_else(|| panic!("{} prints no version: {output}", etcd.display()))
}

/// Returns the version of the cluster, as a member reports it.
fn of_cluster(member: &Member) -> Option<MinorVersion> {
    let body = http::get(member.site(), "/version").ok()?.body;
    let versions: serde_json::Value = serde_json::from_str(&body).expect("JSON");
    versions["etcdcluster"].as_str()?.parse().ok()
}

/// Waits until every member has this cluster version. The leader compares the versions of the members every few
/// seconds.
#[track_caller]
pub fn wait_for(expected: MinorVersion, cluster: &Cluster) {
    for member in &cluster.members {
        wait::until_ok(|| match of_cluster(member) {
            Some(version) if version == expected => Ok(()),
            other => Err(format!("{} has the cluster version {other:?} instead of {expected}", member.address.name)),
        });
    }
}

/// Lowers the version of the cluster, as `etcdctl downgrade enable` does.
pub fn downgrade(to: MinorVersion, cluster: &Cluster) {
    let (action, version) = (DowngradeAction::Enable.into(), format!("{}.{}", to.major, to.minor));
    let request = DowngradeRequest { action, version };
    let response = runtime().block_on(async { maintenance_of(&cluster.members[0]).await.downgrade(request).await });
    response.expect("the downgrade begins");
    wait_for(to, cluster);
}
