//! Accepts connections.
use std::time::Duration;

use crate::runtime::{
    host::{Clock, Io, Listener, Origin},
    tasks,
};

/// The pause after `accept` fails, for example because too many files are open.
const PAUSE: Duration = Duration::from_millis(100);

/// Accepts connections and passes each to `serve`, for as long as the node runs. `from` describes the remote side for
/// log lines, for example "a client".
pub async fn accept(listener: &mut dyn Listener, clock: &dyn Clock, from: &str, mut serve: impl FnMut(Io, Origin)) {
    loop {
        match listener.accept_with_origin().await {
            Ok((io, origin)) => {
                serve(io, origin);
                // Let all other ready tasks run before accepting the next connection. Otherwise a thousand new clients
                // would make all others wait.
                tasks::yield_now().await;
            }
            Err(error) => {
                tracing::warn!(target: "node", %error, "cannot accept the connection of {from}; trying again");
                clock.sleep(PAUSE).await;
            }
        }
    }
}
