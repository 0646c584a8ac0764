//! Reports changes of files. See `inotify(7)`.
use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, VecDeque},
};

use super::Object;
use crate::linux::{
    abi::{Answer, Errno, bits_if, ensure, pack, padded},
    wait::{Events, READABLE, WaitQueue},
};

/// Linux's default for `max_queued_events`.
const EVENTS_MAX: usize = 16_384;

#[derive(Default)]
pub struct Inotify {
    /// The watches, by the number of their inode.
    watches: RefCell<BTreeMap<u64, Watch>>,
    last_id: Cell<i32>,
    events: RefCell<VecDeque<Vec<u8>>>,
    queue: WaitQueue,
}

#[derive(Clone, Copy)]
struct Watch {
    id: i32,
    mask: u32,
}

impl Inotify {
    /// Adds or changes the watch on an inode, and returns its id.
    pub fn watch(&self, inode: u64, mask: u32) -> i32 {
        let mut watches = self.watches.borrow_mut();
        let watch = watches.entry(inode).or_insert_with(|| {
            self.last_id.update(|id| id + 1);
            Watch { id: self.last_id.get(), mask: 0 }
        });
        watch.mask = mask | bits_if(mask & libc::IN_MASK_ADD != 0, watch.mask);
        watch.id
    }

    pub fn unwatch(&self, id: i32) -> Answer<()> {
        let inode = self.watches.borrow().iter().find(|(_, watch)| watch.id == id).map(|(inode, _)| *inode);
        self.end_watch(inode.ok_or(Errno(libc::EINVAL))?, id);
        Ok(())
    }

    /// Reports an event on an inode or, with a name, on one of its entries. A cookie links the two halves of a rename.
    pub fn notify(&self, inode: u64, event: u32, cookie: u32, name: &[u8]) {
        let Some(Watch { id, mask }) = self.watches.borrow().get(&inode).copied() else { return };
        let is_wanted = mask & event & libc::IN_ALL_EVENTS != 0;
        if is_wanted {
            self.push(id, event, cookie, name);
        }
        if event == libc::IN_DELETE_SELF || (is_wanted && mask & libc::IN_ONESHOT != 0) {
            self.end_watch(inode, id);
        }
    }

    fn end_watch(&self, inode: u64, id: i32) {
        self.watches.borrow_mut().remove(&inode);
        self.push(id, libc::IN_IGNORED, 0, b"");
    }

    fn push(&self, id: i32, event: u32, cookie: u32, name: &[u8]) {
        let mut events = self.events.borrow_mut();
        let len = if name.is_empty() { 0 } else { (name.len() + 1).next_multiple_of(16) };
        let event = match events.len() {
            ..EVENTS_MAX => [pack!(id, event, cookie, len as u32), padded(name, len)].concat(),
            _ => pack!(-1, libc::IN_Q_OVERFLOW, 0, 0),
        };
        if events.back() != Some(&event) {
            events.push_back(event);
            self.queue.wake(READABLE);
        }
    }
}

impl Object for Inotify {
    fn read(&self, len: usize) -> Answer<Vec<u8>> {
        let mut events = self.events.borrow_mut();
        ensure(!events.is_empty(), libc::EAGAIN)?;
        let mut bytes = Vec::new();
        while let Some(event) = events.pop_front_if(|event| bytes.len() + event.len() <= len) {
            bytes.extend(event);
        }
        ensure(!bytes.is_empty(), libc::EINVAL).and(Ok(bytes))
    }

    fn events(&self) -> Events {
        bits_if(!self.events.borrow().is_empty(), READABLE)
    }

    fn queue(&self) -> Option<&WaitQueue> {
        Some(&self.queue)
    }

    fn unread(&self) -> Answer<usize> {
        Ok(self.events.borrow().iter().map(Vec::len).sum())
    }
}
