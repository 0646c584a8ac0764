//! Creates, duplicates, controls and closes descriptors. See `open(2)`, `pipe(2)`, `eventfd(2)`, `memfd_create(2)`,
//! `inotify(7)`, `dup(2)`, `fcntl(2)`, `ioctl(2)` and `close(2)`.
use std::rc::Rc;

use super::{locks, sockets};
use crate::linux::{
    abi::{Address, Answer, Errno, Fd, Flags, Mode, Refused, bits_if, ensure},
    files::{Descriptor, EventFd, Inotify, PipeEnd},
    fs::{Contents, Kind, READ},
    kernel::Kernel,
    net::Socket,
};

/// The flags that `F_SETFL` can change.
const STATUS_FLAGS: i32 = libc::O_APPEND | libc::O_NONBLOCK | libc::O_DIRECT | libc::O_NOATIME | libc::O_ASYNC;

pub fn openat(kernel: &mut Kernel, at: Fd, path: Address, flags: Flags, mode: Mode) -> Answer {
    let path = kernel.get_path(path)?;
    kernel.open(at, &path, flags, mode.0)
}

pub fn open(kernel: &mut Kernel, path: Address, flags: Flags, mode: Mode) -> Answer {
    openat(kernel, Fd::CWD, path, flags, mode)
}

pub fn creat(kernel: &mut Kernel, path: Address, mode: Mode) -> Answer {
    open(kernel, path, Flags(libc::O_CREAT | libc::O_WRONLY | libc::O_TRUNC), mode)
}

pub fn pipe2(kernel: &mut Kernel, fds: Address, flags: Flags) -> Answer {
    if flags.has(libc::O_DIRECT) {
        return Err(Refused(libc::EINVAL));
    }
    flags.only(libc::O_CLOEXEC | libc::O_NONBLOCK)?;
    let inode = kernel.create_inode(Kind::Object, libc::S_IFIFO | 0o600);
    let mut end =
        |access: i32| kernel.open_inode(&inode, format!("pipe:[{}]", inode.number).into(), Flags(flags.0 | access));
    let ends = [end(libc::O_RDONLY)?, end(libc::O_WRONLY)?];
    kernel.install_pair(ends, fds, flags)
}

pub fn pipe(kernel: &mut Kernel, fds: Address) -> Answer {
    pipe2(kernel, fds, Flags::NONE)
}

pub fn eventfd2(kernel: &mut Kernel, count: u32, flags: Flags) -> Answer {
    let counter = EventFd::new(count.into(), flags.has(libc::EFD_SEMAPHORE));
    kernel.install_object(Rc::new(counter), "[eventfd]", Flags(flags.0 & !libc::EFD_SEMAPHORE))
}

pub fn eventfd(kernel: &mut Kernel, count: u32) -> Answer {
    eventfd2(kernel, count, Flags::NONE)
}

pub fn memfd_create(kernel: &mut Kernel, name: Address, flags: Flags) -> Answer {
    flags.only((libc::MFD_CLOEXEC | libc::MFD_ALLOW_SEALING) as i32)?;
    let path = [b"/memfd:", &kernel.get_path(name)?[..], b" (deleted)"].concat();
    let inode = kernel.create_inode(Kind::Regular(Contents::empty(&kernel.disk, &path)?), libc::S_IFREG | 0o777);
    let file = kernel.open_inode(&inode, path, Flags(libc::O_RDWR))?;
    kernel.install(file, Flags(bits_if(flags.has(libc::MFD_CLOEXEC as i32), libc::O_CLOEXEC)))
}

pub fn inotify_init1(kernel: &mut Kernel, flags: Flags) -> Answer {
    let watcher = Rc::<Inotify>::default();
    kernel.watchers.retain(|watcher| watcher.strong_count() > 0);
    kernel.watchers.push(Rc::downgrade(&watcher));
    kernel.install_object(watcher, "inotify", flags)
}

pub fn inotify_init(kernel: &mut Kernel) -> Answer {
    inotify_init1(kernel, Flags::NONE)
}

pub fn inotify_add_watch(kernel: &mut Kernel, fd: Fd, path: Address, mask: Flags) -> Answer {
    let watcher = kernel.object::<Inotify>(fd)?;
    ensure(mask != Flags::NONE, libc::EINVAL)?;
    let flags = Flags(bits_if(mask.has(libc::IN_DONT_FOLLOW as i32), libc::AT_SYMLINK_NOFOLLOW));
    let (inode, _) = kernel.inode_at(Fd::CWD, path, flags)?;
    ensure(inode.is_directory() || !mask.has(libc::IN_ONLYDIR as i32), libc::ENOTDIR)?;
    kernel.user().may(READ, &inode)?;
    Ok(watcher.watch(inode.number, mask.0 as u32).into())
}

pub fn inotify_rm_watch(kernel: &mut Kernel, fd: Fd, watch: i32) -> Answer<()> {
    kernel.object::<Inotify>(fd)?.unwatch(watch)
}

