//! The simulated network, as a program's client uses it.
mod balanced;
mod settings;

use std::{
    future::{Future, poll_fn},
    io,
    net::IpAddr,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use detcd_sim_core::{
    engine::runner::Inside,
    programs::wiretap::{Calls, Observed},
    world::{
        addresses::{CLIENT_PORT, NodeNumber, node_ip},
        net::{ProcessNet, SimStream},
    },
};
use hyper_util::rt::TokioIo;
use tonic::transport::Channel;

pub use self::{balanced::BalancedChannel, settings::ClientSettings};
use crate::runtime::{Connection, poll_outside};

/// [`Network::channel`]: a client that hears nothing for this long, and then gets no answer to a ping for as long again, connects anew.
const SILENCE_MAX: Duration = Duration::from_secs(1);
/// [`Network::channel`]: a connection that is not there after this time is tried anew.
const CONNECT_MAX: Duration = Duration::from_secs(2);

/// The network as one machine sees it. Clones belong to the same machine.
#[derive(Clone)]
pub struct Network {
    inside: Inside,
    net: ProcessNet,
    /// Counts the connections.
    opened: Arc<AtomicUsize>,
    calls: Calls,
}

impl Network {
    pub(crate) fn of(inside: &Inside, ip: IpAddr, calls: Calls) -> Network {
        Network { inside: inside.clone(), net: inside.cluster.net.sockets(ip), opened: Arc::default(), calls }
    }

    /// The channel that `etcd_client::Client::connect(all_members, None)` makes in production. It sends no pings and has no timeouts,
    /// so a call or a watch whose member falls silent waits for minutes.
    ///
    /// ```ignore
    /// let client = Client::from_channel(Channel::Custom(network.default_channel().into()), None).await?;
    /// ```
    pub fn default_channel(&self) -> BalancedChannel {
        self.channel_with(ClientSettings::new())
    }

    /// The channel that `etcd_client::Client::connect` makes in production if the service gives it these settings.
    ///
    /// # Panics
    /// If the settings name no member, or one that does not exist.
    #[track_caller]
    pub fn channel_with(&self, settings: ClientSettings) -> BalancedChannel {
        let endpoint = settings.endpoint();
        let members = settings.members.unwrap_or_else(|| (1..=self.members()).collect());
        assert!(!members.is_empty(), "ClientSettings::with_members: expected at least one member, such as [1]");
        for member in &members {
            self.expect_member(*member);
        }
        BalancedChannel::new(self, &members, &endpoint)
    }

    /// A channel for the test's own calls. It pings after a second of silence, gives up the connection after another, and fails over
    /// to the member after the one that its machine tried last. An attempt to connect ends after two seconds.
    ///
    /// **The client in production does none of this**, unless it is set to. So a service that hangs there may pass with this channel.
    /// Give a service [`Network::default_channel`] or [`Network::channel_with`].
    pub fn channel(&self) -> Channel {
        self.connect(None)
    }

    /// A channel to one member, from 1. It pings as [`Network::channel`] does; the client in production does not. For a service use
    /// [`ClientSettings::with_members`].
    #[track_caller]
    pub fn channel_to(&self, member: usize) -> Channel {
        self.expect_member(member);
        self.connect(Some(member))
    }

    /// The number of machines on which members run at first. The others are spare.
    fn members(&self) -> usize {
        self.inside.scenario.cluster.nodes
    }

    #[track_caller]
    fn expect_member(&self, member: usize) {
        let machines = self.inside.cluster.nodes.len();
        assert!((1..=machines).contains(&member), "there is no member {member}; they have the numbers 1 to {machines}");
    }

    fn connect(&self, member: Option<usize>) -> Channel {
        let network = self.clone();
        let connector = tower::service_fn(move |_: http::Uri| {
            let network = network.clone();
            async move {
                let next = member.unwrap_or_else(|| network.opened.fetch_add(1, Relaxed) % network.members() + 1);
                io::Result::Ok(network.observe(Connection::new(Box::new(network.open(next).await?)), next))
            }
        });
        let settings = ClientSettings::new().with_keep_alive(SILENCE_MAX, SILENCE_MAX);
        settings.with_connect_timeout(CONNECT_MAX).endpoint().connect_with_connector_lazy(connector)
    }

    async fn open(&self, member: usize) -> io::Result<SimStream> {
        let mut connecting = pin!(self.net.connect_to((node_ip(member), CLIENT_PORT)));
        poll_fn(|cx| poll_outside(cx, |cx| connecting.as_mut().poll(cx))).await
    }

    fn observe<S>(&self, connection: S, member: usize) -> TokioIo<Observed<S>> {
        TokioIo::new(self.calls.observe(connection, NodeNumber(member)))
    }
}
