//! Lets a task with a lot of work yield to others.
use std::{pin::pin, task::Context};

use crate::runtime::tasks;

/// Asks the runtime to poll the calling task again, but only after it has run the other ready tasks and checked for
/// I/O.
///
/// tokio looks for I/O when no task is ready, and otherwise after 61 polls. So a task that only wakes itself keeps
/// requests and heartbeats waiting for up to 61 of its polls.
pub fn after_io(cx: &mut Context<'_>) {
    // The first poll of this future asks the runtime to wake the task later.
    let yielding = pin!(tasks::yield_now()).poll(cx);
    assert!(yielding.is_pending());
}
