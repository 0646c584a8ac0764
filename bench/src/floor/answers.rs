//! Builds the responses of the floor, the minimal baseline server. Responses to reads are encoded once and cached.
use std::{
    collections::BTreeMap,
    convert::Infallible,
    future::ready,
    sync::{Arc, Mutex},
};

use bytes::{Buf, Bytes};
use detcd_node::proto::{
    etcdserverpb::{
        LeaseKeepAliveResponse, PutResponse, RangeRequest, RangeResponse, ResponseHeader, ResponseOp, TxnResponse,
        response_op::Response as OpResponse,
    },
    mvccpb::KeyValue,
};
use futures::{Stream, StreamExt, stream};
use http::{HeaderMap, HeaderValue, Request, Response, header::CONTENT_TYPE};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use prost::Message;
use tonic::{Status, body::Body};

use super::{quorum::Quorum, watchers::framed};
use crate::workload::value_bytes_of;

pub struct Answers {
    quorum: Quorum,
    value_bytes: usize,
    /// A cache of encoded range responses, keyed by `(number of keys, value size)`.
    pages: Mutex<BTreeMap<(usize, usize), Bytes>>,
}

impl Answers {
    pub fn new(quorum: Quorum, value_bytes: usize) -> Answers {
        Answers { quorum, value_bytes, pages: Mutex::default() }
    }

    pub async fn answer(self: Arc<Self>, request: Request<Incoming>) -> Response<Body> {
        let (head, body) = request.into_parts();
        match head.uri.path() {
            "/etcdserverpb.Watch/Watch" => respond(self.quorum.watchers().add().map(move |message| {
                let _ = &body; // Capture the request body, so that it is not dropped before the response stream ends.
                message
            })),
            "/etcdserverpb.Lease/LeaseKeepAlive" => respond(stream::unfold(body, |mut body| async {
                body.frame().await?.ok()?;
                Some((framed(&LeaseKeepAliveResponse { header: header(1), id: 1, ttl: 1 }), body))
            })),
            path => match self.unary(path, body).await {
                Some(message) => respond(stream::once(ready(message))),
                None => Status::unavailable("the floor cannot answer this call").into_http(),
            },
        }
    }

    async fn unary(&self, path: &str, body: Incoming) -> Option<Bytes> {
        let mut request = body.collect().await.ok()?.to_bytes();
        request.advance(request.len().min(5));
        match path {
            "/etcdserverpb.KV/Range" => self.range(RangeRequest::decode(request).ok()?).await,
            "/etcdserverpb.KV/Put" | "/etcdserverpb.Lease/LeaseGrant" => {
                Some(framed(&PutResponse { header: header(self.quorum.write(request).await?), prev_kv: None }))
            }
            "/etcdserverpb.KV/Txn" => {
                let responses = vec![ResponseOp { response: Some(OpResponse::ResponsePut(PutResponse::default())) }];
                Some(framed(&TxnResponse {
                    header: header(self.quorum.write(request).await?),
                    succeeded: true,
                    responses,
                }))
            }
            _ => None,
        }
    }

    async fn range(&self, range: RangeRequest) -> Option<Bytes> {
        if !range.serializable {
            self.quorum.read().await?;
        }
        let keys = range.limit.max(1) as usize;
        let value_bytes = value_bytes_of(&range.key, self.value_bytes);
        let mut pages = self.pages.lock().expect("no panic happens while the lock is held");
        let page = pages.entry((keys, value_bytes)).or_insert_with(|| {
            let (key, value) = (range.key, vec![7; value_bytes].into());
            let kv = KeyValue { key, value, create_revision: 1, mod_revision: 1, version: 1, lease: 0 };
            // The huge `count` tells the clients that all keys already exist, so they do not write them before they
            // read.
            framed(&RangeResponse { header: header(1), kvs: vec![kv; keys], more: false, count: i64::MAX })
        });
        Some(page.clone())
    }
}

fn header(revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader { cluster_id: u64::MAX, member_id: u64::MAX, revision, raft_term: 1 })
}

fn respond(messages: impl Stream<Item = Bytes> + Send + 'static) -> Response<Body> {
    let mut trailers = HeaderMap::with_capacity(1);
    trailers.insert("grpc-status", HeaderValue::from_static("0"));
    let frames = messages.map(Frame::data).chain(stream::once(ready(Frame::trailers(trailers))));
    let mut response = Response::new(Body::new(StreamBody::new(frames.map(Ok::<_, Infallible>))));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}
