//! Connections with the other members: etcd's peer protocol over HTTP/1.1 (`server/etcdserver/api/rafthttp`).
//!
//! Each member dials every other member and *receives* over the connection that it dialled: the answer to its GET is an
//! endless stream of raft messages. So two members have two streams, one for each direction.
//!
//! Before raft messages flow, the two compare the data directories that they know of (`identity.rs`). A member whose
//! disk was replaced is recognised there.
//!
//! A peer's messages wait in [`Outgoing`], up to a number of bytes. Beyond that limit, or while the peer has no stream
//! open, messages are dropped and the replica is told. Raft resends the messages that it still needs.
//!
//! Each snapshot is sent in a separate request (`snapshot.rs`), one at a time to each peer.
//!
//! A member that joins must talk to peers before its log lists them, and its peers must talk to it before their logs
//! list it. Such peers are *remotes*. They are dialled like members until the log says whether they are members.
//!
//! This module may use `config`, `error`, `gate`, `long_work`, `metrics`, `net`, `runtime`, `shared` and `storage`.
pub mod calls;
mod client;
mod identity;
mod join;
pub mod routes;
pub mod serve;
#[cfg(test)]
mod tests;
mod transport;

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use detcd_core::{
    consensus::Message,
    event::{MessageKind, NodeEvent},
    limits::REMOTES_MAX,
    rare::{self, Rare},
    replica::{self, Snapshot},
    state_machine::membership::Membership,
    types::{ClusterId, MemberId, Term},
};
use futures::{future::AbortHandle, task::AtomicWaker};
use http::HeaderMap;
use parking_lot::Mutex;

use self::{
    calls::probing,
    transport::{dial, outgoing::Outgoing, requests, snapshot, snapshot_slot::SnapshotSlot},
};
pub use self::{
    calls::{
        hash::{PeerHash, ask as ask_for_hash},
        lease::LeaseClient,
        promote::ask_to_promote,
    },
    join::{FoundCluster, ask_for_members, find_cluster, refuse_second_bootstrap},
    serve::{answer_while_starting, serve},
};
use crate::{
    metrics::{Metrics, Traffic},
    runtime::{host::Host, tasks},
    shared::inbox::{DriverInput, Handle},
    storage::{directory_id::DirectoryId, snapshots::Snapshots},
};

/// The oldest version of etcd whose peer protocol detcd understands.
const MIN_CLUSTER_VERSION: &str = "3.0.0";

/// The leader, and the URLs at which other members reach it.
pub struct Leader {
    pub id: MemberId,
    pub urls: Vec<String>,
}

/// The most messages with clients' proposals that may wait for a connection to the leader.
const PROPOSALS_MAX: usize = 1_000;

/// The state that is shared by all tasks that talk to peers.
#[derive(Clone)]
pub struct Context {
    pub host: Host,
    pub handle: Handle,
    pub member: MemberId,
    pub cluster: ClusterId,
    /// This member's advertised peer URLs, separated by commas.
    pub urls: Arc<str>,
    /// Identifies this run of the process, and changes at each start. A peer that sees a new value closes the streams
    /// of the previous run.
    run: Arc<str>,
    directory: Arc<DirectoryId>,
    table: Arc<Mutex<PeerTable>>,
    snapshots: Snapshots,
    metrics: Arc<Metrics>,
    snapshot_slot: Arc<SnapshotSlot>,
}

/// The peers that this member dials.
#[derive(Default)]
struct PeerTable {
    /// The membership as of the last conf change that is durably committed.
    membership: Arc<Membership>,
    /// The peer URLs of remotes, which are peers that may be members although this member's log does not list them yet.
    remotes: BTreeMap<MemberId, Vec<String>>,
    /// Members and remotes, without this member.
    peers: BTreeMap<MemberId, Arc<Peer>>,
}

/// One other member.
pub struct Peer {
    id: MemberId,
    urls: Mutex<Vec<String>>,
    outgoing: Outgoing,
    incoming: Incoming,
    /// Aborts the snapshot that is being sent to the peer, if there is one.
    sending: Mutex<Option<AbortHandle>>,
    /// The number of snapshots that did not reach the peer.
    snapshots_lost: AtomicUsize,
    /// Whether the peer is no longer a member, so that its connections must end.
    gone: AtomicBool,
    /// The conflict between the peer's data directory and this member's, if one was seen.
    conflict: Mutex<Option<identity::Seen>>,
    traffic: Arc<Traffic>,
}

