//! The service `etcdserverpb.Maintenance`: status, alarms, hashes, leader transfer and snapshots for backups.
use bytes::Bytes;
use detcd_core::{
    error::RequestError,
    mvcc::HistoryHash,
    replica::Snapshot,
    state_machine::{
        Downgrade, Response as Outcome, StateMachine,
        alarms::{Alarm, AlarmKind},
        backend,
        command::Command,
        version::MinorVersion,
    },
    types::{MemberId, Revision, TraceId},
};
use futures::{
    Stream, StreamExt,
    stream::{self, BoxStream},
};
use tonic::{Request, Response, Status, async_trait};

use super::{Api, status::status, trace};
use crate::{
    cluster_version::all_know_downgrades,
    config::ETCD_VERSION,
    metrics::Timer,
    proto::etcdserverpb::{
        AlarmMember, AlarmRequest, AlarmResponse, AlarmType, DefragmentRequest, DefragmentResponse, DowngradeInfo,
        DowngradeRequest, DowngradeResponse, HashKvRequest, HashKvResponse, HashRequest, HashResponse,
        MoveLeaderRequest, MoveLeaderResponse, ResponseHeader, SnapshotRequest, SnapshotResponse, StatusRequest,
        StatusResponse, downgrade_request::DowngradeAction, maintenance_server::Maintenance,
    },
    storage::snapshots::SnapshotEncoder,
};

/// Size of an empty database in bytes. Clients divide by the size, so it must not be 0.
const EMPTY_BYTES: i64 = 20_480;

/// Bytes of the snapshot in one message, as in etcd.
const MESSAGE_BYTES: usize = 32 << 10;

fn snapshot_messages(
    encoder: SnapshotEncoder,
    version: String,
) -> impl Stream<Item = Result<SnapshotResponse, Status>> + Send {
    struct Sending {
        encoder: SnapshotEncoder,
        remaining: u64,
        chunk: Bytes,
        done: bool,
        version: String,
    }
    let start = Sending { remaining: encoder.total_len(), encoder, chunk: Bytes::new(), done: false, version };
    stream::unfold(start, |mut sending| async move {
        if sending.done {
            return None;
        }
        if sending.chunk.is_empty() {
            match sending.encoder.next().await {
                Some(chunk) => sending.chunk = chunk.into(),
                None => {
                    sending.done = true;
                    let sha256 = sending.encoder.sha256().expect("the encoder computes it");
                    let blob = Bytes::copy_from_slice(&sha256);
                    let version = sending.version.clone();
                    return Some((Ok(SnapshotResponse { remaining_bytes: 0, blob, version, header: None }), sending));
                }
            }
        }
        let blob = sending.chunk.split_to(MESSAGE_BYTES.min(sending.chunk.len()));
        sending.remaining -= blob.len() as u64;
        let (remaining_bytes, version) = (sending.remaining, sending.version.clone());
        Some((Ok(SnapshotResponse { remaining_bytes, blob, version, header: None }), sending))
    })
}

