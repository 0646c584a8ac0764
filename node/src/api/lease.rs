//! The service `etcdserverpb.Lease`. Only the leader knows how long a lease has left, so other members ask it.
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
use tonic::{Request, Response, Status, Streaming, async_trait};

use super::{Api, answer::memory_of, status::status, trace};
use crate::{
    gate::{AdmittedCall, Credentials},
    inbox::{LeaseCall, LeaseState},
    peers::Leader,
    proto::etcdserverpb::{
        LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest,
        LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus, LeaseTimeToLiveRequest,
        LeaseTimeToLiveResponse, ResponseHeader, lease_server::Lease,
    },
};

#[async_trait]
impl Lease for Api {
    async fn lease_grant(&self, request: Request<LeaseGrantRequest>) -> Result<Response<LeaseGrantResponse>, Status> {
        self.check_leader(request.metadata()).await?;
        let trace = trace(request.metadata());
        let who = self.credentials(request.metadata());
        let LeaseGrantRequest { id, ttl } = request.into_inner();
        let (header, id, ttl) = self.grant(&who, LeaseId(id), ttl, trace).await.map_err(status)?;
        Ok(Response::new(LeaseGrantResponse { header: Some(header), id: id.0, ttl, error: String::new() }))
    }

    async fn lease_revoke(
        &self,
        request: Request<LeaseRevokeRequest>,
    ) -> Result<Response<LeaseRevokeResponse>, Status> {
        self.check_leader(request.metadata()).await?;
        let trace = trace(request.metadata());
        let who = self.credentials(request.metadata());
        let command = Command::LeaseRevoke { id: LeaseId(request.into_inner().id) };
        let (header, _) = self.apply(&who, command, trace).await.map_err(status)?;
        Ok(Response::new(LeaseRevokeResponse { header: Some(header) }))
    }

    type LeaseKeepAliveStream = BoxStream<'static, Result<LeaseKeepAliveResponse, Status>>;

    /// Answers the renewals in their order. For a lease that does not exist the answer has the time to live 0.
    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<LeaseKeepAliveRequest>>,
    ) -> Result<Response<Self::LeaseKeepAliveStream>, Status> {
        self.check_leader(request.metadata()).await?;
        let interruption = self.interruption(request.metadata()).shared();
        let call = Arc::new((self.clone(), self.credentials(request.metadata())));
        // What has arrived is answered before the member stops. The error comes after that.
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
                api.keep_alive(who, LeaseId(request.id)).await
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

    async fn lease_time_to_live(
        &self,
        request: Request<LeaseTimeToLiveRequest>,
    ) -> Result<Response<LeaseTimeToLiveResponse>, Status> {
        self.check_leader(request.metadata()).await?;
        let who = self.credentials(request.metadata());
        let LeaseTimeToLiveRequest { id, keys } = request.into_inner();
        let found = self.call_lease(&who, LeaseId(id), LeaseCall::TimeToLive { keys }).await;
        if let Ok(state) = &found
            && state.keys.len() > self.overview.limits.inline_range_keys_max
        {
            self.turns.wait(memory_of(state.keys.len())).await;
        }
        let header = Some(self.present_header());
        Ok(Response::new(match found {
            Ok(LeaseState { granted_ttl, ttl_left: ttl, keys }) => {
                LeaseTimeToLiveResponse { header, id, ttl, granted_ttl, keys }
            }
            Err(RequestError::LeaseNotFound) => {
                LeaseTimeToLiveResponse { header, id, ttl: -1, ..LeaseTimeToLiveResponse::default() }
            }
            Err(error) => return Err(status(error)),
        }))
    }

    /// The leases that this member knows of.
    async fn lease_leases(
        &self,
        request: Request<LeaseLeasesRequest>,
    ) -> Result<Response<LeaseLeasesResponse>, Status> {
        self.check_leader(request.metadata()).await?;
        let (revision, ids) = self.gate.lease_ids(&self.credentials(request.metadata())).await.map_err(status)?;
        let header = Some(self.header_at(revision));
        let leases = ids.into_iter().map(|id| LeaseStatus { id: id.0 }).collect();
        Ok(Response::new(LeaseLeasesResponse { header, leases }))
    }
}

impl Api {
    /// Grants a lease. `id`: 0 for any that is free. Returns its id and its time to live in seconds.
    pub async fn grant(
        &self,
        who: &Credentials,
        id: LeaseId,
        ttl: i64,
        trace: TraceId,
    ) -> Result<(ResponseHeader, LeaseId, i64), RequestError> {
        loop {
            let chosen = if id.0 == 0 { self.new_lease_id() } else { id };
            match self.apply(who, Command::LeaseGrant { id: chosen, ttl }, trace).await {
                // The client did not choose this id.
                Err(RequestError::LeaseExists) if id.0 == 0 => {}
                Ok((header, Outcome::LeaseGrant { id, ttl })) => return Ok((header, id, ttl)),
                Ok((_, other)) => unreachable!("a grant returns the lease, not {other:?}"),
                Err(error) => return Err(error),
            }
        }
    }

    /// An id for a lease whose client has not chosen one. It is positive, and most probably free.
    fn new_lease_id(&self) -> LeaseId {
        let number = [self.host.seed, self.overview.next_number()].map(u64::to_le_bytes).concat();
        LeaseId((hash_bytes(&number) >> 1).max(1) as i64)
    }

    async fn keep_alive(&self, who: &Credentials, id: LeaseId) -> Result<LeaseKeepAliveResponse, Status> {
        // The lease may be revoked right after the renewal, and a header of that moment could show the revision.
        let header = Some(self.present_header());
        match self.call_lease(who, id, LeaseCall::KeepAlive).await {
            Ok(LeaseState { granted_ttl: ttl, .. }) => Ok(LeaseKeepAliveResponse { header, id: id.0, ttl }),
            Err(RequestError::LeaseNotFound) => Ok(LeaseKeepAliveResponse { header, id: id.0, ttl: 0 }),
            Err(error) => Err(status(error)),
        }
    }

    async fn call_lease(&self, who: &Credentials, id: LeaseId, call: LeaseCall) -> Result<LeaseState, RequestError> {
        self.gate.call_lease(who, id, call, |admitted| self.ask_about_lease(admitted)).await
    }

    async fn ask_about_lease(&self, admitted: AdmittedCall) -> Result<LeaseState, RequestError> {
        let (id, call) = admitted.parts();
        let here = || self.gate.call_lease_here(&admitted);
        let there = |leader: Leader, within| async move {
            let asking = self.lease_client.ask(&self.host, &leader, id, call, within);
            // A leader that lost its power does not answer.
            match select(pin!(asking), pin!(self.another_leads(leader.id))).await {
                Either::Left((answer, _)) => answer,
                Either::Right(..) => Err(None),
            }
        };
        self.ask_leader(here, there).await
    }
}
