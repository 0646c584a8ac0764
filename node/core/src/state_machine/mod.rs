//! The replicated state machine: applies the entries of the log, with the same result on every member.
//!
//! A [`StateMachine`] is a value, and a clone of it costs a few pointers. A clone is a consistent view of the store,
//! the leases, the users and the membership as of one applied index.
//!
//! Invariants:
//! - Each entry is applied once, in order and without gaps.
//! - A command that fails changes nothing, and it fails on every member.
//! - `digest` depends only on all entries so far and their effects. If two members with the same applied index have
//!   different digests, one of them is wrong.
//!
//! This module may use `format`, `lease`, `mvcc` and the basic types.
pub mod alarms;
pub mod auth;
pub mod backend;
pub mod command;
mod compares;
pub mod conf_state;
mod deferred_range;
mod digest;
pub mod membership;
mod txn;
pub mod v2store;
pub mod version;

use std::{ops::AddAssign, sync::Arc};

use bytes::Bytes;

pub(crate) use self::txn::ChosenTxn;
use self::{
    alarms::{AlarmKind, Alarms},
    auth::{Action, Auth},
    backend::UnusedRows,
    command::{AuthChange, Caller, Command, LoggedCommand, Put},
    digest::DigestBuilder,
    membership::{ConfChange, ConfChangeError, Membership},
    txn::Executor,
    version::MinorVersion,
};
pub use self::{
    deferred_range::DeferredRange,
    digest::hash_bytes,
    txn::{DeferredTxn, OpResponse, Response},
};
use crate::{
    error::RequestError,
    image,
    lease::Leases,
    limits::STEP_WORK_MAX,
    mvcc::{Fields, KeyRange, RangeEnd, Record, Store},
    types::{Digest, Index, LeaseId, MemberId, RequestId, Revision, Term},
};

/// Searching for a key and deleting it takes as long as scanning past this many other keys.
const SEARCH_COST: usize = 16;

#[derive(Debug, Clone, Default)]
pub struct StateMachine {
    pub store: Store,
    pub leases: Leases,
    pub membership: Arc<Membership>,
    pub alarms: Alarms,
    pub auth: Arc<Auth>,
    /// The version of etcd that all members agreed to behave as, such as "3.6.0". It is not set in a new cluster.
    pub cluster_version: Option<Arc<str>>,
    /// The result of the last downgrade request. It has the version to which the cluster is being downgraded, or no
    /// version if the downgrade has ended.
    pub downgrade: Option<Downgrade>,
    /// Rows of etcd's backend that this version does not use. They are written back unchanged.
    unused_rows: Arc<UnusedRows>,
    applied: Index,
    applied_term: Term,
    digest: Digest,
    /// True if the state machine was loaded from a file without a digest. `digest` then covers only the entries applied
    /// since.
    digest_is_partial: bool,
}

image!(StateMachine {
    store,
    leases,
    membership,
    alarms,
    auth,
    cluster_version,
    downgrade,
    unused_rows,
    applied,
    applied_term,
    digest,
    digest_is_partial,
});

/// A state machine as of one applied index. Cheap to clone.
#[derive(Clone, Default)]
pub struct Snapshot(pub Box<StateMachine>);

image!(Snapshot(state_machine));

/// Two snapshots of the same index are equal if their digests are.
impl PartialEq for Snapshot {
    fn eq(&self, other: &Snapshot) -> bool {
        (self.0.applied(), self.0.digest()) == (other.0.applied(), other.0.digest())
    }
}

impl std::fmt::Debug for Snapshot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Snapshot({} {})", self.0.applied(), self.0.digest())
    }
}

/// The state of a downgrade, in which an operator lowers the cluster version so that the members can be replaced by an
/// older etcd.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Downgrade {
    pub target: Option<MinorVersion>,
}

image!(Downgrade { target });

