//! Starts a node and runs it to its end: recover the data or create it, listen, then poll the driver.
use std::{collections::BTreeSet, future::Future, pin::pin, sync::Arc, time::Duration};

use detcd_core::{
    event::NodeEvent,
    format::wal::Metadata,
    replica::{self, Recovered, Replica, bootstrap_log},
    state_machine::membership::{Member, Membership, cluster_id},
    types::{Index, MemberId, Term},
};
use futures::{
    FutureExt,
    future::{Either, LocalBoxFuture, join, select},
};
use tokio::sync::Notify;

use crate::{
    api,
    api::{
        Api, Served,
        web::{pages, pages::Pages},
    },
    config::{CLUSTER_VERSION, ClusterState, Config, CorruptionChecks, parse_url},
    driver::{Driver, Step},
    error::{ExitReason, Failure},
    long_work::fair_queue::FairQueue,
    metrics::{MeasuredDisk, Metrics},
    net::drain::{ShutdownSender, ShutdownSignal, shutdown_signal},
    peers,
    peers::{FoundCluster, Peers, find_cluster, refuse_second_bootstrap},
    runtime::{
        host::{ConnectionKind, Host, Listener, Net},
        tasks,
    },
    shared::{
        inbox::{DriverInput, Handle},
        status::Overview,
        tokens::Issuer,
    },
    storage,
    storage::{
        CatchUp, Storage,
        checkpoint::Checkpoints,
        directory_id::{Beginning, DirectoryId, Identities},
    },
    upkeep::{cluster_version, compactor, corruption::Checker, repair, space_alarm},
};

/// Resolves when the node is to stop cleanly.
pub type Stop = std::pin::Pin<Box<dyn Future<Output = ()> + Send>>;

/// A hook that can wrap the replica before the driver gets it. Tests use it to inject bugs.
pub type Wrap<'a> = Box<dyn FnOnce(Replica) -> Box<dyn Step> + 'a>;

