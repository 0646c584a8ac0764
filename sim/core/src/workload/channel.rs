//! A gRPC channel over a simulated connection, so that the generated clients of tonic can use it.
use std::{
    error::Error,
    future::Future,
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Duration,
};

use detcd_history::{NO_ANSWER, NO_CONNECTION, NodeNumber, Text};
use detcd_node::{
    config::KeepAlive,
    proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse},
    runtime::host::{ConnectionKind, Io, Net},
};
use detcd_world::{
    addresses::client_url,
    executor::{self, SimTime},
};
use futures::channel::mpsc::UnboundedSender;
use http::{Request, Response};
use hyper::client::conn::http2;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tonic::{Streaming, body::Body};

use super::{gateway::Route, greeting};

pub type ChannelError = Box<dyn Error + Send + Sync>;

/// The keepalive settings of etcd's clients: how long a connection with an open call may be silent before they send a
/// ping, and how long they wait for the answer. `etcdctl` asks for a ping after 2 s, but Go's gRPC library raises that
/// to 10 s.
const KEEP_ALIVE: KeepAlive = KeepAlive { interval: Duration::from_secs(10), timeout: Duration::from_secs(6) };

#[derive(Clone)]
pub struct Channel {
    sender: http2::SendRequest<Body>,
    /// Whether calls go to the JSON gateway, if it has their method.
    pub uses_gateway: bool,
    /// Whether linearizable ranges are read with RangeStream.
    pub streams_ranges: bool,
    /// The auth token that each call carries.
    pub token: Option<Text>,
    /// The connection's stream for lease renewals, while no renewal uses it.
    pub(super) keep_alive_stream: Arc<Mutex<Option<KeepAliveStream>>>,
}

pub(super) struct KeepAliveStream {
    pub requests: UnboundedSender<LeaseKeepAliveRequest>,
    pub responses: Streaming<LeaseKeepAliveResponse>,
}

impl From<http2::SendRequest<Body>> for Channel {
    fn from(sender: http2::SendRequest<Body>) -> Channel {
        Channel { sender, uses_gateway: false, streams_ranges: false, token: None, keep_alive_stream: Arc::default() }
    }
}

impl Channel {
    /// Connects to a node. An error begins with [`NO_CONNECTION`], or is [`NO_ANSWER`].
    pub async fn connect(net: &dyn Net, node: NodeNumber) -> Result<Channel, String> {
        Channel::connect_with(net, node, KEEP_ALIVE).await
    }

    pub async fn connect_with(net: &dyn Net, node: NodeNumber, keep_alive: KeepAlive) -> Result<Channel, String> {
        Channel::open(net, &client_url(node), keep_alive).await
    }

    /// Like [`Channel::connect_with`], but waits for the member's first frame.
    pub async fn connect_greeted(net: &dyn Net, node: NodeNumber, keep_alive: KeepAlive) -> Result<Channel, String> {
        let io = net.connect(ConnectionKind::Client, &client_url(node)).await.map_err(not_connected)?;
        let (io, greeting) = greeting::listen(io);
        let channel = Channel::over(io, keep_alive).await?;
        greeting.await.map_err(|_| format!("{NO_CONNECTION}: it was closed before the member said anything"))?;
        Ok(channel)
    }

    /// Connects to a URL. This is for a member that is not on one of the cluster's machines.
    pub async fn connect_to(net: &dyn Net, url: &str) -> Result<Channel, String> {
        Channel::open(net, url, KEEP_ALIVE).await
    }

    async fn open(net: &dyn Net, url: &str, keep_alive: KeepAlive) -> Result<Channel, String> {
        Channel::over(net.connect(ConnectionKind::Client, url).await.map_err(not_connected)?, keep_alive).await
    }

    async fn over(io: Io, keep_alive: KeepAlive) -> Result<Channel, String> {
        let mut builder = http2::Builder::new(Spawner);
        builder.timer(SimTime::current()).keep_alive_interval(keep_alive.interval);
        builder.keep_alive_timeout(keep_alive.timeout);
        let handshake = builder.handshake(TokioIo::new(io)).await;
        let (sender, connection) = handshake.map_err(|error| format!("{NO_CONNECTION}: {error}"))?;
        executor::spawn(async move {
            let _ = connection.await; // Calls fail when the connection ends, so its error is not needed.
        });
        Ok(Channel::from(sender))
    }

    pub fn origin(node: NodeNumber) -> http::Uri {
        client_url(node).parse().expect("a URL")
    }
}

impl tower::Service<Request<Body>> for Channel {
    type Response = Response<Body>;
    type Error = ChannelError;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Self::Error>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.sender.poll_ready(cx).map_err(not_sent)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        if let Some(token) = &self.token {
            request.headers_mut().insert("token", token.parse().expect("a token has only letters, digits and signs"));
        }
        if self.uses_gateway
            && let Some(route) = Route::of(&request)
        {
            let mut direct = Channel::from(self.sender.clone());
            return Box::pin(async move {
                let response = direct.call(route.request(request).await?).await?;
                Ok(route.response(response).await?)
            });
        }
        let response = self.sender.try_send_request(request);
        Box::pin(async move {
            let mut error = match response.await {
                Ok(response) => return Ok(response.map(Body::new)),
                Err(error) => error,
            };
            // The error contains the request only if the connection ended before the request was sent.
            let was_sent = error.take_message().is_none();
            let error = error.into_error();
            if was_sent { Err(error.into()) } else { Err(not_sent(error)) }
        })
    }
}

fn not_connected(error: io::Error) -> String {
    match error.kind() {
        io::ErrorKind::TimedOut => NO_ANSWER.to_owned(),
        _ => format!("{NO_CONNECTION}: {error}"),
    }
}

fn not_sent(error: hyper::Error) -> ChannelError {
    format!("{NO_CONNECTION}: {error}").into()
}

/// Polls each future once and spawns a task only if it is not done then, because most futures finish at once.
#[derive(Clone, Copy)]
struct Spawner;

impl<F> hyper::rt::Executor<F> for Spawner
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    fn execute(&self, future: F) {
        let mut future = Box::pin(future);
        if future.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending() {
            executor::spawn(future);
        }
    }
}
