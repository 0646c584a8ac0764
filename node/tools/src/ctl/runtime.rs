//! Runs a command to its end, and tells it about signals.
use futures::future::LocalBoxFuture;
use tokio::signal::unix::{SignalKind, signal};

use crate::error::{Error, Result};

pub fn block_on(command: impl Future<Output = Result<()>>) -> Result<()> {
    run(Box::pin(command))
}

fn run(command: LocalBoxFuture<'_, Result<()>>) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Error::failed(format!("cannot start the runtime: {error}")))?;
    let result = runtime.block_on(command);
    // Do not wait for the runtime's threads, because one of them may still be blocked in a DNS lookup.
    runtime.shutdown_background();
    result
}

/// From this call on, SIGINT and SIGTERM resolve the returned future instead of ending the process. Its result is the
/// error of an interrupted command.
pub fn interruption() -> impl Future<Output = Error> {
    let listen = |kind| signal(kind).expect("the runtime drives signals");
    let mut interrupt = listen(SignalKind::interrupt());
    let mut terminate = listen(SignalKind::terminate());
    async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
        Error::failed("context canceled")
    }
}
