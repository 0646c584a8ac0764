//! What happens in a run, in words: requests and answers in `calls.rs`, events in `events.rs`.
//!
//! This module may use `history` and `model`.
mod calls;
mod events;
pub mod names;

pub use self::{
    calls::{answer, body, difference, identity, key, keys, request, result, token, value, watched},
    events::{Subject, entries, event, id_of_fault, nodes_of_fault, queue, targets_of_fault, trace},
};
