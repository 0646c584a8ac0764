//! Decompresses long or compressed requests and strips their useless fields before tonic sees them. tonic would do that
//! work on the thread that serves the connection.
//!
//! A few compressed kilobytes may hold millions of fields that are unknown or repeat an earlier one. Another thread
//! reads such a message, and tonic gets it without those fields.
use bytes::Bytes;
use futures::stream;
use http::Request;
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use prost::Message;
use tonic::{Status, body::Body};

use super::unary::{self, PREFIX_BYTES};
use crate::{
    long_work::budget::Budget,
    proto::{
        etcdserverpb::{
            LeaseKeepAliveRequest, WatchRequest, watch_create_request::FilterType, watch_request::RequestUnion,
        },
        v3electionpb::{CampaignRequest, LeaderRequest, ProclaimRequest, ResignRequest},
        v3lockpb::{LockRequest, UnlockRequest},
    },
};

/// A message is passed on unchanged if it has at most this many bytes, both before and after inflating. The limit is
/// low because a stream may bring a hundred messages at once.
const SHORT_BYTES: usize = 1 << 10;

type Shorten = fn(Bytes) -> Result<Vec<u8>, Status>;

/// Wraps the request's body so that unknown and redundant fields are stripped from its long messages. This applies only
/// to methods whose messages tonic decodes and may be long.
pub fn shortened(request: Request<Body>, bytes_max: usize, decoders: &Budget) -> Request<Body> {
    let shorten: Shorten = match request.uri().path() {
        "/etcdserverpb.Watch/Watch" => shorten_watch,
        "/etcdserverpb.Lease/LeaseKeepAlive" => shorten::<LeaseKeepAliveRequest>,
        "/v3lockpb.Lock/Lock" => shorten::<LockRequest>,
        "/v3lockpb.Lock/Unlock" => shorten::<UnlockRequest>,
        "/v3electionpb.Election/Campaign" => shorten::<CampaignRequest>,
        "/v3electionpb.Election/Proclaim" => shorten::<ProclaimRequest>,
        "/v3electionpb.Election/Leader" | "/v3electionpb.Election/Observe" => shorten::<LeaderRequest>,
        "/v3electionpb.Election/Resign" => shorten::<ResignRequest>,
        _ => return request,
    };
    let is_gzip = unary::is_gzip(request.headers());
    request.map(|body| {
        let messages =
            Messages { body: Some(body), rest: Bytes::new(), is_gzip, bytes_max, shorten, decoders: decoders.clone() };
        Body::new(StreamBody::new(stream::try_unfold(messages, async |mut messages| {
            Ok::<_, Status>(messages.next().await?.map(|message| (Frame::data(message), messages)))
        })))
    })
}

fn shorten<M: Message + Default>(message: Bytes) -> Result<Vec<u8>, Status> {
    Ok(unary::decode_here::<M>(message)?.encode_to_vec())
}

fn shorten_watch(message: Bytes) -> Result<Vec<u8>, Status> {
    let mut request: WatchRequest = unary::decode_here(message)?;
    if let Some(RequestUnion::CreateRequest(create)) = &mut request.request_union {
        let known = [FilterType::Noput, FilterType::Nodelete].map(i32::from);
        create.filters = known.into_iter().filter(|filter| create.filters.contains(filter)).collect();
    }
    Ok(request.encode_to_vec())
}

struct Messages {
    /// The request's body, or `None` once it has ended.
    body: Option<Body>,
    /// The bytes that were received and not passed on yet. They begin at the start of a message.
    rest: Bytes,
    is_gzip: bool,
    bytes_max: usize,
    shorten: Shorten,
    decoders: Budget,
}