/// The result of applying one entry.
#[derive(Debug, Clone)]
pub struct AppliedEntry {
    pub request: RequestId,
    pub result: Result<Response, RequestError>,
    /// The revision of the store after the entry.
    pub revision: Revision,
    /// The digest of the state machine after the entry.
    pub digest: Digest,
    /// The changes of the store, in order. They all have the same revision.
    pub changes: Vec<Record>,
    pub written: WriteCounts,
}

/// Counts what commands have written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct WriteCounts {
    /// The number of keys that were put.
    pub puts: u64,
    /// The size of the keys and values that were put, in bytes.
    pub put_bytes: u64,
    /// The number of keys that were deleted.
    pub deletes: u64,
    /// The number of commands that changed several keys.
    pub txns: u64,
    pub granted_leases: u64,
    pub revoked_leases: u64,
}

image!(WriteCounts { puts, put_bytes, deletes, txns, granted_leases, revoked_leases });

impl WriteCounts {
    fn of(changes: &[Record]) -> WriteCounts {
        let mut counts = WriteCounts { txns: u64::from(changes.len() > 1), ..WriteCounts::default() };
        for Fields { key, value, version, .. } in changes.iter().map(Record::fields) {
            if version == 0 {
                counts.deletes += 1;
            } else {
                counts.puts += 1;
                counts.put_bytes += (key.len() + value.len()) as u64;
            }
        }
        counts
    }
}

impl AddAssign for WriteCounts {
    fn add_assign(&mut self, other: WriteCounts) {
        self.puts += other.puts;
        self.put_bytes += other.put_bytes;
        self.deletes += other.deletes;
        self.txns += other.txns;
        self.granted_leases += other.granted_leases;
        self.revoked_leases += other.revoked_leases;
    }
}

impl StateMachine {
    /// The index of the last entry that was applied.
    pub fn applied(&self) -> Index {
        self.applied
    }

    /// The memory that a copy of this state machine takes once it is loaded from a file, in bytes. Users and roles are
    /// not counted.
    pub fn memory_bytes(&self) -> u64 {
        self.store.memory_bytes() + self.leases.memory_bytes()
    }

    pub fn applied_term(&self) -> Term {
        self.applied_term
    }

    /// Repairs the applied term that was read from the backend. `term` is the term of the last applied entry according
    /// to the log. It replaces a backend term that is missing (as in files of etcd 3.4) or greater (as in a damaged
    /// file).
    pub(crate) fn fix_applied_term(&mut self, term: Term) {
        if self.applied_term == Term(0) || self.applied_term > term {
            self.applied_term = term;
        }
    }

    pub fn digest(&self) -> Digest {
        self.digest
    }

    /// Whether the digest covers the history from the first entry on. That is not the case after a start from a file
    /// that etcd wrote. The digest then covers only the entries applied since that start, and can be compared only with
    /// digests that began at the same index.
    pub fn digest_is_whole(&self) -> bool {
        !self.digest_is_partial
    }

    /// Fails if an alarm forbids the command, or if its caller lacks a permission. The alarm NOSPACE forbids everything
    /// that adds data. The alarm CORRUPT forbids everything that reads or changes the store.
    pub(crate) fn check(&self, caller: &Caller, command: &Command) -> Result<(), RequestError> {
        if self.alarms.is_raised(AlarmKind::CORRUPT) && command.uses_store() {
            Err(RequestError::Corrupt)
        } else if self.alarms.is_raised(AlarmKind::NO_SPACE) && command.adds_data() {
            Err(RequestError::NoSpace)
        } else {
            self.auth.permit(&self.leases, caller, Action::Apply(command))
        }
    }

