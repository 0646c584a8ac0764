//! The whole state of the network: its connections, and the ports on which processes listen.
use std::{
    collections::{BTreeMap, VecDeque},
    io,
    net::IpAddr,
    task::{Poll, Waker},
    time::Duration,
};

use super::{
    NetEvent,
    conn::{Conn, EndState, Side, process_dead},
    datagrams::Datagrams,
    fabric::{Fabric, LinkId},
};
use crate::executor::NEVER;

/// The index of a connection. It is reused when no process holds either end.
pub type ConnIndex = usize;
pub const ACCEPTED: Side = 1;

/// A port on which a process waits for connections.
struct Port {
    /// Distinguishes the listeners that use this port one after the other.
    listener: u64,
    epoch: u64,
    /// The accept queue, in order. Each connection is paired with the earliest time at which it can be accepted.
    backlog: VecDeque<(Duration, ConnIndex)>,
    waker: Option<Waker>,
}

pub struct State {
    pub fabric: Fabric,
    pub datagrams: Datagrams,
    conns: Vec<Option<Conn>>,
    free: Vec<ConnIndex>,
    ports: BTreeMap<(IpAddr, u16), Port>,
    last_conn: u64,
    last_listener: u64,
}

impl State {
    pub fn new(fabric: Fabric) -> State {
        State {
            fabric,
            datagrams: Datagrams::default(),
            conns: Vec::new(),
            free: Vec::new(),
            ports: BTreeMap::new(),
            last_conn: 0,
            last_listener: 0,
        }
    }

    pub fn conn(&mut self, conn: ConnIndex) -> (&mut Conn, &mut Fabric) {
        (self.conns[conn].as_mut().expect("a connection with a handle exists"), &mut self.fabric)
    }

    pub fn is_listening(&self, address: (IpAddr, u16), listener: u64) -> bool {
        self.ports.get(&address).is_some_and(|port| port.listener == listener)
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
        self.datagrams.close(ip);
        for address in Vec::from_iter(self.ports.range((ip, 0)..=(ip, u16::MAX)).map(|(address, _)| *address)) {
            self.unlisten(address);
        }
        self.each(|conn, fabric| {
            for side in [0, 1] {
                if powered && conn.closes_at_death && conn.is_of(side, ip, ended) {
                    conn.close_end(side, fabric);
                }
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

    pub fn listen(&mut self, address: (IpAddr, u16), epoch: u64) -> io::Result<u64> {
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

    /// Closes a port. As Linux does, this resets the connections that the process has not accepted yet.
    pub fn close_listener(&mut self, address: (IpAddr, u16)) {
        let waiting =
            Vec::from_iter(self.ports.get(&address).into_iter().flat_map(|port| &port.backlog).map(|(_, id)| *id));
        for id in waiting {
            let (conn, fabric) = self.conn(id);
            conn.send_reset(ACCEPTED, fabric);
        }
        self.unlisten(address);
    }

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

    pub fn accept(&mut self, address: (IpAddr, u16), listener: u64, waker: &Waker) -> Poll<io::Result<ConnIndex>> {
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

    /// Answers the SYN of a connect when it reaches its machine. Returns `None` if the machine does not respond.
    pub fn answer_connect(&mut self, address: (IpAddr, u16)) -> Option<Answer> {
        if !self.fabric.is_powered(address.0) {
            return None;
        }
        match self.ports.get(&address) {
            Some(port) if port.backlog.len() >= self.fabric.params.backlog => None,
            Some(_) => Some(Answer::Accepted),
            None => Some(Answer::Refused),
        }
    }

    /// Establishes the connection when the response reaches the connecting process. The listener can accept the
    /// connection after one more one-way delay, as when the final ACK of the handshake arrives.
    pub fn establish(&mut self, me: (IpAddr, u64), address: (IpAddr, u16), link: LinkId) -> Option<ConnIndex> {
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
pub enum Answer {
    Accepted,
    Refused,
}
