//! Every call ends within its time.
use std::{
    fmt::Display,
    future::{Future, pending},
    time::Duration,
};

use tokio::time::timeout;

use crate::world::World;

impl World {
    /// Awaits `call` and returns its result, even an error. After `limit` it fails the run, and never returns.
    ///
    /// Time goes on while a program is paused. So do not pause one that makes such a call.
    pub async fn in_time<T>(&self, what: impl Display, limit: Duration, call: impl Future<Output = T>) -> T {
        match timeout(limit, call).await {
            Ok(result) => result,
            Err(_) => {
                self.fail(format_args!("{what} has not ended after {limit:?}"));
                pending().await
            }
        }
    }
}
