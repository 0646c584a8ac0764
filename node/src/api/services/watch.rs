//! The service `etcdserverpb.Watch`: many watches on one stream. etcd serves it in
//! `server/etcdserver/api/v3rpc/watch.go`.
//!
//! The events of a response are encoded once for all streams that get them, so this module writes the messages itself.
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    error::Error,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use detcd_core::{
    error::RequestError,
    limits::{REQUEST_BYTES_MAX, WATCH_REQUESTS_IN_FLIGHT_MAX},
    rare::{self, Rare},
    types::{Revision, WatchId},
    watch::{Canceled, Create, Events, Filter, Payload, Request as HubRequest, WatchUpdate, range_of_watch},
};
use futures::Stream;
use http::HeaderMap;
use http_body::Frame;
use prost::Message;
use tonic::{
    Request, Status, Streaming,
    body::Body,
    codec::{BufferSettings, CompressionEncoding},
};
use tonic_prost::ProstCodec;

use crate::{
    api::{
        Api,
        grpc::{answer::CHUNK_BYTES, status::status, unary},
    },
    gate::{Credentials, Watches},
    long_work::{fair_queue::Place, poll_again},
    proto::etcdserverpb::{
        WatchCreateRequest, WatchRequest, WatchResponse, watch_create_request::FilterType, watch_request::RequestUnion,
    },
    runtime::host::{BoxFuture, Sleep},
};

/// A stream reports its progress to the watch hub after every `watch_stream_bytes_max / REPORT_DIVISOR` bytes that it
/// sends. The hub may then produce more events for the stream.
const REPORT_DIVISOR: usize = 16;
/// Events with more bytes than this are sent in a frame of their own, so that they need not be copied.
const COPIED_BYTES_MAX: usize = 4 << 10;
/// Short messages are collected into one frame until it has this many bytes.
const FRAME_BYTES: usize = 16 << 10;
/// In the fair queue, opening a stream counts as much as sending this many bytes.
const OPEN_BYTES: usize = 32 << 10;
/// The initial size of the buffer for a client's requests. It grows when needed, and most streams have only one short
/// request.
const REQUEST_BUFFER_BYTES: usize = 256;
/// After a stream has accepted this many bytes of requests in one poll, it yields to other tasks.
const ACCEPTED_BYTES_MAX: usize = 64 << 10;
/// The time that a stream waits before it checks again whether the driver's inbox has room.
const FULL_INBOX_PAUSE: Duration = Duration::from_millis(5);
/// The error that ends a stream whose permissions were checked against outdated users or roles. The client then opens
/// the stream again.
const OUTDATED: &str = "etcdserver: users or roles have changed while this member was down";

impl Api {
    pub async fn watch(self: Arc<Api>, request: http::Request<Body>) -> http::Response<Body> {
        let (head, body) = request.into_parts();
        let metadata = Request::from_http(http::Request::from_parts(head, ())).into_parts().0;
        if let Err(status) = self.check_leader(&metadata).await {
            return status.into_http();
        }
        let who = self.credentials(&metadata);
        if let Err(error) = self.gate.prepare_for_watches(&who).await {
            return status(error).into_http();
        }
        // Wait for a turn, because thousands of clients may open a stream at once.
        self.fair_queue.wait(OPEN_BYTES).await;
        let requests = decode(body, unary::is_gzip(metadata.as_ref()), self.message_bytes_max);
        let interruption = self.interruption(&metadata);
        unary::response(Body::new(WatchStream::open(self, who, requests, interruption)))
    }
}

/// Decodes the requests of a client.
fn decode<B>(body: B, is_gzip: bool, bytes_max: usize) -> Streaming<WatchRequest>
where
    B: http_body::Body<Data: Send, Error: Into<Box<dyn Error + Send + Sync>>> + Send + 'static,
{
    let buffers = BufferSettings::new(REQUEST_BUFFER_BYTES, usize::MAX);
    let decoder = ProstCodec::<WatchResponse, WatchRequest>::raw_decoder(buffers);
    Streaming::new_request(decoder, body, is_gzip.then_some(CompressionEncoding::Gzip), Some(bytes_max))
}

