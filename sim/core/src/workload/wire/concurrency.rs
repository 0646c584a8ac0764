//! Calls of the services for locks and elections.
use std::time::Duration;

use detcd_history::{Answer, Body, Concurrency, Contender, Text};
use detcd_node::proto::{
    v3electionpb::{self as election, election_client::ElectionClient},
    v3lockpb::{self as lock, lock_client::LockClient},
};
use detcd_world::executor;
use tonic::Status;

use super::{
    super::convert::{bytes, key_value, text},
    Wire, answer, without_header,
};

pub async fn send(wire: &Wire, request: &Concurrency) -> Result<Answer, Status> {
    let locks = || wire.client(LockClient::with_origin);
    let elections = || wire.client(ElectionClient::with_origin);
    match request {
        Concurrency::Lock { contender, wait_ms } => {
            let mut request = wire.marked(lock::LockRequest { name: bytes(&contender.name), lease: contender.lease });
            request.set_timeout(Duration::from_millis(*wait_ms));
            let response = locks().lock(request).await?.into_inner();
            answer(response.header, Body::Lock { key: text(&response.key) })
        }
        Concurrency::Unlock { contender } => {
            let request = lock::UnlockRequest { key: bytes(&contender.key()) };
            answer(locks().unlock(wire.marked(request)).await?.into_inner().header, Body::Done)
        }
        Concurrency::Campaign { contender: Contender { name, lease }, value, wait_ms } => {
            let mut request =
                wire.marked(election::CampaignRequest { name: bytes(name), lease: *lease, value: bytes(value) });
            request.set_timeout(Duration::from_millis(*wait_ms));
            let response = elections().campaign(request).await?.into_inner();
            let leader = response.leader.unwrap_or_default();
            let contender = Contender { name: text(&leader.name), lease: leader.lease };
            answer(response.header, Body::Campaign { contender, key: text(&leader.key), created: leader.rev })
        }
        Concurrency::Proclaim { contender, created, value } => {
            let request =
                election::ProclaimRequest { leader: Some(leader_key(contender, *created)), value: bytes(value) };
            answer(elections().proclaim(wire.marked(request)).await?.into_inner().header, Body::Done)
        }
        Concurrency::Resign { contender, created } => {
            let request = election::ResignRequest { leader: Some(leader_key(contender, *created)) };
            answer(elections().resign(wire.marked(request)).await?.into_inner().header, Body::Done)
        }
        Concurrency::Leader { name } => {
            let request = election::LeaderRequest { name: bytes(name) };
            let response = elections().leader(wire.marked(request)).await?.into_inner();
            answer(response.header, Body::Leader(key_value(response.kv.unwrap_or_default())))
        }
        Concurrency::Observe { name, wait_ms } => observe(wire, name, Duration::from_millis(*wait_ms)).await,
    }
}

/// Collects the leaders that the member reports within `time`.
async fn observe(wire: &Wire, name: &Text, time: Duration) -> Result<Answer, Status> {
    let request = wire.marked(election::LeaderRequest { name: bytes(name) });
    let mut responses = wire.client(ElectionClient::with_origin).observe(request).await?.into_inner();
    let mut leaders = Vec::new();
    let collect = async {
        while let Some(election::LeaderResponse { header, kv }) = responses.message().await? {
            leaders.push((header.unwrap_or_default().revision, key_value(kv.unwrap_or_default())));
        }
        Err(Status::internal("the stream ended"))
    };
    executor::timeout(time, collect).await.unwrap_or(Ok(()))?;
    if leaders.is_empty() {
        return Err(Status::deadline_exceeded("no leader was told"));
    }
    Ok(without_header(Body::Observed(leaders)))
}

fn leader_key(contender: &Contender, created: i64) -> election::LeaderKey {
    election::LeaderKey {
        name: bytes(&contender.name),
        key: bytes(&contender.key()),
        rev: created,
        lease: contender.lease,
    }
}
