//! Describes a run in words. `calls.rs` describes requests and answers, and `events.rs` describes events.
//!
//! This module may use `model`.
mod calls;
mod events;
pub mod names;

pub use self::{
    calls::{answer, body, difference, identity, key, keys, request, result, token, value, watched},
    events::{
        Subject, awaited, entries, event, id_of_fault, nodes_of_fault, operator_request, queue, targets_of_fault,
        trace, vote,
    },
};
