//! A queue ordered by time. Items with the same time keep the order in which they were added.
use std::{cmp::Ordering, collections::BinaryHeap, time::Duration};

pub struct Queue<T> {
    waiting: BinaryHeap<Waiting<T>>,
    pushed: u64,
}

struct Waiting<T> {
    /// The sort key: `(time in nanoseconds, insertion counter)`.
    place: (u64, u64),
    thing: T,
}

impl<T> Default for Queue<T> {
    fn default() -> Queue<T> {
        Queue { waiting: BinaryHeap::new(), pushed: 0 }
    }
}

impl<T> Queue<T> {
    pub fn push(&mut self, at: Duration, thing: T) {
        self.waiting.push(Waiting { place: (at.as_nanos() as u64, self.pushed), thing });
        self.pushed += 1;
    }

    /// Removes the earliest item, unless its time is after `end`.
    pub fn pop_until(&mut self, end: Duration) -> Option<(Duration, T)> {
        let at = Some(Duration::from_nanos(self.waiting.peek()?.place.0)).filter(|at| *at <= end)?;
        self.waiting.pop().map(|first| (at, first.thing))
    }
}

/// The order is reversed, so that the earliest item is at the top of the heap.
impl<T> Ord for Waiting<T> {
    fn cmp(&self, other: &Waiting<T>) -> Ordering {
        other.place.cmp(&self.place)
    }
}

impl<T> PartialOrd for Waiting<T> {
    fn partial_cmp(&self, other: &Waiting<T>) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<T> PartialEq for Waiting<T> {
    fn eq(&self, other: &Waiting<T>) -> bool {
        self.place == other.place
    }
}

impl<T> Eq for Waiting<T> {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn things_come_by_their_times_and_then_in_their_order() {
        let mut queue = Queue::default();
        for (seconds, thing) in [(2, 'c'), (1, 'a'), (3, 'e'), (2, 'd'), (1, 'b')] {
            queue.push(Duration::from_secs(seconds), thing);
        }
        let due = std::iter::from_fn(|| queue.pop_until(Duration::from_secs(2)));
        assert_eq!(due.map(|(_, thing)| thing).collect::<String>(), "abcd");
    }
}
