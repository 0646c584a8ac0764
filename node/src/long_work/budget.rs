//! A budget is a fixed number of units of something that requests share, such as threads or bytes of memory.
use std::{pin::pin, sync::Arc};

use futures::future::{Either, select};
use tokio::sync::{
    OwnedSemaphorePermit, Semaphore,
    oneshot::{self, Receiver},
};

use super::background;
use crate::runtime::{host::Threads, tasks};

/// A budget, whose units all clones share. A request for more than the total gets all units, so that it runs alone.
#[derive(Clone)]
pub struct Budget {
    free: Arc<Semaphore>,
    total: u32,
}

impl Budget {
    pub fn new(total: usize) -> Budget {
        let total = u32::try_from(total).unwrap_or(u32::MAX);
        Budget { free: Arc::new(Semaphore::new(total as usize)), total }
    }

    /// Acquires this many units, waiting if necessary. Callers are served first come, first served.
    pub async fn acquire(&self, units: usize) -> Permit {
        let permit = self.free.clone().acquire_many_owned(self.capped(units)).await;
        Permit(permit.expect("the semaphore is never closed"))
    }

    /// Takes this many units, or returns `None` if the caller would have to wait.
    pub fn try_acquire(&self, units: usize) -> Option<Permit> {
        self.free.clone().try_acquire_many_owned(self.capped(units)).ok().map(Permit)
    }

    #[cfg(test)]
    pub fn available(&self) -> usize {
        self.free.available_permits()
    }

    fn capped(&self, units: usize) -> u32 {
        units.min(self.total as usize) as u32
    }

    /// Starts work on a thread of normal priority as soon as one unit is free, unless the receiver is dropped before
    /// that.
    ///
    /// The permit is held by the spawned task and not by the caller. A caller that is a stream is not polled while its
    /// client reads nothing, so it could keep the permit for ever.
    pub fn spawn<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Receiver<T> {
        if let Some(permit) = self.try_acquire(1) {
            return tasks::spawn_blocking(move || (work(), permit).0);
        }
        let budget = self.clone();
        let (mut done, result) = oneshot::channel();
        tasks::spawn(async move {
            let permit = match select(pin!(done.closed()), pin!(budget.acquire(1))).await {
                Either::Left(_) => return background::discard(work),
                Either::Right((permit, _)) => permit,
            };
            drop(tasks::spawn_blocking(move || drop((done.send(work()), permit))));
        });
        result
    }

    /// Like [`Budget::spawn`], but waits for the result.
    pub async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        self.spawn(work).await.expect("the work does not panic, and the runtime is running")
    }
}

/// Units of a budget. They are free again when this is dropped.
#[derive(Debug)]
pub struct Permit(OwnedSemaphorePermit);

impl Permit {
    /// Gives back all but this many units.
    pub fn shrink(&mut self, units: usize) {
        drop(self.0.split(self.0.num_permits().saturating_sub(units)));
    }

    /// Runs a long read on another thread. The permit is released when the read has ended, even if the caller is gone
    /// by then. Returns `None` if the runtime shuts down.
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
        let budget = Budget::new(1);
        let permit = budget.acquire(1).await;
        let (note, done) = mpsc::channel();
        let [_kept, dropped, last] = [1, 2, 3].map(|number| {
            let note = note.clone();
            budget.spawn(move || note.send(number).unwrap())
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
            let first = pin!(reads.acquire(1).await.run(&Blocking, move || wait.recv()));
            assert!(first.poll(&mut cx).is_pending());
        }
        // The caller is gone, but the read still runs.
        let mut second = pin!(reads.acquire(1));
        assert!(second.as_mut().poll(&mut cx).is_pending());
        done.send(()).unwrap();
        assert_eq!(second.await.run(&Blocking, || 7).await, Some(7));
        assert!(matches!(pin!(reads.acquire(1)).poll(&mut cx), Poll::Ready(_)));
    }
}
