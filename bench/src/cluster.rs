//! Runs a new cluster of one binary on this machine, with members as child processes on loopback.
//!
//! Dropping a cluster kills its members and removes its directory. The kernel kills the members when this process ends.
use std::{
    fs,
    net::TcpListener,
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    time::{Duration, Instant},
};

use detcd_node::proto::etcdserverpb::{MemberAddRequest, RangeRequest, StatusRequest};
use tempfile::TempDir;

use crate::{
    Failure,
    client::{Connection, Endpoint, auth},
    measure::{os, process::CpuTime},
};

const HEALTHY_WITHIN: Duration = Duration::from_secs(60);
/// A member with much data may need long to start.
const RESTARTED_WITHIN: Duration = Duration::from_secs(600);
const STOPPED_WITHIN: Duration = Duration::from_secs(10);
/// The timeout of one read from a member that may not serve yet.
const PROBE: Duration = Duration::from_secs(2);
/// A member is idle if it uses at most a twentieth of a core during this time.
const IDLE_TIME: Duration = Duration::from_secs(1);
/// After this time a cluster counts as idle in any case.
const IDLE_WITHIN: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(50);

/// Below the ports that Linux uses for outgoing connections. Otherwise a member's connection could take another
/// member's port.
const PORTS: std::ops::Range<u16> = 12_000..32_000;
/// For clients, for peers, and for clients with TLS.
const PORTS_OF_MEMBER: usize = 3;

const CERTIFICATE: &str = "server.crt";
const KEY: &str = "server.key";

pub struct Cluster {
    // Fields are dropped in order, so the processes end before their files are removed.
    members: Vec<Member>,
    dir: TempDir,
    binary: PathBuf,
    environment: Environment,
    /// Of the clients, once authentication is enabled.
    token: Option<http::HeaderValue>,
}

