//! The stream from a peer to this member: dial, ask for it, then read raft messages for as long as they come.
use std::{
    error::Error,
    future::poll_fn,
    io,
    pin::Pin,
    sync::{Arc, atomic::Ordering::Relaxed},
    task::{Context as TaskContext, Poll},
    time::Duration,
};

use bytes::{Buf, Bytes, BytesMut};
use detcd_core::{
    consensus::Message,
    event::NodeEvent,
    limits::{PEER_MESSAGE_BYTES_MAX, PEER_READ_BUFFER_BYTES},
    rare::{self, Rare},
    types::MemberId,
};
use http::{Request, Response, StatusCode, request::Builder};
use http_body_util::{BodyExt, Empty};
use hyper::{body::Incoming, client::conn::http1};
use hyper_util::rt::TokioIo;

use crate::{
    config::{ETCD_VERSION, parse_url},
    error::Failure,
    peers::{Context, MIN_CLUSTER_VERSION, Peer, RUN_HEADER, client, identity, note, parse_version},
    runtime::host::Io,
    shared::inbox::DriverInput,
};

/// Attempts must fail for this long before the failure is logged.
const LOG_AFTER: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
pub enum DialError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("{}", with_causes(.0))]
    Http(#[from] hyper::Error),
    #[error("the peer says that this member was removed from the cluster")]
    Removed,
    #[error("the peer says that another process runs as this member")]
    Duplicate,
    #[error("no raft messages are exchanged with the peer: {0}")]
    Conflict(String),
    #[error("the peer answers {status}: {reason}")]
    Rejected { status: StatusCode, reason: String },
    #[error("the peer's version {0:?} is too old")]
    Version(String),
    #[error("the peer was silent for too long")]
    Silent,
    #[error("the stream holds no raft messages: {0}")]
    Garbled(String),
}

/// Formats an error with its causes, because hyper does not print them. One such cause is a rejected certificate.
fn with_causes(error: &dyn Error) -> String {
    std::iter::successors(error.source(), |&error| error.source())
        .fold(error.to_string(), |text, cause| format!("{text}: {cause}"))
}

/// Keeps a stream from `peer` open for as long as the peer is a member.
pub async fn keep_dialling(context: Context, peer: Arc<Peer>) {
    let clock = &context.host.clock;
    let (mut attempt, mut failing_since, mut logged) = (0, None, None);
    while !peer.gone.load(Relaxed) {
        match receive(&context, &peer, attempt).await {
            Ok(()) => (failing_since, logged) = (None, None),
            // The peer has applied the removal of this member. That is final, because the id of a removed member is
            // never reused.
            Err(DialError::Removed) => return context.handle.push(DriverInput::Removed),
            Err(DialError::Duplicate) => {
                // Another process runs as this member, and it answers at this member's peer URLs. So this process must
                // stop.
                let membership = context.handle.membership();
                let urls = membership.get(context.member).map_or_else(String::new, |member| member.peer_urls.join(","));
                let failure = Failure::Duplicate { member: context.member, urls };
                return context.handle.push(DriverInput::Fail(failure));
            }
            Err(error) => {
                let since = *failing_since.get_or_insert_with(|| clock.now());
                let kind = std::mem::discriminant(&error);
                // Log once for each kind of error, because there are ten attempts a second. Wait a little first,
                // because members that start or restart together miss each other for a moment.
                if clock.now().saturating_sub(since) >= LOG_AFTER && logged != Some(kind) {
                    logged = Some(kind);
                    let url = peer.url(attempt);
                    log_failure(peer.id, &url, &error);
                }
            }
        }
        attempt += 1;
        clock.sleep(Duration::from_millis(context.handle.limits.peer_redial_ms)).await;
    }
}

fn log_failure(peer: MemberId, url: &str, error: &DialError) {
    match error {
        // Start-up scripts wait for etcd's exact words in this field.
        DialError::Rejected { reason, .. } if reason == "cluster ID mismatch" => tracing::error!(
            target: "peers", { "remote-peer-id" = %peer, url, error = reason, advice = "this member's data directory, or that of the peer, is of another cluster" },
            "request sent was ignored by remote peer due to cluster ID mismatch"
        ),
        _ => tracing::warn!(target: "peers", %peer, url, %error, "no stream from a peer; trying again"),
    }
}

/// Runs one connection, from dialling to its end.
pub async fn receive(context: &Context, peer: &Peer, attempt: usize) -> Result<(), DialError> {
    let urls = peer.urls(attempt);
    let (url, io) = client::dial(&context.host, &urls).await?;
    let (address, _) = parse_url(url).unwrap_or_default();
    peer.incoming.cut.store(false, Relaxed);
    // Check whether the peer was removed while this member dialled. A removal sets `cut` only once, and the line above
    // has just cleared it.
    if peer.gone.load(Relaxed) {
        return Ok(());
    }
    peer.incoming.silent_ticks.store(0, Relaxed);
    let (mut sender, connection) =
        http1::Builder::new().max_buf_size(PEER_READ_BUFFER_BYTES).handshake(TokioIo::new(io)).await?;
    let mut connection = Connection { peer, driving: Some(Box::pin(connection)) };
    let response = connection.drive(sender.send_request(request(context, peer, address))).await??;
    let run = response.headers().get(RUN_HEADER).and_then(|run| run.to_str().ok()).map(Arc::from);
    let mut body = accept(context, response, &mut connection).await?;
    *peer.incoming.run.lock() = run;
    *peer.incoming.since.lock() = Some(context.host.clock.now());
    note(context, NodeEvent::PeerConnected { peer: peer.id });
    let result = read(context, peer, &mut body, &mut connection).await;
    let is_garbled = matches!(result, Err(DialError::Garbled(_)));
    peer.traffic.received_failures.fetch_add(u64::from(is_garbled), Relaxed);
    *peer.incoming.since.lock() = None;
    note(context, NodeEvent::PeerLost { peer: peer.id });
    result
}

