//! Steps that call the JSON API of the member n1. Some of them have a well-known mistake.
use std::{
    io::{self, BufRead, BufReader, Read, Write},
    net::TcpStream,
    thread::{sleep, spawn},
    time::Duration,
};

use base64::{Engine, prelude::BASE64_STANDARD};
use serde_json::{Value, json};

const PAUSE: Duration = Duration::from_millis(100);

/// Takes a step such as `put KEY VALUE`.
pub fn take(step: &str) {
    match step.split(' ').collect::<Vec<_>>()[..] {
        ["put", key, value] => drop(retry(PAUSE, || put(key, value, "0"))),
        ["put-without-pause", key] => drop(retry(Duration::from_millis(1), || put(key, "", "0"))),
        ["delete", key] => drop(retry(PAUSE, || call("kv/deleterange", &json!({ "key": encode(key) })))),
        // A retry adds a second key.
        ["append", prefix] => drop(retry(PAUSE, || put(&format!("{prefix}{}", count(prefix)?), "", "0"))),
        ["idle-if-any", prefix] if retry(PAUSE, || count(prefix)) > 0 => sleep(Duration::MAX),
        ["idle-if-any", _] => {}
        ["count", key] => (0..u64::MAX).for_each(|number| {
            retry(PAUSE, || put(key, &number.to_string(), "0"));
            sleep(5 * PAUSE);
        }),
        ["watch", prefix, again] => while watch(prefix).is_err() && again == "again" {},
        ["watch-in-thread", prefix] => {
            let prefix = prefix.to_owned();
            spawn(move || watch(&prefix));
        }
        ["register", key, again] => while retry(PAUSE, || register(key)) && again == "again" {},
        _ => panic!("there is no step {step:?}"),
    }
}

fn encode(text: &str) -> String {
    BASE64_STANDARD.encode(text)
}

fn range_of(prefix: &str) -> Value {
    json!({ "key": encode(prefix), "range_end": encode(&format!("{prefix}~")) })
}

fn retry<T>(pause: Duration, attempt: impl Fn() -> io::Result<T>) -> T {
    loop {
        match attempt() {
            Ok(result) => return result,
            Err(_) => sleep(pause),
        }
    }
}

fn send(method: &str, request: &Value) -> io::Result<TcpStream> {
    let mut stream = TcpStream::connect("n1:2379")?;
    let body = request.to_string();
    let head = format!("POST /v3/{method} HTTP/1.1\r\nhost: n1\r\nconnection: close\r\ncontent-length: {}", body.len());
    stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes())?;
    Ok(stream)
}

fn call(method: &str, request: &Value) -> io::Result<Value> {
    let mut stream = send(method, request)?;
    stream.set_read_timeout(Some(Duration::from_secs(1)))?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    match answer.find('{').zip(answer.rfind('}')).filter(|_| answer.starts_with("HTTP/1.1 200")) {
        Some((start, end)) => Ok(serde_json::from_str(&answer[start..=end])?),
        None => Err(io::Error::other(answer)),
    }
}

fn put(key: &str, value: &str, lease: &str) -> io::Result<Value> {
    call("kv/put", &json!({ "key": encode(key), "value": encode(value), "lease": lease }))
}

fn count(prefix: &str) -> io::Result<usize> {
    Ok(call("kv/range", &range_of(prefix))?["kvs"].as_array().map_or(0, Vec::len))
}

/// Prints a line for each response with events, until the connection ends.
fn watch(prefix: &str) -> io::Result<()> {
    sleep(PAUSE);
    for line in BufReader::new(send("watch", &json!({ "create_request": range_of(prefix) }))?).lines() {
        if line?.contains("\"events\"") {
            println!("event");
        }
    }
    Err(io::ErrorKind::UnexpectedEof.into())
}

/// Puts a key with a lease of three seconds, and renews the lease. Returns true once the lease has expired.
fn register(key: &str) -> io::Result<bool> {
    let granted = call("lease/grant", &json!({ "TTL": 3 }))?;
    let lease = granted["ID"].as_str().unwrap();
    put(&format!("{key}{lease}"), "", lease)?;
    while !retry(PAUSE, || call("lease/keepalive", &json!({ "ID": lease })))["result"]["TTL"].is_null() {
        sleep(5 * PAUSE);
    }
    Ok(true)
}
