//! Cuts the traffic of an HTTP/2 connection to a member into items, and reads the gRPC calls in it.
use std::collections::{BTreeMap, VecDeque};

use bytes::{Buf, Bytes, BytesMut};
use detcd_history::{Access, ProgramEvent, Text};
use detcd_node::{
    GRPC_CODES,
    net::http2::frames::{
        CONTINUATION, DATA, END_HEADERS, HEAD_BYTES, HEADERS, Head, PADDED, PRIORITY, Parser, RST_STREAM,
    },
    proto::etcdserverpb::WatchResponse,
};
use loona_hpack::Decoder;
use prost::Message;

use super::{
    Calls, forger, shorten,
    valve::{Cargo, Item, KeyCall, Lane},
    words,
};

/// The size of the prefix of a gRPC message, which has a compression flag and the length.
pub const MESSAGE_HEAD_BYTES: usize = 5;
const WATCH: &str = "/etcdserverpb.Watch/Watch";

pub struct Grpc {
    calls: Calls,
    peer: Text,
    sent: Direction,
    received: Direction,
    /// The calls that have not ended, by their streams.
    open: BTreeMap<u32, Call>,
}

#[derive(Default)]
struct Call {
    number: u64,
    path: String,
    /// The bytes of an incomplete request, and of an incomplete answer.
    asked: BytesMut,
    answered: BytesMut,
    is_answered: bool,
    /// Set for a read or a write that has no answer yet.
    key_call: Option<KeyCall>,
    /// The keys of the watches that the member has not yet confirmed. It confirms them in their order.
    requested_watches: VecDeque<Text>,
    watches: BTreeMap<i64, Text>,
}

/// The bytes that go in one direction.
#[derive(Default)]
struct Direction {
    parser: Parser,
    /// The bytes of an incomplete frame.
    rest: BytesMut,
    /// The bytes of an incomplete header block.
    block: Vec<u8>,
    decoder: Decoder<'static>,
}

struct Frame {
    bytes: Bytes,
    stream: u32,
    content: Content,
}

enum Content {
    Headers(BTreeMap<Vec<u8>, Vec<u8>>),
    Data(Bytes),
    Reset,
    Other,
}

/// An item and, if no data of its stream can be held back any longer, that stream.
pub type Cut = (Item, Option<u32>);

impl Direction {
    /// Consumes more bytes, and returns each frame that is now complete. The preface counts as a frame.
    fn read(&mut self, mut bytes: &[u8]) -> Vec<Frame> {
        let mut frames = Vec::new();
        while let Some(piece) = self.parser.piece(bytes) {
            self.rest.extend_from_slice(&bytes[..piece.len]);
            bytes.advance(piece.len);
            if piece.is_last {
                let bytes = self.rest.split().freeze();
                let content = piece.head.and_then(|head| self.content(head, bytes.slice(HEAD_BYTES..)));
                let stream = piece.head.map_or(0, |head| head.stream);
                frames.push(Frame { bytes, stream, content: content.unwrap_or(Content::Other) });
            }
        }
        frames
    }

    fn content(&mut self, head: Head, mut payload: Bytes) -> Option<Content> {
        if matches!(head.kind, DATA | HEADERS) && head.flags & PADDED != 0 {
            let padding = payload.try_get_u8().ok()?;
            payload.truncate(payload.len().checked_sub(padding.into())?);
        }
        match head.kind {
            DATA => Some(Content::Data(payload)),
            HEADERS | CONTINUATION => {
                let priority_bytes = if head.kind == HEADERS && head.flags & PRIORITY != 0 { 5 } else { 0 };
                self.block.extend(payload.get(priority_bytes..)?);
                let block = (head.flags & END_HEADERS != 0).then(|| std::mem::take(&mut self.block))?;
                Some(Content::Headers(self.decoder.decode(&block).ok()?.into_iter().collect()))
            }
            RST_STREAM => Some(Content::Reset),
            _ => None,
        }
    }
}