    /// Applies a normal entry. `serving` tells whether this member has to answer the request. The results of reads are
    /// collected only if it does.
    pub fn apply(&mut self, index: Index, term: Term, logged: LoggedCommand, serving: bool) -> AppliedEntry {
        let LoggedCommand { header, command } = logged;
        let mut digest = self.begin_entry(index, term);
        let mut changes = Vec::new();
        let revokes = matches!(command, Ok(Command::LeaseRevoke { .. }));
        let result = command.and_then(|command| {
            self.check(&header.caller, &command)?;
            self.run(command, serving, &mut changes, &mut digest)
        });
        assert!(result.is_ok() || changes.is_empty(), "a failed command changes nothing");
        changes.iter().for_each(|record| digest.record(record));
        self.digest = digest.finish();
        let written = WriteCounts {
            granted_leases: u64::from(matches!(result, Ok(Response::LeaseGrant { .. }))),
            revoked_leases: u64::from(revokes && result.is_ok()),
            ..WriteCounts::of(&changes)
        };
        let (request, revision) = (header.request, self.store.revision());
        AppliedEntry { request, result, revision, digest: self.digest, changes, written }
    }

    /// Applies a conf change. An invalid change returns an error, and only advances the applied index and the digest.
    pub fn apply_conf_change(
        &mut self,
        index: Index,
        term: Term,
        change: ConfChange,
        learners_max: usize,
    ) -> Result<(), ConfChangeError> {
        let mut digest = self.begin_entry(index, term);
        let result = Arc::make_mut(&mut self.membership).apply_within(change, learners_max);
        if result.is_ok() {
            digest.membership(&self.membership);
        }
        self.digest = digest.finish();
        result
    }

    /// Evaluates a transaction that only reads.
    pub fn read_txn(&self, txn: &command::Txn) -> Result<Response, RequestError> {
        let mut scratch = self.clone();
        let mut executor = Executor { writer: scratch.store.write(), leases: &mut scratch.leases, serving: true };
        let result = executor.txn(txn);
        assert!(executor.writer.finish().is_empty(), "a read-only transaction changed the store");
        result
    }

    /// Counts an entry as applied without running it. Only a preview does this.
    pub(crate) fn skip_entry(&mut self, index: Index, term: Term) {
        self.begin_entry(index, term);
    }

    fn begin_entry(&mut self, index: Index, term: Term) -> DigestBuilder {
        assert_eq!(index.0, self.applied.0 + 1, "entries are applied in order and without gaps");
        assert!(term >= self.applied_term, "terms never decrease in a log");
        (self.applied, self.applied_term) = (index, term);
        DigestBuilder::new(self.digest, index)
    }

    fn run(
        &mut self,
        command: Command,
        serving: bool,
        changes: &mut Vec<Record>,
        digest: &mut DigestBuilder,
    ) -> Result<Response, RequestError> {
        match command {
            Command::Put(put) => self.write(serving, changes, |executor| executor.put(&put)),
            Command::Range(range) => self.write(serving, changes, |executor| executor.range(&range)),
            Command::Delete(delete) => self.write(serving, changes, |executor| Ok(executor.delete(&delete))),
            Command::Txn(txn) if serving && txn.operations() > STEP_WORK_MAX && txn.has_range() => {
                let (store, leases) = (self.store.clone(), self.leases.clone());
                self.txn(&txn, false, changes)?;
                Ok(Response::DeferredTxn(Box::new(DeferredTxn { store, leases, txn })))
            }
            Command::Txn(txn) => self.txn(&txn, serving, changes),
            Command::Compact { revision } => {
                self.store.compact(revision)?;
                digest.number(revision.0 as u64);
                Ok(Response::Done)
            }
            Command::LeaseGrant { id, ttl, ttl_min } => {
                let granted = self.leases.grant(id, ttl, ttl_min)?;
                digest.number(id.0 as u64).number(ttl as u64);
                Ok(Response::LeaseGrant { id, ttl: granted })
            }
            Command::LeaseRevoke { id } => {
                digest.number(id.0 as u64);
                self.revoke(id, changes)
            }
            Command::LeaseCheckpoint { remaining } => {
                for (id, remaining) in remaining {
                    digest.number(id.0 as u64).number(remaining as u64);
                    self.leases.set_remaining(id, remaining);
                }
                Ok(Response::Done)
            }
            Command::RaiseAlarm(alarm) => {
                digest.number(1).alarm(alarm);
                Ok(Response::Alarms(self.alarms.raise(alarm)))
            }
            Command::DisarmAlarm(alarm) => {
                digest.number(0).alarm(alarm);
                Ok(Response::Alarms(self.alarms.disarm(alarm)))
            }
            Command::MemberAttributes { member, name, client_urls } => {
                self.publish(member, name, client_urls, digest);
                Ok(Response::Done)
            }
            Command::ClusterVersion { version } => {
                digest.bytes(version.as_bytes());
                self.cluster_version = Some(version.into());
                Ok(Response::Done)
            }
            Command::Downgrade(downgrade) => {
                digest.bytes(downgrade.target.map_or_else(String::new, |target| target.to_string()).as_bytes());
                self.downgrade = Some(downgrade);
                Ok(Response::Done)
            }
            Command::Auth(change) => self.change_auth(&change, digest),
            Command::LogIn { user, secret } => self.log_in(user, secret),
            Command::Nothing => Ok(Response::Done),
        }
    }

