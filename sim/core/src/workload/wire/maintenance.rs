//! Calls of operators and their monitoring.
use detcd_history::{Alarm, AlarmKind, Answer, Body, Maintenance, Page, REVISION_METRIC, RaftStatus};
use detcd_node::proto::{
    etcdserverpb::{
        self as pb, alarm_request::AlarmAction, cluster_client::ClusterClient, maintenance_client::MaintenanceClient,
    },
    health::{HealthCheckRequest, health_check_response::ServingStatus, health_client::HealthClient},
};
use http_body_util::BodyExt;
use tonic::Status;
use tower::ServiceExt;

use super::{Wire, answer, backup, sorted, without_header};

/// Texts with which an HTTP health endpoint reports that the member cannot serve reads. Such a response counts as a
/// failed call, like any other read that fails.
const CANNOT_READ: [&str; 3] = ["RAFT NO LEADER", "RANGE ERROR", "_read failed"];

pub async fn send(wire: &Wire, request: Maintenance) -> Result<Answer, Status> {
    let mut client = wire.client(MaintenanceClient::with_origin);
    match request {
        Maintenance::Status => {
            let response = client.status(wire.marked(pb::StatusRequest {})).await?.into_inner();
            answer(response.header, status(response))
        }
        Maintenance::Members { linearizable } => {
            let request = wire.marked(pb::MemberListRequest { linearizable });
            let response = wire.client(ClusterClient::with_origin).member_list(request).await?.into_inner();
            let ids = |learners| sorted(response.members.iter().filter(|it| it.is_learner == learners).map(|it| it.id));
            answer(response.header, Body::Members { voters: ids(false), learners: ids(true) })
        }
        Maintenance::Alarms { kind } => alarm(wire, AlarmAction::Get, kind, 0).await,
        Maintenance::Raise(Alarm { kind, member }) => alarm(wire, AlarmAction::Activate, Some(kind), member).await,
        Maintenance::Disarm(Alarm { kind, member }) => alarm(wire, AlarmAction::Deactivate, Some(kind), member).await,
        Maintenance::HashKv { revision } => {
            let response = client.hash_kv(wire.marked(pb::HashKvRequest { revision })).await?.into_inner();
            let pb::HashKvResponse { header, hash, compact_revision: compacted, hash_revision: revision } = response;
            answer(header, Body::HashKv { hash, compacted, revision })
        }
        Maintenance::Hash => {
            answer(client.hash(wire.marked(pb::HashRequest {})).await?.into_inner().header, Body::Done)
        }
        Maintenance::Defragment => {
            let response = client.defragment(wire.marked(pb::DefragmentRequest {})).await?.into_inner();
            answer(Some(response.header.unwrap_or_default()), Body::Done)
        }
        Maintenance::Snapshot => {
            let mut responses = client.snapshot(wire.marked(pb::SnapshotRequest {})).await?.into_inner();
            let mut parts = Vec::new();
            while let Some(part) = responses.message().await? {
                parts.push(part);
            }
            Ok(without_header(backup::read(&parts).unwrap_or_else(|error| Body::Malformed(error.to_string()))))
        }
        Maintenance::Serving => {
            let request = wire.marked(HealthCheckRequest::default());
            Ok(without_header(
                match wire.client(HealthClient::with_origin).check(request).await?.into_inner().status() {
                    ServingStatus::Serving => Body::Done,
                    other => Body::Malformed(format!("the member serves, but says {other:?}")),
                },
            ))
        }
        Maintenance::Page(request) => page(wire, request).await.map(without_header),
    }
}

fn status(response: pb::StatusResponse) -> Body {
    if !(1..=response.db_size).contains(&response.db_size_in_use) {
        return Body::Malformed(format!("{} of {} bytes are in use", response.db_size_in_use, response.db_size));
    }
    let raft = RaftStatus {
        term: response.raft_term,
        leader: Some(response.leader).filter(|leader| *leader != 0),
        committed: response.raft_index,
        applied: response.raft_applied_index,
    };
    Body::Status { raft, is_learner: response.is_learner, errors: sorted(response.errors) }
}

async fn alarm(wire: &Wire, action: AlarmAction, kind: Option<AlarmKind>, member: i64) -> Result<Answer, Status> {
    let request =
        pb::AlarmRequest { action: action as i32, member_id: member as u64, alarm: kind.map_or(0, |kind| kind as i32) };
    let response = wire.client(MaintenanceClient::with_origin).alarm(wire.marked(request)).await?.into_inner();
    let alarms: Option<Vec<_>> = response.alarms.iter().map(|alarm| Alarm::new(alarm.alarm, alarm.member_id)).collect();
    let unknown = || Body::Malformed(format!("an alarm is of no known kind: {:?}", response.alarms));
    answer(response.header, alarms.map(sorted).map_or_else(unknown, Body::Alarms))
}

async fn page(wire: &Wire, page: Page) -> Result<Body, Status> {
    let uri = format!("{}{}", wire.origin, page.path().trim_start_matches('/'));
    let request = http::Request::get(uri).body(tonic::body::Body::empty()).expect("a valid request");
    let response = wire.channel.clone().oneshot(request).await.map_err(Status::from_error)?;
    let status = response.status();
    let bytes = response.into_body().collect().await?.to_bytes();
    let text = String::from_utf8_lossy(&bytes);
    if status == http::StatusCode::SERVICE_UNAVAILABLE && CANNOT_READ.iter().any(|reason| text.contains(reason)) {
        return Err(Status::unavailable(text.trim_end().replace('\n', " ")));
    }
    let text = match page {
        Page::Metrics => text.lines().find(|line| line.starts_with(REVISION_METRIC)).unwrap_or_default(),
        _ => &text,
    };
    Ok(Body::page(status.as_u16(), text))
}
