//! The sequential models: registers, a key-value store, locks, sets, and etcd.
//!
//! In all models except etcd's, each key is a separate partition, so a model state describes a single key.
pub mod etcd;
mod impossible;
mod kv;
mod lock;
mod register;
pub mod set;

#[cfg(test)]
pub use self::register::RegisterState;
pub use self::{
    kv::{Kv, KvAction, KvAsRead, KvOp},
    lock::{LockOp, Locks},
    register::{RegisterAction, RegisterOp, Registers, Value},
};

/// The answer that the client got, or `None` if it got none. Without an answer there is nothing to check, and only the
/// operation's effect matters.
pub type Answer<T> = Option<T>;

/// Returns true if the client got the right answer, or no answer at all.
fn is_right<T: PartialEq>(answer: Option<&T>, right: &T) -> bool {
    answer.is_none_or(|answer| answer == right)
}

fn show_answer<T>(answer: &Answer<T>, show: impl Fn(&T) -> String) -> String {
    answer.as_ref().map_or_else(|| "unknown".to_owned(), show)
}

fn swapped_text(swapped: &bool) -> String {
    if *swapped { "swapped" } else { "not swapped" }.to_owned()
}
