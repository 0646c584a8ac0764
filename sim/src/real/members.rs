//! Defines the operations on members, such as starting and killing them, for both real processes and guests.
use std::{
    io,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use detcd_core::state_machine::membership::Member;
use detcd_history::{Event, NodeNumber};
use detcd_launcher::{Address, Addresses, Flags};
use detcd_sim_core::{monitor::target::numbers, scenario::Cluster};
use detcd_world::{
    addresses::{client_url, peer_url},
    seed::Seed,
};

const TOKEN: &str = "real";
/// The approximate size of a log entry. etcd's flags count entries where scenarios count bytes.
const ENTRY_BYTES: u64 = 128;

#[derive(Clone, Copy)]
pub struct PowerLoss {
    /// Whether a part of what was not synced may survive. `seed` then decides which part.
    pub is_torn: bool,
    pub seed: Seed,
}

/// The program that each member runs.
#[derive(Clone)]
pub struct Binary {
    pub path: PathBuf,
    /// What the program prints for `--help`, which tells the flags that its release has.
    help: String,
}

impl Binary {
    pub fn new(path: PathBuf) -> Binary {
        // A wrapper script may ignore its arguments and run on. `timeout` also kills what the script has started.
        let mut command = Command::new("timeout");
        let output = command.args(["--signal=KILL", "5"]).arg(&path).arg("--help").stdin(Stdio::null()).output();
        let help = output.map(|output| [output.stdout, output.stderr].concat()).unwrap_or_default();
        Binary { path, help: String::from_utf8_lossy(&help).into_owned() }
    }

    /// Returns the name that a flag has in this release. Before etcd 3.6, some flags were experimental or missing.
    fn name_of(&self, flag: &str) -> Option<String> {
        let is_listed = |name: &str| self.help.contains(&format!("--{name}"));
        let is_usable = |name: &String| is_listed(name) || !is_listed("snapshot-count");
        [flag.to_owned(), format!("experimental-{flag}")].into_iter().find(is_usable)
    }
}

pub trait Members: Send {
    /// Starts a member, unless it is already running.
    fn start_member(&mut self, node: NodeNumber) -> io::Result<()>;

    fn runs(&self, node: NodeNumber) -> bool;

    /// Kills a member, or cuts its power. Only a guest loses data then.
    fn kill(&mut self, node: NodeNumber, power_loss: Option<PowerLoss>);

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
pub fn flags(node: NodeNumber, cluster: &Cluster, binary: &Binary, dir: &Path) -> Flags {
    let all = Addresses { members: numbers(cluster.nodes).into_iter().map(address).collect() };
    let mut flags = Flags::initial(&address(node), &dir.join(node.to_string()), &all, TOKEN);
    flags.set("heartbeat-interval", cluster.heartbeat_ms);
    flags.set("election-timeout", cluster.election_ms);
    flags.set("snapshot-count", cluster.checkpoint_bytes.div_ceil(ENTRY_BYTES));
    if let Some(name) = binary.name_of("watch-progress-notify-interval") {
        flags.set(&name, format!("{}ms", cluster.watch_progress_ms));
    }
    if let Some(name) = binary.name_of("snapshot-catchup-entries") {
        flags.set(&name, cluster.limits.log_tail_bytes.div_ceil(ENTRY_BYTES));
    }
    flags
}

pub fn started(node: NodeNumber) -> Event {
    Event::Started { node, member: Member::initial(&node.to_string(), vec![peer_url(node)], TOKEN).id.0 }
}
