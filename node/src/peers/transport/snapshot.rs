//! Sends snapshots to followers and receives them, as etcd does (`server/etcdserver/api/rafthttp/snapshot_sender.go`):
//! the snapshot is the body of a request.
//!
//! ```text
//! POST /raft/snapshot: | length: u64 BE | raftpb.Message without the snapshot's data | the data: a bbolt file |
//! ```
//!
//! Between two detcd members a checksum of the data follows ([`CHECKSUM_HEADER`]), because nothing else would detect a
//! flipped bit in a value. The receiver answers when the snapshot is durable and checked.
//!
//! A member sends one snapshot at a time to each peer, and receives one at a time (`snapshot_slot.rs`). Either side
//! gives up when no data moves for some seconds, or when the other side's process restarts. The leader's replica is
//! always told whether the snapshot arrived.
use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::{Buf, Bytes, BytesMut};
use detcd_core::{
    consensus::Message, event::NodeEvent, limits::SNAPSHOT_MESSAGE_BYTES_MAX, replica::Snapshot, state_machine::v2store,
};
use futures::{
    future::{AbortHandle, Abortable, Either, select},
    stream,
};
use http::{Request, StatusCode};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Incoming;

use super::{dial::identify, snapshot_slot::Permit};
use crate::{
    config::parse_url,
    metrics::Timer,
    peers::{Context, Peer, client, client::AskError, note},
    runtime::tasks,
    shared::inbox::DriverInput,
    storage::snapshots::{Checksum, Pieces, ReceiveError, SnapshotEncoder, receive},
};

pub const PATH: &str = "/raft/snapshot";
/// The header that says that a checksum follows the data, and of which kind it is.
pub const CHECKSUM_HEADER: &str = "X-Detcd-Checksum";
pub const CHECKSUM_KIND: &str = "xxh3-128";

