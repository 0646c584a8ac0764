//! Handles a gRPC call: routes the request by its path, and puts the response's status into grpc-go's form.
//!
//! tonic's generated services run directly on hyper, so this module enforces the deadlines and limits that tonic's own
//! transport would.
use std::{convert::Infallible, future::ready, sync::Arc, time::Duration};

use detcd_core::{error::RequestError, limits::KEYLESS_MESSAGE_BYTES_MAX};
use futures::{
    FutureExt,
    future::{Either, select},
};
use http::{HeaderMap, Request, Response};
use http_body_util::BodyExt;
use tonic::{Status, body::Body, codec::CompressionEncoding};
use tower::Service;

use super::{decompression::shortened, grpc_go, status::status};
use crate::{
    api::{Api, FIRST_LEADER_CHECK},
    metrics::{Call, Method, count_messages},
    proto::{
        etcdserverpb::{cluster_server::ClusterServer, maintenance_server::MaintenanceServer},
        health::health_server::HealthServer,
        v3electionpb::election_server::ElectionServer,
        v3lockpb::lock_server::LockServer,
    },
    runtime::host::BoxFuture,
};

/// The methods that a learner answers. It answers a range only if the range is serializable: see `services/kv`. etcd's
/// check is `isRPCSupportedForLearner` in `server/etcdserver/api/v3rpc/util.go`.
const FOR_LEARNERS: [&str; 4] = [
    "/etcdserverpb.KV/Range",
    "/etcdserverpb.KV/RangeStream",
    "/etcdserverpb.Maintenance/Status",
    "/etcdserverpb.Maintenance/Snapshot",
];

/// Calls the method that the path of a request names.
pub async fn answer(api: Arc<Api>, request: Request<Body>) -> Response<Body> {
    let method = Method::of(request.uri().path());
    if let Some(status) = grpc_go::refusal(&request, method) {
        return grpc_go::only(status);
    }
    let call = method.map(|method| Call::begin(api.metrics.clone(), &api.host.clock, method));
    let timeout = deadline(request.headers()).map(|deadline| api.host.clock.sleep(deadline));
    let request = match method {
        Some(method) => {
            api.metrics.requests.count(request.headers(), method.is_unary());
            request.map(|body| count_messages(&api.metrics, method, body))
        }
        None => request,
    };
    let request = shortened(request, api.message_bytes_max, &api.decoders);
    let may_wait_twice = method.is_some_and(Method::is_unary) && may_wait_twice(&api, &request);
    let api_of_log = method.filter(|method| is_logged_here(*method)).map(|method| (api.clone(), method));
    let _logged = api_of_log.as_ref().map(|(api, method)| api.logged(method.path()));
    let response = if may_wait_twice { in_one_timeout(api, request) } else { call_service(api, request) };
    let response = match timeout {
        None => response.await,
        // The client rarely sees this error, because it ends the call itself when its deadline passes.
        Some(timeout) => match select(response, timeout).await {
            Either::Left((response, _)) => response,
            Either::Right(..) => Status::deadline_exceeded("context deadline exceeded").into_http(),
        },
    };
    let response = as_grpc_go(response, method.is_none_or(Method::is_unary));
    match call {
        Some(call) => call.respond(response),
        None => response,
    }
}

/// Returns whether [`answer`] logs the calls of this method. The service KV logs its own calls, with their keys. Locks
/// and elections are not logged, because their calls are meant to wait.
fn is_logged_here(method: Method) -> bool {
    let others = ["/etcdserverpb.KV/", "/v3lockpb.", "/v3electionpb."];
    !others.iter().any(|start| method.path().starts_with(start)) && method.is_unary()
}

/// Returns whether the call may have to wait twice: first until this newly started member learns of a leader, and then
/// for a quorum. Always false for `Lock` and `Campaign`, which have no timeout.
fn may_wait_twice(api: &Api, request: &Request<Body>) -> bool {
    let path = request.uri().path();
    !api.overview.has_known_leader()
        && request.headers().get("hasleader").is_some_and(|value| value == "true")
        && !["etcdserverpb.Cluster", "etcdserverpb.Maintenance", "detcdpb.Repair", "detcdpb.Usage"]
            .contains(&service_of(path))
        && !["/v3lockpb.Lock/Lock", "/v3electionpb.Election/Campaign"].contains(&path)
}

/// Runs a call that may wait first for a leader and then for a quorum, with one request timeout for both waits
/// together. The timeout ends a little later than the wait for a leader does, so that a call that finds no leader fails
/// with "no leader" and not with a timeout.
fn in_one_timeout(api: Arc<Api>, request: Request<Body>) -> BoxFuture<'static, Response<Body>> {
    let time = Duration::from_millis(api.overview.limits.request_timeout_ms) + 2 * FIRST_LEADER_CHECK;
    let timeout = api.host.clock.sleep(time);
    Box::pin(select(call_service(api, request), timeout).map(|first| match first {
        Either::Left((response, _)) => response,
        Either::Right(..) => status(RequestError::Timeout).into_http(),
    }))
}

