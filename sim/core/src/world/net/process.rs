//! Processes on the network: listening, connecting, and the end of a process.
use std::{
    collections::{BTreeMap, VecDeque},
    future::poll_fn,
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    task::{Poll, Waker},
    time::Duration,
};

use detcd_node::{
    config::parse_url,
    runtime::host::{BoxFuture, ConnectionKind, Io, Listener, Net},
};

use super::{
    NetEvent, Shared,
    conn::{Conn, EndState, Side, process_dead},
    fabric::{Fabric, LinkId},
    stream::SimStream,
};
use crate::world::executor::NEVER;

/// The index of a connection. It is reused when no process holds either end.
pub type ConnIndex = usize;
const ACCEPTED: Side = 1;

/// A port on which a process waits for connections.
struct Port {
    /// Distinguishes the listeners that use this port one after the other.
    listener: u64,
    epoch: u64,
    /// Connections in the order in which they can be accepted, each with the time from which on it can be.
    backlog: VecDeque<(Duration, ConnIndex)>,
    waker: Option<Waker>,
}

pub struct State {
    pub fabric: Fabric,
    conns: Vec<Option<Conn>>,
    free: Vec<ConnIndex>,
    ports: BTreeMap<(IpAddr, u16), Port>,
    last_conn: u64,
    last_listener: u64,
}

impl State {
    pub fn new(fabric: Fabric) -> State {
        State { fabric, conns: Vec::new(), free: Vec::new(), ports: BTreeMap::new(), last_conn: 0, last_listener: 0 }
    }

    pub fn conn(&mut self, conn: ConnIndex) -> (&mut Conn, &mut Fabric) {
        (self.conns[conn].as_mut().expect("a connection with a handle exists"), &mut self.fabric)
    }

    pub fn connections(&self) -> usize {
        self.conns.iter().flatten().count()
    }

    pub fn close(&mut self, id: ConnIndex, side: Side) {
        let (conn, fabric) = self.conn(id);
        conn.close(side, fabric);
        self.forget(id);
    }

    fn forget(&mut self, id: ConnIndex) {
        if self.conns[id].take_if(|conn| !conn.has_handles()).is_some() {
            self.free.push(id);
        }
    }

    fn each(&mut self, mut f: impl FnMut(&mut Conn, &mut Fabric)) {
        self.conns.iter_mut().flatten().for_each(|conn| f(conn, &mut self.fabric));
    }

    /// Starts a new process on a machine. Returns its epoch.
    pub fn start(&mut self, ip: IpAddr) -> u64 {
        self.end_process(ip, true);
        self.fabric.machines[&ip].epoch
    }

    /// Ends the process on a machine. `powered` says whether the machine stays on.
    pub fn end_process(&mut self, ip: IpAddr, powered: bool) {
        let machine = self.fabric.machines.entry(ip).or_default();
        machine.epoch += 1;
        machine.powered = powered;
        let ended = machine.epoch - 1;
        for address in Vec::from_iter(self.ports.range((ip, 0)..=(ip, u16::MAX)).map(|(address, _)| *address)) {
            self.unlisten(address);
        }
        self.each(|conn, fabric| {
            for side in [0, 1] {
                // If the machine stays on, it still delivers what the process wrote before it closed this stream.
                if conn.is_of(side, ip, ended) && !(powered && conn.is_closed(side)) {
                    fabric.stats.ends_killed += u64::from(conn.is_open(side));
                    conn.abort_silently(side, EndState::ProcessDead, fabric);
                }
            }
            if powered && (conn.host(0) == ip || conn.host(1) == ip) {
                conn.on_repair(fabric);
            }
        });
    }

    pub fn cut_link(&mut self, from: IpAddr, to: IpAddr) {
        let link = self.fabric.link(from, to);
        if self.fabric.set_cut(link, true) {
            self.each(|conn, fabric| conn.on_link_cut(link, fabric));
        }
    }

