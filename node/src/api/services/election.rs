//! The service `v3electionpb.Election`. See `contenders.rs`. etcd serves it in
//! `server/etcdserver/api/v3election/election.go`.
use bytes::Bytes;
use detcd_core::{
    error::RequestError,
    mvcc::{KeyRange, Record},
    state_machine::auth::Action,
    types::{Revision, TraceId},
    watch::Filter,
};
use futures::{
    StreamExt,
    future::{Either, select},
    stream::{self, BoxStream},
};
use tonic::{Request, Response, Status, async_trait};

use super::{
    contenders::{Contender, Entry, keys_below, without_code},
    subscription::Subscription,
};
use crate::{
    api::{Api, grpc::status::status, trace},
    gate::Credentials,
    long_work::background,
    proto::{
        etcdserverpb::ResponseHeader,
        v3electionpb::{
            CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
            ProclaimResponse, ResignRequest, ResignResponse, election_server::Election,
        },
    },
};

fn not_leader() -> Status {
    Status::unknown("election: not leader")
}

/// Checks the `leader` field of a request. An empty key is rejected before it reaches the log, because etcd and detcd
/// members would apply it differently: only etcd would write the key.
fn checked(leader: Option<LeaderKey>) -> Result<LeaderKey, Status> {
    match leader {
        None => Err(Status::unknown("\"leader\" field must be provided")),
        Some(leader) if leader.key.is_empty() => Err(without_code(status(RequestError::EmptyKey))),
        Some(leader) => Ok(leader),
    }
}

#[async_trait]
impl Election for Api {
    /// Answers once all older keys are gone. Like etcd, it does not check that the client's own key still exists.
    async fn campaign(&self, request: Request<CampaignRequest>) -> Result<Response<CampaignResponse>, Status> {
        self.check_leader(request.metadata()).await?;
        let who = self.credentials(request.metadata());
        let interruption = self.interruption(request.metadata());
        let CampaignRequest { name, lease, value } = request.into_inner();
        let entry = self.enter(&who, &name, lease, value.clone()).await.map_err(without_code)?;
        let Entry { contender, header, value: before } = entry;
        if before.is_some_and(|before| before != value) {
            let replaced = self.replace_value(&who, &contender, value, TraceId(0)).await.map_err(without_code);
            if let Err(error) = replaced.and_then(|replaced| replaced.ok_or_else(not_leader)) {
                // The client is no longer a candidate, so its key must not keep others waiting.
                let _ = self.leave(&who, &contender.key, contender.created, TraceId(0)).await;
                return Err(error);
            }
        }
        self.wait_for_turn(&who, &name, &contender, interruption).await.map_err(without_code)?.take();
        let Contender { key, created, lease } = contender;
        let leader = LeaderKey { name, key, rev: created.0, lease: lease.0 };
        Ok(Response::new(CampaignResponse { header: Some(header), leader: Some(leader) }))
    }

    async fn proclaim(&self, request: Request<ProclaimRequest>) -> Result<Response<ProclaimResponse>, Status> {
        self.check_leader(request.metadata()).await?;
        let who = self.credentials(request.metadata());
        let trace = trace(request.metadata());
        let ProclaimRequest { leader, value } = request.into_inner();
        let LeaderKey { key, rev, lease, .. } = checked(leader)?;
        let lease = self.lease_or_new(&who, lease).await.map_err(without_code)?;
        let contender = Contender { key, created: Revision(rev), lease };
        let header =
            self.replace_value(&who, &contender, value, trace).await.map_err(without_code)?.ok_or_else(not_leader)?;
        Ok(Response::new(ProclaimResponse { header: Some(header) }))
    }

    async fn leader(&self, request: Request<LeaderRequest>) -> Result<Response<LeaderResponse>, Status> {
        self.check_leader(request.metadata()).await?;
        let who = self.credentials(request.metadata());
        let found = self.find_leader(&who, &keys_below(&request.into_inner().name)).await;
        match found.map_err(|error| without_code(status(error)))? {
            (header, Some(leader)) => Ok(Response::new(leader_response(header, &leader))),
            (_, None) => Err(Status::unknown("election: no leader")),
        }
    }