/// Passes a request to its service. The future is boxed, because hyper would otherwise keep the future's memory
/// allocated until the response ends.
fn call_service(api: Arc<Api>, request: Request<Body>) -> BoxFuture<'static, Response<Body>> {
    let path = request.uri().path();
    if api.overview.status().is_learner && !FOR_LEARNERS.contains(&path) {
        return respond_with(status(RequestError::NotForLearners));
    }
    let bytes_max = api.message_bytes_max;
    match service_of(path) {
        "etcdserverpb.KV" => Box::pin(async move { api.kv(request).await }),
        "etcdserverpb.Watch" => Box::pin(api.watch(request)),
        "etcdserverpb.Cluster" => Box::pin(
            ClusterServer::from_arc(api)
                .max_decoding_message_size(KEYLESS_MESSAGE_BYTES_MAX)
                .accept_compressed(CompressionEncoding::Gzip)
                .call(request)
                .map(infallible),
        ),
        "etcdserverpb.Maintenance" => Box::pin(
            MaintenanceServer::from_arc(api)
                .max_decoding_message_size(KEYLESS_MESSAGE_BYTES_MAX)
                .accept_compressed(CompressionEncoding::Gzip)
                .call(request)
                .map(infallible),
        ),
        "grpc.health.v1.Health" => Box::pin(
            HealthServer::from_arc(api)
                .max_decoding_message_size(KEYLESS_MESSAGE_BYTES_MAX)
                .accept_compressed(CompressionEncoding::Gzip)
                .call(request)
                .map(infallible),
        ),
        "etcdserverpb.Lease" => Box::pin(api.lease(request)),
        "etcdserverpb.Auth" => Box::pin(async move { api.auth(request).await }),
        "detcdpb.Repair" => Box::pin(async move { api.repair(request).await }),
        "detcdpb.Usage" => Box::pin(async move { api.usage(request).await }),
        "v3lockpb.Lock" => Box::pin(
            LockServer::from_arc(api)
                .max_decoding_message_size(bytes_max)
                .accept_compressed(CompressionEncoding::Gzip)
                .call(request)
                .map(infallible),
        ),
        "v3electionpb.Election" => Box::pin(
            ElectionServer::from_arc(api)
                .max_decoding_message_size(bytes_max)
                .accept_compressed(CompressionEncoding::Gzip)
                .call(request)
                .map(infallible),
        ),
        service => respond_with(Status::unimplemented(format!("unknown service {service}"))),
    }
}

fn respond_with(status: Status) -> BoxFuture<'static, Response<Body>> {
    Box::pin(ready(status.into_http()))
}

fn infallible<T>(result: Result<T, Infallible>) -> T {
    match result {
        Ok(value) => value,
        Err(never) => match never {},
    }
}

/// Returns the service in `/package.Service/Method`.
fn service_of(path: &str) -> &str {
    path.trim_start_matches('/').split('/').next().unwrap_or_default()
}

/// Parses the `grpc-timeout` header, whose value is up to eight digits and a unit, such as `500m`.
pub fn deadline(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get("grpc-timeout")?.to_str().ok()?;
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let amount: u64 = digits.parse().ok().filter(|_| digits.len() <= 8)?;
    Some(match unit {
        "H" => Duration::from_secs(amount * 3_600),
        "M" => Duration::from_secs(amount * 60),
        "S" => Duration::from_secs(amount),
        "m" => Duration::from_millis(amount),
        "u" => Duration::from_micros(amount),
        "n" => Duration::from_nanos(amount),
        _ => return None,
    })
}

/// Rewrites the error status of a response into the form that grpc-go sends. Every error of a service passes through
/// here, either in the headers or, at the end of a stream, in the trailers.
fn as_grpc_go(mut response: Response<Body>, is_unary: bool) -> Response<Body> {
    grpc_go::rewrite_status(response.headers_mut(), is_unary);
    if is_unary {
        return response;
    }
    response.map(|body| {
        Body::new(body.map_frame(|mut frame| {
            if let Some(trailers) = frame.trailers_mut() {
                grpc_go::rewrite_status(trailers, false);
            }
            frame
        }))
    })
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use bytes::Bytes;
    use http_body_util::Full;

    use super::*;
    use crate::{config::Config, runtime::host::Host, shared::testing};

    #[test]
    fn timeouts_are_read_as_grpc_defines_them() {
        #[track_caller]
        fn check(text: &str, expected: Option<Duration>) {
            let mut headers = HeaderMap::new();
            headers.insert("grpc-timeout", text.parse().unwrap());
            assert_eq!(deadline(&headers), expected);
        }
        check("5S", Some(Duration::from_secs(5)));
        check("4999872u", Some(Duration::from_micros(4_999_872)));
        check("1H", Some(Duration::from_secs(3_600)));
        check("123456789m", None);
        check("S", None);
        check("5x", None);
    }

    #[tokio::test]
    async fn the_wait_for_the_first_leader_counts_towards_the_timeout_of_a_call() {
        let host = Host { clock: Arc::new(testing::TimesOut), ..testing::host() };
        let config = Config::new("n1", Path::new("/data"));
        let api = Api::new(
            &config,
            &host,
            &testing::handle(),
            testing::directory(),
            testing::snapshots(),
            Arc::default(),
            Arc::default(),
        );
        let empty_message = Body::new(Full::new(Bytes::from_static(&[0; 5])));
        let request = Request::post("/etcdserverpb.Lease/LeaseGrant").header("hasleader", "true");
        let response = answer(Arc::new(api), request.body(empty_message).unwrap()).now_or_never();
        let error = Status::from_header_map(response.expect("the call ends").headers()).unwrap();
        assert_eq!(error.message(), status(RequestError::Timeout).message());
    }
}
