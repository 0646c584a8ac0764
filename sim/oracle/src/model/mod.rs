//! The model of the API. It gives the answers of a single correct etcd server that handles one request at a time.
//!
//! It is the specification against which the checkers compare a cluster, so it uses no code of the node, and is simple
//! rather than fast. `tests/etcd/random` compares it with a real etcd.
//!
//! [`Model::apply`] executes a write. [`Model::read`] answers any other request, in the current [`State`] or in an
//! earlier one, because members lag behind each other. The model has no clock: a lease ends when it is revoked.
//!
//! | file | what it specifies |
//! |---|---|
//! | `store.rs` | keys and their versions |
//! | `kv.rs` | puts, ranges, deletes and transactions |
//! | `validity.rs`, `refusal.rs` | which requests are refused in every state; all errors |
//! | `watch.rs` | the events of a watch |
//! | `concurrency.rs` | locks and elections |
//! | `maintenance.rs`, `hash.rs` | status, health, members, backups, hashes |
//! | `members.rs` | conf changes |
//! | `users.rs`, `access.rs` | users and roles; who may make which request |
mod access;
pub mod concurrency;
mod hash;
mod kv;
mod maintenance;
pub mod members;
mod refusal;
mod store;
#[cfg(test)]
mod tests;
mod users;
pub mod validity;
mod watch;

use std::sync::Arc;

use detcd_history::{
    Alarm, AlarmKind, Auth, Body, Concurrency, Grant, Identity, Keys, Lease, Maintenance, Request, Text, TimeToLive,
};
use imbl::{OrdMap, OrdSet};

pub use self::{
    access::{Credentials, is_public},
    maintenance::Member,
    refusal::{Refusal, is_refusal},
    store::Store,
    users::Users,
};

/// The longest TTL of a lease, in seconds.
pub const TTL_MAX: i64 = 9_000_000_000;
/// The compacted revision of a store that was never compacted.
const NEVER_COMPACTED: i64 = -1;

#[derive(Debug)]
pub struct Model {
    pub store: Store,
    state: State,
    /// The shortest TTL of a lease, in seconds.
    ttl_min: i64,
}

/// The state of the model between two requests. It is cheap to clone.
#[derive(Debug, Clone)]
pub struct State {
    pub revision: i64,
    /// The compacted revision. Earlier revisions cannot be read.
    pub compacted: i64,
    /// The TTL of each lease, in seconds.
    pub leases: OrdMap<i64, i64>,
    pub alarms: OrdSet<Alarm>,
    pub users: Arc<Users>,
}

impl State {
    /// A state that has the keys of this revision with all their history, but no leases, users or alarms.
    pub fn at(revision: i64) -> State {
        State {
            revision,
            compacted: NEVER_COMPACTED,
            leases: OrdMap::new(),
            alarms: OrdSet::new(),
            users: Arc::default(),
        }
    }

    pub(crate) fn has_alarm(&self, kind: AlarmKind) -> bool {
        !self.alarms.is_empty() && self.alarms.iter().any(|alarm| alarm.kind == kind)
    }
}

impl Default for Model {
    /// Creates a model with etcd's default timeouts.
    fn default() -> Model {
        Model::new(100, 1_000)
    }
}

impl Model {
    /// Creates an empty model. A lease lives for at least one and a half election timeouts, which etcd counts in whole
    /// heartbeats (`minTTL` in `server/etcdserver/server.go`).
    pub fn new(heartbeat_ms: u64, election_ms: u64) -> Model {
        let heartbeats = election_ms / heartbeat_ms * 3 / 2;
        let store = Store::default();
        Model { state: State::at(store.revision()), store, ttl_min: (heartbeats * heartbeat_ms).div_ceil(1_000) as i64 }
    }

    pub fn state(&self) -> &State {
        &self.state
    }

    /// Like [`Model::apply`], but first checks that the caller may make the request.
    pub(crate) fn apply_as(&mut self, request: &Request, caller: Option<&Identity>) -> Result<Body, Refusal> {
        if self.state.users.is_enabled {
            validity::check(request)?;
            self.check_alarms(request)?;
            self.permits(request, caller, &self.state)?;
        }
        self.apply(request)
    }

    /// Executes a request that [writes](Request::writes). All of its changes to keys form one new revision.
    pub fn apply(&mut self, request: &Request) -> Result<Body, Refusal> {
        validity::check(request)?;
        self.check_alarms(request)?;
        let body = match request {
            Request::Put(_) | Request::Delete(_) | Request::Txn(_) => kv::write(&mut self.store, request, &self.state)?,
            Request::Compact(compact) => self.compact(compact.revision)?,
            Request::Grant(grant) => self.grant(*grant)?,
            Request::Revoke(Lease { lease }) => self.revoke(*lease)?,
            Request::Concurrency(request) => concurrency::apply(self, request)?,
            Request::Maintenance(Maintenance::Raise(alarm)) => {
                self.state.alarms.insert(*alarm);
                Body::Alarms(vec![*alarm])
            }
            Request::Maintenance(Maintenance::Disarm(alarm)) => {
                Body::Alarms(Vec::from_iter(self.state.alarms.remove(alarm)))
            }
            Request::Auth(request) => Arc::make_mut(&mut self.state.users).apply(request)?,
            _ => unreachable!("{request:?} does not write"),
        };
        self.state.revision = self.store.end_request();
        Ok(body)
    }

