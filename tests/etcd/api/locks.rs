//! Tests locks and elections. etcdctl's client library builds them from leases, transactions and watches. Other
//! libraries use the services `v3lockpb.Lock` and `v3electionpb.Election`, which must answer as they do in etcd.
use detcd_node::proto::{
    etcdserverpb::{
        LeaseGrantRequest, LeaseRevokeRequest, RangeRequest, ResponseHeader, kv_client::KvClient,
        lease_client::LeaseClient,
    },
    mvccpb::KeyValue,
    v3electionpb::{
        CampaignRequest, LeaderKey, LeaderRequest, ProclaimRequest, ResignRequest, election_client::ElectionClient,
    },
    v3lockpb::{LockRequest, UnlockRequest, lock_client::LockClient},
};
use detcd_tests::support::{
    Addresses, Cluster, Ctl, Kind, ReferenceEtcd,
    clients::{
        calls::runtime,
        conf_changes::{kv, until_done},
        etcdctl::Background,
    },
    net::grpc::{Channel, origin},
    wait,
};
use std::{net::SocketAddr, time::Duration};
use tokio::time::{sleep, timeout};
use tonic::{Response, Status};

/// The time that the test waits to confirm that a client is still blocked on a lock or an election.
const WAITING: Duration = Duration::from_millis(300);

