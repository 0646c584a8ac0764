//! The attacks of `detcd-bench hostile` send requests that are valid, but very expensive for a careless server.
//!
//! Each attack runs in a process of its own, so that its clients do not delay the ordinary clients whose latency is
//! measured.
//!
//! This module may use `client` and `measure`.
pub mod burn;
mod calls;
pub mod expiry;
mod kinds;

use std::{
    io,
    net::Ipv4Addr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use detcd_node::proto::etcdserverpb::{
    CompactionRequest, PutRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest,
    watch_create_request::FilterType, watch_request::RequestUnion,
};
use futures::{future::join_all, stream};
use rustls::{ClientConfig, RootCertStore};
use serde::{Deserialize, Serialize};
use tokio::{
    net::TcpStream,
    time::{sleep, sleep_until, timeout, timeout_at},
};
use tokio_rustls::TlsConnector;
use tonic::Status;

pub use self::calls::{
    BULK, COMPARED_KEYS, LARGE_KEYS, LEASE, LEASED, MANY_LEASES, SHORT_KEYS, large_put, long_key_put, short_put,
};
use self::calls::{Call, large_key, range_of};
pub use self::kinds::Attack;
use crate::{
    Failure,
    client::{
        Connection, Endpoint,
        fan_out::FanOut,
        watches::{self, WATCHES, WATCHES_PER_CONNECTION},
    },
};

/// The number of clients that repeat the same expensive call.
const COPIES: u64 = 16;
/// The extra time that an attack may take beyond its planned duration, for example to wait for a response. After that,
/// the attacker gives up. etcd needs 100 s to revoke the leases of [`Attack::LeaseExpiry`].
const PATIENCE: Duration = Duration::from_secs(180);
/// The number of past revisions that the watches of [`Attack::WatchRecentHistory`] read.
const RECENT_HISTORY: i64 = 1_000;
/// The number of watches on the stream of [`Attack::WatchProgress`].
const PROGRESS_WATCHES: usize = 100_000;

#[derive(Debug, Clone)]
pub struct AttackOptions {
    pub attack: Attack,
    pub endpoints: Vec<Endpoint>,
    pub seconds: u64,
}

/// The call counts and latencies that an attacker prints on stdout, as JSON.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct Damage {
    /// The number of calls that were answered. In attacks with watches, each attack defines what counts as a call.
    pub calls: u64,
    pub failed: u64,
    /// The median and the longest time of a call, in milliseconds.
    pub median_ms: f64,
    pub longest_ms: f64,
}

/// Runs the subcommand `attack`.
pub async fn command(options: &AttackOptions) -> Result<(), Failure> {
    let attacker = Attacker {
        endpoints: options.endpoints.clone(),
        until: Instant::now() + Duration::from_secs(options.seconds),
        times: Arc::default(),
        failed: Arc::default(),
    };
    if timeout(Duration::from_secs(options.seconds) + PATIENCE, attacker.run(options.attack)).await.is_err() {
        attacker.count_failures(1);
    }
    let mut times = std::mem::take(&mut *attacker.times.lock().expect("no panic happens while the lock is held"));
    times.sort();
    let ms = |time: Option<&Duration>| time.map_or(0.0, |time| time.as_secs_f64() * 1e3);
    let damage = Damage {
        calls: times.len() as u64,
        failed: attacker.failed.load(Relaxed),
        median_ms: ms(times.get(times.len() / 2)),
        longest_ms: ms(times.last()),
    };
    println!("{}", serde_json::to_string(&damage).expect("plain numbers"));
    Ok(())
}

#[derive(Clone)]
struct Attacker {
    endpoints: Vec<Endpoint>,
    until: Instant,
    times: Arc<std::sync::Mutex<Vec<Duration>>>,
    failed: Arc<AtomicU64>,
}

