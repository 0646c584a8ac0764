//! Creates, lists, changes and removes the names of files. See `mkdir(2)`, `mknod(2)`, `symlink(2)`, `link(2)`,
//! `rename(2)`, `unlink(2)`, `rmdir(2)`, `readlink(2)`, `getdents(2)`, `chdir(2)` and `getcwd(2)`.
use std::sync::Arc;

use crate::{
    DiskOpKind,
    linux::{
        abi::{Address, Answer, Errno, Fd, Flags, Mode, Refused, bits_if, ensure, pack, padded},
        files::Stored,
        fs::{Contents, EXECUTE, Entry, Follow, Inode, Kind, Mount},
        kernel::Kernel,
    },
};

pub fn mkdirat(kernel: &mut Kernel, at: Fd, path: Address, mode: Mode) -> Answer<()> {
    let entry = kernel.entry_at(at, path, Follow::Never)?;
    kernel.create(&entry, Kind::Directory(Default::default()), libc::S_IFDIR | mode.0 & 0o1777).map(drop)
}

pub fn mkdir(kernel: &mut Kernel, path: Address, mode: Mode) -> Answer<()> {
    mkdirat(kernel, Fd::CWD, path, mode)
}

pub fn mknodat(kernel: &mut Kernel, at: Fd, path: Address, mode: Mode) -> Answer<()> {
    let entry = kernel.entry_at(at, path, Follow::Never)?;
    let (kind, file_type) = match mode.0 & libc::S_IFMT {
        0 | libc::S_IFREG => (Kind::Regular(Contents::empty(&kernel.disk, &entry.path())?), libc::S_IFREG),
        file_type @ (libc::S_IFIFO | libc::S_IFSOCK) => (Kind::Object, file_type),
        libc::S_IFCHR | libc::S_IFBLK if kernel.user().is_root() => return Err(Refused(libc::EPERM)),
        libc::S_IFCHR | libc::S_IFBLK | libc::S_IFDIR => return Err(Errno(libc::EPERM)),
        _ => return Err(Errno(libc::EINVAL)),
    };
    kernel.create(&entry, kind, file_type | mode.0 & 0o7777).map(drop)
}

pub fn mknod(kernel: &mut Kernel, path: Address, mode: Mode) -> Answer<()> {
    mknodat(kernel, Fd::CWD, path, mode)
}

pub fn symlinkat(kernel: &mut Kernel, target: Address, at: Fd, path: Address) -> Answer<()> {
    let target = kernel.get_path(target)?;
    ensure(!target.is_empty(), libc::ENOENT)?;
    let entry = kernel.entry_at(at, path, Follow::Never)?;
    kernel.create(&entry, Kind::Link { target, file: None }, libc::S_IFLNK | 0o777).map(drop)
}

pub fn symlink(kernel: &mut Kernel, target: Address, path: Address) -> Answer<()> {
    symlinkat(kernel, target, Fd::CWD, path)
}

pub fn linkat(kernel: &mut Kernel, old_at: Fd, old: Address, new_at: Fd, new: Address, flags: Flags) -> Answer<()> {
    flags.only(libc::AT_EMPTY_PATH | libc::AT_SYMLINK_FOLLOW)?;
    let flags = Flags(flags.0 | bits_if(!flags.has(libc::AT_SYMLINK_FOLLOW), libc::AT_SYMLINK_NOFOLLOW));
    let (inode, path) = kernel.inode_at(old_at, old, flags)?;
    let entry = kernel.entry_at(new_at, new, Follow::Never)?;
    ensure(entry.inode.is_none(), libc::EEXIST)?;
    ensure(Mount::of(&path) == Mount::of(&entry.directory.path()), libc::EXDEV)?;
    ensure(!inode.is_directory(), libc::EPERM)?;
    kernel.link(&entry, &inode)
}

pub fn link(kernel: &mut Kernel, old: Address, new: Address) -> Answer<()> {
    linkat(kernel, Fd::CWD, old, Fd::CWD, new, Flags::NONE)
}

