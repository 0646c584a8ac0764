//! Raft messages to a peer that does not connect to this member. Each message is a request, `POST /raft`, as in etcd's
//! `server/etcdserver/api/rafthttp/pipeline.go`.
//!
//! A peer cannot connect if this member has a new address that the cluster does not know yet, or if a firewall lets
//! connections through in one direction only. This member still takes part: it receives over the stream that it
//! dialled, and sends each message as a request. Once the peer connects, its stream takes over.
use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use bytes::{Buf, Bytes, BytesMut};
use detcd_core::{
    consensus::Message,
    limits::PEER_MESSAGE_BYTES_MAX,
    rare::{self, Rare},
};
use http::{HeaderMap, Request, StatusCode};
use http_body::Body;
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};

use super::{dial::identify, outgoing::Outgoing};
use crate::{
    config::parse_url,
    peers::{
        Context, Peer,
        client::{AskError, connect, in_time, read_answer},
        identity,
    },
    shared::inbox::DriverInput,
};

pub const PATH: &str = "/raft";
const ANSWER_BYTES_MAX: usize = 4 << 10;

#[derive(Debug, thiserror::Error)]
enum SendError {
    #[error("{0:?} is no URL with a port")]
    Url(String),
    #[error(transparent)]
    Ask(#[from] AskError),
}

/// Sends messages as requests whenever `peer` has had no stream from this member for some time.
pub async fn keep_sending(context: Context, peer: Arc<Peer>) {
    let patience = Duration::from_millis(context.handle.limits.peer_without_stream_ms);
    let mut before = None;
    let mut attempt = 0;
    while !peer.gone.load(Relaxed) {
        context.host.clock.sleep(patience).await;
        let now = peer.outgoing.connections_if_none_is_open();
        while now.is_some() && now == before && needs_requests(&peer) {
            let mut has_sent = false;
            let Err(error) = send(&context, &peer, attempt, &mut has_sent).await else { break };
            // `dial.rs` logs why a peer cannot be reached.
            tracing::debug!(target: "peers", peer = %peer.id, %error, "cannot send raft messages to the peer as requests");
            attempt += 1;
            // If the failed connection had delivered a message, reconnect at once. Otherwise leave the loop and try
            // again later.
            if !has_sent {
                break;
            }
        }
        before = peer.outgoing.connections_if_none_is_open();
    }
}

fn needs_requests(peer: &Peer) -> bool {
    has_accepted(peer) && peer.outgoing.connections_if_none_is_open().is_some()
}

/// Returns whether the stream from the peer is up. This member may send only while it is, because an open stream proves
/// that the two members have compared their data directories, and that this member's directory is not an older copy.
fn has_accepted(peer: &Peer) -> bool {
    !peer.gone.load(Relaxed) && peer.incoming.since.lock().is_some()
}

/// Sends each message that is queued for the peer as a `POST /raft` request. Stops when the peer opens a stream that
/// takes over, when the peer is removed or the stream from it closes, or when a request fails. Sets `has_sent`
/// once a message has been delivered.
async fn send(context: &Context, peer: &Arc<Peer>, attempt: usize, has_sent: &mut bool) -> Result<(), SendError> {
    let url = peer.url(attempt);
    let Some((address, _)) = parse_url(&url) else { return Err(SendError::Url(url)) };
    let within = Duration::from_millis(context.handle.limits.peer_read_timeout_ms);
    let mut connection = in_time(&context.host, within, connect(&context.host, &url)).await?;
    if !needs_requests(peer) {
        return Ok(()); // The peer was removed, or has connected, while this member was connecting.
    }
    let (mut queued, mut buffer, mut keep_alive) = (Outgoing::attach(peer), BytesMut::new(), Vec::new());
    Message::keep_alive().encode(&mut keep_alive);
    while let Some(Ok(frame)) = queued.frame().await {
        buffer.extend(frame.into_data());
        while let Some(message) = next_message(&mut buffer) {
            if !has_accepted(peer) {
                return Ok(());
            }
            // etcd members accept keep-alives only on streams.
            if message == keep_alive {
                continue;
            }
            let request = Request::post(PATH).header("Content-Type", "application/protobuf");
            let request = identify(context, request, address).body(Full::new(message));
            let exchange = async {
                connection.ready().await?;
                let answer = connection.send_request(request.expect("our own headers are valid")).await?;
                read_answer(answer, ANSWER_BYTES_MAX).await
            };
            let answer = in_time(&context.host, within, exchange).await?;
            if !answer.status().is_success() {
                return Err(AskError::rejected(answer.status(), answer.body()).into());
            }
            if !std::mem::replace(has_sent, true) {
                warn(context, peer);
            }
        }
    }
    Ok(())
}

fn warn(context: &Context, peer: &Peer) {
    let membership = context.handle.membership();
    let known = membership.get(context.member).map_or_else(String::new, |member| member.peer_urls.join(","));
    let hint = match BTreeSet::from_iter(known.split(',')) == context.urls.split(',').collect() {
        true => format!("check that the peer can connect to {known}"),
        false => format!("tell the cluster: etcdctl member update {} --peer-urls={}", context.member, context.urls),
    };
    tracing::warn!(
        target: "peers", peer = %peer.id, known, advertised = %context.urls, hint,
        "a peer does not connect to the peer URLs by which the cluster knows this member; messages are sent as requests"
    );
}

/// Takes the first message out of the buffer, if it is complete. [`Outgoing`] puts its length before it.
fn next_message(buffer: &mut BytesMut) -> Option<Bytes> {
    let length = u64::from_be_bytes(*buffer.first_chunk()?) as usize;
    if buffer.len() < 8 + length {
        return None;
    }
    buffer.advance(8);
    Some(buffer.split_to(length).freeze())
}

/// Handles a raft message that arrives as `POST /raft`. The peer must already have passed the same checks as for
/// opening a stream. An error holds the HTTP status and text of the response.
pub async fn take<B>(context: &Context, peer: &Peer, headers: &HeaderMap, body: B) -> Result<(), (StatusCode, String)>
where
    B: Body<Data = Bytes, Error: Into<Box<dyn std::error::Error + Send + Sync>>>,
{
    identity::remember(context, peer, headers).await.map_err(|reason| (StatusCode::CONFLICT, reason + "\n"))?;
    let wrong = |reason: String| (StatusCode::BAD_REQUEST, reason + "\n");
    let body = Limited::new(body, PEER_MESSAGE_BYTES_MAX).collect().await;
    if body.as_ref().is_err_and(|error| error.is::<LengthLimitError>()) {
        rare::reached(Rare::PeerMessageRefused);
    }
    let bytes = body.map_err(|error| wrong(format!("error reading raft message: {error}")))?.to_bytes();
    let message =
        Message::decode(&bytes).map_err(|error| wrong(format!("error unmarshalling raft message: {error}")))?;
    peer.traffic.received_bytes.fetch_add(bytes.len() as u64, Relaxed);
    if message.is_keep_alive() {
        return Ok(());
    }
    if message.to() != context.member {
        return Err((StatusCode::PRECONDITION_FAILED, "to field mismatch\n".into()));
    }
    // Drop a message that the peer only relays. A former leader that runs etcd forwards read requests in the name of
    // their original sender, and that sender will retry.
    if message.from() == peer.id {
        context.handle.push(DriverInput::Message(message));
    }
    Ok(())
}
