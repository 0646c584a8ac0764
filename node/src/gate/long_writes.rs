//! A member's long writes and large ones take turns, because everything after them in the log waits for them.
//!
//! Transactions with many operations also take turns before they are decoded. Decoded, they take up to 30 times the memory, and
//! decoding them would slow down the one that is in the log.
use std::{pin::pin, sync::Arc, time::Duration};

use detcd_core::{
    error::RequestError,
    lease::Leases,
    limits::{LARGE_WRITES_BYTES_MAX, SMALL_WRITE_BYTES_MAX, STEP_WORK_MAX, WAITING_WRITES_BYTES_MAX, WRITE_WORK},
    rare::{self, Rare},
    replica::Answer,
    state_machine::{
        auth::Action,
        command::{Command, Op},
    },
    types::TraceId,
};
use futures::future::{Either, select};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use super::{Admitted, Credentials, Gate};
use crate::{background, host::Sleep, tasks};

/// The memory of a call that waits, beside its command.
const CALL_BYTES: usize = 8 << 10;
/// Bytes of the messages with many operations that are decoded while their clients wait, unless it is a single one.
const DECODED_TXNS_BYTES_MAX: usize = 1 << 20;

/// Of all connections of a member.
#[derive(Clone)]
pub struct WriteTurns {
    long: Arc<Semaphore>,
    /// This and all below have a permit for each byte.
    large: Arc<Semaphore>,
    waiting: Arc<Semaphore>,
    decoding: Decoding,
    /// For callers that are not logged in although they must be, so that they cannot fill the queue of the users.
    anonymous_decoding: Decoding,
}

#[derive(Clone)]
struct Decoding {
    turns: Arc<Semaphore>,
    /// Not a part of [`WriteTurns::waiting`]. Otherwise these could leave no room for the transaction that they wait for.
    waiting: Arc<Semaphore>,
}

impl Default for WriteTurns {
    fn default() -> WriteTurns {
        let semaphore = |permits| Arc::new(Semaphore::new(permits));
        let decoding =
            || Decoding { turns: semaphore(DECODED_TXNS_BYTES_MAX), waiting: semaphore(WAITING_WRITES_BYTES_MAX) };
        WriteTurns {
            long: semaphore(1),
            large: semaphore(LARGE_WRITES_BYTES_MAX),
            waiting: semaphore(WAITING_WRITES_BYTES_MAX),
            decoding: decoding(),
            anonymous_decoding: decoding(),
        }
    }
}

/// The turn of a transaction, from before it is decoded until it is applied.
pub struct DecodeTurn {
    _permit: OwnedSemaphorePermit,
    /// The time of a request, which began before the wait for this turn.
    timeout: Sleep,
}

impl DecodeTurn {
    /// Keeps the turn until the write ends, or its time.
    pub async fn keep_for<T>(self, write: impl Future<Output = Result<T, RequestError>>) -> Result<T, RequestError> {
        match select(self.timeout, pin!(write)).await {
            Either::Left(_) => Err(RequestError::Timeout),
            Either::Right((result, _)) => result,
        }
    }
}

#[derive(Clone, Copy)]
pub(super) enum Turn {
    Long,
    Large { bytes: usize },
    Decode { bytes: usize, is_anonymous: bool },
}

impl WriteTurns {
    /// Waits for a turn, which lasts until the permit is dropped. Fails at once if too much waits already.
    async fn wait(
        &self,
        turn: Turn,
        memory: usize,
        timeout: impl Future<Output = ()>,
    ) -> Result<OwnedSemaphorePermit, RequestError> {
        let (places, turns, permits) = match turn {
            Turn::Long => (&self.waiting, &self.long, 1),
            Turn::Large { bytes } => (&self.waiting, &self.large, bytes.min(LARGE_WRITES_BYTES_MAX)),
            Turn::Decode { bytes, is_anonymous } => {
                let Decoding { turns, waiting } = if is_anonymous { &self.anonymous_decoding } else { &self.decoding };
                (waiting, turns, bytes.min(DECODED_TXNS_BYTES_MAX))
            }
        };
        let place = places.try_acquire_many(memory.min(WAITING_WRITES_BYTES_MAX) as u32);
        let _place = place.map_err(|_| RequestError::TooManyRequests)?;
        if turns.available_permits() < permits {
            rare::reached(Rare::LongWriteWaits);
        }
        match select(pin!(turns.clone().acquire_many_owned(permits as u32)), pin!(timeout)).await {
            Either::Left((permit, _)) => Ok(permit.expect("the semaphore is never closed")),
            Either::Right(_) => Err(RequestError::TooManyRequests),
        }
    }
}

impl Gate {
    /// For a write with many operations, whose message has so many bytes. It denies nothing, because this member may lag, and
    /// because in etcd the errors of an invalid transaction come first.
    pub async fn turn_to_decode(&self, who: &Credentials, bytes: usize) -> Result<DecodeTurn, RequestError> {
        let auth = self.handle.auth();
        let known =
            self.identify(&auth, who).and_then(|caller| auth.permit(&Leases::default(), &caller, Action::Inspect));
        let turn = Turn::Decode { bytes, is_anonymous: known.is_err() };
        let time = Duration::from_millis(self.handle.limits.request_timeout_ms);
        let timeout = self.clock.sleep(time);
        let permit = self.write_turns.wait(turn, CALL_BYTES + bytes, self.clock.sleep(time / 2)).await?;
        Ok(DecodeTurn { _permit: permit, timeout })
    }

