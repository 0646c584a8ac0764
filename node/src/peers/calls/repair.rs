//! Orders another member to repair itself: `POST /detcd/repair`.
use std::time::Duration;

use bytes::Bytes;
use detcd_core::{error::RequestError, types::ClusterId};
use http::{Request, StatusCode};
use http_body::Body;
use http_body_util::{BodyExt, Full, Limited};
use serde::{Deserialize, Serialize};

use crate::{
    config::parse_url,
    peers::{
        Context, client,
        client::{AskError, in_time},
    },
    runtime::host::Host,
    shared::{inbox::Handle, repair_order::OrderedBy},
    storage::directory_id::DirectoryId,
};

pub const PATH: &str = "/detcd/repair";
const ORDER_BYTES_MAX: usize = 4 << 10;

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Order {
    pub by: OrderedBy,
    /// The id of the target member's process at the time when its data was compared. The id changes at each start. A
    /// member that has restarted since then ignores the order, because it may already be repaired.
    pub run: u64,
}

/// Handles a repair order from a peer. An error holds the HTTP status and text of the response.
pub async fn answer<B>(context: &Context, body: B) -> Result<(), (StatusCode, String)>
where
    B: Body<Data = Bytes, Error: Into<Box<dyn std::error::Error + Send + Sync>>>,
{
    let body = Limited::new(body, ORDER_BYTES_MAX).collect().await.ok();
    let order = body.and_then(|body| serde_json::from_slice::<Order>(&body.to_bytes()).ok());
    let order = order.ok_or((StatusCode::BAD_REQUEST, "error unmarshalling request\n".to_owned()))?;
    if order.run != context.host.seed {
        return Ok(());
    }
    obey(&context.host, &context.handle, &context.directory, order.by)
        .await
        .map_err(|reason| (StatusCode::CONFLICT, format!("{reason}\n")))
}

/// Begins the repair of this member. The error says why it refuses.
pub async fn obey(host: &Host, handle: &Handle, directory: &DirectoryId, by: OrderedBy) -> Result<(), &'static str> {
    if by == OrderedBy::Check {
        // The leader should order a repair only if this member's data is confirmed. Check that here too, because a
        // leader that runs an earlier release skips the check.
        if !directory.is_confirmed() {
            return Err("it may have the only right data, because all members have never had the same as it");
        }
        // Make sure with a linearizable read that a quorum exchanges raft messages with this member. The members that
        // it was compared with may be running on older copies of their data directories, which also count as confirmed.
        // The read fails in that case.
        let mut read = handle.read().await;
        while read.as_ref().is_err_and(|error| *error == RequestError::LeaderChanged) {
            read = handle.read().await;
        }
        read.map_err(|_| "it may have the only right data, because no quorum exchanges raft messages with it")?;
    }
    handle.repair.give(by, host.clock.now())
}

/// Sends the order to the member at these URLs. An error says why that member does not carry it out.
pub async fn send(
    host: &Host,
    cluster: ClusterId,
    urls: &[String],
    order: Order,
    within: Duration,
) -> Result<(), AskError> {
    let (url, _) = in_time(host, within, async { Ok(client::dial(host, urls).await?) }).await?;
    let (address, _) = parse_url(url).unwrap_or_default();
    let body = Full::new(Bytes::from(serde_json::to_vec(&order).expect("plain data")));
    let request = Request::post(PATH).header("Host", address).header("X-Etcd-Cluster-ID", cluster.to_string());
    let request = request.body(body).map_err(|error| AskError::Answer(error.to_string()))?;
    let answer = client::ask(host, url, request, within).await?;
    if answer.status().is_success() { Ok(()) } else { Err(AskError::rejected(answer.status(), answer.body())) }
}
