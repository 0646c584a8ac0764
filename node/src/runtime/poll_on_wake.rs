//! Saves a busy task from polling a future that rarely makes progress.
use std::{
    future::poll_fn,
    pin::pin,
    sync::{
        Arc,
        atomic::{
            AtomicBool,
            Ordering::{AcqRel, Release},
        },
    },
    task::{Context, Poll, Wake, Waker},
};

use futures::task::AtomicWaker;

struct Signal {
    is_woken: AtomicBool,
    task: AtomicWaker,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Release);
        self.task.wake();
    }
}

/// Awaits the future, but polls it only after its own waker was woken.
pub async fn poll_on_wake<F: Future>(future: F) -> F::Output {
    let mut future = pin!(future);
    let signal = Arc::new(Signal { is_woken: AtomicBool::new(true), task: AtomicWaker::new() });
    let waker = Waker::from(signal.clone());
    poll_fn(|cx| {
        signal.task.register(cx.waker());
        if !signal.is_woken.swap(false, AcqRel) {
            return Poll::Pending;
        }
        future.as_mut().poll(&mut Context::from_waker(&waker))
    })
    .await
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[test]
    fn a_future_is_polled_at_first_and_after_it_was_woken() {
        let (sender, receiver) = oneshot::channel();
        let mut receiver = pin!(receiver);
        let mut polls = 0;
        let mut future = pin!(poll_on_wake(poll_fn(|cx| {
            polls += 1;
            receiver.as_mut().poll(cx).map(|_| polls)
        })));
        let mut cx = Context::from_waker(Waker::noop());
        assert!((0..5).all(|_| future.as_mut().poll(&mut cx).is_pending()));
        sender.send(()).unwrap();
        assert_eq!(future.poll(&mut cx), Poll::Ready(2));
    }
}