    /// Returns the answer that `member` gives in `state` to a request that neither writes nor [waits](Request::waits).
    pub fn read(&self, request: &Request, state: &State, member: &Member) -> Result<Body, Refusal> {
        match request {
            Request::Range(_) | Request::Txn(_) => self.read_keys(request, state),
            Request::Renew(Lease { lease }) => Ok(Body::Renew { ttl: state.leases.get(lease).copied().unwrap_or(0) }),
            Request::TimeToLive(request) => Ok(self.time_to_live(*request, state)),
            Request::Leases => Ok(Body::Leases(state.leases.keys().copied().collect())),
            Request::Concurrency(Concurrency::Leader { name }) => {
                concurrency::first(&self.store, name, state.revision).map(Body::Leader).ok_or(Refusal::NoElectedLeader)
            }
            Request::Maintenance(request) => maintenance::read(&self.store, *request, state, member),
            Request::Auth(request) => state.users.read(request),
            _ => unreachable!("{request:?} writes or waits"),
        }
    }

    /// Like [`Model::read`], for a request that [reads keys](Request::reads_keys). All members answer the same.
    pub(crate) fn read_keys(&self, request: &Request, state: &State) -> Result<Body, Refusal> {
        validity::check(request)?;
        kv::read(&self.store, request, state)
    }

    /// Whether `got` is an acceptable answer to `request`. `right` is the answer that [`Model::read`] returned in
    /// `state`. The two need not be equal, because some requests have several correct answers.
    pub fn allows(&self, request: &Request, state: &State, right: &Result<Body, Refusal>, got: &Body) -> bool {
        match (request, right, got) {
            // The remaining TTL depends on a clock, so it is not compared.
            (_, Ok(Body::TimeToLive { granted: 1.., left, .. }), Body::TimeToLive { granted, keys, left: 0.. }) => {
                *right == Ok(Body::TimeToLive { granted: *granted, left: *left, keys: keys.clone() })
            }
            (Request::Auth(Auth::LogIn(..)), Ok(_), Body::Token(token)) => !token.is_empty(),
            _ if right.as_ref() == Ok(got) => true,
            // A request for an already compacted revision may still get a hash, because members remember the hashes of
            // their last compactions.
            (Request::Maintenance(Maintenance::HashKv { revision }), ..)
                if (1..=state.compacted).contains(revision) =>
            {
                hash::of_compaction(&self.store, *revision).as_ref() == Some(got)
            }
            // If there are several alarms, etcd may name any of them.
            (Request::Maintenance(Maintenance::Page(page)), ..) => maintenance::alarm_pages(*page, state).contains(got),
            _ => false,
        }
    }

    /// Refuses what an alarm forbids. During NOSPACE nothing may add data. During CORRUPT only alarms, users and roles
    /// may change.
    fn check_alarms(&self, request: &Request) -> Result<(), Refusal> {
        if self.state.has_alarm(AlarmKind::Corrupt) && !matches!(request, Request::Maintenance(_) | Request::Auth(_)) {
            Err(Refusal::Corrupt)
        } else if self.state.has_alarm(AlarmKind::NoSpace) && request.adds_data() {
            Err(Refusal::NoSpace)
        } else {
            Ok(())
        }
    }

    fn compact(&mut self, revision: i64) -> Result<Body, Refusal> {
        if revision <= self.state.compacted {
            return Err(Refusal::Compacted);
        }
        if revision > self.state.revision {
            return Err(Refusal::FutureRevision);
        }
        self.store.compactions.insert(revision, self.state.compacted);
        self.state.compacted = revision;
        Ok(Body::Compact)
    }

    fn grant(&mut self, Grant { lease, ttl }: Grant) -> Result<Body, Refusal> {
        if ttl > TTL_MAX {
            return Err(Refusal::TtlTooLarge);
        }
        if self.state.leases.contains_key(&lease) {
            return Err(Refusal::LeaseExists);
        }
        let ttl = ttl.max(self.ttl_min);
        self.state.leases.insert(lease, ttl);
        Ok(Body::Grant { lease, ttl })
    }

    fn revoke(&mut self, lease: i64) -> Result<Body, Refusal> {
        self.state.leases.remove(&lease).ok_or(Refusal::LeaseNotFound)?;
        for key in self.attached(lease, self.state.revision) {
            self.store.delete(&Keys::one(key));
        }
        Ok(Body::Revoke)
    }

    fn time_to_live(&self, TimeToLive { lease, keys }: TimeToLive, state: &State) -> Body {
        let Some(&granted) = state.leases.get(&lease) else {
            return Body::TimeToLive { granted: 0, left: -1, keys: Vec::new() };
        };
        let keys = if keys { self.attached(lease, state.revision) } else { Vec::new() };
        Body::TimeToLive { granted, left: granted, keys }
    }

    pub fn attached(&self, lease: i64, revision: i64) -> Vec<Text> {
        self.store.live(&Keys::all(), revision).filter(|kv| kv.lease == lease).map(|kv| kv.key.clone()).collect()
    }
}
