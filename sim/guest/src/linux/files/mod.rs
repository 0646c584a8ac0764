//! The simulated descriptors of a guest: TCP sockets, pipes, counters, timers, epoll, its output, and random bytes.
//!
//! For each of them the real process holds a placeholder that is never read or written. So the kernel chooses the
//! numbers, and `dup` and close-on-exec work as usual. A number that is not in this table is a real file.
//!
//! No function in this module blocks. An operation that cannot be done now fails with `EAGAIN`, and a blocking system
//! call retries it after the next change of a descriptor.
mod epoll;
mod lines;
mod pipe;
mod socket;
mod timer;

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::{Rc, Weak},
    sync::Arc,
    task::Waker,
};

pub use self::{
    epoll::{Interests, Pollable, Readiness},
    pipe::PipeEnd,
    socket::Socket,
    timer::Timer,
};
use self::{lines::Lines, socket::Notifier};
use super::answer::{Answer, errno};
use crate::{Machine, Output};

pub const READABLE: u32 = libc::POLLIN as u32;
pub const WRITABLE: u32 = libc::POLLOUT as u32;

pub struct Files {
    table: BTreeMap<i32, Rc<File>>,
    machine: Rc<dyn Machine>,
    changes: u64,
    /// Wakes the guest's task when any of its sockets has network activity.
    notifier: Arc<Notifier>,
    /// All sockets, including those whose descriptors were closed while a call waits for them.
    sockets: Vec<Weak<File>>,
    timers: Vec<Weak<File>>,
}

/// An open file description, to which one or more descriptors refer (see `open(2)`).
pub struct File {
    pub kind: RefCell<Kind>,
    pub is_nonblocking: Cell<bool>,
}

pub enum Kind {
    Output(Lines),
    Random,
    /// An `eventfd(2)`. `writes` counts the writes to it, because each one is a new event for edge-triggered epoll.
    Counter {
        count: u64,
        is_semaphore: bool,
        writes: u64,
    },
    Timer(Timer),
    Pipe(PipeEnd),
    Socket(Socket),
    Epoll(Interests),
}

impl Files {
    pub fn new(machine: Rc<dyn Machine>) -> Files {
        let mut files = Files {
            table: BTreeMap::new(),
            machine,
            changes: 0,
            notifier: Arc::default(),
            sockets: Vec::new(),
            timers: Vec::new(),
        };
        files.add(libc::STDOUT_FILENO, files.output(Output::Stdout), false);
        files.add(libc::STDERR_FILENO, files.output(Output::Stderr), false);
        files
    }

    pub fn output(&self, output: Output) -> Kind {
        Kind::Output(Lines::new(self.machine.clone(), output))
    }

    pub fn socket(&self) -> Socket {
        Socket::new(self.machine.clone(), self.notifier.clone())
    }

    pub fn get(&self, fd: i32) -> Option<Rc<File>> {
        self.table.get(&fd).cloned()
    }

    pub fn add(&mut self, fd: i32, kind: Kind, is_nonblocking: bool) {
        let file = Rc::new(File { kind: RefCell::new(kind), is_nonblocking: Cell::new(is_nonblocking) });
        let list = match *file.kind.borrow() {
            Kind::Socket(_) => Some(&mut self.sockets),
            Kind::Timer(_) => Some(&mut self.timers),
            _ => None,
        };
        if let Some(list) = list {
            list.retain(|file| file.strong_count() > 0);
            list.push(Rc::downgrade(&file));
        }
        self.set(fd, Some(file));
    }

    /// Assigns a file to a descriptor. `None` means that the number is free, or belongs to a real file.
    pub fn set(&mut self, fd: i32, file: Option<Rc<File>>) {
        let before = match file {
            Some(file) => self.table.insert(fd, file),
            None => self.table.remove(&fd),
        };
        self.changes += u64::from(before.is_some());
    }

    pub fn retain(&mut self, is_open: impl Fn(i32) -> bool) {
        self.table.retain(|fd, _| is_open(*fd));
        self.changed();
    }

    /// Returns the number of events so far that may have made a descriptor ready.
    pub fn changes(&self) -> u64 {
        self.changes
    }

    pub fn changed(&mut self) {
        self.changes += 1;
    }

