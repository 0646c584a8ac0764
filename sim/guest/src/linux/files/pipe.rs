//! Pipes and pairs of sockets, both of whose ends are in the same guest. See `pipe(7)` and `socketpair(2)`.
use std::{cell::RefCell, collections::VecDeque, rc::Rc};

use super::epoll::Readiness;
use crate::linux::answer::{Answer, errno};

/// The capacity of a pipe, which is Linux's default (see `pipe(7)`).
const CAPACITY: usize = 64 << 10;

pub struct PipeEnd {
    inbound: Option<Rc<RefCell<Pipe>>>,
    outbound: Option<Rc<RefCell<Pipe>>>,
}

#[derive(Default)]
struct Pipe {
    bytes: VecDeque<u8>,
    /// Whether one of the pipe's ends is closed.
    is_broken: bool,
    /// The number of writes so far. For edge-triggered epoll, each one is a new event at the read end.
    writes: u64,
    /// The number of reads so far. For edge-triggered epoll, each one is a new event at the write end.
    reads: u64,
}

impl PipeEnd {
    /// Creates a pipe, and returns its read end and its write end.
    pub fn pipe() -> [PipeEnd; 2] {
        let pipe = Some(Rc::default());
        [PipeEnd { inbound: pipe.clone(), outbound: None }, PipeEnd { inbound: None, outbound: pipe }]
    }

    pub fn socket_pair() -> [PipeEnd; 2] {
        let there = Some(Rc::default());
        let back = Some(Rc::default());
        [PipeEnd { inbound: back.clone(), outbound: there.clone() }, PipeEnd { inbound: there, outbound: back }]
    }

    pub fn is_socket(&self) -> bool {
        self.inbound.is_some() && self.outbound.is_some()
    }

    pub fn unread(&self) -> usize {
        self.inbound.as_ref().map_or(0, |pipe| pipe.borrow().bytes.len())
    }

    pub fn read(&self, len: usize, is_peek: bool) -> Answer<Vec<u8>> {
        let Some(pipe) = &self.inbound else { return errno(libc::EBADF) };
        let mut pipe = pipe.borrow_mut();
        if pipe.bytes.is_empty() && !pipe.is_broken && len > 0 {
            return errno(libc::EAGAIN);
        }
        let bytes: Vec<_> = pipe.bytes.iter().copied().take(len).collect();
        if !is_peek {
            pipe.reads += u64::from(pipe.room() < libc::PIPE_BUF);
            pipe.bytes.drain(..bytes.len());
        }
        Ok(bytes)
    }

    pub fn write(&self, bytes: &[u8]) -> Answer<usize> {
        let Some(pipe) = &self.outbound else { return errno(libc::EBADF) };
        let mut pipe = pipe.borrow_mut();
        if pipe.is_broken {
            return errno(libc::EPIPE);
        }
        // A write of up to `PIPE_BUF` bytes is never split (see `pipe(7)`).
        if pipe.room() < bytes.len().min(libc::PIPE_BUF) {
            return errno(libc::EAGAIN);
        }
        let len = bytes.len().min(pipe.room());
        pipe.bytes.extend(&bytes[..len]);
        pipe.writes += 1;
        Ok(len)
    }

    pub fn shut_down_writes(&self) {
        self.outbound.iter().for_each(|pipe| pipe.borrow_mut().close());
    }

    pub fn readiness(&self) -> Readiness {
        let mut events = 0;
        let mut edges = 0;
        let is_broken = |pipe: &Rc<RefCell<Pipe>>| pipe.borrow().is_broken;
        if let Some(pipe) = self.inbound.as_deref().map(RefCell::borrow) {
            events |= if pipe.bytes.is_empty() { 0 } else { libc::POLLIN };
            events |= if pipe.is_broken && self.is_socket() { libc::POLLIN | libc::POLLRDHUP } else { 0 };
            events |= if pipe.is_broken && self.outbound.as_ref().is_none_or(is_broken) { libc::POLLHUP } else { 0 };
            edges += pipe.writes;
        }
        if let Some(pipe) = self.outbound.as_deref().map(RefCell::borrow) {
            events |= if pipe.room() < libc::PIPE_BUF { 0 } else { libc::POLLOUT };
            events |= if pipe.is_broken && !self.is_socket() { libc::POLLERR } else { 0 };
            edges += pipe.reads;
        }
        Readiness { events: events as u32, edges }
    }
}

impl Pipe {
    fn room(&self) -> usize {
        CAPACITY - self.bytes.len()
    }

    fn close(&mut self) {
        self.is_broken = true;
        self.writes += 1;
        self.reads += 1;
    }
}

impl Drop for PipeEnd {
    fn drop(&mut self) {
        self.inbound.iter().chain(&self.outbound).for_each(|pipe| pipe.borrow_mut().close());
    }
}
