//! Cuts the traffic of an HTTP/1 connection into items, and reads the calls in it. The calls go to etcd's JSON API or
//! to Kubernetes. A client sends its next request only after the previous answer, so no more than one call is open.
use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;
use detcd_history::{Access, ProgramEvent, Text};
use detcd_sim_core::monitor::trigger::Verb;
use httparse::Status;
use serde_json::Value;

use super::{
    Calls, shorten,
    valve::{Cargo, Item, KeyCall, Lane},
};

const HEADERS_MAX: usize = 100;
/// A longer request is not recorded. Both etcd and Kubernetes refuse it.
const REQUEST_BYTES_MAX: usize = 16 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Api {
    Etcd,
    Kubernetes,
}

pub struct Http1 {
    calls: Calls,
    peer: Text,
    api: Api,
    /// The bytes of an incomplete request.
    request: Vec<u8>,
    /// The start of an answer whose status line is incomplete.
    answer: Vec<u8>,
    /// The call whose answer has not begun.
    open: Option<(u64, Access, Option<KeyCall>)>,
    /// The key of the watch whose events the server is sending.
    watch: Option<Text>,
    /// The description of the last request.
    description: Text,
    /// The bytes of an answer with the status 403, until they have named a missing permission.
    refusal: Option<Vec<u8>>,
}

#[derive(PartialEq)]
struct Request {
    /// The description of the request.
    request: Text,
    access: Access,
    target: Text,
}

impl Http1 {
    pub fn new(calls: Calls, peer: Text, api: Api) -> Http1 {
        Http1 {
            calls,
            peer,
            api,
            request: Vec::new(),
            answer: Vec::new(),
            open: None,
            watch: None,
            description: "".into(),
            refusal: None,
        }
    }

    pub fn sends(&mut self, bytes: &[u8]) -> Item {
        self.request.extend_from_slice(bytes);
        let read = read_request(&self.request, self.api);
        if read != Some(Status::Partial) || self.request.len() > REQUEST_BYTES_MAX {
            self.request.clear();
        }
        let Some(Status::Complete(Request { request, access, target })) = read else {
            return item(bytes, Cargo::Other, Vec::new());
        };
        let number = self.calls.next_number();
        self.description = request.clone();
        self.refusal = None;
        let key_call = KeyCall::new(number, &request, &access).map(|call| {
            let has_object = self.api == Api::Kubernetes && matches!(call.verb, Verb::Write | Verb::Delete);
            KeyCall { object: has_object.then_some(target), ..call }
        });
        let otherwise = if access == Access::Renew { Cargo::Renewal } else { Cargo::Other };
        let cargo = key_call.clone().map_or(otherwise, Cargo::Request);
        self.open = Some((number, access.clone(), key_call));
        let ended = self.watch.take().map(|key| ProgramEvent::WatchEnded { key, has_failed: false });
        let call = ProgramEvent::Call { number, peer: self.peer.clone(), request, access };
        item(bytes, cargo, ended.into_iter().chain([call]).collect())
    }

    /// The network may cut an answer anywhere, so its first bytes wait for the rest of their line. No `bytes` stand for
    /// the end of the connection.
    pub fn receives(&mut self, bytes: &[u8]) -> Vec<Item> {
        self.answer.extend_from_slice(bytes);
        let is_like_status = self.answer.iter().zip(b"HTTP/1.").all(|(byte, expected)| byte == expected);
        let waits = self.open.is_some() && is_like_status && !self.answer.contains(&b'\r') && !bytes.is_empty();
        if waits || self.answer.is_empty() {
            return Vec::new();
        }
        let bytes = std::mem::take(&mut self.answer);
        let mut items = self.cut(&bytes);
        items[0].events.extend(self.denial(&bytes));
        items
    }

    fn denial(&mut self, bytes: &[u8]) -> Option<ProgramEvent> {
        if self.api == Api::Kubernetes && status_line(bytes).is_some_and(|status| status.starts_with("403")) {
            self.refusal = Some(Vec::new());
        }
        let refusal = self.refusal.as_mut()?;
        refusal.extend_from_slice(bytes);
        let permission = shorten(&detcd_kubernetes::missing_permission(refusal)?);
        self.refusal = None;
        Some(ProgramEvent::Denied { request: self.description.clone(), permission })
    }

    fn cut(&mut self, bytes: &[u8]) -> Vec<Item> {
        let status = status_line(bytes).filter(|line| !line.starts_with("100"));
        let Some((status, (number, access, key_call))) = status.and_then(|status| Some((status, self.open.take()?)))
        else {
            return vec![self.rest_of_answer(bytes)];
        };
        // Any other status is the server's decision about the request, such as "not found".
        let mut events = vec![match status.starts_with('5') || status.starts_with("429") {
            true => ProgramEvent::CallFailed { number, why: shorten(&format!("fails with {status}")) },
            false => ProgramEvent::Answer { number, answer: shorten(status) },
        }];
        match access {
            Access::Watch(key) if status.starts_with("200") => {
                self.watch = Some(key.clone());
                events.push(ProgramEvent::Watching { key });
                let head_bytes = bytes.windows(4).position(|it| it == b"\r\n\r\n").map_or(bytes.len(), |at| at + 4);
                let (head, body) = bytes.split_at(head_bytes);
                let body = (!body.is_empty()).then(|| self.rest_of_answer(body));
                [item(head, Cargo::Other, events)].into_iter().chain(body).collect()
            }
            _ => vec![item(bytes, key_call.map_or(Cargo::Other, Cargo::Answer), events)],
        }
    }

