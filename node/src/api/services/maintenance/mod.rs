//! The service `etcdserverpb.Maintenance`: status, alarms, hashes, leader transfer and snapshots for backups. etcd
//! serves it in `server/etcdserver/api/v3rpc/maintenance.go`.
mod snapshot;

use detcd_core::{
    error::RequestError,
    mvcc::HistoryHash,
    replica::Snapshot,
    state_machine::{
        Downgrade, Response as Outcome, StateMachine,
        alarms::{Alarm, AlarmKind},
        auth::Action,
        backend,
        command::Command,
        version::MinorVersion,
    },
    types::{MemberId, Revision, TraceId},
};
use futures::{StreamExt, stream::BoxStream};
use tonic::{Request, Response, Status, async_trait};

use crate::{
    api::{Api, grpc::status::status, trace},
    config::ETCD_VERSION,
    gate::Credentials,
    metrics::Timer,
    proto::etcdserverpb::{
        AlarmMember, AlarmRequest, AlarmResponse, AlarmType, DefragmentRequest, DefragmentResponse, DowngradeInfo,
        DowngradeRequest, DowngradeResponse, HashKvRequest, HashKvResponse, HashRequest, HashResponse,
        MoveLeaderRequest, MoveLeaderResponse, ResponseHeader, SnapshotRequest, SnapshotResponse, StatusRequest,
        StatusResponse, alarm_request::AlarmAction, downgrade_request::DowngradeAction,
        maintenance_server::Maintenance,
    },
    shared::inbox::View,
    upkeep::cluster_version::all_know_downgrades,
};

#[async_trait]
impl Maintenance for Api {
    async fn status(&self, request: Request<StatusRequest>) -> Result<Response<StatusResponse>, Status> {
        let view = self
            .gate
            .serializable_view(&self.credentials(request.metadata()), Action::Inspect)
            .await
            .map_err(status)?;
        let now = self.overview.status();
        let downgrade = view.downgrade.unwrap_or_default().target;
        let size = self.database_size() as i64;
        let mut errors = if now.leader.is_none() { vec!["etcdserver: no leader".to_owned()] } else { Vec::new() };
        errors.extend(view.alarms.iter().map(alarm_text));
        Ok(Response::new(StatusResponse {
            header: Some(self.header(view.store.revision(), now.term)),
            version: ETCD_VERSION.to_owned(),
            db_size: size,
            leader: MemberId::or_zero(now.leader),
            raft_index: now.committed.0,
            raft_term: now.term.0,
            raft_applied_index: now.applied.0,
            errors,
            db_size_in_use: size,
            is_learner: view.membership.get(self.overview.member).is_some_and(|member| member.is_learner),
            storage_version: view.cluster_version.as_deref().unwrap_or_default().to_owned(),
            db_size_quota: self.quota_bytes.map_or(-1, |bytes| bytes as i64),
            downgrade_info: Some(DowngradeInfo {
                enabled: downgrade.is_some(),
                target_version: downgrade.map_or_else(String::new, |target| target.to_string()),
            }),
        }))
    }

    async fn alarm(&self, request: Request<AlarmRequest>) -> Result<Response<AlarmResponse>, Status> {
        let trace = trace(request.metadata());
        let who = self.credentials(request.metadata());
        let request = request.into_inner();
        let kind = AlarmKind(request.alarm);
        let lists = request.action == AlarmAction::Get as i32;
        let command = Command::from(request);
        if command == Command::Nothing {
            let action = if lists { Action::Inspect } else { Action::Administer };
            let view = self.gate.linearizable_view(&who, action).await.map_err(status)?;
            let header = Some(self.header_at(view.store.revision()));
            let wanted = view.alarms.iter().filter(|raised| [AlarmKind::NONE, raised.kind].contains(&kind));
            return Ok(Response::new(AlarmResponse { header, alarms: wanted.map(alarm_to_proto).collect() }));
        }
        let (header, outcome) = self.apply(&who, command, trace).await.map_err(status)?;
        match outcome {
            Outcome::Alarms(alarms) => {
                let alarms = alarms.into_iter().map(alarm_to_proto).collect();
                Ok(Response::new(AlarmResponse { header: Some(header), alarms }))
            }
            other => unreachable!("a request about alarms returns alarms, not {other:?}"),
        }
    }

    /// There is nothing to defragment: the store is in memory, and each checkpoint is a new file.
    async fn defragment(&self, request: Request<DefragmentRequest>) -> Result<Response<DefragmentResponse>, Status> {
        self.view_for_root(&self.credentials(request.metadata())).await?;
        Ok(Response::new(DefragmentResponse { header: None })) // etcd sends no header here.
    }

    async fn hash(&self, request: Request<HashRequest>) -> Result<Response<HashResponse>, Status> {
        let who = self.credentials(request.metadata());
        self.view_for_root(&who).await?;
        let _timer = Timer::begin(&self.metrics, &self.host.clock, |operations| &operations.hashes);
        let (header, hash) = self.read_aside(&who, |view| backend::View::new(view.clone()).hash()).await?;
        Ok(Response::new(HashResponse { header, hash }))
    }

