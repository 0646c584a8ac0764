//! etcd's gRPC API. Each service has a file, which translates between protobuf messages and the core's types.
//!
//! This module may use `config`, `gate`, `long_work`, `metrics`, `net`, `peers`, `runtime`, `shared`, `storage` and
//! `upkeep`.
pub mod check;
mod deadline;
mod grpc;
pub mod json;
mod leader;
mod load;
pub mod paths;
mod quota;
mod request_log;
pub(crate) mod serve;
mod services;
pub(crate) mod web;

use std::{future::pending, pin::pin, sync::Arc, time::Duration};

use detcd_core::{
    error::RequestError,
    lease,
    limits::GRPC_OVERHEAD_BYTES,
    replica,
    state_machine::{Response, command::Command},
    types::{Revision, Term, TraceId},
};
use futures::future::{Either, select};
use tokio::sync::Notify;
use tonic::{Status, metadata::MetadataMap};

use self::{
    deadline::Deadline,
    grpc::status,
    load::LoadMeter,
    request_log::RequestLog,
    services::auth::passwords::Passwords,
    web::{
        gateway::{UNSENT_JSON_BYTES_MAX, websocket::Accepted},
        pages::Pages,
    },
};
pub use self::{grpc::status::status, serve::serve, web::Served};
pub use crate::net::batched_writes::BatchedWrites;
use crate::{
    config::{Config, WebAccess},
    gate::{Credentials, DecodePermit, Gate},
    long_work::{budget::Budget, fair_queue::FairQueue, unsent::Unsent},
    metrics::Metrics,
    net::{drain::ShutdownSignal, http2::late_data::LateData},
    peers::LeaseClient,
    proto::etcdserverpb::ResponseHeader,
    runtime::host::{BoxFuture, Host, Origin},
    shared::{inbox::Handle, status::Overview},
    storage::{directory_id::DirectoryId, snapshots::Snapshots},
    upkeep::corruption::Checker,
};

/// The result of a write.
type Applied = Result<(ResponseHeader, Response), RequestError>;

/// The metadata key with which a client can tag a request. The node's events about the request carry the tag.
pub const TRACE_KEY: &str = "detcd-trace";
/// The interval at which a waiting call checks whether this member has learned of its first leader since it started.
const FIRST_LEADER_CHECK: Duration = Duration::from_millis(20);

/// The state that all services share.
#[derive(Clone)]
pub struct Api {
    pub gate: Gate,
    pub overview: Overview,
    pub checker: Checker,
    pub pages: Arc<Pages>,
    pub passwords: Passwords,
    /// The user name in this connection's client certificate.
    pub certificate_name: Option<Arc<str>>,
    pub txn_ops_max: usize,
    /// The shortest TTL of a lease that is granted through this member, in seconds.
    pub lease_ttl_min: i64,
    /// The largest message of a client, in bytes.
    pub message_bytes_max: usize,
    /// See [`Config::quota_bytes`](crate::config::Config::quota_bytes).
    pub quota_bytes: Option<u64>,
    pub metrics: Arc<Metrics>,
    pub request_log: RequestLog,
    pub load_meter: Arc<LoadMeter>,
    /// The directory in which a slow backup may keep a file.
    pub snapshots: Snapshots,
    /// The host, which provides the clock for deadlines and the network for requests to other members.
    pub host: Host,
    pub long_reads: Budget,
    /// The budget of threads for decoding long requests. It is separate from the budget for long reads, so that
    /// decoding does not wait for reads.
    pub long_requests: Budget,
    /// The budget of threads for encoding snapshots, shared by all clients. Without this limit those threads would
    /// leave the driver too little CPU.
    pub snapshot_encoders: Budget,
    /// The budget of threads for decoding long or compressed messages of ordinary calls.
    pub decoders: Budget,
    pub unsent: Unsent,
    /// The memory for long JSON answers that are not sent yet.
    pub unsent_json: Unsent,
    /// The reader for request data that a client still sends on this connection after the call has been answered.
    pub late_data: Arc<LateData>,
    /// The WebSocket that this connection was upgraded to, if any.
    pub websocket: Arc<Accepted>,
    pub web: Arc<WebAccess>,
    /// The queue in which answers, new watch streams and long socket writes take turns.
    pub fair_queue: FairQueue,
    /// Notified when this member has known no leader for three election timeouts.
    pub leader_lost: Arc<Notify>,
    /// Connections to the leader, for requests about leases.
    pub lease_client: Arc<LeaseClient>,
    /// The signal that the member is about to stop. It is `Some` only in the `Api` of a client connection.
    pub shutdown: Option<ShutdownSignal>,
}

impl Api {
    pub fn new(
        config: &Config,
        host: &Host,
        handle: &Handle,
        directory: Arc<DirectoryId>,
        snapshots: Snapshots,
        metrics: Arc<Metrics>,
        leader_lost: Arc<Notify>,
    ) -> Api {
        Api {
            gate: Gate::new(handle.clone(), host),
            overview: handle.overview.clone(),
            checker: Checker::new(host.clone(), handle.clone(), directory, config.auto_repair),
            pages: Arc::new(Pages::new(handle.clone(), metrics.clone(), host.clone())),
            passwords: Passwords::new(config.long_reads.div_ceil(2)),
            certificate_name: None,
            txn_ops_max: config.txn_ops_max,
            lease_ttl_min: lease::ttl_min(config.heartbeat_ms, config.election_ms),
            message_bytes_max: config.request_bytes_accepted() + GRPC_OVERHEAD_BYTES,
            quota_bytes: config.quota_bytes,
            metrics,
            request_log: RequestLog::new(config.slow_requests),
            load_meter: Arc::default(),
            snapshots,
            host: host.clone(),
            long_reads: Budget::new(config.long_reads),
            long_requests: Budget::new(config.long_reads.div_ceil(2)),
            snapshot_encoders: Budget::new(config.long_reads.div_ceil(2)),
            decoders: Budget::new(config.long_reads),
            unsent: Unsent::default(),
            unsent_json: Unsent::new(UNSENT_JSON_BYTES_MAX),
            late_data: Arc::default(),
            websocket: Arc::default(),
            web: Arc::new(config.web.clone()),
            fair_queue: FairQueue::new(host.clock.clone()),
            leader_lost,
            lease_client: Arc::new(LeaseClient::new(config.election_ms)),
            shutdown: None,
        }
    }