/// The stream from a peer to this member.
#[derive(Default)]
struct Incoming {
    /// Whether anything has arrived since the last tick.
    heard: AtomicBool,
    /// The ticks since anything arrived, counted while the stream is up.
    silent_ticks: AtomicU64,
    /// Whether the stream must be closed and dialled again.
    cut: AtomicBool,
    waker: AtomicWaker,
    /// Identifies the run (one start) of the peer's process that answered last. `None` if the peer does not report one,
    /// as with etcd members.
    run: Mutex<Option<Arc<str>>>,
    /// The time at which the stream was connected, by this member's clock. `None` while it is down.
    since: Mutex<Option<Duration>>,
    /// A sign that two processes may be running as this peer. It is set when one process asks for a stream while a
    /// different one answers at the peer's URL. It holds the run id of the asking process, and the time of its request.
    disputed: Mutex<Option<(Arc<str>, Duration)>>,
}

impl Incoming {
    fn cut(&self) {
        self.cut.store(true, Relaxed);
        self.waker.wake();
    }

    /// Returns whether the peer's process has restarted since the time `then`. `run` is the run id that the peer
    /// reported at that time. For a peer that reports no run id, a new connection counts as a restart.
    fn has_restarted(&self, run: Option<&str>, then: Duration) -> bool {
        match (run, self.run.lock().as_deref()) {
            (Some(then), Some(now)) => then != now,
            (Some(_), None) => false,
            (None, _) => self.is_newer(then),
        }
    }

    /// Returns whether the stream was connected after this time.
    fn is_newer(&self, then: Duration) -> bool {
        self.since.lock().is_some_and(|since| since > then)
    }

    /// Decides whether the peer's process may have the stream that it asks for. `run` identifies that process.
    ///
    /// If this member's incoming stream comes from a different process of the peer, that older process has usually died
    /// without closing the stream, because its machine lost power. So the incoming stream is dialled again. If the
    /// older process answers again, two processes are running as the same member, and only the one that answers at the
    /// peer's URL may take part.
    fn accepts_run(&self, run: &str, now: Duration) -> bool {
        let is_up = self.since.lock().is_some();
        if !is_up || self.run.lock().as_deref().is_none_or(|answering| answering == run) {
            return true;
        }
        let mut disputed = self.disputed.lock();
        if disputed.as_ref().is_some_and(|(before, asked)| **before == *run && self.is_newer(*asked)) {
            return false;
        }
        *disputed = Some((run.into(), now));
        self.cut();
        true
    }
}

/// The header in requests and answers that identifies the run of the member's process. etcd members neither send nor
/// read it.
const RUN_HEADER: &str = "X-Detcd-Run";

impl Context {
    pub fn new(
        host: Host,
        handle: Handle,
        urls: &[String],
        directory: Arc<DirectoryId>,
        snapshots: Snapshots,
        metrics: Arc<Metrics>,
    ) -> Context {
        Context {
            member: handle.member,
            cluster: handle.cluster,
            handle,
            run: format!("{:016x}", host.seed).into(),
            host,
            urls: urls.join(",").into(),
            directory,
            table: Arc::default(),
            snapshots,
            metrics,
            snapshot_slot: Arc::default(),
        }
    }

    /// Adds peers that may be members although this member's log does not list them yet.
    pub fn add_remotes(&self, remotes: impl IntoIterator<Item = (MemberId, Vec<String>)>) {
        let mut table = self.table.lock();
        for (id, urls) in remotes.into_iter().filter(|(id, _)| *id != self.member) {
            if table.remotes.len() < REMOTES_MAX {
                table.remotes.insert(id, urls);
            } else {
                rare::reached(Rare::RemoteIgnored);
            }
        }
        self.connect(&mut table);
    }

    /// Starts to dial new peers, and ends the connections of removed ones.
    fn connect(&self, table: &mut PeerTable) {
        let PeerTable { membership, remotes, peers } = table;
        remotes.retain(|id, _| membership.get(*id).is_none() && !membership.is_removed(*id));
        let members = membership.members().map(|member| (member.id, &member.peer_urls));
        let all = members.chain(remotes.iter().map(|(id, urls)| (*id, urls)));
        let wanted: BTreeMap<_, _> = all.filter(|(id, _)| *id != self.member).collect();
        for (_, peer) in peers.extract_if(.., |id, _| !wanted.contains_key(id)) {
            peer.gone.store(true, Relaxed);
            peer.outgoing.finish();
            peer.incoming.cut();
            self.metrics.forget_peer(peer.id);
            // The queue is dropped in the end, because the peer may never read it.
            let patience = self.host.clock.sleep(Duration::from_millis(self.handle.limits.peer_read_timeout_ms));
            tasks::spawn(async move {
                patience.await;
                peer.outgoing.close();
            });
        }
        for (id, urls) in wanted {
            match peers.get(&id) {
                Some(peer) => peer.urls.lock().clone_from(urls),
                None => {
                    let peer = Arc::new(Peer { traffic: self.metrics.peer(id), ..Peer::new(id, urls.clone()) });
                    peers.insert(id, peer.clone());
                    tasks::spawn(probing::keep_probing(self.clone(), peer.clone()));
                    tasks::spawn(requests::keep_sending(self.clone(), peer.clone()));
                    tasks::spawn(dial::keep_dialling(self.clone(), peer));
                }
            }
        }
    }

