//! Ends the process at once, on a failure that cannot be returned to the caller.
use std::sync::OnceLock;

use crate::error::Failure;

static HANDLER: OnceLock<fn(Failure) -> !> = OnceLock::new();

/// Chooses how all nodes in this program end their process. Only the first call has an effect. Without one, they panic.
pub fn abort_with(handler: fn(Failure) -> !) {
    HANDLER.get_or_init(|| handler);
}

/// Ends the process as a crash would. It writes nothing more, and answers no request.
pub(crate) fn abort(failure: Failure) -> ! {
    match HANDLER.get() {
        Some(handler) => handler(failure),
        None => panic!("{failure}"),
    }
}
