//! A service chooses these settings when it connects.
use std::time::Duration;

use tonic::transport::Endpoint;

/// `ClientSettings` configure the channel of [`Network::channel_with`]. The methods have the same names, meanings and
/// defaults as those of `etcd_client::ConnectOptions`. They are needed because `Client::from_channel` does not apply
/// those options to a channel that it is given.
///
/// [`Network::channel_with`]: crate::Network::channel_with
#[derive(Debug, Clone)]
pub struct ClientSettings {
    /// `None` stands for all members that the cluster starts with.
    pub(super) members: Option<Vec<usize>>,
    /// The keep-alive interval and the keep-alive timeout of pings, in that order.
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
    /// Returns the defaults: all members, no pings and no timeouts.
    pub const fn new() -> ClientSettings {
        ClientSettings {
            members: None,
            keep_alive: None,
            keep_alive_while_idle: true,
            timeout: None,
            connect_timeout: None,
        }
    }

    /// Selects the members whose addresses the service passes to `Client::connect`. Members are numbered from 1.
    pub fn with_members(self, members: impl IntoIterator<Item = usize>) -> ClientSettings {
        ClientSettings { members: Some(members.into_iter().collect()), ..self }
    }

    /// The client pings a member that has been silent for `interval`, and closes the connection if the ping is not
    /// answered within `timeout`.
    pub fn with_keep_alive(self, interval: Duration, timeout: Duration) -> ClientSettings {
        ClientSettings { keep_alive: Some((interval, timeout)), ..self }
    }

    /// Sets whether the client also pings while no call is open.
    pub fn with_keep_alive_while_idle(self, enabled: bool) -> ClientSettings {
        ClientSettings { keep_alive_while_idle: enabled, ..self }
    }

    /// A call fails if its answer has not begun after this time. As in production, the time spent waiting for a
    /// connection does not count.
    pub fn with_timeout(self, timeout: Duration) -> ClientSettings {
        ClientSettings { timeout: Some(timeout), ..self }
    }

    /// An attempt to connect fails after this time. Without it, Linux tries for two minutes.
    pub fn with_connect_timeout(self, timeout: Duration) -> ClientSettings {
        ClientSettings { connect_timeout: Some(timeout), ..self }
    }

    /// Builds a tonic endpoint with these settings. Its address is a placeholder, because the connector chooses the
    /// member.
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
