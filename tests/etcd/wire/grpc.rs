//! Compares gRPC responses. It uses hyper's client, which passes on headers and trailers unchanged.
use super::{Difference, Transcript, assert_same, compare};
use bytes::Bytes;
use detcd_node::proto::etcdserverpb::{
    LeaseKeepAliveRequest, LeaseRevokeRequest, MemberRemoveRequest, PutRequest, RangeRequest, WatchCreateRequest,
    WatchRequest, watch_request::RequestUnion,
};
use detcd_tests::support::{
    Addresses, Certificates, Cluster, Kind, ReferenceEtcd,
    clients::{auth, calls::runtime},
    net::{
        grpc::{Channel, origin},
        http::Site,
    },
    wait,
};
use http::{HeaderMap, HeaderValue, Request};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use tokio::{sync::mpsc, time::timeout};
use tonic::{
    Status,
    body::Body,
    codegen::tokio_stream::{StreamExt, wrappers::UnboundedReceiverStream},
};
use tower::ServiceExt;

const RANGE: &str = "/etcdserverpb.KV/Range";
const WATCH: &str = "/etcdserverpb.Watch/Watch";
const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
const REMOVE: &str = "/etcdserverpb.Cluster/MemberRemove";
/// A gRPC length prefix that announces a message of 16 MiB.
const TOO_LARGE: &[u8] = &[0, 1, 0, 0, 0];
/// A gRPC message with invalid protobuf: its first field has a tag but no value.
const NO_PROTOBUF: &[u8] = &[0, 0, 0, 0, 1, 8];

const DIFFERENCES: &[Difference] = &[
    Difference {
        cases: "",
        lines: &["trailer grpc-message: \"\""],
        reason: "a call that succeeds has no empty message, as with etcd over TLS",
    },
    Difference { cases: "no protobuf", lines: &["reason"], reason: "the reason is that of the library for protobuf" },
    Difference { cases: "gzip", lines: &["header grpc-encoding", "data"], reason: "answers are not compressed" },
];

struct Case {
    name: &'static str,
    path: &'static str,
    header: Option<(&'static str, &'static str)>,
    /// The messages of the request. Each is sent once the previous one has been answered.
    messages: Vec<Vec<u8>>,
}

fn case(name: &'static str, path: &'static str, messages: &[&[u8]]) -> Case {
    Case { name, path, header: None, messages: messages.iter().map(|message| message.to_vec()).collect() }
}

impl Case {
    fn with(self, name: &'static str, value: &'static str) -> Case {
        Case { header: Some((name, value)), ..self }
    }
}

fn framed(message: impl prost::Message) -> Vec<u8> {
    let message = message.encode_to_vec();
    [&[0], &(message.len() as u32).to_be_bytes()[..], &message].concat()
}

fn range() -> Vec<u8> {
    framed(RangeRequest { key: "k".into(), ..Default::default() })
}

fn cases() -> Vec<Case> {
    let put = framed(PutRequest { key: "k".into(), value: "v".into(), ..Default::default() });
    let create = RequestUnion::CreateRequest(WatchCreateRequest { key: "k".into(), ..Default::default() });
    let watch = framed(WatchRequest { request_union: Some(create) });
    let renewal = framed(LeaseKeepAliveRequest { id: 1 });
    let empty = framed(());
    vec![
        case("a put", "/etcdserverpb.KV/Put", &[&put]),
        case("a range", RANGE, &[&range()]),
        case("a list by tonic", "/etcdserverpb.Cluster/MemberList", &[&empty]),
        case("a stream that ends", KEEP_ALIVE, &[&renewal, &renewal]),
        case("no key", RANGE, &[&empty]),
        case("no lease", "/etcdserverpb.Lease/LeaseRevoke", &[&framed(LeaseRevokeRequest { id: 1 })]),
        case("no member", REMOVE, &[&framed(MemberRemoveRequest { id: 1 })]),
        case("no role", "/etcdserverpb.Auth/RoleGet", &[&empty]),
        case("no leader of an election", "/v3electionpb.Election/Leader", &[&empty]),
        case("unknown service", "/a.B/C", &[&empty]),
        case("unknown method of KV", "/etcdserverpb.KV/Nothing", &[&empty]),
        case("unknown method of Cluster", "/etcdserverpb.Cluster/Nothing", &[&empty]),
        case("unknown method of Watch", "/etcdserverpb.Watch/Nothing", &[&empty]),
        case("no method", "/nothing", &[&empty]),
        case("unknown compression", RANGE, &[&range()]).with("grpc-encoding", "100% <z\u{e9}> {#?}"),
        case("unknown compression of a stream", KEEP_ALIVE, &[&renewal]).with("grpc-encoding", "zstd"),
        case("gzip", RANGE, &[&range()]).with("grpc-encoding", "gzip"),
        case("a subtype", RANGE, &[&range()]).with("content-type", "application/grpc+proto"),
        case("a subtype and an error", RANGE, &[&empty]).with("content-type", "application/grpc+proto"),
        case("too large", RANGE, &[TOO_LARGE]),
        case("too large for tonic", "/v3electionpb.Election/Campaign", &[TOO_LARGE]),
        case("too large in a watch", WATCH, &[&watch, TOO_LARGE]),
        case("too large in a renewal", KEEP_ALIVE, &[&renewal, TOO_LARGE]),
        case("no protobuf", RANGE, &[NO_PROTOBUF]),
        case("no protobuf for tonic", REMOVE, &[NO_PROTOBUF]),
        case("no protobuf in a watch", WATCH, &[&watch, NO_PROTOBUF]),
        case("no protobuf in a renewal", KEEP_ALIVE, &[&renewal, NO_PROTOBUF]),
    ]
}

