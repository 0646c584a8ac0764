//! Checks that a queue or a log invents no message, and that losses, duplicates and order are as it promises.
mod log;
mod promises;
mod queue;
mod sent;
#[cfg(test)]
mod tests;

pub use self::{
    log::{LogOp, Record, check_log},
    promises::{Delivery, MessageOrder, Promises},
    queue::{QueueOp, check_queue},
};
