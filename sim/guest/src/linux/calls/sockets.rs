//! Sockets. A simulated machine has TCP over IPv4, and pairs of sockets. Other kinds fail as on a kernel without them.
//! See `socket(7)` and `tcp(7)`.
use std::net::{Ipv4Addr, SocketAddrV4};

use syscalls::Sysno;

use super::{Args, time::timeval, transfers::Direction};
use crate::linux::{
    answer::{Answer, Halt, errno},
    files::{File, Kind, PipeEnd, Socket},
    process::{Process, bytes_of, zeroed},
};

/// The ports that a listener gets if it asks for port 0. The ephemeral ports of connections are above them.
const FREE_PORTS: std::ops::Range<u16> = 20_000..32_768;
const TYPE_BITS: i32 = 0xf;

pub fn answer(process: &mut Process, call: Sysno, args: Args) -> Option<Answer> {
    use Sysno::*;
    let [a, b, c, ..] = args.map(|argument| argument as i32);
    Some(match call {
        socket => match (a, b & TYPE_BITS, c) {
            (libc::AF_INET, libc::SOCK_STREAM, 0 | libc::IPPROTO_TCP) => {
                process.open_simulated(Kind::Socket(process.files.socket()), b)
            }
            (libc::AF_INET, ..) => errno(libc::EPROTONOSUPPORT),
            _ => errno(libc::EAFNOSUPPORT),
        },
        socketpair if b & TYPE_BITS == libc::SOCK_STREAM => process.open_pair(PipeEnd::socket_pair(), args[3], b),
        socketpair => errno(libc::EPROTONOSUPPORT),
        bind | listen | accept | accept4 | connect | shutdown | getsockname | getpeername | setsockopt | getsockopt => {
            // The real kernel returns the right error for a real file.
            let Some(file) = process.file_of_call() else { return Some(process.pass_on(args)) };
            process.on_socket(&file, call, args)
        }
        _ => return None,
    })
}

impl Process {
    fn on_socket(&mut self, file: &File, call: Sysno, args: Args) -> Answer {
        let answer = match &mut *file.kind.borrow_mut() {
            Kind::Socket(socket) => self.on_tcp(socket, call, args),
            Kind::Pipe(pair) if pair.is_socket() => self.on_pair(pair, call, args),
            _ => errno(libc::ENOTSOCK),
        };
        match (call, answer) {
            (Sysno::accept | Sysno::accept4, Err(Halt::Errno(libc::EAGAIN))) => self.block(file, Direction::In, 0),
            (Sysno::connect, Err(Halt::Errno(libc::EINPROGRESS | libc::EALREADY))) if !file.is_nonblocking.get() => {
                match self.block(file, Direction::Out, 0) {
                    Err(Halt::Errno(_)) => errno(libc::EINPROGRESS),
                    waits => waits,
                }
            }
            (Sysno::connect, Err(Halt::Errno(libc::EISCONN))) if self.call().wait.is_some() => Ok(0),
            (_, answer) => answer,
        }
    }

    fn on_tcp(&mut self, socket: &mut Socket, call: Sysno, args: Args) -> Answer {
        let [_, address, len, ..] = args;
        match call {
            Sysno::bind => {
                let local = self.get_address(address)?;
                self.bind(socket, local)?;
            }
            Sysno::listen => {
                if socket.local.port() == 0 {
                    self.bind(socket, socket.local)?;
                }
                socket.listen()?;
            }
            Sysno::accept | Sysno::accept4 => {
                let accepted = socket.accept()?;
                self.put_address(address, len, accepted.remote())?;
                let flags = if call == Sysno::accept4 { args[3] as i32 } else { 0 };
                return self.open_simulated(Kind::Socket(accepted), flags);
            }
            Sysno::connect => {
                // A waiting call must not wake other threads each time that it is retried.
                if self.call().wait.is_none() {
                    self.files.changed();
                }
                socket.connect(self.get_address(address)?)?;
            }
            Sysno::shutdown => {
                self.files.changed();
                socket.shut_down(args[1] as i32)?;
            }
            Sysno::getsockname => self.put_address(address, len, socket.local)?,
            Sysno::getpeername => self.put_address(address, len, socket.peer()?)?,
            Sysno::setsockopt => self.set_option(socket, args)?,
            _ => match timeout_of(args) {
                Some(direction) => {
                    let timeout = timeval(socket.timeouts_ns[direction as usize].unwrap_or(0));
                    self.put_sized(args[3], args[4], bytes_of(&timeout))?;
                }
                None => {
                    let value = socket.take_option((args[1] as i32, args[2] as i32));
                    self.put_sized(args[3], args[4], &value.to_le_bytes())?;
                }
            },
        }
        Ok(0)
    }

