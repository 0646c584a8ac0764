//! A watch that the node opens internally, on behalf of a client of the lock or election service.
use std::{collections::VecDeque, future::poll_fn};

use detcd_core::{
    error::RequestError,
    mvcc::KeyRange,
    types::{Revision, WatchId},
    watch::{Create, Event, Filter, Payload, Request},
};

use crate::gate::{Credentials, Gate, Watches};

/// The changes of a range of keys, from a revision on.
pub struct Subscription {
    watches: Watches,
    /// The events that were taken from `watches` but not yet returned. Each is paired with the store's revision at the
    /// time when the event was sent.
    events: VecDeque<(Revision, Event)>,
}

impl Subscription {
    /// Opens the watch. This member must have caught up, as it has after a linearizable read.
    pub fn open(
        gate: &Gate,
        who: &Credentials,
        range: KeyRange,
        start: Revision,
        filter: Filter,
    ) -> Result<Subscription, RequestError> {
        let mut watches = gate.open_watches(who.clone());
        let create = Create { id: WatchId(0), range, start, filter, previous: false, progress: false };
        watches.create(create)?;
        Ok(Subscription { watches, events: VecDeque::new() })
    }

    /// Waits for the next event. Returns `None` if it was compacted before it could be sent.
    pub async fn next(&mut self) -> Option<(Revision, Event)> {
        while self.events.is_empty() {
            poll_fn(|cx| self.watches.updates.poll_bytes(cx)).await;
            let Some(update) = self.watches.updates.pop() else { continue };
            match update.payload {
                Payload::Events(events) => {
                    self.watches.request(Request::Delivered(events.bytes()));
                    self.events.extend(events.iter().map(|event| (update.revision, event.clone())));
                }
                Payload::Canceled(_) => return None,
                Payload::Created | Payload::Progress => {}
            }
        }
        self.events.pop_front()
    }
}
