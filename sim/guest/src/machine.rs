//! Defines what a guest needs from the simulator: its machine's clocks and network, and a place to report what the
//! guest does.
//!
//! Traffic within a machine never comes here, whether it goes to a loopback address or to the machine's own address.
use std::{
    fmt,
    hash::{Hash, Hasher},
    io,
    net::{Ipv4Addr, SocketAddr, SocketAddrV4},
    path::PathBuf,
    task::{Context, Poll, Waker},
    time::Duration,
};

use futures::future::LocalBoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::Storage;

pub trait Machine {
    fn name(&self) -> &str;

    fn address(&self) -> Ipv4Addr;

    /// Returns the name and the address of every machine of the run.
    fn hosts(&self) -> Vec<(String, Ipv4Addr)>;

    fn domains(&self) -> &Domains;

    /// Returns the DNS records of a name that is not among [`Machine::hosts`]. The name is in lowercase.
    fn records(&self, name: &str) -> Vec<Record>;

    fn clocks(&self) -> Clocks;

    fn storage(&self) -> &dyn Storage;

    /// Wakes the task when the monotonic clock has advanced by this much.
    fn wake_after(&self, time: Duration, task: &Waker);

    /// Wakes the task when the wall clock next jumps.
    fn wake_at_jump(&self, task: &Waker);

    /// Listens for TCP connections from other machines.
    ///
    /// # Errors
    /// Fails if the port is in use.
    fn listen(&self, port: u16) -> io::Result<Box<dyn Listener>>;

    /// Opens a TCP connection from a port of this machine to another machine.
    fn connect(&self, port: u16, to: SocketAddrV4) -> LocalBoxFuture<'static, io::Result<Box<dyn Stream>>>;

    /// Called when a TCP connection within the machine is refused. A program that was not given the members' addresses
    /// often tries `127.0.0.1:2379`.
    fn found_no_listener(&self, to: SocketAddr);

    /// Sends a UDP datagram to another machine. It may be lost or overtaken.
    ///
    /// # Errors
    /// Fails if the destination is outside of the simulated network.
    fn send(&self, datagram: Datagram) -> io::Result<()>;

    /// Returns the next UDP datagram that has arrived at any port of this machine.
    fn poll_receive(&self, cx: &mut Context<'_>) -> Poll<Datagram>;

    /// Called when the guest has printed a line. `thread` tells the threads of the machine apart. In a Go program it
    /// identifies the goroutine, because a goroutine moves between threads.
    fn print(&self, output: Output, thread: u64, line: &str);

    /// Called when a system call has returned. Comparing these calls between two runs shows where the runs begin to
    /// differ.
    fn returned(&self, call: SystemCall);

    /// Called when a system call fails only because the simulator lacks something that Linux has.
    fn refused(&self, call: &SystemCall);

    /// Returns a folder once the moment has come at which the guest's processes are to be saved for a debugger.
    fn core_folder(&self) -> Option<PathBuf>;
}

/// The place of a machine in DNS. The default is a machine without any domain.
#[derive(Debug, Clone, Default)]
pub struct Domains {
    /// The fully qualified name of the machine.
    pub own_name: Option<String>,
    /// The search list of `resolv.conf(5)`.
    pub search: Vec<String>,
}

/// A DNS record of the type A, SRV or PTR.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Record {
    Address(Ipv4Addr),
    Service { port: u16, target: String },
    Pointer(String),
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
    fn peer(&self) -> SocketAddrV4;

    /// Returns `Ready` if a write would not block.
    fn poll_writable(&mut self, cx: &mut Context<'_>) -> Poll<()>;

    /// Returns `Ready` once the connection has been reset or has timed out. Unlike a read, it also reports a failure
    /// that happens after the peer has closed gracefully.
    fn poll_failure(&mut self, cx: &mut Context<'_>) -> Poll<io::Error>;

    /// Chooses whether the other end gets a reset in place of an orderly close, when this end is dropped or its
    /// program is killed.
    fn set_resets_at_close(&mut self, resets: bool);

    /// Sets the keepalive probes. With `None`, an idle connection never notices that its other end is gone.
    fn set_keep_alive(&mut self, keep_alive: Option<KeepAlive>);

    /// Sets how long sent data may stay unacknowledged (`TCP_USER_TIMEOUT` in `tcp(7)`).
    fn set_user_timeout(&mut self, timeout: Option<Duration>);
}

/// The settings of TCP keepalive probes (see `tcp(7)`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeepAlive {
    pub idle: Duration,
    pub interval: Duration,
    pub probes: u32,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Datagram {
    pub from: SocketAddrV4,
    pub to: SocketAddrV4,
    pub payload: Payload,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Payload {
    Data(Vec<u8>),
    /// The ICMP message with which a machine answers a datagram for a port that nothing is bound to.
    PortUnreachable,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Output {
    Stdout,
    Stderr,
    /// The file [`ASSERTIONS`](crate::ASSERTIONS).
    Assertions,
}

impl Output {
    pub(crate) const ALL: [Output; 3] = [Output::Stdout, Output::Stderr, Output::Assertions];
}

/// A system call that has returned. It is displayed as strace would show it, without the thread.
#[derive(Debug, Clone)]
pub struct SystemCall {
    /// The id of the calling thread, as the guest sees it.
    pub thread: i32,
    pub name: &'static str,
    /// The arguments, formatted for display. They are not compared or hashed, because an unused argument may hold
    /// garbage.
    pub arguments: Box<str>,
    /// The call's result, which is negative for an error.
    pub result: i64,
    /// A hash of the bytes that the call has taken from the guest, or given to it.
    pub digest: u64,
}

impl SystemCall {
    fn identity(&self) -> (i32, &str, i64, u64) {
        (self.thread, self.name, self.result, self.digest)
    }
}

impl PartialEq for SystemCall {
    fn eq(&self, other: &SystemCall) -> bool {
        self.identity() == other.identity()
    }
}

impl Eq for SystemCall {}

impl Hash for SystemCall {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.identity().hash(state);
    }
}

impl fmt::Display for SystemCall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}({}) = ", self.name, self.arguments)?;
        match self.result {
            error @ -4095..0 => write!(f, "-1 {}", error_name(-error as i32)),
            address @ 0x1_0000_0000.. => write!(f, "{address:#x}"),
            result => write!(f, "{result}"),
        }
    }
}

fn error_name(number: i32) -> String {
    #[cfg(all(target_os = "linux", target_arch = "x86_64"))]
    if let Some((name, description)) = syscalls::Errno::new(number).name_and_description() {
        return format!("{name} ({description})");
    }
    format!("(error {number})")
}
