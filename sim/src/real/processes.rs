//! The members as processes, each in a network namespace with the address of its simulated machine. The namespace of
//! this process routes between them, and drops the packets of links that are cut.
use std::{
    env, fs, io,
    os::unix::process::{CommandExt, ExitStatusExt},
    path::{Path, PathBuf},
    process::{Command, ExitStatus, Stdio},
};

use detcd_history::{Event, ExitKind, NodeNumber};
use detcd_launcher::{Flags, Log, Process};
use detcd_sim_core::{
    monitor::{recorder::Recorder, target::numbers},
    scenario::Cluster,
};
use detcd_world::addresses::node_ip;

use super::members::{Binary, Members, PowerLoss, flags, started};

const ROUTER: &str = "10.0.0.254";

pub struct Processes {
    binary: Binary,
    all: Vec<Machine>,
    recorder: Recorder,
    /// The members that ended by themselves although no fault explains it, each with the line of its log that best
    /// explains why.
    exits: Vec<(NodeNumber, String)>,
}

struct Machine {
    /// A process that keeps the network namespace alive while no member runs.
    holder: Process,
    flags: Flags,
    log: Log,
    process: Option<Process>,
    excuse: Excuse,
}

/// The fault, if any, that allows a process to exit by itself.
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

/// Returns a command without the caller's environment variables, because those variables could point a member at a
/// different data directory.
fn child(program: &str) -> Command {
    let mut command = Command::new(program);
    let is_passed_on = |name: &str| ["PATH", "TMPDIR"].contains(&name);
    command.env_clear().envs(env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_passed_on)));
    // SAFETY: the call is safe between fork and exec. With SIGXFSZ ignored, a write beyond the file size limit returns
    // an error.
    unsafe {
        command.stdin(Stdio::null()).pre_exec(|| {
            libc::signal(libc::SIGXFSZ, libc::SIG_IGN);
            Ok(())
        })
    };
    command
}

fn shell(script: &str) -> io::Result<()> {
    let output = Command::new("sh").args(["-ec", script]).output()?;
    let error = || io::Error::other(format!("`{script}` failed: {}", String::from_utf8_lossy(&output.stderr).trim()));
    if output.status.success() { Ok(()) } else { Err(error()) }
}

impl Machine {
    fn connect(node: NodeNumber, cluster: &Cluster, binary: &Binary, dir: &Path) -> io::Result<Machine> {
        let mut command = child("sleep");
        // SAFETY: the call is safe between fork and exec.
        unsafe {
            command.pre_exec(|| {
                if libc::unshare(libc::CLONE_NEWNET) == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
            })
        };
        command.arg("infinity");
        let holder = Process::spawn_group(command)?;
        let (id, ip) = (holder.id(), node_ip(node.0));
        shell(&format!(
            "ip link add name {node} type veth peer name eth0 netns {id}; ip address add {ROUTER} peer {ip} dev {node}; \
             ip link set dev {node} up; nsenter --target {id} --net sh -ec 'ip link set dev lo up; \
             ip address add {ip} peer {ROUTER} dev eth0; ip link set dev eth0 up; ip route add default via {ROUTER}'"
        ))?;
        let log = Log::new(dir.join(format!("{node}.log")));
        Ok(Machine { holder, flags: flags(node, cluster, binary, dir), log, process: None, excuse: Excuse::None })
    }
}

impl Processes {
    pub fn start(cluster: &Cluster, binary: Binary, dir: PathBuf, recorder: Recorder) -> io::Result<Processes> {
        // The host's own routes and rules must never be changed. A new namespace can be recognised because it has no
        // address.
        shell(
            "found=$(ip -oneline address); test -z \"$found\" || { echo the network is not a new one >&2; exit 1; }",
        )?;
        fs::write("/proc/sys/net/ipv4/ip_forward", "1")?;
        let nodes = numbers(cluster.nodes);
        let all =
            nodes.iter().map(|node| Machine::connect(*node, cluster, &binary, &dir)).collect::<io::Result<_>>()?;
        let mut machines = Processes { binary, all, recorder, exits: Vec::new() };
        nodes.into_iter().try_for_each(|node| machines.start_member(node))?;
        Ok(machines)
    }

    fn signal(&mut self, node: NodeNumber, signal: i32) {
        self.all[node.0 - 1].process.iter_mut().for_each(|process| process.signal(signal));
    }
}

impl Members for Processes {
    fn start_member(&mut self, node: NodeNumber) -> io::Result<()> {
        self.notice_exit(node);
        self.all[node.0 - 1].excuse = Excuse::None;
        if self.runs(node) {
            return Ok(());
        }
        let machine = &mut self.all[node.0 - 1];
        let mut command = child("nsenter");
        command.args(["--target", &machine.holder.id().to_string(), "--net"]);
        command.arg(&self.binary.path).args(machine.flags.args());
        machine.log.capture(&mut command)?;
        machine.process = Some(Process::spawn_group(command)?);
        self.recorder.record(started(node));
        Ok(())
    }

    fn runs(&self, node: NodeNumber) -> bool {
        self.all[node.0 - 1].process.is_some()
    }

    /// Kills the process. A power loss is treated as a plain kill, so the machine stays on.
    fn kill(&mut self, node: NodeNumber, _: Option<PowerLoss>) {
        self.notice_exit(node);
        let Some(mut process) = self.all[node.0 - 1].process.take() else { return };
        self.recorder.record(Event::Killed { node, power_loss: false });
        process.kill9();
    }

    fn ask_to_stop(&mut self, node: NodeNumber) {
        if let excuse @ Excuse::None = &mut self.all[node.0 - 1].excuse {
            *excuse = Excuse::Sigterm;
        }
        self.signal(node, libc::SIGTERM);
    }

    fn set_paused(&mut self, node: NodeNumber, is_paused: bool) {
        self.signal(node, if is_paused { libc::SIGSTOP } else { libc::SIGCONT });
    }

    fn fail_writes(&mut self, node: NodeNumber) -> io::Result<()> {
        let machine = &mut self.all[node.0 - 1];
        machine.excuse = Excuse::FailedWrites;
        machine.process.as_ref().map_or(Ok(()), |process| shell(&format!("prlimit --pid {} --fsize=0", process.id())))
    }

    fn cut(&mut self, links: &[(NodeNumber, NodeNumber)], is_cut: bool) -> io::Result<()> {
        let verb = if is_cut { "add" } else { "delete" };
        let rule = |(from, to): &(NodeNumber, NodeNumber)| {
            format!("ip rule {verb} from {} to {} blackhole;", node_ip(from.0), node_ip(to.0))
        };
        shell(&links.iter().map(rule).collect::<String>())
    }

    fn notice_exit(&mut self, node: NodeNumber) {
        let machine = &mut self.all[node.0 - 1];
        let Some(status) = machine.process.as_mut().and_then(Process::ended) else { return };
        machine.process = None;
        self.recorder.record(Event::Exited { node, kind: ExitKind::Other });
        if !machine.excuse.covers(status) {
            let words = machine.log.last_words().unwrap_or_default();
            self.exits.push((node, format!("{status}: {words:.300}; see {}", machine.log.path().display())));
        }
    }

    fn end(&mut self) -> Vec<(NodeNumber, String)> {
        for process in self.all.iter_mut().flat_map(|machine| machine.process.iter_mut().chain([&mut machine.holder])) {
            process.kill9();
        }
        std::mem::take(&mut self.exits)
    }
}
