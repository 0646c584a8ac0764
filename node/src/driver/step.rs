//! What the driver needs of a replica.
use detcd_core::{
    replica::{Input, Output, Replica, Status, Work},
    state_machine::StateMachine,
};

/// A [`Replica`], or a wrapper that a test puts around one to inject a bug.
pub trait Step: Send + 'static {
    fn step(&mut self, input: Input, out: &mut Vec<Output>);
    fn state_machine(&self) -> &StateMachine;
    fn status(&self) -> Status;
    /// See [`Replica::unfinished`].
    fn unfinished(&self) -> Option<Work>;
    /// See [`Replica::slow_watches`]. Only metrics read it, so a stand-in without watches may leave it out.
    fn slow_watches(&self) -> usize {
        0
    }
}

impl Step for Replica {
    fn step(&mut self, input: Input, out: &mut Vec<Output>) {
        Replica::step(self, input, out);
    }

    fn state_machine(&self) -> &StateMachine {
        Replica::state_machine(self)
    }

    fn status(&self) -> Status {
        Replica::status(self)
    }

    fn unfinished(&self) -> Option<Work> {
        Replica::unfinished(self)
    }

    fn slow_watches(&self) -> usize {
        Replica::slow_watches(self)
    }
}