    fn for_connection(&self, origin: Origin, shutdown: ShutdownSignal) -> Api {
        Api {
            gate: self.gate.for_connection(origin.address),
            passwords: self.passwords.for_connection(),
            request_log: self.request_log.for_connection(origin.address),
            certificate_name: origin
                .certificate_name
                .filter(|_| self.overview.issuer.config.trusts_certificates)
                .map(Arc::from),
            unsent: self.unsent.for_connection(),
            unsent_json: self.unsent_json.for_connection(),
            late_data: Arc::default(),
            websocket: Arc::default(),
            shutdown: Some(shutdown),
            ..self.clone()
        }
    }

    fn credentials(&self, metadata: &MetadataMap) -> Credentials {
        Credentials::new(metadata.as_ref(), self.certificate_name.as_ref())
    }

    fn header(&self, revision: Revision, term: Term) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.overview.cluster.0,
            member_id: self.overview.member.0,
            revision: revision.0,
            raft_term: term.0,
        }
    }

    /// Returns the header for an answer that was read at this revision.
    fn header_at(&self, revision: Revision) -> ResponseHeader {
        self.header(revision, self.overview.status().term)
    }

    /// Replicates a command. Returns its outcome with the header of the answer.
    fn apply(&self, who: &Credentials, command: Command, trace: TraceId) -> impl Future<Output = Applied> {
        self.apply_within(self.deadline(), who, command, None, trace)
    }

    async fn apply_within(
        &self,
        deadline: Deadline<'_>,
        who: &Credentials,
        command: Command,
        decode_permit: Option<DecodePermit>,
        trace: TraceId,
    ) -> Applied {
        // If time runs out before the command is proposed, return an error that tells the client that nothing was
        // written. A timeout error would leave the client unsure whether the write happened.
        let admitted = deadline.limit(pin!(self.gate.admit(who, command)), RequestError::NoLeader).await?;
        deadline.limit(pin!(self.check_space(&admitted)), RequestError::NoSpace).await?;
        let answer =
            deadline.limit(pin!(self.gate.propose(admitted, decode_permit, trace)), RequestError::Timeout).await?;
        Ok((self.header(answer.revision, answer.term), answer.result?))
    }

    /// Returns a header with the current revision and term, for an answer that does not depend on the store.
    fn present_header(&self) -> ResponseHeader {
        let replica::Status { revision, term, .. } = self.overview.status();
        self.header(revision, term)
    }

    /// Resolves when a stream must end even though its client is still there: either the member is about to stop, or it
    /// has known no leader for a long time and the client requires one.
    fn interruption(&self, metadata: &MetadataMap) -> BoxFuture<'static, RequestError> {
        let stops = self.shutdown.as_ref().map(ShutdownSignal::sent);
        let leader_lost = Api::requires_leader(metadata).then(|| self.leader_lost.clone());
        Box::pin(async move {
            let stops = async {
                match stops {
                    Some(stops) => stops.await,
                    None => pending().await,
                }
            };
            let leader_lost = async {
                match &leader_lost {
                    Some(lost) => lost.notified().await,
                    None => pending().await,
                }
            };
            match select(pin!(stops), pin!(leader_lost)).await {
                Either::Left(..) => RequestError::Stopped,
                Either::Right(..) => RequestError::NoLeader,
            }
        })
    }

    fn requires_leader(metadata: &MetadataMap) -> bool {
        metadata.get("hasleader").is_some_and(|value| value.as_bytes() == b"true")
    }

    /// Rejects the request if its client requires a leader and this member knows none.
    async fn check_leader(&self, metadata: &MetadataMap) -> Result<(), Status> {
        if !Api::requires_leader(metadata) || self.overview.status().leader.is_some() {
            return Ok(());
        }
        // This rare future is boxed, because it would otherwise enlarge the future of every request.
        Box::pin(self.first_leader()).await;
        if self.overview.status().leader.is_none() { Err(status::status(RequestError::NoLeader)) } else { Ok(()) }
    }

    /// Waits until this member has learned of a leader for the first time since it started. etcd does not serve clients
    /// before that point. If requests that require a leader failed instead of waiting, every restart would end the
    /// watches of kube-apiserver.
    async fn first_leader(&self) {
        let end = self.host.clock.now() + Duration::from_millis(self.overview.limits.request_timeout_ms);
        while !self.overview.has_known_leader() && self.host.clock.now() < end {
            self.host.clock.sleep(FIRST_LEADER_CHECK).await;
        }
    }
}

fn trace(metadata: &MetadataMap) -> TraceId {
    let text = metadata.get(TRACE_KEY).and_then(|value| value.to_str().ok());
    TraceId(text.and_then(|text| text.parse().ok()).unwrap_or_default())
}
