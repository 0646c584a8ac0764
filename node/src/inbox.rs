//! The driver's inbox, and the [`Handle`] through which all other tasks use the driver.
use std::{
    collections::VecDeque,
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    task::Context,
};

use bytes::Bytes;
use detcd_core::{
    consensus::Message,
    error::RequestError,
    format::wal::Metadata,
    limits::Limits,
    mvcc::HistoryHash,
    replica::{Answer, AppliedLongCommand, Snapshot, Status},
    state_machine::{
        Downgrade, Response, StateMachine,
        command::{Command, CommandMessage, EncodedCommand},
        membership::{ConfChange, Membership},
        version::MinorVersion,
    },
    types::{ClusterId, Index, LeaseId, MemberId, Revision, StreamId, TraceId},
    watch,
};
use futures::task::AtomicWaker;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::{
    background, compaction_hashes::CompactionHashes, error::Failure, host::Threads, storage::snapshots::Written,
    turns::Turns, watch_queue::WatchQueue,
};

/// Commands of this length or longer are encoded on another thread, in bytes.
const BACKGROUND_ENCODING_BYTES: usize = 256 << 10;

/// A state machine as of some moment. Reading it blocks no other task.
pub type View = Arc<StateMachine>;

pub enum DriverInput {
    Tick,
    Message(Message),
    /// Messages to this peer were dropped.
    Unreachable(MemberId),
    Propose {
        command: EncodedCommand,
        trace: TraceId,
        reply: oneshot::Sender<Answer>,
    },
    /// Asks for a view that is current (a linearizable read).
    Read {
        reply: oneshot::Sender<Result<View, RequestError>>,
    },
    /// Asks for a view of this member's state, however old.
    View {
        reply: oneshot::Sender<Result<View, RequestError>>,
    },
    OpenWatches {
        stream: StreamId,
        updates: Arc<WatchQueue>,
    },
    Watch {
        stream: StreamId,
        request: watch::Request,
    },
    /// Renews a lease, or asks how long it has left. Only the leader answers.
    Lease {
        id: LeaseId,
        renews: bool,
        reply: oneshot::Sender<Answer>,
    },
    /// Asks for a conf change.
    ConfChange {
        change: ConfChange,
        trace: TraceId,
        reply: oneshot::Sender<Answer>,
    },
    /// Asks for a leader transfer.
    Transfer {
        to: MemberId,
        reply: oneshot::Sender<Answer>,
    },
    /// A snapshot arrived from a leader. It is verified and durable.
    Snapshot {
        message: Message,
        snapshot: Snapshot,
    },
    /// A long command was applied beside the driver.
    Applied(AppliedLongCommand),
    SnapshotSent {
        to: MemberId,
        delivered: bool,
    },
    /// The file of a checkpoint was written, or could not be.
    Checkpoint {
        index: Index,
        result: io::Result<Written>,
    },
    /// A peer says that this member was removed.
    Removed,
    /// The member cannot go on.
    Fail(Failure),
    Stop,
}

/// What a client wants from the leader about a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseCall {
    KeepAlive,
    /// Asks how long it has left, and perhaps which keys are attached to it.
    TimeToLive {
        keys: bool,
    },
}

/// A lease on the leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaseState {
    /// In seconds.
    pub granted_ttl: i64,
    /// The whole seconds that are left.
    pub ttl_left: i64,
    pub keys: Vec<Bytes>,
}

#[derive(Default)]
struct Inbox {
    inputs: Mutex<VecDeque<DriverInput>>,
    waker: AtomicWaker,
}

/// What every task may read without asking the driver. It is as of the driver's last iteration.
struct Published {
    status: Status,
    cluster_version: Option<Arc<str>>,
    downgrade: Option<Downgrade>,
    membership: Arc<Membership>,
}

