//! The client port: gRPC over HTTP/2 and plain HTTP/1.1 on one listener.
//!
//! Plain HTTP serves the JSON gateway and the pages in `web/pages.rs`.
use std::{convert::Infallible, pin::pin, sync::Arc, time::Duration};

use detcd_core::limits::{CONNECTION_WINDOW_BYTES, REQUEST_HEAD_TIMEOUT_MS};
use futures::future::{Either, select};
use http::{HeaderValue, Request, Response, Version, header::CONTENT_TYPE};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{rt::TokioIo, server::conn::auto};
use tokio::io::join;
use tonic::{Status, body::Body};

use super::{
    Api,
    grpc::{call, grpc_go},
    web,
    web::Served,
};
use crate::{
    config::KeepAlive,
    long_work::fair_queue::FairQueue,
    net::{
        accept::accept,
        batched_writes::BatchedWrites,
        connection::{Connection, begin_fairly},
        drain::ShutdownSignal,
        http2::{
            authority::AnyAuthority,
            late_data,
            small_frames::{FRAMES_AT_ONCE, SmallFrames},
        },
        idle_timeout::NotSilent,
    },
    runtime::{host::Listener, poll_on_wake::poll_on_wake, spawner::Spawner, timer::NodeTimer},
};

/// Accepts clients until the member is about to stop. Connections that send no request in time, or that stop
/// responding, are closed.
pub async fn serve(
    api: Api,
    mut listener: Box<dyn Listener>,
    served: Served,
    keep_alive: KeepAlive,
    shutdown: ShutdownSignal,
) {
    let (clock, first_request_timeout) = (api.host.clock.clone(), Duration::from_millis(REQUEST_HEAD_TIMEOUT_MS));
    let mut builder = auto::Builder::new(Spawner);
    builder
        .http2()
        .timer(NodeTimer(clock.clone()))
        .keep_alive_interval(keep_alive.interval)
        .keep_alive_timeout(keep_alive.timeout)
        .auto_date_header(false)
        .max_concurrent_streams(None)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_pending_accept_reset_streams(FRAMES_AT_ONCE)
        .max_header_list_size(64 << 10);
    builder.http1().header_read_timeout(first_request_timeout).title_case_headers(true);
    let beginnings = FairQueue::new(clock.clone());
    let accepting = accept(&mut *listener, &*clock, "a client", |io, origin| {
        let (mut builder, beginnings, clock) = (builder.clone(), beginnings.clone(), clock.clone());
        let shutdown = shutdown.clone();
        let api = Arc::new(api.for_connection(origin, shutdown.clone()));
        api.host.threads.clone().serve(Box::pin(async move {
            // This may run on another thread, which has timers of its own.
            let io = NotSilent::new(io, clock.sleep(first_request_timeout));
            builder.http1().timer(io.head_timer(clock.clone()));
            let io = Connection::new(io, api.fair_queue.clone(), api.metrics.clone(), api.unsent.clone());
            BatchedWrites::new(io).run(|io| serve_connection(api, served, &builder, io, beginnings, shutdown)).await;
        }));
    });
    select(pin!(accepting), pin!(shutdown.sent())).await;
}

/// Serves a client until one of the two sides ends the connection.
async fn serve_connection(
    api: Arc<Api>,
    served: Served,
    builder: &auto::Builder<Spawner>,
    io: BatchedWrites<Connection>,
    beginnings: FairQueue,
    shutdown: ShutdownSignal,
) {
    let io = join(SmallFrames::new(AnyAuthority::new(io.clone())), io);
    let service = service_fn(|request| respond(api.clone(), served, request));
    let mut connection = pin!(builder.serve_connection_with_upgrades(TokioIo::new(io), service));
    let served = async {
        let begun = begin_fairly(connection.as_mut(), beginnings);
        let stops = matches!(select(pin!(begun), pin!(poll_on_wake(shutdown.sent()))).await, Either::Right(..));
        if stops {
            // The client may start no new calls on this connection, but still gets the answers to those in progress.
            connection.as_mut().graceful_shutdown();
            let _ = connection.await;
        } else if let Some(websocket) = api.websocket.take() {
            // This rare future is boxed, because it would otherwise enlarge the future of every connection.
            Box::pin(websocket.serve(api.clone())).await;
        }
    };
    let clock = &*api.host.clock;
    let (abandoned, late_data) = (api.unsent.abandoned(clock), api.late_data.read(clock, &shutdown));
    // An error here concerns only this client.
    let _ = select(pin!(served), pin!(poll_on_wake(select(pin!(abandoned), pin!(late_data))))).await;
}

/// Answers a request of a client.
async fn respond(api: Arc<Api>, served: Served, request: Request<Incoming>) -> Result<Response<Body>, Infallible> {
    let request = late_data::Request::wrap(request, api.late_data.clone());
    let Some(with_subtype) = grpc_type(&request).map(grpc_go::with_subtype) else {
        // This rare future is boxed, because it would otherwise enlarge the future of every request.
        return Ok(Box::pin(web::respond(api, served, request)).await);
    };
    if !served.grpc {
        return Ok(grpc_go::only(Status::unimplemented("this URL of --listen-client-http-urls does not serve gRPC")));
    }
    let mut response = call::answer(api, request.map(Body::new)).await;
    if let Some(kind) = with_subtype {
        response.headers_mut().insert(CONTENT_TYPE, kind);
    }
    Ok(response)
}

/// Returns the content type if this is a gRPC request, and `None` if it is plain HTTP.
///
/// As in etcd, gRPC needs HTTP/2. Without TLS a browser speaks only HTTP/1, so it cannot use gRPC to get past the
/// checks in `web`.
fn grpc_type<B>(request: &Request<B>) -> Option<&HeaderValue> {
    let kind = request.headers().get(CONTENT_TYPE)?;
    let is_grpc = kind.as_bytes().starts_with(grpc_go::CONTENT_TYPE.as_bytes());
    (is_grpc && request.version() == Version::HTTP_2).then_some(kind)
}
