//! The code that locks and elections share. A contender is a client that wants the lock, or wants to win the election.
//!
//! Each client puts a key below the name of the lock or election, and attaches the key to its lease. The client with
//! the oldest key holds the lock, or is the leader of the election. The others wait until all older keys are gone.
//! etcd's client libraries do the same with the KV service (`client/v3/concurrency`), so clients of these services and
//! users of those libraries take turns with each other.
use std::pin::pin;

use bytes::Bytes;
use detcd_core::{
    error::RequestError,
    mvcc::{KeyRange, RangeEnd, Record},
    state_machine::{
        Response as Outcome,
        auth::Action,
        command::{Command, Compare, Delete, Op, Put, Range, Relation, Target, Txn},
    },
    types::{LeaseId, Revision, TraceId},
    watch::Filter,
};
use futures::future::{Either, select};
use tonic::Status;

use super::subscription::Subscription;
use crate::{
    api::{Api, grpc::status::status},
    gate::Credentials,
    long_work::background,
    proto::etcdserverpb::ResponseHeader,
    runtime::{host::BoxFuture, tasks},
};

/// If a client's request names no lease, the member grants one with this TTL, in seconds (etcd's value).
const LEASE_TTL: i64 = 60;

/// A client that holds or waits for a lock or an election, identified by its key.
#[derive(Debug, Clone)]
pub struct Contender {
    pub key: Bytes,
    /// The revision at which the key was created.
    pub created: Revision,
    pub lease: LeaseId,
}

/// The result of a client joining the contenders.
pub struct Entry {
    pub contender: Contender,
    pub header: ResponseHeader,
    /// The previous value of the client's key, if the client was already a contender.
    pub value: Option<Bytes>,
}

/// Returns the range of all contenders' keys for the lock or election `name`.
pub fn keys_below(name: &[u8]) -> KeyRange {
    let next_after_slash = b"0";
    let end = RangeEnd::Before([name, next_after_slash].concat().into());
    KeyRange { start: [name, b"/"].concat().into(), end }
}

/// Returns the id as Go prints it in hexadecimal.
fn hexadecimal(lease: LeaseId) -> String {
    format!("{}{:x}", if lease.0 < 0 { "-" } else { "" }, lease.0.unsigned_abs())
}

/// Gives an error the code Unknown, as etcd does. etcd serves locks and elections through its own client library, whose
/// errors carry no code. A member that is stopping still answers Unavailable, so that the client tries another member.
pub fn without_code(error: Status) -> Status {
    if error.message() == status(RequestError::Stopped).message() { error } else { Status::unknown(error.message()) }
}

impl Api {
    /// Makes the client a contender for `name` by creating the key `NAME/LEASE`, unless that key already exists. If
    /// `lease` is 0, a new lease is granted first.
    pub async fn enter(&self, who: &Credentials, name: &[u8], lease: i64, value: Bytes) -> Result<Entry, Status> {
        let lease = self.lease_or_new(who, lease).await?;
        let key: Bytes = [name, b"/", hexadecimal(lease).as_bytes()].concat().into();
        let get = Range {
            range: KeyRange::single(key.clone()),
            options: Default::default(),
            keys_only: false,
            serializable: false,
        };
        let txn = Txn {
            compare: vec![created_at(&key, Revision(0))],
            success: vec![put(&key, value, lease)],
            failure: vec![Op::Range(Box::new(get))],
        };
        let (header, succeeded, existing) = self.change(who, txn, TraceId(0)).await?;
        let (created, value) = match existing {
            Some(record) => (record.created(), Some(record.value_bytes())),
            None => (Revision(header.revision), None),
        };
        assert_eq!(succeeded, value.is_none());
        Ok(Entry { contender: Contender { key, created, lease }, header, value })
    }

    pub async fn lease_or_new(&self, who: &Credentials, lease: i64) -> Result<LeaseId, Status> {
        match lease {
            0 => Ok(self.grant(who, LeaseId(0), LEASE_TTL, TraceId(0)).await.map_err(status)?.1),
            lease => Ok(LeaseId(lease)),
        }
    }

    /// Replaces the value of the contender's key. Returns `None` if that key has been deleted.
    pub async fn replace_value(
        &self,
        who: &Credentials,
        contender: &Contender,
        value: Bytes,
        trace: TraceId,
    ) -> Result<Option<ResponseHeader>, Status> {
        let Contender { key, created, lease } = contender;
        let compare = vec![created_at(key, *created)];
        let (header, succeeded, _) = self
            .change(who, Txn { compare, success: vec![put(key, value, *lease)], failure: Vec::new() }, trace)
            .await?;
        Ok(succeeded.then_some(header))
    }

