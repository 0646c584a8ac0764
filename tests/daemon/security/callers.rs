//! Calls each method in the table of `SECURITY.md` three times: without a token, as a user that lacks the permission,
//! and as a user that has every permission but not the root role.
use bytes::Bytes;
use detcd_node::api::{json, paths};
use detcd_tests::support::{
    clients::{
        auth::{self, call, log_in},
        calls::runtime,
    },
    net::{
        grpc::{Channel, origin},
        http::{self as plain, Site},
    },
    wait,
};
use http_body_util::{BodyExt, Full};
use serde_json::{Value, json};
use tonic::{Status, body::Body};
use tower::Service;

use super::{start, table};

/// The keys `other` and `secret`, in base64. The second one is attached to lease 7.
const OTHER: &str = "b3RoZXI=";
const SECRET: &str = "c2VjcmV0";

/// Returns a request that is valid enough to reach the permission check. Each method ignores the fields that it does
/// not have.
fn request(method: &str) -> Value {
    match method {
        "Auth/Authenticate" => json!({ "name": "ann", "password": "apple" }),
        "KV/Txn" => json!({ "success": [{ "request_put": { "key": OTHER } }] }),
        "Watch/Watch" => json!({ "create_request": { "key": OTHER } }),
        // The lock must not be named `other` like the election, because a campaign would then wait for the lock's
        // holder.
        "Lock/Lock" => json!({ "name": SECRET }),
        "Lease/LeaseGrant" => json!({ "TTL": 600 }),
        "Maintenance/Alarm" => json!({ "action": "DEACTIVATE", "alarm": "NOSPACE" }),
        _ if method.starts_with("Auth/") => {
            json!({ "name": "other", "user": "other", "role": "other", "password": "x", "perm": { "key": OTHER } })
        }
        _ => json!({
            "key": OTHER, "name": OTHER, "ID": 7, "keys": true, "leader": { "key": OTHER }, "peerURLs": ["http://127.0.0.1:1"],
        }),
    }
}

/// Sends a POST request with the content type `kind`. Returns the first data frame of the response as text, or the gRPC
/// status if the response has no data.
async fn post(site: &Site, path: &str, kind: &str, token: &str, body: Vec<u8>) -> String {
    let mut request = http::Request::post(format!("{}{path}", origin(site))).header("content-type", kind);
    if !token.is_empty() {
        request = request.header("authorization", token);
    }
    let request = request.body(Body::new(Full::new(Bytes::from(body)))).expect("a valid request");
    let mut channel = Channel::connect(site).await.expect("a connection");
    let (head, mut body) = channel.call(request).await.expect("a response").into_parts();
    let text =
        |headers| Status::from_header_map(headers).map(|status| format!("{:?}: {}", status.code(), status.message()));
    if let Some(error) = text(&head.headers) {
        return error;
    }
    let first = tokio::time::timeout(wait::BOUND, body.frame()).await.expect("an answer in time");
    match first.expect("an answer").expect("the connection lasts").into_data() {
        Ok(data) => String::from_utf8_lossy(&data).into_owned(),
        Err(frame) => text(frame.trailers_ref().expect("trailers")).expect("a status"),
    }
}

/// Calls the method over gRPC and at each of its gateway paths, and returns the responses.
async fn answers(site: &Site, method: &str, token: &str) -> Vec<String> {
    let text = request(table::short(method)).to_string();
    // The gateway cannot convert requests for the services `Repair` and `Usage`, which it does not know. An empty
    // message is valid for those methods.
    let message = json::method(method).map(|known| json::to_protobuf(known.input(), text.as_bytes()).expect(method));
    let message = message.unwrap_or_default();
    let framed = [&[0], &(message.len() as u32).to_be_bytes()[..], &message].concat();
    let mut answers = vec![post(site, method, "application/grpc", token, framed).await];
    // A second call for the same lock or election would block until the first one releases it.
    let waits = !is_denial(&answers[0]) && ["Lock/Lock", "Election/Campaign"].contains(&table::short(method));
    for (path, _) in paths::gateway().iter().filter(|(_, called)| *called == method && !waits) {
        answers.push(post(site, &format!("v3/{path}"), "application/json", token, text.clone().into()).await);
    }
    answers
}

fn is_denial(answer: &str) -> bool {
    answer.contains("user name is empty") || answer.contains("permission denied")
}

/// Returns three tokens: an empty one, one for ann, and one for bob. ann may read only an unrelated key, and bob may
/// read and write all keys.
fn tokens(site: &Site) -> [String; 3] {
    let steps = [
        ("lease/grant", json!({ "ID": 7, "TTL": 600 })),
        ("kv/put", json!({ "key": SECRET, "lease": 7 })),
        ("auth/user/add", json!({ "name": "bob", "password": "banana" })),
        ("auth/role/add", json!({ "name": "all" })),
        (
            "auth/role/grant",
            json!({ "name": "all", "perm": { "permType": "READWRITE", "key": "AA==", "range_end": "AA==" } }),
        ),
        ("auth/user/grant", json!({ "user": "bob", "role": "all" })),
    ];
    for (path, body) in steps {
        call(site, "", path, body).expect(path);
    }
    auth::enable(site);
    [String::new(), log_in(site, "ann", "apple").expect("a token"), log_in(site, "bob", "banana").expect("a token")]
}

fn denials(who: &str) -> [bool; 3] {
    match who {
        "anyone" => [false, false, false],
        "any user" => [true, false, false],
        "a user with the permission" => [true, true, false],
        "root" => [true, true, true],
        other => panic!("the table has an unknown kind of caller: {other}"),
    }
}

#[test]
fn each_method_denies_the_callers_that_the_table_does_not_name() {
    let Some(cluster) = start(&[("bcrypt-cost", "4")]) else { return };
    let site = cluster.members[0].site();
    let tokens = tokens(&site);
    let methods = table::methods();
    let runtime = runtime();
    for row in table::rows_of("gRPC") {
        let method = methods.iter().find(|method| table::short(method) == row.path).expect("the method exists");
        for (token, is_denied) in tokens.iter().zip(denials(row.who)) {
            for answer in runtime.block_on(answers(&site, method, token)) {
                let is_unknown = answer.starts_with("Unimplemented") || answer.contains("Not Found");
                assert!(is_denial(&answer) == is_denied && !is_unknown, "{row:?} with the token {token:?}: {answer}");
            }
        }
    }
    for row in table::rows_of("peers").filter(|row| row.who != "anyone") {
        for (token, is_denied) in tokens.iter().zip(denials(row.who)) {
            let headers = [("Authorization", token.as_str())];
            let headers = &headers[..usize::from(!token.is_empty())];
            let answer = plain::send(cluster.members[0].address.peer, &format!("POST {}5", row.path), headers, "");
            assert_eq!(is_denial(&answer.expect("a response").body), is_denied, "{row:?} with the token {token:?}");
        }
    }
}
