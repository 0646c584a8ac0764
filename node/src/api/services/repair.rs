//! The service `detcdpb.Repair`, which etcd does not have: compares the members' data, and repairs a member.
use detcd_core::{error::RequestError, proto::detcdpb as pb, types::MemberId};
use prost::Message;
use tonic::{Status, body::Body};

use crate::{
    api::{
        Api,
        grpc::{answer::Answer, status::status, unary},
    },
    upkeep::corruption::comparison::{Compared, Comparison},
};

impl Api {
    /// Answers a call of this service.
    pub async fn repair(&self, request: http::Request<Body>) -> http::Response<Body> {
        let answer = async {
            let method = request.uri().path().trim_start_matches("/detcdpb.Repair/").to_owned();
            let (metadata, message) = unary::receive_bytes(request, self.message_bytes_max, &self.decoders).await?;
            let member = match method.as_str() {
                "Compare" => None,
                "Begin" => Some(unary::decode::<pb::BeginRequest>(message, &self.decoders).await?),
                _ => return Err(Status::unimplemented(format!("unknown method {method} for service detcdpb.Repair"))),
            };
            let member = member.map(|request| MemberId(request.member));
            let root = self.gate.admit_root(&self.credentials(&metadata)).await.map_err(status)?;
            if member.is_some_and(|member| self.overview.membership().get(member).is_none()) {
                return Err(status(RequestError::MemberNotFound));
            }
            let comparison = self.checker.compare_for(&root).await.map_err(status)?;
            if let Some(member) = member {
                let refused = |reason| Status::failed_precondition(format!("cannot repair member {member}: {reason}"));
                self.checker.repair_for(&root, &comparison, member).await.map_err(refused)?;
            }
            self.send(Answer::encoded(self.to_proto(&comparison).encode_to_vec())).await
        };
        answer.await.map_or_else(Status::into_http, unary::respond)
    }

    fn to_proto(&self, comparison: &Comparison) -> pb::Comparison {
        let membership = self.overview.membership();
        let member = |(id, compared): (&MemberId, &Compared)| pb::ComparedMember {
            id: id.0,
            name: membership.get(*id).map(|member| member.name.clone()).unwrap_or_default(),
            standing: compared.standing.into(),
            run: compared.run.unwrap_or_default(),
        };
        pb::Comparison { revision: comparison.revision.0, members: comparison.members.iter().map(member).collect() }
    }
}
