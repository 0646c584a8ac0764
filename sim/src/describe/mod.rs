//! What happens in a run, in words: requests and answers in `calls.rs`, events in `events.rs`.
mod calls;
mod events;

pub use self::{
    calls::{answer, body, difference, keys, request, result, watched},
    events::{Subject, entries, event, id_of_fault, nodes_of_fault, trace},
};
