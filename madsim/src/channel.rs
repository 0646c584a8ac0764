//! This gRPC channel runs on madsim. Tonic's own channel cannot, because it needs tokio's tasks, timers and sockets.
//!
//! Each call goes to a random endpoint, or, if that endpoint cannot be reached, to the next one that accepts a
//! connection. No call is sent twice. There are no timeouts and no pings.
use std::sync::Arc;

use http::{Request, Response, Uri};
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::TokioIo;
use madsim::rand::{Rng, thread_rng};
use parking_lot::Mutex;
use tonic::{Status, body::Body};
use tower::{BoxError, service_fn, util::BoxCloneSyncService};

use crate::net;

/// `etcd_client::Channel::Custom` takes this type.
pub type Channel = BoxCloneSyncService<Request<Body>, Response<Body>, BoxError>;

/// Returns a channel to endpoints of the form `http://host:port`. It connects at the first call, and again after a
/// failure.
///
/// Each madsim node needs an IP address and a channel of its own, because a connection belongs to the node that opened
/// it.
pub fn channel(endpoints: &[impl AsRef<str>]) -> Channel {
    assert!(!endpoints.is_empty(), "a channel needs at least one endpoint");
    let endpoint = |url: &str| Endpoint { url: url.to_owned(), connection: Mutex::default() };
    let endpoints: Arc<[Endpoint]> = endpoints.iter().map(|url| endpoint(url.as_ref())).collect();
    Channel::new(service_fn(move |request| call(endpoints.clone(), request)))
}

async fn call(endpoints: Arc<[Endpoint]>, mut request: Request<Body>) -> Result<Response<Body>, BoxError> {
    let first = thread_rng().gen_range(0..endpoints.len());
    let mut failures = Vec::new();
    for endpoint in endpoints[first..].iter().chain(&endpoints[..first]) {
        match endpoint.connection().await {
            Ok(mut connection) => {
                let origin = Uri::builder().scheme("http").authority(net::address(&endpoint.url)?);
                *request.uri_mut() = origin.path_and_query(request.uri().path()).build()?;
                return Ok(connection.send_request(request).await?.map(Body::new));
            }
            Err(error) => failures.push(format!("cannot connect to {}: {error}", endpoint.url)),
        }
    }
    Err(Status::unavailable(failures.join("; ")).into())
}

struct Endpoint {
    url: String,
    connection: Mutex<Option<SendRequest<Body>>>,
}

impl Endpoint {
    /// Returns the open connection, or opens a new one.
    async fn connection(&self) -> Result<SendRequest<Body>, BoxError> {
        let known = self.connection.lock().clone();
        if let Some(open) = known.filter(|connection| !connection.is_closed()) {
            return Ok(open);
        }
        let stream = TokioIo::new(net::connect(&self.url).await?);
        let (connection, task) = http2::handshake(Spawner, stream).await?;
        madsim::task::spawn(task);
        *self.connection.lock() = Some(connection.clone());
        Ok(connection)
    }
}

/// This executor starts hyper's tasks on the caller's node.
#[derive(Clone)]
struct Spawner;

impl<F: Future<Output: Send> + Send + 'static> hyper::rt::Executor<F> for Spawner {
    fn execute(&self, task: F) {
        madsim::task::spawn(task);
    }
}