    fn peer(&self, id: MemberId) -> Option<Arc<Peer>> {
        self.table.lock().peers.get(&id).cloned()
    }
}

impl Peer {
    fn new(id: MemberId, urls: Vec<String>) -> Peer {
        Peer {
            id,
            urls: Mutex::new(urls),
            outgoing: Outgoing::default(),
            incoming: Incoming::default(),
            sending: Mutex::default(),
            snapshots_lost: AtomicUsize::new(0),
            gone: AtomicBool::new(false),
            conflict: Mutex::default(),
            traffic: Arc::default(),
        }
    }

    /// Returns the URL to try after this many failed attempts: each of the peer's URLs in turn.
    fn url(&self, attempt: usize) -> String {
        let urls = self.urls.lock();
        urls.get(attempt % urls.len().max(1)).cloned().unwrap_or_default()
    }

    /// Returns all of the peer's URLs, starting with the one for this attempt.
    fn urls(&self, attempt: usize) -> Vec<String> {
        let mut urls = self.urls.lock().clone();
        let first = attempt % urls.len().max(1);
        urls.rotate_left(first);
        urls
    }
}

/// A proposal that waits for a connection: see [`Peers::proposals`].
struct WaitingProposal {
    message: Message,
    /// The term in which the client made the request.
    term: Term,
    ticks_left: u64,
}

/// The driver's interface to the peers.
pub struct Peers {
    context: Context,
    membership: Arc<Membership>,
    silence_ticks: u64,
    /// Members to which a message was dropped. The replica is told only at the next tick, because it would otherwise
    /// resend the message at once.
    unreachable: Vec<MemberId>,
    /// Client proposals that cannot be forwarded yet, because the leader has not opened its stream from this member.
    /// That happens briefly after a start. Proposals are kept because, unlike other messages, raft does not resend
    /// them.
    proposals: Vec<WaitingProposal>,
    /// Whether this member has recorded that a quorum accepted its data directory.
    was_accepted: bool,
    /// The number of consecutive ticks in which a quorum has accepted this run of the process, and no peer has refused
    /// it.
    accepted_ticks: u64,
    /// Once `accepted_ticks` reaches this number, any peer that would refuse this run of the process has had time to
    /// say so.
    lasting_ticks: u64,
}

impl Peers {
    pub fn new(context: Context, heartbeat_ms: u64) -> Peers {
        let silence_ticks = (context.handle.limits.peer_read_timeout_ms / heartbeat_ms).max(3);
        let was_accepted = context.directory.is_accepted();
        let lasting_ticks = 2 * context.handle.limits.directory_conflict_ms / heartbeat_ms + 2;
        Peers {
            context,
            membership: Arc::default(),
            silence_ticks,
            unreachable: Vec::new(),
            proposals: Vec::new(),
            was_accepted,
            accepted_ticks: 0,
            lasting_ticks,
        }
    }

    /// Switches to this membership: dials new members, and disconnects from removed ones.
    pub fn follow(&mut self, membership: &Arc<Membership>) {
        if Arc::ptr_eq(membership, &self.membership) {
            return;
        }
        self.membership = membership.clone();
        let mut table = self.context.table.lock();
        table.membership = membership.clone();
        self.context.connect(&mut table);
    }

    /// Returns the peers that are connected, and those that have been connected long enough to count as healthy.
    pub fn connectivity(&self, now: Duration) -> replica::Peers {
        let healthy_after_ms = self.context.handle.limits.peer_healthy_after_ms;
        let table = self.context.table.lock();
        let since = |peer: &Peer| *peer.incoming.since.lock();
        let up = table.peers.values().filter_map(|peer| Some((peer.id, now.saturating_sub(since(peer)?))));
        let up: Vec<_> = up.collect();
        let healthy = |(_, time): &&(MemberId, Duration)| time.as_millis() as u64 >= healthy_after_ms;
        replica::Peers {
            connected: up.iter().map(|(id, _)| *id).collect(),
            healthy: up.iter().filter(healthy).map(|(id, _)| *id).collect(),
        }
    }

