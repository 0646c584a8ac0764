//! Limits how many other threads work for requests at the same time.
use std::{pin::pin, sync::Arc};

use futures::future::{Either, select};
use tokio::sync::{
    OwnedSemaphorePermit, Semaphore,
    oneshot::{self, Receiver},
};

use super::background;
use crate::runtime::{host::Threads, tasks};

#[derive(Clone)]
pub struct Budget(Arc<Semaphore>);

impl Budget {
    pub fn new(at_once: usize) -> Budget {
        Budget(Arc::new(Semaphore::new(at_once)))
    }

    /// Waits for a permit. Permits are granted in the order of the calls.
    pub async fn begin(&self) -> Permit {
        Permit(self.0.clone().acquire_owned().await.expect("the semaphore is never closed"))
    }

    /// Starts work with the usual priority once it has a permit, unless the receiver is dropped before that.
    ///
    /// The caller holds no permit. Otherwise a stream whose client reads nothing, and which therefore is not polled, could keep one for ever.
    pub fn spawn<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Receiver<T> {
        if let Ok(permit) = self.0.clone().try_acquire_owned() {
            return tasks::spawn_blocking(move || (work(), permit).0);
        }
        let limit = self.clone();
        let (mut done, result) = oneshot::channel();
        tasks::spawn(async move {
            let permit = match select(pin!(done.closed()), pin!(limit.begin())).await {
                Either::Left(_) => return background::discard(work),
                Either::Right((permit, _)) => permit,
            };
            drop(tasks::spawn_blocking(move || drop((done.send(work()), permit))));
        });
        result
    }

    /// The same, and waits for the result.
    pub async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        self.spawn(work).await.expect("the work does not panic, and the runtime is running")
    }
}

/// The right to use one thread.
pub struct Permit(OwnedSemaphorePermit);

impl Permit {
    /// Runs a long read on another thread. The permit is released when the read has ended, even if the caller is gone by
    /// then. Returns `None` if the runtime shuts down.
    pub async fn run<T: Send + 'static>(
        self,
        threads: &dyn Threads,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let read = move || {
            let result = read();
            drop(self.0);
            result
        };
        background::read(threads, read).await
    }
}

#[cfg(test)]
mod tests {
    use std::{
        sync::mpsc,
        task::{Context, Poll, Waker},
    };

    use super::*;
    use crate::shared::testing::Blocking;

    #[tokio::test]
    async fn work_that_is_not_awaited_keeps_no_permit_and_work_that_is_dropped_is_not_done() {
        let limit = Budget::new(1);
        let permit = limit.begin().await;
        let (note, done) = mpsc::channel();
        let [_kept, dropped, last] = [1, 2, 3].map(|number| {
            let note = note.clone();
            limit.spawn(move || note.send(number).unwrap())
        });
        tasks::yield_now().await;
        assert!(done.try_recv().is_err());
        drop((dropped, permit));
        last.await.unwrap();
        assert!(done.try_iter().eq([1, 3]));
    }

    #[tokio::test]
    async fn a_read_keeps_its_permit_until_it_has_ended() {
        let reads = Budget::new(1);
        let (done, wait) = mpsc::channel();
        let mut cx = Context::from_waker(Waker::noop());
        {
            let first = pin!(reads.begin().await.run(&Blocking, move || wait.recv()));
            assert!(first.poll(&mut cx).is_pending());
        }
        // The caller is gone, but the read still runs.
        let mut second = pin!(reads.begin());
        assert!(second.as_mut().poll(&mut cx).is_pending());
        done.send(()).unwrap();
        assert_eq!(second.await.run(&Blocking, || 7).await, Some(7));
        assert!(matches!(pin!(reads.begin()).poll(&mut cx), Poll::Ready(_)));
    }
}