/// Both directions of a watch stream. A poll for the next frame also accepts requests of the client.
struct WatchStream {
    api: Arc<Api>,
    watches: Watches,
    /// The client's requests. `None` once the client has closed its direction of the stream; its watches continue, as
    /// in etcd.
    requests: Option<Streaming<WatchRequest>>,
    /// See [`Api::interruption`].
    interruption: BoxFuture<'static, RequestError>,
    /// Wakes the stream to check again whether the driver's inbox has room.
    pause: Option<Sleep>,
    /// The number of bytes of events that were taken from `updates`, but not yet reported to the watch hub.
    delivered: usize,
    /// One entry for each create request that has no response yet. The entry says whether the client wants fragments.
    creating: VecDeque<bool>,
    /// The watches whose clients allow the events of one revision to be split into several responses (fragments).
    fragmented: BTreeSet<WatchId>,
    /// The encoded events collected so far, for each watch that is waiting for the rest of a revision.
    incomplete: BTreeMap<WatchId, Vec<Bytes>>,
    /// The HTTP/2 frames to send next. A long message spans several of them.
    frames: VecDeque<Bytes>,
    /// The short messages that follow `frames`. Several share one frame, because clients that use hyper accept only a
    /// few short frames.
    short: Vec<u8>,
    /// The stream's place in the fair queue, in which streams with something to send take turns.
    place: Place,
    has_ended: bool,
}

impl WatchStream {
    fn open(
        api: Arc<Api>,
        who: Credentials,
        requests: Streaming<WatchRequest>,
        interruption: BoxFuture<'static, RequestError>,
    ) -> WatchStream {
        WatchStream {
            watches: api.gate.open_watches(who),
            api,
            requests: Some(requests),
            interruption,
            pause: None,
            delivered: 0,
            creating: VecDeque::new(),
            fragmented: BTreeSet::new(),
            incomplete: BTreeMap::new(),
            frames: VecDeque::new(),
            short: Vec::new(),
            place: Place::default(),
            has_ended: false,
        }
    }

    /// Accepts the client's requests. It stops while too many updates wait to be sent to the client, or while the
    /// driver has no room for more requests. An error ends the stream.
    fn accept_requests(&mut self, cx: &mut Context<'_>) -> Result<(), Status> {
        let updates_max = self.api.overview.limits.watch_updates_max;
        let mut bytes = 0;
        for _ in 0..WATCH_REQUESTS_IN_FLIGHT_MAX {
            if bytes > ACCEPTED_BYTES_MAX {
                break;
            }
            if self.watches.updates.waiting() >= updates_max {
                rare::reached(Rare::WatchRequestsWait);
                return Ok(());
            }
            let Some(requests) = &mut self.requests else { return Ok(()) };
            if self.watches.is_full() {
                let pause = self.pause.insert(self.api.host.clock.sleep(FULL_INBOX_PAUSE));
                if pause.as_mut().poll(cx).is_ready() {
                    cx.waker().wake_by_ref();
                }
                return Ok(());
            }
            match Pin::new(requests).poll_next(cx) {
                Poll::Ready(Some(Ok(request))) => {
                    bytes += prost::Message::encoded_len(&request);
                    self.forward(request);
                }
                Poll::Ready(Some(Err(status))) => {
                    self.api.metrics.stream_failed("watch", &status);
                    return Err(status);
                }
                Poll::Ready(None) => self.requests = None,
                Poll::Pending => return Ok(()),
            }
        }
        // More requests may have arrived already. Ask to be polled again later, so that the accepted ones are processed
        // first.
        poll_again::after_io(cx);
        Ok(())
    }