pub fn dup3(kernel: &mut Kernel, old: Fd, new: Fd, flags: Flags) -> Answer {
    let closes_on_exec = flags.only(libc::O_CLOEXEC)?.has(libc::O_CLOEXEC);
    ensure(old != new, libc::EINVAL)?;
    ensure((new.0 as u64) < kernel.process().settings.descriptors_max(), libc::EBADF)?;
    let file = kernel.process().descriptors.get(old)?.file.clone();
    let _ = kernel.close(new); // It need not be open.
    kernel.process_mut().descriptors.insert(new, Descriptor { file, closes_on_exec });
    Ok(new.0.into())
}

pub fn dup2(kernel: &mut Kernel, old: Fd, new: Fd) -> Answer {
    if old == new {
        kernel.process().descriptors.get(old).and(Ok(new.0.into()))
    } else {
        dup3(kernel, old, new, Flags::NONE)
    }
}

pub fn dup(kernel: &mut Kernel, old: Fd) -> Answer {
    fcntl(kernel, old, libc::F_DUPFD, Address::NULL)
}

/// Depending on the command, the argument is an address or a number.
pub fn fcntl(kernel: &mut Kernel, fd: Fd, command: i32, argument: Address) -> Answer {
    let number = argument.0 as i32;
    let descriptor = kernel.process_mut().descriptors.get_mut(fd)?;
    let file = descriptor.file.clone();
    match command {
        libc::F_GETFD => return Ok(descriptor.closes_on_exec.into()),
        libc::F_SETFD => descriptor.closes_on_exec = number & libc::FD_CLOEXEC != 0,
        libc::F_GETFL => return Ok(file.flags.get().0.into()),
        libc::F_SETFL => file.flags.update(|flags| Flags(flags.0 & !STATUS_FLAGS | number & STATUS_FLAGS)),
        libc::F_DUPFD | libc::F_DUPFD_CLOEXEC => {
            ensure((number as u64) < kernel.process().settings.descriptors_max(), libc::EINVAL)?;
            let flags = Flags(bits_if(command == libc::F_DUPFD_CLOEXEC, libc::O_CLOEXEC));
            return dup3(kernel, fd, kernel.free_descriptor(Fd(number))?, flags);
        }
        libc::F_GETLK | libc::F_SETLK | libc::F_SETLKW | libc::F_OFD_GETLK | libc::F_OFD_SETLK | libc::F_OFD_SETLKW => {
            locks::control(kernel, fd, command, argument)?;
        }
        libc::F_GETPIPE_SZ | libc::F_SETPIPE_SZ => {
            let end = file.get::<PipeEnd>().ok_or(Errno(libc::EBADF))?;
            if command == libc::F_SETPIPE_SZ {
                end.pipe.resize(number as usize)?;
            }
            return Ok(end.pipe.capacity.get() as i64);
        }
        // nginx asks for SIGIO and does not depend on it. That signal is never sent.
        libc::F_SETOWN => {}
        _ => return Err(Refused(libc::EINVAL)),
    }
    Ok(0)
}

pub fn ioctl(kernel: &mut Kernel, fd: Fd, command: Flags, argument: Address) -> Answer<()> {
    let file = kernel.file(fd)?;
    let set_flag = |flag: i32| {
        let is_on = kernel.get::<i32>(argument)? != 0;
        file.flags.update(|flags| Flags(flags.0 & !flag | bits_if(is_on, flag)));
        Ok(())
    };
    match command.0 as u32 as libc::Ioctl {
        libc::FIONBIO => set_flag(libc::O_NONBLOCK),
        libc::FIOASYNC => set_flag(libc::O_ASYNC),
        command @ (libc::FIOCLEX | libc::FIONCLEX) => {
            kernel.process_mut().descriptors.get_mut(fd)?.closes_on_exec = command == libc::FIOCLEX;
            Ok(())
        }
        libc::FIONREAD => match file.inode.contents() {
            Some(contents) => kernel.put(argument, contents.size().wrapping_sub(file.offset.get()) as i32),
            None => kernel.put(argument, file.object.unread()? as i32),
        },
        _ if file.get::<Socket>().is_some() => sockets::control(kernel, command, argument),
        libc::FICLONE => Err(Errno(libc::EOPNOTSUPP)),
        _ => Err(Errno(libc::ENOTTY)),
    }
}

pub fn close(kernel: &mut Kernel, fd: Fd) -> Answer {
    kernel.close(fd)
}

pub fn close_range(kernel: &mut Kernel, first: u32, last: u32, flags: Flags) -> Answer<()> {
    flags.only((libc::CLOSE_RANGE_CLOEXEC | libc::CLOSE_RANGE_UNSHARE) as i32)?;
    ensure(first <= last, libc::EINVAL)?;
    let fds =
        kernel.process().descriptors.iter().map(|(fd, _)| fd).filter(|fd| (first..=last).contains(&(fd.0 as u32)));
    for fd in fds.collect::<Vec<_>>() {
        if flags.has(libc::CLOSE_RANGE_CLOEXEC as i32) {
            kernel.process_mut().descriptors.get_mut(fd)?.closes_on_exec = true;
        } else {
            kernel.close(fd)?;
        }
    }
    Ok(())
}
