//! Connections to an etcd endpoint: tonic's generated clients on hyper's HTTP/2 client.
//!
//! tonic's own transport is not used, because it adds a buffer and a task switch to every call.
//!
//! The submodules contain calls that several modules make. This module uses no other module of the crate.
pub mod auth;
pub mod fan_out;
pub mod fill;
pub mod watches;

use std::{fmt, pin::Pin, str::FromStr, task};

use bytes::Bytes;
use detcd_node::proto::etcdserverpb::{
    auth_client::AuthClient, cluster_client::ClusterClient, kv_client::KvClient, lease_client::LeaseClient,
    maintenance_client::MaintenanceClient, watch_client::WatchClient,
};
use futures::future::join_all;
use http::HeaderValue;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::TcpStream;
use tonic::{Status, body::Body};

use crate::Failure;

/// The `host:port` of a server without TLS.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    address: String,
    /// The authentication token that is sent with each call.
    token: Option<HeaderValue>,
}

impl Endpoint {
    pub fn loopback(port: u16) -> Endpoint {
        Endpoint { address: format!("127.0.0.1:{port}"), token: None }
    }

    pub fn with_token(self, token: Option<HeaderValue>) -> Endpoint {
        Endpoint { token, ..self }
    }

    pub fn token(&self) -> Option<&str> {
        self.token.as_ref()?.to_str().ok()
    }
}

impl FromStr for Endpoint {
    type Err = String;

    fn from_str(text: &str) -> Result<Endpoint, String> {
        if text.starts_with("https://") {
            return Err("TLS is not supported, give a plain http:// endpoint".into());
        }
        let address = text.strip_prefix("http://").unwrap_or(text).trim_end_matches('/');
        let port = address.rsplit_once(':').filter(|(host, _)| !host.is_empty()).map(|(_, port)| port.parse::<u16>());
        match port {
            Some(Ok(_)) => Ok(Endpoint { address: address.into(), token: None }),
            _ => Err("expected host:port".into()),
        }
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str(&self.address)
    }
}

/// The gRPC clients of one TCP connection. Clones share the connection. If a workload needs another etcd service, add a
/// client for it here.
#[derive(Clone)]
pub struct Connection {
    pub auth: AuthClient<Channel>,
    pub kv: KvClient<Channel>,
    pub lease: LeaseClient<Channel>,
    pub cluster: ClusterClient<Channel>,
    pub maintenance: MaintenanceClient<Channel>,
    pub watch: WatchClient<Channel>,
    channel: Channel,
    origin: http::Uri,
}

impl Connection {
    pub async fn open(endpoint: &Endpoint) -> Result<Connection, Failure> {
        let failed = |what: String| Failure::Run(format!("cannot connect to {endpoint}: {what}; is a server running?"));
        let stream = TcpStream::connect(&endpoint.address).await.map_err(|error| failed(error.to_string()))?;
        stream.set_nodelay(true).map_err(|error| failed(error.to_string()))?;
        let handshake = http2::Builder::new(TokioExecutor::new()).handshake(TokioIo::new(stream)).await;
        let (sender, driver) = handshake.map_err(|error| failed(error.to_string()))?;
        // The connection's result is ignored. If the connection breaks, the calls on it report the failure.
        tokio::spawn(async move { drop(driver.await) });
        let origin =
            http::Uri::builder().scheme("http").authority(endpoint.address.as_str()).path_and_query("/").build();
        let origin = origin.map_err(|error| failed(error.to_string()))?;
        let channel = Channel { sender, token: endpoint.token.clone() };
        // Like etcd's own client, these clients accept responses of any size.
        Ok(Connection {
            auth: AuthClient::with_origin(channel.clone(), origin.clone()),
            kv: KvClient::with_origin(channel.clone(), origin.clone()).max_decoding_message_size(usize::MAX),
            lease: LeaseClient::with_origin(channel.clone(), origin.clone()).max_decoding_message_size(usize::MAX),
            cluster: ClusterClient::with_origin(channel.clone(), origin.clone()),
            maintenance: MaintenanceClient::with_origin(channel.clone(), origin.clone()),
            watch: WatchClient::with_origin(channel.clone(), origin.clone()).max_decoding_message_size(usize::MAX),
            channel,
            origin,
        })
    }

