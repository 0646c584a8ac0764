//! Describes the two network interfaces of a machine, `lo` and `eth0`. See `rtnetlink(7)` and `netdevice(7)`.
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::{Network, Socket, inbox::Packet, name::Name};
use crate::linux::abi::{Answer, Errno, Refused, field, pack, padded, until_zero};

const LOOPBACK: i32 = 1;
const ETHERNET: i32 = 2;
const NAME_BYTES: usize = libc::IFNAMSIZ;
const HEADER_BYTES: usize = size_of::<libc::nlmsghdr>();

struct Interface {
    index: i32,
    name: &'static str,
    flags: i32,
    hardware_type: u16,
    hardware_address: Vec<u8>,
    mtu: i32,
    ip: Ipv4Addr,
    prefix_bits: u8,
    scope: u8,
}

impl Network {
    fn interfaces(&self) -> [Interface; 2] {
        let up = libc::IFF_UP | libc::IFF_RUNNING;
        let loopback = Interface {
            index: LOOPBACK,
            name: "lo",
            flags: up | libc::IFF_LOOPBACK,
            hardware_type: libc::ARPHRD_LOOPBACK,
            hardware_address: vec![0; 6],
            mtu: 65_536,
            ip: Ipv4Addr::LOCALHOST,
            prefix_bits: 8,
            scope: libc::RT_SCOPE_HOST,
        };
        let ethernet = Interface {
            index: ETHERNET,
            name: "eth0",
            flags: up | libc::IFF_BROADCAST,
            hardware_type: libc::ARPHRD_ETHER,
            hardware_address: pack!([2_u8, 0x42], self.machine.address().octets()),
            mtu: 1_500,
            ip: self.machine.address(),
            prefix_bits: 16,
            scope: libc::RT_SCOPE_UNIVERSE,
        };
        [loopback, ethernet]
    }

    pub(super) fn interface_of(&self, ip: IpAddr) -> i32 {
        if ip.is_loopback() { LOOPBACK } else { ETHERNET }
    }

    /// Returns an `ifreq` with the address of each interface, for `SIOCGIFCONF`.
    pub fn list_interfaces(&self) -> Vec<u8> {
        self.interfaces().map(|interface| interface.request(&encode(interface.ip))).concat()
    }

    /// Answers an `ioctl` that asks about the interface in this `ifreq`.
    pub fn describe_interface(&self, command: u64, request: &[u8]) -> Answer<Vec<u8>> {
        let is_meant = |interface: &Interface| match command {
            libc::SIOCGIFNAME => field(request, NAME_BYTES) == Ok(interface.index),
            _ => until_zero(request) == interface.name.as_bytes(),
        };
        let interface = self.interfaces().into_iter().find(is_meant).ok_or(Errno(libc::ENODEV))?;
        let host_bits = Ipv4Addr::from_bits(u32::MAX >> interface.prefix_bits);
        Ok(interface.request(&match command {
            libc::SIOCGIFNAME | libc::SIOCGIFINDEX => pack!(interface.index),
            libc::SIOCGIFFLAGS => pack!(interface.flags),
            libc::SIOCGIFMTU => pack!(interface.mtu),
            libc::SIOCGIFTXQLEN => pack!(1_000),
            libc::SIOCGIFADDR => encode(interface.ip),
            libc::SIOCGIFNETMASK => encode(!host_bits),
            libc::SIOCGIFBRDADDR => encode(interface.ip | host_bits),
            libc::SIOCGIFHWADDR => [pack!(interface.hardware_type), interface.hardware_address.clone()].concat(),
            _ => return Err(Refused(libc::EOPNOTSUPP)),
        }))
    }
}

fn encode(ip: Ipv4Addr) -> Vec<u8> {
    Name::Ip((ip, 0).into()).encode(libc::AF_INET)
}

fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    [pack!(value.len() as u16 + 4, kind), padded(value, value.len().next_multiple_of(4))].concat()
}

impl Interface {
    fn request(&self, value: &[u8]) -> Vec<u8> {
        [padded(self.name.as_bytes(), NAME_BYTES), padded(value, size_of::<libc::ifreq>() - NAME_BYTES)].concat()
    }

