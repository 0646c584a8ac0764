//! Runs clusters of real processes on loopback, in a temporary directory.
//!
//! A member is ready when it has logged etcd's line "ready to serve client requests" since its last start and `/health`
//! answers 200. When a test fails, the end of each member's log goes to stderr. With `DETCD_KEEP` set the directory is
//! kept.
use super::{
    binaries::{Kind, ReferenceEtcd, detcd},
    certificates::Certificates,
    files,
    net::http::{self, Site},
    wait,
};
use detcd_launcher::{Address, Addresses, Flags, Log, Process};
use std::{
    env,
    path::{Path, PathBuf},
    process::{Command, ExitStatus},
    sync::Arc,
    thread::{panicking, sleep},
    time::{Duration, Instant},
};
use tempfile::TempDir;

/// A started member must serve within this time, even if the machine is busy with other tests.
pub const READY_BOUND: Duration = Duration::from_secs(30);
/// The timeout for a stop. A stopping leader first transfers its leadership, which may take as long as etcd's request
/// timeout.
pub const STOP_BOUND: Duration = Duration::from_secs(20);
const POLL: Duration = Duration::from_millis(10);
const LOG_TAIL_LINES: usize = 12;

#[derive(Debug)]
pub struct Cluster {
    pub members: Vec<Member>,
    binary: PathBuf,
    certificates: Option<Arc<Certificates>>,
    // Fields are dropped in order, so the processes end before their files are removed.
    dir: TempDir,
}

#[derive(Debug)]
pub struct Member {
    pub address: Address,
    pub data_dir: PathBuf,
    pub log: Log,
    binary: PathBuf,
    flags: Flags,
    env: Vec<(String, String)>,
    /// The client port, with the TLS settings to reach it.
    site: Site,
    process: Option<Process>,
}

impl Cluster {
    /// Starts a cluster of `members` daemons under test, and waits until all of them serve.
    pub fn start(members: usize) -> Cluster {
        Cluster::start_on(&detcd(), &Addresses::reserve(members))
    }

    /// Like [`Self::start`], but with TLS for clients and peers.
    pub fn start_tls(members: usize, certificates: &Arc<Certificates>) -> Cluster {
        let mut cluster = Cluster::prepare_tls(&detcd(), &Addresses::reserve_tls(members), certificates);
        cluster.start_all();
        cluster
    }

    /// Starts a cluster of etcd or of detcd. Two clusters that use the same addresses one after the other get the same
    /// member ids.
    pub fn start_kind(kind: Kind, reference: &ReferenceEtcd, addresses: &Addresses) -> Cluster {
        Cluster::start_on(&reference.server(kind), addresses)
    }

    fn start_on(binary: &Path, addresses: &Addresses) -> Cluster {
        let mut cluster = Cluster::prepare(binary, addresses);
        cluster.start_all();
        cluster
    }

    /// Sets up the members without starting their processes.
    pub fn prepare(binary: &Path, addresses: &Addresses) -> Cluster {
        Cluster::build(binary, addresses, None)
    }

    pub fn prepare_tls(binary: &Path, addresses: &Addresses, certificates: &Arc<Certificates>) -> Cluster {
        Cluster::build(binary, addresses, Some(certificates.clone()))
    }

    fn build(binary: &Path, addresses: &Addresses, certificates: Option<Arc<Certificates>>) -> Cluster {
        let dir = files::temp_dir();
        let mut cluster = Cluster { members: Vec::new(), binary: binary.to_owned(), certificates, dir };
        for address in &addresses.members {
            let flags = |data_dir: &Path| member_flags(address, addresses, data_dir);
            cluster.members.push(cluster.build_member(address, flags));
        }
        cluster
    }

    fn build_member(&self, address: &Address, flags: impl FnOnce(&Path) -> Flags) -> Member {
        let path = |kind: &str| self.dir.path().join(format!("{}.{kind}", address.name));
        let data_dir = path("data");
        let certificates = self.certificates.as_deref();
        let mut flags = flags(&data_dir);
        if let Some(certificates) = certificates {
            certificates.set_member_flags(&mut flags);
        }
        let tls = certificates.map(|certificates| certificates.client_config(Some(&certificates.client)));
        Member {
            address: address.clone(),
            flags,
            env: Vec::new(),
            site: Site { address: address.client, tls },
            data_dir,
            log: Log::new(path("log")),
            binary: self.binary.clone(),
            process: None,
        }
    }

    /// Adds a member, which is not started yet. `joining` are the environment variables that `etcdctl member add`
    /// prints for it.
    pub fn add(&mut self, address: &Address, joining: &[(String, String)]) -> &mut Member {
        let mut member = self.build_member(address, |data_dir| Flags::location(address, data_dir));
        joining.iter().for_each(|(name, value)| member.add_env(name, value));
        self.members.push(member);
        self.members.last_mut().expect("just added")
    }

    /// Starts every member that is down, then waits until all of them serve. It starts all of them before it waits,
    /// because one member cannot serve without a quorum.
    pub fn start_all(&mut self) {
        self.members.iter_mut().for_each(Member::launch);
        self.members.iter_mut().for_each(Member::wait_ready);
    }

    /// Calls [`Member::catch_up`] for every running member.
    pub fn catch_up(&self) {
        self.members.iter().filter(|member| member.runs()).for_each(Member::catch_up);
    }

    pub fn endpoints(&self) -> String {
        self.members.iter().map(|m| m.address.endpoint()).collect::<Vec<_>>().join(",")
    }

