//! Serves the unary gRPC calls of the services KV and Auth without tonic's codec, which would encode a whole answer at
//! once on the thread that serves the connection.
use std::{
    io::Read,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::{Buf, Bytes, BytesMut};
use flate2::read::GzDecoder;
use http::{HeaderMap, HeaderValue, header::CONTENT_TYPE};
use http_body::{Body as _, Frame};
use http_body_util::BodyExt;
use tonic::{Request, Status, body::Body, metadata::MetadataMap};

use super::answer::{Answer, CHUNK_BYTES};
use crate::long_work::{
    background,
    budget::Budget,
    fair_queue::{FairQueue, Place},
    unsent::Room,
};

/// The size of the prefix of a gRPC message: a one-byte compression flag and a four-byte length.
pub const PREFIX_BYTES: usize = 5;
/// If a client leaves while its answer holds more memory than this, another thread frees the answer.
const DISCARDED_BYTES: usize = 64 << 10;

/// A compressed message with more bytes than this is inflated on another thread, because it may grow a thousandfold.
const INFLATED_BYTES_MAX: usize = 256;
/// A message with more bytes than this is decoded on another thread, because it may consist of very many fields of only
/// two bytes each.
pub const DECODED_BYTES_MAX: usize = 64 << 10;

/// Returns the gRPC prefix for a message of this length. Fails if gRPC does not allow such a long message.
pub fn prefix(len: usize) -> Result<[u8; PREFIX_BYTES], Status> {
    let len = u32::try_from(len).map_err(|_| {
        Status::resource_exhausted(format!(
            "an answer of {len} bytes is longer than gRPC allows; read with a limit, or watch with fragments"
        ))
    })?;
    let len = len.to_be_bytes();
    Ok([0, len[0], len[1], len[2], len[3]])
}

/// Returns whether compressed messages of this call are compressed with gzip, the only algorithm that this member
/// knows.
pub fn is_gzip(headers: &HeaderMap) -> bool {
    headers.get("grpc-encoding").is_some_and(|encoding| encoding == "gzip")
}

/// Receives the only message of a call. It may have up to `bytes_max` bytes.
pub async fn receive<M>(request: http::Request<Body>, bytes_max: usize, decoders: &Budget) -> Result<Request<M>, Status>
where
    M: prost::Message + Default + 'static,
{
    let (metadata, message) = receive_bytes(request, bytes_max, decoders).await?;
    let message = decode(message, decoders).await?;
    Ok(Request::from_parts(metadata, Default::default(), message))
}

/// Like [`receive`], but does not decode the message.
pub async fn receive_bytes(
    request: http::Request<Body>,
    bytes_max: usize,
    decoders: &Budget,
) -> Result<(MetadataMap, Bytes), Status> {
    let (head, mut body) = request.into_parts();
    let mut received = Received { bytes: Bytes::new(), bytes_max, is_gzip: is_gzip(&head.headers) };
    // Most clients end their side of the stream in the frame that has the message.
    while !body.is_end_stream() {
        let Some(frame) = body.frame().await else { break };
        if let Ok(data) = frame?.into_data() {
            received.push(data)?;
        }
    }
    let may_be_long = received.is_gzip && received.bytes.len() > INFLATED_BYTES_MAX;
    let message = if may_be_long { Box::pin(decoders.run(|| received.message())).await } else { received.message() };
    Ok((MetadataMap::from_headers(head.headers), message?))
}

/// The bytes of a request so far.
struct Received {
    bytes: Bytes,
    bytes_max: usize,
    /// Whether compressed messages are compressed with gzip.
    is_gzip: bool,
}

impl Received {
    fn push(&mut self, data: Bytes) -> Result<(), Status> {
        append(&mut self.bytes, data);
        let Some(len) = self.message_len() else { return Ok(()) };
        if self.bytes[0] != 0 && !self.is_gzip {
            return Err(Status::unimplemented("grpc: messages may be compressed only with gzip"));
        }
        if len > self.bytes_max {
            let text = format!("grpc: received message larger than max ({len} vs. {})", self.bytes_max);
            return Err(Status::resource_exhausted(text));
        }
        if self.bytes.len() > PREFIX_BYTES + len {
            return Err(Status::internal("the client sent more than one message, but the call takes one"));
        }
        Ok(())
    }

    /// Returns the length of the message, if enough was received to know it.
    fn message_len(&self) -> Option<usize> {
        let [_, len @ ..] = *self.bytes.first_chunk::<PREFIX_BYTES>()?;
        Some(u32::from_be_bytes(len) as usize)
    }

    fn message(mut self) -> Result<Bytes, Status> {
        if self.message_len().is_none_or(|len| self.bytes.len() < PREFIX_BYTES + len) {
            return Err(Status::internal("the request ended before its message"));
        }
        let is_compressed = self.bytes[0] != 0;
        self.bytes.advance(PREFIX_BYTES);
        if is_compressed { inflate(&self.bytes, self.bytes_max) } else { Ok(self.bytes) }
    }
}

/// Appends a frame. The first frame is kept without a copy, because it usually holds the whole message.
pub fn append(received: &mut Bytes, frame: Bytes) {
    *received = if received.is_empty() {
        frame
    } else {
        let mut bytes = BytesMut::from(std::mem::take(received));
        bytes.extend_from_slice(&frame);
        bytes.freeze()
    };
}

pub fn inflate(compressed: &[u8], bytes_max: usize) -> Result<Bytes, Status> {
    let mut message = Vec::new();
    let read = GzDecoder::new(compressed).take(bytes_max as u64 + 1).read_to_end(&mut message);
    read.map_err(|error| Status::internal(format!("grpc: failed to decompress the message: {error}")))?;
    if message.len() > bytes_max {
        let text = format!("grpc: received message after decompression larger than max {bytes_max}");
        return Err(Status::resource_exhausted(text));
    }
    Ok(message.into())
}

pub async fn decode<M: prost::Message + Default + 'static>(message: Bytes, decoders: &Budget) -> Result<M, Status> {
    if message.len() <= DECODED_BYTES_MAX {
        return decode_here(message);
    }
    Box::pin(decoders.run(|| decode_here(message))).await
}

