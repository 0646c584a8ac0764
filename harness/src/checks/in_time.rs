//! Every call ends within its time.
use std::{
    fmt::Display,
    future::{Future, pending},
    time::Duration,
};

use tokio::time::timeout;

use crate::{tally::Kind, world::World};

impl World {
    /// Awaits `call` and returns its result, even an error. After `limit` it fails the run, and never returns.
    ///
    /// Time goes on while a program is paused. So do not pause one that makes such a call.
    #[track_caller]
    pub fn in_time<T>(
        &self,
        what: impl Display,
        limit: Duration,
        call: impl Future<Output = T>,
    ) -> impl Future<Output = T> {
        let check = self.check(Kind::InTime, what);
        async move {
            let Ok(result) = timeout(limit, call).await else {
                self.fail(format_args!("{} has not ended after {limit:?}", check.name));
                return pending().await;
            };
            check.mark_run();
            result
        }
    }
}
