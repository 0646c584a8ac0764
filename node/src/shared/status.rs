//! The status of a member, which any task can read without asking the driver and without a lock. It contains no keys
//! and no values of the store.
use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

use arc_swap::ArcSwap;
use detcd_core::{
    format::wal::Metadata,
    limits::Limits,
    replica::Status,
    state_machine::{Downgrade, StateMachine, auth::Auth, membership::Membership, version::MinorVersion},
    types::{ClusterId, Index, MemberId, Term},
};

use super::{compaction_hashes::CompactionHashes, memory_pressure::MemoryPressure, tokens::Issuer};
use crate::long_work::fair_queue::FairQueue;

/// The state that the driver published at the end of its last iteration.
struct Published {
    status: Status,
    cluster_version: Option<Arc<str>>,
    downgrade: Option<Downgrade>,
    membership: Arc<Membership>,
}

impl Published {
    fn new(status: Status, state: &StateMachine) -> Published {
        Published {
            status,
            cluster_version: state.cluster_version.clone(),
            downgrade: state.downgrade,
            membership: state.membership.clone(),
        }
    }
}

struct Shared {
    published: ArcSwap<Published>,
    /// The users and roles as of the driver's last step.
    auth: ArcSwap<Auth>,
    /// The users and roles at the moment when the first linearizable read after the start succeeded.
    auth_when_caught_up: OnceLock<Arc<Auth>>,
    next_number: AtomicU64,
    has_known_leader: AtomicBool,
    at_start: Status,
}

#[derive(Clone)]
pub struct Overview {
    shared: Arc<Shared>,
    pub limits: Limits,
    pub member: MemberId,
    pub cluster: ClusterId,
    pub compaction_hashes: CompactionHashes,
    pub issuer: Arc<Issuer>,
    pub memory: Arc<MemoryPressure>,
    /// The fair queue in which the watch streams take turns with the driver's work for watches. Without it, a driver
    /// that shares a thread with the streams would produce events much faster than they can send them.
    pub watch_fair_queue: FairQueue,
}

impl Overview {
    pub fn new(
        ids: Metadata,
        status: Status,
        state: &StateMachine,
        limits: Limits,
        issuer: Issuer,
        watch_fair_queue: FairQueue,
    ) -> Overview {
        let shared = Shared {
            published: ArcSwap::from_pointee(Published::new(status, state)),
            auth: ArcSwap::new(state.auth.clone()),
            auth_when_caught_up: OnceLock::new(),
            next_number: AtomicU64::new(1),
            has_known_leader: AtomicBool::new(false),
            at_start: status,
        };
        Overview {
            shared: Arc::new(shared),
            limits,
            member: ids.member,
            cluster: ids.cluster,
            compaction_hashes: CompactionHashes::default(),
            issuer: Arc::new(issuer),
            memory: Arc::default(),
            watch_fair_queue,
        }
    }

    pub fn status(&self) -> Status {
        self.shared.published.load().status
    }

    /// Returns the cluster version, once the members have agreed on one.
    pub fn cluster_version(&self) -> Option<Arc<str>> {
        self.shared.published.load().cluster_version.clone()
    }

    /// Returns the target version of the downgrade that is in progress, if there is one.
    pub fn downgrade_target(&self) -> Option<MinorVersion> {
        self.shared.published.load().downgrade?.target
    }

    pub fn membership(&self) -> Arc<Membership> {
        self.shared.published.load().membership.clone()
    }

    /// Returns the users and roles. They are at least as new as any answer or event that this member has sent.
    pub fn auth(&self) -> Arc<Auth> {
        self.shared.auth.load_full()
    }

    pub(crate) fn publish_auth(&self, auth: Arc<Auth>) {
        let is_enabled = auth.is_enabled();
        let before = self.shared.auth.swap(auth);
        if before.is_enabled() != is_enabled {
            tracing::info!(target: "auth", "{} authentication", if is_enabled { "enabled" } else { "disabled" });
        }
    }

    pub(crate) fn publish(&self, status: Status, state: &StateMachine) {
        if status.leader.is_some() {
            self.shared.has_known_leader.store(true, Ordering::Relaxed);
        }
        // Publish only if the status has changed. The status includes the applied index, and the other published fields
        // change only when that index does.
        if status != self.status() {
            self.shared.published.store(Arc::new(Published::new(status, state)));
        }
    }

    /// Returns whether this member has known a leader since its start.
    pub fn has_known_leader(&self) -> bool {
        self.shared.has_known_leader.load(Ordering::Relaxed)
    }

    /// Returns whether this member is still applying the entries that it knew to be committed when it started.
    pub fn is_replaying(&self) -> bool {
        !self.has_caught_up() && self.status().applied < self.committed_at_start()
    }

    pub fn committed_at_start(&self) -> Index {
        self.shared.at_start.committed
    }

    /// Returns whether this member has been up to date at some time since its start.
    pub fn has_caught_up(&self) -> bool {
        self.auth_when_caught_up().is_some()
    }

    pub fn auth_when_caught_up(&self) -> Option<&Arc<Auth>> {
        self.shared.auth_when_caught_up.get()
    }

    pub(crate) fn set_caught_up(&self) {
        self.shared.auth_when_caught_up.get_or_init(|| self.auth());
    }

    /// Returns whether this member started without having seen an election, and has not caught up since. Its store may
    /// be empty.
    pub fn is_new(&self) -> bool {
        self.shared.at_start.term <= Term(1) && !self.has_caught_up()
    }

    /// Returns a number that this node has not used since its start.
    pub fn next_number(&self) -> u64 {
        self.shared.next_number.fetch_add(1, Ordering::Relaxed)
    }
}
