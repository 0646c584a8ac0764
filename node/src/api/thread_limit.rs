//! Limits how many other threads work for requests at the same time.
use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::{background, host::Threads};

#[derive(Clone)]
pub struct ThreadLimit(Arc<Semaphore>);

impl ThreadLimit {
    pub fn new(at_once: usize) -> ThreadLimit {
        ThreadLimit(Arc::new(Semaphore::new(at_once)))
    }

    /// Waits for a permit. Permits are granted in the order of the calls.
    pub async fn begin(&self) -> Permit {
        Permit(self.0.clone().acquire_owned().await.expect("the semaphore is never closed"))
    }
}

/// The right to use one thread.
pub struct Permit(OwnedSemaphorePermit);

impl Permit {
    /// The same as [`Permit::run`] with the usual priority, for work that a write may wait for.
    pub async fn run_soon<T: Send + 'static>(self, work: impl FnOnce() -> T + Send + 'static) -> T {
        background::run(move || (work(), self).0).await
    }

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
        pin::pin,
        sync::mpsc,
        task::{Context, Poll, Waker},
    };

    use super::*;
    use crate::testing::Blocking;

    #[tokio::test]
    async fn a_read_keeps_its_permit_until_it_has_ended() {
        let reads = ThreadLimit::new(1);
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