    type ObserveStream = BoxStream<'static, Result<LeaderResponse, Status>>;

    /// Sends the current leader, and then later leaders and values. It may skip a leader that was replaced quickly.
    async fn observe(&self, request: Request<LeaderRequest>) -> Result<Response<Self::ObserveStream>, Status> {
        self.check_leader(request.metadata()).await?;
        let who = self.credentials(request.metadata());
        let interruption = self.interruption(request.metadata());
        let keys = keys_below(&request.into_inner().name);
        let start = Some(Box::new((Observer { api: self.clone(), who, keys, leader: None }, interruption)));
        let answers = stream::unfold(start, |state| async {
            let mut state = state?;
            let (observer, interruption) = &mut *state;
            let answer = match select(Box::pin(observer.next()), interruption).await {
                Either::Left((answer, _)) => answer.map_err(|error| without_code(status(error))),
                Either::Right((error, _)) => Err(status(error)),
            };
            let state = answer.is_ok().then_some(state);
            Some((answer, state))
        });
        Ok(Response::new(answers.boxed()))
    }

    async fn resign(&self, request: Request<ResignRequest>) -> Result<Response<ResignResponse>, Status> {
        self.check_leader(request.metadata()).await?;
        let who = self.credentials(request.metadata());
        let trace = trace(request.metadata());
        let LeaderKey { key, rev, .. } = checked(request.into_inner().leader)?;
        let header = self.leave(&who, &key, Revision(rev), trace).await.map_err(without_code)?;
        Ok(Response::new(ResignResponse { header: Some(header) }))
    }
}

impl Api {
    /// Finds the current leader of the election, which is its oldest key.
    async fn find_leader(
        &self,
        who: &Credentials,
        keys: &KeyRange,
    ) -> Result<(ResponseHeader, Option<Record>), RequestError> {
        let view = self.gate.view_across_elections(who, Action::Read(keys)).await?;
        let keys = keys.clone();
        let (revision, leader) = background::run(move || {
            (view.store.revision(), view.store.live(&keys).min_by_key(|record| record.created()).cloned())
        })
        .await;
        Ok((self.header_at(revision), leader))
    }
}

fn leader_response(header: ResponseHeader, leader: &Record) -> LeaderResponse {
    LeaderResponse { header: Some(header), kv: Some(leader.to_proto()) }
}

struct Observer {
    api: Api,
    who: Credentials,
    keys: KeyRange,
    /// The changes of the current leader's key. `None` while no leader is known.
    leader: Option<Subscription>,
}

impl Observer {
    async fn next(&mut self) -> Result<LeaderResponse, RequestError> {
        loop {
            if let Some(changes) = &mut self.leader {
                match changes.next().await {
                    Some((revision, event)) if !event.record.is_tombstone() => {
                        return Ok(leader_response(self.api.header_at(revision), &event.record));
                    }
                    _ => self.leader = None,
                }
            }
            let (header, leader) = match self.api.find_leader(&self.who, &self.keys).await? {
                (header, Some(leader)) => (header, leader),
                (header, None) => {
                    let puts = Filter { no_puts: false, no_deletes: true };
                    let after = Revision(header.revision + 1);
                    let first =
                        Subscription::open(&self.api.gate, &self.who, self.keys.clone(), after, puts)?.next().await;
                    let Some((_, event)) = first else { continue };
                    (self.api.header_at(event.record.modified()), event.record)
                }
            };
            let key = KeyRange::single(Bytes::copy_from_slice(leader.key()));
            let after = Revision(header.revision + 1);
            self.leader = Some(Subscription::open(&self.api.gate, &self.who, key, after, Filter::default())?);
            return Ok(leader_response(header, &leader));
        }
    }
}
