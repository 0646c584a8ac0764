//! An operator, who changes the membership and the leader with the real gRPC client, as `etcdctl` does. If a member
//! requires authentication, the operator logs in as root.
use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use detcd_history::{
    Answer, Auth, Body, CHANGE_TRACE, Event, NodeNumber, OpId, OperatorError, OperatorRequest, Outcome, Peer, ROOT,
    Request, Text,
};
use detcd_node::{
    api::TRACE_KEY,
    proto::{
        detcdpb::{BeginRequest, Comparison},
        etcdserverpb as pb,
    },
    runtime::host::Net,
};
use detcd_oracle::model::Refusal;
use detcd_world::executor;
use http::uri::PathAndQuery;
use parking_lot::Mutex;
use tonic::{Code, Status, client::Grpc};
use tonic_prost::ProstCodec;

use super::{Channel, Wire, accounts::PASSWORDS};
use crate::monitor::recorder::Recorder;

/// The number of election timeouts for which the operator waits for an answer. With the default election timeout of one
/// second, this matches `etcdctl`.
const TIMEOUT_ELECTIONS: u32 = 5;

/// The key that [`Operator::compact`] writes.
pub const COMPACTION_KEY: &str = "detcd/compact";

type ClusterClient = pb::cluster_client::ClusterClient<Channel>;
type MaintenanceClient = pb::maintenance_client::MaintenanceClient<Channel>;

pub struct Operator {
    net: Arc<dyn Net>,
    recorder: Recorder,
    timeout: Duration,
    /// The number of requests so far.
    count: AtomicU64,
    token: Mutex<Option<Text>>,
}

impl Operator {
    /// Creates an operator. `election` is the cluster's election timeout.
    pub fn new(net: Arc<dyn Net>, recorder: &Recorder, election: Duration) -> Operator {
        Operator {
            net,
            recorder: recorder.clone(),
            timeout: TIMEOUT_ELECTIONS * election,
            count: AtomicU64::new(0),
            token: Mutex::default(),
        }
    }

    /// The network of the operator's machine.
    pub fn net(&self) -> &dyn Net {
        &*self.net
    }

    /// Asks this node for a change. Returns the members after the change; for a leader transfer the list is empty.
    pub async fn ask(&self, node: NodeNumber, what: OperatorRequest) -> Result<Vec<Peer>, OperatorError> {
        let change = self.count.fetch_add(1, Relaxed) + 1;
        self.recorder.record(Event::OperatorCall { change, node, what: what.clone() });
        let answer = self.within(self.as_root(node, || self.send(change, node, what.clone()))).await;
        let outcome = answer.map_err(|status| OperatorError {
            definite: is_definite(&status),
            why: Arc::from(format!("{:?}: {}", status.code(), status.message())),
        });
        self.recorder.record(Event::OperatorReturn { change, outcome: outcome.clone() });
        outcome
    }

    /// The members as this node knows them or, if linearizable, as a quorum knows them. `None` if there is no answer.
    pub async fn list(&self, node: NodeNumber, linearizable: bool) -> Option<Vec<Peer>> {
        let request = pb::MemberListRequest { linearizable };
        let list = || async { Ok(self.cluster(node).await?.member_list(request).await?.into_inner().members) };
        Some(self.within(self.as_root(node, list)).await.ok()?.into_iter().map(peer).collect())
    }

    /// Asks this node to have a member repaired. Returns whether the node has certainly ordered the repair within this
    /// time.
    pub async fn repair(&self, node: NodeNumber, member: u64, within: Duration) -> bool {
        let begin = || async {
            let mut client = Grpc::with_origin(self.connect(node).await?, Channel::origin(node));
            client.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
            let (request, path) = (BeginRequest { member }, PathAndQuery::from_static("/detcdpb.Repair/Begin"));
            client.unary(tonic::Request::new(request), path, ProstCodec::<_, Comparison>::default()).await
        };
        executor::timeout(within, self.as_root(node, begin)).await.is_some_and(|answer| answer.is_ok())
    }

    /// Puts and deletes a key `writes` times, and then compacts the store at its current revision. Returns whether the
    /// store is certainly compacted.
    pub async fn compact(&self, node: NodeNumber, writes: u64) -> bool {
        let key = Bytes::from(COMPACTION_KEY);
        let compact = || async {
            let mut kv = pb::kv_client::KvClient::with_origin(self.connect(node).await?, Channel::origin(node));
            for _ in 0..writes {
                kv.put(pb::PutRequest { key: key.clone(), ..Default::default() }).await?;
                kv.delete_range(pb::DeleteRangeRequest { key: key.clone(), ..Default::default() }).await?;
            }
            let header =
                kv.range(pb::RangeRequest { key: key.clone(), ..Default::default() }).await?.into_inner().header;
            kv.compact(pb::CompactionRequest { revision: header.unwrap_or_default().revision, physical: false }).await
        };
        // The store answers `OutOfRange` if it is already compacted at that revision.
        self.within(self.as_root(node, compact)).await.err().is_none_or(|status| status.code() == Code::OutOfRange)
    }

