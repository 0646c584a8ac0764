//! A TCP socket on the simulated network. See `tcp(7)`.
//!
//! A guest asks whether a socket is ready before it uses it, but the simulated network reveals that only when an
//! operation is tried. So a socket reads and accepts ahead, whenever the network has woken it.
use std::{
    collections::{BTreeMap, VecDeque},
    io, mem,
    net::{Ipv4Addr, SocketAddrV4},
    pin::Pin,
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll, Wake, Waker},
    time::Duration,
};

use futures::{future::LocalBoxFuture, task::AtomicWaker};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::epoll::Readiness;
use crate::{
    KeepAlive, Listener, Machine, Stream,
    linux::answer::{Answer, errno},
};

/// The number of bytes that a socket reads ahead of the guest.
const INBOX_BYTES: usize = 64 << 10;
/// The constants below are the socket options that have an effect, or a default other than 0. Each is a pair of level
/// and name.
const KEEP_ALIVE: (i32, i32) = (libc::SOL_SOCKET, libc::SO_KEEPALIVE);
const IDLE: (i32, i32) = (libc::IPPROTO_TCP, libc::TCP_KEEPIDLE);
const INTERVAL: (i32, i32) = (libc::IPPROTO_TCP, libc::TCP_KEEPINTVL);
const PROBES: (i32, i32) = (libc::IPPROTO_TCP, libc::TCP_KEEPCNT);

/// Wakes the task of a guest when one of its sockets has activity.
#[derive(Default)]
pub struct Notifier {
    has_rung: AtomicBool,
    task: AtomicWaker,
}

impl Notifier {
    /// Returns whether any socket has had activity since the last call. Registers `task` to be woken by the next
    /// activity.
    pub fn has_rung(&self, task: &Waker) -> bool {
        self.task.register(task);
        self.has_rung.swap(false, Relaxed)
    }
}

struct SocketWaker {
    has_any: AtomicBool,
    notifier: Arc<Notifier>,
}

impl Wake for SocketWaker {
    fn wake(self: Arc<Self>) {
        self.has_any.store(true, Relaxed);
        self.notifier.has_rung.store(true, Relaxed);
        self.notifier.task.wake();
    }
}

pub struct Socket {
    machine: Rc<dyn Machine>,
    news: Arc<SocketWaker>,
    state: State,
    pub local: SocketAddrV4,
    peer: SocketAddrV4,
    /// The pending error. It is reported once, by the next call or by `SO_ERROR` (see `socket(7)`).
    error: Option<i32>,
    /// The socket options, by level and name.
    options: BTreeMap<(i32, i32), i32>,
    /// The values of `SO_RCVTIMEO` and `SO_SNDTIMEO`.
    pub timeouts_ns: [Option<u64>; 2],
    edges: u64,
}

enum State {
    Fresh,
    Connecting(LocalBoxFuture<'static, io::Result<Box<dyn Stream>>>),
    Listening { listener: Box<dyn Listener>, next: Option<Box<dyn Stream>> },
    Connected(Connection),
    Failed,
}

struct Connection {
    stream: Box<dyn Stream>,
    inbox: VecDeque<u8>,
    /// Whether nothing more will arrive.
    has_ended: bool,
    is_shut_down: bool,
    is_broken: bool,
    /// Whether the last write found the window full.
    is_full: bool,
}

impl Socket {
    pub fn new(machine: Rc<dyn Machine>, notifier: Arc<Notifier>) -> Socket {
        let nowhere = SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, 0);
        Socket {
            machine,
            news: Arc::new(SocketWaker { has_any: AtomicBool::new(false), notifier }),
            state: State::Fresh,
            local: nowhere,
            peer: nowhere,
            error: None,
            options: BTreeMap::from([(IDLE, 7_200), (INTERVAL, 75), (PROBES, 9)]),
            timeouts_ns: [None; 2],
            edges: 0,
        }
    }

    fn waker(&self) -> Waker {
        Waker::from(self.news.clone())
    }

    /// Takes in what the network has for this socket. Returns whether that changed anything.
    pub fn refresh(&mut self) -> bool {
        if !self.news.has_any.swap(false, Relaxed) {
            return false;
        }
        let before = (self.readiness().events, self.unread());
        if let State::Connected(connection) = &mut self.state {
            connection.is_full = false; // The next write finds out whether the window is still full.
        }
        self.look_ahead();
        let has_changed = before != (self.readiness().events, self.unread());
        self.edges += u64::from(has_changed);
        has_changed
    }

    fn look_ahead(&mut self) {
        let waker = self.waker();
        let cx = &mut Context::from_waker(&waker);
        match &mut self.state {
            State::Connecting(connecting) => match connecting.as_mut().poll(cx) {
                Poll::Ready(Ok(stream)) => {
                    if self.local.port() == 0 {
                        self.local.set_port(stream.ephemeral_port());
                    }
                    self.establish(stream);
                }
                Poll::Ready(Err(error)) => {
                    self.error = Some(number_of(&error));
                    self.state = State::Failed;
                }
                Poll::Pending => {}
            },
            State::Listening { listener, next } => {
                if next.is_none()
                    && let Poll::Ready(Ok(stream)) = listener.poll_accept(cx)
                {
                    *next = Some(stream);
                }
            }
            State::Connected(connection) => self.error = self.error.or(connection.receive(cx)),
            State::Fresh | State::Failed => {}
        }
    }

