//! Sends a request to a member and reads its answer.
mod auth;
mod backup;
mod concurrency;
mod maintenance;
mod renewals;

use detcd_history::{Answer, Body, Compact, Grant, Lease, NO_CONNECTION, OpId, Outcome, Range, Request, TimeToLive};
use detcd_node::{api::TRACE_KEY, proto::etcdserverpb as pb};
use detcd_oracle::model::is_refusal;
use futures::future::BoxFuture;
use http::Uri;
use pb::{kv_client::KvClient, lease_client::LeaseClient};
use prost::Message;
use tonic::{Code, Status, metadata::MetadataValue};

use super::{Channel, convert, gateway::UNREADABLE};

/// The connection and the metadata with which one call is sent to its member.
pub struct Wire {
    pub channel: Channel,
    pub origin: Uri,
    pub op: OpId,
    /// Whether a member that knows no leader must reject the call at once.
    pub requires_leader: bool,
}

impl Wire {
    pub fn call<'a>(&'a self, request: &'a Request) -> BoxFuture<'a, Outcome> {
        Box::pin(async move { self.send(request).await.map_or_else(|status| failure(request, &status), Outcome::Ok) })
    }

    async fn send(&self, request: &Request) -> Result<Answer, Status> {
        let kv = || self.client(KvClient::with_origin);
        match request {
            Request::Put(put) => {
                let response = kv().put(self.marked(convert::put(put))).await?.into_inner();
                answer(response.header, convert::put_answer(response))
            }
            // Serializable ranges never use RangeStream, because a learner must answer them and a learner rejects
            // streams.
            Request::Range(range) if self.channel.streams_ranges && !range.serializable => {
                Box::pin(self.stream_range(range)).await
            }
            Request::Range(range) => {
                let response = kv().range(self.marked(convert::range(range))).await?.into_inner();
                answer(response.header, convert::range_answer(response))
            }
            Request::Delete(delete) => {
                let response = kv().delete_range(self.marked(convert::delete(delete))).await?.into_inner();
                answer(response.header, convert::delete_answer(response))
            }
            Request::Txn(txn) => {
                let response = kv().txn(self.marked(convert::txn(txn))).await?.into_inner();
                answer(response.header, convert::txn_answer(response)?)
            }
            &Request::Compact(Compact { revision, physical }) => {
                let request = pb::CompactionRequest { revision, physical };
                answer(kv().compact(self.marked(request)).await?.into_inner().header, Body::Compact)
            }
            // These large futures are boxed. Otherwise the future of every call would be as large as the largest of
            // them.
            Request::Concurrency(request) => Box::pin(concurrency::send(self, request)).await,
            Request::Maintenance(request) => Box::pin(maintenance::send(self, *request)).await,
            Request::Auth(request) => Box::pin(auth::send(self, request)).await,
            _ => self.send_about_leases(request).await,
        }
    }

    /// Reads a range with `RangeStream`, and merges its messages by protobuf's rules.
    async fn stream_range(&self, range: &Range) -> Result<Answer, Status> {
        let request = self.marked(convert::range(range));
        let mut parts = self.client(KvClient::with_origin).range_stream(request).await?.into_inner();
        let mut whole = pb::RangeResponse::default();
        while let Some(part) = parts.message().await? {
            let bytes = part.range_response.unwrap_or_default().encode_to_vec();
            whole.merge(&bytes[..]).expect("it was just encoded");
        }
        answer(whole.header, convert::range_answer(whole))
    }