    fn on_pair(&mut self, pair: &PipeEnd, call: Sysno, args: Args) -> Answer {
        match call {
            Sysno::getsockname | Sysno::getpeername => {
                self.put_sized(args[1], args[2], &(libc::AF_UNIX as u16).to_le_bytes())?;
            }
            Sysno::getsockopt => {
                let value = if args[2] as i32 == libc::SO_TYPE { libc::SOCK_STREAM } else { 0 };
                self.put_sized(args[3], args[4], &value.to_le_bytes())?;
            }
            Sysno::shutdown if args[1] as i32 != libc::SHUT_RD => {
                pair.shut_down_writes();
                self.files.changed();
            }
            Sysno::shutdown | Sysno::setsockopt => {}
            _ => return errno(libc::EINVAL),
        }
        Ok(0)
    }

    /// Answers `bind(2)`. A port counts as in use only if something listens on it.
    fn bind(&mut self, socket: &mut Socket, mut local: SocketAddrV4) -> Answer<()> {
        if !local.ip().is_unspecified() && !local.ip().is_loopback() && *local.ip() != self.machine.address() {
            return errno(libc::EADDRNOTAVAIL);
        }
        if local.port() == 0 {
            let first = FREE_PORTS.start + self.draw(FREE_PORTS.len()) as u16;
            let mut ports = (first..FREE_PORTS.end).chain(FREE_PORTS.start..first);
            local.set_port(
                ports.find(|port| self.machine.listen(SocketAddrV4::new(*local.ip(), *port)).is_ok()).unwrap_or(first),
            );
        }
        if self.machine.listen(local).is_err() {
            return errno(libc::EADDRINUSE);
        }
        socket.local = local;
        Ok(())
    }

    fn set_option(&mut self, socket: &mut Socket, args: Args) -> Answer<()> {
        let [_, level, name, value, len, _] = args;
        match timeout_of(args) {
            Some(direction) => {
                socket.timeouts_ns[direction as usize] = Some(self.get_time_ns(value, 1_000)?).filter(|ns| *ns > 0);
            }
            None if (len as u32 as usize) < size_of::<i32>() => return errno(libc::EINVAL),
            None => socket.set_option((level as i32, name as i32), self.get(value)?),
        }
        Ok(())
    }

    fn get_address(&mut self, address: u64) -> Answer<SocketAddrV4> {
        let fields: libc::sockaddr_in = self.peek(address)?;
        if i32::from(fields.sin_family) != libc::AF_INET {
            return errno(libc::EAFNOSUPPORT);
        }
        self.note(bytes_of(&[fields.sin_addr.s_addr, fields.sin_port.into()]));
        Ok(SocketAddrV4::new(Ipv4Addr::from_bits(u32::from_be(fields.sin_addr.s_addr)), u16::from_be(fields.sin_port)))
    }

    fn put_address(&mut self, address: u64, len: u64, value: SocketAddrV4) -> Answer<()> {
        let mut fields: libc::sockaddr_in = zeroed();
        fields.sin_family = libc::AF_INET as u16;
        fields.sin_port = value.port().to_be();
        fields.sin_addr.s_addr = value.ip().to_bits().to_be();
        self.put_sized(address, len, bytes_of(&[fields]))
    }

    /// Writes a result whose length is a value-result argument, as in `getsockname(2)`. At `len` the guest says how
    /// much room there is, and learns how much is needed.
    fn put_sized(&mut self, address: u64, len: u64, bytes: &[u8]) -> Answer<()> {
        if address == 0 {
            return Ok(());
        }
        let room: u32 = self.get(len)?;
        self.put_bytes(address, &bytes[..bytes.len().min(room as usize)])?;
        self.put(len, bytes.len() as u32)
    }
}

/// Returns the direction of the timeout, if these arguments name `SO_RCVTIMEO` or `SO_SNDTIMEO`.
fn timeout_of(args: Args) -> Option<Direction> {
    match (args[1] as i32, args[2] as i32) {
        (libc::SOL_SOCKET, libc::SO_RCVTIMEO) => Some(Direction::In),
        (libc::SOL_SOCKET, libc::SO_SNDTIMEO) => Some(Direction::Out),
        _ => None,
    }
}
