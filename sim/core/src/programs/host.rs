//! Gives a guest the clocks and the network of its machine.
use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddrV4},
    pin::Pin,
    task::{Context, Poll, Waker},
    time::Duration,
};

use detcd_guest::{Clocks, KeepAlive, Listener, Machine, Output, Stream, SystemCall};
use detcd_history::{Host as Peer, Text};
use detcd_node::runtime::host::Clock;
use detcd_world::{
    addresses::{CLIENT_PORT, host_of},
    clock::SimClock,
    net::{Backoff, ProcessNet, SimListener, SimStream},
};
use futures::{FutureExt, future::LocalBoxFuture};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::capture::{Calls, Observed};
use crate::monitor::recorder::Recorder;

/// The first three bytes of the addresses of [`Host::loopback`].
const LOOPBACKS: [u8; 3] = [10, 0, 2];
/// A time that is longer than any run.
const DECADE: Duration = Duration::from_secs(10 * 365 * 86_400);

/// The environment of one process of a guest.
pub struct Host {
    pub name: Text,
    /// The guest's number in its run.
    pub number: u64,
    pub address: Ipv4Addr,
    pub clock: SimClock,
    pub net: ProcessNet,
    /// The guest's loopback interface. It is a separate machine in the simulated network, which no other machine
    /// reaches and no fault hits.
    pub loopback: ProcessNet,
    pub calls: Calls,
    pub recorder: Recorder,
    pub print: Box<Print>,
}

/// A callback that gets each line that a guest prints.
type Print = dyn Fn(Output, &str);

/// The loopback address of the guest with this number.
pub fn loopback_address(number: u64) -> IpAddr {
    let [a, b, c] = LOOPBACKS;
    Ipv4Addr::new(a, b, c, number as u8).into()
}

impl Machine for Host {
    fn name(&self) -> &str {
        &self.name
    }

    fn address(&self) -> Ipv4Addr {
        self.address
    }

    fn clocks(&self) -> Clocks {
        Clocks { monotonic: self.clock.now(), wall: self.clock.wall() }
    }

    fn wake_after(&self, time: Duration, task: &Waker) {
        self.clock.wake_after(time, task);
    }

    fn listen(&self, address: SocketAddrV4) -> io::Result<Box<dyn Listener>> {
        let own = Some(&self.net).filter(|_| !address.ip().is_loopback());
        let loopback = Some(&self.loopback).filter(|_| *address.ip() != self.address);
        let listeners = own.into_iter().chain(loopback).map(|net| net.listen_on(address.port()));
        Ok(Box::new(Port { listeners: listeners.collect::<io::Result<_>>()?, calls: self.calls.clone() }))
    }

    fn connect(&self, to: SocketAddrV4) -> LocalBoxFuture<'static, io::Result<Box<dyn Stream>>> {
        let net = if to.ip().is_loopback() { self.loopback.clone() } else { self.net.clone() };
        let calls = self.calls.clone();
        let connect = async move {
            let stream = match to.ip().octets() {
                [127, ..] => net.connect_to((net.ip(), to.port())).await,
                [10, 0, 0 | 1, _] => net.connect_to(((*to.ip()).into(), to.port())).await,
                _ => Err(io::ErrorKind::NetworkUnreachable.into()),
            };
            let stream = stream.inspect_err(|error| calls.not_connected(to.to_string(), error))?;
            Ok(match host_of(stream.peer()) {
                Peer::Node(node) if to.port() == CLIENT_PORT => Connection::boxed(calls.observe(stream, node)),
                _ => Connection::boxed(calls.observe_end(stream, to.to_string())),
            })
        };
        connect.boxed_local()
    }

    fn print(&self, output: Output, line: &str) {
        (self.print)(output, line);
    }

    fn returned(&self, call: SystemCall) {
        self.recorder.system_call(self.number, &self.name, call);
    }
}

struct Port {
    listeners: Vec<SimListener>,
    calls: Calls,
}

impl Listener for Port {
    fn poll_accept(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Box<dyn Stream>>> {
        let accepted = self.listeners.iter().map(|listener| listener.poll_accept(cx)).find(Poll::is_ready);
        accepted.unwrap_or(Poll::Pending).map_ok(|stream| {
            let peer = stream.peer().to_string();
            Connection::boxed(self.calls.observe_end(stream, peer))
        })
    }
}

struct Connection(Observed<SimStream>);

impl Connection {
    fn boxed(observed: Observed<SimStream>) -> Box<dyn Stream> {
        observed.inner().close_at_death();
        Box::new(Connection(observed))
    }
}

impl Stream for Connection {
    fn peer(&self) -> Ipv4Addr {
        let IpAddr::V4(peer) = self.0.inner().peer() else { unreachable!("all addresses are of version 4") };
        if peer.octets()[..3] == LOOPBACKS { Ipv4Addr::LOCALHOST } else { peer }
    }

    /// Returns a port from Linux's default ephemeral range (`ip_local_port_range` in `ip(7)`).
    fn ephemeral_port(&self) -> u16 {
        32_768 + (self.0.inner().number() % 28_000) as u16
    }

    fn set_keep_alive(&mut self, keep_alive: Option<KeepAlive>) {
        let KeepAlive { idle, interval, probes } =
            keep_alive.unwrap_or(KeepAlive { idle: DECADE, interval: DECADE, probes: 1 });
        self.0.inner().set_probe(Backoff { first: idle, longest: interval, retries: probes });
    }
}

impl AsyncRead for Connection {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, into)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
