//! The extended attributes of files. See `xattr(7)`. Only those in the namespace `user` can be set, as on a file system
//! without ACLs and labels.
use std::sync::Arc;

use crate::linux::{
    abi::{Address, Answer, Errno, Fd, Flags, ensure},
    fs::{Follow, Inode, WRITE},
    kernel::Kernel,
};

const NAME_BYTES_MAX: usize = 255;
const VALUE_BYTES_MAX: usize = 64 << 10;

/// The three ways in which these calls name a file.
enum Target {
    Path(Address),
    Link(Address),
    Descriptor(Fd),
}

pub fn setxattr(
    kernel: &mut Kernel,
    path: Address,
    name: Address,
    value: Address,
    len: usize,
    flags: Flags,
) -> Answer<()> {
    Target::Path(path).set(kernel, name, value, len, flags)
}

pub fn lsetxattr(
    kernel: &mut Kernel,
    path: Address,
    name: Address,
    value: Address,
    len: usize,
    flags: Flags,
) -> Answer<()> {
    Target::Link(path).set(kernel, name, value, len, flags)
}

pub fn fsetxattr(kernel: &mut Kernel, fd: Fd, name: Address, value: Address, len: usize, flags: Flags) -> Answer<()> {
    Target::Descriptor(fd).set(kernel, name, value, len, flags)
}

pub fn getxattr(kernel: &mut Kernel, path: Address, name: Address, value: Address, len: usize) -> Answer<usize> {
    Target::Path(path).get(kernel, name, value, len)
}

pub fn lgetxattr(kernel: &mut Kernel, path: Address, name: Address, value: Address, len: usize) -> Answer<usize> {
    Target::Link(path).get(kernel, name, value, len)
}

pub fn fgetxattr(kernel: &mut Kernel, fd: Fd, name: Address, value: Address, len: usize) -> Answer<usize> {
    Target::Descriptor(fd).get(kernel, name, value, len)
}

pub fn listxattr(kernel: &mut Kernel, path: Address, names: Address, len: usize) -> Answer<usize> {
    Target::Path(path).list(kernel, names, len)
}

pub fn llistxattr(kernel: &mut Kernel, path: Address, names: Address, len: usize) -> Answer<usize> {
    Target::Link(path).list(kernel, names, len)
}

pub fn flistxattr(kernel: &mut Kernel, fd: Fd, names: Address, len: usize) -> Answer<usize> {
    Target::Descriptor(fd).list(kernel, names, len)
}

pub fn removexattr(kernel: &mut Kernel, path: Address, name: Address) -> Answer<()> {
    Target::Path(path).remove(kernel, name)
}

pub fn lremovexattr(kernel: &mut Kernel, path: Address, name: Address) -> Answer<()> {
    Target::Link(path).remove(kernel, name)
}

pub fn fremovexattr(kernel: &mut Kernel, fd: Fd, name: Address) -> Answer<()> {
    Target::Descriptor(fd).remove(kernel, name)
}

impl Target {
    fn inode(self, kernel: &mut Kernel) -> Answer<Arc<Inode>> {
        match self {
            Target::Path(path) => kernel.entry_at(Fd::CWD, path, Follow::Always)?.existing(),
            Target::Link(path) => kernel.entry_at(Fd::CWD, path, Follow::AtSlash)?.existing(),
            Target::Descriptor(fd) => Ok(kernel.file(fd)?.inode.clone()),
        }
    }

    fn set(self, kernel: &mut Kernel, name: Address, value: Address, len: usize, flags: Flags) -> Answer<()> {
        flags.only(libc::XATTR_CREATE | libc::XATTR_REPLACE)?;
        let inode = self.inode(kernel)?;
        let name = get_name(kernel, name)?;
        ensure(len <= VALUE_BYTES_MAX, libc::E2BIG)?;
        ensure(matches!(inode.file_type(), libc::S_IFREG | libc::S_IFDIR), libc::EPERM)?;
        kernel.user().may(WRITE, &inode)?;
        let mut attributes = inode.attributes.lock();
        ensure(!flags.has(libc::XATTR_CREATE) || !attributes.contains_key(&name), libc::EEXIST)?;
        ensure(!flags.has(libc::XATTR_REPLACE) || attributes.contains_key(&name), libc::ENODATA)?;
        attributes.insert(name, kernel.get_all(value, len)?);
        Ok(())
    }

    fn get(self, kernel: &mut Kernel, name: Address, value: Address, len: usize) -> Answer<usize> {
        let inode = self.inode(kernel)?;
        let name = get_name(kernel, name)?;
        put_sized(kernel, value, len, inode.attributes.lock().get(&name).ok_or(Errno(libc::ENODATA))?)
    }

    fn list(self, kernel: &mut Kernel, names: Address, len: usize) -> Answer<usize> {
        let inode = self.inode(kernel)?;
        let list: Vec<_> = inode.attributes.lock().keys().flat_map(|name| name.iter().copied().chain([0])).collect();
        put_sized(kernel, names, len, &list)
    }

    fn remove(self, kernel: &mut Kernel, name: Address) -> Answer<()> {
        let inode = self.inode(kernel)?;
        let name = get_name(kernel, name)?;
        kernel.user().may(WRITE, &inode)?;
        ensure(inode.attributes.lock().remove(&name).is_some(), libc::ENODATA)
    }
}

fn get_name(kernel: &mut Kernel, address: Address) -> Answer<Vec<u8>> {
    let name = kernel.get_string(address, NAME_BYTES_MAX + 1, libc::ERANGE)?;
    ensure(name.starts_with(b"user."), libc::EOPNOTSUPP).and(Ok(name))
}

/// Copies `bytes` to the guest's buffer and returns their length. If the buffer's size `room` is 0, nothing is copied.
fn put_sized(kernel: &mut Kernel, address: Address, room: usize, bytes: &[u8]) -> Answer<usize> {
    if room > 0 {
        ensure(bytes.len() <= room, libc::ERANGE)?;
        kernel.put_bytes(address, bytes)?;
    }
    Ok(bytes.len())
}