/// Environment variables with settings. Binaries ignore those that they do not know, unlike unknown flags.
type Environment = Vec<(&'static str, String)>;

impl Cluster {
    /// Starts the members in a new directory in `dir`, and returns when each of them serves linearizable reads.
    pub async fn start(binary: &Path, size: usize, dir: &Path, environment: Environment) -> Result<Cluster, Failure> {
        let dir = tempfile::Builder::new().prefix("detcd-bench-").tempdir_in(dir).map_err(|error| {
            Failure::Run(format!("cannot create a directory in {}: {error}; give another --dir", dir.display()))
        })?;
        let all: Vec<_> = free_ports(size * PORTS_OF_MEMBER)?
            .chunks(PORTS_OF_MEMBER)
            .enumerate()
            .map(|(i, ports)| Address::new(i, ports))
            .collect();
        write_certificate(dir.path())?;
        let mut cluster = Cluster { members: Vec::new(), dir, binary: binary.to_owned(), environment, token: None };
        for address in &all {
            cluster.members.push(cluster.run(address, &all, "new")?);
        }
        for member in &mut cluster.members {
            member.wait_until_healthy(HEALTHY_WITHIN).await?;
        }
        Ok(cluster)
    }

    /// Starts the process of a member.
    fn run(&self, address: &Address, all: &[Address], state: &str) -> Result<Member, Failure> {
        let (binary, dir) = (&self.binary, self.dir.path());
        let log = dir.join(format!("{}.log", address.name));
        let failed = |error| Failure::Run(format!("cannot start {}: {error}; give a path that runs", binary.display()));
        let output = fs::File::create(&log).map_err(failed)?;
        let mut command = Command::new(binary);
        command.args(flags(address, all, state, dir)).stdin(Stdio::null());
        command.stdout(output.try_clone().map_err(failed)?).stderr(output);
        // Binaries also read settings from the environment. Only those in `environment` may have an effect.
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("ETCD_")) {
            command.env_remove(name);
        }
        command.envs(self.environment.iter().map(|(name, value)| (name, value)));
        os::die_with_parent(&mut command);
        let process = command.spawn().map_err(failed)?;
        Ok(Member { address: address.clone(), process, log })
    }

    /// Ends the first member's process and starts it again on its data. Returns the time until it ended, and the time
    /// from there until it served again.
    pub async fn restart(&mut self, end: End, environment: Environment) -> Result<(Duration, Duration), Failure> {
        self.check_running()?;
        self.environment = environment;
        let all: Vec<_> = self.members.iter().map(|member| member.address.clone()).collect();
        let begun = Instant::now();
        self.members[0].end(end).await?;
        let ended = Instant::now();
        self.members[0] = self.run(&all[0], &all, "new")?;
        self.members[0].wait_until_healthy(RESTARTED_WITHIN).await?;
        Ok((ended - begun, ended.elapsed()))
    }

    /// Adds a learner, and returns the time until it had applied what the others had applied when it started. Its
    /// process is killed when it is dropped, which blocks the thread for some time. It stays in the membership.
    pub async fn add_learner(&mut self) -> Result<(Duration, Member), Failure> {
        let mut first = Connection::open(&self.members[0].address.client()).await?;
        let address = Address::new(self.members.len(), &free_ports(PORTS_OF_MEMBER)?);
        let failed = |status: tonic::Status| Failure::Run(format!("cannot add a member: {}", status.message()));
        let peer_ur_ls = vec![format!("http://{}", address.peer())];
        let added = MemberAddRequest { peer_ur_ls, is_learner: true };
        first.cluster.member_add(added).await.map_err(failed)?;
        let reached = first.maintenance.status(StatusRequest {}).await.map_err(failed)?.into_inner().raft_applied_index;
        let mut all: Vec<_> = self.members.iter().map(|member| member.address.clone()).collect();
        all.push(address.clone());
        let begun = Instant::now();
        let mut member = self.run(&address, &all, "existing")?;
        loop {
            member.check_running()?;
            let applied = tokio::time::timeout(PROBE, applied(&address.client())).await;
            if matches!(applied, Ok(Ok(index)) if index >= reached) {
                return Ok((begun.elapsed(), member));
            }
            if begun.elapsed() > RESTARTED_WITHIN {
                let within = RESTARTED_WITHIN.as_secs();
                return Err(Failure::Run(format!("{} has not caught up after {within} s", address.name)));
            }
            tokio::time::sleep(POLL).await;
        }
    }

    /// Waits for the end of background work, such as a checkpoint, so that the next measurement does not include it.
    pub async fn wait_until_idle(&self) -> Result<(), Failure> {
        let deadline = Instant::now() + IDLE_WITHIN;
        loop {
            let before = CpuTime::of(&self.pids())?;
            tokio::time::sleep(IDLE_TIME).await;
            let used = CpuTime::of(&self.pids())? - before;
            if used < IDLE_TIME * self.members.len() as u32 / 20 || Instant::now() > deadline {
                return Ok(());
            }
        }
    }

    pub async fn enable_auth(&mut self) -> Result<(), Failure> {
        self.token = Some(auth::enable(&self.members[0].address.client()).await?);
        Ok(())
    }

    pub fn endpoints(&self) -> Vec<Endpoint> {
        self.members.iter().map(|member| member.address.client().with_token(self.token.clone())).collect()
    }

    /// Where the members expect TLS.
    pub fn tls_endpoints(&self) -> Vec<Endpoint> {
        self.members.iter().map(|member| member.address.client_tls()).collect()
    }

    pub fn pids(&self) -> Vec<u32> {
        self.members.iter().map(|member| member.process.id()).collect()
    }

    /// Fails if a member has stopped. The error has the last line of its log.
    pub fn check_running(&mut self) -> Result<(), Failure> {
        self.members.iter_mut().try_for_each(Member::check_running)
    }

    /// Stops the members with SIGTERM, and kills those that do not end in time.
    pub async fn stop(mut self) -> Result<(), Failure> {
        self.check_running()?;
        for member in &self.members {
            os::terminate(member.process.id())
                .map_err(|error| Failure::Run(format!("cannot stop {}: {error}", member.address.name)))?;
        }
        let deadline = Instant::now() + STOPPED_WITHIN;
        while Instant::now() < deadline {
            if self.members.iter_mut().all(|member| member.exit_status().is_some()) {
                break;
            }
            tokio::time::sleep(POLL).await;
        }
        Ok(())
    }
}