    fn establish(&mut self, stream: Box<dyn Stream>) {
        let inbox = VecDeque::new();
        let connection =
            Connection { stream, inbox, has_ended: false, is_shut_down: false, is_broken: false, is_full: false };
        self.state = State::Connected(connection);
        self.apply_keep_alive();
        self.look_ahead();
    }

    pub fn is_listening(&self) -> bool {
        matches!(self.state, State::Listening { .. })
    }

    pub fn listen(&mut self) -> Answer<()> {
        match self.state {
            State::Fresh => {}
            State::Listening { .. } => return Ok(()),
            _ => return errno(libc::EINVAL),
        }
        let listener = self.machine.listen(self.local).or_else(|error| errno(number_of(&error)))?;
        self.state = State::Listening { listener, next: None };
        self.look_ahead();
        Ok(())
    }

    /// Answers `accept(2)`. The new socket inherits the listener's options.
    pub fn accept(&mut self) -> Answer<Socket> {
        let State::Listening { next, .. } = &mut self.state else { return errno(libc::EINVAL) };
        let Some(stream) = next.take() else { return errno(libc::EAGAIN) };
        let own = match *self.local.ip() {
            Ipv4Addr::UNSPECIFIED if stream.peer().is_loopback() => Ipv4Addr::LOCALHOST,
            Ipv4Addr::UNSPECIFIED => self.machine.address(),
            bound => bound,
        };
        let mut socket = Socket {
            local: SocketAddrV4::new(own, self.local.port()),
            peer: SocketAddrV4::new(stream.peer(), stream.ephemeral_port()),
            options: self.options.clone(),
            ..Socket::new(self.machine.clone(), self.news.notifier.clone())
        };
        socket.establish(stream);
        self.look_ahead();
        self.edges += 1;
        Ok(socket)
    }

    /// Answers `connect(2)`. It begins to connect, or reports the state of an earlier attempt.
    pub fn connect(&mut self, to: SocketAddrV4) -> Answer<()> {
        match self.state {
            State::Fresh => {}
            State::Connecting(_) => return errno(libc::EALREADY),
            State::Listening { .. } | State::Connected(_) => return errno(libc::EISCONN),
            State::Failed => {
                self.state = State::Fresh;
                return errno(self.error.take().unwrap_or(libc::ECONNABORTED));
            }
        }
        let is_local = to.ip().is_loopback() || to.ip().is_unspecified();
        self.local.set_ip(if is_local { Ipv4Addr::LOCALHOST } else { self.machine.address() });
        self.peer = to;
        let machine = if is_local { Ipv4Addr::LOCALHOST } else { *to.ip() };
        self.state = State::Connecting(self.machine.connect(SocketAddrV4::new(machine, to.port())));
        self.look_ahead();
        errno(libc::EINPROGRESS)
    }

    /// Returns the address of the other end, even if the connection has broken since.
    pub fn remote(&self) -> SocketAddrV4 {
        self.peer
    }

    pub fn peer(&self) -> Answer<SocketAddrV4> {
        match &self.state {
            State::Connected(connection) if !connection.is_broken => Ok(self.peer),
            _ => errno(libc::ENOTCONN),
        }
    }

    pub fn unread(&self) -> usize {
        if let State::Connected(connection) = &self.state { connection.inbox.len() } else { 0 }
    }

    pub fn read(&mut self, len: usize, is_peek: bool) -> Answer<Vec<u8>> {
        if self.unread() == 0
            && let Some(error) = self.error.take()
        {
            return errno(error);
        }
        let connection = match &mut self.state {
            State::Connected(connection) => connection,
            State::Connecting(_) => return errno(libc::EAGAIN),
            State::Failed => return Ok(Vec::new()),
            State::Fresh | State::Listening { .. } => return errno(libc::ENOTCONN),
        };
        if connection.inbox.is_empty() && !connection.has_ended && len > 0 {
            return errno(libc::EAGAIN);
        }
        let len = len.min(connection.inbox.len());
        let bytes = connection.inbox.make_contiguous()[..len].to_vec();
        if !is_peek {
            let was_full = connection.inbox.len() >= INBOX_BYTES;
            connection.inbox.drain(..len);
            if was_full {
                self.waker().wake();
            }
        }
        Ok(bytes)
    }

