//! Spawns hyper's tasks.
use std::{
    future::Future,
    task::{Context, Waker},
};

use futures::FutureExt;

use super::tasks;

/// hyper's executor. It polls each future once before spawning it, because a future that completes immediately needs no
/// task.
#[derive(Clone, Copy)]
pub struct Spawner;

impl<F> hyper::rt::Executor<F> for Spawner
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    fn execute(&self, future: F) {
        let mut future = Box::pin(future);
        // A no-op waker is enough for this first poll, because the spawned task polls the future again with a real one.
        if future.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending() {
            tasks::spawn(future.map(drop));
        }
    }
}
