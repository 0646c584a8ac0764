//! What a service sets when it connects.
use std::time::Duration;

use tonic::transport::Endpoint;

/// The settings of a client, for [`Network::channel_with`]. The methods have the names, the meaning and the defaults of those of
/// `etcd_client::ConnectOptions::new()`, which `Client::from_channel` does not apply to a channel.
///
/// [`Network::channel_with`]: crate::Network::channel_with
#[derive(Debug, Clone)]
pub struct ClientSettings {
    /// `None`: all members with which the cluster begins.
    pub(super) members: Option<Vec<usize>>,
    /// The interval and the timeout of pings.
    keep_alive: Option<(Duration, Duration)>,
    keep_alive_while_idle: bool,
    timeout: Option<Duration>,
    connect_timeout: Option<Duration>,
}

impl Default for ClientSettings {
    fn default() -> ClientSettings {
        ClientSettings::new()
    }
}

impl ClientSettings {
    /// All members, no pings and no timeouts.
    pub const fn new() -> ClientSettings {
        ClientSettings {
            members: None,
            keep_alive: None,
            keep_alive_while_idle: true,
            timeout: None,
            connect_timeout: None,
        }
    }

    /// The members, from 1, whose addresses the service gives to `Client::connect`.
    pub fn with_members(self, members: impl IntoIterator<Item = usize>) -> ClientSettings {
        ClientSettings { members: Some(members.into_iter().collect()), ..self }
    }

    /// The client pings a member that has been silent for `interval`. Without an answer after `timeout` it ends the connection.
    pub fn with_keep_alive(self, interval: Duration, timeout: Duration) -> ClientSettings {
        ClientSettings { keep_alive: Some((interval, timeout)), ..self }
    }

    /// Whether the client also pings while no call is open.
    pub fn with_keep_alive_while_idle(self, enabled: bool) -> ClientSettings {
        ClientSettings { keep_alive_while_idle: enabled, ..self }
    }

    /// A call fails if its answer has not begun after this time. As in production, the wait for a connection does not count.
    pub fn with_timeout(self, timeout: Duration) -> ClientSettings {
        ClientSettings { timeout: Some(timeout), ..self }
    }

    /// An attempt to connect fails after this time. Without it, Linux tries for two minutes.
    pub fn with_connect_timeout(self, timeout: Duration) -> ClientSettings {
        ClientSettings { connect_timeout: Some(timeout), ..self }
    }

    /// The address is a placeholder, because the connector chooses the member.
    pub(super) fn endpoint(&self) -> Endpoint {
        let mut endpoint = Endpoint::from_static("http://detcd");
        if let Some((interval, timeout)) = self.keep_alive {
            endpoint = endpoint.http2_keep_alive_interval(interval).keep_alive_timeout(timeout);
            endpoint = endpoint.keep_alive_while_idle(self.keep_alive_while_idle);
        }
        if let Some(timeout) = self.timeout {
            endpoint = endpoint.timeout(timeout);
        }
        if let Some(timeout) = self.connect_timeout {
            endpoint = endpoint.connect_timeout(timeout);
        }
        endpoint
    }
}
