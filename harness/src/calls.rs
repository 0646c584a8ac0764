//! Notes what a program's clients ask of the cluster, and what they are told, so that the report of a run shows it.
//!
//! It reads along on each connection. Both ends are ours, so a header block is one frame without padding.
use std::{
    collections::BTreeMap,
    fmt::Debug,
    io,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll},
};

use bytes::{Buf, Bytes, BytesMut};
use detcd_node::{
    net::http2::frames::{DATA, HEAD_BYTES, HEADERS, Parser, RST_STREAM},
    proto::{etcdserverpb as kv, v3electionpb as election, v3lockpb as lock},
};
use detcd_sim_core::{history::Event, monitor::recorder::Recorder};
use loona_hpack::Decoder;
use parking_lot::Mutex;
use prost::Message;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Bytes before each message: whether it is compressed, and its length.
const MESSAGE_HEAD_BYTES: usize = 5;
/// Longer texts are cut.
const TEXT_CHARS_MAX: usize = 300;

/// Notes the calls of one machine.
#[derive(Clone)]
pub struct Calls {
    recorder: Recorder,
    program: Arc<str>,
    last: Arc<AtomicU64>,
    /// Calls whose connections ended before their answers came. They are noted when the client connects again.
    lost: Arc<Mutex<Vec<u64>>>,
}

impl Calls {
    pub fn new(recorder: Recorder, program: &str) -> Calls {
        Calls { recorder, program: program.into(), last: Arc::default(), lost: Arc::default() }
    }

    fn note(&self, text: &str) {
        let text = match text.char_indices().nth(TEXT_CHARS_MAX) {
            Some((end, _)) => format!("{}...", &text[..end]),
            None => text.to_owned(),
        };
        self.recorder.record(Event::Note { program: self.program.clone(), text: text.into() });
    }

    /// Reads along on a new connection to this member.
    pub fn observe<S>(&self, io: S, member: usize) -> Observed<S> {
        let mut lost = std::mem::take(&mut *self.lost.lock());
        lost.sort_unstable();
        for number in lost {
            self.note(&format!("call {number} gets no answer, because its connection ended"));
        }
        let received = Direction { parser: Parser::without_preface(), ..Direction::default() };
        Observed { io, calls: self.clone(), member, sent: Direction::default(), received, open: BTreeMap::new() }
    }
}

/// A connection whose calls are noted.
pub struct Observed<S> {
    io: S,
    calls: Calls,
    member: usize,
    sent: Direction,
    received: Direction,
    /// The calls that have not ended, by their streams.
    open: BTreeMap<u32, Call>,
}

struct Call {
    number: u64,
    method: String,
    asked: BytesMut,
    answered: BytesMut,
    is_answered: bool,
}

/// The bytes that go in one direction.
#[derive(Default)]
struct Direction {
    parser: Parser,
    /// Less than a frame.
    rest: BytesMut,
    decoder: Decoder<'static>,
}

enum Frame {
    Headers(BTreeMap<Vec<u8>, Vec<u8>>),
    Data(Bytes),
    Reset,
}

impl Direction {
    /// The frames that these bytes complete, each with its stream.
    fn read(&mut self, mut bytes: &[u8]) -> Vec<(u32, Frame)> {
        let mut frames = Vec::new();
        while let Some(piece) = self.parser.piece(bytes) {
            self.rest.extend_from_slice(&bytes[..piece.len]);
            bytes.advance(piece.len);
            if !piece.is_last {
                break;
            }
            let frame = self.rest.split().freeze();
            let Some(head) = piece.head else { continue };
            let stream = head.stream;
            let payload = frame.slice(HEAD_BYTES..);
            match head.kind {
                DATA => frames.push((stream, Frame::Data(payload))),
                HEADERS => {
                    let headers = self.decoder.decode(&payload).unwrap_or_default();
                    frames.push((stream, Frame::Headers(headers.into_iter().collect())));
                }
                RST_STREAM => frames.push((stream, Frame::Reset)),
                _ => {}
            }
        }
        frames
    }
}