impl Frame {
    /// Makes an item that keeps its place among the data of its stream. Other frames, such as those of flow control,
    /// belong to the lane of stream 0, which is never held back.
    fn into_item(self, cargo: Cargo, events: Vec<ProgramEvent>) -> Cut {
        let lane = match (&cargo, &self.content) {
            (Cargo::Request(_) | Cargo::Answer(_), _) => Lane::Connection,
            (_, Content::Other) => Lane::Stream(0),
            _ => Lane::Stream(self.stream),
        };
        let ended = Head::read(&self.bytes).filter(|head| head.kind == HEADERS);
        let uncompressed = match (&self.content, ended) {
            (Content::Headers(headers), Some(head)) => Some(forger::headers_frame(head.stream, head.flags, headers)),
            _ => None,
        };
        (Item { uncompressed, ..Item::new(self.bytes, lane, cargo, events) }, ended.map(|head| head.stream))
    }
}

/// Removes the next complete gRPC message from `bytes`, and returns it with its prefix.
fn next_message(bytes: &mut BytesMut) -> Option<Bytes> {
    let [_, len @ ..] = *bytes.first_chunk::<MESSAGE_HEAD_BYTES>()?;
    let end = MESSAGE_HEAD_BYTES + u32::from_be_bytes(len) as usize;
    (bytes.len() >= end).then(|| bytes.split_to(end).freeze())
}

/// Returns a message without its prefix, or `None` if it is compressed.
fn plain(message: &Bytes) -> Option<Bytes> {
    (message[0] == 0).then(|| message.slice(MESSAGE_HEAD_BYTES..))
}

fn describe(message: &Bytes, say: impl FnOnce(Bytes) -> String) -> Text {
    plain(message).map_or("a compressed message".into(), |message| shorten(&say(message)))
}

impl Grpc {
    pub fn new(calls: Calls, peer: Text) -> Grpc {
        let received = Direction { parser: Parser::without_preface(), ..Direction::default() };
        Grpc { calls, peer, sent: Direction::default(), received, open: BTreeMap::new() }
    }

    pub fn sends(&mut self, bytes: &[u8]) -> Vec<Cut> {
        self.sent.read(bytes).into_iter().map(|frame| self.sends_frame(frame)).collect()
    }

    fn sends_frame(&mut self, frame: Frame) -> Cut {
        let mut events = Vec::new();
        let mut cargo = Cargo::Other;
        match (&frame.content, self.open.get_mut(&frame.stream)) {
            (Content::Headers(headers), _) => {
                if let Some(path) = headers.get(b":path".as_slice()) {
                    let path = String::from_utf8_lossy(path).into_owned();
                    self.open.insert(frame.stream, Call { number: self.calls.next_number(), path, ..Call::default() });
                }
            }
            (Content::Data(payload), Some(call)) => {
                call.asked.extend_from_slice(payload);
                while let Some(message) = next_message(&mut call.asked) {
                    let request = describe(&message, |message| words::request(&call.path, message));
                    let access = plain(&message).map_or(Access::Other, |message| words::access(&call.path, message));
                    cargo = call.asks(&request, &access);
                    events.push(ProgramEvent::Call { number: call.number, peer: self.peer.clone(), request, access });
                }
            }
            // A reset is how a client ends a stream that has served its purpose.
            (Content::Reset, Some(call)) => {
                let why = (!call.is_answered).then(|| "is given up".to_owned());
                events = self.end(frame.stream, why);
            }
            _ => {}
        }
        frame.into_item(cargo, events)
    }

    pub fn receives(&mut self, bytes: &[u8]) -> Vec<Cut> {
        self.received.read(bytes).into_iter().flat_map(|frame| self.receives_frame(frame)).collect()
    }

    fn receives_frame(&mut self, frame: Frame) -> Vec<Cut> {
        let Some(call) = self.open.get_mut(&frame.stream) else { return vec![frame.into_item(Cargo::Other, vec![])] };
        let answered = call.key_call.take_if(|_| !matches!(frame.content, Content::Other));
        let cargo = answered.map_or(Cargo::Other, Cargo::Answer);
        let events = match &frame.content {
            Content::Headers(headers) => {
                let text = |name: &str| headers.get(name.as_bytes()).map(|text| String::from_utf8_lossy(text));
                match text("grpc-status").and_then(|code| GRPC_CODES.get(code.parse::<usize>().ok()?)) {
                    None => Vec::new(),
                    Some(&"OK") => self.end(frame.stream, None),
                    Some(code) => {
                        let why = text("grpc-message").unwrap_or_default().replace("%20", " ");
                        self.end(frame.stream, Some(format!("fails with {code}: {why}")))
                    }
                }
            }
            Content::Data(payload) if call.path == WATCH => return call.watched(payload.clone(), frame),
            Content::Data(payload) => {
                call.answered.extend_from_slice(payload);
                let messages = Vec::from_iter(std::iter::from_fn(|| next_message(&mut call.answered)));
                messages.iter().map(|message| call.answer(message)).collect()
            }
            Content::Reset => self.end(frame.stream, Some("is ended by the member".into())),
            Content::Other => Vec::new(),
        };
        vec![frame.into_item(cargo, events)]
    }