    fn name_attribute(&self, kind: u16) -> Vec<u8> {
        attribute(kind, &padded(self.name.as_bytes(), self.name.len() + 1))
    }

    fn link_message(&self) -> Vec<u8> {
        let header = pack!(0_u16, self.hardware_type, self.index, self.flags | libc::IFF_LOWER_UP, 0_u32);
        let mtu = attribute(libc::IFLA_MTU, &pack!(self.mtu));
        [header, self.name_attribute(libc::IFLA_IFNAME), mtu, attribute(libc::IFLA_ADDRESS, &self.hardware_address)]
            .concat()
    }

    fn address_header(&self, family: i32, prefix_bits: u8) -> Vec<u8> {
        pack!([family as u8, prefix_bits, libc::IFA_F_PERMANENT as u8, self.scope], self.index)
    }

    fn address_message(&self) -> Vec<u8> {
        let addresses = [libc::IFA_ADDRESS, libc::IFA_LOCAL].map(|kind| attribute(kind, &self.ip.octets())).concat();
        [self.address_header(libc::AF_INET, self.prefix_bits), addresses, self.name_attribute(libc::IFA_LABEL)].concat()
    }

    /// Describes the default route, through the last address of the interface's network.
    fn route_message(&self) -> Vec<u8> {
        let header =
            [libc::AF_INET as u8, 0, 0, 0, libc::RT_TABLE_MAIN, libc::RTPROT_BOOT, self.scope, libc::RTN_UNICAST];
        let gateway = self.ip | Ipv4Addr::from_bits(u32::MAX >> self.prefix_bits);
        let gateway = attribute(libc::RTA_GATEWAY, &(gateway.to_bits() - 1).to_be_bytes());
        [pack!(header, 0_u32), gateway, attribute(libc::RTA_OIF, &pack!(self.index))].concat()
    }
}

impl Socket {
    /// Answers a request for the links, the addresses or the routes.
    pub(super) fn answer_netlink(&self, request: &[u8]) -> Answer<()> {
        self.bind(self.local())?;
        let [kind, flags]: [u16; 2] = field(request, 4)?;
        let sequence: u32 = field(request, 8)?;
        let family: u8 = field(request, HEADER_BYTES)?;
        let is_dump = i32::from(flags) & libc::NLM_F_DUMP != 0;
        let [loopback, ethernet] = self.network.interfaces();
        let version_6 =
            [loopback.address_header(libc::AF_INET6, 128), attribute(libc::IFA_ADDRESS, &Ipv6Addr::LOCALHOST.octets())];
        let (kind, mut bodies) = match kind {
            libc::RTM_GETLINK => (libc::RTM_NEWLINK, vec![loopback.link_message(), ethernet.link_message()]),
            libc::RTM_GETADDR if is_dump => {
                (libc::RTM_NEWADDR, vec![loopback.address_message(), ethernet.address_message(), version_6.concat()])
            }
            libc::RTM_GETROUTE if is_dump => (libc::RTM_NEWROUTE, vec![ethernet.route_message()]),
            _ => return Err(Refused(libc::EOPNOTSUPP)),
        };
        // Each body begins with its address family, which is 0 for a link. A single link is asked for by its index.
        bodies.retain(|body| family == 0 || body[0] == 0 || body[0] == family);
        bodies.retain(|body| is_dump || field::<i32>(body, 4) == field(request, HEADER_BYTES + 4));
        if bodies.is_empty() && !is_dump {
            return Err(Refused(libc::EOPNOTSUPP));
        }
        let Name::Netlink(port) = self.local() else { unreachable!("this is a netlink socket") };
        let flags = if is_dump { libc::NLM_F_MULTI as u16 } else { 0 };
        let done = is_dump.then(|| (libc::NLMSG_DONE as u16, pack!(0_i32)));
        for (kind, body) in bodies.into_iter().map(|body| (kind, body)).chain(done) {
            let bytes = [pack!((HEADER_BYTES + body.len()) as u32, kind, flags, sequence, port), body].concat();
            self.deliver(Packet { bytes, from: Some(Name::Netlink(0)), ..Packet::default() });
        }
        Ok(())
    }
}
