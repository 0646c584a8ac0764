//! A program's client reaches the members through the simulated network.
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

use detcd_engine::runner::Inside;
use detcd_history::NodeNumber;
use detcd_programs::calls::Calls;
use detcd_world::{
    addresses::{CLIENT_PORT, node_ip},
    net::{ProcessNet, SimStream},
};
use hyper_util::rt::TokioIo;
use tonic::transport::Channel;

pub use self::{balanced::BalancedChannel, settings::ClientSettings};
use crate::runtime::{Connection, poll_outside};

/// [`Network::channel`] sends a ping after this much silence. It waits the same time for the answer, and then
/// reconnects.
const SILENCE_MAX: Duration = Duration::from_secs(1);
/// [`Network::channel`] gives up an attempt to connect after this time.
const CONNECT_MAX: Duration = Duration::from_secs(2);

/// A `Network` is one machine's access to the simulated network. Clones belong to the same machine.
#[derive(Clone)]
pub struct Network {
    inside: Inside,
    net: ProcessNet,
    /// The number of connections opened so far. It is used to send each new connection to the next member.
    opened: Arc<AtomicUsize>,
    calls: Calls,
}

impl Network {
    pub(crate) fn of(inside: &Inside, ip: IpAddr, calls: Calls) -> Network {
        Network { inside: inside.clone(), net: inside.cluster.net.sockets(ip), opened: Arc::default(), calls }
    }

    /// Returns a channel like the one that `etcd_client::Client::connect(all_members, None)` creates in production. It
    /// sends no pings and has no timeouts, so a call or a watch waits for minutes if its member goes silent.
    ///
    /// Pass it to `etcd-client` as `Client::from_channel(Channel::Custom(network.default_channel().into()), None)`. A
    /// client that tonic has generated accepts it as it is:
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use detcd_node::proto::etcdserverpb::{PutRequest, kv_client::KvClient};
    /// detcd_test::Test::default().seeds(1..=2).run(|world| async move {
    ///     detcd_test::sleep(Duration::from_secs(3)).await; // The members elect a leader.
    ///     let mut client = KvClient::new(world.network().default_channel());
    ///     let put = PutRequest { key: "greeting".into(), value: "hello".into(), ..Default::default() };
    ///     let answer = client.put(put).await.unwrap().into_inner();
    ///     assert_eq!(answer.header.unwrap().revision, 2);
    /// });
    /// ```
    pub fn default_channel(&self) -> BalancedChannel {
        self.channel_with(ClientSettings::new())
    }

    /// Returns a channel like the one that `etcd_client::Client::connect` creates in production with these settings.
    ///
    /// # Panics
    /// It panics if the settings name no member, or a member that does not exist.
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

    /// Returns a channel for the test's own calls. It sends a ping after one second of silence and drops the connection
    /// if the ping is not answered within a second. It then fails over to the next member, in a round-robin order that
    /// is kept per machine. An attempt to connect times out after two seconds.
    ///
    /// **A production client does none of this** unless it is configured to, so a service that hangs in production may
    /// pass with this channel. Give your service [`Network::default_channel`] or [`Network::channel_with`] instead.
    pub fn channel(&self) -> Channel {
        self.connect(None)
    }

    /// Returns a channel to a single member, for the test's own calls. Members are numbered from 1. The channel sends
    /// pings like [`Network::channel`], which a production client does not. For a service, use
    /// [`ClientSettings::with_members`].
    #[track_caller]
    pub fn channel_to(&self, member: usize) -> Channel {
        self.expect_member(member);
        self.connect(Some(member))
    }

    /// Returns the number of machines that run a member at the start. The others are spares.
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
                io::Result::Ok(TokioIo::new(network.observe(network.open(next).await?, next)))
            }
        });
        let settings = ClientSettings::new().with_keep_alive(SILENCE_MAX, SILENCE_MAX);
        settings.with_connect_timeout(CONNECT_MAX).endpoint().connect_with_connector_lazy(connector)
    }

    async fn open(&self, member: usize) -> io::Result<SimStream> {
        let mut connecting = pin!(self.net.connect_to((node_ip(member), CLIENT_PORT)));
        poll_fn(|cx| poll_outside(cx, |cx| connecting.as_mut().poll(cx))).await
    }

    fn observe(&self, stream: SimStream, member: usize) -> Connection {
        Connection::new(Box::new(self.calls.observe(stream, NodeNumber(member))))
    }
}
