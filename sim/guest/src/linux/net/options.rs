//! The options of a socket. See `socket(7)`, `ip(7)`, `ipv6(7)` and `tcp(7)`.
//!
//! An option that only tunes performance, such as `TCP_NODELAY`, is stored and has no effect.
use std::{collections::BTreeMap, time::Duration};

use libc::{IPPROTO_IP, IPPROTO_IPV6, IPPROTO_TCP, IPPROTO_UDP, SOL_SOCKET};

use super::{Link, Socket};
use crate::{
    KeepAlive,
    linux::{
        abi::{Answer, Errno, Refused, ensure, field, pack, padded},
        clock::TimeFormat,
    },
};

/// Linux's default buffer size for sockets other than TCP. It is also the largest size that a program may request.
const BUFFER_BYTES: i32 = 212_992;
const BUFFER_BYTES_MIN: i32 = 2_304;

/// The values that were set, by level and name.
pub type Options = BTreeMap<(i32, i32), Vec<u8>>;

impl Socket {
    pub fn set_option(&self, level: i32, name: i32, value: &[u8]) -> Answer<()> {
        self.expect_level(level, libc::ENOPROTOOPT)?;
        let number = || field::<i32>(value, 0);
        let within = |lowest, highest| ensure((lowest..=highest).contains(&number()?), libc::EINVAL).and(number());
        let value = match (level, name) {
            (SOL_SOCKET, libc::SO_RCVTIMEO | libc::SO_SNDTIMEO) => {
                TimeFormat::Timeval.decode(field(value, 0)?).or(Err(Errno(libc::EDOM)))?;
                value.to_vec()
            }
            (SOL_SOCKET, libc::SO_LINGER) => pack!(field::<[i32; 2]>(value, 0)?),
            (SOL_SOCKET, libc::SO_RCVBUF | libc::SO_SNDBUF) => {
                pack!(2 * number()?.clamp(BUFFER_BYTES_MIN, BUFFER_BYTES))
            }
            (SOL_SOCKET, libc::SO_REUSEADDR | libc::SO_REUSEPORT | libc::SO_KEEPALIVE | libc::SO_BROADCAST)
            | (IPPROTO_TCP, libc::TCP_NODELAY) => pack!(i32::from(number()? != 0)),
            (IPPROTO_TCP, libc::TCP_KEEPIDLE | libc::TCP_KEEPINTVL) => pack!(within(1, 32_767)?),
            (IPPROTO_TCP, libc::TCP_KEEPCNT) => pack!(within(1, 127)?),
            (IPPROTO_TCP, libc::TCP_USER_TIMEOUT) => pack!(within(0, i32::MAX)?),
            (SOL_SOCKET, libc::SO_TYPE | libc::SO_ERROR | libc::SO_ACCEPTCONN | libc::SO_ZEROCOPY)
            | (IPPROTO_UDP, _) => return Err(Errno(libc::ENOPROTOOPT)),
            (IPPROTO_IP, libc::IP_ADD_MEMBERSHIP | libc::MCAST_JOIN_GROUP)
            | (IPPROTO_IPV6, libc::IPV6_ADD_MEMBERSHIP | libc::MCAST_JOIN_GROUP) => return Err(Refused(libc::ENODEV)),
            (IPPROTO_IP, _) | (SOL_SOCKET, libc::SO_BINDTODEVICE) | (IPPROTO_TCP, libc::TCP_CONGESTION) => {
                padded(value, value.len().max(size_of::<i32>()))
            }
            _ => pack!(number()?),
        };
        self.options.borrow_mut().insert((level, name), value);
        self.apply_options();
        Ok(())
    }

    pub fn option(&self, level: i32, name: i32) -> Answer<Vec<u8>> {
        self.expect_level(level, libc::EOPNOTSUPP)?;
        if let Some(value) = self.options.borrow().get(&(level, name)) {
            return Ok(value.clone());
        }
        let peer = self.state.peer_owner.get();
        Ok(match (level, name) {
            (SOL_SOCKET, libc::SO_ERROR) => pack!(self.state.error.take().unwrap_or(0)),
            (SOL_SOCKET, libc::SO_PEERCRED) => pack!(peer.pid, peer.uid, peer.gid),
            (SOL_SOCKET, libc::SO_RCVTIMEO | libc::SO_SNDTIMEO) => pack!([0_i64; 2]),
            (SOL_SOCKET, libc::SO_LINGER) => pack!([0_i32; 2]),
            (SOL_SOCKET, libc::SO_BINDTODEVICE) | (IPPROTO_IP, libc::IP_OPTIONS) => Vec::new(),
            (IPPROTO_TCP, libc::TCP_CONGESTION) => padded(b"cubic", 16),
            (IPPROTO_TCP, libc::TCP_INFO) => padded(&[self.tcp_state()], 232),
            (IPPROTO_UDP, _) => return Err(Errno(libc::ENOPROTOOPT)),
            _ => pack!(self.number(level, name)),
        })
    }

