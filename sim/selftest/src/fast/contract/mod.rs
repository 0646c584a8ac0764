//! Checks each step of a replica against its contract with its driver (`node/core/src/replica/io.rs`).
//!
//! The checkers see only the events that a replica reports. This module sees its inputs and outputs. It uses
//! `detcd-core` and the driver's trait `Step`.
//! - `requests.rs`: each request is answered once, in time, and truthfully.
//! - `storage.rs`: batches, snapshots and messages fit the events and the disk.
//! - This file: a replica does nothing before its first input, sends only in its own name, ignores removed members, and
//!   never halts or stops with open requests.
mod requests;
mod storage;
#[cfg(test)]
mod tests;

use detcd_core::{
    replica::{Config, Input, Output, Recovered},
    types::MemberId,
};
use detcd_node::driver::Step;

pub use self::requests::Ledger;
use self::{requests::Requests, storage::Storage};

/// The result of a contract check. The error completes a sentence that begins with the member's name.
pub type Kept = Result<(), String>;

fn require(holds: bool, breach: impl FnOnce() -> String) -> Kept {
    if holds { Ok(()) } else { Err(breach()) }
}

/// Checks that the replica of one process keeps its contract with the driver.
pub struct Contract {
    member: MemberId,
    has_had_input: bool,
    requests: Requests,
    storage: Storage,
}

impl Contract {
    pub fn new(config: &Config, recovered: &Recovered) -> Contract {
        Contract {
            member: config.id,
            has_had_input: false,
            requests: Requests::new(config),
            storage: Storage::new(recovered),
        }
    }

    /// Passes `input` to the replica, and checks the outputs that the replica adds to `out`. `out` must be empty at
    /// first.
    pub fn step(
        &mut self,
        replica: &mut dyn Step,
        input: Input,
        out: &mut Vec<Output>,
        durable: &Recovered,
        ledger: &mut Ledger,
    ) -> Kept {
        let ends_iteration = matches!(input, Input::InboxEmpty);
        self.has_had_input |= !ends_iteration;
        self.requests.input(&input, ledger);
        self.storage.input(&input);
        step_and_ignore_removed(replica, input, out)?;
        for output in out {
            self.output(output)?;
            self.storage.output(output, durable)?;
            self.requests.output(output, replica.state_machine().applied(), ledger)?;
        }
        if ends_iteration {
            self.requests.none_is_late()?;
            self.storage.ends_as_written(durable)?;
            self.storage.allows_checkpoint(replica.state_machine())?;
        }
        Ok(())
    }

    fn output(&self, output: &Output) -> Kept {
        match output {
            Output::Removed | Output::Stopped | Output::Halt(_) => self.requests.none_is_open(),
            Output::Note(_) | Output::Apply(_) | Output::Compacted { .. } => Ok(()),
            _ if !self.has_had_input => Err(format!("acts before its first input ({output:?})")),
            Output::Send(message) | Output::SendSnapshot { message, .. } => {
                require(message.from() == self.member, || {
                    format!("sends {} in the name of {}", message.kind(), message.from())
                })
            }
            _ => Ok(()),
        }
    }
}

fn step_and_ignore_removed(replica: &mut dyn Step, input: Input, out: &mut Vec<Output>) -> Kept {
    let is_removed = |member| replica.state_machine().membership.is_removed(member);
    let is_ignored = match &input {
        Input::Message(message) if is_removed(message.from()) => {
            let before = replica.status();
            replica.step(input, out);
            out.is_empty() && replica.status() == before
        }
        Input::Snapshot { message, .. } if is_removed(message.from()) => {
            replica.step(input, out);
            matches!(out.last(), Some(Output::DropSnapshot { .. }))
        }
        _ => {
            replica.step(input, out);
            return Ok(());
        }
    };
    require(is_ignored, || "listens to a member that it knows to be removed".into())
}