impl Attacker {
    async fn run(&self, attack: Attack) {
        let result = match attack {
            Attack::WatchOnePrefix => self.watch_one_prefix().await,
            Attack::WatchManyPrefixes => self.watch_many_prefixes().await,
            Attack::WatchRecentHistory => self.watch_history(WATCHES, RECENT_HISTORY).await,
            Attack::WatchLongHistory => self.watch_history(500, i64::MAX).await,
            Attack::WatchOverlapping => self.watch_overlapping().await,
            Attack::WatchLargeHistory => self.watch_large_history().await,
            Attack::WatchUnread => self.watch_unread().await,
            Attack::WatchProgress => self.watch_progress().await,
            Attack::Counts => self.repeat(COPIES, calls::counts).await,
            Attack::ReadAll => self.repeat(COPIES, |_| Call::Range(range_of(BULK))).await,
            Attack::ReadUnread => self.read_unread().await,
            Attack::Pages => self.repeat(COPIES, calls::page).await,
            Attack::Sorted => self.repeat(COPIES, calls::sorted).await,
            Attack::Hashes => self.repeat(COPIES, |_| Call::Hash).await,
            Attack::Snapshots => self.repeat(COPIES, |_| Call::Snapshot).await,
            Attack::Leaders => self.repeat(COPIES, calls::leader).await,
            Attack::Padded => self.repeat(COPIES, calls::padded).await,
            Attack::Compressed => self.repeat(COPIES, calls::compressed).await,
            Attack::IdleConnections => self.idle_connections().await,
            Attack::Reconnect => self.reconnect().await,
            Attack::TlsHandshakes => self.tls_handshakes().await,
            Attack::LargeValues => self.repeat(COPIES, calls::large_value).await,
            Attack::LargeTxns => self.repeat(50, calls::large_txn).await,
            Attack::WideCompares => self.repeat(COPIES, calls::wide_compares).await,
            Attack::WriteAndReadAll => self.repeat(COPIES, calls::write_and_read_all).await,
            Attack::NestedTxns => self.repeat(COPIES, calls::nested_txn).await,
            Attack::LargestTxns => self.repeat(COPIES, calls::largest_txn).await,
            Attack::SlowestTxns => self.repeat(COPIES, calls::slowest_txn).await,
            Attack::TxnsWithRanges => self.repeat(COPIES, calls::txn_with_ranges).await,
            Attack::ManyCompares => self.repeat(COPIES, calls::many_compares).await,
            Attack::ManyRangeCompares => self.repeat(COPIES, calls::many_range_compares).await,
            Attack::ManyMixedCompares => self.repeat(COPIES, calls::many_mixed_compares).await,
            Attack::ManyNestedTxns => self.repeat(COPIES, calls::many_nested_txns).await,
            Attack::ManyReads => self.repeat(COPIES, calls::many_reads).await,
            Attack::ManyKeptValues => self.repeat(COPIES, calls::many_kept_values).await,
            Attack::ManyDeletions => self.repeat(COPIES, calls::many_deletions).await,
            Attack::KeptAndDeleted => self.repeat(COPIES, calls::kept_and_deleted).await,
            Attack::ManyLeases => self.repeat(COPIES, calls::many_leases).await,
            Attack::KeptValues => self.once(calls::kept_values).await,
            Attack::SortedLargeValues => self.repeat(COPIES, calls::sorted_large_values).await,
            Attack::DeleteLongKeys => self.once(calls::delete_long_keys).await,
            Attack::LeaseKeys => self.repeat(COPIES, |_| Call::LeaseKeys(LEASE)).await,
            Attack::RevokeLarge => self.once(|| Call::Revoke(LEASE)).await,
            Attack::Compaction => self.compaction().await,
            Attack::LeaseExpiry => self.lease_expiry().await,
            Attack::DeleteAll => self.once(calls::delete_all).await,
        };
        if let Err(failure) = result {
            eprintln!("detcd-bench: {failure}");
            self.count_failures(1);
        }
    }

    fn count_failures(&self, count: usize) {
        self.failed.fetch_add(count as u64, Relaxed);
    }

    fn endpoint(&self, number: u64) -> &Endpoint {
        &self.endpoints[number as usize % self.endpoints.len()]
    }

    fn is_over(&self) -> bool {
        Instant::now() >= self.until
    }

    async fn wait_for_end(&self) {
        sleep_until(self.until.into()).await;
    }

    fn note<T, E>(&self, begun: Instant, result: &Result<T, E>) {
        match result {
            Ok(_) => self.times.lock().expect("no panic happens while the lock is held").push(begun.elapsed()),
            Err(_) => self.count_failures(1),
        }
    }

    /// Has every client send the request from `call` once, all at the same time.
    async fn once(&self, call: fn() -> Call) -> Result<(), Failure> {
        let connections = self.connections(COPIES).await?;
        let begun = Instant::now();
        join_all(
            connections.into_iter().map(async |mut connection| self.note(begun, &call().send(&mut connection).await)),
        )
        .await;
        Ok(())
    }

    /// Repeats a call from `clients` clients, each with its own connection, until the attack is over.
    async fn repeat(&self, clients: u64, call: fn(u64) -> Call) -> Result<(), Failure> {
        let numbers = AtomicU64::new(0);
        let clients = (0..clients).map(async |client| {
            let mut connection = Connection::open(self.endpoint(client)).await?;
            while !self.is_over() {
                let begun = Instant::now();
                let result = call(numbers.fetch_add(1, Relaxed)).send(&mut connection).await;
                self.note(begun, &result);
                if result.is_err() {
                    sleep(Duration::from_millis(50)).await;
                }
            }
            Ok(())
        });
        join_all(clients).await.into_iter().collect()
    }

