//! The calls that wait for many descriptors. See `epoll(7)`, `poll(2)` and `select(2)`.
use std::rc::Rc;

use syscalls::Sysno;

use super::{
    Args,
    time::{timespec, timeval},
};
use crate::linux::{
    answer::{Answer, errno},
    files::{Kind, Pollable, READABLE, WRITABLE},
    process::{Process, bytes_of, zeroed},
};

/// A number that is larger than the number of descriptors that a process can have.
const DESCRIPTORS_MAX: u64 = 1 << 20;
const TROUBLE: u32 = (libc::POLLERR | libc::POLLHUP) as u32;

pub fn answer(process: &mut Process, call: Sysno, args: Args) -> Option<Answer> {
    Some(match call {
        Sysno::epoll_ctl => process.control_epoll(args),
        Sysno::epoll_wait => process.wait_for_epoll(args),
        Sysno::epoll_pwait => process.expect_same_mask(call, args[4]).and_then(|()| process.wait_for_epoll(args)),
        Sysno::poll => {
            let deadline_ns = process.after_ms(args[2]);
            process.poll(args, deadline_ns)
        }
        Sysno::ppoll => process
            .expect_same_mask(call, args[3])
            .and_then(|()| process.deadline_ns(args[2], None))
            .and_then(|deadline_ns| process.poll(args, deadline_ns)),
        Sysno::select | Sysno::pselect6 => process.select(call, args),
        _ => return None,
    })
}

impl Process {
    /// Returns the deadline for a timeout in milliseconds. A negative timeout means no deadline.
    fn after_ms(&mut self, ms: u64) -> Option<u64> {
        u64::try_from(ms as i32).ok().map(|ms| self.began_ns() + ms * 1_000_000)
    }

    /// Returns the events for which a descriptor is ready. A real file is always ready.
    fn events_of(&self, fd: i32) -> u32 {
        self.files.get(fd).map_or(READABLE | WRITABLE, |file| file.readiness().events)
    }

    fn control_epoll(&mut self, [epoll, operation, fd, event, ..]: Args) -> Answer {
        let Some(epoll) = self.files.get(epoll as i32) else { return errno(libc::EINVAL) };
        // `epoll_ctl(2)` fails with this error for a regular file.
        let Some(file) = self.files.get(fd as i32) else { return errno(libc::EPERM) };
        let wanted = if operation as i32 == libc::EPOLL_CTL_DEL { zeroed() } else { self.peek(event)? };
        let Kind::Epoll(interests) = &mut *epoll.kind.borrow_mut() else { return errno(libc::EINVAL) };
        interests.control(operation as i32, fd as i32, Rc::downgrade(&file) as _, wanted)?;
        self.files.changed();
        Ok(0)
    }

    fn wait_for_epoll(&mut self, [_, address, max, timeout_ms, ..]: Args) -> Answer {
        let Some(epoll) = self.file_of_call().filter(|_| max as i32 > 0) else { return errno(libc::EINVAL) };
        let events = match &mut *epoll.kind.borrow_mut() {
            Kind::Epoll(interests) => interests.take_events(max as u32 as usize),
            _ => return errno(libc::EINVAL),
        };
        let deadline_ns = self.after_ms(timeout_ms);
        if events.is_empty() && !self.has_passed(deadline_ns) {
            return self.wait_for_files(deadline_ns, false);
        }
        self.put_bytes(address, bytes_of(&events)).and(Ok(events.len() as i64))
    }

    fn poll(&mut self, [address, count, ..]: Args, deadline_ns: Option<u64>) -> Answer {
        if count > DESCRIPTORS_MAX {
            return errno(libc::EINVAL);
        }
        let mut entries: Vec<libc::pollfd> = self.peek_all(address, count as usize)?;
        for entry in &mut entries {
            let events = if entry.fd < 0 { 0 } else { self.events_of(entry.fd) };
            let aliases = if events & READABLE != 0 { libc::POLLRDNORM } else { 0 }
                | if events & WRITABLE != 0 { libc::POLLWRNORM } else { 0 };
            entry.revents = (events as i16 | aliases) & (entry.events | TROUBLE as i16);
        }
        let ready = entries.iter().filter(|entry| entry.revents != 0).count();
        if ready == 0 && !self.has_passed(deadline_ns) {
            return self.wait_for_files(deadline_ns, false);
        }
        self.put_bytes(address, bytes_of(&entries)).and(Ok(ready as i64))
    }

    fn select(&mut self, call: Sysno, [count, reads, writes, exceptions, timeout, mask]: Args) -> Answer {
        let count = u64::from(count as u32);
        if count > DESCRIPTORS_MAX {
            return errno(libc::EINVAL);
        }
        if call == Sysno::pselect6 && mask != 0 {
            self.expect_same_mask(call, self.peek(mask)?)?;
        }
        let unit_ns = if call == Sysno::select { 1_000 } else { 1 };
        let deadline_ns = if timeout == 0 { None } else { Some(self.began_ns() + self.get_time_ns(timeout, unit_ns)?) };
        let mut sets = Vec::new();
        let wanted = [(reads, READABLE | TROUBLE), (writes, WRITABLE | libc::POLLERR as u32), (exceptions, 0)];
        for (address, wanted) in wanted.into_iter().filter(|(address, _)| *address != 0) {
            let mut set: Vec<u64> = self.peek_all(address, count.div_ceil(64) as usize)?;
            for fd in (0..64 * set.len()).filter(|fd| *fd as u64 >= count || self.events_of(*fd as i32) & wanted == 0) {
                set[fd / 64] &= !(1 << (fd % 64));
            }
            sets.push((address, set));
        }
        let ready: u32 = sets.iter().flat_map(|(_, set)| set).map(|word| word.count_ones()).sum();
        if ready == 0 && !self.has_passed(deadline_ns) {
            return self.wait_for_files(deadline_ns, false);
        }
        let left_ns = deadline_ns.map_or(0, |deadline_ns| deadline_ns.saturating_sub(self.clock.now_ns));
        self.put(timeout, if call == Sysno::select { timeval(left_ns) } else { timespec(left_ns) })?;
        sets.iter().try_for_each(|(address, set)| self.put_bytes(*address, bytes_of(set))).and(Ok(ready.into()))
    }
}