    fn forward(&mut self, request: WatchRequest) {
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => {
                self.creating.push_back(create.fragment);
                self.watches.request(HubRequest::Create(convert_create(create)));
            }
            Some(RequestUnion::CancelRequest(cancel)) => {
                self.watches.request(HubRequest::Cancel(WatchId(cancel.watch_id)))
            }
            Some(RequestUnion::ProgressRequest(_)) => self.watches.request(HubRequest::Progress),
            None => {}
        }
    }

    /// Adds the messages for an update to `frames` and `short`.
    fn add_update(&mut self, update: WatchUpdate) -> Result<(), Status> {
        let WatchUpdate { watch, revision, payload, .. } = update;
        let mut response = WatchResponse {
            header: Some(self.api.header(revision, self.api.overview.status().term)),
            watch_id: watch.0,
            ..Default::default()
        };
        match payload {
            Payload::Created => {
                response.created = true;
                if self.creating.pop_front() == Some(true) {
                    self.fragmented.insert(watch);
                }
            }
            Payload::Progress => {}
            Payload::Canceled(reason) => {
                self.fragmented.remove(&watch);
                self.incomplete.remove(&watch);
                response.canceled = true;
                match reason {
                    Canceled::ByClient => {}
                    Canceled::Compacted(revision) => response.compact_revision = revision.0,
                    Canceled::Invalid(reason) => {
                        self.creating.pop_front();
                        response.created = true;
                        response.cancel_reason = reason.to_owned();
                    }
                }
            }
            Payload::Events(events) => {
                self.delivered += events.bytes();
                return self.add_events(response, &events);
            }
        }
        self.add_message(&response, &[])
    }

    /// Buffers events until their revision is complete, and then queues the responses for them. The fragments of a
    /// response are queued back to back, because etcd's Go client drops other responses that arrive between them.
    fn add_events(&mut self, mut response: WatchResponse, events: &Events) -> Result<(), Status> {
        let watch = WatchId(response.watch_id);
        let mut parts = self.incomplete.remove(&watch).unwrap_or_default();
        parts.extend(events.encoded(REQUEST_BYTES_MAX));
        if !events.is_complete {
            self.incomplete.insert(watch, parts);
            return Ok(());
        }
        let parts_per_message = if self.fragmented.contains(&watch) { 1 } else { parts.len().max(1) };
        let mut messages = parts.chunks(parts_per_message).peekable();
        while let Some(message) = messages.next() {
            response.fragment = messages.peek().is_some();
            self.add_message(&response, message)?;
        }
        Ok(())
    }

    /// Adds a message that consists of `response` followed by the encoded `events`.
    fn add_message(&mut self, response: &WatchResponse, events: &[Bytes]) -> Result<(), Status> {
        let events_len: usize = events.iter().map(Bytes::len).sum();
        self.short.extend_from_slice(&unary::prefix(response.encoded_len() + events_len)?);
        response.encode(&mut self.short).expect("a vector grows");
        if events_len <= COPIED_BYTES_MAX {
            events.iter().for_each(|part| self.short.extend_from_slice(part));
        } else {
            self.end_frame();
            // Cut the events into short pieces, so that each piece waits for its turn.
            for mut part in events.iter().cloned() {
                while part.len() > CHUNK_BYTES {
                    self.frames.push_back(part.split_to(CHUNK_BYTES));
                }
                self.frames.push_back(part);
            }
        }
        Ok(())
    }

    fn end_frame(&mut self) {
        if !self.short.is_empty() {
            let mut frame = std::mem::take(&mut self.short);
            // Free unused capacity, because a slow client may hold the frame for a long time.
            if frame.capacity() > 2 * frame.len() {
                frame.shrink_to_fit();
            }
            self.frames.push_back(frame.into());
        }
    }

    fn report_delivered(&mut self) {
        if self.delivered > self.api.overview.limits.watch_stream_bytes_max / REPORT_DIVISOR {
            let delivered = std::mem::take(&mut self.delivered);
            self.watches.request(HubRequest::Delivered(delivered));
        }
    }

    /// Makes the next frames from updates.
    fn take_updates(&mut self) -> Result<(), Status> {
        while self.frames.is_empty()
            && self.short.len() < FRAME_BYTES
            && let Some(update) = self.watches.updates.pop()
        {
            self.add_update(update)?;
        }
        self.end_frame();
        Ok(())
    }

    fn poll_data(&mut self, cx: &mut Context<'_>) -> Poll<Result<Bytes, Status>> {
        loop {
            self.accept_requests(cx)?;
            // Interrupt only between messages, so that none is cut off in the middle.
            if self.frames.is_empty()
                && let Poll::Ready(error) = self.interruption.as_mut().poll(cx)
            {
                return Poll::Ready(Err(status(error)));
            }
            // Many streams may get updates at once, so each waits for its turn before it does anything with them.
            let bytes = match self.frames.front() {
                Some(frame) => frame.len(),
                None => {
                    // Report the sent bytes before waiting for updates, because the watch hub sends the rest of a
                    // revision only once it knows that the stream has room.
                    self.report_delivered();
                    ready!(self.watches.updates.poll_bytes(cx)).min(FRAME_BYTES + COPIED_BYTES_MAX)
                }
            };
            ready!(self.api.overview.watch_fair_queue.poll(&mut self.place, bytes, cx));
            if self.frames.is_empty() {
                self.short.reserve(bytes);
                self.take_updates()?;
                if self.watches.is_outdated() {
                    return Poll::Ready(Err(Status::unavailable(OUTDATED)));
                }
            }
            if let Some(frame) = self.frames.pop_front() {
                return Poll::Ready(Ok(frame));
            }
        }
    }
}