    async fn send_about_leases(&self, request: &Request) -> Result<Answer, Status> {
        let mut leases = self.client(LeaseClient::with_origin);
        let about = |asked: i64, got: i64, body| {
            if asked == got { body } else { Body::Malformed(format!("it is about lease {got:x}")) }
        };
        match *request {
            Request::Grant(Grant { lease, ttl }) => {
                let response =
                    leases.lease_grant(self.marked(pb::LeaseGrantRequest { id: lease, ttl })).await?.into_inner();
                answer(response.header, Body::Grant { lease: response.id, ttl: response.ttl })
            }
            Request::Revoke(Lease { lease }) => {
                let request = pb::LeaseRevokeRequest { id: lease };
                answer(leases.lease_revoke(self.marked(request)).await?.into_inner().header, Body::Revoke)
            }
            Request::Renew(Lease { lease }) => {
                let response = renewals::renew(self, lease).await?;
                answer(response.header, about(lease, response.id, Body::Renew { ttl: response.ttl }))
            }
            Request::TimeToLive(TimeToLive { lease, keys }) => {
                let request = pb::LeaseTimeToLiveRequest { id: lease, keys };
                let response = leases.lease_time_to_live(self.marked(request)).await?.into_inner();
                let keys = sorted(response.keys.iter().map(|key| convert::text(key)));
                let body = Body::TimeToLive { granted: response.granted_ttl, left: response.ttl, keys };
                answer(response.header, about(lease, response.id, body))
            }
            Request::Leases => {
                let response = leases.lease_leases(self.marked(pb::LeaseLeasesRequest {})).await?.into_inner();
                answer(response.header, Body::Leases(sorted(response.leases.iter().map(|lease| lease.id))))
            }
            _ => unreachable!("{request:?} is not about leases"),
        }
    }

    fn client<T>(&self, with_origin: fn(Channel, Uri) -> T) -> T {
        with_origin(self.channel.clone(), self.origin.clone())
    }

    /// Wraps a message in a request whose trace id is the number of the call.
    fn marked<T>(&self, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        let mut trace = MetadataValue::from(self.op.0);
        trace.set_sensitive(true); // Each value is sent only once, so HPACK need not store it.
        request.metadata_mut().insert(TRACE_KEY, trace);
        if self.requires_leader {
            request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
        }
        request
    }
}

fn answer(header: Option<pb::ResponseHeader>, body: Body) -> Result<Answer, Status> {
    let header = header.ok_or_else(|| Status::internal("the answer has no header"))?;
    Ok(Answer { member: header.member_id, revision: header.revision, term: header.raft_term, body })
}

fn without_header(body: Body) -> Answer {
    Answer { member: 0, revision: 0, term: 0, body }
}

fn sorted<T: Ord>(things: impl IntoIterator<Item = T>) -> Vec<T> {
    let mut things = Vec::from_iter(things);
    things.sort();
    things
}

/// Returns the outcome of a call that got no answer. For a write it is unknown, because the write may have been
/// applied. A read has no effect, so it counts as failed.
pub fn unanswered(request: &Request, why: String) -> Outcome {
    if request.writes() || request.entrant().is_some() { Outcome::Unknown(why) } else { Outcome::Failed(why) }
}

pub fn failure(request: &Request, status: &Status) -> Outcome {
    if let Some(at) = status.message().find(NO_CONNECTION) {
        return Outcome::Failed(status.message()[at..].to_owned()); // Nothing was sent.
    }
    if status.message().starts_with(UNREADABLE) {
        return Outcome::Ok(without_header(Body::Malformed(status.message().to_owned())));
    }
    let text = format!("{:?}: {}", status.code(), status.message());
    let definite = match status.code() {
        Code::InvalidArgument | Code::OutOfRange | Code::FailedPrecondition | Code::NotFound => true,
        Code::ResourceExhausted | Code::Unimplemented => true,
        // A lock or an election takes several writes, and the leader may change between them.
        Code::Unavailable if status.message() == "etcdserver: leader changed" => request.writes(),
        Code::Unavailable => status.message() == "etcdserver: no leader",
        Code::Unknown => status.message() == "etcdserver: too many requests",
        _ => false,
    };
    if definite || is_refusal(&text) { Outcome::Failed(text) } else { unanswered(request, text) }
}
