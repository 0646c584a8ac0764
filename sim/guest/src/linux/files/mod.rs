//! Descriptors, open files, and the objects behind them. See `open(2)`.
//!
//! A *descriptor* is a number in the table of a process. It refers to a [`File`], which Linux calls an open file
//! description, and which `dup` and `fork` share. A file has an [`Object`], such as one end of a pipe.
//!
//! No function in this module blocks. An operation that cannot be done now fails with `EAGAIN`, and a blocking system
//! call then waits in the object's queue.
mod descriptors;
mod epoll;
mod eventfd;
mod inotify;
mod lines;
mod locks;
mod pipe;
mod stored;
mod timer;

use std::{
    any::Any,
    cell::{Cell, OnceCell},
    rc::Rc,
    sync::{Arc, atomic::Ordering::Relaxed},
};

pub use self::{
    descriptors::{Descriptor, Descriptors},
    epoll::Epoll,
    eventfd::EventFd,
    inotify::Inotify,
    lines::Lines,
    locks::{Lock, Locks, Owner},
    pipe::{Pipe, PipeEnd},
    stored::Stored,
    timer::Timer,
};
use super::{
    abi::{Answer, Errno, Flags},
    fs::Inode,
    wait::{Events, READABLE, WRITABLE, WaitQueue},
};

pub trait Object: Any {
    /// Reads up to `len` bytes. The result is empty at the end of a stream.
    fn read(&self, _len: usize) -> Answer<Vec<u8>> {
        Err(Errno(libc::EINVAL))
    }

    /// Writes bytes, and returns how many were accepted.
    fn write(&self, _bytes: &[u8]) -> Answer<usize> {
        Err(Errno(libc::EINVAL))
    }

    /// Returns the events for which the object is ready.
    fn events(&self) -> Events {
        READABLE | WRITABLE
    }

    /// Returns the queue that is woken when the object becomes ready. An object without one is always ready.
    fn queue(&self) -> Option<&WaitQueue> {
        None
    }

    /// Returns the number of bytes that wait to be read (`FIONREAD`).
    fn unread(&self) -> Answer<usize> {
        Err(Errno(libc::ENOTTY))
    }
}

pub struct File {
    pub object: Rc<dyn Object>,
    pub inode: Arc<Inode>,
    /// The path under which the file was opened, or a text such as `pipe:[7]`.
    pub path: Vec<u8>,
    /// The access mode and the status flags.
    pub flags: Cell<Flags>,
    pub offset: Cell<u64>,
    /// The number of the inode's failed syncs that have been reported through this file, or came before it was opened.
    pub failed_syncs: Cell<u64>,
    /// The locks on the inode, once this file has taken one.
    pub locks: OnceCell<Rc<Locks>>,
}

impl File {
    pub fn new(object: Rc<dyn Object>, inode: Arc<Inode>, path: Vec<u8>, flags: Flags) -> Rc<File> {
        let creation = libc::O_CLOEXEC | libc::O_CREAT | libc::O_EXCL | libc::O_NOCTTY | libc::O_TRUNC;
        let flags = Cell::new(Flags(flags.0 & !creation));
        let failed_syncs = Cell::new(inode.failed_syncs.load(Relaxed));
        Rc::new(File { object, inode, path, flags, offset: Cell::new(0), failed_syncs, locks: OnceCell::new() })
    }

    /// Returns the object, if it has this type.
    pub fn get<T: Object>(&self) -> Option<Rc<T>> {
        (self.object.clone() as Rc<dyn Any>).downcast().ok()
    }

    pub fn has(&self, flags: i32) -> bool {
        self.flags.get().has(flags)
    }

    pub fn is_readable(&self) -> bool {
        !self.has(libc::O_WRONLY)
    }

    pub fn is_writable(&self) -> bool {
        self.has(libc::O_WRONLY | libc::O_RDWR)
    }
}

impl Drop for File {
    fn drop(&mut self) {
        if let Some(locks) = self.locks.get() {
            locks.release(Owner::Flock(self));
            locks.release(Owner::File(self));
        }
    }
}
