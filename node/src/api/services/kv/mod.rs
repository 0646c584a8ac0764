//! The service `etcdserverpb.KV`: put, range, delete and transactions. etcd serves it in
//! `server/etcdserver/api/v3rpc/key.go`.
//!
//! A read that looks at many records runs on another thread. So does the conversion of a large answer.
mod query;

use std::{pin::pin, sync::Arc, time::Duration};

use detcd_core::{
    error::RequestError,
    limits::REQUEST_BYTES_MAX,
    rare::{self, Rare},
    state_machine::{
        DeferredRange, Response as Outcome,
        command::{Command, Delete, Range},
    },
    types::{Revision, TraceId},
};
use futures::future::{Either, select};
use prost::Message;
use tonic::{Request, Status, body::Body};

use self::query::{Query, reads_only};
use crate::{
    api::{
        Api, Applied, check,
        grpc::{
            answer::{Answer, CHUNK_BYTES, memory_of},
            status::status,
            unary,
            unary::{Long, Sending},
        },
        request_log::Subject,
        trace,
    },
    gate::Credentials,
    long_work::{
        budget::Permit,
        deferred::read_all,
        fair_queue::Place,
        unsent::{Room, Unsent},
    },
    metrics::Method,
    proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, ResponseHeader},
    shared::inbox::View,
};

/// The interval between two checks whether a compaction has removed everything.
const CLEANED_CHECK: Duration = Duration::from_millis(10);
/// Answers of up to this many bytes are sent without first reserving memory for them (see `unsent.rs`).
const SHORT_BYTES: usize = 4 << 10;

/// The caller's credentials, the request's trace tag, and its message.
type Call<M> = (Credentials, TraceId, M);

// A request's future is as large as the largest future that it may await. So this module boxes the futures that are
// rarely awaited.

impl Api {
    /// Answers a call of this service.
    pub async fn kv(&self, request: http::Request<Body>) -> http::Response<Body> {
        let path = Method::of(request.uri().path()).map_or("", Method::path);
        let mut logged = self.logged(path);
        let subject = &mut logged.subject;
        let answer = match path {
            "/etcdserverpb.KV/Range" => self.range(request, Query::Range, subject).await,
            "/etcdserverpb.KV/RangeStream" => Box::pin(self.range(request, Query::RangeStream, subject)).await,
            "/etcdserverpb.KV/Put" => self.put(request, subject).await,
            "/etcdserverpb.KV/DeleteRange" => self.delete_range(request, subject).await,
            "/etcdserverpb.KV/Txn" => self.txn(request, subject).await,
            "/etcdserverpb.KV/Compact" => self.compact(request).await,
            _ => Err(Status::unimplemented(format!("unknown method {}", request.uri().path()))),
        };
        logged.response_bytes = answer.as_ref().map_or(0, |sending| sending.answer.len());
        answer.map_or_else(Status::into_http, unary::respond)
    }