    /// Forgets a stream, and returns the events that end its watches and, if there is a `failure`, its call.
    fn end(&mut self, stream: u32, failure: Option<String>) -> Vec<ProgramEvent> {
        let Some(Call { number, watches, .. }) = self.open.remove(&stream) else { return Vec::new() };
        let failed = failure.map(|why| ProgramEvent::CallFailed { number, why: shorten(&why) });
        let ended = watches.into_values().map(|key| ProgramEvent::WatchEnded { key, has_failed: false });
        failed.into_iter().chain(ended).collect()
    }
}

impl Call {
    fn asks(&mut self, request: &str, access: &Access) -> Cargo {
        match access {
            Access::Write(_) | Access::Read(_) => {
                self.key_call = KeyCall::new(self.number, request, access);
                self.key_call.clone().map_or(Cargo::Other, Cargo::Request)
            }
            Access::Watch(key) => {
                self.requested_watches.push_back(key.clone());
                Cargo::Other
            }
            Access::Renew => Cargo::Renewal,
            Access::Grant { .. } | Access::Other => Cargo::Other,
        }
    }

    fn answer(&mut self, message: &Bytes) -> ProgramEvent {
        self.is_answered = true;
        let answer = describe(message, |message| words::answer(&self.path, message));
        ProgramEvent::Answer { number: self.number, answer }
    }

    /// Cuts a frame of a watch stream into one frame for each response, so that one watch can fall behind the others.
    /// That is impossible if a response continues in another frame, so such a frame is held back with all watches.
    fn watched(&mut self, payload: Bytes, frame: Frame) -> Vec<Cut> {
        let is_plain = self.answered.is_empty() && Head::read(&frame.bytes).is_some_and(|head| head.flags == 0);
        self.answered.extend_from_slice(&payload);
        let messages = Vec::from_iter(std::iter::from_fn(|| next_message(&mut self.answered)));
        let items: Vec<_> = messages.iter().map(|message| self.response(frame.stream, message)).collect();
        if is_plain && self.answered.is_empty() {
            return items.into_iter().map(|item| (item, None)).collect();
        }
        let events = items.into_iter().flat_map(|item| item.events).collect();
        vec![frame.into_item(Cargo::Events(self.watches.values().cloned().collect()), events)]
    }

    fn response(&mut self, stream: u32, message: &Bytes) -> Item {
        let mut events = vec![self.answer(message)];
        let response = plain(message).and_then(|message| WatchResponse::decode(message).ok());
        let id = response.as_ref().map_or(-1, |response| response.watch_id);
        let mut cargo = Cargo::Events(Vec::from_iter(self.watches.get(&id).cloned()));
        // A response for all watches, which reports their progress, must not overtake the events of any of them.
        let mut lane = if self.watches.contains_key(&id) { Lane::Watch(stream, id) } else { Lane::Stream(stream) };
        let WatchResponse { created, canceled, compact_revision, .. } = response.unwrap_or_default();
        if created && let Some(key) = self.requested_watches.pop_front() {
            self.watches.insert(id, key.clone());
            events.push(ProgramEvent::Watching { key });
            cargo = Cargo::Other;
            lane = Lane::Watch(stream, id);
        }
        if canceled && let Some(key) = self.watches.remove(&id) {
            events.push(ProgramEvent::WatchEnded { key, has_failed: created || compact_revision > 0 });
        }
        let head = Head { payload_bytes: message.len(), kind: DATA, flags: 0, stream };
        Item::new([&head.to_bytes(), &message[..]].concat().into(), lane, cargo, events)
    }
}
