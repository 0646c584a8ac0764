//! A client of the API servers, for the simulator's own calls.
use std::{error::Error, time::Duration};

use bytes::Bytes;
use detcd_world::{executor, net::ProcessNet};
use http::{Method, Request, StatusCode, header};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};

use crate::{
    balancer::{Balancer, HOST, Server},
    json::{name_of, namespace_of},
};

const TIMEOUT: Duration = Duration::from_secs(3);
/// The interval at which the stand-ins look for work, and repeat a call that has failed.
pub const TICK: Duration = Duration::from_millis(100);

type Connection = SendRequest<Full<Bytes>>;

pub struct Client {
    net: ProcessNet,
    balancer: Balancer,
    connection: Option<Connection>,
    /// The number of calls that have got no answer. Each of them moves the client to the next server.
    failures: u64,
}

/// A call of the API.
#[derive(Debug, PartialEq)]
pub struct Call {
    pub method: Method,
    pub path: String,
    /// The body, which for `PATCH` is a JSON merge patch (RFC 7386) or, if it is an array, a JSON patch (RFC 6902).
    /// A pod gets a strategic merge patch, which keeps the conditions of other writers.
    pub body: Value,
}

impl Call {
    pub fn post(path: impl Into<String>, body: Value) -> Call {
        Call { method: Method::POST, path: path.into(), body }
    }

    pub fn patch(path: impl Into<String>, body: Value) -> Call {
        Call { method: Method::PATCH, path: path.into(), body }
    }

    /// Changes the status of an object of the core group.
    pub fn status(resource: &str, object: &Value, status: Value) -> Call {
        Call::patch(path_of(resource, object) + "/status", json!({ "metadata": identity(object), "status": status }))
    }
}

/// Returns the path of an object of the core group.
pub fn path_of(resource: &str, object: &Value) -> String {
    format!("/api/v1/namespaces/{}/{resource}/{}", namespace_of(object), name_of(object))
}

/// Returns the metadata for a call. The uid keeps that call from hitting a new object with the same name.
pub fn identity(object: &Value) -> Value {
    json!({ "name": name_of(object), "uid": object["metadata"]["uid"] })
}

impl Client {
    pub fn new(net: ProcessNet, balancer: Balancer) -> Client {
        Client { net, balancer, connection: None, failures: 0 }
    }

    /// Repeats a call until it has taken effect. Fails if the API server rejects it.
    pub(crate) async fn insist(&mut self, call: &Call) -> Result<(), String> {
        loop {
            match self.call(call).await {
                Some((status, _)) if status.is_success() || status == StatusCode::CONFLICT => return Ok(()),
                Some((status, body)) if status.is_client_error() && status != StatusCode::TOO_MANY_REQUESTS => {
                    return Err(format!("{} is answered with {}", call.path, String::from_utf8_lossy(&body)));
                }
                _ => executor::sleep(TICK).await,
            }
        }
    }

    /// Returns the status and the body of the answer, or `None` if there is no answer.
    pub(crate) async fn call(&mut self, call: &Call) -> Option<(StatusCode, Bytes)> {
        let attempt = async {
            let mut connection = match self.connection.take() {
                Some(connection) => connection,
                None => connect(&self.net, &self.balancer.choose(self.failures)?).await?,
            };
            let answer = send(&mut connection, call).await?;
            self.connection = Some(connection);
            Ok::<_, Box<dyn Error>>(answer)
        };
        let answer = executor::timeout(TIMEOUT, attempt).await.and_then(Result::ok);
        self.failures += u64::from(answer.is_none());
        answer
    }
}

/// Whether this API server says that it is ready.
pub async fn is_ready(net: &ProcessNet, server: &Server) -> bool {
    let call = Call { method: Method::GET, path: "/readyz".into(), body: Value::Null };
    let attempt = async { send(&mut connect(net, server).await?, &call).await };
    matches!(executor::timeout(TIMEOUT, attempt).await, Some(Ok((StatusCode::OK, _))))
}

async fn connect(net: &ProcessNet, Server { address, .. }: &Server) -> Result<Connection, Box<dyn Error>> {
    let stream = net.connect_to(((*address.ip()).into(), address.port())).await?;
    stream.close_at_death();
    let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    executor::spawn(async move {
        let _ = connection.await; // Calls fail when the connection ends, so its error is not needed.
    });
    Ok(sender)
}

async fn send(connection: &mut Connection, call: &Call) -> Result<(StatusCode, Bytes), Box<dyn Error>> {
    let kind = match call.method {
        Method::PATCH if call.body.is_array() => "application/json-patch+json",
        Method::PATCH if call.path.split('/').nth(5) == Some("pods") => "application/strategic-merge-patch+json",
        Method::PATCH => "application/merge-patch+json",
        _ => "application/json",
    };
    let body = if call.body.is_null() { Bytes::new() } else { call.body.to_string().into() };
    let request = Request::builder().method(&call.method).uri(&call.path).header(header::HOST, HOST);
    let request = request.header(header::USER_AGENT, "kubelet").header(header::CONTENT_TYPE, kind);
    connection.ready().await?;
    let response = connection.send_request(request.body(Full::new(body))?).await?;
    Ok((response.status(), response.into_body().collect().await?.to_bytes()))
}