    /// Receives the message of a call.
    pub(crate) async fn receive<M: Message + Default + 'static>(
        &self,
        request: http::Request<Body>,
    ) -> Result<Call<M>, Status> {
        let request: Request<M> = unary::receive(request, self.message_bytes_max, &self.decoders).await?;
        self.check_leader(request.metadata()).await?;
        Ok((self.credentials(request.metadata()), trace(request.metadata()), request.into_inner()))
    }

    async fn range(
        &self,
        request: http::Request<Body>,
        query: fn(Range) -> Query,
        subject: &mut Subject,
    ) -> Result<Sending, Status> {
        let (who, _, request): Call<RangeRequest> = self.receive(request).await?;
        check::range(&request).map_err(status)?;
        let bytes = request.encoded_len();
        let range = Range::try_from(request).map_err(status)?;
        *subject = Subject::of_range(&range.range, bytes);
        subject.is_read = true;
        if !range.serializable && self.overview.status().is_learner {
            return Err(status(RequestError::NotForLearners));
        }
        let query = query(range);
        let view = self.current(&who, &query).await.map_err(status)?;
        let begun = self.host.clock.now();
        let answer = self.read(&who, view, query).await;
        self.metrics.range_read(answer.is_ok(), self.host.clock.now().saturating_sub(begun));
        answer
    }

    async fn put(&self, request: http::Request<Body>, subject: &mut Subject) -> Result<Sending, Status> {
        let (who, trace, request): Call<PutRequest> = self.receive(request).await?;
        check::put(&request).map_err(status)?;
        *subject = Subject::of_key(&request.key, request.encoded_len());
        self.propose(&who, Command::Put(request.into()), trace).await
    }

    async fn delete_range(&self, request: http::Request<Body>, subject: &mut Subject) -> Result<Sending, Status> {
        let (who, trace, request): Call<DeleteRangeRequest> = self.receive(request).await?;
        check::delete(&request).map_err(status)?;
        let bytes = request.encoded_len();
        let delete = Delete::from(request);
        *subject = Subject::of_range(&delete.range, bytes);
        self.propose(&who, Command::Delete(delete), trace).await
    }

    async fn txn(&self, request: http::Request<Body>, subject: &mut Subject) -> Result<Sending, Status> {
        let (metadata, message) = unary::receive_bytes(request, self.message_bytes_max, &self.decoders).await?;
        let bytes = message.len();
        let (checked, decode_permit) = self.decode_txn(&metadata, message).await?;
        self.check_leader(&metadata).await?;
        let (who, trace, txn) = (self.credentials(&metadata), trace(&metadata), checked.map_err(status)?);
        *subject = Subject::of_txn(&txn, bytes);
        subject.is_read = reads_only(&txn);
        if !subject.is_read {
            let applied = self.apply_within(self.deadline(), &who, Command::Txn(txn), decode_permit, trace).await;
            return self.answer_write(applied).await;
        }
        drop(decode_permit);
        let ranges = txn.success.len().max(txn.failure.len());
        let query = Query::Txn(txn);
        let view = self.current(&who, &query).await.map_err(status)?;
        self.metrics.txn_read(ranges);
        self.read(&who, view, query).await
    }

    async fn compact(&self, request: http::Request<Body>) -> Result<Sending, Status> {
        let (who, trace, CompactionRequest { revision, physical }) = self.receive(request).await?;
        let answer = self.propose(&who, Command::Compact { revision: Revision(revision) }, trace).await?;
        // The compaction takes effect at once. But with `physical`, the client wants to wait until the memory is freed,
        // or to compare the compaction's hash.
        let is_done = || {
            let hashes = self.overview.compaction_hashes.all();
            self.overview.status().cleaned.0 >= revision
                && hashes.last().is_some_and(|hash| hash.revision.0 >= revision)
        };
        while physical && !is_done() {
            self.host.clock.sleep(CLEANED_CHECK).await;
        }
        Ok(answer)
    }

    async fn propose(&self, who: &Credentials, command: Command, trace: TraceId) -> Result<Sending, Status> {
        let applied = self.apply(who, command, trace).await;
        self.answer_write(applied).await
    }

    async fn answer_write(&self, applied: Applied) -> Result<Sending, Status> {
        let (header, outcome) = applied.map_err(status)?;
        self.send_outcome(header, outcome).await.map_err(applied_without_answer)
    }

    async fn send_outcome(&self, header: ResponseHeader, outcome: Outcome) -> Result<Sending, Status> {
        let is_deferred = matches!(outcome, Outcome::DeferredTxn(_));
        if !is_deferred && records_in(&outcome, DeferredRange::work) <= self.overview.limits.inline_range_keys_max {
            return self.send(Answer::of(&header, outcome)).await;
        }
        Box::pin(async move {
            let (outcome, records) = match outcome {
                Outcome::DeferredTxn(txn) => {
                    let answering =
                        self.long_requests.acquire(1).await.run(&*self.host.threads, || with_records(txn.answer()));
                    answering.await.ok_or(status(RequestError::Stopped))?
                }
                outcome => with_records(outcome),
            };
            let (room, permit) = self.begin_long_read(records).await?;
            self.compute(permit, room, move || {
                let mut outcome = outcome;
                read_all(&mut outcome, &mut 0)?;
                Ok(Answer::of(&header, outcome))
            })
            .await
        })
        .await
    }

    /// Returns the view from which to answer a query. A new member makes even serializable reads wait until it has
    /// caught up, as etcd does. Its store may still be empty, so all keys would seem to be gone.
    async fn current(&self, who: &Credentials, query: &Query) -> Result<View, RequestError> {
        if query.is_serializable() && !self.overview.is_new() {
            self.gate.serializable_view(who, query.action()).await
        } else {
            self.gate.linearizable_view(who, query.action()).await
        }
    }

    async fn read(&self, who: &Credentials, view: View, query: Query) -> Result<Sending, Status> {
        if query.work(&view) <= self.overview.limits.inline_range_keys_max {
            let answer = query.answer(&view, &self.header_at(view.store.revision()))?;
            drop(view);
            return self.send(answer).await;
        }
        rare::reached(Rare::RangeReadAside);
        let returned = query.returned(&view);
        // Drop the view before waiting, because while a view exists, writes must copy the data that they share with it.
        drop(view);
        Box::pin(async move {
            let (room, permit) = self.begin_long_read(returned).await?;
            // Take a new view. A serializable one is enough, because it is at least as recent as the view that was
            // dropped.
            let view = self.gate.serializable_view(who, query.action()).await.map_err(status)?;
            let header = self.header_at(view.store.revision());
            self.compute(permit, room, move || query.answer(&view, &header)).await
        })
        .await
    }

    /// Reserves memory for an answer with this many records, and then waits for a permit to build the answer on another
    /// thread.
    async fn begin_long_read(&self, records: usize) -> Result<(Room, Permit), Status> {
        let room = self.room(&self.unsent, memory_of(records) + 2 * (CHUNK_BYTES + REQUEST_BYTES_MAX)).await?;
        Ok((room, self.long_reads.acquire(1).await))
    }

    /// Reserves `bytes` bytes of memory for an answer. Waits no longer than the request timeout.
    pub async fn room(&self, unsent: &Unsent, bytes: usize) -> Result<Room, Status> {
        let timeout = self.host.clock.sleep(Duration::from_millis(self.overview.limits.request_timeout_ms));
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
        make: impl FnOnce() -> Result<Answer, Status> + Send + 'static,
    ) -> Result<Sending, Status> {
        let made = permit.run(&*self.host.threads, make).await;
        let answer = made.ok_or_else(|| status(RequestError::Stopped))??;
        // The memory was reserved from an estimate, which may have been much too high. Release the excess.
        room.shrink(answer.memory());
        self.send_with(answer, Some(room))
    }

    pub async fn send(&self, answer: Answer) -> Result<Sending, Status> {
        let room = match answer.len() {
            ..=SHORT_BYTES => None,
            _ => Some(Box::pin(self.room(&self.unsent, answer.memory())).await?),
        };
        self.send_with(answer, room)
    }

    fn send_with(&self, answer: Answer, room: Option<Room>) -> Result<Sending, Status> {
        let long = room.map(|room| Long {
            room: Arc::new(room),
            fair_queue: self.fair_queue.clone(),
            place: Place::default(),
        });
        let prefix = (!answer.is_stream).then(|| unary::prefix(answer.len())).transpose()?;
        Ok(Sending { prefix, answer, long })
    }
}

