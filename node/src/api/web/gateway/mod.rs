//! The JSON gateway: `POST /v3/kv/range` with a JSON object calls `etcdserverpb.KV/Range`, and answers with a JSON
//! object. etcd sets up its gateway with `registerGateway` in `server/embed/serve.go`.
//!
//! Each request becomes a gRPC call of this member, so that JSON and gRPC requests behave the same. If the method
//! answers with a stream, each message becomes one line.
mod answers;
mod requests;
pub mod websocket;

use std::{iter::from_fn, sync::Arc};

use bytes::Bytes;
use futures::{Stream, StreamExt, stream};
use http::{
    HeaderValue, Method, Response, StatusCode, Version,
    header::{CONTENT_LENGTH, CONTENT_TYPE, WWW_AUTHENTICATE},
};
use http_body::Frame;
use http_body_util::{Full, StreamBody};
use prost_reflect::MethodDescriptor;
use serde_json::{Value, json};
use tonic::{Code, Status, body::Body};

use self::answers::Answers;
use crate::api::{Api, grpc::grpc_go, json};

/// The routing table: each URL path after `/v3/`, with the gRPC method that it calls.
pub const ROUTES: &[(&str, &str)] = &[
    ("kv/range", "etcdserverpb.KV/Range"),
    ("kv/put", "etcdserverpb.KV/Put"),
    ("kv/deleterange", "etcdserverpb.KV/DeleteRange"),
    ("kv/txn", "etcdserverpb.KV/Txn"),
    ("kv/compaction", "etcdserverpb.KV/Compact"),
    ("watch", "etcdserverpb.Watch/Watch"),
    ("lease/grant", "etcdserverpb.Lease/LeaseGrant"),
    ("lease/revoke", "etcdserverpb.Lease/LeaseRevoke"),
    ("kv/lease/revoke", "etcdserverpb.Lease/LeaseRevoke"),
    ("lease/keepalive", "etcdserverpb.Lease/LeaseKeepAlive"),
    ("lease/timetolive", "etcdserverpb.Lease/LeaseTimeToLive"),
    ("kv/lease/timetolive", "etcdserverpb.Lease/LeaseTimeToLive"),
    ("lease/leases", "etcdserverpb.Lease/LeaseLeases"),
    ("kv/lease/leases", "etcdserverpb.Lease/LeaseLeases"),
    ("cluster/member/add", "etcdserverpb.Cluster/MemberAdd"),
    ("cluster/member/remove", "etcdserverpb.Cluster/MemberRemove"),
    ("cluster/member/update", "etcdserverpb.Cluster/MemberUpdate"),
    ("cluster/member/list", "etcdserverpb.Cluster/MemberList"),
    ("cluster/member/promote", "etcdserverpb.Cluster/MemberPromote"),
    ("maintenance/alarm", "etcdserverpb.Maintenance/Alarm"),
    ("maintenance/status", "etcdserverpb.Maintenance/Status"),
    ("maintenance/defragment", "etcdserverpb.Maintenance/Defragment"),
    ("maintenance/hash", "etcdserverpb.Maintenance/Hash"),
    ("maintenance/hashkv", "etcdserverpb.Maintenance/HashKV"),
    ("maintenance/snapshot", "etcdserverpb.Maintenance/Snapshot"),
    ("maintenance/transfer-leadership", "etcdserverpb.Maintenance/MoveLeader"),
    ("maintenance/downgrade", "etcdserverpb.Maintenance/Downgrade"),
    ("auth/enable", "etcdserverpb.Auth/AuthEnable"),
    ("auth/disable", "etcdserverpb.Auth/AuthDisable"),
    ("auth/status", "etcdserverpb.Auth/AuthStatus"),
    ("auth/authenticate", "etcdserverpb.Auth/Authenticate"),
    ("auth/user/add", "etcdserverpb.Auth/UserAdd"),
    ("auth/user/get", "etcdserverpb.Auth/UserGet"),
    ("auth/user/list", "etcdserverpb.Auth/UserList"),
    ("auth/user/delete", "etcdserverpb.Auth/UserDelete"),
    ("auth/user/changepw", "etcdserverpb.Auth/UserChangePassword"),
    ("auth/user/grant", "etcdserverpb.Auth/UserGrantRole"),
    ("auth/user/revoke", "etcdserverpb.Auth/UserRevokeRole"),
    ("auth/role/add", "etcdserverpb.Auth/RoleAdd"),
    ("auth/role/get", "etcdserverpb.Auth/RoleGet"),
    ("auth/role/list", "etcdserverpb.Auth/RoleList"),
    ("auth/role/delete", "etcdserverpb.Auth/RoleDelete"),
    ("auth/role/grant", "etcdserverpb.Auth/RoleGrantPermission"),
    ("auth/role/revoke", "etcdserverpb.Auth/RoleRevokePermission"),
    ("lock/lock", "v3lockpb.Lock/Lock"),
    ("lock/unlock", "v3lockpb.Lock/Unlock"),
    ("election/campaign", "v3electionpb.Election/Campaign"),
    ("election/proclaim", "v3electionpb.Election/Proclaim"),
    ("election/leader", "v3electionpb.Election/Leader"),
    ("election/observe", "v3electionpb.Election/Observe"),
    ("election/resign", "v3electionpb.Election/Resign"),
];

