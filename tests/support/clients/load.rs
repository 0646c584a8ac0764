//! Clients that write all the time while a test kills or replaces members, and a check that no acknowledged write is
//! lost.
use super::ledger::{Ledger, Seen};
use crate::support::net::{
    grpc::{Channel, origin},
    http::Site,
};
use detcd_node::proto::etcdserverpb::{PutRequest, RangeRequest, kv_client::KvClient};
use rand_chacha::{
    ChaCha8Rng,
    rand_core::{Rng, SeedableRng},
};
use std::{
    collections::BTreeSet,
    env,
    error::Error,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    thread::sleep,
    time::{Duration, Instant, SystemTime},
};
use tokio::{runtime::Runtime, sync::RwLock, time::timeout};
use tonic::{Code, Status};

const CLIENTS: usize = 8;
const KEYS: u64 = 12;
/// After this time without a response, a write's outcome is unknown.
const CALL_BOUND: Duration = Duration::from_secs(2);
/// A restarted member must answer a linearizable read within this time, even on a busy machine. It replays its log and
/// may have to wait for an election.
pub const SERVE_BOUND: Duration = Duration::from_secs(20);

/// The random choices of a run. `DETCD_SEED` repeats them.
pub struct Choices(ChaCha8Rng);

impl Choices {
    pub fn seeded() -> Choices {
        let now = || SystemTime::UNIX_EPOCH.elapsed().expect("a clock past 1970").as_nanos() as u64;
        let seed = env::var("DETCD_SEED").map_or_else(|_| now(), |seed| seed.parse().expect("DETCD_SEED is a number"));
        println!("DETCD_SEED={seed}");
        Choices(ChaCha8Rng::seed_from_u64(seed))
    }

    pub fn below(&mut self, bound: u64) -> u64 {
        self.0.next_u64() % bound
    }

    /// Sleeps for less than `bound_ms` milliseconds.
    pub fn pause(&mut self, bound_ms: u64) {
        sleep(Duration::from_millis(self.below(bound_ms)));
    }
}

/// Returns the number of rounds, from an environment variable or the default.
pub fn rounds(variable: &str, default: usize) -> usize {
    env::var(variable).map_or(default, |rounds| rounds.parse().unwrap_or_else(|_| panic!("{variable} is a number")))
}

/// The state that all clients share.
pub struct Load {
    /// The members that clients may write to.
    sites: Mutex<Vec<Site>>,
    ledger: Mutex<Ledger>,
    /// The first acknowledgement that contradicts an earlier one.
    wrong_acknowledgement: Mutex<Option<String>>,
    /// The non-retryable errors that members have returned. See [`Load::final_errors`].
    final_errors: Mutex<BTreeSet<String>>,
    /// Each write holds this lock for reading. A check holds it for writing, so that no write runs during the check.
    writes: RwLock<()>,
    stop: AtomicBool,
}

impl Load {
    pub fn start(runtime: &Runtime, sites: Vec<Site>) -> Arc<Load> {
        Load::with_pauses(runtime, sites, Duration::ZERO)
    }

    /// Starts clients that pause after each write.
    pub fn with_pauses(runtime: &Runtime, sites: Vec<Site>, pause: Duration) -> Arc<Load> {
        let load = Arc::new(Load {
            final_errors: Mutex::default(),
            sites: Mutex::new(sites),
            ledger: Mutex::default(),
            wrong_acknowledgement: Mutex::default(),
            writes: RwLock::default(),
            stop: AtomicBool::new(false),
        });
        for client in 0..CLIENTS {
            runtime.spawn(load.clone().put_until_stopped(client, pause));
        }
        load
    }

    /// Changes the members that clients write to. A client stays connected to a removed member until a write fails.
    pub fn set_sites(&self, sites: Vec<Site>) {
        *self.sites.lock().expect("no client panicked") = sites;
    }

    pub fn sites(&self) -> Vec<Site> {
        self.sites.lock().expect("no client panicked").clone()
    }