    async fn hash_kv(&self, request: Request<HashKvRequest>) -> Result<Response<HashKvResponse>, Status> {
        let who = self.credentials(request.metadata());
        self.view_for_root(&who).await?;
        let _timer = Timer::begin(&self.metrics, &self.host.clock, |operations| &operations.history_hashes);
        let asked = Revision(request.into_inner().revision);
        let (header, hash) = match self.overview.compaction_hashes.get(asked) {
            Some(hash) => (Some(self.present_header()), Ok(hash)),
            None => self.read_aside(&who, move |view| view.store.hash(asked)).await?,
        };
        let HistoryHash { hash, compacted, revision, .. } = hash.map_err(status)?;
        let (compact_revision, hash_revision) = (compacted.0, revision.0);
        Ok(Response::new(HashKvResponse { header, hash, compact_revision, hash_revision }))
    }

    type SnapshotStream = BoxStream<'static, Result<SnapshotResponse, Status>>;

    async fn snapshot(&self, request: Request<SnapshotRequest>) -> Result<Response<Self::SnapshotStream>, Status> {
        let view = self.view_for_root(&self.credentials(request.metadata())).await?;
        let timer = Timer::begin(&self.metrics, &self.host.clock, |operations| &operations.snapshots_read);
        let snapshot = Snapshot(Box::new(StateMachine::clone(&view)));
        let messages = snapshot::messages(snapshot, self.snapshot_encoders.clone(), &self.snapshots).await;
        drop(view);
        let messages = messages.inspect(move |_| {
            let _ = &timer; // Keep the timer alive until the stream ends.
        });
        Ok(Response::new(self.unsent.count(messages).boxed()))
    }

    async fn move_leader(&self, request: Request<MoveLeaderRequest>) -> Result<Response<MoveLeaderResponse>, Status> {
        let root = self.gate.admit_root(&self.credentials(request.metadata())).await.map_err(status)?;
        let to = MemberId(request.into_inner().target_id);
        self.gate.transfer(&root, to).await.map_err(status)?;
        Ok(Response::new(MoveLeaderResponse { header: None })) // etcd sends no header here.
    }

    async fn downgrade(&self, request: Request<DowngradeRequest>) -> Result<Response<DowngradeResponse>, Status> {
        let trace = trace(request.metadata());
        let who = self.credentials(request.metadata());
        self.view_for_root(&who).await?;
        let DowngradeRequest { action, version } = request.into_inner();
        let action = DowngradeAction::try_from(action).map_err(|_| Status::unknown("etcdserver: unknown method"))?;
        let present = self.change_downgrade(&who, action, &version, trace).await.map_err(status)?;
        let version = format!("{}.{}", present.major, present.minor);
        Ok(Response::new(DowngradeResponse { header: Some(self.present_header()), version }))
    }
}

impl Api {
    /// Checks, begins or ends a downgrade. Returns the current cluster version. The leader updates the cluster version
    /// a few seconds later.
    async fn change_downgrade(
        &self,
        who: &Credentials,
        action: DowngradeAction,
        version: &str,
        trace: TraceId,
    ) -> Result<MinorVersion, RequestError> {
        let wanted = match action {
            DowngradeAction::Cancel => None,
            DowngradeAction::Validate | DowngradeAction::Enable => {
                Some(version.parse().map_err(|_| RequestError::BadVersion)?)
            }
        };
        let view = self.gate.linearizable_view(who, Action::Administer).await?;
        let present = view.cluster_version.as_deref().and_then(|version| version.parse::<MinorVersion>().ok());
        let present = present.ok_or(RequestError::NoClusterVersion)?;
        let target = view.downgrade.unwrap_or_default().target;
        drop(view);
        match (wanted, target) {
            // As in etcd, having nothing to cancel is not an error.
            (None, None) => return Ok(present),
            (Some(wanted), _) if Some(wanted) != present.previous() => return Err(RequestError::WrongDowngradeTarget),
            (Some(_), Some(_)) => return Err(RequestError::Downgrading),
            (None, Some(_)) | (Some(_), None) => {}
        }
        if action == DowngradeAction::Enable && !all_know_downgrades(&self.host, &self.overview).await {
            return Err(RequestError::UnhealthyCluster);
        }
        if action != DowngradeAction::Validate {
            self.apply(who, Command::Downgrade(Downgrade { target: wanted }), trace).await?;
        }
        Ok(present)
    }

    async fn view_for_root(&self, who: &Credentials) -> Result<View, Status> {
        self.gate.serializable_view(who, Action::Administer).await.map_err(status)
    }

    /// Checks that the caller is root, and runs `read` on the state machine on another thread. The view is taken only
    /// once a thread is free, so that it is not held during the wait.
    async fn read_aside<T: Send + 'static>(
        &self,
        who: &Credentials,
        read: impl FnOnce(&StateMachine) -> T + Send + 'static,
    ) -> Result<(Option<ResponseHeader>, T), Status> {
        let permit = self.long_reads.acquire(1).await;
        let view = self.view_for_root(who).await?;
        let header = self.header_at(view.store.revision());
        let result = permit.run(&*self.host.threads, move || read(&view)).await;
        Ok((Some(header), result.ok_or_else(|| status(RequestError::Stopped))?))
    }
}

fn alarm_to_proto(Alarm { kind, member }: Alarm) -> AlarmMember {
    AlarmMember { member_id: member.0, alarm: kind.0 }
}

/// Formats the alarm as Go prints its protobuf message.
fn alarm_text(Alarm { kind, member }: Alarm) -> String {
    let kind = AlarmType::try_from(kind.0).map_or_else(|_| kind.0.to_string(), |kind| kind.as_str_name().to_owned());
    format!("memberID:{} alarm:{kind} ", member.0)
}
