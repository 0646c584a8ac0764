//! What happens in a run, in words: requests and answers in `calls.rs`, events in `events.rs`.
//!
//! May use `history` and `model`.
mod calls;
mod events;
pub mod names;

pub use self::{
    calls::{answer, body, difference, identity, key, keys, request, result, token, value, watched},
    events::{Subject, entries, event, id_of_fault, nodes_of_fault, queue, targets_of_fault, trace},
};
