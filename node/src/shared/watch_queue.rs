//! The updates that wait to be sent on one watch stream.
//!
//! The queue itself has no limit. The watch hub stops producing events when too many of their bytes are undelivered,
//! and the stream takes no more requests from its client while too many updates wait.
use std::{
    collections::VecDeque,
    task::{Context, Poll},
};

use detcd_core::watch::{Payload, WatchUpdate};
use futures::task::AtomicWaker;
use parking_lot::Mutex;

/// The approximate size of a response without its events.
const RESPONSE_BYTES: usize = 48;

#[derive(Default)]
pub struct WatchQueue {
    waiting: Mutex<Waiting>,
    waker: AtomicWaker,
}

#[derive(Default)]
struct Waiting {
    updates: VecDeque<WatchUpdate>,
    /// The approximate size of the responses for all waiting updates.
    bytes: usize,
    events: usize,
}

impl WatchQueue {
    pub fn push(&self, update: WatchUpdate) {
        {
            let mut waiting = self.waiting.lock();
            waiting.bytes += RESPONSE_BYTES + update.event_bytes();
            waiting.events += events_of(&update);
            waiting.updates.push_back(update);
        }
        self.waker.wake();
    }

    /// Returns the number of waiting updates.
    pub fn waiting(&self) -> usize {
        self.waiting.lock().updates.len()
    }

    /// Returns the number of events in the waiting updates.
    pub fn events(&self) -> usize {
        self.waiting.lock().events
    }

    /// Waits for an update. Returns the approximate size of the responses for all waiting updates.
    pub fn poll_bytes(&self, cx: &mut Context<'_>) -> Poll<usize> {
        self.waker.register(cx.waker());
        let waiting = self.waiting.lock();
        if waiting.updates.is_empty() { Poll::Pending } else { Poll::Ready(waiting.bytes) }
    }

    pub fn pop(&self) -> Option<WatchUpdate> {
        let mut waiting = self.waiting.lock();
        let update = waiting.updates.pop_front()?;
        waiting.bytes -= RESPONSE_BYTES + update.event_bytes();
        waiting.events -= events_of(&update);
        Some(update)
    }
}

fn events_of(update: &WatchUpdate) -> usize {
    if let Payload::Events(events) = &update.payload { events.len() } else { 0 }
}