fn cases_with_users() -> Vec<Case> {
    let snapshot = "/etcdserverpb.Maintenance/Snapshot";
    vec![
        case("no token", RANGE, &[&range()]),
        case("a wrong token", RANGE, &[&range()]).with("token", "wrong.1"),
        case("a wrong token for a stream", snapshot, &[&framed(())]).with("token", "wrong.1"),
    ]
}

fn header_lines(place: &str, headers: &HeaderMap, lines: &mut Vec<String>) {
    for (name, value) in headers {
        let value = String::from_utf8_lossy(value.as_bytes());
        let reason = ["unmarshalling request: ", "the received message: "].map(|start| value.split_once(start));
        match reason.into_iter().flatten().next() {
            Some((_, reason)) => {
                lines.push(format!("{place} {name}: {:?}", &value[..value.len() - reason.len()]));
                lines.push(format!("reason {reason}"));
            }
            None => lines.push(format!("{place} {name}: {value:?}")),
        }
    }
}

async fn call(site: &Site, Case { path, header, messages, .. }: Case) -> Vec<String> {
    let (sender, receiver) = mpsc::unbounded_channel();
    let frames = UnboundedReceiverStream::new(receiver).map(|data| Ok::<_, Status>(Frame::data(Bytes::from(data))));
    let url = format!("{}{path}", origin(site).to_string().trim_end_matches('/'));
    let request = Request::post(url).header("content-type", "application/grpc").header("te", "trailers");
    let mut request = request.body(Body::new(StreamBody::new(frames))).expect("a request");
    if let Some((name, value)) = header {
        request.headers_mut().insert(name, HeaderValue::from_bytes(value.as_bytes()).expect("a header"));
    }
    // The request ends when the last sender is dropped.
    let mut messages = Vec::from_iter(messages.into_iter().map(|message| (sender.clone(), message))).into_iter();
    drop(sender);
    let mut send_next = || drop(messages.next().map(|(sender, message)| sender.send(message)));
    send_next();
    let channel = Channel::connect(site).await.expect("a connection");
    let (head, mut body) = channel.oneshot(request).await.expect("an answer").into_parts();
    let mut lines = vec![head.status.to_string()];
    header_lines("header", &head.headers, &mut lines);
    while let Some(frame) = body.frame().await {
        match frame.map(Frame::into_data) {
            Ok(Ok(data)) if data.is_empty() => {}
            Ok(Ok(data)) => {
                lines.push(format!("data {data:?}"));
                send_next();
            }
            Ok(Err(trailers)) => header_lines("trailer", trailers.trailers_ref().expect("trailers"), &mut lines),
            Err(error) => lines.push(format!("error {error:?}")),
        }
    }
    lines
}

fn call_all(site: &Site, cases: Vec<Case>) -> Transcript {
    let runtime = runtime();
    let calls = cases.into_iter().map(|case| {
        let name = case.name;
        (name.to_owned(), runtime.block_on(async { timeout(wait::BOUND, call(site, case)).await }).expect(name))
    });
    calls.collect()
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn calls_have_the_headers_messages_and_trailers_of_etcd() {
    let talk = |site: &Site| {
        let without_users = call_all(site, cases());
        auth::enable(site);
        [without_users, call_all(site, cases_with_users())].concat()
    };
    compare(&ReferenceEtcd::find(), talk, DIFFERENCES);
}

/// With TLS etcd serves gRPC through Go's HTTP server, which always puts the status into trailers.
#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn calls_with_tls_have_the_statuses_of_etcd() {
    let reference = ReferenceEtcd::find();
    let addresses = Addresses::reserve_tls(1);
    let certificates = Certificates::make();
    let transcripts = [Kind::Etcd36, Kind::Detcd].map(|kind| {
        let mut cluster = Cluster::prepare_tls(&reference.server(kind), &addresses, &certificates);
        cluster.start_all();
        let mut transcript = call_all(&cluster.members[0].site(), cases());
        for (_, lines) in &mut transcript {
            let status = lines.iter().filter_map(|line| line.split_once(' ')).map(|(_, header)| header.to_owned());
            *lines =
                status.filter(|line| line.starts_with("grpc-status") || line.starts_with("grpc-message")).collect();
            lines.sort();
        }
        transcript
    });
    assert_same(transcripts, &[]);
}
