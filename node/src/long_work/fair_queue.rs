//! Limits how long work for thousands of clients can monopolise a thread. Such work includes sending large answers and
//! watch events, long writes to sockets, and opening and closing watch streams and connections.
//!
//! One thread serves many connections, and each task there runs until it has to wait. If a thousand clients each
//! received 64 KiB, all others would wait for a thousand such tasks. So only a limited number of bytes is sent in a
//! round, in the order in which the tasks asked. Work that sends nothing is charged as many bytes as could be sent in
//! the same time. The next round begins when everything else that was ready has run, and the runtime has looked for
//! I/O.
//!
//! If several threads serve connections, each has rounds of its own. Answers, watch events and new connections have
//! separate [`FairQueue`]s, so that they do not wait for each other.
//!
//! If the thread had to wait for a CPU during a round, other threads or processes need that CPU too, so the next round
//! begins after a pause. The kernel favours threads that have slept, so whatever arrives during the pause is handled
//! sooner. The driver pauses in the same way between its background steps for watches.
use std::{
    collections::BTreeMap,
    future::poll_fn,
    sync::Arc,
    task::{Context, Poll, Waker},
    thread::{self, ThreadId},
    time::Duration,
};

use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};

use crate::runtime::{host::Clock, tasks};

/// The number of bytes that tasks may send in one round. Encoding, encrypting and writing them takes about a
/// millisecond.
const ROUND_BYTES: usize = 128 << 10;
/// Each turn in the queue is charged this many bytes in addition to those it sends, because short messages also cost
/// time.
const REQUEST_BYTES: u64 = 2 << 10;
/// Consecutive rounds are timed together until they have taken this long. Only then does the queue decide whether to
/// pause.
const SHORT_ROUNDS: Duration = Duration::from_micros(500);
const PAUSE_MAX: Duration = Duration::from_millis(20);

#[derive(Clone)]
pub struct FairQueue {
    threads: Arc<Mutex<Vec<(ThreadId, Rounds)>>>,
    clock: Arc<dyn Clock>,
}

/// The rounds of one thread.
#[derive(Default)]
struct Rounds {
    /// The total number of bytes that tasks have asked to send.
    asked: u64,
    /// The position up to which tasks may proceed, exclusive. A task's position is the value that `asked` had when the
    /// task joined the queue.
    allowed: u64,
    /// The waiting tasks, by their position in the queue.
    waiting: BTreeMap<u64, Waker>,
    /// Whether the background task that starts each round is running.
    is_running: bool,
}

/// A task's position in the queue, counted in the bytes that were asked for before it. `None` if it is not waiting.
#[derive(Default)]
pub struct Place(Option<u64>);

impl FairQueue {
    pub fn new(clock: Arc<dyn Clock>) -> FairQueue {
        FairQueue { threads: Arc::default(), clock }
    }

