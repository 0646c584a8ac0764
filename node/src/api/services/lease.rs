//! The service `etcdserverpb.Lease`. Only the leader knows how long a lease has left, so other members ask the leader.
//! etcd implements this service in `server/etcdserver/api/v3rpc/lease.go`.
use std::{
    future::{pending, ready},
    pin::pin,
    sync::Arc,
    task::Poll,
};

use detcd_core::{
    error::RequestError,
    limits::LEASE_RENEWALS_AT_ONCE,
    state_machine::{Response as Outcome, command::Command, hash_bytes},
    types::{LeaseId, TraceId},
};
use futures::{
    FutureExt, StreamExt,
    future::{Either, select},
    stream::{self, BoxStream},
};
use prost::Message;
use tonic::{
    Request, Response, Status, Streaming,
    body::Body,
    codec::CompressionEncoding,
    server::{Grpc, StreamingService},
};
use tonic_prost::ProstCodec;

use crate::{
    api::{
        Api,
        deadline::{Deadline, NEGLIGIBLE},
        grpc::{answer::Answer, status::status, unary, unary::Sending},
    },
    gate::{AdmittedCall, Credentials, ListedLease},
    long_work::background,
    peers::Leader,
    proto::etcdserverpb::{
        LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest,
        LeaseLeasesResponse, LeaseRevokeRequest, LeaseStatus, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
        ResponseHeader,
    },
    runtime::host::BoxFuture,
    shared::{
        inbox::{LeaseCall, LeaseState},
        lease_keys::LeaseKeys,
    },
};

type Renewals = BoxStream<'static, Result<LeaseKeepAliveResponse, Status>>;

/// The method `LeaseKeepAlive`. It is this service's only streaming method, so tonic reads and writes its messages.
struct KeepAlive(Arc<Api>);

impl StreamingService<LeaseKeepAliveRequest> for KeepAlive {
    type Response = LeaseKeepAliveResponse;
    type ResponseStream = Renewals;
    type Future = BoxFuture<'static, Result<Response<Renewals>, Status>>;

    fn call(&mut self, request: Request<Streaming<LeaseKeepAliveRequest>>) -> Self::Future {
        let api = self.0.clone();
        Box::pin(async move { api.lease_keep_alive(request).await })
    }
}

impl Api {
    /// Answers a call of this service.
    pub async fn lease(self: Arc<Api>, request: http::Request<Body>) -> http::Response<Body> {
        let answer = match request.uri().path() {
            "/etcdserverpb.Lease/LeaseGrant" => self.lease_grant(request).await,
            "/etcdserverpb.Lease/LeaseRevoke" => self.lease_revoke(request).await,
            "/etcdserverpb.Lease/LeaseTimeToLive" => self.lease_time_to_live(request).await,
            "/etcdserverpb.Lease/LeaseLeases" => self.lease_leases(request).await,
            "/etcdserverpb.Lease/LeaseKeepAlive" => {
                let grpc = Grpc::new(ProstCodec::default()).accept_compressed(CompressionEncoding::Gzip);
                let mut grpc = grpc.max_decoding_message_size(self.message_bytes_max);
                return grpc.streaming(KeepAlive(self), request).await;
            }
            path => Err(Status::unimplemented(format!("unknown method {path}"))),
        };
        answer.map_or_else(Status::into_http, unary::respond)
    }

    async fn lease_grant(&self, request: http::Request<Body>) -> Result<Sending, Status> {
        let (who, trace, LeaseGrantRequest { id, ttl }) = self.receive(request).await?;
        let (header, id, ttl) = self.grant(&who, LeaseId(id), ttl, trace).await.map_err(status)?;
        let response = LeaseGrantResponse { header: Some(header), id: id.0, ttl, error: String::new() };
        self.send(Answer::encoded(response.encode_to_vec())).await
    }

    async fn lease_revoke(&self, request: http::Request<Body>) -> Result<Sending, Status> {
        let (who, trace, LeaseRevokeRequest { id }) = self.receive(request).await?;
        let (header, _) = self.apply(&who, Command::LeaseRevoke { id: LeaseId(id) }, trace).await.map_err(status)?;
        self.send(Answer::with_header(&header)).await
    }

