//! Queues writes that are large or slow to apply before they enter the log, because everything after them in the log
//! has to wait for them.
//!
//! Transactions with many operations also wait before they are decoded. A decoded transaction takes up to 30 times the
//! memory of its message, and decoding the waiting ones would slow down the transaction that is already in the log.
use std::pin::pin;

use detcd_core::{
    error::RequestError,
    limits::{LARGE_WRITES_BYTES_MAX, WAITING_WRITES_BYTES_MAX},
    rare::{self, Rare},
};
use futures::future::{Either, select};

use super::budget::{Budget, Permit};

/// The limit on the total encoded size of the many-operation transactions that are decoded at a time, in bytes. A
/// single transaction may exceed it.
const DECODED_TXNS_BYTES_MAX: usize = 1 << 20;

/// The queues that all connections of a member share.
pub struct WriteQueues {
    long: Budgets,
    large: Budgets,
    decoding: Budgets,
    /// A separate queue for callers that must log in but have not, so that they cannot fill the users' queue.
    anonymous_decoding: Budgets,
}

/// The budgets of one queue.
struct Budgets {
    /// The budget for requests that have left the queue and are in progress. Its unit is one write in the queue for
    /// long writes, and one byte in the other queues.
    in_flight: Budget,
    /// The memory for requests that wait in the queue, in bytes.
    waiting: Budget,
}

#[derive(Clone, Copy)]
pub enum Queue {
    Long,
    Large { bytes: usize },
    Decode { bytes: usize, is_anonymous: bool },
}

impl Default for WriteQueues {
    fn default() -> WriteQueues {
        let memory = || Budget::new(WAITING_WRITES_BYTES_MAX);
        let of_writes = memory();
        // Messages that wait to be decoded have a memory budget of their own. If they shared the budget of the waiting
        // writes, they could use it up and block the very transaction that they are waiting for.
        let decoding = || Budgets { in_flight: Budget::new(DECODED_TXNS_BYTES_MAX), waiting: memory() };
        WriteQueues {
            long: Budgets { in_flight: Budget::new(1), waiting: of_writes.clone() },
            large: Budgets { in_flight: Budget::new(LARGE_WRITES_BYTES_MAX), waiting: of_writes },
            decoding: decoding(),
            anonymous_decoding: decoding(),
        }
    }
}

impl WriteQueues {
    /// Waits in `queue` until the request may proceed. `memory` is the number of bytes that the request holds while it
    /// waits. Fails with `TooManyRequests` if the queue has no room for those bytes, or if `timeout` resolves first.
    pub async fn wait(
        &self,
        queue: Queue,
        memory: usize,
        timeout: impl Future<Output = ()>,
    ) -> Result<Permit, RequestError> {
        let (budgets, units) = match queue {
            Queue::Long => (&self.long, 1),
            Queue::Large { bytes } => (&self.large, bytes),
            Queue::Decode { bytes, is_anonymous: false } => (&self.decoding, bytes),
            Queue::Decode { bytes, is_anonymous: true } => (&self.anonymous_decoding, bytes),
        };
        let _waiting = budgets.waiting.try_acquire(memory).ok_or(RequestError::TooManyRequests)?;
        if let Some(permit) = budgets.in_flight.try_acquire(units) {
            return Ok(permit);
        }
        rare::reached(Rare::LongWriteWaits);
        match select(pin!(budgets.in_flight.acquire(units)), pin!(timeout)).await {
            Either::Left((permit, _)) => Ok(permit),
            Either::Right(_) => Err(RequestError::TooManyRequests),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures::poll;

    use super::*;

    #[tokio::test]
    async fn large_writes_go_together_up_to_their_limit() {
        let queues = WriteQueues::default();
        let large = |bytes| queues.wait(Queue::Large { bytes }, bytes, pending());
        let first = large(LARGE_WRITES_BYTES_MAX / 2).await.unwrap();
        let second = large(LARGE_WRITES_BYTES_MAX / 2).await.unwrap();
        let mut largest = pin!(large(2 * LARGE_WRITES_BYTES_MAX));
        assert!(poll!(&mut largest).is_pending());
        assert!(queues.wait(Queue::Long, 1, pending()).await.is_ok(), "long writes have their own queue");
        drop(first);
        assert!(poll!(&mut largest).is_pending());
        drop(second);
        assert!(largest.await.is_ok());
    }

    #[tokio::test]
    async fn messages_that_wait_to_be_decoded_leave_room_for_the_decoded_one() {
        let queues = WriteQueues::default();
        let decode = |bytes| queues.wait(Queue::Decode { bytes, is_anonymous: false }, bytes, pending());
        let decoded = decode(DECODED_TXNS_BYTES_MAX).await.unwrap();
        let mut next = pin!(decode(WAITING_WRITES_BYTES_MAX));
        assert!(poll!(&mut next).is_pending());
        assert_eq!(decode(1).await.unwrap_err(), RequestError::TooManyRequests);
        assert!(queues.wait(Queue::Long, WAITING_WRITES_BYTES_MAX, pending()).await.is_ok());
        drop(decoded);
        assert!(next.await.is_ok());
    }

    #[tokio::test]
    async fn writes_wait_within_a_limit_of_memory_and_of_time() {
        let queues = WriteQueues::default();
        let half = || Box::pin(queues.wait(Queue::Long, WAITING_WRITES_BYTES_MAX / 2, pending()));
        let _present = half().await.unwrap();
        assert_eq!(queues.wait(Queue::Long, 1, ready(())).await.unwrap_err(), RequestError::TooManyRequests);
        let [mut first, mut second] = [half(), half()];
        assert!(poll!(&mut first).is_pending() && poll!(&mut second).is_pending());
        assert_eq!(queues.wait(Queue::Long, 1, pending()).await.unwrap_err(), RequestError::TooManyRequests);
        drop(first);
        assert!(poll!(half()).is_pending(), "a client that leaves makes room");
    }
}