    pub fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }

    /// Runs one client. It sends one write at a time, and goes to the next member when one fails.
    async fn put_until_stopped(self: Arc<Load>, client: usize, pause: Duration) {
        let (mut member, mut connection) = (client, None);
        for number in 0u64.. {
            if self.stop.load(Ordering::Relaxed) {
                return;
            }
            let _writing = self.writes.read().await;
            if connection.is_none() {
                let sites = self.sites();
                connection = connect(&sites[member % sites.len()]).await.ok();
            }
            let (key, value) = (format!("k{}", (number * 7 + client as u64) % KEYS), format!("c{client}-{number}"));
            let done = match &mut connection {
                Some(kv) => self.put(kv, &key, &value).await,
                None => false,
            };
            if !done {
                (member, connection) = (member + 1, None);
                tokio::time::sleep(Duration::from_millis(20)).await;
            } else if !pause.is_zero() {
                tokio::time::sleep(pause).await;
            }
        }
    }

    async fn put(&self, kv: &mut KvClient<Channel>, key: &str, value: &str) -> bool {
        self.ledger.lock().expect("no client panicked").sent(key, value);
        let request = PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), ..Default::default() };
        let response = match timeout(CALL_BOUND, kv.put(request)).await {
            Ok(Ok(response)) => response,
            Ok(Err(status)) if status.code() != Code::Unavailable && !is_passing(&status) => {
                self.final_errors.lock().expect("no client panicked").insert(status.to_string());
                return false;
            }
            _ => return false,
        };
        let revision = response.into_inner().header.expect("every response has a header").revision;
        let mut ledger = self.ledger.lock().expect("no client panicked");
        if let Err(why) = ledger.acknowledged(key, value, revision) {
            self.wrong_acknowledgement.lock().expect("no client panicked").get_or_insert(why);
        }
        true
    }

    pub fn acknowledged(&self) -> usize {
        self.ledger.lock().expect("no client panicked").acknowledged_count()
    }

    /// Returns the non-retryable errors that the clients have received from members.
    pub fn final_errors(&self) -> BTreeSet<String> {
        self.final_errors.lock().expect("no client panicked").clone()
    }

    pub fn figures(&self) -> String {
        let ledger = self.ledger.lock().expect("no client panicked");
        format!("{} writes acknowledged, {} unknown", ledger.acknowledged_count(), ledger.unknown_count())
    }

    /// Waits until more than `before` writes have been acknowledged.
    ///
    /// # Panics
    /// Panics if that takes too long, because a run without writes would prove nothing.
    pub fn await_progress(&self, before: usize) {
        let start = Instant::now();
        while self.acknowledged() <= before {
            assert!(start.elapsed() < SERVE_BOUND, "no write was acknowledged for {SERVE_BOUND:?} after a restart");
            sleep(Duration::from_millis(5));
        }
    }

    /// Pauses the clients and checks every key on every member.
    pub async fn check(&self) -> Result<(), String> {
        let _no_writes = self.writes.write().await;
        for site in self.sites() {
            let read = read_all(&site).await?;
            let mut ledger = self.ledger.lock().expect("no client panicked");
            let keys: Vec<_> = ledger.keys().map(str::to_owned).collect();
            for key in keys {
                let seen = read.iter().find(|(name, _)| *name == key).map(|(_, seen)| seen);
                ledger.check(&key, seen).map_err(|why| format!("{}: {why}", site.address))?;
            }
        }
        self.wrong_acknowledgement.lock().expect("no client panicked").clone().map_or(Ok(()), Err)
    }
}

/// Returns whether the error is transient. That is the case if the connection has ended, and for the errors that etcd
/// passes on from its Raft library during a leader transfer or a stop: "raft proposal dropped" and "raft: stopped".
fn is_passing(status: &Status) -> bool {
    status.source().is_some() || ["Service was not ready", "raft"].iter().any(|text| status.message().starts_with(text))
}

async fn connect(site: &Site) -> Result<KvClient<Channel>, Status> {
    let channel = timeout(CALL_BOUND, Channel::connect(site)).await;
    let channel = channel.map_err(|_| Status::deadline_exceeded("no connection"))?;
    let channel = channel.map_err(|error| Status::unavailable(error.to_string()))?;
    Ok(KvClient::with_origin(channel, origin(site)))
}

/// Reads all keys from one member, linearizably. Repeats a failed read until [`SERVE_BOUND`], because there may be no
/// leader yet.
pub async fn read_all(site: &Site) -> Result<Vec<(String, Seen)>, String> {
    let start = Instant::now();
    loop {
        let why = match read_once(site).await {
            Ok(read) => return Ok(read),
            Err(status) => status,
        };
        if start.elapsed() > SERVE_BOUND {
            let address = site.address;
            return Err(format!("{address} does not serve within {SERVE_BOUND:?}: {why}"));
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

async fn read_once(site: &Site) -> Result<Vec<(String, Seen)>, Status> {
    let mut kv = connect(site).await?;
    let request = RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
    let answer = timeout(CALL_BOUND, kv.range(request)).await;
    let response = answer.map_err(|_| Status::deadline_exceeded("no answer"))??.into_inner();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let seen = |kv: &detcd_node::proto::mvccpb::KeyValue| Seen {
        mod_revision: kv.mod_revision,
        version: kv.version,
        value: text(&kv.value),
    };
    Ok(response.kvs.iter().map(|kv| (text(&kv.key), seen(kv))).collect())
}
