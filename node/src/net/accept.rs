//! Accepts connections.
use std::time::Duration;

use crate::runtime::{
    host::{Clock, Io, Listener, Origin},
    tasks,
};

/// Time after a failure, such as too many open files.
const PAUSE: Duration = Duration::from_millis(100);

/// Accepts connections for as long as the node runs. `from`: whose they are, for the log.
pub async fn accept(listener: &mut dyn Listener, clock: &dyn Clock, from: &str, mut serve: impl FnMut(Io, Origin)) {
    loop {
        match listener.accept_with_origin().await {
            Ok((io, origin)) => {
                serve(io, origin);
                // Everything that is ready goes on before the next connection begins. Otherwise a thousand new clients would make all
                // others wait.
                tasks::yield_now().await;
            }
            Err(error) => {
                tracing::warn!(target: "node", %error, "cannot accept the connection of {from}; trying again");
                clock.sleep(PAUSE).await;
            }
        }
    }
}
