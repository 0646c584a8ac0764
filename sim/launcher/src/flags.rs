//! The command line of a member.
use crate::addresses::{Address, Addresses};
use std::{fmt::Display, path::Path};

/// Arguments of the form `--name=value`. Each name occurs once.
#[derive(Debug, Clone)]
pub struct Flags(Vec<String>);

impl Flags {
    /// Returns only the flags for the member's data directory and listen addresses. The environment variables that
    /// `etcdctl member add` prints supply the other settings.
    pub fn location(address: &Address, data_dir: &Path) -> Flags {
        let mut flags = Flags(Vec::new());
        flags.set("data-dir", data_dir.display());
        flags.set("listen-client-urls", address.client_url());
        flags.set("advertise-client-urls", address.client_url());
        flags.set("listen-peer-urls", address.peer_url());
        flags
    }

    /// Returns the flags of an initial member of a new cluster.
    pub fn initial(address: &Address, data_dir: &Path, cluster: &Addresses, token: &str) -> Flags {
        let mut flags = Flags::location(address, data_dir);
        flags.set("name", &address.name);
        flags.set("initial-advertise-peer-urls", address.peer_url());
        flags.set("initial-cluster", cluster.initial_cluster());
        flags.set("initial-cluster-state", "new");
        flags.set("initial-cluster-token", token);
        flags
    }

    /// Sets a flag, and replaces its old value if it has one.
    pub fn set(&mut self, name: &str, value: impl Display) {
        let start = format!("--{name}=");
        self.0.retain(|arg| !arg.starts_with(&start));
        self.0.push(format!("{start}{value}"));
    }

    pub fn args(&self) -> &[String] {
        &self.0
    }
}
