//! detcd and etcd 3.6 answer the same random requests in the same way, and understand each other's logs.
//!
//! After some requests, the two servers are killed and swap their data directories, and the comparison continues. In
//! some pairs the backend file is deleted too, so that each server must apply the other's whole log. If the responses
//! are still equal, both have built the same store from the log, because every request reads the store and one in forty
//! compares the hash of its history.
//!
//! Every field is compared except member ids and times. In a response header, only the revision is compared.
mod messages;
mod server;

use self::{
    messages::{Message, Messages},
    server::{Answer, Server},
};
use detcd_node::proto::etcdserverpb::{
    HashKvRequest, LeaseLeasesRequest, MemberListRequest, PutRequest, cluster_client::ClusterClient,
    lease_client::LeaseClient, maintenance_client::MaintenanceClient,
};
use detcd_tests::support::{
    Addresses, Cluster, Kind, ReferenceEtcd,
    clients::calls::{kv, runtime},
    net::{
        grpc::{Channel, origin},
        http,
    },
    wait,
};
use std::{
    collections::{BTreeSet, VecDeque},
    env, fs,
    net::SocketAddr,
    thread::scope,
    time::{Duration, Instant},
};
use tonic::Code;

/// The number of pairs of clusters that are compared at the same time, each with its own seed.
const PAIRS: u64 = 4;
const REQUESTS: usize = 24_000;
/// The number of times that the servers swap their data directories. After an even number of swaps, each has its own
/// again.
const HANDOVERS: usize = 2;
/// The report of a difference shows this many of the preceding requests.
const SHOWN: usize = 6;
/// A watch must get its events within this time.
const EVENTS_BOUND: Duration = Duration::from_secs(10);
/// A watch that starts in the past gets at least this time to catch up.
const BEHIND: Duration = Duration::from_millis(300);
/// The number of requests after which the events of watches are compared.
const ROUND: usize = 500;
const DIFFERENCES_MAX: usize = 20;

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn random_requests_have_the_same_answers() {
    let reference = ReferenceEtcd::find();
    let number = |name, default| env::var(name).map_or(default, |value| value.parse().expect("a number"));
    let (first, requests) = (number("DETCD_SEED", 1), number("DETCD_REQUESTS", REQUESTS as u64) / PAIRS);
    let reference = &reference;
    let differences: Vec<_> = scope(|scope| {
        let compare = |seed| {
            scope.spawn(move || {
                let mut pair = Pair::new(reference, seed);
                let handovers = if hands_over(seed) { HANDOVERS } else { 0 };
                for stage in 0..=handovers {
                    if stage > 0 {
                        pair.hand_over(reference);
                    }
                    if !pair.compare(requests as usize / (handovers + 1)) {
                        break;
                    }
                }
                pair.differences
            })
        };
        let runs: Vec<_> = (first..first + PAIRS).map(compare).collect();
        runs.into_iter().flat_map(|run| run.join().expect("no panic")).collect()
    });
    assert!(differences.is_empty(), "{} differences\n{}", differences.len(), differences.join("\n"));
}

/// Two clusters with one member each. One runs etcd, and the other runs detcd.
struct Pair {
    seed: u64,
    /// The cluster that runs etcd comes first.
    clusters: [Cluster; 2],
    messages: Messages,
    /// The number of requests so far.
    made: usize,
    recent: VecDeque<Message>,
    differences: Vec<String>,
}

impl Pair {
    fn new(reference: &ReferenceEtcd, seed: u64) -> Pair {
        let clusters = [Kind::Etcd36, Kind::Detcd].map(|kind| {
            let mut cluster = Cluster::prepare(&reference.server(kind), &Addresses::reserve(1));
            // Avoid snapshots if the whole log is to be applied, because after a snapshot the log alone is not enough.
            let entries = if applies_whole_log(seed) { "1000000" } else { "1000" };
            cluster.member(0).set("snapshot-count", entries);
            cluster.start_all();
            cluster
        });
        let messages = Messages::new(seed, hands_over(seed));
        Pair { seed, clusters, messages, made: 0, recent: VecDeque::new(), differences: Vec::new() }
    }

    /// Kills both servers, and starts each on the other's data directory. After the restart, the members, the leases
    /// and the hash of the history must be as before.
    fn hand_over(&mut self, reference: &ReferenceEtcd) {
        self.clusters.reverse();
        let states = |clusters: &[Cluster; 2]| {
            runtime().block_on(async {
                let [first, second] = clusters.each_ref().map(|cluster| state(cluster.members[0].address.client));
                [first.await, second.await]
            })
        };
        // This put ensures that there was no compaction at the current revision. Otherwise etcd would return the hash
        // that it stored during that compaction.
        let put = PutRequest { key: "a".into(), ..PutRequest::default() };
        runtime().block_on(async {
            for cluster in &self.clusters {
                kv(cluster.members[0].site()).await.put(put.clone()).await.expect("a put");
            }
        });
        let before = states(&self.clusters);
        for (cluster, kind) in self.clusters.iter_mut().zip([Kind::Etcd36, Kind::Detcd]) {
            let member = cluster.member(0);
            member.kill9();
            if applies_whole_log(self.seed) {
                // detcd has no `db` file before its first checkpoint.
                let removed = fs::remove_file(member.data_dir.join("member/snap/db"));
                assert!(removed.is_ok() || kind == Kind::Etcd36, "etcd has a backend: {removed:?}");
            }
            member.set_binary(&reference.server(kind));
            member.restart();
        }
        self.messages.restarted();
        for (before, after) in before.iter().zip(states(&self.clusters)) {
            if *before != after {
                let (seed, made) = (self.seed, self.made);
                self.differences
                    .push(format!("seed {seed}, after request {made}:\n  before: {before}\n  after:  {after}"));
            }
        }
    }