/// Runs a node until it is stopped or cannot go on.
///
/// The future is boxed, because the code of an `async fn` is compiled again in each crate that awaits it.
pub fn run_with(config: Config, host: Host, stop: Stop, wrap: Wrap<'_>) -> LocalBoxFuture<'_, ExitReason> {
    Box::pin(run(config, host, stop, wrap))
}

async fn run(config: Config, host: Host, stop: Stop, wrap: Wrap<'_>) -> ExitReason {
    // Watch `stop` during startup too, so that a member can be stopped while it reads its log or looks for its cluster.
    let stop = stop.shared();
    let Started { mut driver, handle, shutdown } = match select(pin!(start(&config, &host, wrap)), stop.clone()).await {
        Either::Left((Ok(started), _)) => started,
        Either::Left((Err(failure), _)) => {
            host.probe.note(NodeEvent::Stopped { reason: failure.to_string() });
            return ExitReason::Failed(failure);
        }
        Either::Right(..) => return ExitReason::Stopped,
    };
    let asked_to_stop = stop.clone();
    // Keep polling `stop`, even while the member shuts down for a repair, because the host notices a request to stop
    // only while this future is polled.
    tasks::spawn(stop.clone());
    tasks::spawn(async move {
        match select(stop, pin!(repair_is_ordered(&config, &host, &handle))).await {
            Either::Left(..) => tracing::info!(target: "node", "stopping on request"),
            Either::Right(..) => tracing::warn!(target: "repair", "stopping, to start again with a repair"),
        }
        shutdown.send(&*host.clock, Duration::from_millis(handle.limits.request_timeout_ms)).await;
        // A client may already have the answer to a write that this member does not yet know to be committed. The last
        // checkpoint must include that write, because operators copy it as a backup. So make a linearizable read first,
        // with a time limit, because without a quorum it gets no answer.
        select(pin!(handle.read()), host.clock.sleep(Duration::from_millis(config.heartbeat_ms))).await;
        handle.push(DriverInput::Stop);
    });
    let reason = (&mut driver).await;
    driver.discard();
    match reason {
        ExitReason::Stopped if asked_to_stop.now_or_never().is_none() => ExitReason::Repair,
        reason => reason,
    }
}

/// Waits for an order to repair this member, and writes the order to disk, so that the next start begins with the
/// repair.
async fn repair_is_ordered(config: &Config, host: &Host, handle: &Handle) {
    loop {
        handle.repair.given().await;
        match storage::repair::order(config, &*host.disk).await {
            Ok(()) => return,
            Err(failure) => {
                handle.repair.fail();
                tracing::error!(target: "repair", %failure, "cannot begin the repair of this member");
            }
        }
    }
}

/// A member that is fully set up. It begins to run when its driver is first polled.
struct Started {
    driver: Driver,
    handle: Handle,
    shutdown: ShutdownSender,
}

async fn start(config: &Config, host: &Host, wrap: Wrap<'_>) -> Result<Started, Failure> {
    let clients = listen_for_clients(config, host).await?;
    let observers = listen(host, "--listen-metrics-urls", &config.listen_metrics_urls).await?;
    let mut peers = listen(host, "--listen-peer-urls", &config.listen_peer_urls).await?;
    let has_data = storage::exists(config, &*host.disk).await?;
    let metrics = Arc::new(Metrics::new(config));
    let (disk, clock) = (host.disk.clone(), host.clock.clone());
    let measured = Host { disk: Arc::new(MeasuredDisk { disk, clock, metrics: metrics.clone() }), ..host.clone() };
    let mut catch_up = CatchUp::new(host.probe.follows_entries());
    let opening = open(config, &measured, has_data, &mut catch_up);
    let opened = peers::answer_while_starting(&mut peers, &host.clock, has_data, opening).await?;
    let Opened { mut storage, metadata, mut recovered, remotes, identities } = opened;
    let last_foreign = recovered.settle_foreign_entries(config.learners_max).or(catch_up.last_foreign);
    let membership = recovered.committed_membership(config.learners_max);
    check_member(config, metadata.member, &membership)?;
    check_learners(config, membership.members())?;
    let directory =
        DirectoryId::open(host.disk.clone(), &config.data_dir, host.seed, beginning(metadata, &recovered)).await?;
    let directory = Arc::new(directory);
    let remembered = directory.remember(&identities, None, |_| false).await;
    remembered.map_err(|error| Failure::Disk { action: "write", path: config.data_dir.clone(), error })?;
    log_identity(config, metadata);
    catch_up.events(&recovered).into_iter().for_each(|event| host.probe.note(event));
    let checkpoints = Checkpoints::new(config, host.clone(), storage.snapshots().clone(), last_foreign);
    let replica = Replica::new(replica_config(config, host, metadata), recovered);
    let handle = Handle::new(overview(config, host, metadata, &replica));
    repair::accept_orders(config, host, &handle.repair).await;
    if let Some(interval) = config.corruption_checks.interval {
        checkpoints.verify_regularly(interval);
    }
    storage.time_syncs(host.clock.clone(), metrics.clone());
    let (urls, snapshots) = (&config.advertise_peer_urls, storage.snapshots().clone());
    let context =
        peers::Context::new(host.clone(), handle.clone(), urls, directory.clone(), snapshots, metrics.clone());
    let driver_peers = Peers::new(context.clone(), config.heartbeat_ms);
    context.add_remotes(remotes.into_iter().map(|member| (member.id, member.peer_urls)));
    for listener in peers {
        tasks::spawn(peers::serve(context.clone(), listener));
    }
    let leader_lost = Arc::<Notify>::default();
    let snapshots = storage.snapshots().clone();
    let api = Api::new(config, host, &handle, directory, snapshots, metrics.clone(), leader_lost.clone());
    for listener in observers {
        tasks::spawn(pages::serve(Pages::new(handle.clone(), metrics.clone(), host.clone()), listener));
    }
    let checker = api.checker.clone();
    let (shutdown, signal) = shutdown_signal();
    let serve = serve_clients(handle.clone(), api, clients, config.clone(), signal);
    tasks::spawn(announce(host.clone(), handle.clone(), serve));
    tasks::spawn(tick(host.clone(), handle.clone(), config.heartbeat_ms));
    look_after_the_store(config, host, &handle, checker);
    tasks::spawn(watch_leader(host.clone(), handle.clone(), config.election_ms, leader_lost));
    let driver = Driver::new(wrap(replica), storage, checkpoints, host.clone(), handle.clone(), driver_peers, metrics);
    Ok(Started { driver, handle, shutdown })
}

/// Determines the origin of a data directory that has no identity yet: it was created with the cluster, taken over from
/// etcd, or created when the member joined.
fn beginning(metadata: Metadata, recovered: &Recovered) -> Beginning {
    let state = &recovered.snapshot.0;
    // A log that is still in term 1 belongs to a cluster that was just bootstrapped or restored, because the first
    // election raises the term.
    if recovered.hard_state.term == Term(1) {
        Beginning::WithCluster(state.store.revision().0)
    } else if state.membership.get(metadata.member).is_some_and(Member::has_run) {
        Beginning::FromEtcd
    } else {
        Beginning::Joined
    }
}

fn overview(config: &Config, host: &Host, metadata: Metadata, replica: &Replica) -> Overview {
    // As in etcd, the request timeout includes two election timeouts.
    let mut limits = config.limits;
    limits.request_timeout_ms += 2 * config.election_ms;
    let issuer = Issuer::new(config.auth.clone(), host.secret, replica.status().committed);
    Overview::new(
        metadata,
        replica.status(),
        replica.state_machine(),
        limits,
        issuer,
        FairQueue::new(host.clock.clone()),
    )
}

/// Starts serving clients, after the corruption check if there is one. Returns whether clients are being served.
async fn serve_clients(
    handle: Handle,
    api: Api,
    listeners: Vec<(Box<dyn Listener>, Served)>,
    config: Config,
    signal: ShutdownSignal,
) -> bool {
    if config.corruption_checks.at_start {
        let checking =
            api.checker.check_at_start(handle.committed_at_start(), Duration::from_millis(config.election_ms));
        match select(pin!(checking), pin!(signal.sent())).await {
            Either::Left((Ok(()), _)) => {}
            Either::Left((Err(failure), _)) => {
                handle.push(DriverInput::Fail(failure));
                return false;
            }
            Either::Right(..) => return false,
        }
    }
    for (listener, served) in listeners {
        tasks::spawn(api::serve(api.clone(), listener, served, config.keep_alive, signal.clone()));
    }
    true
}

/// Starts the tasks that compact the store, look for corruption and for a shortage of space, and keep the cluster
/// version up to date.
fn look_after_the_store(config: &Config, host: &Host, handle: &Handle, checker: Checker) {
    if let Some(retention) = config.retention {
        tasks::spawn(compactor::run(host.clone(), handle.clone(), retention));
    }
    let CorruptionChecks { at_start, interval, compactions_interval } = config.corruption_checks;
    if config.auto_repair || at_start || interval.is_some() || compactions_interval.is_some() {
        tasks::spawn(checker.clone().keep_confirmed());
    }
    if let Some(interval) = interval {
        tasks::spawn(checker.clone().run(interval));
    }
    if let Some(interval) = compactions_interval {
        tasks::spawn(checker.run_for_compactions(interval));
    }
    tasks::spawn(cluster_version::keep_up_to_date(host.clone(), handle.clone()));
    tasks::spawn(space_alarm::watch(config.clone(), host.clone(), handle.clone()));
}

/// Logs which member this is.
fn log_identity(config: &Config, metadata: Metadata) {
    let (member, cluster, data_dir) = (metadata.member, metadata.cluster, config.data_dir.display());
    let Config { listen_client_urls, listen_client_http_urls, listen_peer_urls, .. } = config;
    let version = env!("CARGO_PKG_VERSION");
    tracing::info!(
        target: "node", version, name = config.name, %data_dir, %member, %cluster, ?listen_client_urls,
        ?listen_client_http_urls, ?listen_peer_urls,
        "this member"
    );
}

async fn listen_for_clients(config: &Config, host: &Host) -> Result<Vec<(Box<dyn Listener>, Served)>, Failure> {
    let (urls, http_urls) = (&config.listen_client_urls, &config.listen_client_http_urls);
    let (all, http) = (
        listen(host, "--listen-client-urls", urls).await?.into_iter().zip(urls),
        listen(host, "--listen-client-http-urls", http_urls).await?.into_iter().zip(http_urls),
    );
    let all = all.map(|pair| (pair, true, http_urls.is_empty()));
    let served = all.chain(http.map(|pair| (pair, false, true))).map(|((listener, url), grpc, http)| {
        (listener, Served { grpc, http, has_tls: parse_url(url).is_some_and(|(_, tls)| tls) })
    });
    Ok(served.collect())
}

/// Listens on these URLs. `flag` is the command-line flag that names them.
async fn listen(host: &Host, flag: &'static str, urls: &[String]) -> Result<Vec<Box<dyn Listener>>, Failure> {
    let (role, name) = match flag {
        "--listen-peer-urls" => (ConnectionKind::Peer, "peers"),
        _ => (ConnectionKind::Client, "clients"),
    };
    let mut listeners = Vec::new();
    for url in urls {
        let listener = host.net.listen(role, url).await;
        let failed = |error| Failure::Listen { role: name, flag, url: url.clone(), error };
        listeners.push(listener.map_err(failed)?);
    }
    Ok(listeners)
}

/// The data with which a member starts.
struct Opened {
    storage: Storage,
    metadata: Metadata,
    recovered: Recovered,
    /// The other members, as peers have listed them. They are used while this member's own log does not list them yet.
    remotes: Vec<Member>,
    /// The identities of the other members' data directories, as far as a peer reported them.
    identities: Identities,
}

/// Opens the data directory. Without data there, creates it for a new cluster or for a member that joins one.
async fn open(config: &Config, host: &Host, has_data: bool, catch_up: &mut CatchUp) -> Result<Opened, Failure> {
    if has_data {
        let (mut storage, metadata, mut recovered) = repair::open(config, host, catch_up).await?;
        if config.force_new_cluster {
            remove_others(config, &mut storage, metadata, &mut recovered).await?;
        }
        // The log is empty if this member joined a cluster but stopped before it received any entry. It must then ask
        // its peers for the members again.
        let is_empty = recovered.last() == Index(0);
        let (mut remotes, mut identities) = Default::default();
        if is_empty {
            let found = find_cluster(config, host, Some(metadata.member)).await?;
            (remotes, identities) = (found.members, found.identities);
            identities.remove(&metadata.member);
        }
        return Ok(Opened { storage, metadata, recovered, remotes, identities });
    }
    let (metadata, recovered, remotes, identities) = match config.initial_cluster_state {
        ClusterState::New => {
            let (metadata, log) = bootstrap(config, host).await?;
            let identities = refuse_second_bootstrap(config, host, metadata).await?;
            (metadata, log, Vec::new(), identities)
        }
        ClusterState::Existing => {
            let FoundCluster { metadata, members, identities } = find_cluster(config, host, None).await?;
            check_learners(config, &members)?;
            (metadata, Recovered::default(), members, identities)
        }
    };
    let storage = Storage::create(config, host.disk.clone(), metadata, &recovered).await?;
    Ok(Opened { storage, metadata, recovered, remotes, identities })
}

/// Makes this member the only one of its cluster.
async fn remove_others(
    config: &Config,
    storage: &mut Storage,
    metadata: Metadata,
    recovered: &mut Recovered,
) -> Result<(), Failure> {
    let (member, cluster) = (metadata.member, metadata.cluster);
    let batches =
        recovered.remove_others(member, config.learners_max).map_err(|_| Failure::Removed { member, cluster })?;
    if batches.is_empty() {
        return Ok(());
    }
    storage.append(&batches).await?;
    tracing::warn!(target: "node", %member, "--force-new-cluster: removed all other members from the cluster");
    Ok(())
}

/// Returns this member's id and the log with which all initial members of a new cluster start.
async fn bootstrap(config: &Config, host: &Host) -> Result<(Metadata, Recovered), Failure> {
    let initial = config.initial_members();
    let mut urls = config.advertise_peer_urls.clone();
    urls.sort();
    let named = config.initial_cluster.iter().zip(&initial).find(|(listed, _)| listed.name == config.name);
    let own = match named {
        Some((_, own)) if own.peer_urls == urls || stand_for_the_same(&*host.net, &own.peer_urls, &urls).await => own,
        _ => return Err(Failure::NotInCluster { name: config.name.clone(), urls }),
    };
    let metadata = Metadata { member: own.id, cluster: cluster_id(&initial) };
    Ok((metadata, bootstrap_log(&initial)))
}

/// Returns whether the two lists of URLs resolve to the same addresses. One flag may use a host name, and another its
/// IP address.
async fn stand_for_the_same(net: &dyn Net, one: &[String], other: &[String]) -> bool {
    let mut addresses = [BTreeSet::new(), BTreeSet::new()];
    for (urls, addresses) in [one, other].into_iter().zip(&mut addresses) {
        for url in urls {
            let Ok(address) = net.resolve(url).await else { return false };
            addresses.insert(address);
        }
    }
    addresses[0] == addresses[1]
}

fn replica_config(config: &Config, host: &Host, metadata: Metadata) -> replica::Config {
    replica::Config {
        id: metadata.member,
        name: config.name.clone(),
        client_urls: config.advertise_client_urls.clone(),
        cluster_version: CLUSTER_VERSION.to_owned(),
        heartbeat_ms: config.heartbeat_ms,
        election_ms: config.election_ms,
        request_bytes_max: config.request_bytes_accepted(),
        limits: config.limits,
        watch_progress_ms: config.watch_progress_ms,
        lease_checkpoint_ms: config.lease_checkpoint_ms,
        strict_reconfig_check: config.strict_reconfig_check,
        pre_vote: config.pre_vote,
        learners_max: config.learners_max,
        seed: host.seed,
    }
}

/// Sends a tick to the driver in each interval. After a pause of the process there is one tick, not one for each
/// interval that was missed.
async fn tick(host: Host, handle: Handle, heartbeat_ms: u64) {
    let interval = Duration::from_millis(heartbeat_ms);
    let mut next = host.clock.now() + interval;
    loop {
        let now = host.clock.now();
        host.clock.sleep(next.saturating_sub(now)).await;
        handle.push(DriverInput::Tick);
        let now = host.clock.now();
        next = if now > next + interval { now + interval } else { next + interval };
    }
}

/// Reports the event `Serving` once this member accepts clients, a leader is known, and linearizable reads succeed.
async fn announce(host: Host, handle: Handle, accepts_clients: impl Future<Output = bool>) {
    let caught_up = async {
        while handle.read().await.is_err() {
            host.clock.sleep(Duration::from_millis(100)).await;
        }
        handle.set_caught_up();
    };
    if let (true, ()) = join(accepts_clients, caught_up).await {
        host.probe.note(NodeEvent::Serving);
    }
}

/// Notifies the streams that require a leader when this member has had no leader for three election timeouts, as etcd's
/// `monitorLeader` does.
async fn watch_leader(host: Host, handle: Handle, election_ms: u64, lost: Arc<Notify>) {
    let mut timeouts = 0;
    loop {
        host.clock.sleep(Duration::from_millis(election_ms)).await;
        timeouts = if handle.status().leader.is_none() { timeouts + 1 } else { 0 };
        if timeouts == 3 {
            lost.notify_waiters();
        }
    }
}

/// Fails if the data directory belongs to another member, for example because it was copied from that member's machine.
/// This check comes before any raft message. Otherwise this process would acknowledge entries in that member's name,
/// although that member's disk does not have them.
fn check_member(config: &Config, member: MemberId, membership: &Membership) -> Result<(), Failure> {
    let urls = &config.advertise_peer_urls;
    let advertised = |member: &&Member| member.peer_urls.iter().any(|url| urls.contains(url));
    match membership.members().find(advertised).map(|member| member.id) {
        Some(other) if other != member && membership.get(member).is_some() => {
            Err(Failure::WrongMember { path: config.data_dir.clone(), member, other, urls: urls.clone() })
        }
        _ => Ok(()),
    }
}

/// Fails if the cluster has more learners than this member's limit, as etcd's `ValidateMaxLearnerConfig` does. If its
/// limit were lower than that of the other members, this member would refuse a learner that an etcd member has added.
fn check_learners<'a>(config: &Config, members: impl IntoIterator<Item = &'a Member>) -> Result<(), Failure> {
    let learners = members.into_iter().filter(|member| member.is_learner).count();
    if learners > config.learners_max { Err(Failure::TooManyLearners { learners }) } else { Ok(()) }
}
