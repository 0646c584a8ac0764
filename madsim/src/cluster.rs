//! Starts the members of a cluster, each on a madsim node of its own.
use std::net::{IpAddr, SocketAddr};

use detcd_node::{
    config::{AuthConfig, Config, InitialMember},
    error::{ExitReason, Failure},
    runtime::tasks,
};
use madsim::{net::NetSim, runtime::Handle, task::NodeId};

use crate::{disk::MemoryDisk, host};

const CLIENT_PORT: u16 = 2379;
const PEER_PORT: u16 = 2380;
/// A WAL segment has this size, and a member writes a checkpoint after this much WAL. The value is small because the
/// files are in memory.
const LOG_BYTES: u64 = 1 << 20;
/// This is the lowest cost that bcrypt allows.
const BCRYPT_COST: u32 = 4;

/// A `Cluster` describes running members. They keep running when it is dropped.
#[derive(Debug, Clone)]
pub struct Cluster {
    /// The members run on these nodes, in the order of their addresses. madsim can kill, restart, pause and clog them.
    pub nodes: Vec<NodeId>,
    /// The members' client URLs, in the same order as `nodes`.
    pub endpoints: Vec<String>,
}

impl Cluster {
    /// Starts a member at each address. Call this inside a simulation. If a member fails, its task panics.
    pub fn start(ips: &[IpAddr]) -> Cluster {
        assert!(!ips.is_empty(), "a cluster needs at least one address");
        Cluster {
            nodes: ips.iter().map(|&ip| create_node(ip, config(ip, ips))).collect(),
            endpoints: ips.iter().map(|&ip| url(ip, CLIENT_PORT)).collect(),
        }
    }
}

fn create_node(ip: IpAddr, config: Config) -> NodeId {
    // The closure owns the disk, so every restart finds the same files.
    let disk = MemoryDisk::default();
    let handle = Handle::current();
    let node = handle.create_node().name(&config.name).ip(ip);
    node.init(move || run_process(config.clone(), disk.clone())).build().id()
}

/// Runs a member until madsim kills it or sends it Ctrl-C, or until the cluster removes it.
async fn run_process(config: Config, disk: MemoryDisk) {
    tasks::start_with(host::spawn);
    free_ports();
    let name = config.name.clone();
    let host = host::new(&config, disk);
    let stop = Box::pin(async { drop(madsim::signal::ctrl_c().await) });
    match detcd_node::run_with(config, host, stop, Box::new(|replica| Box::new(replica))).await {
        ExitReason::Stopped | ExitReason::Failed(Failure::Removed { .. }) => free_ports(),
        ExitReason::Failed(failure) => panic!("{name} has failed: {failure}"),
        ExitReason::Repair => unreachable!("automatic repairs are off"),
    }
}

/// Frees the ports of the caller's node. madsim does that itself when a node is killed, but not when the process ends
/// by itself or is restarted while it runs.
fn free_ports() {
    NetSim::current().reset_node(madsim::plugin::node());
}

fn config(ip: IpAddr, ips: &[IpAddr]) -> Config {
    let member = |ip| InitialMember { name: format!("detcd-{ip}"), peer_urls: vec![url(ip, PEER_PORT)] };
    let own = member(ip);
    Config {
        listen_client_urls: vec![url(ip, CLIENT_PORT)],
        advertise_client_urls: vec![url(ip, CLIENT_PORT)],
        listen_peer_urls: own.peer_urls.clone(),
        advertise_peer_urls: own.peer_urls,
        initial_cluster: ips.iter().copied().map(member).collect(),
        segment_bytes: LOG_BYTES,
        checkpoint_bytes: LOG_BYTES,
        auth: AuthConfig { bcrypt_cost: BCRYPT_COST, ..AuthConfig::default() },
        ..Config::new(&own.name, "/data")
    }
}

fn url(ip: IpAddr, port: u16) -> String {
    format!("http://{}", SocketAddr::new(ip, port))
}