    /// Makes the given number of requests. Returns whether the comparison can continue.
    fn compare(&mut self, requests: usize) -> bool {
        runtime().block_on(async {
            let (mut etcd, mut detcd) = self.connect().await;
            for number in 0..requests {
                let last = if number == requests - 1 { self.messages.end_alarm() } else { None };
                let request = last.unwrap_or_else(|| self.messages.next());
                // Let the watches catch up before a request that may end them. Otherwise the events that a lagging
                // watch has received would depend on timing.
                let ends_watches = matches!(&request, Message::Compact(_)) || request.cancels_watch();
                let ends_round = number % ROUND == ROUND - 1 || number == requests - 1;
                if (ends_round || ends_watches)
                    && let Some(difference) = watches_differ(&etcd, &detcd).await
                {
                    self.differences.push(format!("seed {}, before request {}: {difference}", self.seed, self.made));
                    return false;
                }
                if ends_round {
                    // Reconnecting drops the watches, which would otherwise pile up.
                    (etcd, detcd) = self.connect().await;
                }
                let (expected, answer) = tokio::join!(etcd.ask(request.clone()), detcd.ask(request.clone()));
                if !self.note(request, &expected, &answer) {
                    return false;
                }
            }
            true
        })
    }

    async fn connect(&self) -> (Server, Server) {
        let [etcd, detcd] = self.clusters.each_ref().map(|cluster| Server::connect(cluster.members[0].address.client));
        tokio::join!(etcd, detcd)
    }

    /// Records the responses of etcd and detcd. Returns whether the comparison can continue.
    fn note(&mut self, request: Message, expected: &Answer, answer: &Answer) -> bool {
        self.messages.answered(if let Answer::Response { revision, .. } = expected { Some(*revision) } else { None });
        if self.recent.len() == SHOWN {
            self.recent.pop_front();
        }
        self.recent.push_back(request);
        self.made += 1;
        if expected == answer {
            return true;
        }
        let requests: String = self.recent.iter().map(|request| format!("    {request:?}\n")).collect();
        let difference =
            format!("seed {}, request {}:\n{requests}  etcd:  {expected:?}\n  detcd: {answer:?}", self.seed, self.made);
        self.differences.push(difference);
        let is_late = |answer: &Answer| matches!(answer, Answer::Error(Code::DeadlineExceeded, _));
        !is_late(expected) && !is_late(answer) && self.differences.len() < DIFFERENCES_MAX
    }
}

/// Returns the members, the leases and the hash of the history, as text.
pub async fn state(address: SocketAddr) -> String {
    let (channel, origin) = (Channel::connect(address).await.expect("a connection"), origin(address));
    let mut cluster = ClusterClient::with_origin(channel.clone(), origin.clone());
    let members =
        cluster.member_list(MemberListRequest { linearizable: true }).await.expect("members").into_inner().members;
    let mut lease = LeaseClient::with_origin(channel.clone(), origin.clone());
    let leases = lease.lease_leases(LeaseLeasesRequest {}).await.expect("leases").into_inner().leases;
    let leases: BTreeSet<_> = leases.into_iter().map(|lease| lease.id).collect();
    let mut maintenance = MaintenanceClient::with_origin(channel, origin);
    let hash = maintenance.hash_kv(HashKvRequest { revision: 0 }).await.expect("a hash").into_inner();
    format!("{members:?}, leases {leases:?}, hash {} from {} on", hash.hash, hash.compact_revision)
}

/// Returns whether the servers swap their data directories, which is the case for three of four seeds. With the
/// remaining seeds, the test also makes requests that etcd applies differently when it replays its log; see
/// [`Messages::new`].
fn hands_over(seed: u64) -> bool {
    !seed.is_multiple_of(4)
}

/// Returns whether the backend file is deleted when the servers swap their data directories.
fn applies_whole_log(seed: u64) -> bool {
    seed % 2 == 1
}

/// Waits until the watches of both servers have received the same events. If they do not, returns the difference.
async fn watches_differ(etcd: &Server, detcd: &Server) -> Option<String> {
    // etcd checks ten times a second for watches that lag behind.
    if let Some(last) = etcd.last_old_watch {
        tokio::time::sleep((last + BEHIND).saturating_duration_since(Instant::now())).await;
        // Wait until etcd's metric shows that no watch lags behind. A watch without events gives no other sign of
        // lagging, yet a compaction would cancel it.
        let behind = || http::metric(etcd.address, "etcd_debugging_mvcc_slow_watcher_total");
        wait::until("no watch of etcd is behind", || behind() == Some(0.0));
    }
    let begun = Instant::now();
    loop {
        let mut both = [etcd, detcd].map(|server| server.notices.lock().expect("no panic"));
        if *both[0] == *both[1] {
            // Discard the notices that have been compared, except the last one of each watch, which says whether the
            // watch is still open.
            for notices in both.iter_mut().flat_map(|all| all.values_mut()) {
                notices.drain(..notices.len() - 1);
            }
            return None;
        }
        let [expected, notices] = both.map(|all| all.clone());
        if begun.elapsed() > EVENTS_BOUND {
            let watches = expected.keys().chain(notices.keys());
            let watch = watches.into_iter().find(|watch| expected.get(watch) != notices.get(watch))?;
            let [expected, notices] = [&expected, &notices].map(|all| all.get(watch).map_or(&[][..], |list| list));
            let same = expected.iter().zip(notices).take_while(|(expected, notice)| expected == notice).count();
            let rest = |all: &[server::Notice]| format!("{:?}", &all[same..all.len().min(same + 2)]);
            return Some(format!(
                "watch {watch}, notice {same}\n  etcd:  {}\n  detcd: {}",
                rest(expected),
                rest(notices)
            ));
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}
