//! The address of a socket. See `sockaddr(3type)`.
use std::{
    fmt,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
};

use crate::linux::abi::{Answer, Errno, ensure, field, pack, until_zero};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Name {
    /// An IP address and port. An IPv4 address is stored as IPv4, even if an IPv6 socket sees it as `::ffff:a.b.c.d`.
    Ip(SocketAddr),
    /// The path is empty for an unnamed socket, and begins with a zero for an abstract one (see `unix(7)`). Any other
    /// path leads to a file, whose `inode` identifies the socket.
    Unix {
        path: Vec<u8>,
        inode: Option<u64>,
    },
    Netlink(u32),
    /// `AF_UNSPEC`, with which `connect(2)` dissolves an association.
    Unspecified,
}

impl Name {
    /// Returns the name that a new socket of this family has.
    pub fn unbound(family: i32) -> Name {
        match family {
            libc::AF_INET => Name::Ip((Ipv4Addr::UNSPECIFIED, 0).into()),
            libc::AF_INET6 => Name::Ip((Ipv6Addr::UNSPECIFIED, 0).into()),
            libc::AF_UNIX => Name::Unix { path: Vec::new(), inode: None },
            _ => Name::Netlink(0),
        }
    }

    /// Reads an address that is given to a socket of this family.
    pub fn decode(bytes: &[u8], family: i32) -> Answer<Name> {
        let with_port = |ip: IpAddr| Ok(Name::Ip((ip.to_canonical(), u16::from_be_bytes(field(bytes, 2)?)).into()));
        match (i32::from(field::<u16>(bytes, 0)?), family) {
            (libc::AF_UNSPEC, _) => Ok(Name::Unspecified),
            (libc::AF_INET, libc::AF_INET | libc::AF_INET6) => {
                ensure(bytes.len() >= size_of::<libc::sockaddr_in>(), libc::EINVAL)?;
                with_port(field::<[u8; 4]>(bytes, 4)?.into())
            }
            (libc::AF_INET6, libc::AF_INET6) => with_port(field::<[u8; 16]>(bytes, 8)?.into()),
            (libc::AF_UNIX, libc::AF_UNIX) => {
                ensure(bytes.len() <= size_of::<libc::sockaddr_un>(), libc::EINVAL)?;
                let path = if bytes.get(2) == Some(&0) { &bytes[2..] } else { until_zero(&bytes[2..]) };
                Ok(Name::Unix { path: path.to_vec(), inode: None })
            }
            (libc::AF_NETLINK, libc::AF_NETLINK) => Ok(Name::Netlink(field(bytes, 4)?)),
            (_, libc::AF_INET | libc::AF_INET6) => Err(Errno(libc::EAFNOSUPPORT)),
            _ => Err(Errno(libc::EINVAL)),
        }
    }

    /// Returns the address as a socket of this family reports it.
    pub fn encode(&self, family: i32) -> Vec<u8> {
        let rest = match self {
            Name::Ip(SocketAddr::V4(address)) if family == libc::AF_INET => {
                pack!(address.port().to_be(), address.ip().octets(), 0_u64)
            }
            Name::Ip(address) => pack!(address.port().to_be(), 0_u32, as_version_6(address.ip()).octets(), 0_u32),
            Name::Unix { path, inode: None } => path.clone(),
            Name::Unix { path, .. } => [path, &[0][..]].concat(),
            Name::Netlink(port) => pack!(0_u16, *port, 0_u32),
            Name::Unspecified => Vec::new(),
        };
        [pack!(family as u16), rest].concat()
    }

    pub fn ip(&self) -> Option<SocketAddr> {
        if let Name::Ip(address) = self { Some(*address) } else { None }
    }
}

pub fn as_version_6(ip: IpAddr) -> Ipv6Addr {
    match ip {
        IpAddr::V4(ip) => ip.to_ipv6_mapped(),
        IpAddr::V6(ip) => ip,
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Name::Ip(address) => write!(f, "{address}"),
            Name::Unix { path, .. } => write!(f, "unix:\"{}\"", path.escape_ascii()),
            Name::Netlink(port) => write!(f, "netlink:{port}"),
            Name::Unspecified => f.write_str("AF_UNSPEC"),
        }
    }
}