    /// Deletes the contender's key, provided that it still exists with the create revision `created`.
    pub async fn leave(
        &self,
        who: &Credentials,
        key: &Bytes,
        created: Revision,
        trace: TraceId,
    ) -> Result<ResponseHeader, Status> {
        let delete = Op::Delete(Delete { range: KeyRange::single(key.clone()), previous: false });
        let txn = Txn { compare: vec![created_at(key, created)], success: vec![delete], failure: Vec::new() };
        Ok(self.change(who, txn, trace).await?.0)
    }

    /// Applies a transaction. Returns the header, whether the compare held, and the record that the transaction read.
    async fn change(
        &self,
        who: &Credentials,
        txn: Txn,
        trace: TraceId,
    ) -> Result<(ResponseHeader, bool, Option<Record>), Status> {
        let (header, outcome) = self.apply(who, Command::Txn(txn), trace).await.map_err(status)?;
        let Outcome::Txn { succeeded, responses } = outcome else { unreachable!("not the outcome of a transaction") };
        // There is no `DeferredRange` to handle, because reading a single key is never deferred to another thread.
        let record = responses.into_iter().find_map(|response| match response.response {
            Outcome::Range { result, .. } => result.records.into_iter().next(),
            _ => None,
        });
        Ok((header, succeeded, record))
    }

    /// Waits until all older contenders for `name` are gone. If `interruption` resolves first, or if the client goes
    /// away, this contender's key is deleted.
    pub async fn wait_for_turn(
        &self,
        who: &Credentials,
        name: &[u8],
        contender: &Contender,
        interruption: BoxFuture<'static, RequestError>,
    ) -> Result<Turn, Status> {
        let mut turn = Turn { held_at: None, leaving: Some((self.clone(), who.clone(), contender.clone())) };
        let waiting = self.older_contenders_gone(who, keys_below(name), contender);
        let waited = match select(pin!(waiting), interruption).await {
            Either::Left((waited, _)) => waited,
            Either::Right((error, _)) => Err(error),
        };
        turn.held_at = waited.map_err(status)?;
        Ok(turn)
    }

    /// Waits until all older contenders are gone, and returns the value for [`Turn::held_at`].
    async fn older_contenders_gone(
        &self,
        who: &Credentials,
        keys: KeyRange,
        contender: &Contender,
    ) -> Result<Option<Revision>, RequestError> {
        let created = contender.created;
        loop {
            let view = self.gate.view_across_elections(who, Action::Read(&keys)).await?;
            let range = keys.clone();
            // Compare the create revision too. Another call with the same lease may have recreated the key, which puts
            // it behind other contenders.
            let has_key = view.store.get(&contender.key).is_some_and(|record| record.created() == created);
            // Search on another thread, because there may be very many keys below a short name.
            let (last, now) = background::run(move || {
                let older = view.store.live(&range).filter(|record| record.created() < created);
                let last = older.max_by_key(|record| record.created()).map(|last| Bytes::copy_from_slice(last.key()));
                (last, view.store.revision())
            })
            .await;
            let Some(last) = last else { return Ok(has_key.then_some(now)) };
            let deletions = Filter { no_puts: true, no_deletes: false };
            // Wait for the key to be deleted. If that event was compacted, the next iteration sees that the key is
            // gone.
            Subscription::open(&self.gate, who, KeyRange::single(last), Revision(now.0 + 1), deletions)?.next().await;
        }
    }
}

fn created_at(key: &Bytes, revision: Revision) -> Compare {
    Compare { range: KeyRange::single(key.clone()), relation: Relation::Equal, target: Target::Created(revision.0) }
}

fn put(key: &Bytes, value: Bytes, lease: LeaseId) -> Op {
    Op::Put(Put { key: key.clone(), value, lease, previous: false, ignore_value: false, ignore_lease: false })
}

/// A guard for a contender that is acquiring a lock or winning an election. If the guard is dropped before
/// [`Turn::take`], the contender's key is deleted. Otherwise the contenders behind it would wait until its lease
/// expires.
pub struct Turn {
    /// A revision at which the contender's key was the oldest. `None` if the contender's own key was already deleted
    /// when the last older key disappeared.
    pub held_at: Option<Revision>,
    leaving: Option<(Api, Credentials, Contender)>,
}

impl Turn {
    /// Consumes the turn without deleting the contender's key. Call this right before telling the client that it holds
    /// the lock or has won the election.
    pub fn take(mut self) {
        self.leaving = None;
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        if let Some((api, who, Contender { key, created, .. })) = self.leaving.take() {
            // If this fails, the key is deleted when its lease expires.
            tasks::spawn(async move { drop(api.leave(&who, &key, created, TraceId(0)).await) });
        }
    }
}
