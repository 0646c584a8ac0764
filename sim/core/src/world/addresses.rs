//! Addresses of the simulated hosts: node 3 is 10.0.0.3, client 7 is 10.0.1.7.
use std::{
    fmt,
    net::{IpAddr, Ipv4Addr},
};

/// The number of a machine of the cluster, from 1. A machine keeps it through restarts, and when another member runs on
/// it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeNumber(pub usize);

impl fmt::Display for NodeNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{}", self.0)
    }
}

impl fmt::Debug for NodeNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A host on the network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Host {
    Node(NodeNumber),
    Client(u64),
}

/// The port at which members serve clients.
pub const CLIENT_PORT: u16 = 2379;

pub fn node_ip(number: usize) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(10, 0, 0, number as u8))
}

pub fn client_ip(client: u64) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(10, 0, 1, client as u8))
}

/// The host that has this address.
pub fn host_of(ip: IpAddr) -> Host {
    let IpAddr::V4(ip) = ip else { unreachable!("all addresses are of version 4") };
    match ip.octets() {
        [.., 0, node] => Host::Node(NodeNumber(node.into())),
        [.., client] => Host::Client(client.into()),
    }
}

pub fn client_url(number: NodeNumber) -> String {
    format!("http://{}:{CLIENT_PORT}", node_ip(number.0))
}

pub fn metrics_url(number: NodeNumber) -> String {
    format!("http://{}:2381", node_ip(number.0))
}

pub fn peer_url(number: NodeNumber) -> String {
    format!("http://{}:2380", node_ip(number.0))
}
