//! Observes the connections of a program, so that a report can show its requests to the cluster and the responses.
//!
//! A connection may carry arbitrary bytes. Traffic that cannot be parsed is left out of the report, and is still passed
//! on unchanged.
use std::{
    collections::BTreeMap,
    io,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll},
};

use bytes::{Buf, Bytes, BytesMut};
use detcd_history::{NodeNumber, ProgramEvent, Text};
use detcd_node::{
    GRPC_CODES,
    net::http2::frames::{
        CONTINUATION, DATA, END_HEADERS, HEAD_BYTES, HEADERS, Head, PADDED, PRIORITY, Parser, RST_STREAM,
    },
};
use loona_hpack::Decoder;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{log::Log, words};

/// The size of the prefix of a gRPC message, which has a compression flag and the length.
const MESSAGE_HEAD_BYTES: usize = 5;
/// The maximum length of a call's recorded description, in characters. A longer description is truncated.
const TEXT_CHARS_MAX: usize = 300;

/// Records the calls of one machine.
#[derive(Clone)]
pub struct Calls {
    log: Log,
    program: Text,
    last: Arc<AtomicU64>,
}

impl Calls {
    pub fn new(log: Log, program: &str) -> Calls {
        Calls { log, program: program.into(), last: Arc::default() }
    }

    /// Observes a new connection to this member.
    pub fn observe<S>(&self, io: S, node: NodeNumber) -> Observed<S> {
        let received = Direction { parser: Parser::without_preface(), ..Direction::default() };
        let talk =
            Connection { calls: self.clone(), node, sent: Direction::default(), received, open: BTreeMap::new() };
        Observed { talk: Some(Box::new(talk)), ..self.observe_end(io, node.to_string()) }
    }

    /// Observes a connection, but records only that it breaks.
    pub fn observe_end<S>(&self, io: S, peer: String) -> Observed<S> {
        Observed { io, calls: self.clone(), peer: Some(peer), talk: None }
    }

    pub fn not_connected(&self, peer: String, error: &io::Error) {
        self.record(ProgramEvent::NotConnected { peer: peer.into(), why: error.kind().to_string().into() });
    }

    fn record(&self, what: ProgramEvent) {
        self.log.record(&self.program, what);
    }
}

pub(super) fn shorten(text: &str) -> Text {
    match text.char_indices().nth(TEXT_CHARS_MAX) {
        Some((end, _)) => format!("{}...", &text[..end]).into(),
        None => text.into(),
    }
}

/// A connection whose calls and whose end are recorded.
pub struct Observed<S> {
    io: S,
    calls: Calls,
    /// The name of the peer. `None` once the end of the connection has been recorded.
    peer: Option<String>,
    talk: Option<Box<Connection>>,
}

/// The traffic on a connection to a member.
struct Connection {
    calls: Calls,
    node: NodeNumber,
    sent: Direction,
    received: Direction,
    /// The calls that have not ended, by their streams. HTTP/1 has only stream 0.
    open: BTreeMap<u32, Call>,
}

#[derive(Default)]
struct Call {
    number: u64,
    path: String,
    asked: BytesMut,
    answered: BytesMut,
    is_answered: bool,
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

enum Frame {
    Headers(BTreeMap<Vec<u8>, Vec<u8>>),
    Data(Bytes),
    Reset,
}

impl Direction {
    /// Consumes more bytes, and returns `(stream id, frame)` for each frame that is now complete.
    fn read(&mut self, mut bytes: &[u8]) -> Vec<(u32, Frame)> {
        let mut frames = Vec::new();
        while let Some(piece) = self.parser.piece(bytes) {
            self.rest.extend_from_slice(&bytes[..piece.len]);
            bytes.advance(piece.len);
            if !piece.is_last {
                break;
            }
            let frame = self.rest.split().freeze();
            frames
                .extend(piece.head.and_then(|head| Some((head.stream, self.frame(head, frame.slice(HEAD_BYTES..))?))));
        }
        frames
    }

    fn frame(&mut self, head: Head, mut payload: Bytes) -> Option<Frame> {
        if matches!(head.kind, DATA | HEADERS) && head.flags & PADDED != 0 {
            let padding = payload.try_get_u8().ok()?;
            payload.truncate(payload.len().checked_sub(padding.into())?);
        }
        match head.kind {
            DATA => Some(Frame::Data(payload)),
            HEADERS | CONTINUATION => {
                let priority_bytes = if head.kind == HEADERS && head.flags & PRIORITY != 0 { 5 } else { 0 };
                self.block.extend(payload.get(priority_bytes..)?);
                let block = (head.flags & END_HEADERS != 0).then(|| std::mem::take(&mut self.block))?;
                Some(Frame::Headers(self.decoder.decode(&block).ok()?.into_iter().collect()))
            }
            RST_STREAM => Some(Frame::Reset),
            _ => None,
        }
    }
}

/// Removes the next complete gRPC message from `bytes`, and returns a description of that message.
fn next_message(bytes: &mut BytesMut, say: impl FnOnce(Bytes) -> String) -> Option<Text> {
    let [is_compressed, len @ ..] = *bytes.first_chunk::<MESSAGE_HEAD_BYTES>()?;
    let end = MESSAGE_HEAD_BYTES + u32::from_be_bytes(len) as usize;
    let message = (bytes.len() >= end).then(|| bytes.split_to(end).freeze().slice(MESSAGE_HEAD_BYTES..))?;
    Some(if is_compressed == 0 { shorten(&say(message)) } else { "a compressed message".into() })
}

/// The first line of an HTTP/1 request or response, if the bytes begin with one.
fn first_line(bytes: &[u8]) -> Option<&str> {
    let line = str::from_utf8(&bytes[..bytes.iter().position(|byte| *byte == b'\r')?]).ok()?;
    line.strip_suffix(" HTTP/1.1").or(line.strip_prefix("HTTP/1.1 "))
}

impl Connection {
    fn open_call(&mut self, stream: u32, path: String) -> u64 {
        let number = self.calls.last.fetch_add(1, Relaxed) + 1;
        self.open.insert(stream, Call { number, path, ..Call::default() });
        number
    }

