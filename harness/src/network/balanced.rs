//! This channel is built like the one of `etcd_client::Client::connect`: it has a connection to each member, and
//! tower's balancer chooses among them.
//!
//! Tonic's own balanced channel takes no connector, so it always opens real sockets. This module builds an equivalent
//! channel from the same components.
use std::{
    io, mem,
    sync::Arc,
    task::{Context, Poll, ready},
};

use detcd_world::{
    executor,
    seed::{ChaCha8Rng, Rng, Seed},
};
use futures::{
    FutureExt, TryFutureExt,
    future::{self, BoxFuture},
};
use http::{Request, Response};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tonic::{
    body::Body,
    transport::{Channel, Endpoint, Error},
};
use tower::{
    BoxError, Service,
    balance::p2c::Balance,
    buffer::{Buffer, future::ResponseFuture},
    discover::ServiceList,
    load::Load,
    util::{BoxCloneService, BoxCloneSyncService, BoxService, rng},
};

use super::Network;
use crate::runtime::WeakConnection;

/// This many calls may wait for a connection, as in tonic.
const CALLS_WAITING_MAX: usize = 1024;

type Answer = BoxFuture<'static, Result<Response<Body>, BoxError>>;

/// A `BalancedChannel` behaves like the channel that `etcd_client::Client::connect` creates. Clones share their
/// connections.
///
/// Each call goes to a random member, and no call is retried. A member gets no calls while the client is connecting to
/// it. If that attempt fails, one call receives the error. Unless the client sends pings, a member that has gone silent
/// keeps its connection and its share of the calls.
///
/// Pass it to `etcd-client` as `Channel::Custom(channel.into())`. Clients that tonic generates accept it as it is.
#[derive(Clone)]
pub struct BalancedChannel(Buffer<Request<Body>, Answer>);

impl BalancedChannel {
    pub(super) fn new(network: &Network, members: &[usize], endpoint: &Endpoint) -> BalancedChannel {
        let member = |number: &usize| Member {
            network: network.clone(),
            number: *number,
            endpoint: endpoint.clone(),
            connection: Arc::default(),
            state: State::Idle,
        };
        let members = ServiceList::new(members.iter().map(member).collect::<Vec<_>>());
        let balance = Balance::from_rng(members, Choices(Seed(executor::random()).rng()));
        BalancedChannel(Buffer::new(BoxService::new(balance), CALLS_WAITING_MAX))
    }
}

impl Service<Request<Body>> for BalancedChannel {
    type Response = Response<Body>;
    type Error = BoxError;
    type Future = ResponseFuture<Answer>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        self.0.call(request)
    }
}

/// Newer versions of `etcd-client` expect this type in `Channel::Custom`.
impl From<BalancedChannel> for BoxCloneSyncService<Request<Body>, Response<Body>, BoxError> {
    fn from(channel: BalancedChannel) -> Self {
        BoxCloneSyncService::new(channel)
    }
}

/// Older versions of `etcd-client` expect this type in `Channel::Custom`.
impl From<BalancedChannel> for BoxCloneService<Request<Body>, Response<Body>, BoxError> {
    fn from(channel: BalancedChannel) -> Self {
        BoxCloneService::new(channel)
    }
}

/// The balancer's random number generator. It is seeded, so that the run's seed decides which member gets a call.
struct Choices(ChaCha8Rng);

impl rng::Rng for Choices {
    fn next_u64(&mut self) -> u64 {
        self.0.next_u64()
    }
}

/// The tower service that represents one member in the balancer. Tonic's channel alone would not do, because it reports
/// that it is ready while it is still connecting.
struct Member {
    network: Network,
    number: usize,
    endpoint: Endpoint,
    /// The latest connection to the member.
    connection: Arc<Mutex<WeakConnection>>,
    state: State,
}

enum State {
    Idle,
    /// A connection attempt is in progress. It runs in its own task, because a real kernel also continues to connect
    /// while the client makes no calls.
    Connecting(JoinHandle<Result<Channel, Error>>),
    Connected(Channel),
    /// The next call gets this error.
    Failed(BoxError),
}

impl Member {
    fn connect(&self) -> JoinHandle<Result<Channel, Error>> {
        let network = self.network.clone();
        let number = self.number;
        let latest = self.connection.clone();
        let connector = tower::service_fn(move |_: http::Uri| {
            let network = network.clone();
            let latest = latest.clone();
            async move {
                let stream = network.open(number).await?;
                stream.close_at_death();
                let connection = network.observe(stream, number);
                *latest.lock() = connection.downgrade();
                io::Result::Ok(TokioIo::new(connection))
            }
        });
        let endpoint = self.endpoint.clone();
        tokio::spawn(async move { endpoint.connect_with_connector(connector).await })
    }
}

impl Service<Request<Body>> for Member {
    type Response = Response<Body>;
    type Error = BoxError;
    type Future = Answer;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        loop {
            self.state = match &mut self.state {
                State::Idle => State::Connecting(self.connect()),
                State::Connecting(task) => match ready!(task.poll_unpin(cx))? {
                    Ok(channel) => State::Connected(channel),
                    Err(error) => State::Failed(error.into()),
                },
                State::Connected(_) if self.connection.lock().has_ended() => State::Idle,
                State::Connected(channel) => return channel.poll_ready(cx).map_err(BoxError::from),
                State::Failed(_) => return Poll::Ready(Ok(())),
            };
        }
    }

    fn call(&mut self, request: Request<Body>) -> Answer {
        if let State::Connected(channel) = &mut self.state {
            return channel.call(request).err_into().boxed();
        }
        let State::Failed(error) = mem::replace(&mut self.state, State::Idle) else {
            unreachable!("the balancer calls only a member that is ready");
        };
        future::err(error).boxed()
    }
}

/// As in tonic, all members count as equally busy.
impl Load for Member {
    type Metric = usize;

    fn load(&self) -> usize {
        0
    }
}
