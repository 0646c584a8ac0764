//! Binds sockets to addresses, and finds the socket for an address. See `bind(2)` and `ip(7)`.
use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    ops::Range,
    rc::{Rc, Weak},
};

use super::{Network, Socket, name::Name};
use crate::linux::abi::{Answer, Errno, Refused, ensure};

/// Linux's default for `ip_local_port_range`.
const EPHEMERAL: Range<u16> = 32_768..61_000;

/// The part of an address by which its sockets are looked up. The `i32` is the type of the socket.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Port {
    Ip(i32, u16),
    Inode(u64),
    Abstract(i32, Vec<u8>),
}

impl Port {
    fn of(name: &Name, kind: i32) -> Option<Port> {
        match name {
            Name::Ip(address) if address.port() != 0 => Some(Port::Ip(kind, address.port())),
            Name::Unix { inode: Some(inode), .. } => Some(Port::Inode(*inode)),
            Name::Unix { path, .. } if !path.is_empty() => Some(Port::Abstract(kind, path.clone())),
            _ => None,
        }
    }
}

impl Network {
    pub(super) fn is_own(&self, ip: IpAddr) -> bool {
        ip.is_loopback() || ip == self.machine.address()
    }

    /// Returns all sockets of type `kind` that are bound to the same port as `name`, on any IP address.
    pub(super) fn sockets_at(&self, name: &Name, kind: i32) -> Vec<Rc<Socket>> {
        let bound = self.bound.borrow();
        Port::of(name, kind).and_then(|port| bound.get(&port)).into_iter().flatten().filter_map(Weak::upgrade).collect()
    }

    /// Returns the socket that receives a connection or datagram. The most specific address match wins. If several
    /// sockets tie, as with `SO_REUSEPORT`, the sender's port decides.
    pub(super) fn receiver(&self, from: SocketAddr, to: SocketAddr, kind: i32) -> Option<Rc<Socket>> {
        let mut sockets = self.sockets_at(&Name::Ip(to), kind);
        sockets.retain(|socket| {
            let is_open = socket.last_peer().is_none_or(|peer| peer == Name::Ip(from));
            socket.covers(socket.local_ip().ip(), to.ip())
                && if socket.is_tcp() { socket.is_listening() } else { is_open }
        });
        let exactness = |socket: &Rc<Socket>| (socket.last_peer().is_some(), socket.local_ip() == to);
        let best = sockets.iter().map(exactness).max()?;
        sockets.retain(|socket| exactness(socket) == best);
        Some(sockets.swap_remove(usize::from(from.port()) % sockets.len()))
    }

    /// Lists the bound sockets of this family and type, as `/proc/net/tcp` does (see `proc_pid_net(5)`).
    pub fn list_sockets(&self, family: i32, kind: i32) -> String {
        let hex = |name: Name| {
            let bytes = name.encode(family);
            let ip = if family == libc::AF_INET { &bytes[4..8] } else { &bytes[8..24] };
            let words: Vec<_> =
                ip.as_chunks().0.iter().map(|word| format!("{:08X}", u32::from_le_bytes(*word))).collect();
            format!("{}:{:02X}{:02X}", words.concat(), bytes[2], bytes[3])
        };
        let mut text =
            "sl local_address rem_address st tx_queue rx_queue tr tm->when retrnsmt uid timeout inode\n".to_owned();
        let bound = self.bound.borrow();
        let sockets = bound.values().flatten().filter_map(Weak::upgrade);
        for (row, socket) in sockets.filter(|socket| socket.family == family && socket.kind == kind).enumerate() {
            let [local, peer] = [socket.local(), socket.last_peer().unwrap_or(Name::unbound(family))].map(hex);
            let state = socket.tcp_state();
            let uid = socket.state.owner.get().uid;
            text += &format!("{row:4}: {local} {peer} {state:02X} 00000000:00000000 00:00000000 00000000 {uid} 0 0\n");
        }
        text
    }

    fn free_port(&self, kind: i32) -> Answer<u16> {
        let mut ports = EPHEMERAL.map(|_| EPHEMERAL.start + (self.count() % EPHEMERAL.len() as u64) as u16);
        ports.find(|port| !self.bound.borrow().contains_key(&Port::Ip(kind, *port))).ok_or(Errno(libc::EADDRINUSE))
    }
}

impl Socket {
    pub fn is_bound(&self) -> bool {
        Port::of(&self.local.borrow(), self.kind).is_some()
    }