    pub fn restore_link(&mut self, from: IpAddr, to: IpAddr) {
        let link = self.fabric.link(from, to);
        self.restore(link);
    }

    pub fn remove_faults(&mut self) {
        self.fabric.clear_link_faults();
        for link in self.fabric.cut_links() {
            self.restore(link);
        }
    }

    fn restore(&mut self, link: LinkId) {
        if self.fabric.set_cut(link, false) {
            self.each(|conn, fabric| conn.on_repair(fabric));
        }
    }

    pub fn reset_connections(&mut self, a: IpAddr, b: IpAddr) -> u64 {
        let before = self.fabric.stats.resets;
        self.each(|conn, fabric| {
            if conn.is_between(a, b) && (conn.is_open(0) || conn.is_open(1)) {
                conn.reset(fabric);
                fabric.stats.resets += 1;
            }
        });
        self.fabric.stats.resets - before
    }

    pub fn half_open(&mut self, a: IpAddr, b: IpAddr) -> u64 {
        let before = self.fabric.stats.half_opened;
        self.each(|conn, fabric| {
            let side = usize::from(conn.host(0) != a);
            if conn.is_between(a, b) && conn.is_open(side) {
                conn.abort_silently(side, EndState::Failed(io::ErrorKind::ConnectionAborted), fabric);
                fabric.stats.half_opened += 1;
                fabric.events.push(NetEvent::Silent { from: a, to: b, until: NEVER });
            }
        });
        self.fabric.stats.half_opened - before
    }

