//! Sockets with connections: TCP, and Unix sockets of the types `SOCK_STREAM` and `SOCK_SEQPACKET`. See `tcp(7)` and
//! `unix(7)`.
use std::{collections::VecDeque, net::SocketAddr, rc::Rc};

use super::{Link, Socket, inbox::Packet, name::Name};
use crate::linux::{
    abi::{Answer, Errno, ensure},
    wait::{ANY_EVENT, READABLE},
};

/// The largest backlog, which is Linux's default `somaxconn`. TCP listeners always get this size. Clients cannot tell
/// the difference, because on Linux a full backlog only makes them wait.
const BACKLOG_MAX: usize = 4096;

impl Socket {
    pub fn listen(&self, backlog: i32) -> Answer<()> {
        ensure(self.has_connections(), libc::EOPNOTSUPP)?;
        if self.is_listening() {
            return Ok(());
        }
        ensure(matches!(*self.link.borrow(), Link::None) && (self.is_tcp() || self.is_bound()), libc::EINVAL)?;
        if self.is_tcp() {
            self.bind_if_unbound()?;
            self.expect_free(&self.local())?;
            self.listen_remotely()?;
        }
        let max = if self.is_tcp() { BACKLOG_MAX } else { BACKLOG_MAX.min(backlog as usize) };
        self.link.replace(Link::Listening { backlog: VecDeque::new(), max });
        Ok(())
    }

    pub fn accept(&self) -> Answer<Rc<Socket>> {
        ensure(self.has_connections(), libc::EOPNOTSUPP)?;
        let Link::Listening { backlog, .. } = &mut *self.link.borrow_mut() else { return Err(Errno(libc::EINVAL)) };
        let accepted = backlog.pop_front().ok_or(Errno(libc::EAGAIN))?;
        accepted.state.is_unaccepted.set(false);
        accepted.apply_options();
        self.wake_senders();
        Ok(accepted)
    }

    /// Puts a new socket into the backlog of this listener, unless that is full. It inherits the listener's options.
    pub(super) fn admit(&self, local: Name) -> Option<Rc<Socket>> {
        let Link::Listening { backlog, max } = &mut *self.link.borrow_mut() else { return None };
        if backlog.len() > *max {
            return None;
        }
        let socket = self.network.new_socket(self.family, self.kind, self.state.owner.get());
        socket.state.is_unaccepted.set(true);
        socket.options.replace(self.options.borrow().clone());
        if self.is_tcp() {
            socket.take_name(local);
        } else {
            socket.local.replace(local);
        }
        backlog.push_back(socket.clone());
        self.queue.wake(READABLE);
        Some(socket)
    }

    /// Connects two sockets of this machine.
    pub fn pair(&self, other: &Socket) {
        for (socket, peer) in [(self, other), (other, self)] {
            socket.link.replace(Link::Local(peer.me.clone()));
            socket.peer.replace(Some(peer.local()));
            socket.state.peer_owner.set(peer.state.owner.get());
            socket.queue.wake(ANY_EVENT);
        }
    }

    /// Begins to connect, or reports the state of an earlier attempt, as `__inet_stream_connect` does in Linux.
    pub(super) fn connect_stream(&self, to: Name) -> Answer<()> {
        ensure(!matches!(*self.link.borrow(), Link::Connecting(_)), libc::EALREADY)?;
        if self.state.is_connecting.take() {
            if !matches!(*self.link.borrow(), Link::Failed) {
                return Ok(());
            }
            self.link.replace(Link::None);
            self.peer.take();
            self.state.is_read_shut.set(false);
            self.state.is_write_shut.set(false);
            return self.take_error().and(Err(Errno(libc::ECONNABORTED)));
        }
        ensure(matches!(*self.link.borrow(), Link::None), libc::EISCONN)?;
        match to {
            Name::Ip(to) => self.connect_tcp(to),
            Name::Unspecified => ensure(self.is_tcp(), libc::EINVAL),
            _ => self.connect_unix(&to),
        }
    }

    fn connect_tcp(&self, to: SocketAddr) -> Answer<()> {
        let (from, to) = self.route(to)?;
        self.local.replace(Name::Ip(from));
        self.peer.replace(Some(Name::Ip(to)));
        self.state.is_connecting.set(true);
        match to {
            SocketAddr::V4(remote) if !self.network.is_own(to.ip()) => {
                self.link_remotely(Link::Connecting(self.network.machine.connect(from.port(), remote)));
            }
            _ => match self.network.receiver(from, to, self.kind).and_then(|listener| listener.admit(Name::Ip(to))) {
                Some(accepted) => self.pair(&accepted),
                None => {
                    self.network.machine.found_no_listener(to);
                    self.fail(libc::ECONNREFUSED);
                }
            },
        }
        Err(Errno(libc::EINPROGRESS))
    }