/// The next complete message of a stream.
fn next_message(bytes: &mut BytesMut) -> Option<Bytes> {
    let head = bytes.first_chunk::<MESSAGE_HEAD_BYTES>()?;
    let end = MESSAGE_HEAD_BYTES + u32::from_be_bytes([head[1], head[2], head[3], head[4]]) as usize;
    (bytes.len() >= end).then(|| bytes.split_to(end).freeze().slice(MESSAGE_HEAD_BYTES..))
}

impl<S> Observed<S> {
    fn sends(&mut self, bytes: &[u8]) {
        for (stream, frame) in self.sent.read(bytes) {
            match frame {
                Frame::Headers(headers) => {
                    let path = headers.get(b":path".as_slice()).map(|path| String::from_utf8_lossy(path).into_owned());
                    let (number, method) = (self.calls.last.fetch_add(1, Relaxed) + 1, path.unwrap_or_default());
                    let (asked, answered) = (BytesMut::new(), BytesMut::new());
                    self.open.insert(stream, Call { number, method, asked, answered, is_answered: false });
                }
                Frame::Data(payload) => {
                    let Some(call) = self.open.get_mut(&stream) else { continue };
                    call.asked.extend_from_slice(&payload);
                    while let Some(message) = next_message(&mut call.asked) {
                        let text = request(&call.method, message);
                        self.calls.note(&format!("call {} to n{}: {text}", call.number, self.member));
                    }
                }
                Frame::Reset => {
                    if let Some(call) = self.open.remove(&stream) {
                        self.calls.note(&format!("call {} is given up", call.number));
                    }
                }
            }
        }
    }

    fn receives(&mut self, bytes: &[u8]) {
        for (stream, frame) in self.received.read(bytes) {
            let Some(call) = self.open.get_mut(&stream) else { continue };
            match frame {
                Frame::Headers(headers) => {
                    let text = |name: &str| headers.get(name.as_bytes()).map(|text| String::from_utf8_lossy(text));
                    let Some(status) = text("grpc-status") else { continue };
                    if status != "0" {
                        let why = text("grpc-message").unwrap_or_default().replace("%20", " ");
                        self.calls.note(&format!("call {} fails with status {status}: {why}", call.number));
                    }
                    self.open.remove(&stream);
                }
                Frame::Data(payload) => {
                    call.answered.extend_from_slice(&payload);
                    while let Some(message) = next_message(&mut call.answered) {
                        call.is_answered = true;
                        let text = response(&call.method, message);
                        self.calls.note(&format!("call {} is told {text}", call.number));
                    }
                }
                Frame::Reset => {
                    self.calls.note(&format!("call {} is ended by the member", call.number));
                    self.open.remove(&stream);
                }
            }
        }
    }
}

