//! Converts the answers of a gRPC call to JSON.
use std::{future::Future, pin::pin, sync::Arc};

use bytes::{Buf, Bytes, BytesMut};
use futures::{
    Stream,
    future::{Either, select},
    stream,
};
use http::{HeaderMap, HeaderName, Method, header::AUTHORIZATION};
use http_body_util::BodyExt;
use prost_reflect::{MessageDescriptor, MethodDescriptor};
use tonic::{Code, Status, body::Body};

use super::{LONG_BYTES, UNSENT_JSON_BYTES_MAX, compute, error_line, requests::Requests};
use crate::{
    api::{
        Api,
        grpc::{call, unary::PREFIX_BYTES},
        json,
    },
    long_work::unsent::Room,
    runtime::host::Sleep,
};

/// The response messages of a gRPC call, converted to JSON.
pub struct Answers {
    api: Arc<Api>,
    body: Body,
    /// The bytes that were received and not returned yet.
    bytes: BytesMut,
    kind: MessageDescriptor,
    /// Whether each message becomes a line `{"result":…}`.
    is_stream: bool,
    deadline: Option<Sleep>,
}

/// A long JSON text, with the memory reserved for it.
struct LongText {
    text: Vec<u8>,
    _room: Room,
}

impl AsRef<[u8]> for LongText {
    fn as_ref(&self) -> &[u8] {
        &self.text
    }
}

impl Answers {
    pub async fn begin<B>(
        api: Arc<Api>,
        request: http::Request<B>,
        method: &MethodDescriptor,
    ) -> Result<Answers, Status>
    where
        B: http_body::Body<Data = Bytes> + Send + Unpin + 'static,
    {
        let (head, body) = request.into_parts();
        let mut request = http::Request::new(Requests::new(api.clone(), body, method).into_body());
        let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
        *request.uri_mut() = path.parse().expect("the names in `.proto` files can stand in a path");
        *request.method_mut() = Method::POST;
        *request.headers_mut() = metadata(&head.headers);
        let mut deadline = call::deadline(&head.headers).map(|time| api.host.clock.sleep(time));
        let response = before(&mut deadline, call::answer(api.clone(), request)).await?;
        match Status::from_header_map(response.headers()) {
            Some(status) if status.code() != Code::Ok => Err(status),
            _ => {
                let (kind, is_stream) = (method.output(), method.is_server_streaming());
                Ok(Answers { api, body: response.into_body(), bytes: BytesMut::new(), kind, is_stream, deadline })
            }
        }
    }

    /// Returns the next message as JSON, or `None` at the end of the call.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        let mut room = None;
        loop {
            let prefix = self.bytes.first_chunk::<PREFIX_BYTES>();
            if let Some(len) = prefix.map(|[_, len @ ..]| u32::from_be_bytes(*len) as usize) {
                if len > LONG_BYTES && room.is_none() {
                    room = Some(self.room(len).await?);
                    self.bytes.reserve(len);
                }
                if self.bytes.len() >= PREFIX_BYTES + len {
                    self.bytes.advance(PREFIX_BYTES);
                    let message = self.bytes.split_to(len).freeze();
                    let text = self.convert(message).await?;
                    return Ok(Some(match room {
                        None => text.into(),
                        Some(room) => Bytes::from_owner(LongText { text, _room: room }),
                    }));
                }
            }
            let Some(frame) = before(&mut self.deadline, self.body.frame()).await? else { return Ok(None) };
            match frame?.into_data() {
                Ok(data) => self.bytes.extend_from_slice(&data),
                Err(frame) => {
                    let status = frame.trailers_ref().and_then(Status::from_header_map);
                    return status.filter(|status| status.code() != Code::Ok).map_or(Ok(None), Err);
                }
            }
        }
    }

    /// Reserves memory for converting a message of this many bytes to JSON, and waits if none is free. Fails if the
    /// message is too long for JSON.
    async fn room(&mut self, bytes: usize) -> Result<Room, Status> {
        if bytes > UNSENT_JSON_BYTES_MAX {
            let text = format!("an answer of {bytes} bytes is too long for JSON; read with a limit, or use gRPC");
            return Err(Status::resource_exhausted(text));
        }
        before(&mut self.deadline, self.api.room(&self.api.unsent_json, bytes)).await?
    }

    async fn convert(&mut self, message: Bytes) -> Result<Vec<u8>, Status> {
        let (kind, is_stream) = (self.kind.clone(), self.is_stream);
        let text = compute(&self.api, message.len(), move || {
            let text = json::from_protobuf(kind, message)?;
            Ok(if is_stream { [br#"{"result":"#, &text[..], b"}\n"].concat() } else { text })
        });
        before(&mut self.deadline, text)
            .await??
            .map_err(|error: prost::DecodeError| Status::internal(error.to_string()))
    }

    /// Turns the remaining messages into a stream of JSON lines. If the call fails, the last line is the error.
    pub fn into_lines(self) -> impl Stream<Item = Bytes> + Send {
        stream::unfold(Some(self), |answers| async {
            let mut answers = answers?;
            match answers.next().await {
                Ok(line) => line.map(|line| (line, Some(answers))),
                Err(status) => Some((error_line(&status).into(), None)),
            }
        })
    }
}

/// Returns the gRPC metadata for these HTTP headers. As in etcd, the call gets the header `authorization`, and each
/// header `grpc-metadata-NAME` as `NAME`.
fn metadata(headers: &HeaderMap) -> HeaderMap {
    let mut metadata = HeaderMap::new();
    for (name, value) in headers {
        let name = match name.as_str().strip_prefix("grpc-metadata-") {
            Some(rest) => rest.parse().ok(),
            None => Some(name.clone()).filter(|name| *name == AUTHORIZATION),
        };
        if let Some(name) = name {
            metadata.append::<HeaderName>(name, value.clone());
        }
    }
    metadata
}

/// Awaits one step of a gRPC call. Fails if the call's deadline passes first.
async fn before<F: Future>(deadline: &mut Option<Sleep>, part: F) -> Result<F::Output, Status> {
    let Some(deadline) = deadline else { return Ok(part.await) };
    match select(pin!(part), deadline).await {
        Either::Left((result, _)) => Ok(result),
        Either::Right(..) => Err(Status::deadline_exceeded("context deadline exceeded")),
    }
}
