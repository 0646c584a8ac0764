//! A real server with one member, and the calls that the simulator's clients do not make.
use std::time::Duration;

use super::Call;
use crate::etcd::random::model::comparison::connect;
use detcd_history::{Answer, Body, Keys, OpId, Outcome, Token};
use detcd_node::proto::etcdserverpb::{
    self as pb, cluster_client::ClusterClient, downgrade_request::DowngradeAction,
    maintenance_client::MaintenanceClient, watch_client::WatchClient, watch_request::RequestUnion,
};
use detcd_sim_core::workload::{Wire, accounts::Accounts, convert};
use detcd_tests::support::{Addresses, Cluster, Kind, ReferenceEtcd};
use tokio::{runtime::Runtime, time::timeout};
use tonic::{
    Status,
    codegen::tokio_stream::{self, StreamExt},
};

/// This timeout only keeps the test from waiting forever.
const ANSWER_BOUND: Duration = Duration::from_secs(60);
/// No member has this id.
const STRANGER: u64 = 7;

/// A call that only root may make. Even if it is permitted, it changes nothing, because it names a member that does not
/// exist or an invalid version.
#[derive(Debug, Clone, Copy)]
pub enum RootCall {
    AddMember,
    RemoveMember,
    UpdateMember,
    PromoteMember,
    MoveLeader,
    Downgrade,
}

pub struct Server {
    cluster: Cluster,
    wire: Wire,
    /// The tokens that this server has issued.
    accounts: Accounts,
}

impl Server {
    /// Starts the server. `tokens` is the value of `--auth-token`.
    pub fn start(runtime: &Runtime, reference: &ReferenceEtcd, kind: Kind, tokens: &str) -> Server {
        let mut cluster = Cluster::prepare(&reference.server(kind), &Addresses::reserve(1));
        for (flag, value) in [("unsafe-no-fsync", "true"), ("bcrypt-cost", "4"), ("auth-token", tokens)] {
            cluster.member(0).set(flag, value);
        }
        cluster.start_all();
        let wire = runtime.block_on(connect(cluster.members[0].address.client));
        Server { cluster, wire, accounts: Accounts::default() }
    }

    pub async fn call(&mut self, op: OpId, call: &Call, token: &Option<Token>) -> Outcome {
        self.wire.channel.token = token.as_ref().map(|token| self.accounts.text(token));
        let outcome = async {
            let result = match call {
                Call::Request(request) => return self.wire.call(request).await,
                Call::Watch(keys) => self.watch(keys).await,
                Call::Root(call) => self.as_root(*call).await.map_err(|status| text(&status)),
            };
            result.map_or_else(Outcome::Failed, |()| {
                Outcome::Ok(Answer { member: 0, revision: 0, term: 0, body: Body::Done })
            })
        };
        let outcome = timeout(ANSWER_BOUND, outcome).await.unwrap_or(Outcome::Unknown("no answer".into()));
        self.accounts.learn(op, &call.as_request(), &outcome);
        outcome
    }

    /// Creates a watch. If it is denied, the reason is returned in the same form as the error of any other call.
    async fn watch(&self, keys: &Keys) -> Result<(), String> {
        let (key, range_end) = (convert::bytes(&keys.start), convert::end(keys));
        let create = RequestUnion::CreateRequest(pb::WatchCreateRequest { key, range_end, ..Default::default() });
        let requests = tokio_stream::once(pb::WatchRequest { request_union: Some(create) });
        let mut client = WatchClient::with_origin(self.wire.channel.clone(), self.wire.origin.clone());
        let mut responses = client.watch(requests.chain(tokio_stream::pending())).await.expect("a stream").into_inner();
        let response = responses.message().await.expect("no error").expect("the stream goes on");
        assert!(response.created && response.canceled == (response.watch_id == -1), "{response:?}");
        if !response.canceled {
            return Ok(());
        }
        let reason = response.cancel_reason.strip_prefix("rpc error: code = ");
        Err(reason.unwrap_or_else(|| panic!("{response:?}")).replacen(" desc = ", ": ", 1))
    }

    async fn as_root(&self, call: RootCall) -> Result<(), Status> {
        let mut members = ClusterClient::with_origin(self.wire.channel.clone(), self.wire.origin.clone());
        let mut maintenance = MaintenanceClient::with_origin(self.wire.channel.clone(), self.wire.origin.clone());
        let (id, peer_ur_ls) = (STRANGER, vec![format!("http://{}", self.cluster.members[0].address.peer)]);
        match call {
            RootCall::AddMember => {
                drop(members.member_add(pb::MemberAddRequest { peer_ur_ls, is_learner: true }).await?)
            }
            RootCall::RemoveMember => drop(members.member_remove(pb::MemberRemoveRequest { id }).await?),
            RootCall::UpdateMember => drop(members.member_update(pb::MemberUpdateRequest { id, peer_ur_ls }).await?),
            RootCall::PromoteMember => drop(members.member_promote(pb::MemberPromoteRequest { id }).await?),
            RootCall::MoveLeader => drop(maintenance.move_leader(pb::MoveLeaderRequest { target_id: id }).await?),
            RootCall::Downgrade => {
                let request = pb::DowngradeRequest { action: DowngradeAction::Validate as i32, version: "1.0".into() };
                maintenance.downgrade(request).await?;
            }
        }
        Ok(())
    }
}

fn text(status: &Status) -> String {
    format!("{:?}: {}", status.code(), status.message())
}
