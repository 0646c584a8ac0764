//! Chooses the address to advertise when a member listens on all addresses and no advertised URL is given.
use std::net::{IpAddr, Ipv4Addr, UdpSocket};

/// No network has this address (RFC 5737), so only the default route leads there.
const NOWHERE: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 1);

/// Returns the URLs to advertise, as in etcd's `UpdateDefaultClusterFromName`. If the member's first listen URL has the
/// address `0.0.0.0`, and `advertised` is just the flag's default, the machine's own address is advertised instead.
pub fn advertised(advertised: Vec<String>, default: &str, listen: &[String]) -> Vec<String> {
    let port = listen.first().and_then(|url| url.split_once("://0.0.0.0:")).map(|(_, port)| port);
    match port.filter(|_| advertised == [default]).and_then(|port| Some((own_address()?, port))) {
        Some((address, port)) => vec![format!("http://{address}:{port}")],
        None => advertised,
    }
}

/// Returns the machine's own address on its default IPv4 route.
fn own_address() -> Option<IpAddr> {
    // Connecting a UDP socket only chooses the route, and sends nothing.
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.connect((NOWHERE, 9)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}
