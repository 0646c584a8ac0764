//! Waits for a time or an event without leaving a trace in the run.
//!
//! A task that only sleeps already changes a run, because it takes a turn, a random number and a place among the
//! timers. A *dormant* callback takes none of these. So runs that differ in their dormant callbacks are exactly the
//! same until one of these does something.
use std::{
    cell::RefCell,
    collections::BTreeMap,
    pin::Pin,
    sync::{Arc, Weak},
    task::{Context, Poll, Wake, Waker},
    time::Duration,
};

use futures::{FutureExt, channel::oneshot};

use super::Process;

/// The time at which a callback runs at the latest, in nanoseconds, and its number.
type Key = (u64, u64);

#[derive(Default)]
struct Callbacks {
    waiting: BTreeMap<Key, Callback>,
    count: u64,
}

struct Callback {
    process: Process,
    call: Box<dyn FnOnce()>,
}

thread_local! {
    static CALLBACKS: RefCell<Callbacks> = RefCell::default();
}

/// Calls `call` when nothing else can happen before `time`, or as soon as the returned waker is woken. Callbacks of the
/// same time run in the order in which they were added.
pub fn call_by(time: Duration, call: impl FnOnce() + 'static) -> Waker {
    CALLBACKS.with_borrow_mut(|callbacks| {
        callbacks.count += 1;
        let key = (time.as_nanos().try_into().unwrap_or(u64::MAX), callbacks.count);
        callbacks.waiting.insert(key, Callback { process: Process::current(), call: Box::new(call) });
        Arc::new(Alarm(key)).into()
    })
}

struct Alarm(Key);

impl Wake for Alarm {
    fn wake(self: Arc<Self>) {
        // The waker may be woken while the thread ends.
        if let Ok(Some(callback)) = CALLBACKS.try_with(|callbacks| callbacks.borrow_mut().waiting.remove(&self.0)) {
            callback.run();
        }
    }
}

impl Callback {
    fn run(self) {
        let _entered = self.process.enter();
        (self.call)();
    }
}

/// Runs the first callback that is due no later than the next timer. Returns whether there was one.
pub(super) fn run_next(next_timer_ns: impl FnOnce() -> Option<u64>) -> bool {
    let due = CALLBACKS.with_borrow_mut(|callbacks| {
        let first = callbacks.waiting.first_entry()?;
        next_timer_ns().is_none_or(|next_ns| first.key().0 <= next_ns).then(|| first.remove())
    });
    due.map(Callback::run).is_some()
}

pub(super) fn clear() {
    drop(CALLBACKS.take());
}

/// Makes a channel for one value. Unlike with other channels, the receiver may still refuse the value when it is woken.
pub fn channel<T>() -> (Sender<T>, Receiver<T>) {
    let (sender, receiver) = oneshot::channel();
    let token = Arc::new(());
    (Sender { sender, receiver: Arc::downgrade(&token) }, Receiver { receiver, _token: token })
}

pub struct Sender<T> {
    sender: oneshot::Sender<T>,
    receiver: Weak<()>,
}

pub struct Receiver<T> {
    receiver: oneshot::Receiver<T>,
    _token: Arc<()>,
}

impl<T> Sender<T> {
    /// # Errors
    /// Fails if the receiver is gone, or if the dormant callback that this has woken has dropped it.
    pub fn send(self, value: T) -> Result<(), oneshot::Canceled> {
        let is_taken = self.sender.send(value).is_ok() && self.receiver.strong_count() > 0;
        if is_taken { Ok(()) } else { Err(oneshot::Canceled) }
    }

    pub fn is_canceled(&self) -> bool {
        self.sender.is_canceled()
    }
}

impl<T> Future for Receiver<T> {
    type Output = Result<T, oneshot::Canceled>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.receiver.poll_unpin(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, rc::Rc};

    use super::*;
    use crate::executor::{Executor, SimTime, random, sleep};

    /// Returns the time and the random state at the end of a run, and the time at which the callback has run.
    fn run(callback_ms: Option<u64>) -> ((Duration, u64), Option<u128>) {
        Executor::new(1).block_on(async {
            let called = Rc::new(Cell::new(None));
            if let Some(ms) = callback_ms {
                let called = called.clone();
                call_by(Duration::from_millis(ms), move || called.set(Some(SimTime::current().now().as_millis())));
            }
            for _ in 0..3 {
                sleep(Duration::from_millis(10)).await;
            }
            ((SimTime::current().now(), random()), called.get())
        })
    }

    #[test]
    fn a_callback_runs_after_the_last_event_before_its_time_and_leaves_no_trace() {
        assert_eq!(run(Some(15)), (run(None).0, Some(10)));
        assert_eq!(run(Some(45)), (run(None).0, None));
    }

    #[test]
    fn a_callback_can_refuse_the_value_that_wakes_it() {
        Executor::new(1).block_on(async {
            for refuses in [true, false] {
                let (sender, receiver) = channel();
                let receiver = Rc::new(RefCell::new(Some(receiver)));
                let own = receiver.clone();
                let waker = call_by(Duration::MAX, move || drop(own.borrow_mut().take_if(|_| refuses)));
                let polled = receiver.borrow_mut().as_mut().unwrap().poll_unpin(&mut Context::from_waker(&waker));
                assert!(polled.is_pending());
                assert_eq!(sender.send(1).is_err(), refuses);
            }
        });
    }
}
