//! The gateway over a WebSocket: each message of the client is a request, and each line of the answer is a message.
//!
//! The WebSocket library is used only for reading. As in etcd, a message of any length is sent as one frame, and the
//! library would have to copy the whole message to write it.
use std::{convert::Infallible, io, pin::pin, sync::Arc};

use bytes::Bytes;
use futures::{
    FutureExt, SinkExt, Stream, StreamExt,
    channel::mpsc,
    future::{Either, pending, select},
};
use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, Version,
    header::{
        AUTHORIZATION, CONNECTION, COOKIE, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL,
        SEC_WEBSOCKET_VERSION, UPGRADE,
    },
};
use http_body::Frame;
use http_body_util::StreamBody;
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use prost_reflect::MethodDescriptor;
use serde_json::json;
use tokio::{
    io::{AsyncWriteExt, WriteHalf, join, sink, split},
    sync::broadcast::{self, error::RecvError},
};
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{
        Message, Result,
        handshake::derive_accept_key,
        protocol::{
            Role, WebSocketConfig,
            frame::{
                FrameHeader,
                coding::{Control, Data, OpCode},
            },
        },
    },
};
use tonic::{Status, body::Body};

use super::{LONG_BYTES, answers::Answers, error, method_at};
use crate::{
    api::{Api, web::pages},
    long_work::unsent::Unsent,
};

/// The read buffer is small, because requests are short and a member may have thousands of these connections.
const READ_BUFFER_BYTES: usize = 4 << 10;
/// The most pings that may wait for their pongs. Beyond that, the oldest pings get no pong (RFC 6455, 5.5.3).
const PINGS_MAX: usize = 16;

/// Holds an accepted WebSocket until hyper has sent the response to the upgrade request.
#[derive(Default)]
pub struct Accepted(Mutex<Option<WebSocket>>);

impl Accepted {
    pub fn take(&self) -> Option<WebSocket> {
        self.0.lock().take()
    }
}

pub struct WebSocket {
    upgrade: OnUpgrade,
    /// The gRPC method to call, or `None` if the path is unknown. As in etcd, the client then gets the error as a
    /// WebSocket message.
    method: Option<MethodDescriptor>,
    headers: HeaderMap,
}

pub fn is_asked_for<B>(request: &Request<B>) -> bool {
    let has = |name: HeaderName, word: &str| {
        let lists = request.headers().get_all(name).iter().filter_map(|value| value.to_str().ok());
        lists.flat_map(|list| list.split(',')).any(|own| own.trim().eq_ignore_ascii_case(word))
    };
    request.version() == Version::HTTP_11 && has(UPGRADE, "websocket") && has(CONNECTION, "upgrade")
}

/// Answers the handshake as gorilla's `Upgrader.Upgrade` does.
pub fn accept<B>(api: &Api, mut request: Request<B>) -> Response<Body> {
    if request.method() != Method::GET {
        return refuse(StatusCode::METHOD_NOT_ALLOWED);
    }
    let method = method_at(request.uri().path());
    let upgrade = hyper::upgrade::on(&mut request);
    let mut headers = request.into_parts().0.headers;
    let is_known = headers.get(SEC_WEBSOCKET_VERSION).is_some_and(|version| version == "13");
    let Some(key) = headers.get(SEC_WEBSOCKET_KEY).filter(|_| is_known) else { return refuse(StatusCode::BAD_REQUEST) };
    let mut response = Response::builder()
        .status(StatusCode::SWITCHING_PROTOCOLS)
        .header(UPGRADE, "websocket")
        .header(CONNECTION, "Upgrade")
        .header(SEC_WEBSOCKET_ACCEPT, derive_accept_key(key.as_bytes()));
    if headers.get(SEC_WEBSOCKET_PROTOCOL).is_some_and(|protocols| protocols.as_bytes().starts_with(b"Bearer")) {
        response = response.header(SEC_WEBSOCKET_PROTOCOL, "Bearer");
    }
    if let Some(token) = cookie(&headers).or_else(|| bearer(&headers)) {
        headers.insert(AUTHORIZATION, token);
    } else if headers.contains_key(SEC_WEBSOCKET_PROTOCOL) {
        // As in wsproxy's `transformSubProtocolHeader`, a subprotocol header without a `Bearer` token counts as an
        // empty token.
        headers.entry(AUTHORIZATION).or_insert(HeaderValue::from_static(""));
    }
    *api.websocket.0.lock() = Some(WebSocket { upgrade, method, headers });
    response.body(Body::empty()).expect("our own headers are valid")
}

