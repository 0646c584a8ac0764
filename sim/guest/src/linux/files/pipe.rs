//! Pipes, with or without a name. See `pipe(7)` and `fifo(7)`.
use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    rc::Rc,
};

use super::Object;
use crate::linux::{
    abi::{Answer, Flags, bits_if, ensure},
    wait::{ANY_EVENT, Events, FAILED, HUNG_UP, READABLE, WRITABLE, WaitQueue},
};

/// Linux's default for `pipe-max-size`.
const CAPACITY_MAX: usize = 1 << 20;

pub struct Pipe {
    bytes: RefCell<VecDeque<u8>>,
    pub capacity: Cell<usize>,
    readers: Ends,
    writers: Ends,
    queue: WaitQueue,
}

/// Counts how many read ends, or how many write ends, of a pipe have been opened and closed so far.
#[derive(Default)]
struct Ends {
    opened: Cell<u64>,
    closed: Cell<u64>,
}

pub struct PipeEnd {
    pub pipe: Rc<Pipe>,
    reads: bool,
    writes: bool,
    /// For a named pipe, how many opposite ends (writers, if this is a reader) were closed before this end was opened.
    missed: u64,
}

impl Ends {
    fn is_any_open(&self) -> bool {
        self.opened.get() > self.closed.get()
    }
}

impl Pipe {
    pub fn new() -> Pipe {
        Pipe {
            bytes: RefCell::default(),
            capacity: Cell::new(64 << 10),
            readers: Ends::default(),
            writers: Ends::default(),
            queue: WaitQueue::default(),
        }
    }

    /// Opens an end with the access mode in these flags.
    pub fn open(self: Rc<Self>, flags: Flags, has_name: bool) -> PipeEnd {
        let reads = !flags.has(libc::O_WRONLY);
        let writes = flags.has(libc::O_WRONLY | libc::O_RDWR);
        self.readers.opened.update(|count| count + u64::from(reads));
        self.writers.opened.update(|count| count + u64::from(writes));
        self.queue.wake(ANY_EVENT);
        let missed = bits_if(has_name, if reads { &self.writers } else { &self.readers }.closed.get());
        PipeEnd { pipe: self, reads, writes, missed }
    }

    /// Answers `F_SETPIPE_SZ`.
    pub fn resize(&self, bytes: usize) -> Answer<()> {
        ensure(bytes <= CAPACITY_MAX, libc::EPERM)?;
        let capacity = bytes.next_power_of_two().max(libc::PIPE_BUF);
        ensure(self.bytes.borrow().len() <= capacity, libc::EBUSY)?;
        self.capacity.set(capacity);
        self.queue.wake(WRITABLE);
        Ok(())
    }

    fn room(&self) -> usize {
        self.capacity.get().saturating_sub(self.bytes.borrow().len())
    }
}

impl PipeEnd {
    /// Returns whether the other end has been open at any time since this one was opened.
    pub fn has_met_partner(&self) -> bool {
        let partners = if self.reads { &self.pipe.writers } else { &self.pipe.readers };
        partners.opened.get() > self.missed
    }

    /// Returns up to `len` bytes without removing them from the pipe.
    pub fn peek(&self, len: usize) -> Answer<Vec<u8>> {
        let mut bytes = self.pipe.bytes.borrow_mut();
        ensure(!bytes.is_empty() || !self.pipe.writers.is_any_open() || len == 0, libc::EAGAIN)?;
        let len = len.min(bytes.len());
        Ok(bytes.make_contiguous()[..len].to_vec())
    }
}

impl Object for PipeEnd {
    fn read(&self, len: usize) -> Answer<Vec<u8>> {
        let bytes = self.peek(len)?;
        if self.pipe.room() < libc::PIPE_BUF {
            self.pipe.queue.wake(WRITABLE);
        }
        self.pipe.bytes.borrow_mut().drain(..bytes.len());
        Ok(bytes)
    }

    fn write(&self, bytes: &[u8]) -> Answer<usize> {
        ensure(self.pipe.readers.is_any_open() || bytes.is_empty(), libc::EPIPE)?;
        // A write of up to `PIPE_BUF` bytes is never split.
        ensure(self.pipe.room() >= bytes.len().min(libc::PIPE_BUF), libc::EAGAIN)?;
        let len = bytes.len().min(self.pipe.room());
        self.pipe.bytes.borrow_mut().extend(&bytes[..len]);
        self.pipe.queue.wake(READABLE);
        Ok(len)
    }

    fn events(&self) -> Events {
        let pipe = &self.pipe;
        bits_if(self.reads && !pipe.bytes.borrow().is_empty(), READABLE)
            | bits_if(!pipe.writers.is_any_open() && self.has_met_partner(), HUNG_UP)
            | bits_if(self.writes && pipe.room() >= libc::PIPE_BUF, WRITABLE)
            | bits_if(!pipe.readers.is_any_open(), FAILED)
    }

    fn queue(&self) -> Option<&WaitQueue> {
        Some(&self.pipe.queue)
    }

    fn unread(&self) -> Answer<usize> {
        Ok(self.pipe.bytes.borrow().len())
    }
}

impl Drop for PipeEnd {
    fn drop(&mut self) {
        self.pipe.readers.closed.update(|count| count + u64::from(self.reads));
        self.pipe.writers.closed.update(|count| count + u64::from(self.writes));
        self.pipe.queue.wake(ANY_EVENT);
    }
}
