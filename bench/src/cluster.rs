//! Runs a new cluster of one binary on this machine, with members as child processes on loopback.
//!
//! Dropping a cluster kills its members and removes its directory. The kernel kills the members when this process ends.
use std::{
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

use detcd_launcher::{Address, Addresses, Flags, Log, Process, try_free_port};
use detcd_node::proto::etcdserverpb::{MemberAddRequest, RangeRequest, StatusRequest};
use tempfile::TempDir;

use crate::{
    Failure,
    client::{Connection, Endpoint, auth},
    measure::process::CpuTime,
};

const HEALTHY_WITHIN: Duration = Duration::from_secs(60);
/// The timeout for a restart. It is long because a member with much data starts slowly.
const RESTARTED_WITHIN: Duration = Duration::from_secs(600);
const STOPPED_WITHIN: Duration = Duration::from_secs(10);
/// The timeout for a read that checks whether a member is ready to serve.
const PROBE: Duration = Duration::from_secs(2);
/// The interval over which CPU use is sampled to detect idleness. A member is idle if it uses at most 5% of a core.
const IDLE_TIME: Duration = Duration::from_secs(1);
/// The longest wait for a cluster to become idle. After that, the benchmark continues anyway.
const IDLE_WITHIN: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(50);

const CERTIFICATE: &str = "server.crt";
const KEY: &str = "server.key";

pub struct Cluster {
    // Fields are dropped in order, so the processes end before their files are removed.
    members: Vec<Member>,
    dir: TempDir,
    binary: PathBuf,
    environment: Environment,
    /// The token that clients send once authentication is enabled.
    token: Option<http::HeaderValue>,
}

/// Settings for the members, as environment variables. A binary ignores an unknown variable, whereas it would reject an
/// unknown flag.
type Environment = Vec<(&'static str, String)>;

impl Cluster {
    /// Starts the members in a new directory in `dir`, and returns when each of them serves linearizable reads.
    pub async fn start(binary: &Path, size: usize, dir: &Path, environment: Environment) -> Result<Cluster, Failure> {
        let dir = tempfile::Builder::new().prefix("detcd-bench-").tempdir_in(dir).map_err(|error| {
            Failure::Run(format!("cannot create a directory in {}: {error}; give another --dir", dir.display()))
        })?;
        let all = Addresses { members: (0..size).map(reserve).collect::<Result<_, _>>()? };
        write_certificate(dir.path())?;
        let mut cluster = Cluster { members: Vec::new(), dir, binary: binary.to_owned(), environment, token: None };
        for address in &all.members {
            cluster.members.push(cluster.run(address, &all, "new")?);
        }
        for member in &mut cluster.members {
            member.wait_until_healthy(HEALTHY_WITHIN).await?;
        }
        Ok(cluster)
    }

    /// Starts the process of a member.
    fn run(&self, address: &Address, all: &Addresses, state: &str) -> Result<Member, Failure> {
        let binary = self.binary.display();
        let failed = |error| Failure::Run(format!("cannot start {binary}: {error}; give a path that runs"));
        let tls = free_port()?;
        let mut command = Command::new(&self.binary);
        command.args(flags(address, tls, all, state, self.dir.path()).args()).envs(self.environment.iter().cloned());
        let mut log = Log::new(self.dir.path().join(format!("{}.log", address.name)));
        log.capture(&mut command).map_err(failed)?;
        let process = Process::spawn(command).map_err(failed)?;
        Ok(Member { address: address.clone(), tls, process, log })
    }

    fn addresses(&self) -> Addresses {
        Addresses { members: self.members.iter().map(|member| member.address.clone()).collect() }
    }

    /// Stops or kills the first member, and restarts it on the same data. Returns how long the old process took to
    /// exit, and how long the new process then took to start serving.
    pub async fn restart(&mut self, end: End, environment: Environment) -> Result<(Duration, Duration), Failure> {
        self.check_running()?;
        self.environment = environment;
        let all = self.addresses();
        let begun = Instant::now();
        self.members[0].end(end).await?;
        let ended = Instant::now();
        self.members[0] = self.run(&all.members[0], &all, "new")?;
        self.members[0].wait_until_healthy(RESTARTED_WITHIN).await?;
        Ok((ended - begun, ended.elapsed()))
    }

    /// Adds a learner. Returns the time that it needed to catch up, and the learner itself. It has caught up once it
    /// reaches the applied index that the cluster had when the learner started.
    ///
    /// Dropping the learner kills its process, which blocks the thread for some time. It does not remove the learner
    /// from the cluster's membership.
    pub async fn add_learner(&mut self) -> Result<(Duration, Member), Failure> {
        let mut first = Connection::open(&self.members[0].endpoint()).await?;
        let address = reserve(self.members.len())?;
        let failed = |status: tonic::Status| Failure::Run(format!("cannot add a member: {}", status.message()));
        let peer_ur_ls = vec![address.peer_url()];
        let added = MemberAddRequest { peer_ur_ls, is_learner: true };
        first.cluster.member_add(added).await.map_err(failed)?;
        self.run_learner(address).await
    }

    /// Kills a learner, awaits `meanwhile`, and then restarts the learner on its data. Like [`Cluster::add_learner`],
    /// returns the catch-up time and the learner.
    pub async fn restart_learner(
        &self,
        mut learner: Member,
        meanwhile: impl Future<Output = Result<(), Failure>>,
    ) -> Result<(Duration, Member), Failure> {
        learner.end(End::Kill).await?;
        meanwhile.await?;
        self.run_learner(learner.address.clone()).await
    }

    async fn run_learner(&self, address: Address) -> Result<(Duration, Member), Failure> {
        let reached = applied(&self.members[0].endpoint()).await?;
        let mut all = self.addresses();
        all.members.push(address.clone());
        let begun = Instant::now();
        let mut member = self.run(&address, &all, "existing")?;
        loop {
            member.check_running()?;
            let applied = tokio::time::timeout(PROBE, applied(&member.endpoint())).await;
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
        self.token = Some(auth::enable(&self.members[0].endpoint()).await?);
        Ok(())
    }

    pub fn endpoints(&self) -> Vec<Endpoint> {
        self.members.iter().map(|member| member.endpoint().with_token(self.token.clone())).collect()
    }

    /// Returns the client endpoints at which the members expect TLS.
    pub fn tls_endpoints(&self) -> Vec<Endpoint> {
        self.members.iter().map(|member| Endpoint::loopback(member.tls.port())).collect()
    }

    /// Returns the parent of the members' data directories. Each data directory is named after its member.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Returns the data directory of the first member.
    pub fn data_dir(&self) -> PathBuf {
        self.dir().join(self.members[0].name())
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
        self.members.iter_mut().for_each(|member| member.process.signal(libc::SIGTERM));
        let deadline = Instant::now() + STOPPED_WITHIN;
        while Instant::now() < deadline {
            if self.members.iter_mut().all(|member| member.process.ended().is_some()) {
                break;
            }
            tokio::time::sleep(POLL).await;
        }
        Ok(())
    }
}

/// The way in which a member's process is ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// The process gets SIGTERM.
    Stop,
    /// The process gets SIGKILL.
    Kill,
}

pub struct Member {
    address: Address,
    /// A second port for clients, with TLS.
    tls: SocketAddr,
    process: Process,
    log: Log,
}

impl Member {
    pub fn name(&self) -> &str {
        &self.address.name
    }

    pub fn pid(&self) -> u32 {
        self.process.id()
    }

    fn endpoint(&self) -> Endpoint {
        Endpoint::loopback(self.address.client.port())
    }

    async fn end(&mut self, how: End) -> Result<(), Failure> {
        self.process.signal(match how {
            End::Stop => libc::SIGTERM,
            End::Kill => libc::SIGKILL,
        });
        let deadline = Instant::now() + RESTARTED_WITHIN;
        while self.process.ended().is_none() {
            if Instant::now() >= deadline {
                return Err(Failure::Run(format!("{} does not end", self.address.name)));
            }
            tokio::time::sleep(POLL).await;
        }
        Ok(())
    }

    async fn wait_until_healthy(&mut self, within: Duration) -> Result<(), Failure> {
        let deadline = Instant::now() + within;
        let endpoint = self.endpoint();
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
        let Some(status) = self.process.ended() else { return Ok(()) };
        let last = self.log.last_words().unwrap_or("nothing".into());
        Err(Failure::Run(format!("{} stopped with {status}; the end of its log: {last}", self.address.name)))
    }
}

fn reserve(index: usize) -> Result<Address, Failure> {
    Ok(Address { name: format!("m{}", index + 1), tls: false, client: free_port()?, peer: free_port()? })
}

fn free_port() -> Result<SocketAddr, Failure> {
    try_free_port().map_err(|error| Failure::Run(error.to_string()))
}

fn flags(member: &Address, tls: SocketAddr, all: &Addresses, state: &str, dir: &Path) -> Flags {
    let mut flags = Flags::initial(member, &dir.join(&member.name), all, "detcd-bench");
    flags.set("initial-cluster-state", state);
    flags.set("listen-client-urls", format!("{},https://{tls}", member.client_url()));
    flags.set("cert-file", dir.join(CERTIFICATE).display());
    flags.set("key-file", dir.join(KEY).display());
    flags.set("log-level", "error");
    flags
}

/// Writes one self-signed certificate that all members use.
fn write_certificate(dir: &Path) -> Result<(), Failure> {
    let pair = rcgen::generate_simple_self_signed(["127.0.0.1".to_string()]).expect("a valid name");
    let written = fs::write(dir.join(CERTIFICATE), pair.cert.pem());
    written
        .and_then(|()| fs::write(dir.join(KEY), pair.signing_key.serialize_pem()))
        .map_err(|error| Failure::Run(format!("cannot write a certificate to {}: {error}", dir.display())))
}

/// Returns the index of the last entry that a member has applied.
async fn applied(endpoint: &Endpoint) -> Result<u64, Failure> {
    let mut connection = Connection::open(endpoint).await?;
    let status = connection.maintenance.status(StatusRequest {}).await;
    let status = status.map_err(|status| Failure::Run(format!("{endpoint} answers {}", status.message())))?;
    Ok(status.into_inner().raft_applied_index)
}

/// Makes a linearizable read, which succeeds only if the member is connected to a leader.
async fn probe(endpoint: &Endpoint) -> Result<(), Failure> {
    let mut connection = Connection::open(endpoint).await?;
    let request = RangeRequest { key: "health".into(), ..Default::default() };
    let response = connection.kv.range(request).await;
    response.map(drop).map_err(|status| Failure::Run(format!("{endpoint} answers {}", status.message())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_started_with_etcds_flags() {
        let at = |port| SocketAddr::from(([127, 0, 0, 1], port));
        let address =
            |name: &str, port| Address { name: name.into(), tls: false, client: at(port), peer: at(port + 1) };
        let all = Addresses { members: vec![address("m1", 1), address("m2", 4)] };
        let flags = flags(&all.members[1], at(6), &all, "new", Path::new("/data"));
        insta::assert_snapshot!(flags.args().join("\n"), @r"
        --data-dir=/data/m2
        --advertise-client-urls=http://127.0.0.1:4
        --listen-peer-urls=http://127.0.0.1:5
        --name=m2
        --initial-advertise-peer-urls=http://127.0.0.1:5
        --initial-cluster=m1=http://127.0.0.1:2,m2=http://127.0.0.1:5
        --initial-cluster-token=detcd-bench
        --initial-cluster-state=new
        --listen-client-urls=http://127.0.0.1:4,https://127.0.0.1:6
        --cert-file=/data/server.crt
        --key-file=/data/server.key
        --log-level=error
        ");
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