impl Messages {
    /// Returns the next message with its prefix. An invalid prefix or a truncated message is passed on as it is, so
    /// that tonic reports the error.
    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        while let Some(body) = &mut self.body {
            if let Some([flag, len @ ..]) = self.rest.first_chunk::<PREFIX_BYTES>().copied() {
                let len = u32::from_be_bytes(len) as usize;
                if len > self.bytes_max || flag > u8::from(self.is_gzip) {
                    break;
                }
                if self.rest.len() >= PREFIX_BYTES + len {
                    return self.take(len, flag == 1).await.map(Some);
                }
            }
            match body.frame().await.transpose()? {
                Some(frame) => unary::append(&mut self.rest, frame.into_data().unwrap_or_default()),
                None => self.body = None,
            }
        }
        Ok(Some(std::mem::take(&mut self.rest)).filter(|rest| !rest.is_empty()))
    }

    async fn take(&mut self, len: usize, is_compressed: bool) -> Result<Bytes, Status> {
        let framed = self.rest.split_to(PREFIX_BYTES + len);
        if len <= SHORT_BYTES && (!is_compressed || unary::inflate(&framed[PREFIX_BYTES..], SHORT_BYTES).is_ok()) {
            return Ok(framed);
        }
        let Messages { bytes_max, shorten, .. } = *self;
        let message = framed.slice(PREFIX_BYTES..);
        Box::pin(self.decoders.run(move || {
            let message = shorten(if is_compressed { unary::inflate(&message, bytes_max)? } else { message })?;
            Ok([&unary::prefix(message.len())?[..], &message].concat().into())
        }))
        .await
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::{Compression, write::GzEncoder};
    use tonic::Code;

    use super::*;
    use crate::proto::etcdserverpb::WatchCreateRequest;

    const BYTES_MAX: usize = 20_000;

    fn framed(message: &[u8]) -> Vec<u8> {
        [&unary::prefix(message.len()).unwrap()[..], message].concat()
    }

    fn compressed(message: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
        encoder.write_all(message).unwrap();
        [&[1], &framed(&encoder.finish().unwrap())[1..]].concat()
    }

    fn create(filters: usize) -> Vec<u8> {
        let create = WatchCreateRequest { key: "k".into(), filters: vec![1; filters], ..Default::default() };
        WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }.encode_to_vec()
    }

    async fn passed_on(bytes: &[u8], frame_bytes: usize) -> Result<Vec<u8>, Code> {
        let frames = bytes.chunks(frame_bytes).map(|part| Ok::<_, Status>(Frame::data(Bytes::copy_from_slice(part))));
        let body = Body::new(StreamBody::new(stream::iter(Vec::from_iter(frames))));
        let request = Request::post("/etcdserverpb.Watch/Watch").header("grpc-encoding", "gzip").body(body).unwrap();
        let collected = shortened(request, BYTES_MAX, &Budget::new(1)).into_body().collect().await;
        collected.map(|body| body.to_bytes().into()).map_err(|status| status.code())
    }

    #[tokio::test]
    async fn messages_keep_their_order_and_lose_what_has_no_effect() {
        let unknown_field = [15 << 3, 0];
        let padded = [create(1), unknown_field.repeat(SHORT_BYTES)].concat();
        let sent = [framed(&padded), framed(&create(2)), compressed(&create(10_000)), framed(&create(0))];
        let expected = [1, 2, 1, 0].map(|filters| framed(&create(filters)));
        for frame_bytes in [1, 4, 7, 1_000, BYTES_MAX] {
            assert_eq!(passed_on(&sent.concat(), frame_bytes).await, Ok(expected.concat()));
        }
    }

    #[tokio::test]
    async fn a_wrong_message_is_an_error_here_or_is_left_to_tonic() {
        for left in [&[0, 0][..], &[0, 0, 0, 0, 9, 1], &[2, 0, 0, 0, 0], &[0, 255, 0, 0, 0]] {
            assert_eq!(passed_on(left, 1).await.as_deref(), Ok(left));
        }
        assert_eq!(passed_on(&compressed(&[255]), 9).await, Ok(compressed(&[255])));
        assert_eq!(passed_on(&compressed(&create(BYTES_MAX)), 9).await, Err(Code::ResourceExhausted));
        assert_eq!(passed_on(&compressed(&[255; 2 * SHORT_BYTES]), 9).await, Err(Code::Internal));
        assert_eq!(passed_on(&[1, 0, 0, 0, 1, 255], 9).await, Err(Code::Internal));
    }
}
