//! Opens, duplicates, describes and closes descriptors.
use syscalls::Sysno;

use super::Args;
use crate::linux::{
    answer::{Answer, errno},
    files::{Interests, Kind, PipeEnd},
    process::Process,
};

/// The duration of an fsync. The real kernel does not perform it, because no fault destroys the files of a guest.
const SYNC_NS: u64 = 500_000;

pub fn answer(process: &mut Process, call: Sysno, args: Args) -> Option<Answer> {
    use Sysno::*;
    let [fd, second, ..] = args.map(|argument| argument as i32);
    Some(match call {
        close => {
            process.files.set(fd, None);
            process.pass_on(args)
        }
        dup | dup2 | dup3 => process.duplicate(args),
        fcntl => process.control_file(args),
        ioctl => process.control_device(args),
        fstat => match process.files.get(fd) {
            Some(file) => process.put_status(&file.kind.borrow(), args[1]),
            None => process.pass_on(args).and_then(|_| process.hide_real_status(args[1])),
        },
        fstatfs => process.put_file_system(args[1]),
        lseek | fsync | fdatasync if process.files.get(fd).is_some() => {
            errno(if call == lseek { libc::ESPIPE } else { libc::EINVAL })
        }
        fsync | fdatasync | sync_file_range | syncfs | sync => process.take_time(SYNC_NS),
        lseek | getdents64 | ftruncate | fallocate | flock | fchmod | fchown | fchdir | fadvise64 | readahead => {
            process.pass_on(args)
        }
        fgetxattr | flistxattr | fsetxattr | memfd_create => process.pass_on(args),
        pipe => process.open_pair(PipeEnd::pipe(), args[0], 0),
        pipe2 => process.open_pair(PipeEnd::pipe(), args[0], second),
        eventfd | eventfd2 => {
            let flags = if call == eventfd { 0 } else { second };
            let is_semaphore = flags & libc::EFD_SEMAPHORE != 0;
            process.open_simulated(Kind::Counter { count: (fd as u32).into(), is_semaphore, writes: 0 }, flags)
        }
        epoll_create => process.open_simulated(Kind::Epoll(Interests::default()), 0),
        epoll_create1 => process.open_simulated(Kind::Epoll(Interests::default()), fd),
        _ => return None,
    })
}

impl Process {
    /// Opens a simulated descriptor. Only `O_CLOEXEC` and `O_NONBLOCK` in `flags` have an effect, because these two
    /// flags are common to all system calls that open a descriptor.
    pub fn open_simulated(&mut self, kind: Kind, flags: i32) -> Answer {
        let fd = self.pass_on_as(libc::SYS_eventfd2, [0, (flags & libc::O_CLOEXEC) as u64, 0, 0, 0, 0])?;
        self.files.add(fd as i32, kind, flags & libc::O_NONBLOCK != 0);
        Ok(fd)
    }

    /// Opens two simulated descriptors, and writes their numbers to this address, as `pipe(2)` and `socketpair(2)` do.
    pub fn open_pair(&mut self, ends: [PipeEnd; 2], address: u64, flags: i32) -> Answer {
        self.pass_on_as(libc::SYS_pipe2, [address, (flags & libc::O_CLOEXEC) as u64, 0, 0, 0, 0])?;
        for (fd, end) in self.get::<[i32; 2]>(address)?.into_iter().zip(ends) {
            self.files.add(fd, Kind::Pipe(end), flags & libc::O_NONBLOCK != 0);
        }
        Ok(0)
    }

    fn duplicate(&mut self, args: Args) -> Answer {
        let new = self.pass_on(args)?;
        self.files.set(new as i32, self.files.get(args[0] as i32));
        Ok(new)
    }

    fn control_file(&mut self, args: Args) -> Answer {
        match (args[1] as i32, self.files.get(args[0] as i32)) {
            (libc::F_DUPFD | libc::F_DUPFD_CLOEXEC, _) => self.duplicate(args),
            (libc::F_GETFL, Some(file)) => {
                Ok((libc::O_RDWR | if file.is_nonblocking.get() { libc::O_NONBLOCK } else { 0 }).into())
            }
            (libc::F_SETFL, Some(file)) => {
                file.is_nonblocking.set(args[2] as i32 & libc::O_NONBLOCK != 0);
                Ok(0)
            }
            _ => self.pass_on(args),
        }
    }

    fn control_device(&mut self, args: Args) -> Answer {
        let Some(file) = self.files.get(args[0] as i32) else { return self.pass_on(args) };
        match args[1] as libc::Ioctl {
            libc::FIONBIO => file.is_nonblocking.set(self.get::<i32>(args[2])? != 0),
            libc::FIONREAD => self.put(args[2], file.kind.borrow().unread() as i32)?,
            libc::FIOCLEX | libc::FIONCLEX => return self.pass_on(args),
            _ => return errno(libc::ENOTTY),
        }
        Ok(0)
    }
}