    fn connect_unix(&self, to: &Name) -> Answer<()> {
        let listener = self.find_unix(to)?;
        ensure(listener.is_listening(), libc::ECONNREFUSED)?;
        let Some(accepted) = listener.admit(listener.local()) else {
            listener.wake_later(self);
            return Err(Errno(libc::EAGAIN));
        };
        self.pair(&accepted);
        Ok(())
    }

    pub(super) fn send_stream(&self, mut packet: Packet) -> Answer<usize> {
        if self.is_tcp() {
            self.take_error()?;
        }
        ensure(!self.state.is_write_shut.get(), libc::EPIPE)?;
        let is_remote = match *self.link.borrow() {
            Link::Local(_) => false,
            Link::Remote(_) => true,
            Link::Connecting(_) => return Err(Errno(libc::EAGAIN)),
            _ => return Err(Errno(if self.is_tcp() { libc::EPIPE } else { libc::ENOTCONN })),
        };
        if packet.bytes.is_empty() && self.kind == libc::SOCK_STREAM {
            return Ok(0);
        }
        if is_remote {
            return self.send_remotely(&packet.bytes);
        }
        let Some(peer) = self.local_peer() else {
            // The first write to a closed TCP socket succeeds, and is answered with a reset.
            self.fail(libc::ECONNRESET);
            return Ok(packet.bytes.len().min(self.buffer_bytes(libc::SO_SNDBUF)));
        };
        let room = peer.room_for(self);
        ensure(room > 0, libc::EAGAIN)?;
        if self.kind == libc::SOCK_STREAM {
            packet.bytes.truncate(room);
        }
        let len = packet.bytes.len();
        peer.deliver(Packet { from: (!self.is_tcp() && self.is_bound()).then(|| self.local()), ..packet });
        // Register for a wakeup if the peer's buffer is now full. After a short write, a program with edge-triggered
        // epoll waits for that wakeup.
        peer.room_for(self);
        Ok(len)
    }

    /// Answers `shutdown(2)`.
    pub fn shut_down(&self, reads: bool, writes: bool) -> Answer<()> {
        self.queue.wake(ANY_EVENT);
        if self.is_listening() {
            if reads {
                self.close_stream();
            }
            return Ok(());
        }
        if matches!(*self.link.borrow(), Link::Connecting(_)) {
            self.fail(libc::ECONNRESET);
            return Ok(());
        }
        let is_over = self.state.has_fin.get() && self.state.is_write_shut.get();
        let is_connected = self.family == libc::AF_UNIX || (self.peer().is_ok() && !is_over);
        ensure(is_connected || !self.is_tcp(), libc::ENOTCONN)?;
        self.state.is_read_shut.update(|is_shut| is_shut || reads);
        self.state.is_write_shut.update(|is_shut| is_shut || writes);
        match self.local_peer() {
            Some(peer) if self.has_connections() => peer.peer_has_shut_down(reads, writes),
            None if writes => self.shut_down_remotely(),
            _ => {}
        }
        // As in Linux, a UDP socket without a peer is shut down and still reports an error.
        ensure(is_connected, libc::ENOTCONN)
    }

    /// Records that the peer has shut down reading, writing or both. A TCP socket only learns of a shutdown of writing.
    pub(super) fn peer_has_shut_down(&self, reads: bool, writes: bool) {
        self.state.is_read_shut.update(|is_shut| is_shut || writes);
        self.state.has_fin.update(|has_fin| has_fin || (writes && self.is_tcp()));
        self.state.is_write_shut.update(|is_shut| is_shut || (reads && !self.is_tcp()));
        self.queue.wake(ANY_EVENT);
    }

    /// Ends a TCP connection with an error. A reset after an orderly close gives `EPIPE`, as in Linux's `tcp_reset`.
    pub(super) fn fail(&self, error: i32) {
        let is_after_close = error == libc::ECONNRESET && self.state.has_fin.get();
        self.state.error.set(Some(if is_after_close { libc::EPIPE } else { error }));
        self.state.is_read_shut.set(true);
        self.state.is_write_shut.set(true);
        self.link.replace(Link::Failed);
        self.queue.wake(ANY_EVENT);
    }

    pub(super) fn close_stream(&self) {
        match self.local_peer() {
            Some(peer) if self.is_tcp() && self.resets_at_close() => peer.fail(libc::ECONNRESET),
            Some(peer) => {
                peer.state.error.set(self.resets_at_close().then_some(libc::ECONNRESET));
                peer.peer_has_shut_down(true, true);
            }
            None => {}
        }
        let was_listening = matches!(self.link.replace(Link::None), Link::Listening { .. });
        if self.is_tcp() {
            self.close_remotely(was_listening);
        }
    }
}
