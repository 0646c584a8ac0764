//! Starts the node's tasks: on tokio, or on the executor that a host has chosen for its thread.
use std::cell::Cell;

use futures::{FutureExt, future::BoxFuture};
use tokio::sync::oneshot::{self, Receiver};
pub use tokio::task::yield_now;

/// Starts a task on an executor.
pub type Start = fn(BoxFuture<'static, ()>);

thread_local! {
    static START: Cell<Option<Start>> = const { Cell::new(None) };
}

/// Makes all nodes on this thread spawn their tasks with `start` instead of tokio from now on.
pub fn start_with(start: Start) {
    START.set(Some(start));
}

pub fn spawn(task: impl Future<Output = ()> + Send + 'static) {
    // Box the task, so that tokio's generic code is compiled once instead of for each task.
    let task = task.boxed();
    match START.get() {
        None => drop(tokio::spawn(task)),
        Some(start) => start(task),
    }
}

/// Starts a task, and returns a receiver for its result. There is no result if the task panics, or if its process ends
/// first.
pub(crate) fn spawn_for<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> Receiver<T> {
    let (sender, result) = oneshot::channel();
    spawn(async move { drop(sender.send(task.await)) });
    result
}

/// Runs long work on a thread of its own. An executor other than tokio runs it as an ordinary task.
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Receiver<T> {
    if START.get().is_some() {
        return spawn_for(async move { work() });
    }
    let (sender, result) = oneshot::channel();
    let work: Box<dyn FnOnce() + Send> = Box::new(move || drop(sender.send(work())));
    drop(tokio::task::spawn_blocking(work));
    result
}
