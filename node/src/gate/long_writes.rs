//! Writes that are large or slow to apply must pass through this member's queues (`long_work/write_queues.rs`). The
//! waiting and the write together get one request timeout.
use std::{pin::pin, time::Duration};

use detcd_core::{
    error::RequestError,
    lease::Leases,
    limits::{SMALL_WRITE_BYTES_MAX, STEP_WORK_MAX},
    replica::Answer,
    state_machine::{
        auth::Action,
        command::{Command, Op},
    },
    types::TraceId,
};
use futures::future::{Either, select};
use tokio::sync::oneshot;

use super::{Admitted, Credentials, Gate};
use crate::{
    long_work::{background, budget::Permit, write_queues::Queue},
    runtime::tasks,
};

/// The memory that a waiting call takes in addition to its command, in bytes.
const CALL_BYTES: usize = 8 << 10;

/// The permit to decode a large transaction. It is acquired before decoding, and released together with the
/// transaction's permit from the write queue.
pub struct DecodePermit {
    _permit: Permit,
    /// The time at which the transaction began to wait for the permit.
    since: Duration,
}

impl Gate {
    /// Returns whether authentication is on and the caller is not logged in, as far as this member knows.
    pub fn is_anonymous(&self, who: &Credentials) -> bool {
        let auth = self.handle.auth();
        self.identify(&auth, who).and_then(|caller| auth.permit(&Leases::default(), &caller, Action::Inspect)).is_err()
    }

    /// Waits for a permit to decode a transaction with many operations. `bytes` is the size of its message. Permissions
    /// are not checked yet, because etcd reports an invalid transaction before it reports a permission error.
    pub async fn wait_to_decode(&self, who: &Credentials, bytes: usize) -> Result<DecodePermit, RequestError> {
        let queue = Queue::Decode { bytes, is_anonymous: self.is_anonymous(who) };
        let time = Duration::from_millis(self.handle.limits.request_timeout_ms);
        let since = self.clock.now();
        let permit = self.write_queues.wait(queue, CALL_BYTES + bytes, self.clock.sleep(time / 2)).await?;
        Ok(DecodePermit { _permit: permit, since })
    }

    /// Returns the queue that a write must pass, or `None` for an ordinary write. A write with a [`DecodePermit`] is
    /// never ordinary, because other transactions are waiting for that permit.
    pub(super) async fn queue_of(
        &self,
        command: &Command,
        has_decode_permit: bool,
    ) -> Result<Option<Queue>, RequestError> {
        let work_max = self.handle.limits.parallel_write_work_max;
        let work = match command.work_without_state(work_max) {
            Some(work) => work,
            // The view may be only a preview (a partial state during a long command), which is enough to estimate the
            // work.
            None => self.handle.view_for(Action::Inspect).await?.work(command, false),
        };
        if work > work_max {
            return Ok(Some(Queue::Long));
        }
        let bytes = command.bytes();
        Ok((has_decode_permit || bytes > SMALL_WRITE_BYTES_MAX).then_some(Queue::Large { bytes }))
    }

    pub(super) async fn propose_queued(
        &self,
        queue: Queue,
        Admitted { caller, command }: Admitted,
        decode_permit: Option<DecodePermit>,
        trace: TraceId,
    ) -> Result<Answer, RequestError> {
        let operations = command.operations();
        let memory = CALL_BYTES + command.bytes() + operations * size_of::<Op>();
        let time = Duration::from_millis(self.handle.limits.request_timeout_ms);
        let since = decode_permit.as_ref().map(|permit| permit.since);
        let waited = since.map_or(Duration::ZERO, |since| self.clock.now().saturating_sub(since)).min(time / 2);
        let timeout = self.clock.sleep(time - waited);
        // Wait for the permit only until half of the request timeout has passed, and leave the other half for the write
        // itself. Otherwise, under overload, every write would get its permit too late to finish.
        let permit = self.write_queues.wait(queue, memory, self.clock.sleep(time / 2 - waited)).await?;
        let command = if operations > STEP_WORK_MAX {
            // Encode at the low priority of a read, because this is slow and only other long writes wait for it.
            background::read(&*self.threads, || command.encode()).await.ok_or(RequestError::Stopped)?
        } else {
            background::run(|| command.encode()).await
        };
        // Propose in a separate task, so that the permit stays held if the client leaves.
        let handle = self.handle.clone();
        let (reply, answer) = oneshot::channel();
        // Hold the permit for at most half the request timeout. That way, even if this write is lost and never
        // answered, a later write gets the permit before its own wait times out.
        let end_of_permit = self.clock.sleep(time / 2);
        tasks::spawn(async move {
            let write = pin!(handle.propose_as(caller, command, trace));
            let first = select(write, end_of_permit).await;
            drop((permit, decode_permit));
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
    use std::{
        future::{pending, ready},
        sync::Arc,
    };

    use futures::FutureExt;
    use parking_lot::Mutex;

    use super::*;
    use crate::{
        proto::etcdserverpb::PutRequest,
        runtime::host::{Clock, Sleep},
        shared::testing,
    };

    /// A clock that records each sleep and ends it at once.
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
    async fn the_wait_to_be_decoded_shortens_the_wait_for_a_permit() {
        let clock = Arc::new(HastyClock::default());
        let gate = Gate { clock: clock.clone(), ..Gate::new(testing::handle(), &testing::host()) };
        let _other = gate.write_queues.wait(Queue::Long, 1, pending()).await.unwrap();
        for (waited_ms, expected) in [(1_000, [4_000, 1_500]), (4_000, [2_500, 0])] {
            let decode_permit = gate.wait_to_decode(&Credentials::default(), 1).await.unwrap();
            *clock.now.lock() += Duration::from_millis(waited_ms);
            clock.sleeps.lock().clear();
            let admitted = Admitted { caller: Default::default(), command: Command::Txn(Default::default()) };
            let result = gate.propose_queued(Queue::Long, admitted, Some(decode_permit), TraceId(0)).await;
            assert_eq!(result.err(), Some(RequestError::TooManyRequests));
            assert_eq!(
                *clock.sleeps.lock(),
                expected.map(Duration::from_millis),
                "the times for the answer and the queue"
            );
        }
    }

    #[tokio::test]
    async fn a_write_without_an_answer_gives_up_its_permits() {
        let gate = Gate { clock: Arc::new(HastyClock::default()), ..Gate::new(testing::handle(), &testing::host()) };
        let decode_permit = gate.wait_to_decode(&Credentials::default(), 1).await.unwrap();
        let admitted = Admitted { caller: Default::default(), command: Command::Txn(Default::default()) };
        let result = gate.propose_queued(Queue::Long, admitted, Some(decode_permit), TraceId(0)).await;
        assert_eq!(result.err(), Some(RequestError::Timeout));
        let queues = [Queue::Long, Queue::Decode { bytes: usize::MAX, is_anonymous: false }];
        let are_free = || queues.map(|queue| gate.write_queues.wait(queue, 1, pending()).now_or_never().is_some());
        assert_eq!(are_free(), [false; 2], "the permits outlast the call");
        tokio::task::yield_now().await;
        assert_eq!(are_free(), [true; 2]);
    }

    #[tokio::test]
    async fn a_small_write_takes_a_permit_if_it_has_one_for_decoding() {
        let gate = Gate::new(testing::handle(), &testing::host());
        let put = Command::Put(PutRequest { key: "a".into(), ..Default::default() }.into());
        assert!(matches!(gate.queue_of(&put, false).await, Ok(None)));
        assert!(matches!(gate.queue_of(&put, true).await, Ok(Some(Queue::Large { .. }))));
    }
}
