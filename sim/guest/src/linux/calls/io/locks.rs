//! Takes and releases locks on files. See `flock(2)` and `fcntl_locking(2)`.
use std::{iter, ops::Range, rc::Rc};

use crate::linux::{
    abi::{Address, Answer, Errno, Fd, Flags, Pid, ensure, field, pack},
    files::{File, Lock, Locks, Owner},
    kernel::{Kernel, OnSignal},
    wait::{ANY_EVENT, Wakeup},
};

pub fn flock(kernel: &mut Kernel, fd: Fd, operation: Flags) -> Answer<()> {
    let file = kernel.hold_file(fd)?;
    let kind = operation.0 & !libc::LOCK_NB;
    ensure(matches!(kind, libc::LOCK_SH | libc::LOCK_EX | libc::LOCK_UN), libc::EINVAL)?;
    let locks = kernel.locks_of(&file);
    let owner = Owner::Flock(Rc::as_ptr(&file));
    // As in Linux, a lock that is converted is released first.
    locks.release(owner);
    let lock = Lock { owner, range: 0..u64::MAX, is_exclusive: kind == libc::LOCK_EX };
    if kind == libc::LOCK_UN { Ok(()) } else { acquire(kernel, &locks, lock, !operation.has(libc::LOCK_NB)) }
}

/// Answers a command of `fcntl` whose argument is a `struct flock`.
pub(super) fn control(kernel: &mut Kernel, fd: Fd, command: i32, address: Address) -> Answer<()> {
    let file = kernel.hold_file(fd)?;
    let request: [u8; 32] = kernel.get(address)?;
    let [kind, whence] = field::<[i16; 2]>(&request, 0)?.map(i32::from);
    let range = range_of(&file, whence, field(&request, 8)?)?;
    let owner = if command >= libc::F_OFD_GETLK { Owner::File(Rc::as_ptr(&file)) } else { Owner::Process(kernel.pid) };
    let lock = Lock { owner, range, is_exclusive: kind == libc::F_WRLCK };
    let locks = kernel.locks_of(&file);
    match (command, kind) {
        (libc::F_GETLK | libc::F_OFD_GETLK, libc::F_RDLCK | libc::F_WRLCK) => {
            kernel.put_bytes(address, &locks.conflict(&lock).map_or(pack!(libc::F_UNLCK as i16), |held| encode(&held)))
        }
        (_, libc::F_RDLCK | libc::F_WRLCK) => {
            ensure(if lock.is_exclusive { file.is_writable() } else { file.is_readable() }, libc::EBADF)?;
            acquire(kernel, &locks, lock, matches!(command, libc::F_SETLKW | libc::F_OFD_SETLKW))
        }
        (libc::F_SETLK | libc::F_SETLKW | libc::F_OFD_SETLK | libc::F_OFD_SETLKW, libc::F_UNLCK) => {
            locks.unlock(owner, &lock.range);
            Ok(())
        }
        _ => Err(Errno(libc::EINVAL)),
    }
}

fn acquire(kernel: &mut Kernel, locks: &Locks, lock: Lock, waits: bool) -> Answer<()> {
    if let Some(held) = locks.conflict(&lock) {
        ensure(waits, libc::EAGAIN)?;
        if let (Owner::Process(_), Owner::Process(holder)) = (lock.owner, held.owner) {
            ensure(!waits_for_caller(kernel, holder), libc::EDEADLK)?;
            kernel.call().lock_holder = Some(holder);
        }
        return kernel.wait(Wakeup::on(&locks.queue, ANY_EVENT), None, OnSignal::Restart);
    }
    locks.take(lock);
    Ok(())
}

/// Detects a deadlock: returns whether `holder` is waiting, directly or through other processes, for a lock that the
/// caller holds. The search has the same depth limit as Linux's `posix_locks_deadlock`.
fn waits_for_caller(kernel: &Kernel, holder: Pid) -> bool {
    let next = |pid: &Pid| {
        let mut threads = kernel.processes.get(pid)?.threads.values();
        threads.find_map(|thread| {
            thread.wait().filter(|wait| !wait.wakeup.is_woken()).and(thread.call.as_ref()?.lock_holder)
        })
    };
    iter::successors(Some(holder), next).take(10).any(|pid| pid == kernel.pid)
}

/// Returns the byte range that a lock covers. If `len` is 0, the range extends to the end of the file, however large
/// the file grows. If `len` is negative, the range ends at `start`.
fn range_of(file: &File, whence: i32, [start, len]: [i64; 2]) -> Answer<Range<u64>> {
    let base = match whence {
        libc::SEEK_SET => 0,
        libc::SEEK_CUR => file.offset.get(),
        libc::SEEK_END => file.inode.size(),
        _ => return Err(Errno(libc::EINVAL)),
    };
    let start = base.checked_add_signed(start).ok_or(Errno(libc::EINVAL))?;
    let end = if len == 0 { u64::MAX } else { start.checked_add_signed(len).ok_or(Errno(libc::EINVAL))? };
    Ok(start.min(end)..start.max(end))
}

fn encode(Lock { owner, range, is_exclusive }: &Lock) -> Vec<u8> {
    let kind = if *is_exclusive { libc::F_WRLCK } else { libc::F_RDLCK };
    let len = if range.end == u64::MAX { 0 } else { range.end - range.start };
    let pid = if let Owner::Process(pid) = owner { *pid } else { -1 };
    pack!([kind as i16, libc::SEEK_SET as i16], 0_u32, range.start, len, pid)
}
