//! The flags that tell a member without data how to find the other members.
use std::ffi::OsString;

use detcd_node::config::{Config, InitialMember, parse_initial_cluster};
use detcd_os::tls::TlsFlags;

use super::{Result, tls::check_peers, values::Values};

/// etcd's default for `--initial-cluster`. It counts as not set, because configuration files that list all settings
/// contain it regardless of the member's name.
const DEFAULT_CLUSTER: &str = "default=http://localhost:2380";

/// The discovery flags that have an equivalent in `etcdctl`. A pair `(X, Y)` means that `--discovery-X` corresponds to
/// `etcdctl --Y`.
const CLIENT_FLAGS: [(&str, &str); 10] = [
    ("endpoints", "endpoints"),
    ("cacert", "cacert"),
    ("cert", "cert"),
    ("key", "key"),
    ("insecure-transport", "insecure-transport"),
    ("insecure-skip-tls-verify", "insecure-skip-tls-verify"),
    ("dial-timeout", "dial-timeout"),
    ("request-timeout", "command-timeout"),
    ("keepalive-time", "keepalive-time"),
    ("keepalive-timeout", "keepalive-timeout"),
];

#[derive(Debug, PartialEq, Eq)]
pub enum Bootstrap {
    /// The configuration already lists the members.
    Listed,
    /// The flags give no usable way to find the members. A member without data fails with this error. As in etcd, a
    /// member that already has data starts anyway.
    Impossible(String),
    Dns {
        domain: String,
        suffix: String,
    },
    /// The members find each other through a discovery service, which is another cluster. `flags` are the flags with
    /// which `etcdctl` would reach that cluster.
    Registry {
        flags: Vec<OsString>,
        token: String,
    },
}

impl Values {
    /// Returns the method that the flags select for finding the initial members. If the flags list the members
    /// directly, it also stores them in `config`.
    pub fn bootstrap(&self, config: &mut Config, tls: &TlsFlags) -> Result<Bootstrap> {
        let ways = ["initial-cluster", "discovery", "discovery-srv", "discovery-endpoints"];
        let is_chosen = |name: &&str| !["", DEFAULT_CLUSTER].contains(&self.text(name).as_str());
        let chosen = Vec::from_iter(ways.into_iter().filter(is_chosen));
        let token = self.text("discovery-token");
        if token.is_empty() == chosen.contains(&"discovery-endpoints") {
            return Err("both --discovery-token and --discovery-endpoints must be set".into());
        }
        let text = match chosen[..] {
            [] if self.is_given("initial-cluster") && self.text("initial-cluster").is_empty() => String::new(),
            [] => own_entry(config),
            ["initial-cluster"] => self.text("initial-cluster"),
            ["discovery"] => {
                return Ok(Bootstrap::Impossible(format!(
                    "{}: discovery by the v2 API is not implemented; use --discovery-endpoints, --discovery-srv or \
                     --initial-cluster",
                    self.shown("discovery")
                )));
            }
            ["discovery-srv"] => {
                return Ok(Bootstrap::Dns {
                    domain: self.text("discovery-srv"),
                    suffix: self.text("discovery-srv-name"),
                });
            }
            ["discovery-endpoints"] => return Ok(Bootstrap::Registry { flags: self.client_flags(), token }),
            _ => {
                let names = Vec::from_iter(chosen.into_iter().map(|name| self.shown(name))).join(" and ");
                return Err(format!("multiple discovery or bootstrap flags are set; choose one of {names}"));
            }
        };
        match parse_initial_cluster(&text) {
            Ok(members) => set_members(config, tls, members).map(|()| Bootstrap::Listed),
            Err(error) => Ok(Bootstrap::Impossible(error)),
        }
    }

    fn client_flags(&self) -> Vec<OsString> {
        let has_login = ["discovery-user", "discovery-password"].iter().all(|name| !self.text(name).is_empty());
        let login = [("user", "user"), ("password", "password")].into_iter().filter(|_| has_login);
        let values =
            CLIENT_FLAGS.into_iter().chain(login).map(|(own, flag)| (flag, self.text(&format!("discovery-{own}"))));
        values.filter(|(_, value)| !value.is_empty()).map(|(flag, value)| format!("--{flag}={value}").into()).collect()
    }
}

/// Formats this member's name and peer URLs in the syntax of `--initial-cluster`.
pub fn own_entry(config: &Config) -> String {
    Vec::from_iter(config.advertise_peer_urls.iter().map(|url| format!("{}={url}", config.name))).join(",")
}

/// Sets the initial members, and checks that this member could verify their TLS certificates. The error stops even a
/// member that already has data, because it could not reach its peers either.
pub fn set_members(config: &mut Config, tls: &TlsFlags, members: Vec<InitialMember>) -> Result<()> {
    config.initial_cluster = members;
    check_peers(config, tls)
}