    /// Sends a request with exactly this body, and returns the response without reading its body. A path with a dot
    /// names a gRPC service and is sent as a gRPC call. Any other path is sent as a GET.
    pub async fn raw(&self, path: &str, body: Bytes) -> Result<http::Response<hyper::body::Incoming>, hyper::Error> {
        let is_grpc = path.contains('.');
        let uri = format!("{}{path}", self.origin.to_string().trim_end_matches('/'));
        let builder = http::Request::builder().uri(uri).method(if is_grpc { "POST" } else { "GET" });
        let builder =
            if is_grpc { builder.header("content-type", "application/grpc").header("te", "trailers") } else { builder };
        let is_compressed = body.first() == Some(&1);
        let builder = if is_compressed { builder.header("grpc-encoding", "gzip") } else { builder };
        tower::Service::call(&mut self.channel.clone(), builder.body(Body::new(Full::new(body))).expect("a valid path"))
            .await
    }
}

/// The number of clients that [`make_calls`] uses.
pub const CALLERS: u64 = 16;

/// Makes `count` calls, numbered from 0. They are spread over a few clients, each with its own connection.
pub async fn make_calls(
    endpoints: &[Endpoint],
    count: u64,
    call: impl AsyncFn(&mut Connection, u64) -> Result<(), Status>,
) -> Result<(), Failure> {
    let callers = (0..CALLERS).map(async |caller| {
        let mut connection = Connection::open(&endpoints[caller as usize % endpoints.len()]).await?;
        for number in (caller..count).step_by(CALLERS as usize) {
            let failed = |status: Status| Failure::Run(format!("cannot prepare the servers: {}", status.message()));
            call(&mut connection, number).await.map_err(failed)?;
        }
        Ok(())
    });
    join_all(callers).await.into_iter().collect()
}

/// Returns the values of the named metrics of a server. A metric that the server lacks is NaN.
pub async fn metrics<const N: usize>(endpoint: &Endpoint, names: [&str; N]) -> [f64; N] {
    let text = async {
        let connection = Connection::open(endpoint).await.ok()?;
        let response = connection.raw("/metrics", Bytes::new()).await.ok()?;
        String::from_utf8(response.into_body().collect().await.ok()?.to_bytes().to_vec()).ok()
    };
    let text = text.await.unwrap_or_default();
    names.map(|name| {
        let value = |line: &str| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok();
        text.lines().find_map(value).unwrap_or(f64::NAN)
    })
}

/// Adapts hyper's request sender to the trait that generated clients need.
#[derive(Clone)]
pub struct Channel {
    sender: http2::SendRequest<Body>,
    token: Option<HeaderValue>,
}

impl tower::Service<http::Request<Body>> for Channel {
    type Response = http::Response<hyper::body::Incoming>;
    type Error = hyper::Error;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Self::Error>> + Send>>;

    fn poll_ready(&mut self, cx: &mut task::Context<'_>) -> task::Poll<Result<(), Self::Error>> {
        self.sender.poll_ready(cx)
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        if let Some(token) = &self.token {
            request.headers_mut().insert("token", token.clone());
        }
        Box::pin(self.sender.send_request(request))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_host_and_port() {
        #[track_caller]
        fn check(text: &str, expected: Result<&str, &str>) {
            let parsed = text.parse::<Endpoint>().map(|endpoint| endpoint.to_string());
            assert_eq!(parsed.as_deref().map_err(String::as_str), expected);
        }
        check("127.0.0.1:2379", Ok("127.0.0.1:2379"));
        check("http://localhost:2379/", Ok("localhost:2379"));
        check("http://[::1]:2379", Ok("[::1]:2379"));
        check("localhost", Err("expected host:port"));
        check(":2379", Err("expected host:port"));
        check("localhost:99999", Err("expected host:port"));
        check("https://localhost:2379", Err("TLS is not supported, give a plain http:// endpoint"));
    }
}
