//! TCP connections with the socket options that every connection of a member has.
use std::{
    ffi::CString,
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6},
    os::fd::{AsFd, AsRawFd},
    pin::Pin,
    task::{Context, Poll},
};

use detcd_core::limits::TCP_PROBE_SECONDS;
use detcd_node::{net::happy_eyeballs::first_answer, runtime::host::BoxFuture};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::{TcpListener, TcpSocket, TcpStream, lookup_host},
    time::sleep,
};

const PROBE_SECONDS: libc::c_int = TCP_PROBE_SECONDS as libc::c_int;

/// The listen backlog: how many new connections the kernel keeps until they are accepted (see `listen(2)`). It is high
/// because thousands of clients may connect at once after a restart. The kernel caps it at `net.core.somaxconn`.
const WAITING_MAX: u32 = 65_535;

/// Returns the addresses of `host:port`. The host may have an IPv6 zone, as in `[fe80::1%eth0]:2380`.
pub async fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    match with_zone(address) {
        Some((ip, zone, port)) => Ok(vec![SocketAddrV6::new(ip, port, 0, interface(zone)?).into()]),
        None => Ok(lookup_host(address).await?.collect()),
    }
}

fn with_zone(address: &str) -> Option<(Ipv6Addr, &str, u16)> {
    let (host, port) = address.strip_prefix('[')?.rsplit_once("]:")?;
    let (ip, zone) = host.split_once('%')?;
    Some((ip.parse().ok()?, zone, port.parse().ok()?))
}

/// Returns the interface index for an IPv6 zone. As in Go's `ipv6ZoneCache.index`, the zone is tried first as an
/// interface name, and then as a number.
fn interface(zone: &str) -> io::Result<u32> {
    let name = CString::new(zone)?;
    // SAFETY: the name ends with a zero byte, and the function only reads it.
    match unsafe { libc::if_nametoindex(name.as_ptr()) } {
        0 => zone.parse().map_err(|_| {
            let text = format!("this machine has no interface {zone:?}, which the zone of the address names");
            io::Error::new(io::ErrorKind::NotFound, text)
        }),
        index => Ok(index),
    }
}

/// Resolves `host:port`, and connects to the first of its addresses that answers.
pub async fn connect(address: &str) -> io::Result<TcpStream> {
    connect_to_any(&resolve(address).await?).await
}

async fn connect_to_any(addresses: &[SocketAddr]) -> io::Result<TcpStream> {
    let attempts = addresses.iter().map(|address| Box::pin(TcpStream::connect(*address)) as BoxFuture<'_, _>);
    let connected = first_answer(attempts.collect(), |time| Box::pin(sleep(time))).await;
    let stream = connected.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "the name has no address"))??;
    configure(&stream)?;
    Ok(stream)
}

/// Opens a listener. Its connections inherit its socket options, because setting them for each connection would slow
/// down accepting.
///
/// As in etcd, `0.0.0.0` means all addresses, including IPv6 ones.
pub fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    if address.ip() == Ipv4Addr::UNSPECIFIED {
        let all = SocketAddr::new(Ipv6Addr::UNSPECIFIED.into(), address.port());
        match listen_on(all) {
            // This machine may have no IPv6.
            Err(error) if error.kind() != io::ErrorKind::AddrInUse => {}
            listening => return listening,
        }
    }
    listen_on(address)
}

fn listen_on(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    if address.ip() == Ipv6Addr::UNSPECIFIED {
        set(&socket, libc::IPPROTO_IPV6, libc::IPV6_V6ONLY, 0)?;
    }
    socket.set_reuseaddr(true)?;
    configure(&socket)?;
    socket.bind(address)?;
    socket.listen(WAITING_MAX)
}

/// Sends small messages without delay, and lets the kernel detect dead connections (see `tcp(7)`).
fn configure(socket: &impl AsFd) -> io::Result<()> {
    set(socket, libc::IPPROTO_TCP, libc::TCP_NODELAY, 1)?;
    set(socket, libc::SOL_SOCKET, libc::SO_KEEPALIVE, 1)?;
    set(socket, libc::IPPROTO_TCP, libc::TCP_KEEPIDLE, PROBE_SECONDS)?;
    set(socket, libc::IPPROTO_TCP, libc::TCP_KEEPINTVL, PROBE_SECONDS)
}

