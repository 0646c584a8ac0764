//! Converts a gRPC call to a request to the JSON gateway, and converts the gateway's answer back to gRPC. Clients and
//! checkers therefore need not know which protocol a call uses.
use std::{fmt::Display, sync::LazyLock};

use bytes::{BufMut, Bytes};
use detcd_node::{api::TRACE_KEY, proto::DESCRIPTORS};
use http::{HeaderMap, Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt, Full, StreamBody};
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, MethodDescriptor};
use serde_json::Value;
use tonic::{Code, Status, body::Body};

/// The size of the prefix of a gRPC message, which has a compression flag and the length.
const PREFIX_BYTES: usize = 5;

/// The prefix of the error for a complete answer that no correct gateway would give.
pub const UNREADABLE: &str = "the gateway's answer cannot be read";

/// The methods that clients call, and their paths below `/v3/`. Streams that do not end, and the operator's calls,
/// always use gRPC.
const ROUTES: [(&str, &str); 40] = [
    ("Range", "kv/range"),
    ("Put", "kv/put"),
    ("DeleteRange", "kv/deleterange"),
    ("Txn", "kv/txn"),
    ("Compact", "kv/compaction"),
    ("LeaseGrant", "lease/grant"),
    ("LeaseRevoke", "lease/revoke"),
    ("LeaseKeepAlive", "lease/keepalive"),
    ("LeaseTimeToLive", "lease/timetolive"),
    ("LeaseLeases", "lease/leases"),
    ("MemberList", "cluster/member/list"),
    ("Alarm", "maintenance/alarm"),
    ("Status", "maintenance/status"),
    ("Defragment", "maintenance/defragment"),
    ("Hash", "maintenance/hash"),
    ("HashKV", "maintenance/hashkv"),
    ("Snapshot", "maintenance/snapshot"),
    ("Lock", "lock/lock"),
    ("Unlock", "lock/unlock"),
    ("Campaign", "election/campaign"),
    ("Proclaim", "election/proclaim"),
    ("Leader", "election/leader"),
    ("Resign", "election/resign"),
    ("AuthEnable", "auth/enable"),
    ("AuthDisable", "auth/disable"),
    ("AuthStatus", "auth/status"),
    ("Authenticate", "auth/authenticate"),
    ("UserAdd", "auth/user/add"),
    ("UserGet", "auth/user/get"),
    ("UserList", "auth/user/list"),
    ("UserDelete", "auth/user/delete"),
    ("UserChangePassword", "auth/user/changepw"),
    ("UserGrantRole", "auth/user/grant"),
    ("UserRevokeRole", "auth/user/revoke"),
    ("RoleAdd", "auth/role/add"),
    ("RoleGet", "auth/role/get"),
    ("RoleList", "auth/role/list"),
    ("RoleDelete", "auth/role/delete"),
    ("RoleGrantPermission", "auth/role/grant"),
    ("RoleRevokePermission", "auth/role/revoke"),
];

static TYPES: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(DESCRIPTORS).expect("they were generated"));

/// A method of the gateway.
pub struct Route {
    method: MethodDescriptor,
    path: &'static str,
}

impl Route {
    pub fn of(request: &Request<Body>) -> Option<Route> {
        let (service, name) = request.uri().path().trim_start_matches('/').split_once('/')?;
        let (_, path) = ROUTES.iter().find(|(method, _)| *method == name)?;
        let method = TYPES.get_service_by_name(service)?.methods().find(|method| method.name() == name)?;
        Some(Route { method, path })
    }

    /// Converts a gRPC request, which must have exactly one message.
    pub async fn request(&self, request: Request<Body>) -> Result<Request<Body>, Status> {
        let (head, body) = request.into_parts();
        let bytes = body.collect().await?.to_bytes().slice(PREFIX_BYTES..);
        let message = DynamicMessage::decode(self.method.input(), bytes).expect("a client has just encoded it");
        let json = serde_json::to_vec(&message).expect("every message can be written as JSON");
        let mut request =
            Request::post(format!("http://{}/v3/{}", head.uri.authority().expect("clients have an origin"), self.path));
        for (name, value) in &head.headers {
            request = match name.as_str() {
                TRACE_KEY | "hasleader" => request.header(format!("grpc-metadata-{name}"), value),
                "grpc-timeout" => request.header(name, value),
                "token" => request.header("authorization", value),
                _ => request,
            };
        }
        Ok(request.body(Body::new(Full::new(Bytes::from(json)))).expect("a valid request"))
    }

    pub async fn response(&self, response: Response<Body>) -> Result<Response<Body>, Status> {
        let is_success = response.status().is_success();
        let text = response.into_body().collect().await?.to_bytes();
        let mut messages = Vec::new();
        let end = self.add_messages(&text, is_success, &mut messages).err().unwrap_or_else(|| Status::ok(""));
        let mut trailers = HeaderMap::new();
        end.add_header(&mut trailers)?;
        let frames = [Frame::data(Bytes::from(messages)), Frame::trailers(trailers)];
        Ok(Response::new(Body::new(StreamBody::new(futures::stream::iter(frames.map(Ok::<_, Status>))))))
    }

    /// Converts the gateway's JSON to gRPC messages. A stream has an object with the field `result` for each message,
    /// and an object with `error` if it fails.
    fn add_messages(&self, text: &[u8], is_success: bool, messages: &mut Vec<u8>) -> Result<(), Status> {
        for object in serde_json::Deserializer::from_slice(text).into_iter::<Value>() {
            let object = object.map_err(unreadable)?;
            let result = match self.method.is_server_streaming() {
                true => object.get("result").ok_or(&object["error"]),
                false if is_success => Ok(&object),
                false => Err(&object),
            };
            let message =
                DynamicMessage::deserialize(self.method.output(), result.map_err(status)?).map_err(unreadable)?;
            let message = message.encode_to_vec();
            messages.put_u8(0);
            messages.put_u32(message.len() as u32);
            messages.extend(message);
        }
        if is_success { Ok(()) } else { Err(unreadable("it has the status of an error, but no error in its body")) }
    }
}

fn status(error: &Value) -> Status {
    match (error["code"].as_i64(), error["message"].as_str()) {
        (Some(code), Some(message)) => Status::new(Code::from(code as i32), message),
        _ => unreadable(format_args!("its error {error} lacks a code or a message")),
    }
}

fn unreadable(why: impl Display) -> Status {
    Status::internal(format!("{UNREADABLE}: {why}"))
}
