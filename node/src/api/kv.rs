//! The service `etcdserverpb.KV`: put, range, delete and transactions.
//!
//! A read that looks at many records runs beside the driver. So does the conversion of a large answer.
use std::{pin::pin, sync::Arc, time::Duration};

use detcd_core::{
    error::RequestError,
    limits::REQUEST_BYTES_MAX,
    rare::{self, Rare},
    replica,
    state_machine::{
        Response as Outcome, StateMachine,
        command::{self, Command, Op, Txn},
    },
    types::{Revision, TraceId},
};
use futures::future::{Either, select};
use tonic::{Request, Status, body::Body};

use super::{
    Api,
    answer::{Answer, CHUNK_BYTES, memory_of},
    check,
    long_reads::Permit,
    status::status,
    trace,
    unary::{self, Long, Sending},
    unsent::{Room, Unsent},
};
use crate::{
    inbox::View,
    proto::etcdserverpb::{
        CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, ResponseHeader, TxnRequest,
    },
    turns::Place,
};

/// What a version of a key costs beside its key and value.
const PUT_COST_BYTES: usize = 256;
/// Interval between two checks whether a compaction has removed everything.
const CLEANED_CHECK: Duration = Duration::from_millis(10);
/// Answers up to this length need no room, see `unsent.rs`.
const SHORT_BYTES: usize = 4 << 10;

// The future of a request has room for the largest future that it may await. So this module boxes those that it seldom awaits.

impl Api {
    /// Answers a call of this service.
    pub async fn kv(&self, request: http::Request<Body>) -> http::Response<Body> {
        let answer = match request.uri().path() {
            "/etcdserverpb.KV/Range" => self.range(request).await,
            "/etcdserverpb.KV/Put" => self.put(request).await,
            "/etcdserverpb.KV/DeleteRange" => self.delete_range(request).await,
            "/etcdserverpb.KV/Txn" => self.txn(request).await,
            "/etcdserverpb.KV/Compact" => self.compact(request).await,
            path => Err(Status::unimplemented(format!("unknown method {path}"))),
        };
        answer.map_or_else(Status::into_http, unary::respond)
    }

    async fn range(&self, request: http::Request<Body>) -> Result<Sending, Status> {
        let request: Request<RangeRequest> = unary::receive(request, self.message_bytes_max).await?;
        self.check_leader(request.metadata()).await?;
        let request = request.into_inner();
        check::range(&request).map_err(status)?;
        let range = command::Range::try_from(request).map_err(status)?;
        if !range.serializable && self.handle.status().is_learner {
            return Err(status(RequestError::NotForLearners));
        }
        let view = self.current(range.serializable).await.map_err(status)?;
        let work = view.store.range_cost(&range.range, &range.options);
        let returned = view.store.range_len_max(&range.range, &range.options);
        let read = move |view: &StateMachine, header: &ResponseHeader| {
            let result = view.store.range(&range.range, &range.options)?;
            Ok(Answer::range(header, result, range.keys_only))
        };
        let begun = self.host.clock.now();
        let answer = self.read(view, work, returned, read).await;
        self.metrics.range_read(answer.is_ok(), self.host.clock.now().saturating_sub(begun));
        answer
    }

    async fn put(&self, request: http::Request<Body>) -> Result<Sending, Status> {
        let request: Request<PutRequest> = unary::receive(request, self.message_bytes_max).await?;
        self.check_leader(request.metadata()).await?;
        let trace = trace(request.metadata());
        let request = request.into_inner();
        check::put(&request).map_err(status)?;
        let put = command::Put::from(request);
        self.check_space(cost_of_put(&put)).await?;
        self.propose(Command::Put(put), trace).await
    }

    async fn delete_range(&self, request: http::Request<Body>) -> Result<Sending, Status> {
        let request: Request<DeleteRangeRequest> = unary::receive(request, self.message_bytes_max).await?;
        self.check_leader(request.metadata()).await?;
        let trace = trace(request.metadata());
        let request = request.into_inner();
        check::delete(&request).map_err(status)?;
        self.propose(Command::Delete(request.into()), trace).await
    }

