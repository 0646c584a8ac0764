//! Measures how long other members take to answer, as etcd does (`server/etcdserver/api/rafthttp/probing_status.go`):
//! each is probed at intervals over a persistent connection.
use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use bytes::Bytes;
use http::Request;
use http_body_util::Empty;
use hyper::client::conn::http1::SendRequest;
use prost_reflect::prost_types::Timestamp;

use crate::{
    config::parse_url,
    peers::{
        Context, Peer,
        client::{AskError, connect, in_time, read_answer},
    },
    runtime::host::Clock,
};

pub const PATH: &str = "/raft/probing";
/// The time between two requests (etcd's value).
const INTERVAL: Duration = Duration::from_secs(4);
const ANSWER_BYTES_MAX: usize = 4 << 10;

/// Probes `peer` at intervals and records the round-trip times, until the peer is removed from the cluster.
pub async fn keep_probing(context: Context, peer: Arc<Peer>) {
    let clock = &context.host.clock;
    let mut connection = None;
    while !peer.gone.load(Relaxed) {
        clock.sleep(INTERVAL).await;
        // Ignore a failed probe. If the peer is unreachable, the code that dials its raft stream logs the reason.
        if let Ok((open, took)) = in_time(&context.host, INTERVAL, probe(&context, &peer, connection.take())).await {
            peer.traffic.round_trip(took);
            connection = Some(open);
        }
    }
}

type Connection = SendRequest<Empty<Bytes>>;

async fn probe(
    context: &Context,
    peer: &Peer,
    connection: Option<Connection>,
) -> Result<(Connection, Duration), AskError> {
    let (url, clock) = (peer.url(0), &context.host.clock);
    let mut connection = match connection {
        Some(connection) => connection,
        None => connect(&context.host, &url).await?,
    };
    let (address, _) = parse_url(&url).unwrap_or_default();
    let request = Request::get(PATH).header("Host", address).body(Empty::new());
    let request = request.map_err(|error| AskError::Answer(error.to_string()))?;
    connection.ready().await?;
    let begun = clock.now();
    read_answer(connection.send_request(request).await?, ANSWER_BYTES_MAX).await?;
    Ok((connection, clock.now().saturating_sub(begun)))
}

/// Answers a probe as etcd does. etcd members warn if the timestamp in the answer is far from their own clock.
pub fn answer(clock: &dyn Clock) -> String {
    let now = clock.wall();
    let now = Timestamp { seconds: now.as_secs() as i64, nanos: now.subsec_nanos() as i32 };
    serde_json::json!({ "OK": true, "Now": now.to_string() }).to_string()
}