    /// Answers the renewals in order. For a lease that does not exist, the answer has a TTL of 0.
    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<LeaseKeepAliveRequest>>,
    ) -> Result<Response<Renewals>, Status> {
        let called = self.host.clock.now();
        self.check_leader(request.metadata()).await?;
        let opened = self.host.clock.now();
        let interruption = self.interruption(request.metadata()).shared();
        let call = Arc::new((self.clone(), self.credentials(request.metadata())));
        // When the stream is interrupted, for example because the member stops, answer the renewals that have already
        // arrived, and only then send the error.
        let mut requests = request.into_inner();
        let mut interrupted = interruption.clone();
        let requests = stream::poll_fn(move |cx| match requests.poll_next_unpin(cx) {
            Poll::Pending => interrupted.poll_unpin(cx).map(|_| None),
            ready => ready,
        });
        let answers = requests.map(move |request| {
            let call = call.clone();
            async move {
                let (api, who) = &*call;
                let request = request.inspect_err(|error| api.metrics.stream_failed("lease-keepalive", error))?;
                // For a renewal that arrives as soon as the stream opens, count the deadline from the start of the
                // call. That renewal has already been waiting while the call waited for this member to learn of a
                // leader.
                let now = api.host.clock.now();
                let deadline = api.deadline_since(if now < opened + NEGLIGIBLE { called } else { now });
                api.keep_alive(&deadline, who, LeaseId(request.id)).await
            }
        });
        let leader_lost = interruption.clone().then(async |error| {
            if error == RequestError::Stopped {
                pending().await
            }
        });
        let answers = answers.buffered(LEASE_RENEWALS_AT_ONCE).take_until(Box::pin(leader_lost));
        let end = stream::once(async move { interruption.peek().map(|error| Err(status(*error))) });
        // The first error ends the call.
        Ok(Response::new(answers.chain(end.filter_map(ready)).boxed()))
    }

    async fn lease_time_to_live(&self, request: http::Request<Body>) -> Result<Sending, Status> {
        let (who, _, LeaseTimeToLiveRequest { id, keys }) = self.receive(request).await?;
        let (header, LeaseState { granted_ttl, ttl_left: ttl }, keys) =
            match self.time_to_live(&who, LeaseId(id), keys).await {
                Err(RequestError::LeaseNotFound) => {
                    (self.present_header(), LeaseState { granted_ttl: 0, ttl_left: -1 }, LeaseKeys::default())
                }
                found => found.map_err(status)?,
            };
        let response = LeaseTimeToLiveResponse { header: Some(header), id, ttl, granted_ttl, keys: Vec::new() };
        self.send(Answer::encoded(response.encode_to_vec()).followed_by(keys.encoded())).await
    }

    /// Asks the leader for the lease's remaining time. With `with_keys`, it also lists the lease's keys. They are read
    /// on this member, from the view of the store that is also used to check the caller's permissions.
    async fn time_to_live(
        &self,
        who: &Credentials,
        id: LeaseId,
        with_keys: bool,
    ) -> Result<(ResponseHeader, LeaseState, LeaseKeys), RequestError> {
        let deadline = self.deadline();
        let listed = if with_keys { Some(self.gate.list_lease(who, id).await?) } else { None };
        let state = self.call_lease(&deadline, who, id, LeaseCall::TimeToLive).await?;
        Ok(match listed {
            Some(ListedLease { revision, granted_ttl, keys }) => {
                (self.header_at(revision), state.of_grant(granted_ttl), keys)
            }
            None => (self.present_header(), state, LeaseKeys::default()),
        })
    }

    /// Answers `LeaseLeases` with the leases that this member knows of.
    async fn lease_leases(&self, request: http::Request<Body>) -> Result<Sending, Status> {
        let (who, _, LeaseLeasesRequest {}) = self.receive(request).await?;
        let (revision, ids) = self.gate.lease_ids(&who).await.map_err(status)?;
        let list = background::run(move || {
            let leases = ids.into_iter().map(|id| LeaseStatus { id: id.0 }).collect();
            LeaseLeasesResponse { header: None, leases }.encode_to_vec()
        });
        self.send(Answer::with_header(&self.header_at(revision)).followed_by(list.await.into())).await
    }

    /// Grants a lease. If `id` is 0, a free id is chosen. Returns the lease's id and its TTL in seconds.
    pub async fn grant(
        &self,
        who: &Credentials,
        id: LeaseId,
        ttl: i64,
        trace: TraceId,
    ) -> Result<(ResponseHeader, LeaseId, i64), RequestError> {
        loop {
            let chosen = if id.0 == 0 { self.new_lease_id() } else { id };
            let grant = Command::LeaseGrant { id: chosen, ttl, ttl_min: Some(self.lease_ttl_min) };
            match self.apply(who, grant, trace).await {
                // The client did not choose this id, so try another one.
                Err(RequestError::LeaseExists) if id.0 == 0 => {}
                Ok((header, Outcome::LeaseGrant { id, ttl })) => return Ok((header, id, ttl)),
                Ok((_, other)) => unreachable!("a grant returns the lease, not {other:?}"),
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns an id for a lease whose client has not chosen one. It is positive, and most probably free.
    fn new_lease_id(&self) -> LeaseId {
        let number = [self.host.seed, self.overview.next_number()].map(u64::to_le_bytes).concat();
        LeaseId((hash_bytes(&number) >> 1).max(1) as i64)
    }

    async fn keep_alive(
        &self,
        deadline: &Deadline<'_>,
        who: &Credentials,
        id: LeaseId,
    ) -> Result<LeaseKeepAliveResponse, Status> {
        // Make the header first. The lease may be revoked right after the renewal, and a later header could show the
        // revision of that revocation.
        let header = Some(self.present_header());
        match self.call_lease(deadline, who, id, LeaseCall::KeepAlive).await {
            Ok(LeaseState { granted_ttl: ttl, .. }) => Ok(LeaseKeepAliveResponse { header, id: id.0, ttl }),
            Err(RequestError::LeaseNotFound) => Ok(LeaseKeepAliveResponse { header, id: id.0, ttl: 0 }),
            Err(error) => Err(status(error)),
        }
    }

    async fn call_lease(
        &self,
        deadline: &Deadline<'_>,
        who: &Credentials,
        id: LeaseId,
        call: LeaseCall,
    ) -> Result<LeaseState, RequestError> {
        let admitted = deadline.limit(pin!(self.gate.admit_lease_call(who, id, call)), RequestError::Timeout).await?;
        self.ask_about_lease(deadline, admitted).await
    }

    async fn ask_about_lease(
        &self,
        deadline: &Deadline<'_>,
        admitted: AdmittedCall,
    ) -> Result<LeaseState, RequestError> {
        let (id, call) = admitted.parts();
        let here = || self.gate.call_lease_here(&admitted);
        let there = |leader: Leader, within| async move {
            let asking = self.lease_client.ask(&self.host, &leader, id, call, within);
            // Give up once another member leads, because a leader that lost power never answers.
            match select(pin!(asking), pin!(self.another_leads(leader.id))).await {
                Either::Left((answer, _)) => answer,
                Either::Right(..) => Err(None),
            }
        };
        self.ask_leader(deadline, here, there).await
    }
}