    async fn txn(&self, request: http::Request<Body>) -> Result<Sending, Status> {
        let request: Request<TxnRequest> = unary::receive(request, self.message_bytes_max).await?;
        self.check_leader(request.metadata()).await?;
        let trace = trace(request.metadata());
        let request = request.into_inner();
        check::operations(&request, self.txn_ops_max).map_err(status)?;
        let txn = Txn::try_from(request).map_err(status)?;
        check::duplicates(&txn).map_err(status)?;
        let Some(serializable) = reads_only(&txn) else {
            self.check_space(cost_of_txn(&txn)).await?;
            return self.propose(Command::Txn(txn), trace).await;
        };
        let view = self.current(serializable).await.map_err(status)?;
        let work = view.txn_work(&txn, true);
        let returned = txn.success.iter().chain(&txn.failure).map(|op| match op {
            Op::Range(range) => view.store.range_len_max(&range.range, &range.options),
            Op::Put(_) | Op::Delete(_) | Op::Txn(_) => 0,
        });
        let returned = returned.sum();
        self.metrics.txn_read(txn.success.len().max(txn.failure.len()));
        let read = move |view: &StateMachine, header: &ResponseHeader| Ok(answer(header, view.read_txn(&txn)?));
        self.read(view, work, returned, read).await
    }

    async fn compact(&self, request: http::Request<Body>) -> Result<Sending, Status> {
        let request: Request<CompactionRequest> = unary::receive(request, self.message_bytes_max).await?;
        self.check_leader(request.metadata()).await?;
        let trace = trace(request.metadata());
        let CompactionRequest { revision, physical } = request.into_inner();
        let answer = self.propose(Command::Compact { revision: Revision(revision) }, trace).await?;
        // The compaction is effective at once. Some clients want to see that its memory is free, or compare its hash.
        let is_done = || {
            let hashes = self.handle.compaction_hashes.all();
            self.handle.status().cleaned.0 >= revision && hashes.last().is_some_and(|hash| hash.revision.0 >= revision)
        };
        while physical && !is_done() {
            self.host.clock.sleep(CLEANED_CHECK).await;
        }
        Ok(answer)
    }

    async fn propose(&self, command: Command, trace: TraceId) -> Result<Sending, Status> {
        let replica::Answer { result, revision, term } = self.handle.propose(command, trace).await.map_err(status)?;
        let (outcome, header) = (result.map_err(status)?, self.header(revision, term));
        self.answer_write(header, outcome).await.map_err(applied_without_answer)
    }

    async fn answer_write(&self, header: ResponseHeader, outcome: Outcome) -> Result<Sending, Status> {
        let records = records_in(&outcome);
        if records <= self.handle.limits.inline_range_keys_max {
            return self.send(answer(&header, outcome)).await;
        }
        Box::pin(async move {
            let (room, permit) = self.begin_long_read(records).await?;
            self.compute(permit, room, move || Ok(answer(&header, outcome))).await
        })
        .await
    }

    /// As in etcd, a new member does not answer before it has caught up: to a reader all keys would seem to be gone.
    async fn current(&self, serializable: bool) -> Result<View, RequestError> {
        if serializable && !self.handle.is_new() { self.handle.view().await } else { self.handle.read().await }
    }

    /// Reads and answers. `work` is the number of records that `read` looks at, and `returned` that in the answer, both at the
    /// most.
    async fn read(
        &self,
        view: View,
        work: usize,
        returned: usize,
        read: impl FnOnce(&StateMachine, &ResponseHeader) -> Result<Answer, RequestError> + Send + 'static,
    ) -> Result<Sending, Status> {
        if work <= self.handle.limits.inline_range_keys_max {
            let answer = read(&view, &self.header_at(view.store.revision())).map_err(status)?;
            drop(view);
            return self.send(answer).await;
        }
        rare::reached(Rare::RangeReadAside);
        // While a view lives, writes must copy what they share with it. So no request keeps one while it waits.
        drop(view);
        Box::pin(async move {
            let (room, permit) = self.begin_long_read(returned).await?;
            // A later view is as good.
            let view = self.handle.view().await.map_err(status)?;
            let header = self.header_at(view.store.revision());
            self.compute(permit, room, move || read(&view, &header)).await
        })
        .await
    }

    /// Waits until another thread may make an answer with so many records.
    async fn begin_long_read(&self, records: usize) -> Result<(Room, Permit), Status> {
        let room = self.room(&self.unsent, memory_of(records) + 2 * (CHUNK_BYTES + REQUEST_BYTES_MAX)).await?;
        Ok((room, self.long_reads.begin().await))
    }