    /// Binds the socket. As in a container, any user may take a port below 1024.
    pub fn bind(&self, mut name: Name) -> Answer<()> {
        ensure(!self.is_bound(), libc::EINVAL)?;
        match &mut name {
            Name::Ip(address) => {
                let ip = address.ip();
                ensure(ip.is_unspecified() || ip.is_multicast() || self.network.is_own(ip), libc::EADDRNOTAVAIL)?;
                ensure(ip.is_ipv6() || !self.is_only_version_6(), libc::EINVAL)?;
                if address.port() == 0 {
                    address.set_port(self.network.free_port(self.kind)?);
                }
            }
            Name::Unix { path, .. } if path.is_empty() => *path = format!("\0{:05x}", self.number & 0xf_ffff).into(),
            Name::Netlink(port @ 0) => *port = self.state.owner.get().pid as u32,
            Name::Unspecified => return Err(Errno(libc::EAFNOSUPPORT)),
            _ => {}
        }
        self.expect_free(&name)?;
        self.take_name(name);
        Ok(())
    }

    /// Binds the socket to a free port, unless it is bound.
    pub(super) fn bind_if_unbound(&self) -> Answer<()> {
        if self.is_bound() { Ok(()) } else { self.bind(self.local()) }
    }

    /// Fails if another socket has this name and does not share it. Follows `inet_bind_conflict` in Linux.
    pub(super) fn expect_free(&self, name: &Name) -> Answer<()> {
        let conflicts = |other: &Rc<Socket>| {
            let Some(own) = name.ip().map(|address| address.ip()) else { return true };
            let theirs = other.local_ip().ip();
            let both = |option| self.is_on(libc::SOL_SOCKET, option) && other.is_on(libc::SOL_SOCKET, option);
            let is_shared = both(libc::SO_REUSEPORT) || (both(libc::SO_REUSEADDR) && !other.is_listening());
            (self.covers(own, theirs) || other.covers(theirs, own)) && !is_shared
        };
        let others = self.network.sockets_at(name, self.kind);
        ensure(!others.iter().filter(|other| other.number != self.number).any(conflicts), libc::EADDRINUSE)
    }

    pub(super) fn take_name(&self, name: Name) {
        if let Some(port) = Port::of(&name, self.kind) {
            self.network.bound.borrow_mut().entry(port).or_default().push(self.me.clone());
        }
        self.local.replace(name);
    }

    pub(super) fn release_port(&self) {
        let Some(port) = Port::of(&self.local.borrow(), self.kind) else { return };
        let mut bound = self.network.bound.borrow_mut();
        let Some(sockets) = bound.get_mut(&port) else { return };
        sockets.retain(|socket| !socket.ptr_eq(&self.me));
        if sockets.is_empty() {
            bound.remove(&port);
        }
    }

    /// Binds the socket if necessary, and returns the source and the destination of traffic to this address.
    pub(super) fn route(&self, mut to: SocketAddr) -> Answer<(SocketAddr, SocketAddr)> {
        let loopback = if to.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() };
        if to.ip().is_unspecified() {
            to.set_ip(loopback);
        }
        if to.ip().is_multicast() || to.ip() == Ipv4Addr::BROADCAST {
            return Err(Refused(libc::ENETUNREACH));
        }
        ensure(if to.is_ipv4() { !self.is_only_version_6() } else { to.ip() == loopback }, libc::ENETUNREACH)?;
        self.bind_if_unbound()?;
        let mut from = self.local_ip();
        if from.ip().is_unspecified() {
            from.set_ip(if to.ip().is_loopback() { loopback } else { self.network.machine.address().into() });
        }
        ensure(from.is_ipv4() == to.is_ipv4(), libc::ENETUNREACH)?;
        ensure(self.network.is_own(to.ip()) || !from.ip().is_loopback(), libc::EINVAL).and(Ok((from, to)))
    }

    /// Returns the Unix socket that is bound to this name.
    pub(super) fn find_unix(&self, name: &Name) -> Answer<Rc<Socket>> {
        let other = self.network.sockets_at(name, self.kind).pop().ok_or(Errno(libc::ECONNREFUSED))?;
        ensure(other.kind == self.kind, libc::EPROTOTYPE).and(Ok(other))
    }

    pub(super) fn local_ip(&self) -> SocketAddr {
        self.local.borrow().ip().expect("only IP sockets have ports")
    }

    /// Returns whether this socket, if it is bound to `own`, gets the traffic for `ip`.
    pub(super) fn covers(&self, own: IpAddr, ip: IpAddr) -> bool {
        let has_version = own.is_ipv4() == ip.is_ipv4() || (own.is_ipv6() && !self.is_only_version_6());
        own == ip || (own.is_unspecified() && has_version)
    }

    fn is_only_version_6(&self) -> bool {
        self.is_on(libc::IPPROTO_IPV6, libc::IPV6_V6ONLY)
    }
}
