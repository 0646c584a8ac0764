//! Runs a command on the async runtime, and lets it react to SIGINT and SIGTERM.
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

/// Returns a future that resolves on SIGINT or SIGTERM, with the error that an interrupted command reports. From this
/// call on, these signals no longer end the process.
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
