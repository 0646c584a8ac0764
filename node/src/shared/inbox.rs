//! The driver's inbox, and the [`Handle`] through which all other tasks use the driver.
use std::{collections::VecDeque, io, ops::Deref, sync::Arc, task::Context};

use detcd_core::{
    consensus::Message,
    error::RequestError,
    lease::Lease,
    long_work::Preview,
    mvcc::HistoryHash,
    replica::{Answer, AppliedLongCommand, PreviewedLongCommand, Snapshot},
    state_machine::{
        Response, StateMachine,
        auth::Action,
        command::{Caller, Command, EncodedCommand},
        membership::{ConfChange, Membership},
    },
    types::{Index, LeaseId, MemberId, Revision, StreamId, TraceId},
    watch,
};
use futures::task::AtomicWaker;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::{
    lease_keys::LeaseKeys, published_view::OfferedView, repair_order::RepairOrder, status::Overview,
    watch_queue::WatchQueue,
};
use crate::{
    error::Failure,
    long_work::{background, budget::Budget},
    runtime::host::Threads,
    storage::snapshots::Written,
};

/// A state machine as of some moment. Reading it blocks no other task.
pub type View = Arc<StateMachine>;

/// A member's newest state: either its state machine, or a preview while a long command is being applied.
pub enum Newest {
    Whole(View),
    Preview(Preview),
}

pub type Reply<T> = oneshot::Sender<Result<T, RequestError>>;

pub enum DriverInput {
    Tick,
    Message(Message),
    /// Messages to this peer were dropped.
    Unreachable(MemberId),
    Propose {
        caller: Caller,
        command: EncodedCommand,
        trace: TraceId,
        reply: oneshot::Sender<Answer>,
    },
    /// Asks for a view that is current (a linearizable read).
    Read {
        reply: Reply<Newest>,
    },
    /// Asks for a view of this member's state, however old.
    View {
        reply: Reply<Newest>,
    },
    /// Like `View`, but the answer is always the complete state, and never a preview (a partial state during a long
    /// command).
    WholeView {
        reply: Reply<View>,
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
    /// A long command was applied on another thread.
    Applied(AppliedLongCommand),
    Previewed(PreviewedLongCommand),
    SnapshotSent {
        to: MemberId,
        delivered: bool,
    },
    /// Writing a checkpoint's file has succeeded or failed.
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

/// The kind of lease request that a client makes to the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseCall {
    KeepAlive,
    /// Asks how long the lease has left.
    TimeToLive,
}

/// A lease on the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaseState {
    /// The TTL that was granted, in seconds.
    pub granted_ttl: i64,
    /// The whole seconds that are left.
    pub ttl_left: i64,
}

impl LeaseState {
    /// Returns this state with its TTL replaced by `granted_ttl`, and its remaining time capped at that TTL.
    /// `granted_ttl` comes from the read that listed the lease's keys. The two TTLs can differ, because the same lease
    /// id may have been granted again since that read.
    pub fn of_grant(self, granted_ttl: i64) -> LeaseState {
        LeaseState { granted_ttl, ttl_left: self.ttl_left.min(granted_ttl) }
    }
}

#[derive(Default)]
struct Inbox {
    inputs: Mutex<VecDeque<DriverInput>>,
    waker: AtomicWaker,
    view: OfferedView,
}

/// The interface to the driver for the member's own tasks. Requests of clients go through the
/// [`Gate`](crate::gate::Gate) instead.
#[derive(Clone)]
pub struct Handle {
    inbox: Arc<Inbox>,
    /// Allows one thread at a time to list the keys of large leases.
    listing: Budget,
    pub overview: Overview,
    pub repair: Arc<RepairOrder>,
}

impl Deref for Handle {
    type Target = Overview;

    fn deref(&self) -> &Overview {
        &self.overview
    }
}

impl Handle {
    pub fn new(overview: Overview) -> Handle {
        Handle { inbox: Arc::default(), listing: Budget::new(1), overview, repair: Arc::default() }
    }

    pub(crate) fn offered_view(&self) -> &OfferedView {
        &self.inbox.view
    }

    pub fn push(&self, input: DriverInput) {
        self.push_all([input]);
    }

    /// Adds inputs to the inbox. The driver sleeps only while the inbox is empty, so it is woken only if the inbox was
    /// empty.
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