    fn listen(&mut self, address: (IpAddr, u16), epoch: u64) -> io::Result<u64> {
        if !self.fabric.is_alive(address.0, epoch) {
            return Err(process_dead());
        }
        if self.ports.contains_key(&address) {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        self.last_listener += 1;
        let port = Port { listener: self.last_listener, epoch, backlog: VecDeque::new(), waker: None };
        self.ports.insert(address, port);
        Ok(self.last_listener)
    }

    /// Closes a port. Connections that wait there for an accept end without notice.
    fn unlisten(&mut self, address: (IpAddr, u16)) {
        let Some(port) = self.ports.remove(&address) else { return };
        if let Some(waker) = port.waker {
            waker.wake();
        }
        for (_, id) in port.backlog {
            let (conn, fabric) = self.conn(id);
            conn.abort_silently(ACCEPTED, EndState::ProcessDead, fabric);
            conn.drop_handle(ACCEPTED);
            self.forget(id);
        }
    }

    fn accept(&mut self, address: (IpAddr, u16), listener: u64, waker: &Waker) -> Poll<io::Result<ConnIndex>> {
        let port = self.ports.get_mut(&address).filter(|port| port.listener == listener);
        let Some(port) = port else { return Poll::Ready(Err(process_dead())) };
        match port.backlog.front() {
            Some((ready, _)) if *ready <= self.fabric.now => {
                port.waker = None;
                return Poll::Ready(Ok(port.backlog.pop_front().expect("the backlog is not empty").1));
            }
            Some((ready, _)) => self.fabric.time.wake_at(*ready, waker),
            None => {}
        }
        port.waker = Some(waker.clone());
        Poll::Pending
    }

    /// The first segment of a connect reaches its machine. Returns none if the machine does not respond.
    fn answer_connect(&mut self, address: (IpAddr, u16)) -> Option<Answer> {
        if !self.fabric.is_powered(address.0) {
            return None;
        }
        match self.ports.get(&address) {
            Some(port) if port.backlog.len() >= self.fabric.params.backlog => None,
            Some(_) => Some(Answer::Accepted),
            None => Some(Answer::Refused),
        }
    }

    /// The response reaches the connecting process, which now has a stream. The listener gets its end one latency
    /// later.
    fn establish(&mut self, me: (IpAddr, u64), address: (IpAddr, u16), link: LinkId) -> Option<ConnIndex> {
        let ready = self.fabric.now + self.fabric.latency(link);
        let port = self.ports.get_mut(&address)?;
        self.last_conn += 1;
        let conn = Conn::new(self.last_conn, [me, (address.0, port.epoch)], &mut self.fabric);
        let id = self.free.pop().unwrap_or(self.conns.len());
        if id == self.conns.len() {
            self.conns.push(None);
        }
        self.conns[id] = Some(conn);
        let position = port.backlog.partition_point(|(earlier, _)| *earlier <= ready);
        port.backlog.insert(position, (ready, id));
        if let Some(waker) = &port.waker {
            self.fabric.time.wake_at(ready, waker);
        }
        self.fabric.stats.connects += 1;
        self.fabric.events.push(NetEvent::Connected {
            conn: self.last_conn,
            from: me.0,
            to: address.0,
            port: address.1,
        });
        Some(id)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Answer {
    Accepted,
    Refused,
}

/// One process's handle to the network.
pub struct ProcessNet {
    pub shared: Arc<Shared>,
    pub ip: IpAddr,
    pub epoch: u64,
    /// The process gives up a connect after this time, if the kernel has not done so before.
    pub connect_timeout: Duration,
}

impl ProcessNet {
    /// `localhost` and the unspecified address are this machine.
    fn address(&self, url: &str) -> io::Result<(IpAddr, u16)> {
        let invalid = || io::Error::new(io::ErrorKind::InvalidInput, format!("not a URL of this network: {url}"));
        let (address, tls) = parse_url(url).ok_or_else(invalid)?;
        if tls {
            return Err(io::Error::new(io::ErrorKind::Unsupported, format!("{url}: this network has no TLS")));
        }
        let (host, port) = address.rsplit_once(':').ok_or_else(invalid)?;
        let port = port.parse().ok().filter(|port| *port > 0).ok_or_else(invalid)?;
        if host == "localhost" {
            return Ok((self.ip, port));
        }
        let host = host.trim_start_matches('[').trim_end_matches(']');
        let ip: IpAddr = host.parse().map_err(|_| invalid())?;
        match ip {
            // The directories of real clusters have such addresses for their members.
            IpAddr::V4(own) if own.octets()[..2] == [127, 77] => Ok((ip, port)),
            _ if ip.is_loopback() || ip.is_unspecified() => Ok((self.ip, port)),
            IpAddr::V4(_) => Ok((ip, port)),
            IpAddr::V6(_) => Err(invalid()),
        }
    }

    /// Runs `f` if this process is still alive.
    fn if_alive<R>(&self, f: impl FnOnce(&mut State) -> R) -> io::Result<R> {
        self.shared
            .with(|state| if state.fabric.is_alive(self.ip, self.epoch) { Ok(f(state)) } else { Err(process_dead()) })
    }

    async fn connect_to(&self, address: (IpAddr, u16)) -> io::Result<Io> {
        let time = &self.shared.time;
        let backoff = self.if_alive(|state| state.fabric.params.connect)?;
        let mut attempt = time.now();
        let (begun, deadline) = (attempt, attempt + self.connect_timeout.min(backoff.total()));
        for pause in backoff.pauses() {
            if let Some(stream) = self.try_connect(address, deadline).await? {
                return Ok(stream);
            }
            self.if_alive(|state| state.fabric.stats.connects_delayed += u64::from(attempt == begun))?;
            attempt = (attempt + pause).min(deadline);
            self.if_alive(|State { fabric, .. }| {
                let links = [fabric.link(self.ip, address.0), fabric.link(address.0, self.ip)];
                if links.into_iter().any(|link| fabric.is_cut(link)) {
                    fabric.events.push(NetEvent::Silent { from: self.ip, to: address.0, until: attempt });
                }
            })?;
            self.wait_for_attempt(address.0, attempt, backoff.first).await?;
            if time.now() >= deadline {
                break;
            }
        }
        self.if_alive(|state| state.fabric.stats.connects_timed_out += 1)?;
        Err(io::ErrorKind::TimedOut.into())
    }

    /// Reports the delay in parts, because the caller may give up before the next attempt.
    async fn wait_for_attempt(&self, to: IpAddr, attempt: Duration, part: Duration) -> io::Result<()> {
        let time = &self.shared.time;
        loop {
            let next = attempt.min(time.now() + part);
            // What is sent then takes at least this long to arrive.
            let until = next + Duration::from_millis(1);
            self.if_alive(|state| state.fabric.events.push(NetEvent::Lost { from: self.ip, to, until }))?;
            time.sleep_until(next).await;
            if next == attempt {
                return Ok(());
            }
        }
    }

    /// One attempt: a segment there and one back. Returns none if either is lost or late.
    async fn try_connect(&self, address: (IpAddr, u16), deadline: Duration) -> io::Result<Option<Io>> {
        let (there, back) =
            self.if_alive(|state| (state.fabric.link(self.ip, address.0), state.fabric.link(address.0, self.ip)))?;
        if !self.send_empty_segment(there, deadline).await? {
            return Ok(None);
        }
        let Some(answer) = self.if_alive(|state| state.answer_connect(address))? else { return Ok(None) };
        if !self.send_empty_segment(back, deadline).await? {
            return Ok(None);
        }
        let conn = match answer {
            Answer::Accepted => self.if_alive(|state| state.establish((self.ip, self.epoch), address, there))?,
            Answer::Refused => None,
        };
        let Some(conn) = conn else {
            self.if_alive(|state| state.fabric.stats.connects_refused += 1)?;
            return Err(io::ErrorKind::ConnectionRefused.into());
        };
        Ok(Some(Box::new(SimStream { shared: self.shared.clone(), conn, side: 0 })))
    }

    /// Sends a segment without bytes. Returns whether it arrived in time.
    async fn send_empty_segment(&self, link: LinkId, deadline: Duration) -> io::Result<bool> {
        let sent =
            |State { fabric, .. }: &mut State| (!fabric.drops_segment(link)).then(|| fabric.now + fabric.latency(link));
        let Some(arrives) = self.if_alive(sent)? else { return Ok(false) };
        self.shared.time.sleep_until(arrives.min(deadline)).await;
        let cut = self.if_alive(|state| {
            state.fabric.count_held_back(link, 1);
            state.fabric.is_cut(link)
        })?;
        Ok(arrives <= deadline && !cut)
    }
}

impl Net for ProcessNet {
    fn resolve<'a>(&'a self, url: &'a str) -> BoxFuture<'a, io::Result<SocketAddr>> {
        Box::pin(async move { self.address(url).map(SocketAddr::from) })
    }

    /// The role makes no difference, because this network has no TLS.
    fn listen<'a>(&'a self, _: ConnectionKind, url: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let address = self.address(url)?;
            if address.0 != self.ip {
                return Err(io::ErrorKind::AddrNotAvailable.into());
            }
            let listener = self.shared.with(|state| state.listen(address, self.epoch))?;
            Ok(Box::new(SimListener { shared: self.shared.clone(), address, listener }) as Box<dyn Listener>)
        })
    }

    fn connect<'a>(&'a self, _: ConnectionKind, url: &'a str) -> BoxFuture<'a, io::Result<Io>> {
        Box::pin(async move { self.connect_to(self.address(url)?).await })
    }
}

struct SimListener {
    shared: Arc<Shared>,
    address: (IpAddr, u16),
    listener: u64,
}

impl Listener for SimListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Io>> {
        Box::pin(poll_fn(|cx| {
            let accepted = self.shared.with(|state| state.accept(self.address, self.listener, cx.waker()));
            accepted.map_ok(|conn| Box::new(SimStream { shared: self.shared.clone(), conn, side: ACCEPTED }) as Io)
        }))
    }
}

impl Drop for SimListener {
    fn drop(&mut self) {
        self.shared.with(|state| {
            if state.ports.get(&self.address).is_some_and(|port| port.listener == self.listener) {
                state.unlisten(self.address);
            }
        });
    }
}