fn refuse(status: StatusCode) -> Response<Body> {
    let mut response = pages::plain(status, format!("{}\n", status.canonical_reason().unwrap_or_default()));
    response.headers_mut().insert(SEC_WEBSOCKET_VERSION, HeaderValue::from_static("13"));
    response
}

/// Reads a token from the list of subprotocols, `Bearer, TOKEN`. A script in a browser cannot set headers on a
/// WebSocket, so it passes its token this way or in a cookie.
fn bearer(headers: &HeaderMap) -> Option<HeaderValue> {
    headers.get(SEC_WEBSOCKET_PROTOCOL)?.to_str().ok()?.split_once("Bearer,")?.1.trim().parse().ok()
}

/// Returns the first cookie `token`, as Go's `readCookies` reads it. Other cookies may have any bytes.
fn cookie(headers: &HeaderMap) -> Option<HeaderValue> {
    let mut cookies = headers.get_all(COOKIE).iter().flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    cookies.find_map(|cookie| {
        let (name, value) = str::from_utf8(cookie).ok()?.trim().split_once('=')?;
        let value = value.strip_prefix('"').and_then(|value| value.strip_suffix('"')).unwrap_or(value);
        (name.trim() == "token").then(|| value.parse().ok())?
    })
}

impl WebSocket {
    /// Serves the WebSocket until the call ends or the client closes its side.
    pub async fn serve(self, api: Arc<Api>) {
        let WebSocket { upgrade, method, headers } = self;
        let Ok(io) = upgrade.await else { return };
        let (reader, writer) = split(TokioIo::new(io));
        let writer = Writer { io: writer.into(), unsent: api.unsent.clone() };
        // As in an HTTP body, the JSON may be twice as long as the message.
        let bytes_max = Some(2 * api.message_bytes_max);
        let config = WebSocketConfig::default().read_buffer_size(READ_BUFFER_BYTES);
        let config = config.max_message_size(bytes_max).max_frame_size(bytes_max);
        let source = WebSocketStream::from_raw_socket(join(reader, sink()), Role::Server, Some(config)).await;
        let (sender, requests) = mpsc::channel(0);
        let (pings, unanswered) = broadcast::channel(PINGS_MAX);
        let receiving = async {
            if let Some(code) = receive(&api, source, sender, pings).await {
                writer.close(code).await;
            }
        };
        let answering = async {
            if let Err(status) = answer(&api, method.as_ref(), headers, requests, &writer).await {
                let is_stream = method.as_ref().is_some_and(MethodDescriptor::is_server_streaming);
                let text = if is_stream { json!({ "error": error(&status) }) } else { error(&status) };
                // The client may be gone.
                let _ = writer.send(OpCode::Data(Data::Text), text.to_string().into()).await;
            }
            writer.close(Bytes::new()).await;
        };
        select(pin!(receiving), select(pin!(answering), pin!(writer.answer_pings(unanswered)))).await;
    }
}

