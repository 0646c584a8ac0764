//! UDP (see `udp(7)`). Each datagram draws its own latency, so it can overtake others. A loss or a cut drops it.
//!
//! The network knows no UDP ports. A process receives all datagrams for its machine, or none.
use std::{
    collections::{BTreeMap, VecDeque},
    net::{IpAddr, SocketAddrV4},
    sync::Arc,
    task::{Poll, Waker},
};

use super::{
    Shared,
    fabric::{Fabric, LinkId},
};
use crate::executor::Process;

/// The most bytes that are in flight on one link, or wait at one machine. Further datagrams are dropped.
pub const QUEUE_BYTES_MAX: usize = 4 << 20;
/// The number of bytes that each datagram counts against the queue limit in addition to its payload. This bounds the
/// number of empty datagrams, too.
pub const OVERHEAD_BYTES: usize = 512;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Datagram {
    pub from: SocketAddrV4,
    pub to: SocketAddrV4,
    /// The payload. `None` stands for an ICMP "port unreachable" message about the port `from`.
    pub data: Option<Vec<u8>>,
}

impl Datagram {
    fn data_bytes(&self) -> usize {
        self.data.as_ref().map_or(0, Vec::len)
    }

    fn queued_bytes(&self) -> usize {
        OVERHEAD_BYTES + self.data_bytes()
    }
}

#[derive(Default)]
pub struct Datagrams {
    inboxes: BTreeMap<IpAddr, Inbox>,
    bytes_in_flight: BTreeMap<LinkId, usize>,
    /// The process that runs a delivery task for each datagram in flight. It is separate from the sender, because a
    /// datagram must still arrive if its sender is paused or killed.
    carrier: Option<Process>,
}

#[derive(Default)]
struct Inbox {
    queue: VecDeque<Datagram>,
    bytes: usize,
    reader: Option<Waker>,
}

impl Datagrams {
    /// Drops the datagrams that wait for a process that has ended.
    pub fn close(&mut self, ip: IpAddr) {
        self.inboxes.remove(&ip);
    }

    pub fn open(&mut self, ip: IpAddr) {
        self.inboxes.entry(ip).or_default();
    }

    pub fn poll_receive(&mut self, ip: IpAddr, waker: &Waker) -> Poll<Datagram> {
        let Some(inbox) = self.inboxes.get_mut(&ip) else { return Poll::Pending };
        let Some(datagram) = inbox.queue.pop_front() else {
            inbox.reader = Some(waker.clone());
            return Poll::Pending;
        };
        inbox.bytes -= datagram.queued_bytes();
        Poll::Ready(datagram)
    }

    pub(super) fn send(&mut self, from: IpAddr, datagram: Datagram, fabric: &mut Fabric, shared: &Arc<Shared>) {
        let link = fabric.link(from, (*datagram.to.ip()).into());
        let in_flight = self.bytes_in_flight.entry(link).or_default();
        if *in_flight + datagram.queued_bytes() > QUEUE_BYTES_MAX {
            return;
        }
        let Some(arrives) = fabric.datagram_arrival(link, datagram.data_bytes()) else { return };
        *in_flight += datagram.queued_bytes();
        let shared = shared.clone();
        drop(self.carrier.get_or_insert_with(Process::empty).spawn(async move {
            shared.time.sleep_until(arrives).await;
            shared.with(|state| state.datagrams.deliver(link, datagram, &mut state.fabric, &shared));
        }));
    }

    fn deliver(&mut self, link: LinkId, datagram: Datagram, fabric: &mut Fabric, shared: &Arc<Shared>) {
        *self.bytes_in_flight.entry(link).or_default() -= datagram.queued_bytes();
        let ip = IpAddr::from(*datagram.to.ip());
        fabric.count_held_back(link, 1);
        if fabric.is_cut(link) || !fabric.is_powered(ip) {
            return;
        }
        match self.inboxes.get_mut(&ip) {
            Some(inbox) if inbox.bytes + datagram.queued_bytes() <= QUEUE_BYTES_MAX => {
                inbox.bytes += datagram.queued_bytes();
                inbox.queue.push_back(datagram);
                inbox.reader.take().into_iter().for_each(Waker::wake);
            }
            // An ICMP error is never answered with another one (RFC 1122, 3.2.2).
            None if datagram.data.is_some() => {
                self.send(ip, Datagram { from: datagram.to, to: datagram.from, data: None }, fabric, shared);
            }
            _ => {}
        }
    }
}
