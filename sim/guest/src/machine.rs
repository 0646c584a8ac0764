//! Defines what a guest needs from the simulator: its machine's clocks and network, and a place to report what the
//! guest does.
use std::{
    io,
    net::{Ipv4Addr, SocketAddrV4},
    task::{Context, Poll, Waker},
    time::Duration,
};

use futures::future::LocalBoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};

pub trait Machine {
    fn name(&self) -> &str;

    fn address(&self) -> Ipv4Addr;

    fn clocks(&self) -> Clocks;

    /// Wakes the task when the monotonic clock has advanced by this much.
    fn wake_after(&self, time: Duration, task: &Waker);

    /// Listens on a port. The IP address is the machine's own, a loopback address, or 0.0.0.0 to listen on both.
    ///
    /// # Errors
    /// Fails if the port is in use.
    fn listen(&self, address: SocketAddrV4) -> io::Result<Box<dyn Listener>>;

    fn connect(&self, to: SocketAddrV4) -> LocalBoxFuture<'static, io::Result<Box<dyn Stream>>>;

    /// Called when the guest has printed a line.
    fn print(&self, output: Output, line: &str);

    /// Called when a system call has returned. Comparing these calls between two runs shows where the runs begin to
    /// differ.
    fn returned(&self, call: SystemCall);
}

#[derive(Debug, Clone, Copy)]
pub struct Clocks {
    pub monotonic: Duration,
    /// The wall time since the Unix epoch.
    pub wall: Duration,
}

pub trait Listener {
    fn poll_accept(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Box<dyn Stream>>>;
}

/// One end of a TCP connection. Dropping it closes it.
pub trait Stream: AsyncRead + AsyncWrite + Unpin {
    /// Returns the address of the other end.
    fn peer(&self) -> Ipv4Addr;

    /// Returns the port of the connection's client side.
    fn ephemeral_port(&self) -> u16;

    /// Sets the keepalive probes. With `None`, an idle connection never notices that its other end is gone.
    fn set_keep_alive(&mut self, keep_alive: Option<KeepAlive>);
}

/// The settings of TCP keepalive probes (see `tcp(7)`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeepAlive {
    pub idle: Duration,
    pub interval: Duration,
    pub probes: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Output {
    Stdout,
    Stderr,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct SystemCall {
    /// The number of the calling thread, counted from 0.
    pub thread: u32,
    pub name: &'static str,
    /// The call's result, which is negative for an error.
    pub result: i64,
    /// A hash of the bytes that the call has taken from the guest, or given to it.
    pub digest: u64,
}
