//! Reads and discards request data that arrives after the member has already answered the call.
//!
//! A member may answer before it has received the whole request. For example, a learner rejects most calls at once, and
//! a lease keep-alive stream ends when the leader is lost. If the member were to drop the request body at that point,
//! h2 would reset the stream, and would count each frame still in flight as an error of the connection. That count
//! never expires, and h2 closes the connection when it reaches a few thousand. In addition, some plain HTTP clients,
//! such as curl, discard a response if its stream is reset.
//!
//! So the member keeps reading the body until the client ends the stream. Clients do that when they receive the answer.
use std::{
    future::{pending, poll_fn},
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use futures::{StreamExt, future::select, stream::FuturesUnordered, task::AtomicWaker};
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use parking_lot::Mutex;

use crate::{
    net::drain::ShutdownSignal,
    runtime::host::{Clock, Sleep},
};

/// The time that a client has to end a stream after the answer. Then the stream is reset.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The requests on one connection that have been answered, but whose bodies the client has not finished sending.
pub struct LateData {
    /// The requests that `read` has not picked up yet. `None` if the connection is about to end.
    new: Mutex<Option<Vec<Incoming>>>,
    waker: AtomicWaker,
}

impl Default for LateData {
    fn default() -> LateData {
        LateData { new: Mutex::new(Some(Vec::new())), waker: AtomicWaker::new() }
    }
}

impl LateData {
    /// Reads the rest of each answered request, until the member is about to stop. Never returns.
    pub async fn read(&self, clock: &dyn Clock, shutdown: &ShutdownSignal) {
        // Allocate the list lazily, because most connections never need it.
        let mut requests = None;
        let reading = poll_fn(|cx| {
            self.waker.register(cx.waker());
            let new = self.new.lock().as_mut().map(std::mem::take).unwrap_or_default();
            if !new.is_empty() {
                let requests = requests.get_or_insert_with(FuturesUnordered::new);
                requests.extend(new.into_iter().map(|request| read(request, clock.sleep(TIMEOUT))));
            }
            while let Some(requests) = &mut requests
                && let Poll::Ready(Some(())) = requests.poll_next_unpin(cx)
            {}
            Poll::<()>::Pending
        });
        select(reading, pin!(shutdown.sent())).await;
        // Drop the remaining requests, because the connection cannot close while any of its streams is open.
        drop(requests);
        *self.new.lock() = None;
        pending().await
    }
}

async fn read(mut request: Incoming, timeout: Sleep) {
    let reading = async { while let Some(Ok(_)) = request.frame().await {} };
    select(pin!(reading), timeout).await;
}

/// The body of a request. If it is dropped before its end, [`LateData`] reads and discards the rest.
pub struct Request {
    /// The body, or `None` once it has ended.
    body: Option<Incoming>,
    late: Arc<LateData>,
    /// Whether the request came over HTTP/2. With HTTP/1, hyper ends the connection instead of a stream.
    is_http2: bool,
}

impl Request {
    pub fn wrap(request: http::Request<Incoming>, late: Arc<LateData>) -> http::Request<Request> {
        let is_http2 = request.version() == http::Version::HTTP_2;
        request.map(|body| Request { body: Some(body), late, is_http2 })
    }
}

impl Body for Request {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        let Some(body) = &mut self.body else { return Poll::Ready(None) };
        let frame = Pin::new(body).poll_frame(cx);
        if let Poll::Ready(None | Some(Err(_))) = frame {
            self.body = None;
        }
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or_else(|| SizeHint::with_exact(0), Body::size_hint)
    }
}

impl Drop for Request {
    fn drop(&mut self) {
        let Some(body) = self.body.take().filter(|body| self.is_http2 && !body.is_end_stream()) else { return };
        if let Some(new) = &mut *self.late.new.lock() {
            new.push(body);
            self.late.waker.wake();
        }
    }
}
