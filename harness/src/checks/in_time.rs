//! This check verifies that a call finishes within its time limit.
use std::{
    fmt::Display,
    future::{Future, pending},
    time::Duration,
};

use tokio::time::timeout;

use crate::{coverage::Kind, world::World};

impl World {
    /// Awaits `call` and returns its result, even if that is an error. If the call takes longer than `limit`, this
    /// method fails the run and never returns.
    ///
    /// Time keeps passing while a program is paused, so do not pause a program that uses this check.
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
