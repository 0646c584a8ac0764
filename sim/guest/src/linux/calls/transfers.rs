//! Reads and writes. See `read(2)`, `write(2)`, `recv(2)` and `send(2)`.
use std::mem::offset_of;

use syscalls::Sysno;

use super::Args;
use crate::linux::{
    answer::{Answer, Halt, errno, not_simulated},
    files::{File, Kind},
    process::Process,
};

/// The number of bytes of a write that are copied from the guest's memory at a time.
const CHUNK_BYTES: usize = 256 << 10;

/// The address and the length of each part of the guest's buffer.
type Parts = Vec<[u64; 2]>;

#[derive(Clone, Copy)]
pub enum Direction {
    In,
    Out,
}

pub fn answer(process: &mut Process, call: Sysno, args: Args) -> Option<Answer> {
    use Sysno::*;
    let direction = match call {
        read | readv | pread64 | preadv | recvfrom | recvmsg => Direction::In,
        write | writev | pwrite64 | pwritev | sendto | sendmsg => Direction::Out,
        _ => return None,
    };
    Some(process.transfer(call, direction, args))
}

/// Returns the addresses and lengths that cover up to `max` bytes of a buffer, starting `skip` bytes into it.
fn spans(parts: &Parts, mut skip: usize, mut max: usize) -> impl Iterator<Item = (u64, usize)> {
    parts.iter().filter_map(move |[address, len]| {
        let skipped = skip.min(*len as usize);
        let len = (*len as usize - skipped).min(max);
        skip -= skipped;
        max -= len;
        (len > 0).then_some((address.wrapping_add(skipped as u64), len))
    })
}

impl Process {
    fn transfer(&mut self, call: Sysno, direction: Direction, args: Args) -> Answer {
        let (parts, flags) = match call {
            Sysno::readv | Sysno::writev | Sysno::preadv | Sysno::pwritev => (self.get_parts(args[1], args[2])?, 0),
            Sysno::recvfrom | Sysno::sendto => (vec![[args[1], args[2]]], args[3] as i32),
            Sysno::recvmsg | Sysno::sendmsg => {
                let [vector, count] = self.peek(args[1] + offset_of!(libc::msghdr, msg_iov) as u64)?;
                (self.get_parts(vector, count)?, args[2] as i32)
            }
            _ => (vec![[args[1], args[2]]], 0),
        };
        let Some(file) = self.file_of_call() else {
            let len = self.pass_on(args)?;
            self.gather(&parts, 0, len as usize)?;
            return Ok(len);
        };
        if matches!(call, Sysno::pread64 | Sysno::preadv | Sysno::pwrite64 | Sysno::pwritev) {
            return errno(libc::ESPIPE);
        }
        if flags & (libc::MSG_OOB | libc::MSG_FASTOPEN) != 0 {
            return not_simulated(format!("{call} with urgent data or TCP Fast Open"), "Turn that off");
        }
        let len = match direction {
            Direction::In => self.receive(&file, &parts, flags)?,
            Direction::Out => self.transmit(&file, &parts, flags)?,
        };
        // A stream has no sender's address, and no ancillary data.
        match call {
            Sysno::recvfrom => self.put(args[5], 0u32)?,
            Sysno::recvmsg => {
                self.put(args[1] + offset_of!(libc::msghdr, msg_namelen) as u64, 0u32)?;
                self.put(args[1] + offset_of!(libc::msghdr, msg_controllen) as u64, [0u32; 3])?;
            }
            _ => {}
        }
        Ok(len)
    }

    fn get_parts(&self, address: u64, count: u64) -> Answer<Parts> {
        if count > libc::UIO_MAXIOV as u64 { errno(libc::EINVAL) } else { self.peek_all(address, count as usize) }
    }

    fn gather(&mut self, parts: &Parts, skip: usize, max: usize) -> Answer<Vec<u8>> {
        let mut bytes = Vec::new();
        for (address, len) in spans(parts, skip, max) {
            bytes.extend(self.get_bytes(address, len)?);
        }
        Ok(bytes)
    }