/// Messages longer than this are converted on another thread.
const LONG_BYTES: usize = 64 << 10;
/// The memory that all connections share for long JSON answers. It counts their size as protobuf; the JSON needs
/// several times as much.
pub const UNSENT_JSON_BYTES_MAX: usize = 64 << 20;

/// Returns whether this module answers requests for the path.
pub fn has(path: &str) -> bool {
    below(path).is_some()
}

/// Returns the part of the path after `/v3/`, or after `/v3beta/`, which is etcd 3.3's name for it.
fn below(path: &str) -> Option<&str> {
    path.strip_prefix("/v3/").or_else(|| path.strip_prefix("/v3beta/"))
}

fn method_at(path: &str) -> Option<MethodDescriptor> {
    let path = below(path)?;
    let (_, name) = ROUTES.iter().find(|(route, _)| *route == path)?;
    Some(json::method(name).expect("each route is for a method of a `.proto` file"))
}

/// Answers a gateway request. [`has`] must be true for its path.
pub async fn respond<B>(api: Arc<Api>, request: http::Request<B>) -> Response<Body>
where
    B: http_body::Body<Data = Bytes> + Send + Unpin + 'static,
{
    let Some(method) = method_at(request.uri().path()) else {
        return failed(&Status::not_found("Not Found"), false);
    };
    if request.method() != Method::POST {
        return failed(&Status::unimplemented("Method Not Allowed"), false);
    }
    let is_stream = method.is_server_streaming();
    // As in etcd, each message of a stream is one chunk. Clients such as etcd3gw parse each chunk by itself.
    let part_bytes = if is_stream && request.version() == Version::HTTP_11 { usize::MAX } else { LONG_BYTES };
    let answers = async {
        let mut answers = Answers::begin(api.clone(), request, &method).await?;
        Ok::<_, Status>((answers.next().await?, answers))
    };
    match answers.await {
        Err(status) => failed(&status, is_stream),
        Ok((first, answers)) if is_stream => {
            let lines = stream::iter(first).chain(answers.into_lines());
            succeeded(&api, lines, part_bytes)
        }
        Ok((Some(answer), _)) => {
            let len = answer.len();
            let mut response = succeeded(&api, stream::iter([answer]), part_bytes);
            response.headers_mut().insert(CONTENT_LENGTH, len.into());
            response
        }
        Ok((None, _)) => failed(&Status::internal("the call ended without an answer"), false),
    }
}

/// Builds the response for a successful call. Long texts are sent in parts, so that a slow client can be distinguished
/// from a client that reads nothing.
fn succeeded(api: &Api, texts: impl Stream<Item = Bytes> + Send + 'static, part_bytes: usize) -> Response<Body> {
    let chunks = texts.flat_map(move |mut text| {
        stream::iter(from_fn(move || {
            let chunk = text.split_to(text.len().min(part_bytes));
            (!chunk.is_empty()).then_some(chunk)
        }))
    });
    let unsent = api.unsent.clone();
    let frames = chunks.map(move |chunk| Ok::<_, Status>(Frame::data(unsent.part(chunk))));
    let mut response = response(StatusCode::OK, Body::new(StreamBody::new(frames)));
    // etcd's gateway passes on the headers of its gRPC call.
    response.headers_mut().insert("grpc-metadata-content-type", HeaderValue::from_static(grpc_go::CONTENT_TYPE));
    response
}

/// Returns the HTTP response for a failed call. It follows grpc-gateway's `handleForwardResponseStreamError` for a
/// stream, and its `DefaultHTTPErrorHandler` otherwise.
fn failed(status: &Status, is_stream: bool) -> Response<Body> {
    let text = if is_stream { error_line(status) } else { error(status).to_string() };
    let mut response = response(http_status(status.code()), Body::new(Full::new(Bytes::from(text))));
    if status.code() == Code::Unauthenticated
        && !is_stream
        && let Ok(message) = status.message().parse()
    {
        response.headers_mut().insert(WWW_AUTHENTICATE, message);
    }
    response
}

/// Returns the last line of a stream that has failed.
fn error_line(status: &Status) -> String {
    format!("{}\n", json!({ "error": error(status) }))
}

fn error(status: &Status) -> Value {
    json!({ "code": status.code() as i32, "message": status.message() })
}

fn response(status: StatusCode, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::Cancelled => StatusCode::from_u16(499).expect("it has three digits"),
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

/// Runs `work`, which converts a message of `bytes` bytes. It runs inline if the message is short, and on another
/// thread otherwise.
async fn compute<T: Send + 'static>(
    api: &Api,
    bytes: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Status> {
    if bytes <= LONG_BYTES {
        return Ok(work());
    }
    let result = api.long_reads.acquire(1).await.run(&*api.host.threads, work).await;
    result.ok_or_else(|| Status::unavailable("etcdserver: server stopped"))
}
