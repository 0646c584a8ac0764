//! Counts gRPC calls by method and outcome, as etcd's metrics do.
use std::{
    array::from_fn,
    fmt::Write,
    pin::Pin,
    sync::{
        Arc, LazyLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use http_body::Frame;
use tonic::{Code, Status, body::Body};

use super::{
    Metrics,
    histogram::{Bounds, Histogram},
    messages::Messages,
};
use crate::runtime::host::Clock;

/// gRPC's status codes, 0 to 16, as metrics spell them.
pub const GRPC_CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

/// The path and kind of every method, sorted by path.
const METHODS: &[(&str, &str)] = &[
    ("/etcdserverpb.Auth/AuthDisable", "unary"),
    ("/etcdserverpb.Auth/AuthEnable", "unary"),
    ("/etcdserverpb.Auth/AuthStatus", "unary"),
    ("/etcdserverpb.Auth/Authenticate", "unary"),
    ("/etcdserverpb.Auth/RoleAdd", "unary"),
    ("/etcdserverpb.Auth/RoleDelete", "unary"),
    ("/etcdserverpb.Auth/RoleGet", "unary"),
    ("/etcdserverpb.Auth/RoleGrantPermission", "unary"),
    ("/etcdserverpb.Auth/RoleList", "unary"),
    ("/etcdserverpb.Auth/RoleRevokePermission", "unary"),
    ("/etcdserverpb.Auth/UserAdd", "unary"),
    ("/etcdserverpb.Auth/UserChangePassword", "unary"),
    ("/etcdserverpb.Auth/UserDelete", "unary"),
    ("/etcdserverpb.Auth/UserGet", "unary"),
    ("/etcdserverpb.Auth/UserGrantRole", "unary"),
    ("/etcdserverpb.Auth/UserList", "unary"),
    ("/etcdserverpb.Auth/UserRevokeRole", "unary"),
    ("/etcdserverpb.Cluster/MemberAdd", "unary"),
    ("/etcdserverpb.Cluster/MemberList", "unary"),
    ("/etcdserverpb.Cluster/MemberPromote", "unary"),
    ("/etcdserverpb.Cluster/MemberRemove", "unary"),
    ("/etcdserverpb.Cluster/MemberUpdate", "unary"),
    ("/etcdserverpb.KV/Compact", "unary"),
    ("/etcdserverpb.KV/DeleteRange", "unary"),
    ("/etcdserverpb.KV/Put", "unary"),
    ("/etcdserverpb.KV/Range", "unary"),
    ("/etcdserverpb.KV/RangeStream", "server_stream"),
    ("/etcdserverpb.KV/Txn", "unary"),
    ("/etcdserverpb.Lease/LeaseGrant", "unary"),
    ("/etcdserverpb.Lease/LeaseKeepAlive", "bidi_stream"),
    ("/etcdserverpb.Lease/LeaseLeases", "unary"),
    ("/etcdserverpb.Lease/LeaseRevoke", "unary"),
    ("/etcdserverpb.Lease/LeaseTimeToLive", "unary"),
    ("/etcdserverpb.Maintenance/Alarm", "unary"),
    ("/etcdserverpb.Maintenance/Defragment", "unary"),
    ("/etcdserverpb.Maintenance/Downgrade", "unary"),
    ("/etcdserverpb.Maintenance/Hash", "unary"),
    ("/etcdserverpb.Maintenance/HashKV", "unary"),
    ("/etcdserverpb.Maintenance/MoveLeader", "unary"),
    ("/etcdserverpb.Maintenance/Snapshot", "server_stream"),
    ("/etcdserverpb.Maintenance/Status", "unary"),
    ("/etcdserverpb.Watch/Watch", "bidi_stream"),
    ("/grpc.health.v1.Health/Check", "unary"),
    ("/grpc.health.v1.Health/List", "unary"),
    ("/grpc.health.v1.Health/Watch", "server_stream"),
    ("/v3electionpb.Election/Campaign", "unary"),
    ("/v3electionpb.Election/Leader", "unary"),
    ("/v3electionpb.Election/Observe", "server_stream"),
    ("/v3electionpb.Election/Proclaim", "unary"),
    ("/v3electionpb.Election/Resign", "unary"),
    ("/v3lockpb.Lock/Lock", "unary"),
    ("/v3lockpb.Lock/Unlock", "unary"),
];

/// A known method, as an index into [`METHODS`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Method(usize);

impl Method {
    pub fn of(path: &str) -> Option<Method> {
        METHODS.binary_search_by_key(&path, |(path, _)| path).ok().map(Method)
    }

    /// Returns whether this gRPC service is known. `service` is a name such as `etcdserverpb.KV`.
    pub fn has_service(service: &str) -> bool {
        METHODS.iter().any(|(path, _)| names(path).0 == service)
    }

    pub fn path(self) -> &'static str {
        METHODS[self.0].0
    }

    /// Returns whether the response is a single message, so that the call ends with it.
    pub fn is_unary(self) -> bool {
        METHODS[self.0].1 == "unary"
    }
}

/// Returns the service and the method in a path of [`METHODS`].
fn names(path: &str) -> (&str, &str) {
    path.trim_start_matches('/').split_once('/').unwrap_or_default()
}

/// The Prometheus labels of each method. They are formatted only once, because a scrape repeats them in a thousand
/// lines.
static LABELS: LazyLock<[String; METHODS.len()]> = LazyLock::new(|| {
    from_fn(|index| {
        let (path, kind) = METHODS[index];
        let (service, method) = names(path);
        format!("grpc_method=\"{method}\",grpc_service=\"{service}\",grpc_type=\"{kind}\"")
    })
});

/// The histogram bounds for call durations, which are the defaults of Prometheus' client libraries.
struct Handling;

impl Bounds for Handling {
    const MS: &'static [f64] = &[5.0, 10.0, 25.0, 50.0, 100.0, 250.0, 500.0, 1_000.0, 2_500.0, 5_000.0, 10_000.0];
}

/// A call in progress. It counts as canceled if it is dropped before its end.
pub struct Call {
    metrics: Arc<Metrics>,
    /// The method, or `None` once the call has ended.
    method: Option<Method>,
    /// The clock, and the time at which the call began. `None` if the durations of calls are not measured.
    begun: Option<(Arc<dyn Clock>, Duration)>,
}

impl Call {
    /// Counts the start of a call. As in etcd, the call's duration is measured only with `--metrics=extensive`.
    pub fn begin(metrics: Arc<Metrics>, clock: &Arc<dyn Clock>, method: Method) -> Call {
        metrics.calls.started(method);
        let begun = metrics.is_extensive.then(|| (clock.clone(), clock.now()));
        Call { metrics, method: Some(method), begun }
    }

    pub fn end(&mut self, code: Code) {
        if let Some(method) = self.method.take() {
            self.metrics.calls.handled(method, code);
            if let Some((clock, begun)) = &self.begun {
                self.metrics.calls.handling[method.0].record(clock.now().saturating_sub(*begun));
            }
        }
    }

    /// Records the end of a call. A unary or failed call ends now. For a stream, it wraps the response body, so that
    /// the call is recorded when the body ends.
    pub fn respond(mut self, response: http::Response<Body>) -> http::Response<Body> {
        let code = Status::from_header_map(response.headers()).map_or(Code::Ok, |status| status.code());
        if code == Code::Ok && self.method.is_some_and(|method| !method.is_unary()) {
            return response.map(|body| Body::new(StreamBody { body, call: self, messages: Messages::default() }));
        }
        self.end(code);
        response
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.end(Code::Cancelled);
    }
}

/// The body of a streaming response. The status is in its trailers.
struct StreamBody {
    body: Body,
    call: Call,
    messages: Messages,
}

impl http_body::Body for StreamBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = Pin::new(&mut self.body).poll_frame(cx);
        let code = match &frame {
            Poll::Ready(Some(Ok(frame))) => {
                if let (Some(data), Some(method)) = (frame.data_ref(), self.call.method) {
                    let count = self.messages.count(data);
                    self.call.metrics.calls.sent[method.0].fetch_add(count, Relaxed);
                }
                frame.trailers_ref().and_then(Status::from_header_map).map(|status| status.code())
            }
            Poll::Ready(Some(Err(status))) => Some(status.code()),
            Poll::Ready(None) => Some(Code::Ok),
            Poll::Pending => None,
        };
        if let Some(code) = code {
            self.call.end(code);
        }
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}

