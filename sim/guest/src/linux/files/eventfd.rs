//! A counter that wakes its readers. See `eventfd(2)`.
use std::cell::Cell;

use super::Object;
use crate::linux::{
    abi::{Answer, bits_if, ensure, field},
    wait::{Events, READABLE, WRITABLE, WaitQueue},
};

const COUNT_MAX: u64 = u64::MAX - 1;

pub struct EventFd {
    count: Cell<u64>,
    is_semaphore: bool,
    queue: WaitQueue,
}

impl EventFd {
    pub fn new(count: u64, is_semaphore: bool) -> EventFd {
        EventFd { count: Cell::new(count), is_semaphore, queue: WaitQueue::default() }
    }
}

impl Object for EventFd {
    fn read(&self, len: usize) -> Answer<Vec<u8>> {
        ensure(len >= size_of::<u64>(), libc::EINVAL)?;
        ensure(self.count.get() > 0, libc::EAGAIN)?;
        let taken = if self.is_semaphore { 1 } else { self.count.get() };
        self.count.update(|count| count - taken);
        self.queue.wake(WRITABLE);
        Ok(taken.to_le_bytes().into())
    }

    fn write(&self, bytes: &[u8]) -> Answer<usize> {
        let more: u64 = field(bytes, 0)?;
        ensure(more <= COUNT_MAX, libc::EINVAL)?;
        ensure(more <= COUNT_MAX - self.count.get(), libc::EAGAIN)?;
        self.count.update(|count| count + more);
        self.queue.wake(READABLE);
        Ok(size_of::<u64>())
    }

    fn events(&self) -> Events {
        bits_if(self.count.get() > 0, READABLE) | bits_if(self.count.get() < COUNT_MAX, WRITABLE)
    }

    fn queue(&self) -> Option<&WaitQueue> {
        Some(&self.queue)
    }
}