    /// Moves all inputs to `into`, which must be empty. The two queues are swapped, so that both allocations are
    /// reused. The driver's waker is registered first, so that any later input wakes the driver.
    pub(crate) fn drain(&self, cx: &mut Context<'_>, into: &mut VecDeque<DriverInput>) {
        self.inbox.waker.register(cx.waker());
        std::mem::swap(&mut *self.inbox.inputs.lock(), into);
    }

    pub(crate) fn is_full(&self) -> bool {
        self.inbox.inputs.lock().len() >= self.limits.inbox_max
    }

    /// Proposes a command on behalf of the member itself, without a user's credentials.
    pub async fn propose(&self, command: Command, trace: TraceId) -> Result<Answer, RequestError> {
        self.propose_as(Caller::default(), command.encode(), trace).await
    }

    pub async fn propose_as(
        &self,
        caller: Caller,
        command: EncodedCommand,
        trace: TraceId,
    ) -> Result<Answer, RequestError> {
        let (reply, answer) = oneshot::channel();
        if self.is_full() {
            return Err(RequestError::TooManyRequests);
        }
        self.push(DriverInput::Propose { caller, command, trace, reply });
        answer.await.map_err(|_| RequestError::Stopped)
    }

    /// Renews a lease or reads its remaining time. This member must be the leader.
    pub async fn call_lease(&self, id: LeaseId, call: LeaseCall) -> Result<LeaseState, RequestError> {
        let (reply, answer) = oneshot::channel();
        if self.is_full() {
            return Err(RequestError::TooManyRequests);
        }
        self.push(DriverInput::Lease { id, renews: call == LeaseCall::KeepAlive, reply });
        match answer.await.map_err(|_| RequestError::Stopped)?.result? {
            Response::LeaseTime { ttl, left_ms } => {
                Ok(LeaseState { granted_ttl: ttl, ttl_left: (left_ms / 1_000) as i64 })
            }
            other => unreachable!("a request about a lease returns its time, not {other:?}"),
        }
    }

    /// Lists the keys of a lease on another thread.
    pub async fn keys_of(&self, threads: &dyn Threads, Lease { keys, .. }: Lease) -> Result<LeaseKeys, RequestError> {
        let are_few = keys.len() <= self.limits.inline_range_keys_max;
        let list = move || keys.iter().map(|key| &**key).collect();
        // Use another thread even for a few keys, because they may be long.
        if are_few {
            return Ok(background::run(list).await);
        }
        self.listing.acquire(1).await.run(threads, list).await.ok_or(RequestError::Stopped)
    }

    /// Hashes this member's history up to `revision` on another thread; 0 is the current revision.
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

    /// Returns a view that includes every write which any member acknowledged before this call.
    pub async fn read(&self) -> Result<View, RequestError> {
        self.read_for(Action::Administer).await
    }

    /// Like [`Handle::read`], but only the parts that the action reads are current. So it seldom waits for a long
    /// command.
    pub async fn read_for(&self, action: Action<'_>) -> Result<View, RequestError> {
        if self.is_full() {
            return Err(RequestError::TooManyRequests);
        }
        let newest = self.ask(|reply| DriverInput::Read { reply }).await?;
        self.enough_for(action, newest).await
    }

    /// Returns a view of this member's own state, which may lag behind the leader's.
    pub async fn view(&self) -> Result<View, RequestError> {
        self.view_for(Action::Administer).await
    }

    /// Like [`Handle::view`], but only the parts that the action reads are current: see [`Handle::read_for`].
    pub async fn view_for(&self, action: Action<'_>) -> Result<View, RequestError> {
        if let Some(view) = self.inbox.view.get() {
            return Ok(view);
        }
        let newest = self.ask(|reply| DriverInput::View { reply }).await?;
        self.enough_for(action, newest).await
    }

    async fn enough_for(&self, action: Action<'_>, newest: Newest) -> Result<View, RequestError> {
        let view = match newest {
            Newest::Whole(view) => Some(view),
            Newest::Preview(preview) => preview.view(action),
        };
        match view {
            Some(view) => Ok(view),
            None => self.ask(|reply| DriverInput::WholeView { reply }).await,
        }
    }

    async fn ask<T>(&self, input: impl FnOnce(Reply<T>) -> DriverInput) -> Result<T, RequestError> {
        let (reply, answer) = oneshot::channel();
        self.push(input(reply));
        answer.await.unwrap_or(Err(RequestError::Stopped))
    }
}
