//! The sockets of a machine: TCP, UDP, Unix sockets, and enough of netlink to list the interfaces. See `socket(7)`.
//!
//! Traffic within the machine goes straight into the receiver's inbox. Traffic with other machines goes through the
//! simulator's network, which has only IPv4. IPv6 has the loopback address and dual-stack sockets.
//!
//! `name` has the addresses, and `ports` finds the socket that is bound to one. `inbox` holds what a socket has
//! received, and `options` its settings. `stream` and `datagram` send, and `remote` takes in what other machines have
//! sent. `dns` and `interfaces` answer the two kinds of requests that go to the machine itself.
mod datagram;
mod dns;
mod inbox;
mod interfaces;
mod name;
mod options;
mod ports;
mod remote;
mod stream;

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, VecDeque},
    io,
    rc::{Rc, Weak},
};

use futures::future::LocalBoxFuture;

pub use self::{
    dns::NAME_SERVER,
    inbox::{Ancillary, Packet, Sender},
    name::Name,
};
use self::{inbox::Inbox, options::Options, ports::Port, remote::Remote};
use super::{
    abi::{Answer, Errno, Refused, bits_if, ensure},
    files::Object,
    wait::{Events, FAILED, HUNG_UP, READ_HUNG_UP, READABLE, WRITABLE, WaitQueue},
};
use crate::{Machine, Stream};

pub struct Network {
    machine: Rc<dyn Machine>,
    bound: RefCell<BTreeMap<Port, Vec<Weak<Socket>>>>,
    /// A counter that starts at a random value. It numbers the sockets and chooses ports.
    counter: Cell<u64>,
    remote: Remote,
}

pub struct Socket {
    network: Rc<Network>,
    me: Weak<Socket>,
    number: u64,
    /// The address family, such as `AF_INET`.
    pub family: i32,
    /// The type, such as `SOCK_STREAM`.
    pub kind: i32,
    local: RefCell<Name>,
    peer: RefCell<Option<Name>>,
    link: RefCell<Link>,
    inbox: RefCell<Inbox>,
    options: RefCell<Options>,
    state: State,
    queue: WaitQueue,
}

#[derive(Default)]
struct State {
    /// The pending error. It is reported once, by the next call or by `SO_ERROR`.
    error: Cell<Option<i32>>,
    is_read_shut: Cell<bool>,
    is_write_shut: Cell<bool>,
    /// Whether the other end of a TCP connection has closed in an orderly way.
    has_fin: Cell<bool>,
    /// Whether a connection attempt has begun, and no call of `connect` has reported its result yet.
    is_connecting: Cell<bool>,
    /// Whether the connection still waits in the backlog of a listener.
    is_unaccepted: Cell<bool>,
    /// Whether the last attempt to send to another machine found no room.
    is_full: Cell<bool>,
    /// The processes that created this socket and the other end (`SO_PEERCRED` in `unix(7)`).
    owner: Cell<Sender>,
    peer_owner: Cell<Sender>,
}

enum Link {
    None,
    Listening {
        backlog: VecDeque<Rc<Socket>>,
        max: usize,
    },
    Connecting(LocalBoxFuture<'static, io::Result<Box<dyn Stream>>>),
    /// The peer is a socket on this machine. The weak reference is dead once the peer has been closed.
    Local(Weak<Socket>),
    Remote(Box<dyn Stream>),
    /// The TCP connection was refused or reset, or has timed out.
    Failed,
}

impl Network {
    pub fn new(machine: Rc<dyn Machine>, random: u32) -> Rc<Network> {
        Rc::new(Network {
            machine,
            bound: RefCell::default(),
            counter: Cell::new(random.into()),
            remote: Remote::new(),
        })
    }

    /// Creates a socket, as `socket(2)` does.
    pub fn socket(self: &Rc<Self>, family: i32, kind: i32, protocol: i32, owner: Sender) -> Answer<Rc<Socket>> {
        use libc::{AF_INET, AF_INET6, AF_NETLINK, AF_UNIX, SOCK_DGRAM, SOCK_RAW, SOCK_SEQPACKET, SOCK_STREAM};
        match (family, kind, protocol) {
            (AF_INET | AF_INET6, SOCK_STREAM, 0 | libc::IPPROTO_TCP)
            | (AF_INET | AF_INET6, SOCK_DGRAM, 0 | libc::IPPROTO_UDP)
            | (AF_UNIX, SOCK_STREAM | SOCK_DGRAM | SOCK_SEQPACKET, 0)
            | (AF_NETLINK, SOCK_RAW | SOCK_DGRAM, libc::NETLINK_ROUTE) => Ok(self.new_socket(family, kind, owner)),
            (AF_INET | AF_INET6, SOCK_STREAM | SOCK_DGRAM, libc::IPPROTO_TCP | libc::IPPROTO_UDP) => {
                Err(Errno(libc::EPROTONOSUPPORT))
            }
            // Many kernels lack Multipath TCP, auditing and `sock_diag(7)`, so programs that try them do without.
            (AF_INET | AF_INET6, SOCK_STREAM, libc::IPPROTO_MPTCP)
            | (AF_NETLINK, _, libc::NETLINK_AUDIT | libc::NETLINK_SOCK_DIAG) => Err(Errno(libc::EPROTONOSUPPORT)),
            (AF_INET | AF_INET6, SOCK_RAW, _) | (libc::AF_PACKET, ..) => Err(Refused(libc::EPERM)),
            (AF_INET | AF_INET6 | AF_UNIX | AF_NETLINK, ..) => Err(Refused(libc::EPROTONOSUPPORT)),
            _ => Err(Refused(libc::EAFNOSUPPORT)),
        }
    }