fn request(context: &Context, peer: &Peer, address: &str) -> Request<Empty<Bytes>> {
    let request = Request::get(format!("/raft/stream/message/{}", context.member));
    let request = identify(context, request, address).header("X-Raft-To", peer.id.to_string());
    request.body(Empty::new()).expect("our own headers are valid")
}

/// Adds the headers by which a peer recognises this member.
pub fn identify(context: &Context, request: Builder, address: &str) -> Builder {
    let request = request
        .header("Host", address)
        .header("X-Server-From", context.member.to_string())
        .header("X-Server-Version", ETCD_VERSION)
        .header("X-Min-Cluster-Version", MIN_CLUSTER_VERSION)
        .header("X-Etcd-Cluster-ID", context.cluster.to_string())
        .header("X-PeerURLs", &*context.urls)
        .header(RUN_HEADER, &*context.run);
    identity::add_to_request(context, request)
}

/// Checks the peer's response to a request for a stream. Returns the response body if the two members may exchange raft
/// messages.
async fn accept(
    context: &Context,
    response: Response<Incoming>,
    connection: &mut Connection<'_>,
) -> Result<Incoming, DialError> {
    // Check identities first, because a peer that is left over from an older cluster may claim anything, such as that
    // this member was removed.
    identity::check(context, connection.peer, response.headers()).map_err(DialError::Conflict)?;
    let status = response.status();
    match status {
        StatusCode::GONE => return Err(DialError::Removed),
        StatusCode::LOCKED => return Err(DialError::Duplicate),
        _ => {}
    }
    if status != StatusCode::OK {
        let reason = connection.drive(response.into_body().collect()).await??.to_bytes();
        return Err(DialError::Rejected { status, reason: String::from_utf8_lossy(&reason).trim().to_owned() });
    }
    let version = response.headers().get("X-Server-Version").and_then(|value| value.to_str().ok());
    let version = version.unwrap_or("2.0.0");
    if parse_version(version) < parse_version(MIN_CLUSTER_VERSION) {
        return Err(DialError::Version(version.to_owned()));
    }
    identity::remember(context, connection.peer, response.headers()).await.map_err(DialError::Conflict)?;
    Ok(response.into_body())
}

async fn read(
    context: &Context,
    peer: &Peer,
    body: &mut Incoming,
    connection: &mut Connection<'_>,
) -> Result<(), DialError> {
    let mut buffer = BytesMut::new();
    while let Some(frame) = connection.drive(body.frame()).await? {
        let Ok(data) = frame?.into_data() else { continue };
        peer.incoming.heard.store(true, Relaxed);
        peer.traffic.received_bytes.fetch_add(data.len() as u64, Relaxed);
        buffer.extend_from_slice(&data);
        let mut items = Vec::new();
        while let Some(message) = next_message(&mut buffer)? {
            // Drop keep-alives, which need no handling, and messages that are not from this peer to this member.
            if !message.is_keep_alive() && message.from() == peer.id && message.to() == context.member {
                items.push(DriverInput::Message(message));
            }
        }
        context.handle.push_all(items);
    }
    Ok(())
}

/// Takes the first message out of the buffer. Returns `None` if it is not complete yet.
fn next_message(buffer: &mut BytesMut) -> Result<Option<Message>, DialError> {
    let Some(length) = buffer.first_chunk::<8>() else { return Ok(None) };
    let length = u64::from_be_bytes(*length);
    if length > PEER_MESSAGE_BYTES_MAX as u64 {
        rare::reached(Rare::PeerMessageRefused);
        return Err(DialError::Garbled(format!("a message of {length} bytes")));
    }
    let end = 8 + length as usize;
    let Some(bytes) = buffer.get(8..end) else {
        buffer.reserve(end - buffer.len());
        return Ok(None);
    };
    let message = Message::decode(bytes).map_err(|error| DialError::Garbled(error.to_string()))?;
    buffer.advance(end);
    Ok(Some(message))
}

/// The HTTP connection to a peer. hyper makes progress on it only while it is polled, so `drive` polls it together with
/// the future that is waiting for it.
struct Connection<'a> {
    peer: &'a Peer,
    /// The connection's future, or `None` once it has ended.
    driving: Option<Driving>,
}

type Driving = Pin<Box<http1::Connection<TokioIo<Io>, Empty<Bytes>>>>;

impl Connection<'_> {
    /// Waits for `future`. Fails if the stream is cut meanwhile.
    async fn drive<F: Future>(&mut self, future: F) -> Result<F::Output, DialError> {
        let mut future = std::pin::pin!(future);
        poll_fn(|cx| {
            self.peer.incoming.waker.register(cx.waker());
            if self.peer.incoming.cut.load(Relaxed) {
                return Poll::Ready(Err(DialError::Silent));
            }
            self.poll_connection(cx);
            future.as_mut().poll(cx).map(Ok)
        })
        .await
    }

    fn poll_connection(&mut self, cx: &mut TaskContext<'_>) {
        // Ignore the connection's result, because the future passed to `drive` reports how the connection ended.
        if let Some(driving) = &mut self.driving
            && driving.as_mut().poll(cx).is_ready()
        {
            self.driving = None;
        }
    }
}
