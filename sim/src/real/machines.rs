//! The members as processes, each in a network namespace with the address of its simulated machine. The namespace of this process routes
//! between them, and drops the packets of links that are cut.
use std::{
    env,
    fs::{self, File},
    io,
    os::unix::process::{CommandExt, ExitStatusExt},
    path::PathBuf,
    process::{Child, Command, ExitStatus, Stdio},
};

use detcd_core::state_machine::membership::Member;
use detcd_sim_core::{
    history::{Event, ExitKind, NodeNumber},
    monitor::{recorder::Recorder, target::numbers},
    scenario::Cluster,
    world::addresses::{client_url, node_ip, peer_url},
};

const ROUTER: &str = "10.0.0.254";
const TOKEN: &str = "real";
/// About the size of an entry. etcd's flags count entries where scenarios count bytes.
const ENTRY_BYTES: u64 = 128;

pub struct Machines {
    binary: PathBuf,
    dir: PathBuf,
    /// Those that all members have.
    flags: Vec<String>,
    all: Vec<Machine>,
    recorder: Recorder,
    /// The members that ended by themselves although no fault explains it, each with its last words.
    exits: Vec<(NodeNumber, String)>,
}

struct Machine {
    /// Keeps the namespace while no member runs.
    holder: Child,
    process: Option<Child>,
    excuse: Excuse,
}

/// Why a process may end.
#[derive(Clone, Copy)]
enum Excuse {
    None,
    Sigterm,
    FailedWrites,
}

impl Excuse {
    fn covers(self, status: ExitStatus) -> bool {
        match self {
            Excuse::None => false,
            Excuse::Sigterm => status.success() || status.signal() == Some(libc::SIGTERM),
            Excuse::FailedWrites => true,
        }
    }
}

/// A child process in a group of its own, which ends with this thread at the latest. The caller's `ETCD_...` would lead it to other data.
fn child(program: &str) -> Command {
    let mut command = Command::new(program);
    let is_passed_on = |name: &str| ["PATH", "TMPDIR"].contains(&name);
    command
        .process_group(0)
        .env_clear()
        .envs(env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_passed_on)));
    // SAFETY: both calls are safe between fork and exec. Without SIGXFSZ, a write beyond the limit on files returns an error.
    unsafe {
        command.stdin(Stdio::null()).pre_exec(|| {
            libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL);
            libc::signal(libc::SIGXFSZ, libc::SIG_IGN);
            Ok(())
        })
    };
    command
}

/// To the whole group, because a member may be started by a script.
fn send_signal(process: &Child, signal: i32) {
    // SAFETY: the process is a child that was not waited for, so the id of its group is still its own.
    unsafe { libc::kill(-(process.id() as i32), signal) };
}

fn shell(script: &str) -> io::Result<()> {
    let output = Command::new("sh").args(["-ec", script]).output()?;
    let error = || io::Error::other(format!("`{script}` failed: {}", String::from_utf8_lossy(&output.stderr).trim()));
    if output.status.success() { Ok(()) } else { Err(error()) }
}

impl Machine {
    fn connect(node: NodeNumber) -> io::Result<Machine> {
        let mut command = child("sleep");
        // SAFETY: the call is safe between fork and exec.
        unsafe {
            command.pre_exec(|| {
                if libc::unshare(libc::CLONE_NEWNET) == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
            })
        };
        let holder = command.arg("infinity").spawn()?;
        let (id, ip) = (holder.id(), node_ip(node.0));
        shell(&format!(
            "ip link add name {node} type veth peer name eth0 netns {id}; ip address add {ROUTER} peer {ip} dev {node}; \
             ip link set dev {node} up; nsenter --target {id} --net sh -ec 'ip link set dev lo up; \
             ip address add {ip} peer {ROUTER} dev eth0; ip link set dev eth0 up; ip route add default via {ROUTER}'"
        ))?;
        Ok(Machine { holder, process: None, excuse: Excuse::None })
    }
}

impl Machines {
    pub fn start(cluster: &Cluster, binary: PathBuf, dir: PathBuf, recorder: Recorder) -> io::Result<Machines> {
        // Routes and rules must never be those of the machine. A new namespace has no address.
        shell(
            "found=$(ip -oneline address); test -z \"$found\" || { echo the network is not a new one >&2; exit 1; }",
        )?;
        fs::write("/proc/sys/net/ipv4/ip_forward", "1")?;
        let nodes = numbers(cluster.nodes);
        let members: Vec<_> = nodes.iter().map(|node| format!("{node}={}", peer_url(*node))).collect();
        let flags = vec![
            format!("--initial-cluster={}", members.join(",")),
            format!("--initial-cluster-token={TOKEN}"),
            format!("--heartbeat-interval={}", cluster.heartbeat_ms),
            format!("--election-timeout={}", cluster.election_ms),
            format!("--watch-progress-notify-interval={}ms", cluster.watch_progress_ms),
            format!("--snapshot-count={}", cluster.checkpoint_bytes.div_ceil(ENTRY_BYTES)),
            format!("--snapshot-catchup-entries={}", cluster.limits.log_tail_bytes.div_ceil(ENTRY_BYTES)),
        ];
        let all = nodes.iter().copied().map(Machine::connect).collect::<io::Result<_>>()?;
        let mut machines = Machines { binary, dir, flags, all, recorder, exits: Vec::new() };
        nodes.into_iter().try_for_each(|node| machines.start_member(node))?;
        Ok(machines)
    }