#[async_trait]
impl Maintenance for Api {
    async fn status(&self, _: Request<StatusRequest>) -> Result<Response<StatusResponse>, Status> {
        let view = self.handle.view().await.map_err(status)?;
        let now = self.handle.status();
        let downgrade = view.downgrade.unwrap_or_default().target;
        let size = EMPTY_BYTES + now.bytes as i64;
        let mut errors = if now.leader.0 == 0 { vec!["etcdserver: no leader".to_owned()] } else { Vec::new() };
        errors.extend(view.alarms.iter().map(alarm_text));
        Ok(Response::new(StatusResponse {
            header: Some(self.header(view.store.revision(), now.term)),
            version: ETCD_VERSION.to_owned(),
            db_size: size,
            leader: now.leader.0,
            raft_index: now.committed.0,
            raft_term: now.term.0,
            raft_applied_index: now.applied.0,
            errors,
            db_size_in_use: size,
            is_learner: view.membership.get(self.handle.member).is_some_and(|member| member.is_learner),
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
        let request = request.into_inner();
        let kind = AlarmKind(request.alarm);
        let command = Command::from(request);
        if command == Command::Nothing {
            let view = self.handle.read().await.map_err(status)?;
            let header = Some(self.header_at(view.store.revision()));
            let wanted = view.alarms.iter().filter(|raised| [AlarmKind::NONE, raised.kind].contains(&kind));
            return Ok(Response::new(AlarmResponse { header, alarms: wanted.map(alarm_to_proto).collect() }));
        }
        let (header, outcome) = self.apply(command, trace).await.map_err(status)?;
        match outcome {
            Outcome::Alarms(alarms) => {
                let alarms = alarms.into_iter().map(alarm_to_proto).collect();
                Ok(Response::new(AlarmResponse { header: Some(header), alarms }))
            }
            other => unreachable!("a request about alarms returns alarms, not {other:?}"),
        }
    }

    /// There is nothing to defragment: the store is in memory, and each checkpoint is a new file.
    async fn defragment(&self, _: Request<DefragmentRequest>) -> Result<Response<DefragmentResponse>, Status> {
        Ok(Response::new(DefragmentResponse { header: None })) // etcd sends none
    }

    async fn hash(&self, _: Request<HashRequest>) -> Result<Response<HashResponse>, Status> {
        let _timer = Timer::begin(&self.metrics, &self.host.clock, |operations| &operations.hashes);
        let (header, hash) = self.read_aside(|view| backend::View::new(view.clone()).hash()).await?;
        Ok(Response::new(HashResponse { header, hash }))
    }

    async fn hash_kv(&self, request: Request<HashKvRequest>) -> Result<Response<HashKvResponse>, Status> {
        let _timer = Timer::begin(&self.metrics, &self.host.clock, |operations| &operations.history_hashes);
        let asked = Revision(request.into_inner().revision);
        let (header, hash) = match self.handle.compaction_hashes.get(asked) {
            Some(hash) => (Some(self.present_header()), Ok(hash)),
            None => self.read_aside(move |view| view.store.hash(asked)).await?,
        };
        let HistoryHash { hash, compacted, revision, .. } = hash.map_err(status)?;
        let (compact_revision, hash_revision) = (compacted.0, revision.0);
        Ok(Response::new(HashKvResponse { header, hash, compact_revision, hash_revision }))
    }

    type SnapshotStream = BoxStream<'static, Result<SnapshotResponse, Status>>;

    /// Sends the current state as a backend file, and then the file's SHA-256 in a message of its own.
    async fn snapshot(&self, _: Request<SnapshotRequest>) -> Result<Response<Self::SnapshotStream>, Status> {
        let view = self.handle.view().await.map_err(status)?;
        let timer = Timer::begin(&self.metrics, &self.host.clock, |operations| &operations.snapshots_read);
        let version = view.cluster_version.as_deref().unwrap_or_default().to_owned();
        let encoder = SnapshotEncoder::with_sha256(Snapshot(Box::new(StateMachine::clone(&view)))).await;
        drop(view);
        let messages = snapshot_messages(encoder, version).inspect(move |_| {
            let _ = &timer; // it ends with the stream
        });
        Ok(Response::new(self.unsent.count(messages).boxed()))
    }

    async fn move_leader(&self, request: Request<MoveLeaderRequest>) -> Result<Response<MoveLeaderResponse>, Status> {
        let to = MemberId(request.into_inner().target_id);
        self.handle.transfer(to).await.map_err(status)?;
        Ok(Response::new(MoveLeaderResponse { header: None })) // etcd sends none
    }

    async fn downgrade(&self, request: Request<DowngradeRequest>) -> Result<Response<DowngradeResponse>, Status> {
        let trace = trace(request.metadata());
        let DowngradeRequest { action, version } = request.into_inner();
        let action = DowngradeAction::try_from(action).map_err(|_| Status::unknown("etcdserver: unknown method"))?;
        let present = self.change_downgrade(action, &version, trace).await.map_err(status)?;
        let version = format!("{}.{}", present.major, present.minor);
        Ok(Response::new(DowngradeResponse { header: Some(self.present_header()), version }))
    }
}

impl Api {
    /// Checks, begins or ends a downgrade. Returns the present cluster version. The leader changes it some seconds later.
    async fn change_downgrade(
        &self,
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
        let view = self.handle.read().await?;
        let present = view.cluster_version.as_deref().and_then(|version| version.parse::<MinorVersion>().ok());
        let present = present.ok_or(RequestError::NoClusterVersion)?;
        let target = view.downgrade.unwrap_or_default().target;
        drop(view);
        match (wanted, target) {
            (None, None) => return Err(RequestError::NotDowngrading),
            (Some(wanted), _) if Some(wanted) != present.previous() => return Err(RequestError::WrongDowngradeTarget),
            (Some(_), Some(_)) => return Err(RequestError::Downgrading),
            (None, Some(_)) | (Some(_), None) => {}
        }
        if action == DowngradeAction::Enable && !all_know_downgrades(&self.host, &self.handle).await {
            return Err(RequestError::UnhealthyCluster);
        }
        if action != DowngradeAction::Validate {
            self.apply(Command::Downgrade(Downgrade { target: wanted }), trace).await?;
        }
        Ok(present)
    }

    /// Another thread reads the whole store. No view is kept while this waits for the thread.
    async fn read_aside<T: Send + 'static>(
        &self,
        read: impl FnOnce(&StateMachine) -> T + Send + 'static,
    ) -> Result<(Option<ResponseHeader>, T), Status> {
        let permit = self.long_reads.begin().await;
        let view = self.handle.view().await.map_err(status)?;
        let header = self.header_at(view.store.revision());
        let result = permit.run(&*self.host.threads, move || read(&view)).await;
        Ok((Some(header), result.ok_or_else(|| status(RequestError::Stopped))?))
    }

    /// If the store has no room for so many more bytes, raises the alarm NOSPACE and fails. Then all members reject further data, until
    /// an operator disarms the alarm.
    pub(super) async fn check_space(&self, cost: u64) -> Result<(), Status> {
        let size = EMPTY_BYTES as u64 + self.handle.status().bytes;
        if cost == 0 || self.quota_bytes.is_none_or(|quota| size + cost < quota) {
            return Ok(());
        }
        Box::pin(self.raise_no_space()).await
    }

    async fn raise_no_space(&self) -> Result<(), Status> {
        let alarm = Alarm { kind: AlarmKind::NO_SPACE, member: self.handle.member };
        let view = self.handle.view().await.map_err(status)?;
        if !view.alarms.iter().any(|raised| raised == alarm) {
            drop(view);
            tracing::error!(
                target: "quota", size = self.handle.status().bytes, quota = self.quota_bytes,
                "the data has reached the quota; rejecting writes until there is room and the alarm NOSPACE is disarmed"
            );
            // Without the alarm the next request finds out again.
            let _ = self.handle.propose(Command::RaiseAlarm(alarm), TraceId(0)).await;
        }
        Err(status(RequestError::NoSpace))
    }
}

fn alarm_to_proto(Alarm { kind, member }: Alarm) -> AlarmMember {
    AlarmMember { member_id: member.0, alarm: kind.0 }
}

/// The alarm as Go prints its message.
fn alarm_text(Alarm { kind, member }: Alarm) -> String {
    let kind = AlarmType::try_from(kind.0).map_or_else(|_| kind.0.to_string(), |kind| kind.as_str_name().to_owned());
    format!("memberID:{} alarm:{kind} ", member.0)
}