/// Reads the client's messages, and forwards them to `requests` and `pings`. Returns the encoded close code if the
/// client sends a close frame, and `None` otherwise. If the member begins to shut down before the first request has
/// arrived, it returns `None` at once.
async fn receive(
    api: &Api,
    source: impl Stream<Item = Result<Message>>,
    mut requests: mpsc::Sender<Bytes>,
    pings: broadcast::Sender<Bytes>,
) -> Option<Bytes> {
    let mut source = pin!(source);
    let mut stops = api.shutdown.as_ref().map_or_else(|| pending().boxed(), |shutdown| shutdown.sent().boxed());
    while let Either::Left((Some(Ok(message)), _)) = select(source.next(), &mut stops).await {
        match message {
            Message::Text(_) | Message::Binary(_) => {
                stops = pending().boxed();
                let _ = requests.send(message.into_data()).await; // The call may not take any more requests.
            }
            Message::Ping(ping) => drop(pings.send(ping)),
            Message::Close(None) => return Some(Bytes::new()),
            Message::Close(Some(close)) => return Some(Bytes::copy_from_slice(&u16::from(close.code).to_be_bytes())),
            Message::Pong(_) | Message::Frame(_) => {}
        }
    }
    None
}

/// Calls the method, and sends its answers.
async fn answer(
    api: &Arc<Api>,
    method: Option<&MethodDescriptor>,
    headers: HeaderMap,
    requests: mpsc::Receiver<Bytes>,
    writer: &Writer,
) -> Result<(), Status> {
    let method = method.ok_or_else(|| Status::not_found("Not Found"))?;
    let requests = requests.take(if method.is_client_streaming() { usize::MAX } else { 1 });
    let mut request = Request::new(StreamBody::new(requests.map(|text| Ok::<_, Infallible>(Frame::data(text)))));
    *request.headers_mut() = headers;
    let mut answers = Answers::begin(api.clone(), request, method).await?;
    while let Some(text) = answers.next().await? {
        let sent = writer.send(OpCode::Data(Data::Text), text.slice(..text.trim_ascii_end().len())).await;
        sent.map_err(|_| Status::cancelled("the client left"))?;
    }
    Ok(())
}

/// Writes whole frames, one after the other.
struct Writer {
    io: tokio::sync::Mutex<WriteHalf<TokioIo<Upgraded>>>,
    unsent: Unsent,
}

impl Writer {
    async fn send(&self, opcode: OpCode, payload: Bytes) -> io::Result<()> {
        self.write(&mut *self.io.lock().await, opcode, payload).await
    }

    /// Writes one frame. A long payload is written in parts, so that a slow client can be distinguished from a client
    /// that reads nothing.
    async fn write(&self, io: &mut WriteHalf<TokioIo<Upgraded>>, opcode: OpCode, mut payload: Bytes) -> io::Result<()> {
        let mut head = Vec::new();
        let header = FrameHeader { opcode, is_final: true, ..FrameHeader::default() };
        header.format(payload.len() as u64, &mut head).map_err(io::Error::other)?;
        // Wrap each part with `unsent.part`, so that it counts as unsent until it has been written to the socket.
        io.write_all(&self.unsent.part(head.into())).await?;
        while !payload.is_empty() {
            io.write_all(&self.unsent.part(payload.split_to(payload.len().min(LONG_BYTES)))).await?;
        }
        Ok(())
    }

    /// Answers each ping with a pong. It never returns, not even when a write fails, because the code that reads from
    /// the client notices the end of the connection.
    async fn answer_pings(&self, mut pings: broadcast::Receiver<Bytes>) {
        loop {
            match pings.recv().await {
                Ok(ping) => drop(self.send(OpCode::Control(Control::Pong), ping).await),
                Err(RecvError::Lagged(_)) => {}
                Err(RecvError::Closed) => return pending().await,
            }
        }
    }

    /// Sends the close frame, and waits until everything has been written to the socket.
    async fn close(&self, code: Bytes) {
        let mut io = self.io.lock().await;
        let _unsent = self.unsent.part(Bytes::new());
        if self.write(&mut io, OpCode::Control(Control::Close), code).await.is_ok() {
            let _ = io.shutdown().await; // The client may be gone.
        }
    }
}
