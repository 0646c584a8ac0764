//! Creates, connects and describes sockets. See `socket(2)`, `socketpair(2)`, `bind(2)`, `listen(2)`, `accept(2)`,
//! `connect(2)`, `shutdown(2)`, `getsockname(2)`, `getpeername(2)` and `getsockopt(2)`.
use std::rc::Rc;

use super::transfer::{block, sender};
use crate::linux::{
    abi::{Address, Answer, Errno, Fd, Flags, ensure},
    files::File,
    fs::{Follow, Kind, WRITE},
    kernel::Kernel,
    net::{Name, Socket},
    wait::{READABLE, WRITABLE},
};

const TYPE_BITS: i32 = 0xf;
const CREATION_FLAGS: i32 = libc::SOCK_CLOEXEC | libc::SOCK_NONBLOCK;
/// An upper bound on the size of any simulated socket option's value.
const OPTION_BYTES_MAX: usize = 256;

pub fn socket(kernel: &mut Kernel, family: i32, kind: Flags, protocol: i32) -> Answer {
    let socket = create(kernel, family, kind, protocol)?;
    kernel.install(file_of(kernel, socket, kind), kind)
}

pub fn socketpair(kernel: &mut Kernel, family: i32, kind: Flags, protocol: i32, fds: Address) -> Answer {
    let ends = [create(kernel, family, kind, protocol)?, create(kernel, family, kind, protocol)?];
    ensure(family == libc::AF_UNIX, libc::EOPNOTSUPP)?;
    ends[0].pair(&ends[1]);
    kernel.install_pair(ends.map(|end| file_of(kernel, end, kind)), fds, kind)
}

fn create(kernel: &Kernel, family: i32, kind: Flags, protocol: i32) -> Answer<Rc<Socket>> {
    kernel.network.socket(family, kind.only(TYPE_BITS | CREATION_FLAGS)?.0 & TYPE_BITS, protocol, sender(kernel))
}

fn file_of(kernel: &Kernel, socket: Rc<Socket>, flags: Flags) -> Rc<File> {
    let inode = kernel.create_inode(Kind::Object, libc::S_IFSOCK | 0o777);
    let path = format!("socket:[{}]", inode.number).into();
    File::new(socket, inode, path, Flags(libc::O_RDWR | flags.0 & libc::SOCK_NONBLOCK))
}

pub(super) fn hold_socket(kernel: &mut Kernel, fd: Fd) -> Answer<(Rc<Socket>, Rc<File>)> {
    let file = kernel.hold_file(fd)?;
    Ok((file.get().ok_or(Errno(libc::ENOTSOCK))?, file))
}

pub fn bind(kernel: &mut Kernel, fd: Fd, address: Address, len: u32) -> Answer<()> {
    let (socket, _) = hold_socket(kernel, fd)?;
    let mut name = get_name(kernel, &socket, address, len)?;
    if let Name::Unix { path, inode } = &mut name
        && path.first() > Some(&0)
    {
        let entry = kernel.resolve(Fd::CWD, path, Follow::Never)?;
        ensure(entry.inode.is_none(), libc::EADDRINUSE).and(ensure(!socket.is_bound(), libc::EINVAL))?;
        *inode = Some(kernel.create(&entry, Kind::Object, libc::S_IFSOCK | 0o777)?.number);
    }
    socket.bind(name)
}

pub fn listen(kernel: &mut Kernel, fd: Fd, backlog: i32) -> Answer<()> {
    hold_socket(kernel, fd)?.0.listen(backlog)
}

pub fn accept4(kernel: &mut Kernel, fd: Fd, address: Address, len: Address, flags: Flags) -> Answer {
    let (listener, file) = hold_socket(kernel, fd)?;
    flags.only(CREATION_FLAGS).and(kernel.free_descriptor(Fd(0)))?;
    let socket = match listener.accept() {
        Err(Errno(libc::EAGAIN)) => return block(kernel, &file, READABLE, Flags::NONE),
        socket => socket?,
    };
    put_name(kernel, &socket, address, len, socket.last_peer())?;
    kernel.install(file_of(kernel, socket, flags), flags)
}

pub fn accept(kernel: &mut Kernel, fd: Fd, address: Address, len: Address) -> Answer {
    accept4(kernel, fd, address, len, Flags::NONE)
}

pub fn connect(kernel: &mut Kernel, fd: Fd, address: Address, len: u32) -> Answer<()> {
    let (socket, file) = hold_socket(kernel, fd)?;
    let to = get_destination(kernel, &socket, address, len)?;
    let mut outcome = socket.connect(to.clone());
    if file.has(libc::O_NONBLOCK) {
        return outcome;
    }
    // A connection within the machine is established immediately, so call `connect` again to get the result.
    if outcome == Err(Errno(libc::EINPROGRESS)) {
        outcome = socket.connect(to);
    }
    let Err(Errno(pending @ (libc::EALREADY | libc::EAGAIN))) = outcome else { return outcome };
    match block(kernel, &file, WRITABLE, Flags::NONE) {
        Err(Errno(_)) if pending == libc::EALREADY => Err(Errno(libc::EINPROGRESS)),
        waits => waits,
    }
}

