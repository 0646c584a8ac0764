//! Calls of the JSON gateway with a token, and the users that tests log in as.
use crate::support::net::http::{self, Site};
use serde_json::{Value, json};

/// The key `k`, in base64 for the JSON gateway.
pub const KEY: &str = "aw==";

/// Calls the JSON gateway. An empty token is not sent. On failure, returns the server's error message.
pub fn call(site: &Site, token: &str, path: &str, body: Value) -> Result<Value, String> {
    let headers = [("Authorization", token)];
    let headers = &headers[..usize::from(!token.is_empty())];
    let answer = http::send(site, &format!("POST /v3/{path}"), headers, &body.to_string());
    let answer = answer.map_err(|error| error.to_string())?;
    let body: Value = serde_json::from_str(&answer.body).map_err(|_| answer.body.clone())?;
    if answer.status == 200 { Ok(body) } else { Err(body["message"].as_str().unwrap_or_default().to_owned()) }
}

pub fn log_in(site: &Site, name: &str, password: &str) -> Result<String, String> {
    let answer = call(site, "", "auth/authenticate", json!({ "name": name, "password": password }))?;
    Ok(answer["token"].as_str().expect("a token").to_owned())
}

/// Enables authentication with two users: root with the password `secret`, and ann with the password `apple`, who may
/// read `k`.
pub fn enable(site: &Site) {
    let steps = [
        ("user/add", json!({ "name": "root", "password": "secret" })),
        ("user/grant", json!({ "user": "root", "role": "root" })),
        ("user/add", json!({ "name": "ann", "password": "apple" })),
        ("role/add", json!({ "name": "reader" })),
        ("role/grant", json!({ "name": "reader", "perm": { "permType": "READ", "key": KEY } })),
        ("user/grant", json!({ "user": "ann", "role": "reader" })),
        ("enable", json!({})),
    ];
    for (path, body) in steps {
        call(site, "", &format!("auth/{path}"), body).unwrap_or_else(|error| panic!("{path}: {error}"));
    }
}