    /// Returns the queue state of the current thread. Tasks never move between threads.
    fn rounds(&self) -> MappedMutexGuard<'_, Rounds> {
        let thread = thread::current().id();
        MutexGuard::map(self.threads.lock(), |threads| {
            let known = threads.iter().position(|(id, _)| *id == thread);
            let at = known.unwrap_or_else(|| {
                threads.push((thread, Rounds::default()));
                threads.len() - 1
            });
            &mut threads[at].1
        })
    }

    /// Returns `Ready` once it is the caller's turn to send this many bytes. `place` keeps its position between polls.
    pub fn poll(&self, place: &mut Place, bytes: usize, cx: &mut Context<'_>) -> Poll<()> {
        let mut rounds = self.rounds();
        let first = *place.0.get_or_insert_with(|| {
            let first = rounds.asked;
            rounds.asked += REQUEST_BYTES + bytes as u64;
            first
        });
        if !rounds.is_running {
            rounds.is_running = true;
            rounds.allowed = rounds.allowed.max(first + ROUND_BYTES as u64);
            let queue = self.clone();
            tasks::spawn(async move { queue.run().await });
        }
        if first < rounds.allowed {
            place.0 = None;
            return Poll::Ready(());
        }
        rounds.waiting.insert(first, cx.waker().clone());
        Poll::Pending
    }

    /// Waits for the caller's turn. `bytes` is the cost of its work, expressed as the number of bytes that could be
    /// sent in the same time.
    pub async fn wait(&self, bytes: usize) {
        let mut place = Place::default();
        poll_fn(|cx| self.poll(&mut place, bytes, cx)).await;
    }

    /// Runs one round after another, until nothing waits.
    async fn run(self) {
        // `begun` holds `(clock time, thread CPU time)` from the start of the rounds that are being measured. The first
        // round is not measured, because it is usually the only one.
        let mut begun: Option<(Duration, Duration)> = None;
        loop {
            tasks::yield_now().await;
            let now = self.clock.now();
            if let Some((began, used)) = begun.take_if(|(began, _)| now - *began > SHORT_ROUNDS) {
                let running = self.clock.thread_time().unwrap_or_default().saturating_sub(used);
                let waiting = self.rounds().waiting.len();
                if let Some(pause) = pause(now - began, running, waiting) {
                    self.clock.sleep(pause).await;
                }
            }
            let mut rounds = self.rounds();
            let Some((first, _)) = rounds.waiting.first_key_value() else {
                rounds.is_running = false;
                return;
            };
            let allowed = first + ROUND_BYTES as u64;
            rounds.allowed = allowed;
            let later = rounds.waiting.split_off(&allowed);
            std::mem::replace(&mut rounds.waiting, later).into_values().for_each(Waker::wake);
            drop(rounds);
            begun = begun.or_else(|| self.clock.thread_time().map(|used| (self.clock.now(), used)));
        }
    }
}

/// Returns the length of the pause that follows some rounds. `time` is how long the rounds took, and `running` is how
/// much of that their thread spent on a CPU. There is no pause if no other thread wanted the CPU. Otherwise the pause
/// leaves up to three quarters of the time to other work.
///
/// There is no pause either if only one task is waiting, such as a snapshot for one client, because pauses would only
/// slow that task down.
fn pause(time: Duration, running: Duration, waiting: usize) -> Option<Duration> {
    (waiting > 1 && running < time.mul_f64(0.9)).then_some((time * 3).min(PAUSE_MAX))
}

#[cfg(test)]
impl Default for FairQueue {
    fn default() -> FairQueue {
        FairQueue::new(Arc::new(crate::shared::testing::Nowhere))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

    use super::*;

    #[test]
    fn a_round_that_waited_for_a_processor_is_followed_by_a_pause() {
        let long = Duration::from_millis(4);
        assert_eq!(pause(long, long / 2, 2), Some(3 * long));
        assert_eq!(pause(long, long, 2), None);
        assert_eq!(pause(long, long / 2, 1), None, "a single client is not slowed down");
        assert_eq!(pause(Duration::from_secs(30), long, 2), Some(PAUSE_MAX), "the process was stopped");
    }

    #[tokio::test]
    async fn other_tasks_run_between_the_rounds() {
        let (queue, sent) = (FairQueue::default(), Arc::<AtomicU64>::default());
        let senders: Vec<_> = (0..100)
            .map(|_| {
                let (queue, sent) = (queue.clone(), sent.clone());
                tokio::spawn(async move {
                    for _ in 0..3 {
                        queue.wait(60_000).await;
                        sent.fetch_add(60_000, Relaxed);
                    }
                })
            })
            .collect();
        let other = tokio::spawn(async move {
            let (mut before, mut rounds) = (0, 0);
            while before < 300 * 60_000 {
                tasks::yield_now().await;
                let now = sent.load(Relaxed);
                assert!(now - before <= 2 * ROUND_BYTES as u64 + 60_000, "{} bytes at once", now - before);
                (before, rounds) = (now, rounds + 1);
                assert!(rounds < 1_000, "a sender waits forever");
            }
        });
        other.await.unwrap();
        for sender in senders {
            sender.await.unwrap();
        }
    }
}