    async fn connections(&self, count: u64) -> Result<Vec<Connection>, Failure> {
        watches::connect(&self.endpoints, count).await
    }

    async fn watch_one_prefix(&self) -> Result<(), Failure> {
        let fan_out = FanOut::open(&self.endpoints, WATCHES, "watched/").await?;
        let mut writer = Connection::open(self.endpoint(0)).await?;
        while !self.is_over() {
            let begun = Instant::now();
            let put = PutRequest { key: "watched/x".into(), value: "a value".into(), ..Default::default() };
            let received = timeout(Duration::from_secs(30), fan_out.put(&mut writer, put)).await;
            self.note(begun, &received.unwrap_or_else(|_| Err(Status::deadline_exceeded("a watcher has no event"))));
            sleep_until((begun + Duration::from_millis(100)).into()).await;
        }
        Ok(())
    }

    async fn watch_many_prefixes(&self) -> Result<(), Failure> {
        let streams =
            watches::open(&self.endpoints, WATCHES, |number| watches::create(&format!("nobody/{number}/"))).await?;
        self.count_failures(WATCHES as usize - streams.len());
        self.wait_for_end().await;
        Ok(())
    }

    /// Repeatedly opens watches that start `revisions` revisions in the past, and reads them until each has caught up
    /// with the present.
    async fn watch_history(&self, watches: u64, revisions: i64) -> Result<(), Failure> {
        let connections = self.connections(watches / WATCHES_PER_CONNECTION).await?;
        while !self.is_over() {
            let begun = Instant::now();
            let newest = newest_revision(&connections[0]).await;
            let start_revision = (newest - revisions).max(1);
            let create = WatchCreateRequest { start_revision, ..watches::create("ordinary/") };
            let read = (0..watches).map(async |number| {
                let connection = &connections[number as usize % connections.len()];
                let mut stream = watches::watch(connection, create.clone()).await?;
                while let Some(response) = stream.message().await? {
                    let last = response.events.last().and_then(|event| event.kv.as_ref());
                    if last.is_some_and(|kv| kv.mod_revision >= newest) || self.is_over() {
                        break;
                    }
                }
                Ok::<_, Status>(())
            });
            let read: Result<Vec<_>, _> = join_all(read).await.into_iter().collect();
            self.note(begun, &read);
        }
        Ok(())
    }

    async fn watch_overlapping(&self) -> Result<(), Failure> {
        let create = |number: u64| WatchCreateRequest {
            key: number.to_string().into(),
            range_end: "\0".into(),
            filters: vec![FilterType::Noput as i32],
            ..Default::default()
        };
        let begun = Instant::now();
        let streams = watches::open(&self.endpoints[..1], WATCHES, create).await?;
        self.count_failures(WATCHES as usize - streams.len());
        let from_start = |_| WatchCreateRequest { start_revision: 1, ..watches::create("ordinary/") };
        let _readers = watches::open(&self.endpoints[..1], 100, from_start).await?;
        sleep_until((self.until + begun.elapsed()).into()).await;
        Ok(())
    }

    async fn watch_large_history(&self) -> Result<(), Failure> {
        let connections = self.connections(COPIES).await?;
        let newest = newest_revision(&connections[0]).await;
        let read = connections.iter().zip(0..).map(async |(connection, number)| {
            let create = WatchCreateRequest {
                range_end: format!("large0{number}").into(),
                start_revision: (newest - RECENT_HISTORY).max(1),
                prev_kv: true,
                ..watches::create("large/")
            };
            let mut stream = watches::watch(connection, create).await?;
            let mut begun = Instant::now();
            while !self.is_over()
                && let Ok(response) = timeout_at(self.until.into(), stream.message()).await
            {
                self.note(begun, &response?.ok_or(()));
                begun = Instant::now();
            }
            Ok::<_, Status>(())
        });
        self.count_failures(join_all(read).await.iter().filter(|read| read.is_err()).count());
        Ok(())
    }

    async fn watch_unread(&self) -> Result<(), Failure> {
        let connections = self.connections(10).await?;
        let mut streams = Vec::new();
        for number in 0..100 {
            streams.push(watches::watch(&connections[number % 10], watches::create("large/")).await);
        }
        self.count_failures(streams.iter().filter(|stream| stream.is_err()).count());
        self.repeat(2, |number| Call::Put(PutRequest { value: vec![7; 100_000].into(), ..large_key(number) })).await
    }