#[derive(Debug, thiserror::Error)]
enum SendError {
    #[error("it is no longer a member")]
    Gone,
    #[error("{0:?} is no URL with a port")]
    Url(String),
    #[error(transparent)]
    Ask(#[from] AskError),
    #[error("no data moved for too long")]
    Stalled,
    #[error("the peer restarted meanwhile")]
    Restarted,
}

/// Sends a snapshot to the member that `message` names, and tells the replica whether it arrived.
///
/// Aborts an earlier snapshot to the same member. Raft asks for a new one only after it has given up on the earlier
/// one, or has learned in another way that it arrived.
pub async fn send(context: Context, message: Message, snapshot: Snapshot) {
    let to = message.to();
    let result = match context.peer(to) {
        None => Err(SendError::Gone),
        Some(peer) => {
            let (handle, registration) = AbortHandle::new_pair();
            if let Some(earlier) = peer.sending.lock().replace(handle) {
                earlier.abort();
            }
            let sending = Abortable::new(send_to(&context, &peer, message, snapshot), registration);
            let clock = &context.host.clock;
            let _timer = Timer::begin(&context.metrics, clock, |operations| &operations.snapshots_read);
            let mut transfer = peer.traffic.sent_snapshots.begin(&**clock);
            let Ok(result) = sending.await else { return };
            transfer.is_delivered = result.is_ok();
            if result.is_err() {
                peer.snapshots_lost.fetch_add(1, Relaxed);
            }
            result
        }
    };
    if let Err(error) = &result {
        tracing::warn!(target: "peers", peer = %to, %error, "a snapshot did not arrive; raft will ask for another one");
    }
    context.handle.push(DriverInput::SnapshotSent { to, delivered: result.is_ok() });
}

async fn send_to(context: &Context, peer: &Peer, mut message: Message, snapshot: Snapshot) -> Result<(), SendError> {
    let url = peer.url(peer.snapshots_lost.load(Relaxed));
    let Some((address, _)) = parse_url(&url) else { return Err(SendError::Url(url)) };
    message.set_snapshot_data(v2store::write(&snapshot.0.membership, snapshot.0.cluster_version.as_deref()));
    let mut head = (message.encoded_len() as u64).to_be_bytes().to_vec();
    message.encode(&mut head);
    // Only detcd members report their run, and only they expect a checksum.
    let checksum = peer.incoming.run.lock().is_some();
    let moved = Arc::new(AtomicU64::new(0));
    let body = body(Some(head), SnapshotEncoder::of(snapshot).await, checksum, moved.clone());
    let request = Request::post(PATH).header("Content-Type", "application/octet-stream");
    let mut request = identify(context, request, address).header("X-Raft-To", peer.id.to_string());
    if checksum {
        request = request.header(CHECKSUM_HEADER, CHECKSUM_KIND);
    }
    let request = request.body(body).expect("our own headers are valid");
    let within = Duration::from_secs(24 * 3_600); // `stalled` ends the transfer earlier if no data moves.
    let ask = Box::pin(client::ask(&context.host, &url, request, within));
    let answer = match select(ask, Box::pin(stalled(context, peer, &moved))).await {
        Either::Left((answer, _)) => answer?,
        Either::Right((error, _)) => return Err(error),
    };
    if answer.status().is_success() {
        return Ok(());
    }
    Err(AskError::rejected(answer.status(), answer.body()).into())
}

/// The value that the progress counter `moved` gets once the last piece of the snapshot has been sent.
const ALL: u64 = u64::MAX;
/// The interval at which the sender checks whether the transfer is making progress.
const LOOK: Duration = Duration::from_millis(500);

/// Resolves with an error when the sender should give up on a snapshot transfer. There are two cases:
/// - No data has moved for too long. After the last piece a longer timeout applies, because the peer is checking the
///   snapshot. But if the peer has reconnected since that piece, the short timeout applies again, because its answer
///   may have been lost.
/// - The peer's process has restarted. The connection itself does not reveal this if the peer's machine lost power
///   after the last piece.
async fn stalled(context: &Context, peer: &Peer, moved: &AtomicU64) -> SendError {
    let clock = &context.host.clock;
    let (run, start) = (peer.incoming.run.lock().clone(), clock.now());
    let (mut seen, mut still, mut last_moved) = (0, Duration::ZERO, start);
    loop {
        let last_look = clock.now();
        clock.sleep(LOOK).await;
        if peer.incoming.has_restarted(run.as_deref(), start) {
            return SendError::Restarted;
        }
        let now = moved.load(Relaxed);
        still = if now == seen { still + LOOK } else { Duration::ZERO };
        if now != seen {
            seen = now;
            // The data may have moved right after the last look, and the peer may have reconnected since.
            last_moved = last_look;
        }
        let is_whole = seen == ALL && !peer.incoming.is_newer(last_moved);
        let limits = &context.handle.limits;
        let patience = if is_whole { limits.snapshot_answer_timeout_ms } else { limits.snapshot_stall_timeout_ms };
        if still.as_millis() as u64 >= patience {
            return SendError::Stalled;
        }
    }
}

pub type StreamedBody = http_body_util::combinators::UnsyncBoxBody<Bytes, std::convert::Infallible>;

pub fn body(head: Option<Vec<u8>>, encoder: SnapshotEncoder, checksum: bool, moved: Arc<AtomicU64>) -> StreamedBody {
    struct Sending {
        head: Option<Vec<u8>>,
        encoder: Option<SnapshotEncoder>,
        /// The checksum of the pieces so far, if the peer expects one.
        checksum: Option<Checksum>,
        moved: Arc<AtomicU64>,
    }
    let checksum = checksum.then(Checksum::default);
    let start = Sending { head, encoder: Some(encoder), checksum, moved };
    let pieces = stream::unfold(start, |mut sending| async move {
        if let Some(head) = sending.head.take() {
            return Some((Ok(Frame::data(Bytes::from(head))), sending));
        }
        let Some(chunk) = sending.encoder.as_mut()?.next_and_go_on().await else {
            sending.encoder = None;
            sending.moved.store(ALL, Relaxed);
            let end = sending.checksum.take()?.bytes();
            return Some((Ok(Frame::data(Bytes::copy_from_slice(&end))), sending));
        };
        if let Some(checksum) = &mut sending.checksum {
            checksum.update(&chunk);
        }
        sending.moved.fetch_add(1, Relaxed);
        Some((Ok(Frame::data(Bytes::from(chunk))), sending))
    });
    StreamBody::new(pieces).boxed_unsync()
}

/// Receives a snapshot and passes it to the replica. Returns the answer for the leader.
pub async fn take(context: &Context, body: Incoming, checksum: bool) -> (StatusCode, String) {
    // Receive in a separate task, because a request's future can be dropped at any await when its connection breaks.
    // That would block the slot for receiving snapshots for ever, and leave the temporary file on disk.
    let own = context.clone();
    let taking = tasks::spawn_for(async move {
        let result = take_in(&own, body, checksum).await;
        answer(&own, result)
    });
    taking.await.unwrap_or_else(|_| (StatusCode::INTERNAL_SERVER_ERROR, "the member is stopping\n".into()))
}

fn answer(context: &Context, result: Result<(Message, Snapshot), ReceiveError>) -> (StatusCode, String) {
    match result {
        Ok((message, snapshot)) => {
            context.handle.push(DriverInput::Snapshot { message, snapshot });
            (StatusCode::NO_CONTENT, String::new())
        }
        Err(error @ ReceiveError::Another) => (StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n")),
        Err(error) => {
            tracing::warn!(target: "peers", %error, "rejected a snapshot");
            note(context, NodeEvent::SnapshotRejected { reason: error.to_string() });
            let status = match error {
                ReceiveError::Busy(_) => StatusCode::SERVICE_UNAVAILABLE,
                ReceiveError::Disk(_) | ReceiveError::Snapshot(_) => StatusCode::INTERNAL_SERVER_ERROR,
                _ => StatusCode::BAD_REQUEST,
            };
            (status, format!("{error}\n"))
        }
    }
}

async fn take_in(context: &Context, body: Incoming, checksum: bool) -> Result<(Message, Snapshot), ReceiveError> {
    let mut source = Source { context, body, ahead: BytesMut::new(), permit: None };
    let length = u64::from_be_bytes(source.exactly(8).await?[..].try_into().expect("eight bytes"));
    if length > SNAPSHOT_MESSAGE_BYTES_MAX as u64 {
        return Err(ReceiveError::Cut(format!("a message of {length} bytes")));
    }
    let bytes = source.exactly(length as usize).await?;
    let message = Message::decode(&bytes).map_err(|error| ReceiveError::Cut(error.to_string()))?;
    let position = message.snapshot_position().filter(|_| message.to() == context.member);
    let (index, _) = position.ok_or(ReceiveError::NoSnapshot)?;
    context.directory.take_copy(index).await?;
    let permit = context.snapshot_slot.begin(message.term()).ok_or(ReceiveError::Another)?;
    let number = permit.number();
    source.permit = Some(permit);
    let (clock, peer) = (&context.host.clock, context.peer(message.from()));
    let _timer = Timer::begin(&context.metrics, clock, |operations| &operations.snapshots_saved);
    let mut transfer = peer.as_ref().map(|peer| peer.traffic.received_snapshots.begin(&**clock));
    let snapshot = receive(&context.snapshots, &message, &mut source, checksum).await;
    if let Some(transfer) = &mut transfer {
        transfer.is_delivered = snapshot.is_ok();
    }
    context.snapshot_slot.end(number);
    Ok((message, snapshot?))
}

/// The body of the request, piece by piece.
struct Source<'a> {
    context: &'a Context,
    body: Incoming,
    /// Bytes that arrived but were not read yet.
    ahead: BytesMut,
    /// The permit to receive a snapshot. `None` until the raft message at the start of the body has been read, because
    /// the permit depends on that message's term.
    permit: Option<Permit>,
}

impl Source<'_> {
    async fn exactly(&mut self, len: usize) -> Result<Bytes, ReceiveError> {
        while self.ahead.len() < len {
            match self.frame().await {
                Some(Ok(bytes)) => self.ahead.extend_from_slice(&bytes),
                Some(Err(error)) => return Err(ReceiveError::Cut(error)),
                None => return Err(ReceiveError::Cut("the body ends within the message".into())),
            }
        }
        let bytes = self.ahead.split_to(len).freeze();
        Ok(bytes)
    }

    async fn frame(&mut self) -> Option<Result<Bytes, String>> {
        loop {
            let silence = self
                .context
                .host
                .clock
                .sleep(Duration::from_millis(self.context.handle.limits.snapshot_stall_timeout_ms));
            let over = async {
                match &mut self.permit {
                    Some(permit) => drop((&mut permit.revoked).await),
                    None => std::future::pending().await,
                }
            };
            match select(self.body.frame(), select(silence, std::pin::pin!(over))).await {
                Either::Left((None, _)) => return None,
                Either::Left((Some(Err(error)), _)) => return Some(Err(error.to_string())),
                Either::Left((Some(Ok(frame)), _)) => {
                    if let Ok(data) = frame.into_data() {
                        return Some(Ok(data));
                    }
                }
                Either::Right((Either::Left(..), _)) => return Some(Err("no data arrived for too long".into())),
                Either::Right((Either::Right(..), _)) => {
                    return Some(Err("a leader of a later term sends another snapshot".into()));
                }
            }
        }
    }
}

impl Pieces for Source<'_> {
    async fn next(&mut self) -> Option<Result<Bytes, String>> {
        if self.ahead.has_remaining() {
            return Some(Ok(self.ahead.split().freeze()));
        }
        self.frame().await
    }
}