    /// Waits for room for an answer, as long as requests may take.
    pub async fn room(&self, unsent: &Unsent, bytes: usize) -> Result<Room, Status> {
        let timeout = self.host.clock.sleep(Duration::from_millis(self.handle.limits.request_timeout_ms));
        match select(pin!(unsent.room(bytes)), timeout).await {
            Either::Left((room, _)) => Ok(room),
            Either::Right(_) => Err(Status::resource_exhausted(
                "etcdserver: too many large answers wait for clients that do not read them",
            )),
        }
    }

    /// Makes a long answer on another thread.
    async fn compute(
        &self,
        permit: Permit,
        mut room: Room,
        make: impl FnOnce() -> Result<Answer, RequestError> + Send + 'static,
    ) -> Result<Sending, Status> {
        let made = permit.run(&*self.host.threads, make).await;
        let answer = made.unwrap_or(Err(RequestError::Stopped)).map_err(status)?;
        // The estimate may have been much too high.
        room.shrink(answer.memory());
        self.send_with(answer, Some(room))
    }

    async fn send(&self, answer: Answer) -> Result<Sending, Status> {
        let room = match answer.len() {
            ..=SHORT_BYTES => None,
            _ => Some(Box::pin(self.room(&self.unsent, answer.memory())).await?),
        };
        self.send_with(answer, room)
    }

    fn send_with(&self, answer: Answer, room: Option<Room>) -> Result<Sending, Status> {
        let long = room.map(|room| Long { room: Arc::new(room), turns: self.turns.clone(), place: Place::default() });
        Ok(Sending { prefix: unary::prefix(answer.len())?, answer, long })
    }
}

/// The error for a write that was applied, but whose answer cannot be sent. Clients take the code of `status` for a
/// rejection, and would write again.
fn applied_without_answer(status: Status) -> Status {
    Status::aborted(format!("the write was applied, but it has no answer: {}", status.message()))
}

/// `Some` for a transaction that only reads, because it needs no log entry. The value is whether all of its reads are
/// serializable. As in etcd, a nested transaction counts as a write.
fn reads_only(txn: &Txn) -> Option<bool> {
    let mut serializable = true;
    for op in txn.success.iter().chain(&txn.failure) {
        match op {
            Op::Range(range) => serializable &= range.serializable,
            Op::Put(_) | Op::Delete(_) | Op::Txn(_) => return None,
        }
    }
    Some(serializable)
}

/// What a put adds to the size of the store, in bytes, as etcd estimates it.
fn cost_of_put(put: &command::Put) -> u64 {
    (PUT_COST_BYTES + put.key.len() + put.value.len()) as u64
}

pub fn cost_of_txn(txn: &Txn) -> u64 {
    let of = |ops: &[Op]| -> u64 {
        let costs = ops.iter().map(|op| match op {
            Op::Put(put) => cost_of_put(put),
            Op::Txn(txn) => cost_of_txn(txn),
            Op::Range(_) | Op::Delete(_) => 0,
        });
        costs.sum()
    };
    of(&txn.success).max(of(&txn.failure))
}

fn answer(header: &ResponseHeader, outcome: Outcome) -> Answer {
    match outcome {
        Outcome::Put { previous } => Answer::put(header, previous),
        Outcome::Delete { deleted, previous } => Answer::delete(header, deleted, previous),
        Outcome::Txn { succeeded, responses } => Answer::txn(header, succeeded, responses),
        Outcome::Done => Answer::with_header(header),
        other => unreachable!("not the outcome of a request to this service: {other:?}"),
    }
}

fn records_in(outcome: &Outcome) -> usize {
    match outcome {
        Outcome::Range { result, .. } => result.records.len(),
        Outcome::Delete { previous, .. } => previous.len(),
        Outcome::Txn { responses, .. } => responses.iter().map(|response| records_in(&response.response)).sum(),
        _ => 1,
    }
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    /// Clients may repeat a write that was rejected. So an applied one must not look like that.
    #[test]
    fn an_applied_write_without_an_answer_is_not_rejected() {
        let status = applied_without_answer(unary::prefix(usize::MAX).unwrap_err());
        assert_eq!(status.code(), Code::Aborted);
        assert!(status.message().starts_with("the write was applied, but it has no answer: an answer of "));
    }
}
