//! The one address under which programs reach all API servers.
use std::{
    collections::BTreeMap,
    io,
    net::{Ipv4Addr, SocketAddrV4},
    sync::Arc,
};

use parking_lot::Mutex;

pub const HOST: &str = "kubernetes";
/// No program has this address. The port is also the one on which each API server's proxy listens.
pub const ADDRESS: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(10, 0, 1, 254), 8001);
/// The address for HTTPS. The simulator terminates TLS on the machine of the client.
pub const SECURE_ADDRESS: SocketAddrV4 = SocketAddrV4::new(*ADDRESS.ip(), 443);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Server {
    pub name: String,
    pub address: SocketAddrV4,
}

impl Server {
    pub fn new(name: &str, address: Ipv4Addr) -> Server {
        Server { name: name.into(), address: SocketAddrV4::new(address, ADDRESS.port()) }
    }
}

/// The API servers by their positions. A server that is not ready is `None`. Clones share their state.
#[derive(Clone, Default)]
pub struct Balancer(Arc<Mutex<BTreeMap<usize, Option<Server>>>>);

impl Balancer {
    pub fn set(&self, position: usize, server: Option<Server>) {
        self.0.lock().insert(position, server);
    }

    /// Chooses a server that is ready. The same `affinity` gives the same server while that is ready, and the next
    /// number gives the next server.
    ///
    /// # Errors
    /// Refuses the connection if no server is ready.
    pub fn choose(&self, affinity: u64) -> io::Result<Server> {
        let servers = self.0.lock();
        let first = affinity as usize % servers.len().max(1);
        let mut in_order = servers.range(first..).chain(servers.range(..first));
        in_order.find_map(|(_, server)| server.clone()).ok_or(io::ErrorKind::ConnectionRefused.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_keeps_to_its_server_while_that_is_ready() {
        let balancer = Balancer::default();
        assert!(balancer.choose(0).is_err());
        balancer.set(0, Some(Server::new("a", Ipv4Addr::LOCALHOST)));
        balancer.set(1, Some(Server::new("b", Ipv4Addr::LOCALHOST)));
        let names = || [0, 1, 2].map(|affinity| balancer.choose(affinity).unwrap().name);
        assert_eq!(names(), ["a", "b", "a"]);
        balancer.set(1, None);
        assert_eq!(names(), ["a", "a", "a"]);
    }
}