    /// Updates the sockets with what has arrived from the network, and expires the timers that are due. Registers
    /// `task` to be woken by the next network activity.
    pub fn refresh(&mut self, now_ns: u64, task: &Waker) {
        if self.notifier.has_rung(task) {
            for file in self.sockets.iter().filter_map(Weak::upgrade) {
                if let Kind::Socket(socket) = &mut *file.kind.borrow_mut() {
                    self.changes += u64::from(socket.refresh());
                }
            }
        }
        for file in self.timers.iter().filter_map(Weak::upgrade) {
            if let Kind::Timer(timer) = &mut *file.kind.borrow_mut() {
                self.changes += u64::from(timer.refresh(now_ns));
            }
        }
    }

    pub fn next_timer_ns(&self) -> Option<u64> {
        let next = |file: Rc<File>| match &*file.kind.borrow() {
            Kind::Timer(timer) => timer.next_ns,
            _ => None,
        };
        self.timers.iter().filter_map(Weak::upgrade).filter_map(next).min()
    }

    /// Prints the lines that have no final newline.
    pub fn flush_output(&self) {
        for file in self.table.values() {
            if let Kind::Output(lines) = &mut *file.kind.borrow_mut() {
                lines.flush();
            }
        }
    }
}

impl Kind {
    /// Reads up to `len` bytes. The result is empty at the end of a stream. Reads of random bytes do not come here,
    /// because the caller answers them itself.
    pub fn read(&mut self, len: usize, is_peek: bool) -> Answer<Vec<u8>> {
        match self {
            Kind::Pipe(pipe) => pipe.read(len, is_peek),
            Kind::Socket(socket) => socket.read(len, is_peek),
            Kind::Counter { .. } | Kind::Timer(_) if len < size_of::<u64>() => errno(libc::EINVAL),
            Kind::Counter { count: 0, .. } | Kind::Timer(Timer { expirations: 0, .. }) => errno(libc::EAGAIN),
            Kind::Counter { count, is_semaphore, .. } => {
                let taken = if *is_semaphore { 1 } else { *count };
                *count -= taken;
                Ok(taken.to_le_bytes().into())
            }
            Kind::Timer(timer) => Ok(std::mem::take(&mut timer.expirations).to_le_bytes().into()),
            Kind::Output(_) => errno(libc::EBADF),
            Kind::Random | Kind::Epoll(_) => errno(libc::EINVAL),
        }
    }

    /// Writes bytes, and returns how many were accepted.
    pub fn write(&mut self, bytes: &[u8]) -> Answer<usize> {
        match self {
            Kind::Output(lines) => lines.write(bytes),
            Kind::Random => {}
            Kind::Pipe(pipe) => return pipe.write(bytes),
            Kind::Socket(socket) => return socket.write(bytes),
            Kind::Counter { count, writes, .. } => {
                let Some(more) = bytes.first_chunk() else { return errno(libc::EINVAL) };
                let Some(sum) = count.checked_add(u64::from_le_bytes(*more)) else { return errno(libc::EAGAIN) };
                *count = sum;
                *writes += 1;
            }
            Kind::Timer(_) | Kind::Epoll(_) => return errno(libc::EINVAL),
        }
        Ok(bytes.len())
    }

    /// Returns the number of bytes that a read would return now.
    pub fn unread(&self) -> usize {
        match self {
            Kind::Pipe(pipe) => pipe.unread(),
            Kind::Socket(socket) => socket.unread(),
            _ => 0,
        }
    }
}

impl Pollable for File {
    fn readiness(&self) -> Readiness {
        let readable_if = |is_readable: bool| if is_readable { READABLE } else { 0 };
        // The borrow fails only for an epoll instance that watches itself through other instances.
        match self.kind.try_borrow().as_deref() {
            Ok(Kind::Output(_)) => Readiness { events: WRITABLE, edges: 0 },
            Ok(Kind::Random) => Readiness { events: READABLE | WRITABLE, edges: 0 },
            Ok(Kind::Counter { count, writes, .. }) => {
                Readiness { events: WRITABLE | readable_if(*count > 0), edges: *writes }
            }
            Ok(Kind::Timer(timer)) => Readiness { events: readable_if(timer.expirations > 0), edges: timer.edges },
            Ok(Kind::Pipe(pipe)) => pipe.readiness(),
            Ok(Kind::Socket(socket)) => socket.readiness(),
            Ok(Kind::Epoll(interests)) => interests.readiness(),
            Err(_) => Readiness { events: 0, edges: 0 },
        }
    }
}