/// The body of a request with any number of messages.
struct RequestBody {
    body: Body,
    metrics: Arc<Metrics>,
    method: Method,
    messages: Messages,
}

/// Wraps the request body of a bidirectional stream so that its messages are counted. Other bodies are returned
/// unchanged.
pub fn count_messages(metrics: &Arc<Metrics>, method: Method, body: Body) -> Body {
    match METHODS[method.0].1 {
        "bidi_stream" => {
            Body::new(RequestBody { body, metrics: metrics.clone(), method, messages: Messages::default() })
        }
        _ => body,
    }
}

impl http_body::Body for RequestBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = Pin::new(&mut self.body).poll_frame(cx);
        if let Poll::Ready(Some(Ok(frame))) = &frame
            && let Some(data) = frame.data_ref()
        {
            let count = self.messages.count(data);
            self.metrics.calls.received[self.method.0].fetch_add(count, Relaxed);
        }
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}

pub struct Calls {
    started: [AtomicU64; METHODS.len()],
    /// The number of messages received on the streams of each method. Only streams are counted, because every other
    /// request has exactly one message.
    received: [AtomicU64; METHODS.len()],
    /// The number of messages sent on the streams of each method. Every other response has exactly one.
    sent: [AtomicU64; METHODS.len()],
    handled: [[AtomicU64; GRPC_CODES.len()]; METHODS.len()],
    handling: [Histogram<Handling>; METHODS.len()],
}