impl<S> Drop for Observed<S> {
    fn drop(&mut self) {
        // The run may be over, so nothing is noted here.
        let unanswered = self.open.values().filter(|call| !call.is_answered).map(|call| call.number);
        self.calls.lost.lock().extend(unanswered);
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Observed<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = into.filled().len();
        let result = Pin::new(&mut self.io).poll_read(cx, into);
        self.receives(&into.filled()[before..]);
        result
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Observed<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.io).poll_write(cx, bytes);
        if let Poll::Ready(Ok(count)) = result {
            self.sends(&bytes[..count]);
        }
        result
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

/// The fields of the message that are set.
fn text<M: Message + Default + Debug>(mut bytes: Bytes) -> String {
    if !bytes.has_remaining() {
        return "nothing more".to_owned();
    }
    M::decode(&mut bytes).map_or_else(|error| error.to_string(), |message| without_defaults(&format!("{message:#?}")))
}

/// Joins the lines of a pretty debug text, and leaves out the fields that have their default or only say which cluster answers.
fn without_defaults(debug: &str) -> String {
    const OF_HEADER: [&str; 3] = ["cluster_id: ", "member_id: ", "raft_term: "];
    const DEFAULTS: [&str; 7] = [": Key,", ": 0,", ": false,", ": None,", ": [],", ": \"\",", ": b\"\","];
    let mut out = String::new();
    for line in debug.lines().map(str::trim) {
        // A default follows a name. What looks like one may also end a text.
        let is_default = DEFAULTS.iter().any(|default| {
            line.strip_suffix(default)
                .is_some_and(|name| name.chars().all(|char| char.is_ascii_alphanumeric() || char == '_'))
        });
        if is_default || OF_HEADER.iter().any(|name| line.starts_with(name)) {
            continue;
        }
        let closes = line.starts_with(['}', ']', ')']);
        if closes && out.ends_with(',') {
            out.pop();
        }
        let is_apart = !out.is_empty() && !out.ends_with(['(', '[']) && !line.starts_with([']', ')']);
        out += if is_apart { " " } else { "" };
        out += line;
    }
    // All that is left of a header is its revision.
    let header = out.split_once("header: Some(ResponseHeader { ");
    let parts = header.and_then(|(before, rest)| Some((before, rest.split_once(" })")?)));
    parts.map(|(before, (revision, after))| format!("{before}{revision}{after}")).unwrap_or(out)
}

/// Makes `request` and `response` from the methods and their messages.
macro_rules! methods {
    ($($path:literal: $package:ident $request:ident $response:ident,)*) => {
        fn request(path: &str, message: Bytes) -> String {
            match path {
                $($path => text::<$package::$request>(message),)*
                _ => path.to_owned(),
            }
        }

        fn response(path: &str, message: Bytes) -> String {
            match path {
                $($path => text::<$package::$response>(message),)*
                _ => format!("{} bytes", message.len()),
            }
        }
    };
}

methods! {
    "/etcdserverpb.KV/Range": kv RangeRequest RangeResponse,
    "/etcdserverpb.KV/Put": kv PutRequest PutResponse,
    "/etcdserverpb.KV/DeleteRange": kv DeleteRangeRequest DeleteRangeResponse,
    "/etcdserverpb.KV/Txn": kv TxnRequest TxnResponse,
    "/etcdserverpb.KV/Compact": kv CompactionRequest CompactionResponse,
    "/etcdserverpb.Watch/Watch": kv WatchRequest WatchResponse,
    "/etcdserverpb.Lease/LeaseGrant": kv LeaseGrantRequest LeaseGrantResponse,
    "/etcdserverpb.Lease/LeaseRevoke": kv LeaseRevokeRequest LeaseRevokeResponse,
    "/etcdserverpb.Lease/LeaseKeepAlive": kv LeaseKeepAliveRequest LeaseKeepAliveResponse,
    "/etcdserverpb.Lease/LeaseTimeToLive": kv LeaseTimeToLiveRequest LeaseTimeToLiveResponse,
    "/v3lockpb.Lock/Lock": lock LockRequest LockResponse,
    "/v3lockpb.Lock/Unlock": lock UnlockRequest UnlockResponse,
    "/v3electionpb.Election/Campaign": election CampaignRequest CampaignResponse,
    "/v3electionpb.Election/Proclaim": election ProclaimRequest ProclaimResponse,
    "/v3electionpb.Election/Leader": election LeaderRequest LeaderResponse,
    "/v3electionpb.Election/Observe": election LeaderRequest LeaderResponse,
    "/v3electionpb.Election/Resign": election ResignRequest ResignResponse,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_set_is_shown() {
        let put = kv::PutRequest { key: "a".into(), value: ": 0,".into(), lease: 7, ..Default::default() };
        assert_eq!(
            text::<kv::PutRequest>(put.encode_to_vec().into()),
            r#"PutRequest { key: b"a", value: b": 0,", lease: 7 }"#
        );
        let kvs = vec![detcd_node::proto::mvccpb::KeyValue { key: "a".into(), version: 1, ..Default::default() }];
        let range = kv::RangeResponse { kvs, count: 1, ..Default::default() };
        let expected = r#"RangeResponse { kvs: [KeyValue { key: b"a", version: 1 }], count: 1 }"#;
        assert_eq!(text::<kv::RangeResponse>(range.encode_to_vec().into()), expected);
    }
}