/// How a process is ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// With SIGTERM.
    Stop,
    /// With SIGKILL.
    Kill,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Address {
    name: String,
    client_port: u16,
    peer_port: u16,
    tls_port: u16,
}

impl Address {
    fn new(index: usize, ports: &[u16]) -> Address {
        Address { name: format!("m{}", index + 1), client_port: ports[0], peer_port: ports[1], tls_port: ports[2] }
    }

    fn client(&self) -> Endpoint {
        Endpoint::loopback(self.client_port)
    }

    fn client_tls(&self) -> Endpoint {
        Endpoint::loopback(self.tls_port)
    }

    fn peer(&self) -> Endpoint {
        Endpoint::loopback(self.peer_port)
    }
}

pub struct Member {
    address: Address,
    process: Child,
    log: PathBuf,
}

impl Member {
    async fn end(&mut self, how: End) -> Result<(), Failure> {
        let sent = match how {
            End::Stop => os::terminate(self.process.id()),
            End::Kill => self.process.kill(),
        };
        sent.map_err(|error| Failure::Run(format!("cannot end {}: {error}", self.address.name)))?;
        let deadline = Instant::now() + RESTARTED_WITHIN;
        while self.exit_status().is_none() {
            if Instant::now() >= deadline {
                return Err(Failure::Run(format!("{} does not end", self.address.name)));
            }
            tokio::time::sleep(POLL).await;
        }
        Ok(())
    }

    async fn wait_until_healthy(&mut self, within: Duration) -> Result<(), Failure> {
        let deadline = Instant::now() + within;
        let endpoint = self.address.client();
        loop {
            self.check_running()?;
            let failure = match tokio::time::timeout(PROBE, probe(&endpoint)).await {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(failure)) => failure,
                Err(_) => Failure::Run(format!("no answer from {endpoint}")),
            };
            if Instant::now() >= deadline {
                let within = within.as_secs();
                let place = format!("{} is not healthy after {within} s", self.address.name);
                return Err(failure.at(place));
            }
            tokio::time::sleep(POLL).await;
        }
    }

    fn check_running(&mut self) -> Result<(), Failure> {
        let Some(status) = self.exit_status() else { return Ok(()) };
        let log = fs::read_to_string(&self.log).unwrap_or_default();
        let last = log.lines().last().unwrap_or("nothing");
        Err(Failure::Run(format!("{} stopped with {status}; the end of its log: {last}", self.address.name)))
    }

    fn exit_status(&mut self) -> Option<ExitStatus> {
        self.process.try_wait().expect("a child can be waited for")
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        // Both fail only if it has ended and was waited for.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn flags(member: &Address, all: &[Address], state: &str, dir: &Path) -> Vec<String> {
    let (client, peer) = (format!("http://{}", member.client()), format!("http://{}", member.peer()));
    let cluster: Vec<_> = all.iter().map(|member| format!("{}=http://{}", member.name, member.peer())).collect();
    let flags = [
        ("--name", member.name.clone()),
        ("--data-dir", dir.join(&member.name).display().to_string()),
        ("--listen-client-urls", format!("{client},https://{}", member.client_tls())),
        ("--advertise-client-urls", client),
        ("--cert-file", dir.join(CERTIFICATE).display().to_string()),
        ("--key-file", dir.join(KEY).display().to_string()),
        ("--listen-peer-urls", peer.clone()),
        ("--initial-advertise-peer-urls", peer),
        ("--initial-cluster", cluster.join(",")),
        ("--initial-cluster-state", state.into()),
        ("--initial-cluster-token", "detcd-bench".into()),
        ("--log-level", "error".into()),
    ];
    flags.into_iter().flat_map(|(name, value)| [name.to_string(), value]).collect()
}