fn start(reference: &ReferenceEtcd, ctl: Ctl, cluster: &Cluster, words: &str) -> Background {
    let args: Vec<_> = words.split(' ').map(str::to_owned).collect();
    Background::start(reference, ctl, &cluster.endpoints(), &args, "")
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn a_lock_is_free_some_time_after_its_holder_has_crashed() {
    let reference = ReferenceEtcd::find();
    let cluster = Cluster::start(3);
    for ctl in [Ctl::V35, Ctl::V36] {
        let holder = start(&reference, ctl, &cluster, "lock --ttl=2 door");
        assert!(holder.has_printed(1), "it gets the lock");
        let next = start(&reference, ctl, &cluster, "lock door echo inside");
        let crashed = holder.finish(1);
        assert!(crashed.stdout.starts_with("door/"), "{crashed:?}");
        let next = next.wait_ended();
        assert_eq!((next.stdout.as_str(), next.code), ("inside\n", Some(0)), "{next:?}");
    }
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn a_candidate_leads_once_the_leader_resigns() {
    let reference = ReferenceEtcd::find();
    let cluster = Cluster::start(3);
    for ctl in [Ctl::V35, Ctl::V36] {
        let mut first = start(&reference, ctl, &cluster, "elect office first");
        assert!(first.has_printed(2), "it is elected");
        let mut second = start(&reference, ctl, &cluster, "elect office second");
        let observer = start(&reference, ctl, &cluster, "elect --listen office");
        assert!(observer.has_printed(2), "the observer sees the first leader");
        first.interrupt();
        assert!(second.has_printed(2), "the second is elected");
        let seen = observer.finish(4);
        let leaders: Vec<_> = seen.stdout.lines().skip(1).step_by(2).collect();
        assert_eq!(leaders, ["first", "second"], "{seen:?}");
        second.interrupt();
        for (candidate, name) in [(first, "first"), (second, "second")] {
            let output = candidate.wait_ended();
            assert_eq!(output.stdout.lines().nth(1), Some(name), "{output:?}");
            assert!(output.code.is_some(), "{name} did not resign: {output:?}");
        }
    }
}

/// The clients of one server. Each method returns the server's response as text.
#[derive(Clone)]
struct Clients {
    address: SocketAddr,
    kv: KvClient<Channel>,
    lease: LeaseClient<Channel>,
    lock: LockClient<Channel>,
    election: ElectionClient<Channel>,
}

impl Clients {
    async fn connect(address: SocketAddr) -> Clients {
        let (channel, origin) = (Channel::connect(address).await.expect("a connection"), origin(address));
        let mut clients = Clients {
            address,
            kv: KvClient::with_origin(channel.clone(), origin.clone()),
            lease: LeaseClient::with_origin(channel.clone(), origin.clone()),
            lock: LockClient::with_origin(channel.clone(), origin.clone()),
            election: ElectionClient::with_origin(channel, origin),
        };
        for id in [0xa, 0xb, 0xc] {
            clients.lease.lease_grant(LeaseGrantRequest { id, ttl: 600 }).await.expect("a lease");
        }
        clients
    }

    async fn lock(&self, name: &str, lease: i64) -> String {
        let answer = self.lock.clone().lock(LockRequest { name: name.to_owned().into(), lease }).await;
        told(answer, |answer| (answer.header, String::from_utf8_lossy(&answer.key).into_owned()))
    }

    async fn unlock(&self, key: &str) -> String {
        let answer = self.lock.clone().unlock(UnlockRequest { key: key.to_owned().into() }).await;
        told(answer, |answer| (answer.header, String::new()))
    }

    async fn keys(&self, from: &str, end: &str) -> String {
        let (key, range_end) = (from.to_owned().into(), end.to_owned().into());
        let answer = self.kv.clone().range(RangeRequest { key, range_end, ..Default::default() }).await;
        told(answer, |answer| (answer.header, answer.kvs.iter().map(show).collect::<Vec<_>>().join(", ")))
    }

    /// Waits until the key exists, or until it is gone.
    async fn await_key(&self, key: &'static str, exists: bool) {
        let request = RangeRequest { key: key.into(), ..Default::default() };
        let sites = [self.address.into()];
        let done =
            until_done(&sites, async |site| match kv(site).await?.range(request.clone()).await?.into_inner().count {
                count if count == i64::from(exists) => Ok(()),
                count => Err(Status::unavailable(format!("{count} keys are called {key}"))),
            });
        done.await.expect("a client has a key just as long as it takes part");
    }

    async fn campaign(&self, lease: i64, value: &str) -> String {
        let request = CampaignRequest { name: "office".into(), lease, value: value.to_owned().into() };
        told(self.election.clone().campaign(request).await, |answer| (answer.header, format!("{:?}", answer.leader)))
    }

    async fn leader(&self) -> String {
        let answer = self.election.clone().leader(LeaderRequest { name: "office".into() }).await;
        told(answer, |answer| (answer.header, show(&answer.kv.expect("a leader"))))
    }

    async fn proclaim(&self, leader: Option<LeaderKey>, value: &str) -> String {
        let answer = self.election.clone().proclaim(ProclaimRequest { leader, value: value.to_owned().into() }).await;
        told(answer, |answer| (answer.header, String::new()))
    }

    async fn resign(&self, leader: Option<LeaderKey>) -> String {
        told(self.election.clone().resign(ResignRequest { leader }).await, |answer| (answer.header, String::new()))
    }
}

fn told<T>(answer: Result<Response<T>, Status>, show: impl FnOnce(T) -> (Option<ResponseHeader>, String)) -> String {
    match answer.map(Response::into_inner).map(show) {
        Ok((header, text)) => format!("revision {:?}: {text}", header.map(|header| header.revision)),
        Err(status) => format!("{:?}: {}", status.code(), status.message()),
    }
}

fn show(kv: &KeyValue) -> String {
    let KeyValue { key, value, create_revision, mod_revision, version, lease } = kv;
    let text = String::from_utf8_lossy;
    format!("{}={} ({create_revision}, {mod_revision}, {version}, {lease:x})", text(key), text(value))
}

/// Makes a series of lock calls, and returns the responses.
async fn locks(clients: &Clients) -> Vec<String> {
    let mut told = vec![
        clients.lock("door", 0xa).await,
        clients.lock("door", 0xa).await,
        clients.lock("door", 99).await,
        clients.lock("", 0xa).await,
    ];
    let next = |lease| {
        let clients = clients.clone();
        tokio::spawn(async move { clients.lock("door", lease).await })
    };
    let second = next(0xb);
    clients.await_key("door/b", true).await;
    sleep(WAITING).await;
    assert!(!second.is_finished(), "two clients have the lock");
    let third = next(0xc);
    clients.await_key("door/c", true).await;
    sleep(WAITING).await;
    told.push(clients.keys("door/", "door0").await);
    clients.lease.clone().lease_revoke(LeaseRevokeRequest { id: 0xc }).await.expect("it exists");
    told.push(clients.unlock("door/a").await);
    told.push(second.await.expect("no panic"));
    told.push(clients.unlock("door/b").await);
    told.push(third.await.expect("no panic"));
    told.push(clients.lock("door", 0xa).await);
    // A client that stops waiting for the lock must lose its place in the queue.
    let impatient = next(0xb);
    clients.await_key("door/b", true).await;
    sleep(WAITING).await;
    assert!(!impatient.is_finished(), "two clients have the lock");
    impatient.abort();
    clients.await_key("door/b", false).await;
    told.extend([clients.keys("door/", "door0").await, clients.unlock("nothing").await, clients.unlock("").await]);
    clients.unlock("door/a").await;
    let without_lease = clients.lock("door", 0).await;
    told.push(without_lease.split("door/").next().unwrap_or_default().to_owned());
    told
}

/// Makes a series of election calls, and returns the responses.
async fn elections(clients: &Clients) -> Vec<String> {
    let mut told = vec![clients.leader().await, clients.proclaim(None, "x").await, clients.resign(None).await];
    let mut client = clients.election.clone();
    let observer = tokio::spawn(async move { client.observe(LeaderRequest { name: "office".into() }).await });
    sleep(WAITING).await;
    told.extend([clients.campaign(0xa, "ann").await, clients.leader().await]);
    let mut answers = observer.await.expect("no panic").expect("a stream").into_inner();
    // Wait for the observer to see each value before the next change, because it may miss a leader's first value if a
    // second value follows quickly.
    let mut observed = async || {
        let answer = timeout(wait::BOUND, answers.message()).await.expect("the observer is told");
        show(&answer.expect("no error").expect("the stream goes on").kv.expect("a leader"))
    };
    told.push(observed().await);
    let next = clients.clone();
    let next = tokio::spawn(async move { next.campaign(0xb, "bob").await });
    clients.await_key("office/b", true).await;
    sleep(WAITING).await;
    assert!(!next.is_finished(), "two clients lead");
    let rev = created(clients, "office/a").await;
    let leader = |rev, lease| Some(LeaderKey { name: "office".into(), key: "office/a".into(), rev, lease });
    told.push(clients.proclaim(leader(rev, 0xa), "anna").await);
    told.push(observed().await);
    told.push(clients.proclaim(leader(rev - 1, 0xa), "x").await);
    told.push(clients.proclaim(leader(rev, 99), "x").await);
    told.push(clients.campaign(0xa, "anne").await);
    told.push(observed().await);
    told.push(clients.resign(leader(rev - 1, 0xa)).await);
    told.push(clients.resign(leader(rev, 0xa)).await);
    told.push(next.await.expect("no panic"));
    told.push(observed().await);
    told.push(clients.resign(leader(rev, 0xa)).await);
    told.push(clients.campaign(0xb, "bert").await);
    told.push(observed().await);
    let with_key = |key: &'static str| Some(LeaderKey { key: key.into(), lease: 0xa, ..Default::default() });
    told.extend([clients.proclaim(with_key(""), "x").await, clients.resign(with_key("")).await]);
    told.push(clients.proclaim(with_key("office/missing"), "x").await);
    told.push(clients.keys("office/", "office0").await);
    told
}

async fn created(clients: &Clients, key: &str) -> i64 {
    let request = RangeRequest { key: key.to_owned().into(), ..Default::default() };
    clients.kv.clone().range(request).await.expect("an answer").into_inner().kvs[0].create_revision
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn the_services_for_locks_and_elections_answer_as_etcds() {
    let reference = ReferenceEtcd::find();
    let answers = [Kind::Etcd36, Kind::Detcd].map(|kind| {
        let cluster = Cluster::start_kind(kind, &reference, &Addresses::reserve(1));
        runtime().block_on(async {
            let clients = Clients::connect(cluster.members[0].address.client).await;
            [locks(&clients).await, elections(&clients).await].concat()
        })
    });
    let [expected, got] = answers.each_ref().map(|lines| lines.join("\n"));
    assert!(got == expected, "detcd:\n{got}\n\netcd:\n{expected}");
}