    async fn send(&self, change: u64, node: NodeNumber, what: OperatorRequest) -> Result<Vec<Peer>, Status> {
        let own = |urls: Vec<Text>| urls.iter().map(|url| url.to_string()).collect();
        let members = match what {
            OperatorRequest::MoveLeader { to } => {
                let channel = self.connect(node).await?;
                let mut maintenance = MaintenanceClient::with_origin(channel, Channel::origin(node));
                maintenance.move_leader(pb::MoveLeaderRequest { target_id: to }).await?;
                return Ok(Vec::new());
            }
            OperatorRequest::Add { url, learner } => {
                let request = pb::MemberAddRequest { peer_ur_ls: own(vec![url]), is_learner: learner };
                self.cluster(node).await?.member_add(marked(change, request)).await?.into_inner().members
            }
            OperatorRequest::Promote { member } => {
                let request = pb::MemberPromoteRequest { id: member };
                self.cluster(node).await?.member_promote(marked(change, request)).await?.into_inner().members
            }
            OperatorRequest::Remove { member } => {
                let request = pb::MemberRemoveRequest { id: member };
                self.cluster(node).await?.member_remove(marked(change, request)).await?.into_inner().members
            }
            OperatorRequest::Update { member, urls } => {
                let request = pb::MemberUpdateRequest { id: member, peer_ur_ls: own(urls) };
                self.cluster(node).await?.member_update(marked(change, request)).await?.into_inner().members
            }
        };
        Ok(members.into_iter().map(peer).collect())
    }

    /// Makes the call. Each time the member refuses the token, logs in as root and retries the call.
    async fn as_root<T, F: Future<Output = Result<T, Status>>>(
        &self,
        node: NodeNumber,
        call: impl Fn() -> F,
    ) -> Result<T, Status> {
        loop {
            match call().await {
                Err(status) if Refusal::of(status.message()).is_some_and(Refusal::needs_log_in) => {
                    Box::pin(self.log_in(node)).await?
                }
                result => return result,
            }
        }
    }

    async fn log_in(&self, node: NodeNumber) -> Result<(), Status> {
        let channel = self.connect(node).await?;
        let wire = Wire { channel, origin: Channel::origin(node), op: OpId(CHANGE_TRACE), requires_leader: false };
        match wire.call(&Request::Auth(Auth::LogIn(ROOT.into(), PASSWORDS[0].into()))).await {
            Outcome::Ok(Answer { body: Body::Token(token), .. }) => *self.token.lock() = Some(token),
            Outcome::Failed(error) if Refusal::of(&error) == Some(Refusal::NotEnabled) => {}
            other => return Err(Status::failed_precondition(format!("root cannot log in: {other:?}"))),
        }
        Ok(())
    }

    async fn within<T>(&self, answer: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
        let no_answer = || Status::deadline_exceeded("no answer in time");
        executor::timeout(self.timeout, answer).await.unwrap_or_else(|| Err(no_answer()))
    }

    async fn cluster(&self, node: NodeNumber) -> Result<ClusterClient, Status> {
        Ok(ClusterClient::with_origin(self.connect(node).await?, Channel::origin(node)))
    }

    async fn connect(&self, node: NodeNumber) -> Result<Channel, Status> {
        let mut channel = Channel::connect(&*self.net, node).await.map_err(|error| {
            Status::failed_precondition(format!("there is no connection, so that the request was not sent: {error}"))
        })?;
        channel.token = self.token.lock().clone();
        Ok(channel)
    }
}

fn marked<T>(change: u64, message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.metadata_mut().insert(TRACE_KEY, (CHANGE_TRACE | change).into());
    request
}

/// Whether the change was certainly not made and never will be.
fn is_definite(status: &Status) -> bool {
    match status.code() {
        Code::InvalidArgument | Code::FailedPrecondition | Code::NotFound | Code::AlreadyExists => true,
        Code::ResourceExhausted | Code::Unimplemented => true,
        Code::Unavailable => matches!(
            status.message(),
            "etcdserver: unhealthy cluster" | "etcdserver: no leader" | "etcdserver: leader changed"
        ),
        _ => false,
    }
}

fn peer(member: pb::Member) -> Peer {
    let urls = member.peer_ur_ls.iter().map(|url| Arc::from(url.as_str())).collect();
    Peer { member: member.id, name: Arc::from(member.name), urls, learner: member.is_learner }
}