    fn rest_of_answer(&mut self, bytes: &[u8]) -> Item {
        let Some(key) = self.watch.clone() else { return item(bytes, Cargo::Other, Vec::new()) };
        let is_last = bytes == b"0\r\n\r\n" || bytes.ends_with(b"\r\n0\r\n\r\n");
        let ended = self.watch.take_if(|_| is_last).map(|key| ProgramEvent::WatchEnded { key, has_failed: false });
        item(bytes, Cargo::Events(vec![key]), ended.into_iter().collect())
    }
}

fn item(bytes: &[u8], cargo: Cargo, events: Vec<ProgramEvent>) -> Item {
    Item::new(Bytes::copy_from_slice(bytes), Lane::Connection, cargo, events)
}

/// Returns the status and its reason, such as `200 OK`, if the bytes begin with a response.
fn status_line(bytes: &[u8]) -> Option<&str> {
    let rest = bytes.strip_prefix(b"HTTP/1.1 ").or(bytes.strip_prefix(b"HTTP/1.0 "))?;
    str::from_utf8(&rest[..rest.iter().position(|byte| *byte == b'\r')?]).ok()
}

/// Returns `None` if the bytes do not begin with a request.
fn read_request(bytes: &[u8], api: Api) -> Option<Status<Request>> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut request = httparse::Request::new(&mut headers);
    let Status::Complete(head_bytes) = request.parse(bytes).ok()? else { return Some(Status::Partial) };
    let header = |name: &str| request.headers.iter().find(|header| header.name.eq_ignore_ascii_case(name));
    let body = match header("content-length") {
        _ if header("transfer-encoding").is_some() => read_chunks(&bytes[head_bytes..])?,
        Some(header) => {
            let len = str::from_utf8(header.value).ok()?.trim().parse().ok()?;
            bytes[head_bytes..].get(..len).map_or(Status::Partial, |body| Status::Complete(body.to_vec()))
        }
        None => Status::Complete(Vec::new()),
    };
    let Status::Complete(body) = body else { return Some(Status::Partial) };
    let (method, target) = request.method.zip(request.path)?;
    let (description, access) = match api {
        Api::Kubernetes => detcd_kubernetes::read_request(method, target, &body),
        Api::Etcd => match access_of_json(target, &body).unwrap_or(Access::Other) {
            Access::Write(keys) if target.contains("/kv/deleterange") => {
                (format!("delete {}", keys[0]), Access::Write(keys))
            }
            access => (format!("{method} {target}"), access),
        },
    };
    Some(Status::Complete(Request { request: shorten(&description), access, target: target.into() }))
}

/// Joins the chunks of a body. The body counts as complete once it is a JSON value, because the request of a watch may
/// stay open.
fn read_chunks(mut bytes: &[u8]) -> Option<Status<Vec<u8>>> {
    let mut body = Vec::new();
    while let Status::Complete((start, len)) = httparse::parse_chunk_size(bytes).ok()? {
        let end = start.checked_add(len.try_into().ok()?)?;
        let Some(chunk) = bytes.get(start..end) else { break };
        body.extend_from_slice(chunk);
        if len == 0 || (chunk.trim_ascii_end().ends_with(b"}") && serde_json::from_slice::<Value>(&body).is_ok()) {
            return Some(Status::Complete(body));
        }
        bytes = bytes.get(end + 2..).unwrap_or_default();
    }
    Some(Status::Partial)
}

/// Reads a request of etcd's JSON API, which accepts the names of fields both as `request_put` and as `requestPut`.
fn access_of_json(target: &str, body: &[u8]) -> Option<Access> {
    let request: Value = serde_json::from_slice(body).ok()?;
    let method = target.split('?').next()?.splitn(3, '/').nth(2)?;
    Some(match method {
        "kv/put" | "kv/deleterange" => Access::Write([bytes_of(&request["key"])?.into()].into()),
        "kv/range" => Access::Read(bytes_of(&request["key"])?.trim_end_matches('\0').into()),
        "kv/txn" => Some(keys_of_txn(&request)).filter(|keys| !keys.is_empty()).map(|it| Access::Write(it.into()))?,
        "lock/lock" | "election/campaign" => Access::Write([format!("{}/", bytes_of(&request["name"])?).into()].into()),
        "lock/unlock" => Access::Write([bytes_of(&request["key"])?.into()].into()),
        "election/proclaim" | "election/resign" => Access::Write([bytes_of(&request["leader"]["key"])?.into()].into()),
        "watch" => {
            let create = request.get("create_request").or(request.get("createRequest"))?;
            Access::Watch(bytes_of(&create["key"])?.trim_end_matches('\0').into())
        }
        "lease/grant" => Access::Grant { ttl_s: request["TTL"].to_string().trim_matches('"').parse().ok()? },
        "lease/keepalive" => Access::Renew,
        _ => return None,
    })
}

fn keys_of_txn(txn: &Value) -> Vec<Text> {
    let operations = ["success", "failure"].into_iter().filter_map(|branch| txn[branch].as_array()).flatten();
    let keys = operations.filter_map(Value::as_object).flatten().flat_map(|(name, request)| match name.as_str() {
        "request_range" | "requestRange" => Vec::new(),
        "request_txn" | "requestTxn" => keys_of_txn(request),
        _ => Vec::from_iter(bytes_of(&request["key"]).map(Text::from)),
    });
    keys.collect()
}

fn bytes_of(value: &Value) -> Option<String> {
    Some(String::from_utf8_lossy(&BASE64_STANDARD.decode(value.as_str()?).ok()?).into_owned())
}
