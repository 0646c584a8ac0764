//! A client of the API servers, for the simulator's own calls.
use std::{error::Error, time::Duration};

use bytes::Bytes;
use detcd_world::{executor, net::ProcessNet};
use http::{Method, Request, StatusCode, header};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use serde_json::Value;

use crate::balancer::{Balancer, HOST, Server};

const TIMEOUT: Duration = Duration::from_secs(3);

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
    pub body: Value,
}

impl Client {
    pub fn new(net: ProcessNet, balancer: Balancer) -> Client {
        Client { net, balancer, connection: None, failures: 0 }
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