    fn expect_level(&self, level: i32, errno: i32) -> Answer<()> {
        ensure(level == SOL_SOCKET || self.family != libc::AF_UNIX, libc::EOPNOTSUPP)?;
        let is_known = match level {
            SOL_SOCKET | IPPROTO_IP => true,
            IPPROTO_IPV6 => self.family == libc::AF_INET6,
            libc::SOL_NETLINK => self.family == libc::AF_NETLINK,
            _ => level == self.number(SOL_SOCKET, libc::SO_PROTOCOL),
        };
        ensure(is_known, errno)
    }

    /// Returns the value of an option that is a number.
    pub(super) fn number(&self, level: i32, name: i32) -> i32 {
        if let Some(value) = self.options.borrow().get(&(level, name)) {
            return field(value, 0).unwrap_or(0);
        }
        match (level, name) {
            (SOL_SOCKET, libc::SO_TYPE) => self.kind,
            (SOL_SOCKET, libc::SO_DOMAIN) => self.family,
            (SOL_SOCKET, libc::SO_PROTOCOL) if self.is_tcp() => IPPROTO_TCP,
            (SOL_SOCKET, libc::SO_PROTOCOL) if self.is_udp() => IPPROTO_UDP,
            (SOL_SOCKET, libc::SO_ACCEPTCONN) => self.is_listening().into(),
            (SOL_SOCKET, libc::SO_RCVBUF) if self.is_tcp() => 128 << 10,
            (SOL_SOCKET, libc::SO_SNDBUF) if self.is_tcp() => 2 << 20,
            (SOL_SOCKET, libc::SO_RCVBUF | libc::SO_SNDBUF) => BUFFER_BYTES,
            (SOL_SOCKET, libc::SO_RCVLOWAT | libc::SO_SNDLOWAT) => 1,
            (IPPROTO_IP, libc::IP_TTL) | (IPPROTO_IPV6, libc::IPV6_UNICAST_HOPS) => 64,
            (IPPROTO_TCP, libc::TCP_MAXSEG) => 1_448,
            (IPPROTO_TCP, libc::TCP_KEEPIDLE) => 7_200,
            (IPPROTO_TCP, libc::TCP_KEEPINTVL) => 75,
            (IPPROTO_TCP, libc::TCP_KEEPCNT) => 9,
            _ => 0,
        }
    }

    pub fn is_on(&self, level: i32, name: i32) -> bool {
        self.number(level, name) != 0
    }

    /// Returns the value of `SO_RCVBUF` or `SO_SNDBUF`.
    pub(super) fn buffer_bytes(&self, name: i32) -> usize {
        self.number(SOL_SOCKET, name) as usize
    }

    /// Returns the value of `SO_RCVTIMEO` or `SO_SNDTIMEO`.
    pub fn timeout_ns(&self, name: i32) -> Option<u64> {
        let time = field(self.options.borrow().get(&(SOL_SOCKET, name))?, 0).ok()?;
        TimeFormat::Timeval.decode(time).ok().filter(|ns| *ns > 0)
    }

    /// Returns whether a close now would reset the connection (see RFC 2525, section 2.17).
    pub(super) fn resets_at_close(&self) -> bool {
        let linger = self.options.borrow().get(&(SOL_SOCKET, libc::SO_LINGER)).map(|value| field::<[u32; 2]>(value, 0));
        !self.inbox.borrow().is_empty()
            || self.state.is_unaccepted.get()
            || (self.is_tcp() && matches!(linger, Some(Ok([1..=u32::MAX, 0]))))
    }

    /// Passes the options on to a connection with another machine.
    pub(super) fn apply_options(&self) {
        let Link::Remote(stream) = &mut *self.link.borrow_mut() else { return };
        let tcp = |name| self.number(IPPROTO_TCP, name) as u64;
        let keep_alive = KeepAlive {
            idle: Duration::from_secs(tcp(libc::TCP_KEEPIDLE)),
            interval: Duration::from_secs(tcp(libc::TCP_KEEPINTVL)),
            probes: tcp(libc::TCP_KEEPCNT) as u32,
        };
        stream.set_keep_alive(self.is_on(SOL_SOCKET, libc::SO_KEEPALIVE).then_some(keep_alive));
        stream.set_user_timeout(Some(tcp(libc::TCP_USER_TIMEOUT)).filter(|ms| *ms > 0).map(Duration::from_millis));
        stream.set_resets_at_close(self.resets_at_close());
    }

    /// Returns the number of the state in Linux's `tcp_states.h`.
    pub(super) fn tcp_state(&self) -> u8 {
        match *self.link.borrow() {
            Link::Local(_) | Link::Remote(_) if self.state.has_fin.get() => 8,
            Link::Local(_) | Link::Remote(_) => 1,
            Link::Connecting(_) => 2,
            Link::None | Link::Failed => 7,
            Link::Listening { .. } => 10,
        }
    }
}