    fn new_socket(self: &Rc<Self>, family: i32, kind: i32, owner: Sender) -> Rc<Socket> {
        Rc::new_cyclic(|me| Socket {
            network: self.clone(),
            me: me.clone(),
            number: self.count(),
            family,
            kind,
            local: Name::unbound(family).into(),
            peer: None.into(),
            link: Link::None.into(),
            inbox: RefCell::default(),
            options: RefCell::default(),
            state: State { owner: owner.into(), ..State::default() },
            queue: WaitQueue::default(),
        })
    }

    fn count(&self) -> u64 {
        self.counter.replace(self.counter.get() + 1)
    }
}

impl Socket {
    pub fn local(&self) -> Name {
        self.local.borrow().clone()
    }

    /// Returns the address of the other end, even if the connection has failed since.
    pub fn last_peer(&self) -> Option<Name> {
        self.peer.borrow().clone()
    }

    pub fn peer(&self) -> Answer<Name> {
        ensure(!matches!(*self.link.borrow(), Link::Connecting(_) | Link::Failed), libc::ENOTCONN)?;
        self.last_peer().ok_or(Errno(libc::ENOTCONN))
    }

    pub fn connect(&self, to: Name) -> Answer<()> {
        if self.has_connections() { self.connect_stream(to) } else { self.connect_datagram(to) }
    }

    /// Sends a packet, and returns how many of its bytes were accepted.
    pub fn send(&self, packet: Packet, to: Option<Name>) -> Answer<usize> {
        if self.has_connections() { self.send_stream(packet) } else { self.send_datagram(packet, to) }
    }

    /// Returns up to `len` bytes of a stream, or one whole datagram.
    pub fn receive(&self, len: usize, is_peek: bool) -> Answer<Packet> {
        if self.kind != libc::SOCK_STREAM {
            self.take_error()?;
        }
        let packet = self.inbox.borrow_mut().take((self.kind == libc::SOCK_STREAM).then_some(len), is_peek);
        if let Some(packet) = packet {
            self.made_room();
            return Ok(packet);
        }
        if !self.state.has_fin.get() {
            self.take_error()?;
        }
        if self.has_connections() && matches!(*self.link.borrow(), Link::None | Link::Listening { .. }) {
            return Err(Errno(if self.is_tcp() { libc::ENOTCONN } else { libc::EINVAL }));
        }
        ensure(self.state.is_read_shut.get(), libc::EAGAIN).and(Ok(Packet::default()))
    }

    /// Saves a reset or timeout error for the next call to report. This is needed when the current call has already
    /// transferred some bytes, and so must return their count.
    pub fn keep_error(&self, error: i32) {
        if matches!(error, libc::ECONNRESET | libc::ETIMEDOUT) {
            self.state.error.set(Some(error));
        }
    }

    fn take_error(&self) -> Answer<()> {
        self.state.error.take().map_or(Ok(()), |error| Err(Errno(error)))
    }

    fn has_connections(&self) -> bool {
        matches!(self.kind, libc::SOCK_STREAM | libc::SOCK_SEQPACKET)
    }

    fn is_tcp(&self) -> bool {
        self.kind == libc::SOCK_STREAM && self.family != libc::AF_UNIX
    }

    pub fn is_udp(&self) -> bool {
        self.kind == libc::SOCK_DGRAM && matches!(self.family, libc::AF_INET | libc::AF_INET6)
    }

    fn is_listening(&self) -> bool {
        matches!(*self.link.borrow(), Link::Listening { .. })
    }

    /// Returns the other end, if it is on this machine and open.
    fn local_peer(&self) -> Option<Rc<Socket>> {
        if let Link::Local(peer) = &*self.link.borrow() { peer.upgrade() } else { None }
    }
}

impl Object for Socket {
    /// Returns the events for which the socket is ready, following Linux's `tcp_poll` and `unix_poll`.
    fn events(&self) -> Events {
        let State { error, is_read_shut, is_write_shut, is_full, .. } = &self.state;
        match &*self.link.borrow() {
            Link::Listening { backlog, .. } => return bits_if(!backlog.is_empty(), READABLE),
            Link::Connecting(_) => return 0,
            Link::None if self.has_connections() => return WRITABLE | HUNG_UP,
            _ => {}
        }
        let has_room = self.local_peer().map_or(!is_full.get(), |peer| peer.room_for(self) > 0);
        bits_if(!self.inbox.borrow().is_empty(), READABLE)
            | bits_if(is_read_shut.get(), READABLE | READ_HUNG_UP)
            | bits_if(has_room || is_write_shut.get(), WRITABLE)
            | bits_if(is_read_shut.get() && is_write_shut.get(), HUNG_UP)
            | bits_if(error.get().is_some(), FAILED)
    }

    fn queue(&self) -> Option<&WaitQueue> {
        Some(&self.queue)
    }

    fn unread(&self) -> Answer<usize> {
        ensure(!self.is_listening(), libc::EINVAL)?;
        Ok(self.inbox.borrow().lengths().take(if self.has_connections() { usize::MAX } else { 1 }).sum())
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        if self.has_connections() {
            self.close_stream();
        }
        self.wake_senders();
        self.release_port();
    }
}

/// Returns the `errno` for an error of the simulator's network.
fn number_of(error: &io::Error) -> i32 {
    match error.kind() {
        io::ErrorKind::AddrInUse => libc::EADDRINUSE,
        io::ErrorKind::BrokenPipe => libc::EPIPE,
        io::ErrorKind::ConnectionRefused => libc::ECONNREFUSED,
        io::ErrorKind::ConnectionReset => libc::ECONNRESET,
        io::ErrorKind::NetworkUnreachable => libc::ENETUNREACH,
        io::ErrorKind::TimedOut => libc::ETIMEDOUT,
        _ => libc::ECONNABORTED,
    }
}
