//! The names and addresses of members, and free ports on loopback.
//!
//! The ports are below the kernel's ephemeral range, so no outgoing connection can take a port after one cluster has
//! stopped and before the next cluster reuses the same addresses. A process never reserves a port twice. Different
//! processes begin their search at different ports, and skip ports that are in use.
use std::{
    io,
    net::{Ipv4Addr, SocketAddr, TcpListener},
    sync::atomic::{AtomicU16, Ordering},
};

const PORT_FIRST: u16 = 20_000;
const PORT_COUNT: u16 = 10_000;
const _: () = assert!(PORT_FIRST + PORT_COUNT < 32_768, "the ephemeral range begins at 32768");

/// The members of a cluster. The same names and ports give the same member ids, in etcd and in detcd.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Addresses {
    pub members: Vec<Address>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Address {
    pub name: String,
    pub tls: bool,
    pub client: SocketAddr,
    pub peer: SocketAddr,
}

impl Addresses {
    pub fn reserve(members: usize) -> Addresses {
        assert!(members > 0);
        Addresses { members: (0..members).map(|i| Address::reserve(&format!("m{i}"), false)).collect() }
    }

    /// Like `reserve`, but with TLS for clients and peers.
    pub fn reserve_tls(members: usize) -> Addresses {
        assert!(members > 0);
        Addresses { members: (0..members).map(|i| Address::reserve(&format!("m{i}"), true)).collect() }
    }

    pub fn named(&self, name: &str) -> &Address {
        self.members.iter().find(|address| address.name == name).expect("an address of this name")
    }

    /// Returns the value of `--initial-cluster`.
    pub fn initial_cluster(&self) -> String {
        let member = |a: &Address| format!("{}={}", a.name, a.peer_url());
        self.members.iter().map(member).collect::<Vec<_>>().join(",")
    }
}

impl Address {
    pub fn reserve(name: &str, tls: bool) -> Address {
        Address { name: name.to_owned(), tls, client: free_port(), peer: free_port() }
    }

    fn scheme(&self) -> &'static str {
        if self.tls { "https" } else { "http" }
    }

    pub fn client_url(&self) -> String {
        format!("{}://{}", self.scheme(), self.client)
    }

    pub fn peer_url(&self) -> String {
        format!("{}://{}", self.scheme(), self.peer)
    }

    /// Returns the value for `etcdctl --endpoints`. Without a scheme, `etcdctl` does not use TLS.
    pub fn endpoint(&self) -> String {
        if self.tls { self.client_url() } else { self.client.to_string() }
    }
}

/// # Panics
/// Panics if no port is free.
pub fn free_port() -> SocketAddr {
    try_free_port().unwrap_or_else(|error| panic!("{error}"))
}

pub fn try_free_port() -> io::Result<SocketAddr> {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    // Processes that start together have neighbouring pids. The multiplication makes them begin their searches at ports
    // that are far apart.
    let start = (std::process::id().wrapping_mul(617) % u32::from(PORT_COUNT)) as u16;
    for _ in 0..PORT_COUNT {
        let offset = NEXT.fetch_add(1, Ordering::Relaxed);
        let port = PORT_FIRST + (start + offset % PORT_COUNT) % PORT_COUNT;
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        if TcpListener::bind(address).is_ok() {
            return Ok(address);
        }
    }
    let ports = PORT_FIRST..PORT_FIRST + PORT_COUNT;
    Err(io::Error::other(format!("no free port on 127.0.0.1 in {ports:?}; stop other servers")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn free_ports_are_different() {
        let ports: BTreeSet<_> = (0..20).map(|_| free_port().port()).collect();
        assert_eq!(ports.range(PORT_FIRST..PORT_FIRST + PORT_COUNT).count(), 20);
    }
}
