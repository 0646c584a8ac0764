//! Fuzzes the requests of the JSON gateway. The sample requests also serve as log entries in the samples of the other
//! readers.
use std::sync::LazyLock;

use bytes::Bytes;
use detcd_core::{
    consensus::Entry,
    limits::Limits,
    replica::{Config, Input, Output, Recovered, Replica, bootstrap_log},
    state_machine::membership::Member,
    types::{MemberId, Millis},
};
use detcd_node::api::json::{self, ObjectEnd};

use super::{Reader, mutate, nested};

/// The sample requests. Each row is `(gRPC method, protobuf field number in a log entry, JSON body)`.
const REQUESTS: [(&str, u32, &str); 14] = [
    ("Lease/LeaseGrant", 8, r#"{"TTL":"60","ID":7}"#),
    ("KV/Put", 4, r#"{"key":"YQ==","value":"Yg==","lease":"7","prev_kv":true}"#),
    ("KV/Put", 4, r#"{"key":"Yg==","value":"Yw=="}"#),
    ("KV/Range", 3, r#"{"key":"YQ==","range_end":"AA==","limit":2,"sort_order":"DESCEND","sortTarget":3,"x":[{}]}"#),
    (
        "KV/Txn",
        6,
        r#"{"compare":[{"key":"YQ==","target":"MOD","result":"GREATER","mod_revision":1}],"success":[
        {"request_put":{"key":"Yg==","ignore_value":true}},
        {"request_txn":{"success":[{"request_range":{"key":"YQ==","revision":2}},{"request_put":{"key":"Yw=="}}]}}]}"#,
    ),
    ("KV/DeleteRange", 5, r#"{"key":"Yg==","range_end":"Yw==","prev_kv":true}"#),
    ("KV/Compact", 7, r#"{"revision":3,"physical":true}"#),
    ("Auth/UserAdd", 1100, r#"{"name":"root","hashedPassword":"aGFzaA==","options":{"no_password":false}}"#),
    ("Auth/RoleAdd", 1200, r#"{"name":"r"}"#),
    (
        "Auth/RoleGrantPermission",
        1203,
        r#"{"name":"r","perm":{"permType":"READWRITE","key":"YQ==","range_end":"Yg=="}}"#,
    ),
    ("Auth/UserGrantRole", 1104, r#"{"user":"root","role":"root"}"#),
    ("Maintenance/Alarm", 10, r#"{"action":"ACTIVATE","memberID":"2","alarm":"NOSPACE"}"#),
    ("Lease/LeaseRevoke", 9, r#"{"ID":8}"#),
    ("Auth/AuthEnable", 1000, "{}"),
];

/// The reader of gateway requests. The first byte of an input chooses the method.
pub static GATEWAY: Reader = Reader {
    name: "gateway",
    samples: LazyLock::new(|| {
        (0..).zip(REQUESTS).map(|(number, (.., text))| [&[number], text.as_bytes()].concat()).collect()
    }),
    damage: mutate::bytes,
    read: |input| input.split_first().is_some_and(|(method, text)| to_protobuf(usize::from(*method), text).is_some()),
    excesses: || vec![nested("\x04", r#"{"success":[{"request_txn":"#, "}]}", "")],
};

fn to_protobuf(method: usize, text: &[u8]) -> Option<Vec<u8>> {
    let (name, ..) = REQUESTS[method % REQUESTS.len()];
    let kind = json::method(&format!("etcdserverpb.{name}")).expect("a method of the API").input();
    json::to_protobuf(kind, &text[..ObjectEnd::default().find(text).unwrap_or(text.len())]).ok()
}

/// Returns the log of a new cluster of two members, which are called 1 and 2.
pub fn new_log() -> Recovered {
    let member = |id| Member { id: MemberId(id), ..Member::initial("m", vec![format!("http://m{id}:2380")], "") };
    bootstrap_log(&[member(1), member(2)])
}

/// Encodes each sample request as a log entry of term 2. The entries continue the log from [`new_log`].
pub fn entries() -> Vec<Entry> {
    let entry = |(number, (_, tag, text)): (usize, &(&str, u32, &str))| {
        let request = to_protobuf(number, text.as_bytes()).expect("the samples are valid");
        let header = mutate::field(100, &[8, number as u8 + 1]);
        let data = Bytes::from([mutate::field(*tag, &request), header].concat());
        Entry { term: 2, index: 3 + number as u64, data, ..Entry::default() }
    };
    REQUESTS.iter().enumerate().map(entry).collect()
}

/// Starts member 1, gives it these inputs, and lets it apply what is committed. Returns the member unless it has
/// halted.
pub fn run(recovered: Recovered, inputs: impl IntoIterator<Item = Input>) -> Option<Replica> {
    let config = Config {
        id: MemberId(1),
        name: "m".into(),
        client_urls: Vec::new(),
        cluster_version: "3.6.0".into(),
        heartbeat_ms: 100,
        election_ms: 1_000,
        request_bytes_max: 1 << 20,
        limits: Limits::DEFAULT,
        watch_progress_ms: 1_000,
        lease_checkpoint_ms: None,
        strict_reconfig_check: true,
        pre_vote: true,
        learners_max: 1,
        seed: 1,
    };
    let (mut replica, mut outputs) = (Replica::new(config, recovered), Vec::new());
    for input in inputs.into_iter().chain([Input::InboxEmpty, Input::Tick { now: Millis(100) }, Input::InboxEmpty]) {
        replica.step(input, &mut outputs);
        if outputs.drain(..).any(|output| matches!(output, Output::Halt(_) | Output::Removed)) {
            return None;
        }
    }
    Some(replica)
}
