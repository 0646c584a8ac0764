//! An epoll instance. See `epoll(7)`.
//!
//! As in Linux's `fs/eventpoll.c`, an object that wakes its queue puts its interest on a ready list, and a wait looks
//! only at that list. So an edge is exactly one wake of the queue.
use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, VecDeque},
    rc::{Rc, Weak},
};

use super::{File, Object};
use crate::linux::{
    abi::{Answer, Errno, Fd, bits_if, ensure},
    wait::{Events, FAILED, HUNG_UP, READABLE, WaitQueue, Waiter},
};

#[derive(Default)]
pub struct Epoll {
    /// The interest list, keyed by descriptor. A descriptor can have several entries, because an entry lasts until its
    /// file is closed, and the descriptor may be reused before that.
    interests: RefCell<BTreeMap<Fd, Vec<Rc<Interest>>>>,
    ready: RefCell<VecDeque<Weak<Interest>>>,
    queue: WaitQueue,
}

struct Interest {
    epoll: Weak<Epoll>,
    file: Weak<File>,
    /// The wanted events, and flags such as `EPOLLET`.
    wanted: Cell<Events>,
    data: u64,
    is_listed: Cell<bool>,
}

impl Interest {
    fn due(&self) -> Events {
        self.file.upgrade().map_or(0, |file| file.object.events() & self.wanted.get())
    }

    fn has(&self, flag: i32) -> bool {
        self.wanted.get() & flag as Events != 0
    }
}

impl Waiter for Interest {
    fn wake(self: Rc<Self>) {
        let Some(epoll) = self.epoll.upgrade() else { return };
        if !self.is_listed.replace(true) {
            epoll.ready.borrow_mut().push_back(Rc::downgrade(&self));
        }
        epoll.queue.wake(READABLE);
    }
}

impl Epoll {
    pub fn add(self: &Rc<Self>, fd: Fd, file: &Rc<File>, events: Events, data: u64) -> Answer<()> {
        let queue = file.object.queue().ok_or(Errno(libc::EPERM))?;
        ensure(!self.is_reached_from(file), libc::ELOOP)?;
        let file = Rc::downgrade(file);
        let mut interests = self.interests.borrow_mut();
        let interests = interests.entry(fd).or_default();
        interests.retain(|interest| interest.file.strong_count() > 0);
        ensure(!interests.iter().any(|interest| interest.file.ptr_eq(&file)), libc::EEXIST)?;
        let wanted = Cell::new(events | FAILED | HUNG_UP);
        let interest = Rc::new(Interest { epoll: Rc::downgrade(self), file, wanted, data, is_listed: false.into() });
        queue.add(Rc::downgrade(&interest) as _, interest.wanted.get());
        interests.push(interest.clone());
        if interest.due() != 0 {
            interest.wake();
        }
        Ok(())
    }

    pub fn remove(&self, fd: Fd, file: &Rc<File>) -> Answer<()> {
        ensure(file.object.queue().is_some(), libc::EPERM)?;
        let mut interests = self.interests.borrow_mut();
        let interests = interests.entry(fd).or_default();
        let found = interests.iter().position(|interest| interest.file.as_ptr() == Rc::as_ptr(file));
        if interests.remove(found.ok_or(Errno(libc::ENOENT))?).is_listed.get() {
            self.ready.borrow_mut().retain(|interest| interest.strong_count() > 0);
        }
        Ok(())
    }

    /// Returns whether the file is this instance, or an instance that watches it, directly or through others.
    fn is_reached_from(self: &Rc<Self>, file: &File) -> bool {
        let Some(other) = file.get::<Epoll>() else { return false };
        let interests = other.interests.borrow();
        let mut watched = interests.values().flatten().filter_map(|interest| interest.file.upgrade());
        Rc::ptr_eq(self, &other) || watched.any(|file| self.is_reached_from(&file))
    }

    /// Returns the events and the data of up to `max` ready files.
    pub fn take_events(&self, max: usize) -> Vec<(Events, u64)> {
        let mut events = Vec::new();
        let mut ready = self.ready.borrow_mut();
        for _ in 0..ready.len() {
            if events.len() == max {
                break;
            }
            let Some(interest) = ready.pop_front().and_then(|interest| interest.upgrade()) else { continue };
            let due = interest.due();
            interest.is_listed.set(due != 0 && !interest.has(libc::EPOLLET | libc::EPOLLONESHOT));
            if interest.is_listed.get() {
                ready.push_back(Rc::downgrade(&interest));
            }
            if due != 0 {
                events.push((due, interest.data));
                interest.wanted.set(bits_if(!interest.has(libc::EPOLLONESHOT), interest.wanted.get()));
            }
        }
        events
    }
}

impl Object for Epoll {
    fn events(&self) -> Events {
        bits_if(self.ready.borrow().iter().filter_map(Weak::upgrade).any(|interest| interest.due() != 0), READABLE)
    }

    fn queue(&self) -> Option<&WaitQueue> {
        Some(&self.queue)
    }
}
