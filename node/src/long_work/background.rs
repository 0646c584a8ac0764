//! Runs long computations on other threads, so that they do not delay the driver.
use tokio::sync::oneshot;

use crate::runtime::{
    host::{Computation, Threads},
    tasks::spawn_blocking,
};

/// Runs `work` on another thread and waits for its result. Use it for work that the node cannot continue without. In
/// the simulator the work takes no simulated time.
pub async fn run<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    spawn_blocking(work).await.expect("the work does not panic, and the runtime is running")
}

/// Runs a long read at low priority. Returns `None` if the runtime shuts down.
pub async fn read<T: Send + 'static>(threads: &dyn Threads, read: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    let (done, result) = oneshot::channel();
    threads.run(Computation::Read, Box::new(move || drop(done.send(read()))));
    result.await.ok()
}

/// Drops a value that takes long to free.
pub fn discard<T: Send + 'static>(value: T) {
    drop(spawn_blocking(move || drop(value)));
}