pub fn renameat2(kernel: &mut Kernel, old_at: Fd, old: Address, new_at: Fd, new: Address, flags: Flags) -> Answer<()> {
    ensure(matches!(flags.0 as u32, 0 | libc::RENAME_NOREPLACE | libc::RENAME_EXCHANGE), libc::EINVAL)?;
    let exchanges = flags.has(libc::RENAME_EXCHANGE as i32);
    let old = kernel.entry_at(old_at, old, Follow::Never)?;
    let new = kernel.entry_at(new_at, new, Follow::Never)?;
    ensure(Mount::of(&old.directory.path()) == Mount::of(&new.directory.path()), libc::EXDEV)?;
    ensure(![&old, &new].iter().any(|entry| entry.is_dots() || kernel.disk.is_mount_point(entry)), libc::EBUSY)?;
    let moved = old.existing()?;
    ensure(new.inode.is_none() || !flags.has(libc::RENAME_NOREPLACE as i32), libc::EEXIST)?;
    let swapped = exchanges.then(|| new.existing()).transpose()?;
    ensure(exchanges || moved.is_directory() || !new.has_slash, libc::ENOTDIR)?;
    let is_below = |entry: &Entry, inode: &Inode| entry.directory.ancestors().any(|above| above.number == inode.number);
    ensure(!is_below(&new, &moved) && swapped.as_ref().is_none_or(|other| !is_below(&old, other)), libc::EINVAL)?;
    if new.inode.as_ref().is_some_and(|other| other.number == moved.number) {
        return Ok(());
    }
    old.may_be_changed_by(kernel.user()).and(new.may_be_changed_by(kernel.user()))?;
    ensure(!moved.is_generated(), libc::EBUSY)?;
    let replaced = new.inode.as_ref().filter(|_| !exchanges);
    replaced.map(|replaced| expect_removable(kernel, replaced, moved.is_directory())).transpose()?;
    let rename = |kernel: &Kernel| kernel.disk.rename(&old, &new, exchanges, kernel.clock.wall_ns());
    kernel.change_name(DiskOpKind::Rename, &new, rename)?;
    let cookie = kernel.clock.now_ns as u32 | 1;
    kernel.notify_entry(&old, &moved, libc::IN_MOVED_FROM, cookie);
    kernel.notify_entry(&new, &moved, libc::IN_MOVED_TO, cookie);
    kernel.notify_inode(&moved, libc::IN_MOVE_SELF);
    replaced.inspect(|replaced| notify_unlinked(kernel, replaced));
    Ok(())
}

pub fn renameat(kernel: &mut Kernel, old_at: Fd, old: Address, new_at: Fd, new: Address) -> Answer<()> {
    renameat2(kernel, old_at, old, new_at, new, Flags::NONE)
}

pub fn rename(kernel: &mut Kernel, old: Address, new: Address) -> Answer<()> {
    renameat(kernel, Fd::CWD, old, Fd::CWD, new)
}

pub fn unlinkat(kernel: &mut Kernel, at: Fd, path: Address, flags: Flags) -> Answer<()> {
    let is_directory = flags.only(libc::AT_REMOVEDIR)?.has(libc::AT_REMOVEDIR);
    let entry = kernel.entry_at(at, path, Follow::Never)?;
    ensure(!is_directory || !entry.is_dots(), if entry.name == b"." { libc::EINVAL } else { libc::ENOTEMPTY })?;
    let inode = entry.existing()?;
    entry.may_be_changed_by(kernel.user())?;
    expect_removable(kernel, &inode, is_directory)?;
    ensure(!kernel.disk.is_mount_point(&entry), libc::EBUSY)?;
    kernel
        .change_name(DiskOpKind::Remove, &entry, |kernel| kernel.disk.unlink(&entry, &inode, kernel.clock.wall_ns()))?;
    notify_unlinked(kernel, &inode);
    kernel.notify_entry(&entry, &inode, libc::IN_DELETE, 0);
    Ok(())
}

pub fn unlink(kernel: &mut Kernel, path: Address) -> Answer<()> {
    unlinkat(kernel, Fd::CWD, path, Flags::NONE)
}

pub fn rmdir(kernel: &mut Kernel, path: Address) -> Answer<()> {
    unlinkat(kernel, Fd::CWD, path, Flags(libc::AT_REMOVEDIR))
}