    /// Reads from a simulated descriptor. With `MSG_WAITALL`, a blocking call continues until the buffer is full.
    fn receive(&mut self, file: &File, parts: &Parts, flags: i32) -> Answer {
        let len = parts.iter().map(|[_, len]| *len as usize).fold(0, usize::saturating_add);
        loop {
            let done = self.call().done;
            let read = match &mut *file.kind.borrow_mut() {
                Kind::Random => Ok(self.draw_bytes((len - done).min(CHUNK_BYTES))),
                kind => kind.read(len - done, flags & libc::MSG_PEEK != 0),
            };
            let bytes = match read {
                Ok(bytes) => bytes,
                Err(Halt::Errno(libc::EAGAIN)) => {
                    let halt = self.block(file, Direction::In, flags);
                    return self.end_transfer(halt);
                }
                Err(halt) => return self.end_transfer(Err(halt)),
            };
            self.local_change(file);
            let mut rest = &bytes[..];
            for (address, len) in spans(parts, done, bytes.len()) {
                self.put_bytes(address, rest.split_off(..len).expect("the spans are as long as the bytes"))?;
            }
            self.call().done += bytes.len();
            if flags & (libc::MSG_WAITALL | libc::MSG_PEEK) != libc::MSG_WAITALL
                || bytes.is_empty()
                || done + bytes.len() == len
            {
                return Ok((done + bytes.len()) as i64);
            }
        }
    }

    /// Ends a transfer. A call that has already moved some bytes returns their number instead of an error.
    fn end_transfer(&mut self, halt: Answer) -> Answer {
        let waits = matches!(halt, Err(Halt::Wait(_))) && self.thread().interrupt.is_none();
        match self.call().done {
            done @ 1.. if !waits => Ok(done as i64),
            _ => halt,
        }
    }

    /// Writes to a simulated descriptor. A blocking call continues until it has written everything.
    fn transmit(&mut self, file: &File, parts: &Parts, flags: i32) -> Answer {
        loop {
            let written = self.call().done;
            let bytes = self.gather(parts, written, CHUNK_BYTES)?;
            if bytes.is_empty() {
                return Ok(written as i64);
            }
            let result = file.kind.borrow_mut().write(&bytes);
            let halt = match result {
                Ok(len) => {
                    self.call().done += len;
                    self.local_change(file);
                    continue;
                }
                Err(Halt::Errno(libc::EAGAIN)) => self.block(file, Direction::Out, flags),
                Err(Halt::Errno(libc::EPIPE)) if flags & libc::MSG_NOSIGNAL == 0 && written == 0 => {
                    self.signal_thread(self.current, libc::SIGPIPE)?;
                    errno(libc::EPIPE)
                }
                Err(halt) => Err(halt),
            };
            return self.end_transfer(halt);
        }
    }

    /// If `file` is a pipe or an eventfd, records that a descriptor has changed, because another thread of this guest
    /// may be waiting for the read or write that has just happened.
    fn local_change(&mut self, file: &File) {
        if matches!(*file.kind.borrow(), Kind::Pipe(_) | Kind::Counter { .. }) {
            self.files.changed();
        }
    }

    /// Waits, unless the descriptor or the call does not block, or the socket's timeout is over.
    pub fn block<T>(&mut self, file: &File, direction: Direction, flags: i32) -> Answer<T> {
        let timeout_ns = match &*file.kind.borrow() {
            Kind::Socket(socket) => socket.timeouts_ns[direction as usize],
            _ => None,
        };
        let deadline_ns = timeout_ns.map(|timeout_ns| self.began_ns() + timeout_ns);
        if file.is_nonblocking.get() || flags & libc::MSG_DONTWAIT != 0 || self.has_passed(deadline_ns) {
            return errno(libc::EAGAIN);
        }
        self.wait_for_files(deadline_ns, deadline_ns.is_none())
    }
}