/// A self-signed certificate for all members.
fn write_certificate(dir: &Path) -> Result<(), Failure> {
    let pair = rcgen::generate_simple_self_signed(["127.0.0.1".to_string()]).expect("a valid name");
    let written = fs::write(dir.join(CERTIFICATE), pair.cert.pem());
    written
        .and_then(|()| fs::write(dir.join(KEY), pair.signing_key.serialize_pem()))
        .map_err(|error| Failure::Run(format!("cannot write a certificate to {}: {error}", dir.display())))
}

/// The index of the last entry that a member has applied.
async fn applied(endpoint: &Endpoint) -> Result<u64, Failure> {
    let mut connection = Connection::open(endpoint).await?;
    let status = connection.maintenance.status(StatusRequest {}).await;
    let status = status.map_err(|status| Failure::Run(format!("{endpoint} answers {}", status.message())))?;
    Ok(status.into_inner().raft_applied_index)
}

/// A linearizable read, which succeeds only if the member is connected to a leader.
async fn probe(endpoint: &Endpoint) -> Result<(), Failure> {
    let mut connection = Connection::open(endpoint).await?;
    let request = RangeRequest { key: "health".into(), ..Default::default() };
    let response = connection.kv.range(request).await;
    response.map(drop).map_err(|status| Failure::Run(format!("{endpoint} answers {}", status.message())))
}

/// Free ports, all different because each stays bound until the last one is found.
fn free_ports(count: usize) -> Result<Vec<u16>, Failure> {
    // Two processes that run at the same time begin at different ports.
    let begin = std::process::id() as usize % PORTS.len();
    let candidates = PORTS.cycle().skip(begin).take(PORTS.len());
    let bound = candidates.filter_map(|port| Some((TcpListener::bind(("127.0.0.1", port)).ok()?, port)));
    let held: Vec<_> = bound.take(count).collect();
    if held.len() < count {
        return Err(Failure::Run(format!("no {count} free ports on 127.0.0.1 in {PORTS:?}; stop other servers")));
    }
    Ok(held.into_iter().map(|(_, port)| port).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_started_with_etcds_flags() {
        let all = [Address::new(0, &[1, 2, 3]), Address::new(1, &[4, 5, 6])];
        let flags = flags(&all[1], &all, "new", Path::new("/data"));
        let lines: Vec<_> = flags.chunks(2).map(|pair| pair.join(" ")).collect();
        insta::assert_snapshot!(lines.join("\n"), @r"
        --name m2
        --data-dir /data/m2
        --listen-client-urls http://127.0.0.1:4,https://127.0.0.1:6
        --advertise-client-urls http://127.0.0.1:4
        --cert-file /data/server.crt
        --key-file /data/server.key
        --listen-peer-urls http://127.0.0.1:5
        --initial-advertise-peer-urls http://127.0.0.1:5
        --initial-cluster m1=http://127.0.0.1:2,m2=http://127.0.0.1:5
        --initial-cluster-state new
        --initial-cluster-token detcd-bench
        --log-level error
        ");
    }

    #[test]
    fn free_ports_are_different() {
        let mut ports = free_ports(20).unwrap();
        assert!(ports.iter().all(|port| PORTS.contains(port)));
        ports.sort();
        ports.dedup();
        assert_eq!(ports.len(), 20);
    }

    #[tokio::test]
    async fn an_error_has_the_log_of_the_member_that_stopped() {
        let dir = tempfile::tempdir().unwrap();
        let failure =
            Cluster::start(Path::new("/bin/false"), 1, dir.path(), Vec::new()).await.err().unwrap().to_string();
        assert_eq!(failure, "m1 stopped with exit status: 1; the end of its log: nothing");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0, "the cluster's directory is removed");
    }
}
