//! Defines the operations on members, such as starting and killing them, for both real processes and guests.
use std::{io, path::Path};

use detcd_core::state_machine::membership::Member;
use detcd_history::{Event, NodeNumber};
use detcd_launcher::{Address, Addresses, Flags};
use detcd_sim_core::{monitor::target::numbers, scenario::Cluster};
use detcd_world::addresses::{client_url, peer_url};

const TOKEN: &str = "real";
/// The approximate size of a log entry. etcd's flags count entries where scenarios count bytes.
const ENTRY_BYTES: u64 = 128;

pub trait Members: Send {
    /// Starts a member, unless it is already running.
    fn start_member(&mut self, node: NodeNumber) -> io::Result<()>;

    fn runs(&self, node: NodeNumber) -> bool;

    /// Kills a member. What it has written stays, even after a `power_loss`.
    fn kill(&mut self, node: NodeNumber, power_loss: bool);

    fn ask_to_stop(&mut self, node: NodeNumber);

    fn set_paused(&mut self, node: NodeNumber, is_paused: bool);

    /// From now on each write of the process to a file fails.
    fn fail_writes(&mut self, node: NodeNumber) -> io::Result<()>;

    fn cut(&mut self, links: &[(NodeNumber, NodeNumber)], is_cut: bool) -> io::Result<()>;

    /// Records the exit of the process, if it has ended by itself.
    fn notice_exit(&mut self, node: NodeNumber);

    /// Ends all processes. Returns the members that had already exited although no fault explains it.
    fn end(&mut self) -> Vec<(NodeNumber, String)>;
}

fn address(node: NodeNumber) -> Address {
    let socket = |url: String| url.trim_start_matches("http://").parse().expect("it has an IP address and a port");
    Address { name: node.to_string(), tls: false, client: socket(client_url(node)), peer: socket(peer_url(node)) }
}

/// Returns the flags of a member whose data is below `dir`.
pub fn flags(node: NodeNumber, cluster: &Cluster, dir: &Path) -> Flags {
    let all = Addresses { members: numbers(cluster.nodes).into_iter().map(address).collect() };
    let mut flags = Flags::initial(&address(node), &dir.join(node.to_string()), &all, TOKEN);
    flags.set("heartbeat-interval", cluster.heartbeat_ms);
    flags.set("election-timeout", cluster.election_ms);
    flags.set("watch-progress-notify-interval", format!("{}ms", cluster.watch_progress_ms));
    flags.set("snapshot-count", cluster.checkpoint_bytes.div_ceil(ENTRY_BYTES));
    flags.set("snapshot-catchup-entries", cluster.limits.log_tail_bytes.div_ceil(ENTRY_BYTES));
    flags
}

pub fn started(node: NodeNumber) -> Event {
    Event::Started { node, member: Member::initial(&node.to_string(), vec![peer_url(node)], TOKEN).id.0 }
}
