//! Converts the JSON body of an HTTP request to the messages of a gRPC call.
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures::stream;
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use prost_reflect::{MessageDescriptor, MethodDescriptor};
use tonic::{Status, body::Body};

use super::LONG_BYTES;
use crate::api::{
    Api,
    grpc::unary::{PREFIX_BYTES, prefix},
    json,
    json::ObjectEnd,
};

/// Limits how many bytes of a request's JSON are converted on the connection's thread without a break. The object that
/// crosses the limit is converted on another thread, so that the connection's thread can serve other clients meanwhile.
const CONVERTED_BYTES_MAX: usize = 8 << 10;

/// The JSON objects in the body of a request, as messages of a gRPC call.
pub struct Requests<B> {
    api: Arc<Api>,
    body: B,
    has_ended: bool,
    /// The text that was received and not yet converted to a message.
    text: BytesMut,
    /// The scanner that finds the end of the first JSON object in `text`.
    end: ObjectEnd,
    kind: MessageDescriptor,
    /// Whether the call takes a stream of messages. If not, it takes exactly one message, and an empty body stands for
    /// an empty message.
    is_stream: bool,
    /// The bytes of JSON that were converted since a decoder thread last converted an object: see
    /// [`CONVERTED_BYTES_MAX`].
    converted: usize,
}

impl<B: http_body::Body<Data = Bytes> + Unpin> Requests<B> {
    pub fn new(api: Arc<Api>, body: B, method: &MethodDescriptor) -> Requests<B> {
        let (has_ended, text, end) = Default::default();
        Requests {
            api,
            body,
            has_ended,
            text,
            end,
            kind: method.input(),
            is_stream: method.is_client_streaming(),
            converted: 0,
        }
    }

    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            if self.is_stream
                && let Some(length) = self.end.find(&self.text)
            {
                let object = self.text.split_to(length).freeze();
                return self.convert(object).await.map(Some);
            }
            if self.has_ended {
                let rest = std::mem::take(&mut self.text).freeze();
                return match rest.trim_ascii().is_empty() {
                    true => Ok(None),
                    false => self.convert(rest).await.map(Some),
                };
            }
            match self.body.frame().await {
                None => self.has_ended = true,
                Some(Err(_)) => return Err(Status::cancelled("the client left")),
                Some(Ok(frame)) => self.text.extend_from_slice(&frame.into_data().unwrap_or_default()),
            }
            // Allow the JSON to be twice as long as the largest message, because base64 adds a third and there may be
            // whitespace.
            if self.text.len() / 2 > self.api.message_bytes_max {
                return Err(Status::resource_exhausted("http: request body too large"));
            }
        }
    }

    async fn convert(&mut self, text: Bytes) -> Result<Bytes, Status> {
        let (kind, len) = (self.kind.clone(), text.len());
        let convert = move || json::to_protobuf(kind, &text);
        self.converted += len;
        let message = if len > LONG_BYTES {
            self.api.long_requests.run(convert).await
        } else if self.converted > CONVERTED_BYTES_MAX {
            self.converted = 0;
            self.api.decoders.run(convert).await
        } else {
            convert()
        };
        let message = message.map_err(Status::invalid_argument)?;
        Ok([&prefix(message.len())?[..], &message].concat().into())
    }

    /// Turns the JSON objects into the body of a gRPC request.
    pub fn into_body(self) -> Body
    where
        B: Send + 'static,
    {
        let is_stream = self.is_stream;
        let messages = stream::try_unfold((self, false), move |(mut requests, has_begun)| async move {
            if has_begun && !is_stream {
                return Ok(None);
            }
            let message = match requests.next().await? {
                None if !is_stream => Bytes::from_static(&[0; PREFIX_BYTES]),
                None => return Ok(None),
                Some(message) => message,
            };
            Ok::<_, Status>(Some((Frame::data(message), (requests, true))))
        });
        Body::new(StreamBody::new(messages))
    }
}