pub fn decode_here<M: prost::Message + Default>(message: Bytes) -> Result<M, Status> {
    M::decode(message).map_err(|error| Status::internal(error.to_string()))
}

/// Builds a successful response, which sends the message and then the status.
pub fn respond(Sending { prefix, answer, long }: Sending) -> http::Response<Body> {
    response(Body::new(ResponseBody { prefix, answer, long, has_ended: false }))
}

/// Builds a gRPC response with this body. The body must carry the call's status in its trailers.
pub fn response(body: Body) -> http::Response<Body> {
    let mut response = http::Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}

/// An answer that is ready to be sent, and the gRPC prefix of its message.
pub struct Sending {
    /// The prefix, or `None` if the answer is a stream of messages.
    pub prefix: Option<[u8; PREFIX_BYTES]>,
    pub answer: Answer,
    /// The extra state of a long answer. `None` for a short one.
    pub long: Option<Long>,
}

/// The extra state that is needed to send a long answer.
pub struct Long {
    pub room: Arc<Room>,
    pub fair_queue: FairQueue,
    pub place: Place,
}

struct ResponseBody {
    /// The gRPC prefix, until it has been sent.
    prefix: Option<[u8; PREFIX_BYTES]>,
    answer: Answer,
    long: Option<Long>,
    has_ended: bool,
}

impl http_body::Body for ResponseBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = &mut *self;
        if this.has_ended {
            return Poll::Ready(None);
        }
        if let Some(Long { fair_queue, place, .. }) = &mut this.long
            && this.answer.len() > CHUNK_BYTES
        {
            ready!(fair_queue.poll(place, CHUNK_BYTES, cx));
        }
        let prefix = this.prefix.take();
        let frame = match this.answer.next_chunk(prefix.as_ref().map_or(&[], |prefix| &prefix[..])) {
            Some(chunk) => Frame::data(match &this.long {
                Some(long) => long.room.chunk(chunk),
                None => chunk.into(),
            }),
            None => {
                this.has_ended = true;
                let mut trailers = HeaderMap::with_capacity(1);
                trailers.insert("grpc-status", HeaderValue::from_static("0"));
                Frame::trailers(trailers)
            }
        };
        Poll::Ready(Some(Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        self.has_ended
    }
}

impl Drop for ResponseBody {
    fn drop(&mut self) {
        // If the client has disconnected, most of a large answer may still be here. Free it on another thread.
        if self.long.is_some() && self.answer.memory() > DISCARDED_BYTES {
            background::discard(std::mem::take(&mut self.answer));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::{Compression, write::GzEncoder};
    use futures::stream;
    use http_body_util::StreamBody;
    use prost::Message;
    use tonic::Code;

    use super::*;
    use crate::proto::etcdserverpb::PutRequest;

    async fn received(frames: Vec<Vec<u8>>) -> Result<PutRequest, (Code, String)> {
        let frames = frames.into_iter().map(|frame| Ok::<_, Status>(Frame::data(Bytes::from(frame))));
        let request = http::Request::new(Body::new(StreamBody::new(stream::iter(frames))));
        let received = receive::<PutRequest>(request, 1 << 20, &Budget::new(1)).await;
        received.map(Request::into_inner).map_err(|status| (status.code(), status.message().to_owned()))
    }

    #[test]
    fn a_message_that_is_too_long_is_an_error() {
        assert_eq!(prefix(258).unwrap(), [0, 0, 0, 1, 2]);
        assert_eq!(prefix(u32::MAX as usize + 1).unwrap_err().code(), Code::ResourceExhausted);
    }

    #[tokio::test]
    async fn a_request_may_come_in_any_number_of_frames() {
        let put = PutRequest { key: "k".into(), value: vec![7; 300].into(), ..Default::default() };
        let message = put.encode_to_vec();
        let framed = [&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat();
        for size in [1, 4, 5, 100, 1_000] {
            let frames = framed.chunks(size).map(<[u8]>::to_vec).collect();
            assert_eq!(received(frames).await, Ok(put.clone()));
        }
        let code = async |frames| received(frames).await.unwrap_err().0;
        assert_eq!(code(vec![framed[..20].to_vec()]).await, Code::Internal);
        assert_eq!(code(vec![]).await, Code::Internal);
        assert_eq!(code(vec![framed.clone(), framed.clone()]).await, Code::Internal);
        assert_eq!(code(vec![[&[1], &framed[1..]].concat()]).await, Code::Unimplemented);
        assert_eq!(code(vec![vec![0, 255, 0, 0, 0]]).await, Code::ResourceExhausted);
    }

    #[test]
    fn a_request_may_be_compressed() {
        let received = |message: &[u8], bytes_max| {
            let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
            encoder.write_all(message).unwrap();
            let compressed = encoder.finish().unwrap();
            let framed = [&[1][..], &(compressed.len() as u32).to_be_bytes(), &compressed].concat();
            let mut received = Received { bytes: Bytes::new(), bytes_max, is_gzip: true };
            received.push(framed.into())?;
            received.message()
        };
        let message = [7; 5_000];
        assert_eq!(received(&message, 5_000).unwrap(), message[..]);
        // A short compressed message must not be inflated beyond the size limit.
        assert_eq!(received(&message, 4_999).unwrap_err().code(), Code::ResourceExhausted);
    }
}