impl http_body::Body for WatchStream {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.has_ended {
            return Poll::Ready(None);
        }
        self.poll_data(cx).map(|data| {
            Some(match data {
                Ok(data) => Ok(Frame::data(data)),
                Err(status) => {
                    self.has_ended = true;
                    let mut trailers = HeaderMap::new();
                    status.add_header(&mut trailers).map(|()| Frame::trailers(trailers))
                }
            })
        })
    }
}

fn convert_create(create: WatchCreateRequest) -> Create {
    let filter = Filter {
        no_puts: create.filters().any(|filter| filter == FilterType::Noput),
        no_deletes: create.filters().any(|filter| filter == FilterType::Nodelete),
    };
    Create {
        id: WatchId(create.watch_id),
        range: range_of_watch(create.key, create.range_end),
        start: Revision(create.start_revision),
        filter,
        previous: create.prev_kv,
        progress: create.progress_notify,
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use detcd_core::{
        mvcc::Store,
        types::{LeaseId, StreamId},
        watch::Event,
    };
    use http_body::Body as _;
    use http_body_util::Full;

    use super::*;
    use crate::{
        config::Config,
        proto::etcdserverpb::WatchProgressRequest,
        shared::{inbox::Handle, testing},
    };

    fn stream(requests: Vec<RequestUnion>) -> WatchStream {
        stream_of(testing::handle(), requests)
    }

    fn stream_of(handle: Handle, requests: Vec<RequestUnion>) -> WatchStream {
        let frames = requests.into_iter().map(|request| {
            let message = WatchRequest { request_union: Some(request) }.encode_to_vec();
            [&[0], &(message.len() as u32).to_be_bytes()[..], &message].concat()
        });
        let frames: Vec<_> = frames.collect();
        let requests = decode(Full::new(Bytes::from(frames.concat())), false, 1 << 20);
        let config = Config::new("test", "/data");
        let api = Api::new(
            &config,
            &testing::host(),
            &handle,
            testing::directory(),
            testing::snapshots(),
            Arc::default(),
            Arc::default(),
        );
        WatchStream::open(Arc::new(api), Credentials::default(), requests, Box::pin(std::future::pending()))
    }

    /// Returns a stream whose client has sent this many requests and then closed its direction.
    fn stream_with_requests(requests: usize) -> WatchStream {
        let stream = stream(vec![RequestUnion::ProgressRequest(WatchProgressRequest {}); requests]);
        stream.api.gate.handle().drain(&mut Context::from_waker(Waker::noop()), &mut VecDeque::new());
        stream
    }

    /// Polls the stream once. Returns whether the next frame is `Ok`, and how many requests were passed to the driver.
    fn poll(stream: &mut WatchStream) -> (Poll<Option<bool>>, usize) {
        let mut cx = Context::from_waker(Waker::noop());
        let polled = Pin::new(&mut *stream).poll_frame(&mut cx).map(|next| next.map(|next| next.is_ok()));
        let mut items = VecDeque::new();
        stream.api.gate.handle().drain(&mut cx, &mut items);
        (polled, items.len())
    }

    fn update(payload: Payload) -> WatchUpdate {
        WatchUpdate { stream: StreamId(1), watch: WatchId(0), revision: Revision(1), payload }
    }

    #[tokio::test]
    async fn a_stream_goes_on_after_its_client_has_closed_its_direction() {
        let mut stream = stream_with_requests(1);
        assert_eq!([poll(&mut stream), poll(&mut stream)], [(Poll::Pending, 1), (Poll::Pending, 0)]);
        assert!(stream.requests.is_none());
        stream.watches.updates.push(update(Payload::Progress));
        assert_eq!(poll(&mut stream), (Poll::Ready(Some(true)), 0));
    }

    #[tokio::test]
    async fn requests_wait_while_too_many_updates_are_queued() {
        let mut stream = stream_with_requests(2 * WATCH_REQUESTS_IN_FLIGHT_MAX);
        assert_eq!(poll(&mut stream), (Poll::Pending, WATCH_REQUESTS_IN_FLIGHT_MAX));
        for _ in 0..=stream.api.overview.limits.watch_updates_max {
            stream.watches.updates.push(update(Payload::Progress));
        }
        // One frame holds all the responses.
        assert_eq!(poll(&mut stream), (Poll::Ready(Some(true)), 0));
        assert_eq!(poll(&mut stream), (Poll::Pending, WATCH_REQUESTS_IN_FLIGHT_MAX));
    }

    #[tokio::test]
    async fn requests_go_on_after_many_updates_that_send_nothing() {
        let mut stream = stream_with_requests(1);
        for _ in 0..=stream.api.overview.limits.watch_updates_max {
            stream.watches.updates.push(update(events(&[], true)));
        }
        assert_eq!(poll(&mut stream), (Poll::Pending, 1));
    }

    #[tokio::test]
    async fn requests_wait_while_the_inbox_of_the_driver_is_full() {
        let mut handle = testing::handle();
        handle.overview.limits.inbox_max = 1;
        let mut stream = stream_of(handle, vec![RequestUnion::ProgressRequest(WatchProgressRequest {})]);
        assert_eq!(poll(&mut stream), (Poll::Pending, 1), "the opening of the stream");
        assert_eq!(poll(&mut stream), (Poll::Pending, 1), "the request");
    }

    #[tokio::test]
    async fn a_part_of_a_revision_makes_room_for_the_rest() {
        let mut stream = stream_with_requests(0);
        assert_eq!(poll(&mut stream), (Poll::Pending, 0));
        stream.watches.updates.push(update(events(&[REQUEST_BYTES_MAX], false)));
        assert_eq!(poll(&mut stream), (Poll::Pending, 1), "the hub must hear that it may go on");
    }

    /// Builds the events of one revision. `values` has the length of each event's value.
    fn events(values: &[usize], is_complete: bool) -> Payload {
        let mut store = Store::default();
        let mut writer = store.write();
        for (key, value) in values.iter().enumerate() {
            writer.put(&[key as u8], &vec![7; *value], LeaseId(0));
        }
        let events = writer.finish().into_iter().map(|record| Event { record, previous: None });
        let mut events = Events::new(events.collect());
        events.is_complete = is_complete;
        Payload::Events(events)
    }

    /// Opens this many watches on one stream, feeds it these updates, and returns the responses that have events.
    async fn responses(watches: i64, fragment: bool, updates: Vec<(i64, Payload)>) -> Vec<WatchResponse> {
        let create = RequestUnion::CreateRequest(WatchCreateRequest { fragment, ..Default::default() });
        let mut stream = stream(vec![create; watches as usize]);
        assert_eq!(poll(&mut stream), (Poll::Pending, 1 + watches as usize));
        let created = (0..watches).map(|watch| (watch, Payload::Created));
        for (watch, payload) in created.chain(updates) {
            stream.watches.updates.push(WatchUpdate { watch: WatchId(watch), ..update(payload) });
        }
        let (mut cx, mut bytes) = (Context::from_waker(Waker::noop()), Vec::new());
        // Large frames wait for their turn.
        for _ in 0..1_000 {
            match Pin::new(&mut stream).poll_frame(&mut cx) {
                Poll::Ready(Some(Ok(frame))) => {
                    bytes.extend_from_slice(&frame.into_data().expect("the stream goes on"));
                }
                _ => tokio::task::yield_now().await,
            }
        }
        let (mut rest, mut responses) = (&bytes[..], Vec::new());
        while let Some((prefix, after)) = rest.split_first_chunk::<5>() {
            let len = u32::from_be_bytes([prefix[1], prefix[2], prefix[3], prefix[4]]) as usize;
            let (message, after) = after.split_at(len);
            let response = WatchResponse::decode(message).expect("a valid response");
            rest = after;
            if !response.created {
                responses.push(response);
            }
        }
        responses
    }

    #[tokio::test]
    async fn only_a_watch_that_asks_for_it_gets_a_revision_in_fragments() {
        async fn check(updates: &[Payload], whole: &[(usize, bool)], fragments: &[(usize, bool)]) {
            for (fragment, expected) in [(false, whole), (true, fragments)] {
                let updates = updates.iter().map(|payload| (0, payload.clone())).collect();
                let responses = responses(1, fragment, updates).await;
                let found: Vec<_> = responses.iter().map(|found| (found.events.len(), found.fragment)).collect();
                assert_eq!(found, expected);
            }
        }
        let half = REQUEST_BYTES_MAX / 2 + 1;
        check(&[events(&[5, 5], true)], &[(2, false)], &[(2, false)]).await;
        check(&[events(&[half; 3], true)], &[(3, false)], &[(1, true), (1, true), (1, false)]).await;
        // The last fragment is short, and no further update follows it.
        check(&[events(&[REQUEST_BYTES_MAX, 10], true)], &[(2, false)], &[(1, true), (1, false)]).await;
        check(&[events(&[9; 3], false), events(&[9], true)], &[(4, false)], &[(3, true), (1, false)]).await;
        check(&[events(&[9; 3], false), events(&[], true)], &[(3, false)], &[(3, false)]).await;
        check(&[events(&[], true)], &[], &[]).await; // No revision was incomplete, so nothing is sent.
    }

    /// etcd's Go client would lose events if another response came between two fragments.
    #[tokio::test]
    async fn no_other_response_comes_between_two_fragments() {
        let [part, rest] = [events(&[9; 3], false), events(&[9], true)];
        let updates = vec![(0, part.clone()), (1, part), (0, rest.clone()), (1, rest)];
        let responses = responses(2, true, updates).await;
        let order: Vec<_> = responses.iter().map(|response| (response.watch_id, response.fragment)).collect();
        assert_eq!(order, [(0, true), (0, false), (1, true), (1, false)]);
    }
}