    async fn watch_progress(&self) -> Result<(), Failure> {
        let connection = Connection::open(self.endpoint(0)).await?;
        let create = RequestUnion::CreateRequest(watches::create("nobody/"));
        let progress = RequestUnion::ProgressRequest(WatchProgressRequest {});
        let requests = (0..PROGRESS_WATCHES).map(move |_| create.clone()).chain(std::iter::repeat(progress));
        let requests = requests.map(|request| WatchRequest { request_union: Some(request) });
        let stream = connection.watch.clone().watch(stream::iter(requests)).await;
        self.count_failures(usize::from(stream.is_err()));
        if let Ok(stream) = stream {
            let opened = Instant::now();
            let mut stream = stream.into_inner();
            for _ in 0..PROGRESS_WATCHES {
                self.count_failures(usize::from(!matches!(stream.message().await, Ok(Some(_)))));
            }
            let until = self.until + opened.elapsed();
            while Instant::now() < until {
                let begun = Instant::now();
                let response = stream.message().await;
                self.note(begun, &response);
                if !response.is_ok_and(|response| response.is_some()) {
                    break;
                }
            }
        }
        Ok(())
    }

    async fn read_unread(&self) -> Result<(), Failure> {
        let connection = Connection::open(self.endpoint(0)).await?;
        let frame = calls::framed(&range_of(BULK));
        let responses = (0..20).map(|_| connection.raw("/etcdserverpb.KV/Range", frame.clone()));
        // The responses are kept, but never read.
        let _responses = timeout(Duration::from_secs(30), join_all(responses)).await;
        self.wait_for_end().await;
        Ok(())
    }

    async fn idle_connections(&self) -> Result<(), Failure> {
        let mut open = Vec::new();
        for number in 0..5_000 {
            open.push(TcpStream::connect(self.endpoint(number).to_string()).await);
        }
        self.count_failures(open.iter().filter(|stream| stream.is_err()).count());
        self.wait_for_end().await;
        Ok(())
    }

    async fn reconnect(&self) -> Result<(), Failure> {
        let clients = (0..200).map(async |client| {
            while !self.is_over() {
                let begun = Instant::now();
                let Ok(mut connection) = Connection::open(self.endpoint(client)).await else {
                    self.count_failures(1);
                    continue;
                };
                self.note(begun, &connection.kv.range(range_of("none")).await);
            }
        });
        join_all(clients).await;
        Ok(())
    }

    async fn compaction(&self) -> Result<(), Failure> {
        let mut connection = Connection::open(self.endpoint(0)).await?;
        let revision = newest_revision(&connection).await;
        // With `physical`, the response comes only after the old versions have been removed.
        let compaction = CompactionRequest { revision, physical: true };
        let begun = Instant::now();
        self.note(begun, &connection.kv.compact(compaction).await);
        // The other members may still be compacting.
        self.wait_for_end().await;
        Ok(())
    }

    async fn lease_expiry(&self) -> Result<(), Failure> {
        let time = expiry::wait(self.endpoint(0)).await?;
        self.times.lock().expect("no panic happens while the lock is held").push(time);
        self.wait_for_end().await;
        Ok(())
    }

    /// Repeats TLS handshakes with clients that trust no certificate. Each client therefore leaves right after the
    /// server has signed the handshake, which is the expensive part.
    async fn tls_handshakes(&self) -> Result<(), Failure> {
        let config = ClientConfig::builder().with_root_certificates(RootCertStore::empty()).with_no_client_auth();
        let connector = TlsConnector::from(Arc::new(config));
        let clients = (0..200).map(async |client| {
            while !self.is_over() {
                let begun = Instant::now();
                let result = async {
                    let stream = TcpStream::connect(self.endpoint(client).to_string()).await?;
                    connector.connect(Ipv4Addr::LOCALHOST.into(), stream).await.map(drop)
                };
                self.note(begun, &result.await.or_else(unless_untrusted));
            }
        });
        join_all(clients).await;
        Ok(())
    }
}

/// Turns the TLS error for an untrusted certificate into a success, because it shows that the client has received the
/// server's certificate. Any other error is returned unchanged.
fn unless_untrusted(error: io::Error) -> io::Result<()> {
    match error.get_ref().and_then(|error| error.downcast_ref()) {
        Some(rustls::Error::InvalidCertificate(_)) => Ok(()),
        _ => Err(error),
    }
}

/// Returns the store's revision, or 0 if the server does not answer.
async fn newest_revision(connection: &Connection) -> i64 {
    let answer = connection.kv.clone().range(range_of("none")).await;
    answer.ok().and_then(|answer| answer.into_inner().header).map_or(0, |header| header.revision)
}