pub fn shutdown(kernel: &mut Kernel, fd: Fd, how: i32) -> Answer<()> {
    let (socket, _) = hold_socket(kernel, fd)?;
    ensure(matches!(how, libc::SHUT_RD | libc::SHUT_WR | libc::SHUT_RDWR), libc::EINVAL)?;
    socket.shut_down(how != libc::SHUT_WR, how != libc::SHUT_RD)
}

pub fn getsockname(kernel: &mut Kernel, fd: Fd, address: Address, len: Address) -> Answer<()> {
    let (socket, _) = hold_socket(kernel, fd)?;
    put_name(kernel, &socket, address, len, Some(socket.local()))
}

pub fn getpeername(kernel: &mut Kernel, fd: Fd, address: Address, len: Address) -> Answer<()> {
    let (socket, _) = hold_socket(kernel, fd)?;
    put_name(kernel, &socket, address, len, Some(socket.peer()?))
}

pub fn setsockopt(kernel: &mut Kernel, fd: Fd, level: i32, name: i32, value: Address, len: u32) -> Answer<()> {
    hold_socket(kernel, fd)?.0.set_option(level, name, &kernel.get_all(value, OPTION_BYTES_MAX.min(len as usize))?)
}

pub fn getsockopt(kernel: &mut Kernel, fd: Fd, level: i32, name: i32, value: Address, len: Address) -> Answer<()> {
    let mut bytes = hold_socket(kernel, fd)?.0.option(level, name)?;
    bytes.truncate(kernel.get::<u32>(len)? as usize);
    kernel.put_bytes(value, &bytes)?;
    kernel.put(len, bytes.len() as u32)
}

/// Answers an `ioctl` that only sockets have. See `netdevice(7)`.
pub(super) fn control(kernel: &mut Kernel, command: Flags, argument: Address) -> Answer<()> {
    const SIOCOUTQ: u64 = 0x5411;
    const SIOCATMARK: u64 = 0x8905;
    const REQUEST_BYTES: usize = size_of::<libc::ifreq>();
    match command.0 as u64 {
        SIOCOUTQ | SIOCATMARK => kernel.put(argument, 0_i32),
        libc::SIOCGIFCONF => {
            let [room, buffer]: [u64; 2] = kernel.get(argument)?;
            let mut list = kernel.network.list_interfaces();
            if buffer != 0 {
                list.truncate(room as u32 as usize / REQUEST_BYTES * REQUEST_BYTES);
                kernel.put_bytes(Address(buffer), &list)?;
            }
            kernel.put(argument, list.len() as i32)
        }
        command @ libc::SIOCGIFNAME..=0x89ff => {
            let answer = kernel.network.describe_interface(command, &kernel.get_all(argument, REQUEST_BYTES)?)?;
            kernel.put_bytes(argument, &answer)
        }
        _ => Err(Errno(libc::ENOTTY)),
    }
}

fn get_name(kernel: &mut Kernel, socket: &Socket, address: Address, len: u32) -> Answer<Name> {
    ensure(len as usize <= size_of::<libc::sockaddr_storage>(), libc::EINVAL)?;
    let name = Name::decode(&kernel.get_all(address, len as usize)?, socket.family)?;
    let text = name.to_string();
    kernel.note(text.as_bytes());
    kernel.show(address, text);
    Ok(name)
}

/// Reads a destination address from the guest. If it is the path of a Unix socket, resolves the path to an inode and
/// checks for write permission.
pub(super) fn get_destination(kernel: &mut Kernel, socket: &Socket, address: Address, len: u32) -> Answer<Name> {
    let mut name = get_name(kernel, socket, address, len)?;
    if let Name::Unix { path, inode } = &mut name
        && path.first() > Some(&0)
    {
        let file = kernel.resolve(Fd::CWD, path, Follow::Always)?.existing()?;
        kernel.user().may(WRITE, &file)?;
        *inode = Some(file.number);
    }
    Ok(name)
}

/// Writes the socket address `name` to `address`, unless that is null. `len` points to the size of the guest's buffer,
/// and receives the full size of the socket address.
pub(super) fn put_name(
    kernel: &mut Kernel,
    socket: &Socket,
    address: Address,
    len: Address,
    name: Option<Name>,
) -> Answer<()> {
    if address.is_null() {
        return Ok(());
    }
    let bytes = name.as_ref().map(|name| name.encode(socket.family)).unwrap_or_default();
    name.inspect(|name| kernel.show(address, name.to_string()));
    kernel.put_bytes(address, &bytes[..bytes.len().min(kernel.get::<u32>(len)? as usize)])?;
    kernel.put(len, bytes.len() as u32)
}