    fn log(&self, node: NodeNumber) -> PathBuf {
        self.dir.join(format!("{node}.log"))
    }

    /// Does nothing if it runs.
    pub fn start_member(&mut self, node: NodeNumber) -> io::Result<()> {
        self.notice_exit(node);
        self.all[node.0 - 1].excuse = Excuse::None;
        if self.runs(node) {
            return Ok(());
        }
        let log = File::options().create(true).append(true).open(self.log(node))?;
        let mut command = child("nsenter");
        command.args(["--target", &self.all[node.0 - 1].holder.id().to_string(), "--net"]).arg(&self.binary);
        command.args(&self.flags).arg(format!("--name={node}")).arg("--data-dir").arg(self.dir.join(node.to_string()));
        command
            .args(["listen-client-urls", "advertise-client-urls"].map(|flag| format!("--{flag}={}", client_url(node))));
        command.args(
            ["listen-peer-urls", "initial-advertise-peer-urls"].map(|flag| format!("--{flag}={}", peer_url(node))),
        );
        self.all[node.0 - 1].process = Some(command.stdout(log.try_clone()?).stderr(log).spawn()?);
        let member = Member::initial(&node.to_string(), vec![peer_url(node)], TOKEN).id.0;
        self.recorder.record(Event::Started { node, member });
        Ok(())
    }

    pub fn runs(&self, node: NodeNumber) -> bool {
        self.all[node.0 - 1].process.is_some()
    }

    pub fn kill(&mut self, node: NodeNumber) -> io::Result<()> {
        self.notice_exit(node);
        let Some(mut process) = self.all[node.0 - 1].process.take() else { return Ok(()) };
        self.recorder.record(Event::Killed { node, power_loss: false });
        send_signal(&process, libc::SIGKILL);
        process.wait().map(drop)
    }

    pub fn signal(&mut self, node: NodeNumber, signal: i32) {
        let machine = &mut self.all[node.0 - 1];
        if let (libc::SIGTERM, Excuse::None) = (signal, machine.excuse) {
            machine.excuse = Excuse::Sigterm;
        }
        machine.process.iter().for_each(|process| send_signal(process, signal));
    }

    /// From now on each write of the process to a file fails.
    pub fn fail_writes(&mut self, node: NodeNumber) -> io::Result<()> {
        let machine = &mut self.all[node.0 - 1];
        machine.excuse = Excuse::FailedWrites;
        machine.process.as_ref().map_or(Ok(()), |process| shell(&format!("prlimit --pid {} --fsize=0", process.id())))
    }

    pub fn cut(&self, links: &[(NodeNumber, NodeNumber)], is_cut: bool) -> io::Result<()> {
        let verb = if is_cut { "add" } else { "delete" };
        let rule = |(from, to): &(NodeNumber, NodeNumber)| {
            format!("ip rule {verb} from {} to {} blackhole;", node_ip(from.0), node_ip(to.0))
        };
        shell(&links.iter().map(rule).collect::<String>())
    }

    /// Records it if the process has ended by itself.
    pub fn notice_exit(&mut self, node: NodeNumber) {
        let machine = &mut self.all[node.0 - 1];
        let Some(status) = machine.process.as_mut().and_then(|process| process.try_wait().ok()?) else { return };
        machine.process = None;
        self.recorder.record(Event::Exited { node, kind: ExitKind::Other });
        if !machine.excuse.covers(status) {
            let log = String::from_utf8_lossy(&fs::read(self.log(node)).unwrap_or_default()).into_owned();
            let words = log.lines().rfind(|line| line.starts_with("panic")).or(log.lines().last()).unwrap_or_default();
            self.exits.push((node, format!("{status}: {words:.300}; see {}", self.log(node).display())));
        }
    }

    /// Ends all processes. Returns those that had ended by themselves without a reason.
    pub fn end(&mut self) -> Vec<(NodeNumber, String)> {
        for process in self.all.iter_mut().flat_map(|machine| machine.process.iter_mut().chain([&mut machine.holder])) {
            send_signal(process, libc::SIGKILL);
            let _ = process.wait(); // the run is over in any case
        }
        std::mem::take(&mut self.exits)
    }
}
