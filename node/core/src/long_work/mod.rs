//! Prevents a long-running command from stalling other requests. `docs/internals/large-requests.md` says what clients
//! see of this.
//!
//! | file | job |
//! |---|---|
//! | `estimate.rs` | the work of a command, by which the gate, the leader and each member decide whether it is long |
//! | `leader_queue.rs` | the leader appends one long write at a time |
//! | `command.rs` | another thread applies a long command to a clone of the state machine |
//! | `preview/` | while a long command is being applied, answers the calls that need none of its keys |
//! | `frontier.rs` | the index and revision that these answers have reached |
//!
//! Invariant: nothing here changes what a command does. Every member applies it with `StateMachine::apply`.
//!
//! This folder may use `consensus`, `watch`, `state_machine` and the layers below. `replica/long_commands.rs` calls it.
mod command;
mod estimate;
mod frontier;
mod leader_queue;
mod preview;

pub use self::{
    command::{AppliedLongCommand, LongCommand, PreviewedLongCommand},
    preview::Preview,
};
pub(crate) use self::{
    command::{CommittedCommand, Content},
    frontier::Frontier,
    leader_queue::LeaderQueue,
};