    fn end_call(&mut self, stream: u32, why: &str) {
        if let Some(Call { number, .. }) = self.open.remove(&stream) {
            self.calls.record(ProgramEvent::CallFailed { number, why: shorten(why) });
        }
    }

    fn sends(&mut self, bytes: &[u8]) {
        let node = self.node;
        for (stream, frame) in self.sent.read(bytes) {
            match frame {
                Frame::Headers(headers) => {
                    if let Some(path) = headers.get(b":path".as_slice()) {
                        self.open_call(stream, String::from_utf8_lossy(path).into_owned());
                    }
                }
                Frame::Data(payload) => {
                    let Some(Call { number, path, asked, .. }) = self.open.get_mut(&stream) else { continue };
                    asked.extend_from_slice(&payload);
                    while let Some(request) = next_message(asked, |message| words::request(path, message)) {
                        self.calls.record(ProgramEvent::Call { number: *number, node, request });
                    }
                }
                // A reset is how a client ends a stream that has served its purpose.
                Frame::Reset if self.open.get(&stream).is_some_and(|call| call.is_answered) => {
                    drop(self.open.remove(&stream))
                }
                Frame::Reset => self.end_call(stream, "is given up"),
            }
        }
        if self.sent.parser.is_http2() == Some(false)
            && let Some(line) = first_line(bytes)
        {
            let number = self.open_call(0, String::new());
            self.calls.record(ProgramEvent::Call { number, node, request: shorten(line) });
        }
    }

    fn receives(&mut self, bytes: &[u8]) {
        if self.sent.parser.is_http2() == Some(false) {
            if let Some(line) = first_line(bytes)
                && let Some(Call { number, .. }) = self.open.remove(&0)
            {
                self.calls.record(ProgramEvent::Answer { number, answer: shorten(line) });
            }
            return;
        }
        for (stream, frame) in self.received.read(bytes) {
            match frame {
                Frame::Headers(headers) => {
                    let text = |name: &str| headers.get(name.as_bytes()).map(|text| String::from_utf8_lossy(text));
                    match text("grpc-status").and_then(|code| GRPC_CODES.get(code.parse::<usize>().ok()?)) {
                        None => {}
                        Some(&"OK") => drop(self.open.remove(&stream)),
                        Some(code) => {
                            let why = text("grpc-message").unwrap_or_default().replace("%20", " ");
                            self.end_call(stream, &format!("fails with {code}: {why}"));
                        }
                    }
                }
                Frame::Data(payload) => {
                    let Some(Call { number, path, answered, is_answered, .. }) = self.open.get_mut(&stream) else {
                        continue;
                    };
                    answered.extend_from_slice(&payload);
                    while let Some(answer) = next_message(answered, |message| words::answer(path, message)) {
                        *is_answered = true;
                        self.calls.record(ProgramEvent::Answer { number: *number, answer });
                    }
                }
                Frame::Reset => self.end_call(stream, "is ended by the member"),
            }
        }
    }
}

impl<S> Observed<S> {
    pub fn inner(&self) -> &S {
        &self.io
    }

    fn has_ended(&mut self, why: &str) {
        let Some(peer) = self.peer.take() else { return };
        self.calls.record(ProgramEvent::Disconnected { peer: peer.into(), why: why.into() });
        if let Some(talk) = &mut self.talk {
            for stream in talk.open.keys().copied().collect::<Vec<_>>() {
                let is_answered = talk.open[&stream].is_answered;
                talk.end_call(
                    stream,
                    if is_answered {
                        "ends with its connection"
                    } else {
                        "gets no answer, because its connection ended"
                    },
                );
            }
        }
    }

    pub(super) fn has_failed(&mut self, error: &io::Error) {
        self.has_ended(if error.kind() == io::ErrorKind::TimedOut { "has timed out" } else { "was reset" });
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Observed<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = into.filled().len();
        let result = Pin::new(&mut self.io).poll_read(cx, into);
        match (&result, &mut self.talk, &into.filled()[before..]) {
            (Poll::Ready(Err(error)), ..) => self.has_failed(error),
            // The peer has closed the connection. That is normal between two programs, and for HTTP/1 without an open
            // call, so it is recorded only in the other cases.
            (Poll::Ready(Ok(())), Some(talk), []) if into.remaining() > 0 => {
                let is_early = talk.sent.parser.is_http2() == Some(true) || !talk.open.is_empty();
                if is_early {
                    self.has_ended("was closed by the member");
                }
            }
            (_, Some(talk), bytes) => talk.receives(bytes),
            _ => {}
        }
        result
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Observed<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.io).poll_write(cx, bytes);
        match (&result, &mut self.talk) {
            (Poll::Ready(Err(error)), _) => self.has_failed(error),
            (Poll::Ready(Ok(count)), Some(talk)) => talk.sends(&bytes[..*count]),
            _ => {}
        }
        result
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    /// Stops recording the end of the connection, because after the program has shut down its side it is normal for the
    /// peer to close.
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.peer = None;
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}
