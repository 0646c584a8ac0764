//! The service `etcdserverpb.Cluster`: the list of members, and conf changes. etcd serves it in
//! `server/etcdserver/api/v3rpc/member.go`.
use std::{sync::Arc, time::Duration};

use detcd_core::{
    error::RequestError,
    replica,
    state_machine::{
        auth::Action,
        membership::{self, ConfChange, Membership},
    },
    types::{MemberId, Revision, TraceId},
};
use tonic::{Request, Response, Status, async_trait};

use crate::{
    api::{Api, deadline::Deadline, grpc::status::status, trace},
    config::parse_url,
    gate::Credentials,
    peers::{Leader, ask_to_promote},
    proto::etcdserverpb::{
        Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse, MemberPromoteRequest,
        MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse, MemberUpdateRequest, MemberUpdateResponse,
        ResponseHeader, cluster_server::Cluster,
    },
};

/// The interval between two checks whether the conf changes are durable.
const DURABLE_CHECK: Duration = Duration::from_millis(10);

#[async_trait]
impl Cluster for Api {
    async fn member_list(&self, request: Request<MemberListRequest>) -> Result<Response<MemberListResponse>, Status> {
        let who = self.credentials(request.metadata());
        let linearizable = request.into_inner().linearizable;
        let deadline = self.deadline();
        let view = if linearizable {
            self.gate.linearizable_view(&who, Action::Inspect).await
        } else {
            self.gate.serializable_view(&who, Action::Inspect).await
        };
        let view = view.map_err(status)?;
        self.wait_for_durable_conf_changes(&deadline).await?;
        Ok(Response::new(MemberListResponse { header: self.plain_header(), members: members(&view.membership) }))
    }

    async fn member_add(&self, request: Request<MemberAddRequest>) -> Result<Response<MemberAddResponse>, Status> {
        let trace = trace(request.metadata());
        let who = self.credentials(request.metadata());
        let MemberAddRequest { peer_ur_ls: urls, is_learner } = request.into_inner();
        let urls = check_urls(urls)?;
        let member = membership::Member::added(urls, is_learner, self.host.clock.wall().as_secs());
        let id = member.id;
        let membership = self.change_members(&who, ConfChange::Add(member), trace).await?;
        let member = membership.get(id).map(convert);
        Ok(Response::new(MemberAddResponse { header: self.plain_header(), member, members: members(&membership) }))
    }

    async fn member_remove(
        &self,
        request: Request<MemberRemoveRequest>,
    ) -> Result<Response<MemberRemoveResponse>, Status> {
        let trace = trace(request.metadata());
        let who = self.credentials(request.metadata());
        let id = MemberId(request.into_inner().id);
        let membership = self.change_members(&who, ConfChange::Remove(id), trace).await?;
        Ok(Response::new(MemberRemoveResponse { header: self.plain_header(), members: members(&membership) }))
    }

    async fn member_update(
        &self,
        request: Request<MemberUpdateRequest>,
    ) -> Result<Response<MemberUpdateResponse>, Status> {
        let trace = trace(request.metadata());
        let who = self.credentials(request.metadata());
        let MemberUpdateRequest { id, peer_ur_ls: urls } = request.into_inner();
        let urls = match check_urls(urls) {
            Ok(urls) => urls,
            Err(error) => {
                let view = self.gate.serializable_view(&who, Action::Inspect).await;
                let is_unknown = view.is_ok_and(|view| view.membership.get(MemberId(id)).is_none());
                return Err(if is_unknown { status(RequestError::MemberNotFound) } else { error });
            }
        };
        let change = ConfChange::UpdatePeers(MemberId(id), urls);
        let membership = self.change_members(&who, change, trace).await?;
        Ok(Response::new(MemberUpdateResponse { header: self.plain_header(), members: members(&membership) }))
    }

    async fn member_promote(
        &self,
        request: Request<MemberPromoteRequest>,
    ) -> Result<Response<MemberPromoteResponse>, Status> {
        let trace = trace(request.metadata());
        let who = self.credentials(request.metadata());
        let id = MemberId(request.into_inner().id);
        let members = self.promote(&who, id, trace).await.map_err(status)?;
        Ok(Response::new(MemberPromoteResponse { header: self.plain_header(), members }))
    }
}

impl Api {
    /// Returns the header of this service's responses. etcd leaves out the revision.
    fn plain_header(&self) -> Option<ResponseHeader> {
        Some(self.header_at(Revision(0)))
    }

    /// Waits until the applied conf changes cannot be lost any more. A client must not see a change any earlier,
    /// because it could wipe a removed member while the removal can still be undone.
    async fn wait_for_durable_conf_changes(&self, deadline: &Deadline<'_>) -> Result<(), Status> {
        loop {
            let replica::Status { conf_changes_are_durable, is_removal_unconfirmed, .. } = self.overview.status();
            if conf_changes_are_durable && !is_removal_unconfirmed {
                return Ok(());
            }
            if deadline.time_left().is_zero() {
                return Err(status(RequestError::Timeout));
            }
            self.host.clock.sleep(DURABLE_CHECK).await;
        }
    }

    async fn change_members(
        &self,
        who: &Credentials,
        change: ConfChange,
        trace: TraceId,
    ) -> Result<Arc<Membership>, Status> {
        let root = self.gate.admit_root(who).await.map_err(status)?;
        self.gate.change(&root, change, trace).await.map_err(status)
    }

    /// Promotes a learner. Only the leader knows whether the learner has caught up.
    async fn promote(&self, who: &Credentials, id: MemberId, trace: TraceId) -> Result<Vec<Member>, RequestError> {
        let deadline = self.deadline();
        let root = &self.gate.admit_root(who).await?;
        let here = || async move {
            let promoted = self.gate.change(root, ConfChange::Promote(id), trace).await;
            self.metrics.promotion_answered(promoted.as_ref().err().copied());
            Ok(members(&*promoted?))
        };
        let there = |leader: Leader, within| async move {
            Ok(ask_to_promote(&self.host, self.overview.cluster, &leader, who, id, within)
                .await?
                .iter()
                .map(convert)
                .collect())
        };
        self.ask_leader(&deadline, here, there).await
    }
}

/// Sorts and validates peer URLs. As in etcd, there is at least one, and each has a host and a port and nothing else.
fn check_urls(mut urls: Vec<String>) -> Result<Vec<String>, Status> {
    urls.sort();
    let valid = !urls.is_empty() && urls.iter().all(|url| parse_url(url).is_some());
    if valid { Ok(urls) } else { Err(status(RequestError::BadMemberUrls)) }
}

fn members(membership: &Membership) -> Vec<Member> {
    membership.members().map(convert).collect()
}

fn convert(member: &membership::Member) -> Member {
    Member {
        id: member.id.0,
        name: member.name.clone(),
        peer_ur_ls: member.peer_urls.clone(),
        client_ur_ls: member.client_urls.clone(),
        is_learner: member.is_learner,
    }
}
