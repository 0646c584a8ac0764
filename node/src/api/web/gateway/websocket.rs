//! The gateway over a WebSocket: each message of the client is a request, and each line of the answer is a message.
use std::{convert::Infallible, pin::pin, sync::Arc};

use bytes::Bytes;
use futures::{
    FutureExt, Sink, SinkExt, Stream, StreamExt,
    channel::mpsc,
    future::{Either, pending, select},
};
use http::{
    HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode, Version,
    header::{
        AUTHORIZATION, CONNECTION, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL,
        SEC_WEBSOCKET_VERSION, UPGRADE,
    },
};
use http_body::Frame;
use http_body_util::StreamBody;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use prost_reflect::MethodDescriptor;
use serde_json::json;
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{
        Message, Result,
        handshake::derive_accept_key,
        protocol::{
            Role, WebSocketConfig,
            frame::{
                self,
                coding::{Data, OpCode},
            },
        },
    },
};
use tonic::{Status, body::Body};

use super::{LONG_BYTES, answers::Answers, error, failed, method_at};
use crate::api::Api;

/// The read buffer is small, because requests are short and a member may have thousands of these connections.
const READ_BUFFER_BYTES: usize = 4 << 10;
/// The write buffer has room for one frame. The limit also bounds the pongs for a client that pings but never reads.
const WRITE_BUFFER_BYTES_MAX: usize = 2 * LONG_BYTES;

/// Keeps the WebSocket of a connection until hyper has sent the answer to its handshake.
#[derive(Default)]
pub struct Accepted(Mutex<Option<WebSocket>>);

impl Accepted {
    pub fn take(&self) -> Option<WebSocket> {
        self.0.lock().take()
    }
}

pub struct WebSocket {
    upgrade: OnUpgrade,
    method: MethodDescriptor,
    headers: HeaderMap,
}

pub fn is_asked_for<B>(request: &Request<B>) -> bool {
    let has = |name: HeaderName, word: &str| {
        let lists = request.headers().get_all(name).iter().filter_map(|value| value.to_str().ok());
        lists.flat_map(|list| list.split(',')).any(|own| own.trim().eq_ignore_ascii_case(word))
    };
    request.version() == Version::HTTP_11 && has(UPGRADE, "websocket") && has(CONNECTION, "upgrade")
}

/// Answers the handshake.
pub fn accept<B>(api: &Api, mut request: Request<B>) -> Response<Body> {
    let Some(method) = method_at(request.uri().path()) else { return failed(&Status::not_found("Not Found"), false) };
    let upgrade = hyper::upgrade::on(&mut request);
    let mut headers = request.into_parts().0.headers;
    let is_known = headers.get(SEC_WEBSOCKET_VERSION).is_some_and(|version| version == "13");
    let Some(key) = headers.get(SEC_WEBSOCKET_KEY).filter(|_| is_known) else {
        return failed(&Status::invalid_argument("a WebSocket needs Sec-WebSocket-Key and the version 13"), false);
    };
    let mut response = Response::builder()
        .status(StatusCode::SWITCHING_PROTOCOLS)
        .header(CONNECTION, "Upgrade")
        .header(UPGRADE, "websocket")
        .header(SEC_WEBSOCKET_ACCEPT, derive_accept_key(key.as_bytes()));
    if let Some(token) = bearer(&headers) {
        response = response.header(SEC_WEBSOCKET_PROTOCOL, "Bearer");
        headers.insert(AUTHORIZATION, token);
    }
    *api.websocket.0.lock() = Some(WebSocket { upgrade, method, headers });
    response.body(Body::empty()).expect("our own headers are valid")
}

/// The token in the header `Sec-WebSocket-Protocol`. A script in a browser cannot set headers, so it names two
/// protocols instead: `Bearer` and its token.
fn bearer(headers: &HeaderMap) -> Option<HeaderValue> {
    headers.get(SEC_WEBSOCKET_PROTOCOL)?.to_str().ok()?.strip_prefix("Bearer,")?.trim().parse().ok()
}

impl WebSocket {
    /// Serves the WebSocket until the call ends or the client closes its side.
    pub async fn serve(self, api: Arc<Api>) {
        let WebSocket { upgrade, method, headers } = self;
        let Ok(io) = upgrade.await else { return };
        // As in an HTTP body, the JSON may be twice as long as the message.
        let bytes_max = Some(2 * api.message_bytes_max);
        let config = WebSocketConfig::default().read_buffer_size(READ_BUFFER_BYTES);
        let config = config.max_message_size(bytes_max).max_frame_size(bytes_max);
        let config = config.write_buffer_size(0).max_write_buffer_size(WRITE_BUFFER_BYTES_MAX);
        let (sink, source) =
            WebSocketStream::from_raw_socket(TokioIo::new(io), Role::Server, Some(config)).await.split();
        let (sender, requests) = mpsc::channel(0);
        let requests = requests.take(if method.is_client_streaming() { usize::MAX } else { 1 });
        let mut request = Request::new(StreamBody::new(requests.map(|text| Ok::<_, Infallible>(Frame::data(text)))));
        *request.headers_mut() = headers;
        let answering = async {
            let mut sink = pin!(sink);
            if let Err(status) =
                send_answers(&api, Answers::begin(api.clone(), request, &method).await, &mut sink).await
            {
                let text =
                    if method.is_server_streaming() { json!({ "error": error(&status) }) } else { error(&status) };
                let _ = send(&api, text.to_string().into(), &mut sink).await; // The client may be gone.
            }
            let _ = sink.close().await;
        };
        select(pin!(receive(&api, source, sender)), pin!(answering)).await;
    }
}

/// Passes on the client's messages as requests, while the library answers pings. A member that is stopping does not
/// wait for the first request.
async fn receive(api: &Api, source: impl Stream<Item = Result<Message>>, mut requests: mpsc::Sender<Bytes>) {
    let mut source = pin!(source);
    let mut stops = api.shutdown.as_ref().map_or_else(|| pending().boxed(), |shutdown| shutdown.sent().boxed());
    while let Either::Left((Some(Ok(message)), _)) = select(source.next(), &mut stops).await {
        if message.is_text() || message.is_binary() {
            stops = pending().boxed();
            let _ = requests.send(message.into_data()).await; // The call may not take any more requests.
        }
    }
}

async fn send_answers(
    api: &Api,
    answers: Result<Answers, Status>,
    sink: &mut (impl Sink<Message> + Unpin),
) -> Result<(), Status> {
    let mut answers = answers?;
    while let Some(text) = answers.next().await? {
        send(api, text.slice(..text.trim_ascii_end().len()), sink).await?;
    }
    Ok(())
}

/// Sends a long text in several frames, so that a slow client can be told from one that reads nothing.
async fn send(api: &Api, mut text: Bytes, sink: &mut (impl Sink<Message> + Unpin)) -> Result<(), Status> {
    let mut kind = Data::Text;
    while !text.is_empty() {
        // The part counts as unsent until it has been written to the socket.
        let part = api.unsent.part(text.split_to(text.len().min(LONG_BYTES)));
        let frame = frame::Frame::message(part.clone(), OpCode::Data(kind), text.is_empty());
        sink.send(Message::Frame(frame)).await.map_err(|_| Status::cancelled("the client left"))?;
        kind = Data::Continue;
    }
    Ok(())
}
