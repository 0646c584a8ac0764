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
use crate::{long_work::background, runtime::tasks};

/// The memory of a call that waits, beside its command.
const CALL_BYTES: usize = 8 << 10;
/// Bytes of the messages with many operations that are decoded at a time, unless it is a single one.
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

/// The turn of a transaction, from before it is decoded until its turn as a write ends.
pub struct DecodeTurn {
    _permit: OwnedSemaphorePermit,
    /// When it began to wait.
    since: Duration,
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
    /// Whether authentication is on and the caller is not logged in, as far as this member knows.
    pub fn is_anonymous(&self, who: &Credentials) -> bool {
        let auth = self.handle.auth();
        self.identify(&auth, who).and_then(|caller| auth.permit(&Leases::default(), &caller, Action::Inspect)).is_err()
    }

    /// For a transaction with many operations, whose message has so many bytes. It denies nothing, because in etcd the errors of
    /// an invalid transaction come first.
    pub async fn turn_to_decode(&self, who: &Credentials, bytes: usize) -> Result<DecodeTurn, RequestError> {
        let turn = Turn::Decode { bytes, is_anonymous: self.is_anonymous(who) };
        let time = Duration::from_millis(self.handle.limits.request_timeout_ms);
        let since = self.clock.now();
        let permit = self.write_turns.wait(turn, CALL_BYTES + bytes, self.clock.sleep(time / 2)).await?;
        Ok(DecodeTurn { _permit: permit, since })
    }

    /// `None` for an ordinary write. One with a [`DecodeTurn`] is never ordinary, because others wait for it.
    pub(super) async fn turn_of(&self, command: &Command, has_decode_turn: bool) -> Result<Option<Turn>, RequestError> {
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
        Ok((has_decode_turn || bytes > SMALL_WRITE_BYTES_MAX).then_some(Turn::Large { bytes }))
    }

    pub(super) async fn propose_in_turn(
        &self,
        turn: Turn,
        Admitted { caller, command }: Admitted,
        decode_turn: Option<DecodeTurn>,
        trace: TraceId,
    ) -> Result<Answer, RequestError> {
        let operations = command.operations();
        let memory = CALL_BYTES + command.bytes() + operations * size_of::<Op>();
        let time = Duration::from_millis(self.handle.limits.request_timeout_ms);
        let since = decode_turn.as_ref().map(|turn| turn.since);
        let waited = since.map_or(Duration::ZERO, |since| self.clock.now().saturating_sub(since)).min(time / 2);
        let timeout = self.clock.sleep(time - waited);
        // Half of the time is left for the write itself. Otherwise, in an overload, every write would get its turn too late.
        let permit = self.write_turns.wait(turn, memory, self.clock.sleep(time / 2 - waited)).await?;
        let command = if operations > STEP_WORK_MAX {
            // With the low priority of a read, because this is slow and only other long writes wait for it.
            background::read(&*self.threads, || command.encode()).await.ok_or(RequestError::Stopped)?
        } else {
            background::run(|| command.encode()).await
        };
        // A task of its own keeps the turn if the client leaves.
        let handle = self.handle.clone();
        let (reply, answer) = oneshot::channel();
        // If this write is lost, one that arrives from now on still gets a turn before it gives up.
        let end_of_turn = self.clock.sleep(time / 2);
        tasks::spawn(async move {
            let write = pin!(handle.propose_as(caller, command, trace));
            let first = select(write, end_of_turn).await;
            drop((permit, decode_turn));
            let _ = reply.send(match first {
                Either::Left((answer, _)) => answer,
                Either::Right((_, write)) => write.await,
            });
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
    use parking_lot::Mutex;

    use super::*;
    use crate::{
        proto::etcdserverpb::PutRequest,
        runtime::host::{Clock, Sleep},
        shared::testing,
    };

    /// Notes each sleep, and ends it at once.
    #[derive(Default)]
    struct HastyClock {
        now: Mutex<Duration>,
        sleeps: Mutex<Vec<Duration>>,
    }

    impl Clock for HastyClock {
        fn now(&self) -> Duration {
            *self.now.lock()
        }

        fn wall(&self) -> Duration {
            self.now()
        }

        fn sleep(&self, time: Duration) -> Sleep {
            self.sleeps.lock().push(time);
            Box::pin(ready(()))
        }
    }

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
    async fn the_wait_to_be_decoded_shortens_the_wait_for_a_turn() {
        let clock = Arc::new(HastyClock::default());
        let gate = Gate { clock: clock.clone(), ..Gate::new(testing::handle(), &testing::host()) };
        let _other = gate.write_turns.wait(Turn::Long, 1, pending()).await.unwrap();
        for (waited_ms, expected) in [(1_000, [4_000, 1_500]), (4_000, [2_500, 0])] {
            let decode_turn = gate.turn_to_decode(&Credentials::default(), 1).await.unwrap();
            *clock.now.lock() += Duration::from_millis(waited_ms);
            clock.sleeps.lock().clear();
            let admitted = Admitted { caller: Default::default(), command: Command::Txn(Default::default()) };
            let result = gate.propose_in_turn(Turn::Long, admitted, Some(decode_turn), TraceId(0)).await;
            assert_eq!(result.err(), Some(RequestError::TooManyRequests));
            assert_eq!(
                *clock.sleeps.lock(),
                expected.map(Duration::from_millis),
                "the times for the answer and the turn"
            );
        }
    }

    #[tokio::test]
    async fn a_write_without_an_answer_gives_up_its_turns() {
        let gate = Gate { clock: Arc::new(HastyClock::default()), ..Gate::new(testing::handle(), &testing::host()) };
        let decode_turn = gate.turn_to_decode(&Credentials::default(), 1).await.unwrap();
        let admitted = Admitted { caller: Default::default(), command: Command::Txn(Default::default()) };
        let result = gate.propose_in_turn(Turn::Long, admitted, Some(decode_turn), TraceId(0)).await;
        assert_eq!(result.err(), Some(RequestError::Timeout));
        let free = || [&gate.write_turns.long, &gate.write_turns.decoding.turns].map(|turns| turns.available_permits());
        assert_eq!(free(), [0, DECODED_TXNS_BYTES_MAX - 1], "the turns outlast the call");
        tokio::task::yield_now().await;
        assert_eq!(free(), [1, DECODED_TXNS_BYTES_MAX]);
    }

    #[tokio::test]
    async fn a_small_write_takes_a_turn_if_it_has_one_for_decoding() {
        let gate = Gate::new(testing::handle(), &testing::host());
        let put = Command::Put(PutRequest { key: "a".into(), ..Default::default() }.into());
        assert!(matches!(gate.turn_of(&put, false).await, Ok(None)));
        assert!(matches!(gate.turn_of(&put, true).await, Ok(Some(Turn::Large { .. }))));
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