fn expect_removable(kernel: &Kernel, inode: &Arc<Inode>, is_directory: bool) -> Answer<()> {
    ensure(inode.is_directory() == is_directory, if is_directory { libc::ENOTDIR } else { libc::EISDIR })?;
    ensure(!is_directory || kernel.resolver().list(inode)?.len() == [".", ".."].len(), libc::ENOTEMPTY)
}

fn notify_unlinked(kernel: &Kernel, inode: &Inode) {
    if !inode.is_directory() {
        kernel.notify_inode(inode, libc::IN_ATTRIB);
    }
    if inode.status().links == 0 {
        kernel.notify_inode(inode, libc::IN_DELETE_SELF);
    }
}

pub fn readlinkat(kernel: &mut Kernel, at: Fd, path: Address, buffer: Address, len: i32) -> Answer<usize> {
    ensure(len > 0, libc::EINVAL)?;
    let flags = Flags(libc::AT_SYMLINK_NOFOLLOW | bits_if(at != Fd::CWD, libc::AT_EMPTY_PATH));
    let (inode, _) = kernel.inode_at(at, path, flags)?;
    let Kind::Link { target, .. } = &inode.kind else { return Err(Errno(libc::EINVAL)) };
    let target = &target[..target.len().min(len as usize)];
    kernel.put_bytes(buffer, target).and(Ok(target.len()))
}

pub fn readlink(kernel: &mut Kernel, path: Address, buffer: Address, len: i32) -> Answer<usize> {
    readlinkat(kernel, Fd::CWD, path, buffer, len)
}

/// The position in a directory is the number of entries that have been read.
pub fn getdents64(kernel: &mut Kernel, fd: Fd, buffer: Address, len: u32) -> Answer<usize> {
    const HEADER_BYTES: usize = 19;
    let file = kernel.file(fd)?;
    let stored = file.get::<Stored>().filter(|_| file.inode.is_directory()).ok_or(Errno(libc::ENOTDIR))?;
    ensure(file.inode.status().links > 0, libc::ENOENT)?;
    kernel.show(buffer, format!("/* {} */", String::from_utf8_lossy(&file.path)));
    if file.offset.get() == 0 || stored.entries.borrow().is_empty() {
        kernel.machine.storage().asked_for(&|| Some(file.inode.disk_path()? + "/"));
        stored.entries.replace(kernel.resolver().list(&file.inode)?);
    }
    let mut bytes = Vec::new();
    for (name, inode) in stored.entries.borrow().iter().skip(file.offset.get() as usize) {
        let record_bytes = (HEADER_BYTES + name.len() + 1).next_multiple_of(8);
        if bytes.len() + record_bytes > len as usize {
            ensure(!bytes.is_empty(), libc::EINVAL)?;
            break;
        }
        file.offset.update(|offset| offset + 1);
        if inode.status().links > 0 {
            bytes.extend(pack!(inode.number, file.offset.get(), record_bytes as u16, (inode.file_type() >> 12) as u8));
            bytes.extend(padded(name, record_bytes - HEADER_BYTES));
        }
    }
    kernel.put_bytes(buffer, &bytes).and(Ok(bytes.len()))
}

pub fn chdir(kernel: &mut Kernel, path: Address) -> Answer<()> {
    let directory = kernel.entry_at(Fd::CWD, path, Follow::Always)?.existing()?;
    enter(kernel, directory)
}

pub fn fchdir(kernel: &mut Kernel, fd: Fd) -> Answer<()> {
    enter(kernel, kernel.process().descriptors.get(fd)?.file.inode.clone())
}

fn enter(kernel: &mut Kernel, directory: Arc<Inode>) -> Answer<()> {
    ensure(directory.is_directory(), libc::ENOTDIR).and(kernel.user().may(EXECUTE, &directory))?;
    kernel.process_mut().settings.directory = directory;
    Ok(())
}

pub fn getcwd(kernel: &mut Kernel, buffer: Address, len: usize) -> Answer<usize> {
    let directory = &kernel.process().settings.directory;
    ensure(directory.status().links > 0, libc::ENOENT)?;
    let path = [directory.path(), vec![0]].concat();
    ensure(path.len() <= libc::PATH_MAX as usize, libc::ENAMETOOLONG).and(ensure(path.len() <= len, libc::ERANGE))?;
    kernel.put_bytes(buffer, &path).and(Ok(path.len()))
}