    /// Returns the TLS flags that `etcdctl` needs for this cluster.
    pub fn ctl_flags(&self) -> Vec<String> {
        let certificates = self.certificates.as_ref();
        certificates.map_or_else(Vec::new, |certificates| certificates.ctl_flags(Some(&certificates.client)))
    }

    pub fn member(&mut self, number: usize) -> &mut Member {
        &mut self.members[number]
    }

    pub fn named(&mut self, name: &str) -> &mut Member {
        let member = self.members.iter_mut().find(|member| member.address.name == name);
        member.unwrap_or_else(|| panic!("there is no member {name}"))
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if panicking() {
            self.members.iter().for_each(Member::show_log);
        }
        if env::var_os("DETCD_KEEP").is_some() {
            self.dir.disable_cleanup(true);
            eprintln!("kept: {}", self.dir.path().display());
        }
    }
}

impl Member {
    pub fn add_env(&mut self, name: &str, value: &str) {
        self.env.push((name.to_owned(), value.to_owned()));
    }

    pub fn args(&self) -> &[String] {
        self.flags.args()
    }

    /// Sets `--flag=value` and removes the flag's old value.
    pub fn set(&mut self, flag: &str, value: &str) {
        self.flags.set(flag, value);
    }

    /// Sets the binary that the member runs at its next start.
    pub fn set_binary(&mut self, binary: &Path) {
        self.binary = binary.to_owned();
    }

    pub fn site(&self) -> Site {
        self.site.clone()
    }

    /// Returns whether the member was started and has not been stopped since.
    pub fn runs(&self) -> bool {
        self.process.is_some()
    }

    /// Starts the process if it is down, without waiting until it serves.
    pub fn launch(&mut self) {
        if self.process.is_some() {
            return;
        }
        let mut command = Command::new(&self.binary);
        command.args(self.args()).envs(self.env.iter().map(|(name, value)| (name, value)));
        self.log.capture(&mut command).expect("the log opens");
        let process = Process::spawn(command);
        self.process = Some(process.unwrap_or_else(|e| panic!("{} does not start: {e}", self.binary.display())));
    }

    #[track_caller]
    pub fn wait_ready(&mut self) {
        if let Err(why) = self.try_wait_ready(READY_BOUND) {
            self.show_log();
            panic!("{} does not serve: {why}", self.address.name);
        }
    }

    /// Waits until the member serves. The error says what is missing.
    pub fn try_wait_ready(&mut self, bound: Duration) -> Result<(), String> {
        let start = Instant::now();
        loop {
            let missing = match self.process.as_mut().map(Process::ended) {
                None => return Err("it was not started".to_owned()),
                Some(Some(status)) => return Err(format!("it ended: {status}")),
                Some(None) if !self.log_text().contains("ready to serve client requests") => {
                    "it has not logged that it is ready"
                }
                Some(None) if !self.healthy() => "it is not healthy",
                Some(None) => return Ok(()),
            };
            if start.elapsed() > bound {
                return Err(format!("{missing} after {bound:?}"));
            }
            sleep(POLL);
        }
    }

    fn healthy(&self) -> bool {
        http::get(self.site(), "/health").is_ok_and(|response| response.status == 200)
    }

    /// Waits until the member has applied everything that any member has acknowledged. Before that, its status, hashes,
    /// snapshots, alarms in `/health` and serializable reads may be stale.
    #[track_caller]
    pub fn catch_up(&self) {
        wait::until_ok(|| match http::get(self.site(), "/readyz/linearizable_read") {
            Ok(response) if response.status == 200 => Ok(()),
            other => Err(format!("{} answers no linearizable read: {other:?}", self.address.name)),
        });
    }

    /// Waits until the member has logged these words since its latest start.
    #[track_caller]
    pub fn wait_logged(&self, words: &str) {
        wait::until(&format!("{} logs {words:?}", self.address.name), || self.log_text().contains(words));
    }

    /// Returns the member's log since its latest start.
    pub fn log_text(&self) -> String {
        self.log.text()
    }

    pub fn process_id(&mut self) -> u32 {
        self.process.as_mut().expect("a running member").id()
    }

    pub fn kill9(&mut self) {
        self.process.take().expect("a running member").kill9();
    }

    /// Suspends the process, which keeps its locks and ports, until `resume`.
    pub fn pause(&mut self) {
        self.process.as_mut().expect("a running member").pause();
    }

    pub fn resume(&mut self) {
        self.process.as_mut().expect("a paused member").resume();
    }

    pub fn restart(&mut self) {
        self.launch();
        self.wait_ready();
    }

    /// Stops the member with SIGTERM.
    pub fn stop(&mut self) -> ExitStatus {
        self.stop_with(libc::SIGTERM)
    }

    pub fn stop_with(&mut self, signal: i32) -> ExitStatus {
        let mut process = self.process.take().expect("a running member");
        process.signal(signal);
        process.wait(STOP_BOUND).unwrap_or_else(|| panic!("{} ignores signal {signal}", self.address.name))
    }

    /// Waits until the member exits by itself. Returns `None` if it is still running after `bound`.
    pub fn wait_ended(&mut self, bound: Duration) -> Option<ExitStatus> {
        let status = self.process.as_mut().expect("a started member").wait(bound);
        self.process.take_if(|_| status.is_some());
        status
    }

    fn show_log(&self) {
        let text = self.log_text();
        let lines: Vec<_> = text.lines().collect();
        eprintln!("--- last lines of the log of {}", self.address.name);
        lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].iter().for_each(|line| eprintln!("{line}"));
    }
}

/// Returns the flags of an initial member of a cluster.
pub fn member_flags(address: &Address, addresses: &Addresses, data_dir: &Path) -> Flags {
    Flags::initial(address, data_dir, addresses, "detcd-tests")
}
