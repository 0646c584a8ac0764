//! Sockets without connections: UDP, Unix sockets of the type `SOCK_DGRAM`, and netlink. See `udp(7)` and `unix(7)`.
use std::net::{IpAddr, SocketAddr};

use libc::{IPPROTO_IP, IPPROTO_IPV6};

use super::{
    Link, Network, Socket, dns,
    inbox::{Ancillary, Packet},
    name::{Name, as_version_6},
    number_of,
};
use crate::{
    Datagram, Payload,
    linux::{
        abi::{Answer, Errno, ensure, pack},
        wait::ANY_EVENT,
    },
};

/// The most bytes that fit into a UDP datagram over IPv4.
const PAYLOAD_BYTES_MAX: usize = 65_507;

impl Socket {
    pub(super) fn connect_datagram(&self, to: Name) -> Answer<()> {
        let peer = match to {
            Name::Unspecified => {
                self.link.replace(Link::None);
                if let Name::Ip(local) = &mut *self.local.borrow_mut()
                    && let Name::Ip(unbound) = Name::unbound(self.family)
                {
                    local.set_ip(unbound.ip());
                }
                None
            }
            Name::Ip(to) => {
                let (from, to) = self.route(to)?;
                self.local.replace(Name::Ip(from));
                Some(Name::Ip(to))
            }
            Name::Unix { .. } => {
                let peer = self.find_unix(&to)?;
                self.link.replace(Link::Local(peer.me.clone()));
                Some(peer.local())
            }
            Name::Netlink(_) => Some(to),
        };
        self.peer.replace(peer);
        Ok(())
    }

    pub(super) fn send_datagram(&self, packet: Packet, to: Option<Name>) -> Answer<usize> {
        self.take_error()?;
        ensure(!self.state.is_write_shut.get(), libc::EPIPE)?;
        let len = packet.bytes.len();
        match self.family {
            libc::AF_UNIX => self.send_unix(packet, to)?,
            libc::AF_NETLINK => self.answer_netlink(&packet.bytes)?,
            _ => {
                self.send_udp(packet, to.or(self.last_peer()).and_then(|to| to.ip()).ok_or(Errno(libc::EDESTADDRREQ))?)?
            }
        }
        Ok(len)
    }

    fn send_unix(&self, packet: Packet, to: Option<Name>) -> Answer<()> {
        ensure(packet.bytes.len() <= self.buffer_bytes(libc::SO_SNDBUF), libc::EMSGSIZE)?;
        let receiver = match to {
            Some(to) => self.find_unix(&to)?,
            None => self.peer().and(self.local_peer().ok_or(Errno(libc::ECONNREFUSED)))?,
        };
        ensure(receiver.local_peer().is_none_or(|peer| peer.number == self.number), libc::EPERM)?;
        ensure(!receiver.state.is_read_shut.get(), libc::EPIPE)?;
        ensure(receiver.room_for(self) > 0, libc::EAGAIN)?;
        receiver.deliver(Packet { from: self.is_bound().then(|| self.local()), ..packet });
        Ok(())
    }

    fn send_udp(&self, packet: Packet, to: SocketAddr) -> Answer<()> {
        ensure(packet.bytes.len() <= PAYLOAD_BYTES_MAX, libc::EMSGSIZE)?;
        ensure(to.port() != 0, libc::EINVAL)?;
        let network = &self.network;
        match self.route(to)? {
            (SocketAddr::V4(from), SocketAddr::V4(to)) if !network.is_own((*to.ip()).into()) => {
                let sent = network.machine.send(Datagram { from, to, payload: Payload::Data(packet.bytes) });
                sent.map_err(|error| Errno(number_of(&error)))?;
            }
            (from, to) if to == dns::NAME_SERVER.into() => {
                if let Some(bytes) = dns::answer(&packet.bytes, &*network.machine) {
                    network.deliver_udp(to, from, Packet { bytes, ..Packet::default() });
                }
            }
            (from, to) => {
                if !network.deliver_udp(from, to, packet) {
                    network.report_unreachable(to, from);
                }
            }
        }
        Ok(())
    }

    /// Builds the control messages for a received datagram, according to this socket's options. `sent` holds the
    /// control messages that the sender attached.
    fn ancillary(&self, to: IpAddr, sent: &[Ancillary]) -> Vec<Ancillary> {
        let interface = self.network.interface_of(to);
        let sent_or = |kind: i32, default: i32| {
            // The value -1 asks for the default.
            let chosen = sent.iter().find(|message| message.kind == kind && message.data != pack!(-1));
            chosen.map_or(pack!(default), |message| message.data.clone())
        };
        let mut all = vec![(
            IPPROTO_IPV6,
            libc::IPV6_RECVPKTINFO,
            libc::IPV6_PKTINFO,
            pack!(as_version_6(to).octets(), interface),
        )];
        all.extend(match to {
            IpAddr::V4(to) => [
                (IPPROTO_IP, libc::IP_PKTINFO, libc::IP_PKTINFO, pack!(interface, to.octets(), to.octets())),
                (IPPROTO_IP, libc::IP_RECVTTL, libc::IP_TTL, sent_or(libc::IP_TTL, 64)),
            ],
            IpAddr::V6(_) => [
                (IPPROTO_IPV6, libc::IPV6_RECVHOPLIMIT, libc::IPV6_HOPLIMIT, sent_or(libc::IPV6_HOPLIMIT, 64)),
                (IPPROTO_IPV6, libc::IPV6_RECVTCLASS, libc::IPV6_TCLASS, sent_or(libc::IPV6_TCLASS, 0)),
            ],
        });
        let wanted = all.into_iter().filter(|(level, option, ..)| self.is_on(*level, *option));
        wanted.map(|(level, _, kind, data)| Ancillary { level, kind, data }).collect()
    }
}

impl Network {
    /// Gives a datagram to its socket, which drops it if its buffer is full. Returns false if there is no such socket.
    pub(super) fn deliver_udp(&self, from: SocketAddr, to: SocketAddr, packet: Packet) -> bool {
        let Some(socket) = self.receiver(from, to, libc::SOCK_DGRAM) else { return false };
        if socket.room(socket.buffer_bytes(libc::SO_RCVBUF)) > 0 {
            let ancillary = socket.ancillary(to.ip(), &packet.ancillary);
            socket.deliver(Packet { from: Some(Name::Ip(from)), ancillary, ..packet });
        }
        true
    }

    /// Tells the socket at `to` that nothing is bound at `from`. Only a connected socket gets this error.
    pub(super) fn report_unreachable(&self, from: SocketAddr, to: SocketAddr) {
        if let Some(socket) = self.receiver(from, to, libc::SOCK_DGRAM).filter(|socket| socket.peer().is_ok()) {
            socket.state.error.set(Some(libc::ECONNREFUSED));
            socket.queue.wake(ANY_EVENT);
        }
    }
}