    pub fn write(&mut self, bytes: &[u8]) -> Answer<usize> {
        if let Some(error) = self.error.take() {
            return errno(error);
        }
        let waker = self.waker();
        let connection = match &mut self.state {
            State::Connected(connection) if !connection.is_shut_down && !connection.is_broken => connection,
            State::Connecting(_) => return errno(libc::EAGAIN),
            _ => return errno(libc::EPIPE),
        };
        // Keep writing until all bytes are sent or the send window is full. A program with edge-triggered epoll takes a
        // short write to mean that the window is full, and does not try again by itself.
        let mut written = 0;
        while written < bytes.len() {
            match Pin::new(&mut connection.stream).poll_write(&mut Context::from_waker(&waker), &bytes[written..]) {
                Poll::Ready(Ok(len)) => written += len,
                Poll::Pending => {
                    connection.is_full = true;
                    return if written == 0 { errno(libc::EAGAIN) } else { Ok(written) };
                }
                Poll::Ready(Err(error)) => {
                    connection.is_broken = true;
                    waker.wake();
                    return errno(number_of(&error));
                }
            }
        }
        Ok(written)
    }

    pub fn shut_down(&mut self, how: i32) -> Answer<()> {
        let waker = self.waker();
        match &mut self.state {
            State::Connected(connection) if !connection.is_broken => {
                connection.has_ended |= how != libc::SHUT_WR;
                if how != libc::SHUT_RD && !mem::replace(&mut connection.is_shut_down, true) {
                    // A shutdown never has to wait.
                    let _ = Pin::new(&mut connection.stream).poll_shutdown(&mut Context::from_waker(&waker));
                }
            }
            State::Listening { .. } => self.state = State::Fresh,
            _ => return errno(libc::ENOTCONN),
        }
        self.edges += 1;
        Ok(())
    }

    pub fn set_option(&mut self, option: (i32, i32), value: i32) {
        self.options.insert(option, value);
        if [KEEP_ALIVE, IDLE, INTERVAL, PROBES].contains(&option) {
            self.apply_keep_alive();
        }
    }

    pub fn take_option(&mut self, option: (i32, i32)) -> i32 {
        match option {
            (libc::SOL_SOCKET, libc::SO_ERROR) => self.error.take().unwrap_or(0),
            (libc::SOL_SOCKET, libc::SO_TYPE) => libc::SOCK_STREAM,
            (libc::SOL_SOCKET, libc::SO_DOMAIN) => libc::AF_INET,
            (libc::SOL_SOCKET, libc::SO_PROTOCOL) => libc::IPPROTO_TCP,
            (libc::SOL_SOCKET, libc::SO_ACCEPTCONN) => self.is_listening().into(),
            (libc::SOL_SOCKET, libc::SO_RCVBUF | libc::SO_SNDBUF) => INBOX_BYTES as i32,
            _ => self.options.get(&option).copied().unwrap_or(0),
        }
    }

    fn apply_keep_alive(&mut self) {
        let State::Connected(connection) = &mut self.state else { return };
        let at_least_one = |option| self.options[&option].max(1) as u32;
        let seconds = |option| Duration::from_secs(at_least_one(option).into());
        let is_on = self.options.get(&KEEP_ALIVE).is_some_and(|value| *value != 0);
        let keep_alive = KeepAlive { idle: seconds(IDLE), interval: seconds(INTERVAL), probes: at_least_one(PROBES) };
        connection.stream.set_keep_alive(is_on.then_some(keep_alive));
    }

    pub fn readiness(&self) -> Readiness {
        const ENDED: i16 = libc::POLLIN | libc::POLLRDHUP;
        const CLOSED: i16 = ENDED | libc::POLLOUT | libc::POLLHUP;
        let events = match &self.state {
            State::Fresh => libc::POLLOUT | libc::POLLHUP,
            State::Connecting(_) | State::Listening { next: None, .. } => 0,
            State::Listening { .. } => libc::POLLIN,
            State::Failed | State::Connected(Connection { is_broken: true, .. }) => CLOSED,
            State::Connected(Connection { has_ended: true, is_shut_down: true, .. }) => CLOSED,
            State::Connected(connection) => {
                let readable = if connection.inbox.is_empty() { 0 } else { libc::POLLIN };
                let ended = if connection.has_ended { ENDED } else { 0 };
                readable | ended | if connection.is_full { 0 } else { libc::POLLOUT }
            }
        };
        Readiness { events: (events | if self.error.is_some() { libc::POLLERR } else { 0 }) as u32, edges: self.edges }
    }
}

impl Connection {
    /// Reads from the network into the inbox. If this read finds the connection newly broken, returns the `errno`.
    fn receive(&mut self, cx: &mut Context<'_>) -> Option<i32> {
        let mut space = [mem::MaybeUninit::uninit(); 16 << 10];
        while !self.has_ended && self.inbox.len() < INBOX_BYTES {
            let mut buffer = ReadBuf::uninit(&mut space);
            match Pin::new(&mut self.stream).poll_read(cx, &mut buffer) {
                Poll::Pending => break,
                Poll::Ready(Ok(())) => {
                    self.has_ended = buffer.filled().is_empty();
                    self.inbox.extend(buffer.filled());
                }
                Poll::Ready(Err(error)) => {
                    self.has_ended = true;
                    return (!mem::replace(&mut self.is_broken, true)).then(|| number_of(&error));
                }
            }
        }
        None
    }
}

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