    /// Sends a snapshot in the background. The replica is told whether it arrived.
    pub fn send_snapshot(&self, message: Message, snapshot: Snapshot) {
        tasks::spawn(snapshot::send(self.context.clone(), message, snapshot));
    }

    /// Queues a message for the peer that it names, or drops it. `term` returns the current term.
    pub fn send(&mut self, message: &Message, term: impl FnOnce() -> Term) {
        let id = message.to();
        if self.push(message) {
            return;
        }
        let bytes: usize = self.proposals.iter().map(|waiting| waiting.message.data_bytes()).sum();
        let has_room = self.proposals.len() < PROPOSALS_MAX && bytes < self.context.handle.limits.peer_queue_bytes_max;
        if message.kind() == MessageKind::Propose && has_room {
            let (message, ticks_left) = (message.clone(), self.silence_ticks);
            self.proposals.push(WaitingProposal { message, term: term(), ticks_left });
            return;
        }
        rare::reached(Rare::PeerMessageDropped);
        if let Some(peer) = self.context.table.lock().peers.get(&id) {
            peer.traffic.sent_failures.fetch_add(1, Relaxed);
        }
        if !self.unreachable.contains(&id) {
            self.unreachable.push(id);
        }
    }

    fn push(&self, message: &Message) -> bool {
        let bytes_max = self.context.handle.limits.peer_queue_bytes_max;
        let table = self.context.table.lock();
        table.peers.get(&message.to()).is_some_and(|peer| peer.outgoing.push(message, bytes_max))
    }

    /// Sends the proposals that wait for the leader. Proposals from an earlier term are dropped, because their clients
    /// are told that they may be lost, and may have retried them.
    fn retry_proposals(&mut self, term: Term) {
        for mut waiting in std::mem::take(&mut self.proposals) {
            if waiting.term == term && waiting.ticks_left > 0 && !self.push(&waiting.message) {
                waiting.ticks_left -= 1;
                self.proposals.push(waiting);
            }
        }
    }

    /// Sends keep-alives on idle streams, and closes streams on which the peer has stopped sending or reading. Also
    /// stops this member if conflicts with its peers show that its data does not belong to the cluster.
    pub fn tick(&mut self, handle: &Handle, term: Term) {
        self.retry_proposals(term);
        handle.push_all(self.unreachable.drain(..).map(DriverInput::Unreachable));
        let table = self.context.table.lock();
        for peer in table.peers.values() {
            peer.outgoing.tick(self.silence_ticks);
            let incoming = &peer.incoming;
            if incoming.heard.swap(false, Relaxed) {
                incoming.silent_ticks.store(0, Relaxed);
            } else if incoming.silent_ticks.fetch_add(1, Relaxed) == self.silence_ticks {
                incoming.cut();
            }
        }
        let (now, limits) = (self.context.host.clock.now(), &self.context.handle.limits);
        let peers = table.peers.values().map(|peer| (&**peer, peer.lasting_conflict(now, limits)));
        let verdict = identity::verdict(self.context.member, &table.membership, peers, self.was_accepted);
        self.accepted_ticks =
            if verdict.is_accepted && verdict.failure.is_none() { self.accepted_ticks + 1 } else { 0 };
        if self.accepted_ticks == self.lasting_ticks {
            let directory = self.context.directory.clone();
            // Ignore an error. If the directory's identity file cannot be written, the old runs simply stay in it.
            tasks::spawn(async move { drop(directory.forget_old_runs().await) });
        }
        handle.push_all(verdict.failure.map(DriverInput::Fail));
        if verdict.is_accepted && !self.was_accepted {
            self.was_accepted = true;
            let directory = self.context.directory.clone();
            // Ignore an error. If the directory's identity file cannot be written now, it is written after the next
            // start.
            tasks::spawn(async move { drop(directory.set_accepted().await) });
        }
    }
}

fn cluster_id(headers: &HeaderMap) -> Option<ClusterId> {
    hex(headers, "X-Etcd-Cluster-ID").map(ClusterId)
}

fn hex(headers: &HeaderMap, name: &str) -> Option<u64> {
    u64::from_str_radix(headers.get(name)?.to_str().ok()?, 16).ok()
}

/// Returns a version's major and minor number.
fn parse_version(text: &str) -> Option<(u64, u64)> {
    let mut parts = text.split('.');
    let mut next = || parts.next()?.parse().ok();
    Some((next()?, next()?))
}

fn note(context: &Context, event: NodeEvent) {
    context.metrics.observe(&event);
    context.host.probe.note(event);
}