/// Access to the driver. Every task of a node has a clone.
#[derive(Clone)]
pub struct Handle {
    inbox: Arc<Inbox>,
    published: Arc<Mutex<Published>>,
    next_number: Arc<AtomicU64>,
    has_known_leader: Arc<AtomicBool>,
    is_new: Arc<AtomicBool>,
    pub limits: Limits,
    pub member: MemberId,
    pub cluster: ClusterId,
    pub compaction_hashes: CompactionHashes,
    /// The watch streams and the driver's work for watches take turns with each other. Otherwise the driver would make events much faster
    /// than the streams send them, if one thread runs both.
    pub watch_turns: Turns,
}

impl Handle {
    pub fn new(ids: Metadata, status: Status, state: &StateMachine, limits: Limits, watch_turns: Turns) -> Handle {
        let Metadata { member, cluster } = ids;
        let published = Published {
            status,
            cluster_version: state.cluster_version.clone(),
            downgrade: state.downgrade,
            membership: state.membership.clone(),
        };
        Handle {
            inbox: Arc::default(),
            published: Arc::new(Mutex::new(published)),
            next_number: Arc::new(AtomicU64::new(1)),
            has_known_leader: Arc::default(),
            is_new: Arc::default(),
            limits,
            member,
            cluster,
            compaction_hashes: CompactionHashes::default(),
            watch_turns,
        }
    }

    pub fn status(&self) -> Status {
        self.published.lock().status
    }

    /// The cluster version, once the members have agreed on one.
    pub fn cluster_version(&self) -> Option<Arc<str>> {
        self.published.lock().cluster_version.clone()
    }

    /// The version to which an operator lowers the cluster.
    pub fn downgrade_target(&self) -> Option<MinorVersion> {
        self.published.lock().downgrade?.target
    }

    pub fn membership(&self) -> Arc<Membership> {
        self.published.lock().membership.clone()
    }

    pub(crate) fn publish(&self, status: Status, state: &StateMachine) {
        if status.leader != MemberId(0) {
            self.has_known_leader.store(true, Ordering::Relaxed);
        }
        let mut published = self.published.lock();
        published.status = status;
        published.downgrade = state.downgrade;
        if published.cluster_version != state.cluster_version {
            published.cluster_version.clone_from(&state.cluster_version);
        }
        if !Arc::ptr_eq(&published.membership, &state.membership) {
            published.membership = state.membership.clone();
        }
    }

    /// Whether this member has known a leader since its start.
    pub fn has_known_leader(&self) -> bool {
        self.has_known_leader.load(Ordering::Relaxed)
    }

    /// Whether this member started without having seen an election, and has not caught up since. Its store may be empty.
    pub fn is_new(&self) -> bool {
        self.is_new.load(Ordering::Relaxed)
    }

    pub(crate) fn set_new(&self, is_new: bool) {
        self.is_new.store(is_new, Ordering::Relaxed);
    }

    /// A number that this node has not used since its start.
    pub fn next_number(&self) -> u64 {
        self.next_number.fetch_add(1, Ordering::Relaxed)
    }

    pub fn push(&self, input: DriverInput) {
        self.push_all([input]);
    }

    /// The driver sleeps only while the inbox is empty, so only the first input must wake it.
    pub fn push_all(&self, new: impl IntoIterator<Item = DriverInput>) {
        let was_empty = {
            let mut inputs = self.inbox.inputs.lock();
            let was_empty = inputs.is_empty();
            inputs.extend(new);
            was_empty && !inputs.is_empty()
        };
        if was_empty {
            self.inbox.waker.wake();
        }
    }

    /// Takes all inputs. Swaps the inbox's queue with `into`, which must be empty. So both buffers are used again. The driver's waker is
    /// registered first, so that any later input wakes the driver.
    pub(crate) fn drain(&self, cx: &mut Context<'_>, into: &mut VecDeque<DriverInput>) {
        self.inbox.waker.register(cx.waker());
        std::mem::swap(&mut *self.inbox.inputs.lock(), into);
    }

