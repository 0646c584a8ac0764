//! Real time and other threads, for a simulation that serves programs outside of it.
//!
//! While a simulation keeps pace with real time, other threads may wake its tasks. The run then depends on those
//! threads, and cannot be reproduced. No other simulation is affected.
//!
//! Invariants:
//! - Another thread never wakes a task directly, but only queues the task's waker here. The simulation's thread wakes
//!   the task when no other task is ready.
//! - Simulated time is never ahead of real time. If the machine is too slow, simulated time falls behind, and later
//!   catches up by at most [`CATCH_UP_MAX`]. If it caught up by more, it would run faster than the clocks of clients,
//!   and a lease could end before its client can renew it.
use std::{
    future::poll_fn,
    pin::pin,
    sync::Arc,
    task::{Context, Wake, Waker},
    time::Duration,
};

use parking_lot::{Condvar, Mutex};

use super::{Process, SimTime, libc, time::Timers};

/// The largest delay that the simulation may make up for by running faster than real time.
const CATCH_UP_MAX: Duration = Duration::from_millis(50);

#[derive(Default)]
pub struct Outside {
    state: Mutex<State>,
    has_news: Condvar,
}

#[derive(Default)]
struct State {
    clock: Option<Clock>,
    /// The wakers of tasks that other threads want to wake.
    wakers: Vec<Waker>,
}

/// Real time, expressed on the simulation's time scale.
#[derive(Clone, Copy)]
struct Clock {
    /// The real time at which this clock is zero. It may be before the machine was booted.
    zero_ns: i128,
    lost: Duration,
}

impl Clock {
    fn now_ns(&self) -> u64 {
        u64::try_from(real_ns() - self.zero_ns).unwrap_or(0)
    }
}

fn real_ns() -> i128 {
    libc::real_time().as_nanos() as i128
}

impl Outside {
    /// Waits in real time until the next timer is due or another thread wakes a task, and advances simulated time
    /// accordingly. Returns false at once if the simulation is not keeping pace with real time.
    pub fn wait(&self, timers: &Timers) -> bool {
        let mut state = self.state.lock();
        loop {
            let Some(clock) = &mut state.clock else { return false };
            let (now, next) = (clock.now_ns(), timers.next());
            let is_due = next.is_some_and(|next| next <= now);
            if is_due || !state.wakers.is_empty() {
                break;
            }
            // The wait itself must read real clocks.
            libc::set_clocks(None);
            match next {
                Some(next) => drop(self.has_news.wait_for(&mut state, Duration::from_nanos(next - now))),
                None => self.has_news.wait(&mut state),
            }
            timers.show_time();
        }
        let wakers = std::mem::take(&mut state.wakers);
        let clock = state.clock.as_mut().expect("only this thread removes it");
        let now = clock.now_ns();
        let reached = timers.next().map_or(now, |next| next.min(now));
        let late = Duration::from_nanos(now - reached).saturating_sub(CATCH_UP_MAX);
        clock.zero_ns += late.as_nanos() as i128;
        clock.lost += late;
        drop(state);
        timers.advance_to(reached);
        wakers.into_iter().for_each(Waker::wake);
        true
    }

    /// Forgets all wakers, because they keep their tasks in memory.
    pub fn clear(&self) {
        let wakers = std::mem::take(&mut self.state.lock().wakers);
        drop(wakers);
    }
}

/// A guard that makes the simulation keep pace with real time for as long as it lives.
pub struct Pace {
    outside: Arc<Outside>,
}

impl Pace {
    /// Makes the simulation keep pace with real time. This must be called from a task of the simulation.
    pub fn keep() -> Pace {
        let outside = Process::current().world().outside.clone();
        let zero_ns = real_ns() - SimTime::current().now().as_nanos() as i128;
        outside.state.lock().clock = Some(Clock { zero_ns, lost: Duration::ZERO });
        Pace { outside }
    }

    /// Returns the time by which the simulation has permanently fallen behind real time, because this machine was too
    /// slow.
    pub fn lost(&self) -> Duration {
        self.outside.state.lock().clock.map_or(Duration::ZERO, |clock| clock.lost)
    }
}

impl Drop for Pace {
    fn drop(&mut self) {
        self.outside.state.lock().clock = None;
    }
}

/// A waker for use by other threads. It queues the task's real waker, which the simulation's thread then wakes.
struct Messenger {
    outside: Arc<Outside>,
    task: Waker,
}

impl Wake for Messenger {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.outside.state.lock().wakers.push(self.task.clone());
        self.outside.has_news.notify_one();
    }
}

/// Awaits a future that other threads may wake. The simulation must keep pace with real time until the future is done.
pub async fn from_outside<T>(future: impl Future<Output = T>) -> T {
    let (outside, mut future) = (Process::current().world().outside.clone(), pin!(future));
    let mut messenger: Option<(Waker, Waker)> = None;
    poll_fn(|cx| {
        // The same waker is reused, because timers tell tasks apart by their wakers.
        let (_, waker) = match messenger.take().filter(|(task, _)| task.will_wake(cx.waker())) {
            Some(known) => messenger.insert(known),
            None => {
                let task = cx.waker().clone();
                let waker = Waker::from(Arc::new(Messenger { outside: outside.clone(), task: task.clone() }));
                messenger.insert((task, waker))
            }
        };
        future.as_mut().poll(&mut Context::from_waker(waker))
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::{thread, time::Instant};

    use futures::channel::oneshot;

    use super::*;
    use crate::executor::{Executor, sleep};

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn simulated_time_keeps_pace_only_as_long_as_it_is_asked_to() {
        let started = Instant::now();
        Executor::new(1).block_on(async {
            sleep(1_000_000 * MS).await;
            let pace = Pace::keep();
            sleep(60 * MS).await;
            drop(pace);
            sleep(1_000_000 * MS).await;
        });
        let took = started.elapsed();
        assert!(took >= 60 * MS && took < 10_000 * MS, "{took:?}");
    }

    #[test]
    fn another_thread_wakes_a_task_that_waits_for_nothing_else() {
        Executor::new(1).block_on(async {
            let _pace = Pace::keep();
            let (sender, receiver) = oneshot::channel();
            let thread = thread::spawn(move || {
                thread::sleep(20 * MS);
                sender.send(7).expect("the task waits");
            });
            let started = SimTime::current().now();
            assert_eq!(from_outside(receiver).await, Ok(7));
            let took = SimTime::current().now() - started;
            assert!(took >= 10 * MS && took < 10_000 * MS, "{took:?}");
            thread.join().expect("it has ended");
        });
    }

    #[test]
    fn time_that_a_slow_machine_has_lost_stays_lost() {
        Executor::new(1).block_on(async {
            let (pace, time) = (Pace::keep(), SimTime::current());
            let started = time.now();
            // This task takes a long time in real time, and none in simulated time.
            let begun = libc::real_time();
            while libc::real_time() < begun + 300 * MS {}
            sleep(MS).await;
            assert!(time.now() - started < 10 * MS, "{:?}", time.now() - started);
            assert!(pace.lost() >= 200 * MS, "{:?}", pace.lost());
        });
    }
}
