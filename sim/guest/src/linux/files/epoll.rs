//! The descriptors that an epoll instance watches. See `epoll(7)`.
use std::{cell::Cell, collections::BTreeMap, rc::Weak};

use libc::epoll_event;

use crate::linux::answer::{Answer, errno};

pub trait Pollable {
    fn readiness(&self) -> Readiness;
}

#[derive(Debug, Clone, Copy)]
pub struct Readiness {
    /// The ready events, as `poll(2)` reports them.
    pub events: u32,
    /// A counter for edge-triggered epoll. It grows whenever the kernel would wake a waiter.
    pub edges: u64,
}

/// The interest list of an epoll instance, by descriptor. An interest ends when its file is closed.
#[derive(Default)]
pub struct Interests {
    all: BTreeMap<i32, Interest>,
    /// The descriptor at which the next search for events begins, so that busy descriptors do not hide the others.
    next: i32,
    /// Whether this instance's readiness is being computed right now. This flag ends the recursion if epoll instances
    /// watch each other in a cycle.
    is_asked: Cell<bool>,
}

struct Interest {
    file: Weak<dyn Pollable>,
    wanted: epoll_event,
    /// The file's edge count when it was last reported.
    reported: Option<u64>,
}

impl Interest {
    fn has(&self, flag: i32) -> bool {
        self.wanted.events & flag as u32 != 0
    }

    fn due(&self) -> Option<Readiness> {
        let Readiness { events, edges } = self.file.upgrade()?.readiness();
        let is_spent = self.has(libc::EPOLLONESHOT) && self.reported.is_some();
        let is_known = self.has(libc::EPOLLET) && self.reported == Some(edges);
        let events = events & (self.wanted.events | (libc::EPOLLERR | libc::EPOLLHUP) as u32);
        (events != 0 && !is_spent && !is_known).then_some(Readiness { events, edges })
    }
}

impl Interests {
    pub fn control(&mut self, operation: i32, fd: i32, file: Weak<dyn Pollable>, wanted: epoll_event) -> Answer<()> {
        let is_known = self.all.get(&fd).is_some_and(|interest| interest.file.ptr_eq(&file));
        match operation {
            libc::EPOLL_CTL_ADD if is_known => return errno(libc::EEXIST),
            libc::EPOLL_CTL_MOD | libc::EPOLL_CTL_DEL if !is_known => return errno(libc::ENOENT),
            libc::EPOLL_CTL_ADD | libc::EPOLL_CTL_MOD => self.all.insert(fd, Interest { file, wanted, reported: None }),
            libc::EPOLL_CTL_DEL => self.all.remove(&fd),
            _ => return errno(libc::EINVAL),
        };
        Ok(())
    }

    pub fn take_events(&mut self, max: usize) -> Vec<epoll_event> {
        let in_turn = self.all.range(self.next..).chain(self.all.range(..self.next));
        let due: Vec<_> = in_turn.filter_map(|(fd, interest)| Some((*fd, interest.due()?))).take(max).collect();
        let report = |(fd, Readiness { events, edges })| {
            let interest = self.all.get_mut(&fd).expect("it was just found");
            interest.reported = Some(edges);
            self.next = fd + 1;
            epoll_event { events, u64: interest.wanted.u64 }
        };
        due.into_iter().map(report).collect()
    }

    /// Returns the readiness of the epoll instance itself.
    pub fn readiness(&self) -> Readiness {
        if self.is_asked.replace(true) {
            return Readiness { events: 0, edges: 0 };
        }
        let is_due = self.all.values().any(|interest| interest.due().is_some());
        let edges = self.all.values().filter_map(|interest| Some(interest.file.upgrade()?.readiness().edges)).sum();
        self.is_asked.set(false);
        Readiness { events: if is_due { libc::POLLIN as u32 } else { 0 }, edges }
    }
}