/// Returns the error for a write that was applied, but whose answer cannot be sent. The code of `status` is replaced,
/// because clients would mistake it for a rejection and repeat the write.
fn applied_without_answer(status: Status) -> Status {
    Status::aborted(format!("the write was applied, but it has no answer: {}", status.message()))
}

/// Pairs an outcome with an upper bound for the number of records in its answer.
fn with_records(outcome: Outcome) -> (Outcome, usize) {
    let records = records_in(&outcome, DeferredRange::returned);
    (outcome, records)
}

/// Counts the records in an outcome. Each operation of a transaction counts as at least one. `of_deferred` supplies the
/// count for a range that has not been read yet.
fn records_in(outcome: &Outcome, of_deferred: fn(&DeferredRange) -> usize) -> usize {
    match outcome {
        Outcome::DeferredRange(range) => of_deferred(range),
        Outcome::Range { result, .. } => result.records.len(),
        Outcome::Delete { previous, .. } => previous.len(),
        Outcome::Txn { responses, .. } => {
            responses.iter().map(|response| records_in(&response.response, of_deferred).max(1)).sum()
        }
        _ => 1,
    }
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    /// Clients may retry a write that was rejected, so an applied write must not look rejected.
    #[test]
    fn an_applied_write_without_an_answer_is_not_rejected() {
        let status = applied_without_answer(unary::prefix(usize::MAX).unwrap_err());
        assert_eq!(status.code(), Code::Aborted);
        assert!(status.message().starts_with("the write was applied, but it has no answer: an answer of "));
    }
}