    fn txn(&mut self, txn: &command::Txn, serving: bool, changes: &mut Vec<Record>) -> Result<Response, RequestError> {
        // A transaction with a put that keeps a value or lease may fail after some of its writes, so save the state to
        // roll back to.
        let before = txn.any_put(Put::keeps_something).then(|| (self.store.clone(), self.leases.clone()));
        let result = self.write(serving, changes, |executor| executor.txn(txn));
        if let (Err(_), Some(before)) = (&result, before) {
            changes.clear();
            (self.store, self.leases) = before;
        }
        result
    }

    fn write(
        &mut self,
        serving: bool,
        changes: &mut Vec<Record>,
        run: impl FnOnce(&mut Executor<'_>) -> Result<Response, RequestError>,
    ) -> Result<Response, RequestError> {
        let mut executor = Executor { writer: self.store.write(), leases: &mut self.leases, serving };
        let result = run(&mut executor);
        *changes = executor.writer.finish();
        result
    }

    /// Removes the lease and deletes its keys in one revision, in ascending order.
    fn revoke(&mut self, id: LeaseId, changes: &mut Vec<Record>) -> Result<Response, RequestError> {
        let keys = self.leases.revoke(id)?;
        let mut writer = self.store.write();
        let span = keys.get_min().zip(keys.get_max()).map(|(first, last)| KeyRange {
            start: Bytes::copy_from_slice(first),
            end: RangeEnd::Before([last, &[0][..]].concat().into()),
        });
        if let Some(span) = span.filter(|span| writer.store().count(span) <= SEARCH_COST * keys.len()) {
            let mut keys = keys.iter().peekable();
            writer.delete_chosen(&span, |record| keys.next_if(|key| key[..] == *record.key()).is_some());
        } else {
            for key in keys {
                writer.delete(&KeyRange::single(Bytes::copy_from_slice(&key)));
            }
        }
        *changes = writer.finish();
        Ok(Response::Done)
    }

    fn change_auth(&mut self, change: &AuthChange, digest: &mut DigestBuilder) -> Result<Response, RequestError> {
        Arc::make_mut(&mut self.auth).change(change)?;
        let [user, role] = self.auth.rows_named(change.subject());
        digest.number(self.auth.revision()).number(u64::from(self.auth.is_enabled())).bytes(&user).bytes(&role);
        Ok(Response::Done)
    }

    fn log_in(&self, user: String, secret: String) -> Result<Response, RequestError> {
        Ok(Response::LoggedIn(Arc::new(self.auth.log_in(self.applied, user, secret)?)))
    }

    fn publish(&mut self, id: MemberId, name: String, client_urls: Vec<String>, digest: &mut DigestBuilder) {
        if Arc::make_mut(&mut self.membership).publish(id, name, client_urls) {
            digest.membership(&self.membership);
        }
    }
}

#[cfg(test)]
mod tests;
