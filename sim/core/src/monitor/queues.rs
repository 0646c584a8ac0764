//! Measures the queues of a replica, using only its inputs and outputs.
use std::collections::{BTreeMap, BTreeSet};

use detcd_core::{
    replica::{Input, Output},
    types::{StreamId, Ticket},
    watch::{Payload, Request},
};
use detcd_history::Queue;

#[derive(Default)]
pub struct Queues {
    writes: BTreeSet<Ticket>,
    reads: BTreeSet<Ticket>,
    /// The bytes of events that each watch stream has not reported as delivered.
    streams: BTreeMap<StreamId, usize>,
    /// The request that arrived in the current step.
    new: Option<(Queue, Ticket)>,
    /// The greatest length that each queue had when something was added to it.
    most: BTreeMap<Queue, usize>,
}

impl Queues {
    pub fn input(&mut self, input: &Input) {
        match input {
            Input::Propose(proposal) => self.new = Some((Queue::Writes, proposal.ticket)),
            Input::Read { ticket } => self.new = Some((Queue::Reads, *ticket)),
            Input::Watch { stream, request: Request::Delivered(bytes) } => {
                self.streams.entry(*stream).and_modify(|waiting| *waiting = waiting.saturating_sub(*bytes));
            }
            Input::Watch { stream, request: Request::Close } => drop(self.streams.remove(stream)),
            _ => {}
        }
    }

    /// Handles the outputs of a step. Returns `(queue, length)` for each queue that has reached a new maximum length.
    /// The length is measured just before the queue accepts an item.
    pub fn outputs(&mut self, outputs: &[Output]) -> Vec<(Queue, usize)> {
        let mut taken = Vec::new();
        for output in outputs {
            match output {
                Output::Respond { ticket, .. } | Output::ReadReady { ticket, .. } => {
                    self.new.take_if(|(_, new)| new == ticket);
                    self.writes.remove(ticket);
                    self.reads.remove(ticket);
                }
                Output::Notify(update) if let Payload::Events(events) = &update.payload => {
                    let waiting = self.streams.entry(update.stream).or_default();
                    taken.extend((events.bytes() > 0).then_some((Queue::WatchBytes, *waiting)));
                    *waiting += events.bytes();
                }
                _ => {}
            }
        }
        if let Some((queue, ticket)) = self.new.take() {
            let waiting = if queue == Queue::Writes { &mut self.writes } else { &mut self.reads };
            taken.push((queue, waiting.len()));
            waiting.insert(ticket);
        }
        taken.retain(|(queue, waiting)| {
            let most = self.most.entry(*queue).or_default();
            *waiting > std::mem::replace(most, (*most).max(*waiting))
        });
        taken
    }
}
