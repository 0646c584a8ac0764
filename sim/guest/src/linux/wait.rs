//! Wait queues, through which an object wakes the threads and the epoll instances that wait for it.
use std::{
    cell::{Cell, RefCell},
    rc::{Rc, Weak},
};

/// A set of the events of `poll(2)`.
pub type Events = u32;

pub const READABLE: Events = (libc::EPOLLIN | libc::EPOLLRDNORM) as Events;
pub const WRITABLE: Events = (libc::EPOLLOUT | libc::EPOLLWRNORM) as Events;
pub const FAILED: Events = libc::EPOLLERR as Events;
pub const HUNG_UP: Events = libc::EPOLLHUP as Events;
pub const READ_HUNG_UP: Events = libc::EPOLLRDHUP as Events;
pub const ANY_EVENT: Events = Events::MAX;

pub trait Waiter {
    fn wake(self: Rc<Self>);
}

/// The waiters of one object, each with the events that it waits for. A waiter stays queued until it is dropped.
#[derive(Default)]
pub struct WaitQueue(RefCell<Vec<(Weak<dyn Waiter>, Events)>>);

impl WaitQueue {
    pub fn add(&self, waiter: Weak<dyn Waiter>, events: Events) {
        let mut waiters = self.0.borrow_mut();
        waiters.retain(|(waiter, _)| waiter.strong_count() > 0);
        waiters.push((waiter, events));
    }

    /// Wakes those that wait for any of these events.
    pub fn wake(&self, events: Events) {
        let waiters = self.0.borrow();
        let interested = waiters.iter().filter(|(_, wanted)| wanted & events != 0);
        interested.filter_map(|(waiter, _)| waiter.upgrade()).for_each(Waiter::wake);
    }
}

/// The waiter of a system call that blocks.
#[derive(Default)]
pub struct Wakeup(Cell<bool>);

impl Wakeup {
    /// Creates a waiter for `events`, and adds it to `queue`.
    pub fn on(queue: &WaitQueue, events: Events) -> Rc<Wakeup> {
        let wakeup = Rc::<Wakeup>::default();
        wakeup.join(queue, events);
        wakeup
    }

    pub fn join(self: &Rc<Self>, queue: &WaitQueue, events: Events) {
        queue.add(Rc::downgrade(self) as _, events);
    }

    pub fn is_woken(&self) -> bool {
        self.0.get()
    }
}

impl Waiter for Wakeup {
    fn wake(self: Rc<Self>) {
        self.0.set(true);
    }
}