fn set(socket: &impl AsFd, level: libc::c_int, option: libc::c_int, value: libc::c_int) -> io::Result<()> {
    let (descriptor, length) = (socket.as_fd().as_raw_fd(), size_of_val(&value) as libc::socklen_t);
    // SAFETY: the descriptor is open, and the kernel reads one integer.
    match unsafe { libc::setsockopt(descriptor, level, option, (&raw const value).cast(), length) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// A connection that may be served by a thread other than the one that accepted it. It is registered with the runtime
/// of the first thread that uses it.
pub enum Movable {
    Here(TcpStream),
    /// The socket is not registered with any runtime. This is `None` only in the middle of registering it.
    Moving(Option<std::net::TcpStream>),
}

impl Movable {
    pub fn new(stream: TcpStream, moves: bool) -> io::Result<Movable> {
        Ok(if moves { Movable::Moving(Some(stream.into_std()?)) } else { Movable::Here(stream) })
    }

    fn here(&mut self) -> io::Result<Pin<&mut TcpStream>> {
        if let Movable::Moving(stream) = self {
            let stream = stream.take().ok_or(io::ErrorKind::NotConnected)?;
            *self = Movable::Here(TcpStream::from_std(stream)?);
        }
        match self {
            Movable::Here(stream) => Ok(Pin::new(stream)),
            Movable::Moving(_) => unreachable!("it was just registered"),
        }
    }
}

impl AsyncRead for Movable {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.here()?.poll_read(cx, buf)
    }
}

impl AsyncWrite for Movable {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.here()?.poll_write(cx, bytes)
    }

    /// Does nothing, because a socket has nothing to flush. In particular it must not register the socket with a
    /// runtime, because TLS flushes before the connection moves to its thread.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.here()?.poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.here()?.poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn the_unspecified_address_also_accepts_ipv6() {
        let listener = listen("0.0.0.0:0".parse().unwrap()).unwrap();
        let port = listener.local_addr().unwrap().port();
        let has_ipv6 = std::net::TcpListener::bind("[::1]:0").is_ok();
        for ip in ["127.0.0.1", "[::1]"].iter().take(if has_ipv6 { 2 } else { 1 }) {
            connect(&format!("{ip}:{port}")).await.unwrap();
        }
    }

    #[tokio::test]
    async fn a_zone_is_the_name_or_the_number_of_an_interface() {
        for zone in ["lo", "1"] {
            let addresses = resolve(&format!("[fe80::1%{zone}]:2380")).await.unwrap();
            assert_eq!(addresses, ["[fe80::1%1]:2380".parse().unwrap()]);
        }
        let error = resolve("[fe80::1%missing0]:2380").await.unwrap_err().to_string();
        assert!(error.contains("no interface \"missing0\""), "{error}");
    }

    /// Returns an address to which connecting hangs, because its listener's backlog is full. The caller must keep the
    /// returned listener and the connections that fill the backlog.
    async fn silent_address() -> (SocketAddr, TcpListener, Vec<TcpStream>) {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let listener = socket.listen(0).unwrap();
        let (address, mut waiting) = (listener.local_addr().unwrap(), Vec::new());
        while let Ok(stream) = timeout(Duration::from_millis(300), TcpStream::connect(address)).await {
            waiting.push(stream.unwrap());
        }
        (address, listener, waiting)
    }

    #[tokio::test]
    async fn a_member_connects_to_the_address_of_a_name_that_answers() {
        let (silent, _listener, _waiting) = silent_address().await;
        let listener = listen("127.0.0.1:0".parse().unwrap()).unwrap();
        let answering = listener.local_addr().unwrap();
        let refusing = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
        for addresses in [[silent, answering], [refusing, answering], [answering, silent]] {
            let stream =
                timeout(Duration::from_secs(10), connect_to_any(&addresses)).await.expect("no address is waited for");
            assert_eq!(stream.unwrap().peer_addr().unwrap(), answering);
        }
        assert_eq!(connect_to_any(&[refusing; 2]).await.unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
    }

    #[tokio::test]
    async fn both_ends_of_a_connection_have_its_options() {
        let listener = listen("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (connected, accepted) = tokio::join!(connect(&address), listener.accept());
        let (connected, accepted) = (connected.unwrap(), accepted.unwrap().0);
        for stream in [connected, accepted] {
            assert!(stream.nodelay().unwrap());
            for (level, option, expected) in [
                (libc::SOL_SOCKET, libc::SO_KEEPALIVE, 1),
                (libc::IPPROTO_TCP, libc::TCP_KEEPIDLE, PROBE_SECONDS),
                (libc::IPPROTO_TCP, libc::TCP_KEEPINTVL, PROBE_SECONDS),
            ] {
                let (mut value, mut length) = (0 as libc::c_int, size_of::<libc::c_int>() as libc::socklen_t);
                // SAFETY: the descriptor is open, and the kernel writes one integer and its length.
                let result = unsafe {
                    let value = (&raw mut value).cast();
                    libc::getsockopt(stream.as_raw_fd(), level, option, value, &raw mut length)
                };
                assert_eq!((result, value), (0, expected), "option {option} of level {level}");
            }
        }
    }
}
