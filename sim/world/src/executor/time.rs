//! Simulated time, and the tasks that wait for it.
use std::{
    cmp::Ordering,
    collections::BinaryHeap,
    future::{Future, poll_fn},
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll, Waker},
    time::Duration,
};

use parking_lot::Mutex;

use super::{Process, World, libc, random::Random};

/// A time that never comes.
pub const NEVER: Duration = Duration::MAX;
/// The shortest timeout, which is also the granularity of tokio's timers.
const TIMEOUT_MIN: Duration = Duration::from_millis(1);
/// The delay with which timers fire. Timers on a real machine are late, too.
const TIMER_LATE_NS: u64 = 50;
const SECONDS_OF_YEAR: u64 = 365 * 24 * 60 * 60;
const YEARS_UNTIL_2022: u64 = 52;

/// The clock, and the tasks that wait for it.
pub struct Timers {
    now_ns: AtomicU64,
    /// The wall-clock time at the start, in seconds since the Unix epoch. It is some moment in 2022.
    start_s: u64,
    waiting: Mutex<BinaryHeap<Timer>>,
}

struct Timer {
    at_ns: u64,
    waker: Waker,
}

impl Timers {
    pub fn new(random: &mut Random) -> Timers {
        let start_s = YEARS_UNTIL_2022 * SECONDS_OF_YEAR + random.between(0, SECONDS_OF_YEAR);
        Timers { now_ns: AtomicU64::new(0), start_s, waiting: Mutex::default() }
    }

    fn set_now(&self, now_ns: u64) {
        self.now_ns.store(now_ns, Relaxed);
        self.show_time();
    }

    /// Sets the clocks that libraries in this thread read.
    pub fn show_time(&self) {
        libc::set_clocks(Some(libc::Clocks { now_ns: self.now_ns.load(Relaxed), start_s: self.start_s }));
    }

    pub fn advance(&self, ns: u64) {
        let now = self.now_ns.load(Relaxed) + ns;
        self.set_now(now);
        self.wake(now);
    }

    /// Moves on to the next timer. Returns false if there is none.
    pub fn advance_to_next(&self) -> bool {
        let Some(next) = self.next() else { return false };
        self.wake(next + TIMER_LATE_NS);
        self.set_now(next + TIMER_LATE_NS);
        true
    }

    /// The time of the next timer.
    pub fn next(&self) -> Option<u64> {
        self.waiting.lock().peek().map(|timer| timer.at_ns)
    }

    /// Moves on to this time, unless it has passed.
    pub fn advance_to(&self, at_ns: u64) {
        let now = self.now_ns.load(Relaxed).max(at_ns + TIMER_LATE_NS);
        self.wake(now);
        self.set_now(now);
    }

    /// Wakes all tasks whose timers are due at `now_ns`.
    fn wake(&self, now_ns: u64) {
        loop {
            let mut waiting = self.waiting.lock();
            if waiting.peek().is_none_or(|timer| timer.at_ns > now_ns) {
                return;
            }
            let timer = waiting.pop();
            drop(waiting);
            if let Some(Timer { waker, .. }) = timer {
                waker.wake();
            }
        }
    }

    /// Drops all timers.
    pub fn clear(&self) {
        drop(std::mem::take(&mut *self.waiting.lock()));
    }
}

/// The order is reversed, so that the earliest timer is at the top of the heap. Timers of the same moment may wake in
/// any order.
impl Ord for Timer {
    fn cmp(&self, other: &Timer) -> Ordering {
        other.at_ns.cmp(&self.at_ns)
    }
}

impl PartialOrd for Timer {
    fn partial_cmp(&self, other: &Timer) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Timer {
    fn eq(&self, other: &Timer) -> bool {
        self.at_ns == other.at_ns
    }
}

impl Eq for Timer {}

/// The true time since the start of the simulation. Clones are cheap, and work outside of tasks too.
#[derive(Clone)]
pub struct SimTime(Arc<World>);

impl SimTime {
    /// The time of the simulation that runs in this thread. Panics if there is none.
    pub fn current() -> SimTime {
        SimTime(Process::current().world().clone())
    }

    pub fn now(&self) -> Duration {
        Duration::from_nanos(self.0.timers.now_ns.load(Relaxed))
    }

    /// Sets the time directly. This is for simulations that have no tasks and advance time by themselves.
    pub fn set(&self, now: Duration) {
        self.0.timers.now_ns.store(now.as_nanos() as u64, Relaxed);
    }

    /// Wakes `waker` at the time `at`, or at once if that time has passed. This needs one timer and no task. For
    /// [`NEVER`], no timer is set.
    pub fn wake_at(&self, at: Duration, waker: &Waker) {
        if at == NEVER {
            return;
        }
        if at <= self.now() {
            return waker.wake_by_ref();
        }
        let at_ns = u64::try_from(at.as_nanos()).unwrap_or(u64::MAX - TIMER_LATE_NS);
        self.0.timers.waiting.lock().push(Timer { at_ns, waker: waker.clone() });
    }

    pub fn sleep_until(&self, at: Duration) -> SleepUntil {
        SleepUntil { time: self.clone(), at, timer_waker: None }
    }
}

/// A future that waits until a given time. It sets one timer for each task that polls it, rather than one for each
/// poll.
pub struct SleepUntil {
    time: SimTime,
    at: Duration,
    timer_waker: Option<Waker>,
}

impl Future for SleepUntil {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        if self.time.now() >= self.at {
            return Poll::Ready(());
        }
        if !self.timer_waker.as_ref().is_some_and(|timer_waker| timer_waker.will_wake(cx.waker())) {
            self.timer_waker = Some(cx.waker().clone());
            self.time.wake_at(self.at, cx.waker());
        }
        Poll::Pending
    }
}

/// The result of the future, or `None` if it takes longer than `limit`.
pub async fn timeout<T>(limit: Duration, future: impl Future<Output = T>) -> Option<T> {
    let (time, mut future) = (SimTime::current(), pin!(future));
    let end = time.now().saturating_add(limit.max(TIMEOUT_MIN));
    poll_fn(|cx| {
        if let Poll::Ready(result) = future.as_mut().poll(cx) {
            return Poll::Ready(Some(result));
        }
        if time.now() >= end {
            return Poll::Ready(None);
        }
        time.wake_at(end, cx.waker());
        Poll::Pending
    })
    .await
}

pub async fn sleep(duration: Duration) {
    let time = SimTime::current();
    time.sleep_until(time.now().saturating_add(duration)).await;
}