    /// `None` for an ordinary write.
    pub(super) async fn turn_of(&self, command: &Command) -> Result<Option<Turn>, RequestError> {
        let work_max = self.handle.limits.parallel_write_work_max;
        let mut work = WRITE_WORK * command.operations();
        if work <= work_max && command.depends_on_data() {
            // A preview is good enough for an estimate.
            work = self.handle.view_for(Action::Inspect).await?.work(command, false);
        }
        if work > work_max {
            return Ok(Some(Turn::Long));
        }
        let bytes = command.bytes();
        Ok((bytes > SMALL_WRITE_BYTES_MAX).then_some(Turn::Large { bytes }))
    }

    pub(super) async fn propose_in_turn(
        &self,
        turn: Turn,
        Admitted { caller, command }: Admitted,
        trace: TraceId,
    ) -> Result<Answer, RequestError> {
        let operations = command.operations();
        let memory = CALL_BYTES + command.bytes() + operations * size_of::<Op>();
        let time = Duration::from_millis(self.handle.limits.request_timeout_ms);
        let timeout = self.clock.sleep(time);
        // Half of the time is left for the write itself. Otherwise, in an overload, every write would get its turn too late.
        let permit = self.write_turns.wait(turn, memory, self.clock.sleep(time / 2)).await?;
        let command = if operations > STEP_WORK_MAX {
            // With the low priority of a read, because this is slow and only other long writes wait for it.
            background::read(&*self.threads, || command.encode()).await.ok_or(RequestError::Stopped)?
        } else {
            background::run(|| command.encode()).await
        };
        // A task of its own keeps the turn if the client leaves.
        let handle = self.handle.clone();
        let (reply, answer) = oneshot::channel();
        tasks::spawn(async move {
            let _ = reply.send(handle.propose_as(caller, command, trace).await);
            drop(permit);
        });
        match select(answer, timeout).await {
            Either::Left((answer, _)) => answer.unwrap_or(Err(RequestError::Stopped)),
            Either::Right(_) => Err(RequestError::Timeout),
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
        let turns = WriteTurns::default();
        let large = |bytes| turns.wait(Turn::Large { bytes }, bytes, pending());
        let first = large(LARGE_WRITES_BYTES_MAX / 2).await.unwrap();
        let second = large(LARGE_WRITES_BYTES_MAX / 2).await.unwrap();
        let mut largest = pin!(large(2 * LARGE_WRITES_BYTES_MAX));
        assert!(poll!(&mut largest).is_pending());
        assert!(turns.wait(Turn::Long, 1, pending()).await.is_ok(), "long writes have their own turns");
        drop(first);
        assert!(poll!(&mut largest).is_pending());
        drop(second);
        assert!(largest.await.is_ok());
    }

    #[tokio::test]
    async fn messages_that_wait_to_be_decoded_leave_room_for_the_decoded_one() {
        let turns = WriteTurns::default();
        let decode = |bytes| turns.wait(Turn::Decode { bytes, is_anonymous: false }, bytes, pending());
        let decoded = decode(DECODED_TXNS_BYTES_MAX).await.unwrap();
        let mut next = pin!(decode(WAITING_WRITES_BYTES_MAX));
        assert!(poll!(&mut next).is_pending());
        assert_eq!(decode(1).await.unwrap_err(), RequestError::TooManyRequests);
        assert!(turns.wait(Turn::Long, WAITING_WRITES_BYTES_MAX, pending()).await.is_ok());
        drop(decoded);
        assert!(next.await.is_ok());
    }

    #[tokio::test]
    async fn a_turn_to_decode_lasts_until_its_write_ends_or_its_time() {
        let turns = Arc::new(Semaphore::new(1));
        let turn = |timeout: Sleep| DecodeTurn { _permit: turns.clone().try_acquire_owned().unwrap(), timeout };
        let (apply, applied) = oneshot::channel();
        let mut write = pin!(turn(Box::pin(pending())).keep_for(async { applied.await.unwrap() }));
        assert!(poll!(&mut write).is_pending());
        assert_eq!(turns.available_permits(), 0);
        apply.send(Ok(7)).unwrap();
        assert_eq!(write.await, Ok(7));
        assert_eq!(turn(Box::pin(ready(()))).keep_for::<()>(pending()).await, Err(RequestError::Timeout));
        assert_eq!(turns.available_permits(), 1);
    }

    #[tokio::test]
    async fn writes_wait_within_a_limit_of_memory_and_of_time() {
        let turns = WriteTurns::default();
        let half = || Box::pin(turns.wait(Turn::Long, WAITING_WRITES_BYTES_MAX / 2, pending()));
        let _present = half().await.unwrap();
        assert_eq!(turns.wait(Turn::Long, 1, ready(())).await.unwrap_err(), RequestError::TooManyRequests);
        let [mut first, mut second] = [half(), half()];
        assert!(poll!(&mut first).is_pending() && poll!(&mut second).is_pending());
        assert_eq!(turns.wait(Turn::Long, 1, pending()).await.unwrap_err(), RequestError::TooManyRequests);
        drop(first);
        assert!(poll!(half()).is_pending(), "a client that leaves makes room");
    }
}