impl Default for Calls {
    fn default() -> Calls {
        Calls {
            started: from_fn(|_| Default::default()),
            received: from_fn(|_| Default::default()),
            sent: from_fn(|_| Default::default()),
            handled: from_fn(|_| Default::default()),
            handling: from_fn(|_| Default::default()),
        }
    }
}

impl Calls {
    fn started(&self, method: Method) {
        self.started[method.0].fetch_add(1, Relaxed);
    }

    fn handled(&self, method: Method, code: Code) {
        self.handled[method.0][code as usize].fetch_add(1, Relaxed);
    }

    pub fn render(&self, is_extensive: bool, out: &mut String) {
        let _ = writeln!(
            out,
            "# HELP grpc_server_started_total Counts the gRPC calls that have started.\n\
             # TYPE grpc_server_started_total counter"
        );
        for (labels, started) in LABELS.iter().zip(&self.started) {
            let _ = writeln!(out, "grpc_server_started_total{{{labels}}} {}", started.load(Relaxed));
        }
        let count = |values: &[AtomicU64], index: usize| values[index].load(Relaxed);
        let received = |index: usize| match METHODS[index].1 {
            "bidi_stream" => count(&self.received, index),
            _ => count(&self.started, index),
        };
        let sent = |index: usize| match METHODS[index].1 {
            "unary" => count(&self.handled[index], Code::Ok as usize),
            _ => count(&self.sent, index),
        };
        let mut messages = |name: &str, help: &str, value: &dyn Fn(usize) -> u64| {
            let _ = write!(out, "# HELP {name} {help}\n# TYPE {name} counter\n");
            for (index, labels) in LABELS.iter().enumerate() {
                let _ = writeln!(out, "{name}{{{labels}}} {}", value(index));
            }
        };
        messages("grpc_server_msg_received_total", "Counts the gRPC messages received from clients.", &received);
        messages("grpc_server_msg_sent_total", "Counts the gRPC messages sent to clients.", &sent);
        if is_extensive {
            let name = "grpc_server_handling_seconds";
            let help = "Measures how long gRPC calls take. It is exported only with `--metrics=extensive`.";
            Histogram::<Handling>::render_head(name, help, out);
            for (labels, handling) in LABELS.iter().zip(&self.handling) {
                handling.render_series(name, labels, out);
            }
        }
        let _ = writeln!(
            out,
            "# HELP grpc_server_handled_total Counts the gRPC calls that have ended, with any status code.\n\
             # TYPE grpc_server_handled_total counter"
        );
        // As in etcd, export a series for every status code, even while its count is 0. Otherwise `rate()` would miss
        // the first error.
        for (labels, handled) in LABELS.iter().zip(&self.handled) {
            for (code, count) in GRPC_CODES.iter().zip(handled) {
                out.extend(["grpc_server_handled_total{grpc_code=\"", code, "\",", labels, "} "]);
                match count.load(Relaxed) {
                    0 => out.push_str("0\n"),
                    count => out.push_str(&format!("{count}\n")),
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_method_is_found_by_its_path() {
        assert!(METHODS.is_sorted());
        for (index, (path, _)) in METHODS.iter().enumerate() {
            assert_eq!(Method::of(path), Some(Method(index)));
        }
        assert_eq!(Method::of("/etcdserverpb.KV/Nothing"), None);
    }

    #[tokio::test]
    async fn a_call_is_counted_once_it_has_ended() {
        use http_body_util::{BodyExt, Full, StreamBody};

        let metrics = Arc::<Metrics>::default();
        let clock = crate::shared::testing::host().clock;
        let begin = |path| Call::begin(metrics.clone(), &clock, Method::of(path).unwrap());
        let count = |path, code: Code| metrics.calls.handled[Method::of(path).unwrap().0][code as usize].load(Relaxed);
        let (put, snapshot) = ("/etcdserverpb.KV/Put", "/etcdserverpb.Maintenance/Snapshot");
        drop(begin(put));
        begin(put).respond(http::Response::new(Body::new(Full::from("an answer"))));
        begin(put).respond(Status::unavailable("no leader").into_http());
        assert_eq!([Code::Cancelled, Code::Ok, Code::Unavailable].map(|code| count(put, code)), [1, 1, 1]);

        let stream = |end: Status| {
            let mut trailers = http::HeaderMap::new();
            end.add_header(&mut trailers).unwrap();
            let frames = [Frame::data(Bytes::from("chunk")), Frame::trailers(trailers)];
            let frames = futures::stream::iter(frames.map(Ok::<_, Status>));
            begin(snapshot).respond(http::Response::new(Body::new(StreamBody::new(frames))))
        };
        let in_progress = stream(Status::new(Code::Ok, ""));
        assert_eq!(count(snapshot, Code::Ok), 0);
        in_progress.into_body().collect().await.unwrap();
        stream(Status::data_loss("a bad disk")).into_body().collect().await.unwrap();
        drop(stream(Status::new(Code::Ok, "")));
        let codes = [Code::Ok, Code::DataLoss, Code::Cancelled];
        assert_eq!(codes.map(|code| count(snapshot, code)), [1, 1, 1]);
    }

    #[test]
    fn calls_are_exported_by_code() {
        let calls = Calls::default();
        let put = Method::of("/etcdserverpb.KV/Put").unwrap();
        calls.started(put);
        calls.handled(put, Code::Unavailable);
        let mut text = String::new();
        calls.render(true, &mut text);
        assert!(text.contains("grpc_server_handling_seconds_bucket{grpc_method=\"Put\""));
        let labels = "grpc_method=\"Put\",grpc_service=\"etcdserverpb.KV\",grpc_type=\"unary\"";
        assert!(text.contains(&format!("grpc_server_started_total{{{labels}}} 1\n")));
        assert!(text.contains(&format!("grpc_server_handled_total{{grpc_code=\"Unavailable\",{labels}}} 1\n")));
    }
}