    pub(crate) fn is_full(&self) -> bool {
        self.inbox.inputs.lock().len() >= self.limits.inbox_max
    }

    pub async fn propose(&self, command: Command, trace: TraceId) -> Result<Answer, RequestError> {
        let (reply, answer) = oneshot::channel();
        if self.is_full() {
            return Err(RequestError::TooManyRequests);
        }
        let message = CommandMessage::from(command);
        let command = match message.encoded_len() {
            ..BACKGROUND_ENCODING_BYTES => message.encode(),
            _ => background::run(|| message.encode()).await,
        };
        self.push(DriverInput::Propose { command, trace, reply });
        answer.await.map_err(|_| RequestError::Stopped)
    }

    /// Asks this member, which must be the leader.
    pub async fn call_lease(&self, id: LeaseId, call: LeaseCall) -> Result<LeaseState, RequestError> {
        let (reply, answer) = oneshot::channel();
        if self.is_full() {
            return Err(RequestError::TooManyRequests);
        }
        self.push(DriverInput::Lease { id, renews: call == LeaseCall::KeepAlive, reply });
        let (granted_ttl, ttl_left) = match answer.await.map_err(|_| RequestError::Stopped)?.result? {
            Response::LeaseTime { ttl, left_ms } => (ttl, (left_ms / 1_000) as i64),
            other => unreachable!("a request about a lease returns its time, not {other:?}"),
        };
        let keys = if call == (LeaseCall::TimeToLive { keys: true }) { self.keys_of(id).await? } else { Vec::new() };
        Ok(LeaseState { granted_ttl, ttl_left, keys })
    }

    async fn keys_of(&self, id: LeaseId) -> Result<Vec<Bytes>, RequestError> {
        let view = self.view().await?;
        let keys = view.leases.get(id).ok_or(RequestError::LeaseNotFound)?.keys.clone();
        drop(view);
        let list = move || keys.iter().map(|key| Bytes::copy_from_slice(key)).collect();
        Ok(background::run(list).await)
    }

    /// Hashes this member's history up to `revision` on another thread; 0 is the present revision.
    pub async fn hash(&self, threads: &dyn Threads, revision: Revision) -> Result<HistoryHash, RequestError> {
        if let Some(hash) = self.compaction_hashes.get(revision) {
            return Ok(hash);
        }
        let view = self.view().await?;
        let hash = background::read(threads, move || view.store.hash(revision)).await;
        hash.unwrap_or(Err(RequestError::Stopped))
    }

    /// Changes the membership and returns the new one.
    pub async fn change(&self, change: ConfChange, trace: TraceId) -> Result<Arc<Membership>, RequestError> {
        let (reply, answer) = oneshot::channel();
        self.push(DriverInput::ConfChange { change, trace, reply });
        match answer.await.map_err(|_| RequestError::Stopped)?.result? {
            Response::Members(membership) => Ok(membership),
            other => unreachable!("a conf change returns the membership, not {other:?}"),
        }
    }

    /// Transfers leadership. Returns once the target is the leader.
    pub async fn transfer(&self, to: MemberId) -> Result<(), RequestError> {
        let (reply, answer) = oneshot::channel();
        self.push(DriverInput::Transfer { to, reply });
        answer.await.map_err(|_| RequestError::Stopped)?.result.map(drop)
    }

    /// A view that includes every write which any member acknowledged before this call.
    pub async fn read(&self) -> Result<View, RequestError> {
        let (reply, view) = oneshot::channel();
        if self.is_full() {
            return Err(RequestError::TooManyRequests);
        }
        self.push(DriverInput::Read { reply });
        view.await.unwrap_or(Err(RequestError::Stopped))
    }

    /// A view of this member's own state, which may lag behind the leader's.
    pub async fn view(&self) -> Result<View, RequestError> {
        let (reply, view) = oneshot::channel();
        self.push(DriverInput::View { reply });
        view.await.unwrap_or(Err(RequestError::Stopped))
    }
}
