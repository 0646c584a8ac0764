//! The daemon's network: TCP and Unix sockets, with TLS where a URL has the scheme https or unixs.
//!
//! May use `connection_limit`, `socket`, `tcp` and `tls`.
use std::{io, net::SocketAddr, time::Duration};

use detcd_core::limits::TLS_HANDSHAKE_TIMEOUT_MS;
use detcd_node::{
    config::{parse_url, socket_path, unescape_zone},
    runtime::host::{BoxFuture, ConnectionKind, Io, Listener, Net, Origin},
};
use tokio::{net::UnixStream, time::timeout};

use crate::{
    connection_limit::{ConnectionLimit, LimitedAcceptor},
    socket::Acceptor,
    tcp,
    tls::{Bounds, Handshakes, Tls},
};

pub struct Sockets {
    tls: Tls,
    /// The limit on accepted connections.
    limit: ConnectionLimit,
    /// Whether clients' connections are served by threads other than the one that accepts them.
    moves_clients: bool,
    /// The timeout for establishing a connection to a peer.
    connect_timeout: Duration,
}

impl Sockets {
    /// Creates the network. `files_max` is the number of files that the process may have open.
    pub fn new(tls: Tls, files_max: u64, moves_clients: bool, connect_timeout: Duration) -> Sockets {
        Sockets { tls, limit: ConnectionLimit::for_files(files_max), moves_clients, connect_timeout }
    }

    async fn dial(&self, url: &str, address: &str) -> io::Result<Io> {
        Ok(match socket_path(url) {
            Some(path) => Box::new(in_time(self.connect_timeout, UnixStream::connect(path)).await?),
            None => Box::new(in_time(self.connect_timeout, tcp::connect(&unescape_zone(address))).await?),
        })
    }
}

impl Net for Sockets {
    fn listen<'a>(&'a self, role: ConnectionKind, url: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            // A listener with an `http+https://` URL accepts both TLS and plaintext clients.
            let also_plain = url.strip_prefix("http+");
            let (address, is_https) = split(also_plain.unwrap_or(url))?;
            let listener = match socket_path(url) {
                Some(path) => Acceptor::unix(path)?,
                None => Acceptor::Tcp(tcp::listen(resolve(address).await?)?),
            };
            let listener = self.limit.apply(role, listener);
            let moves = self.moves_clients && role == ConnectionKind::Client;
            let listener: Box<dyn Listener> = if is_https {
                let mut handshakes = Handshakes::new(listener, &self.tls, role, moves, Bounds::DEFAULT)?;
                handshakes.accept_plain(also_plain.is_some());
                Box::new(handshakes)
            } else {
                Box::new(PlainListener { listener, moves })
            };
            Ok(listener)
        })
    }

    fn connect<'a>(&'a self, _: ConnectionKind, url: &'a str) -> BoxFuture<'a, io::Result<Io>> {
        Box::pin(async move {
            let (address, is_https) = split(url)?;
            let connecting = self.dial(url, address);
            if !is_https {
                return connecting.await;
            }
            let time = self.connect_timeout + Duration::from_millis(TLS_HANDSHAKE_TIMEOUT_MS);
            in_time(time, self.tls.connect(address, connecting)).await
        })
    }

    fn resolve<'a>(&'a self, url: &'a str) -> BoxFuture<'a, io::Result<SocketAddr>> {
        Box::pin(async move { resolve(split(url)?.0).await })
    }
}

/// Makes the process look up host names only in `/etc/hosts` and then by DNS. Must be called before any lookup.
///
/// The other sources in `/etc/nsswitch.conf` are modules that belong to one version of glibc (see `nsswitch.conf(5)`).
/// A static binary would load them even though it contains another version.
#[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
pub fn resolve_without_modules() {
    unsafe extern "C" {
        fn __nss_configure_lookup(database: *const libc::c_char, sources: *const libc::c_char) -> libc::c_int;
    }
    // SAFETY: no other thread runs yet, and both strings are static.
    let status = unsafe { __nss_configure_lookup(c"hosts".as_ptr(), c"files dns".as_ptr()) };
    debug_assert_eq!(status, 0);
}

async fn in_time<T>(time: Duration, result: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(time, result).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

fn split(url: &str) -> io::Result<(&str, bool)> {
    parse_url(url).ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, format!("{url:?} is not a URL")))
}

/// Resolves the `host:port` of a URL to a single socket address.
async fn resolve(address: &str) -> io::Result<SocketAddr> {
    preferred(tcp::resolve(&unescape_zone(address)).await?.into_iter())
}

/// Picks one of the addresses that a host name resolved to. As in etcd, IPv4 is preferred, because clients expect
/// `localhost` at 127.0.0.1.
fn preferred(addresses: impl Iterator<Item = SocketAddr>) -> io::Result<SocketAddr> {
    let first = addresses.min_by_key(|address| address.is_ipv6());
    first.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "the name has no address"))
}

struct PlainListener {
    listener: LimitedAcceptor,
    /// Whether this listener's connections are served by another thread.
    moves: bool,
}

impl Listener for PlainListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Io>> {
        Box::pin(async { Ok(self.accept_with_origin().await?.0) })
    }

    fn accept_with_origin(&mut self) -> BoxFuture<'_, io::Result<(Io, Origin)>> {
        Box::pin(async move {
            let (stream, from, permit) = self.listener.accept().await?;
            Ok(permit.attach(stream.into_io(self.moves)?, Origin { address: from, ..Origin::default() }))
        })
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpSocket, TcpStream};

    use super::*;

    /// Without a timeout the kernel would keep trying for two minutes, with longer and longer pauses.
    #[tokio::test]
    async fn a_machine_that_does_not_answer_is_soon_given_up() {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let listener = socket.listen(0).unwrap();
        let address = listener.local_addr().unwrap();
        // Fill the listener's backlog with connections that are never accepted.
        let (wait, mut waiting) = (Duration::from_millis(300), Vec::new());
        while let Ok(stream) = timeout(wait, TcpStream::connect(address)).await {
            waiting.push(stream.unwrap());
        }
        let sockets = Sockets::new(Tls::default(), 1_000, false, wait);
        let url = format!("http://{address}");
        let connecting = timeout(10 * wait, sockets.connect(ConnectionKind::Peer, &url));
        let error = connecting.await.expect("it gives up in time").err().expect("nothing accepts it");
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    }

    #[test]
    fn a_member_listens_on_ipv4_if_the_name_has_both_kinds_of_addresses() {
        let [v4, v6] = ["127.0.0.1:2379", "[::1]:2379"].map(|address| address.parse::<SocketAddr>().unwrap());
        assert_eq!(preferred([v6, v4].into_iter()).unwrap(), v4);
        assert_eq!(preferred([v6].into_iter()).unwrap(), v6);
        assert!(preferred([].into_iter()).is_err());
    }
}
