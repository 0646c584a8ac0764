//! Injected bugs that alter a replica's outputs to its driver.
use detcd_core::{
    error::RequestError,
    event::{MessageKind, NodeEvent},
    format::wal::HardState,
    replica::{Input, Output, Persist},
    types::{Index, Revision},
    watch::{Events, Payload, Request, WatchUpdate},
};
use detcd_node::driver::Step;

use super::{InjectedBug as Bug, inputs::altered, replica::Broken};

impl<R: Step> Broken<R> {
    /// Applies the bug to an output of the replica, and adds the result to `out` for the driver.
    pub fn alter_output(&mut self, output: Output, out: &mut Vec<Output>) {
        match output {
            Output::Persist(persist) => self.alter_persist(persist, out),
            Output::Preview(_) if self.bug == Bug::IgnoredPreview => {}
            Output::Notify(update) => self.alter_update(update, out),
            Output::Respond { .. } | Output::ReadReady { .. } => self.alter_answer(output, out),
            Output::Send(message) => {
                let (kind, is_proposal) = (message.kind(), message.kind() == MessageKind::Propose);
                let (index, last) = (message.index().0, self.replica.status().committed.0);
                let bug = self.bug;
                let message = match bug {
                    Bug::LostProposal if is_proposal && self.is_one_in(50) => return,
                    Bug::LostHeartbeats if kind == MessageKind::Heartbeat && message.to().0.is_multiple_of(2) => return,
                    Bug::LostCommitNotice
                        if kind == MessageKind::Append && message.data_bytes() == 0 && self.is_one_in(20) =>
                    {
                        return;
                    }
                    Bug::EarlyCommit if kind == MessageKind::Append => altered(&message, |message| {
                        message.commit = Some(index + message.entries.len() as u64);
                    }),
                    Bug::OverstatedAppend
                        if kind == MessageKind::AppendResponse && !message.rejects() && index > last =>
                    {
                        altered(&message, |message| message.index = Some(index + 1))
                    }
                    _ => message,
                };
                out.push(Output::Send(message));
            }
            output => out.push(output),
        }
    }

    fn alter_persist(&mut self, mut persist: Persist, out: &mut Vec<Output>) {
        let is_early = match self.bug {
            Bug::EarlyDurable => true,
            Bug::EarlySnapshot => persist.snapshot.is_some(),
            Bug::EarlyVote => persist.entries.is_empty(),
            _ => false,
        };
        if is_early {
            let (id, sync) = (persist.id, persist.sync);
            // The disk still gets the write, but the replica does not wait for it.
            out.push(Output::Persist(Persist { sync: false, ..persist }));
            if sync {
                self.replica.step(Input::Persisted(id), out);
                out.push(Output::Note(NodeEvent::Persisted { persist: id }));
            }
            return;
        }
        match (self.bug, &mut persist.hard_state) {
            (Bug::ForgottenVote, Some(state)) => state.vote = None,
            (Bug::ForgottenTerm, state @ Some(HardState { vote: None, .. })) => *state = None,
            (Bug::ForgottenCommit, Some(state)) if persist.snapshot.is_none() => state.commit = Index(0),
            _ => {}
        }
        if self.bug == Bug::ForgottenEntry && persist.entries.len() > 1 && self.is_one_in(50) {
            persist.entries.pop();
        }
        out.push(Output::Persist(persist));
    }

    fn alter_update(&mut self, update: WatchUpdate, out: &mut Vec<Output>) {
        let Payload::Events(events) = &update.payload else { return out.push(Output::Notify(update)) };
        let bug = self.bug;
        match bug {
            Bug::LostWatchUpdate if self.is_one_in(40) => return,
            Bug::DuplicateWatchUpdate if self.is_one_in(40) => out.push(Output::Notify(update.clone())),
            Bug::ReorderedWatchUpdates if self.overtaken.is_none() && self.is_one_in(20) => {
                self.overtaken = Some(update);
                return;
            }
            Bug::UnboundedWatch => {
                let delivered = Input::Watch { stream: update.stream, request: Request::Delivered(events.bytes()) };
                self.later.push(delivered);
            }
            Bug::SplitRevision if events.len() > 1 => {
                let (first, rest) = events.split_at(1);
                for events in [first, rest] {
                    let payload = Payload::Events(Events::new(events.to_vec()));
                    out.push(Output::Notify(WatchUpdate { payload, ..update }));
                }
                return;
            }
            _ => {}
        }
        out.push(Output::Notify(update));
        out.extend(self.overtaken.take().map(Output::Notify));
    }

    fn alter_answer(&mut self, mut output: Output, out: &mut Vec<Output>) {
        match (self.bug, &mut output) {
            (Bug::MissedWakeup, _) if self.is_one_in(10) => return self.held.push(output),
            (Bug::LostAnswer, _) if self.is_one_in(100) => return,
            (Bug::DuplicateAnswer, _) if self.is_one_in(50) => out.push(output.clone()),
            (Bug::LostReadError, Output::ReadReady { result: Err(_), .. }) => return,
            (Bug::LostConfChangeError, Output::Respond { answer, .. }) if answer.result.is_ok() => {}
            (_, Output::Respond { ticket, .. }) if self.marked.contains(ticket) => return,
            (Bug::FalsePromise, Output::Respond { answer, .. })
                if answer.result.as_ref().is_err_and(|error| !error.is_definite()) =>
            {
                answer.result = Err(RequestError::NoLeader);
            }
            (Bug::WrongRevision, Output::Respond { answer, .. }) if self.is_one_in(20) => {
                answer.revision = Revision(answer.revision.0 - 1);
            }
            (Bug::SwappedAnswers, Output::Respond { ticket, .. }) => {
                if let Some(Output::Respond { ticket: other, .. }) = self.held.first_mut() {
                    std::mem::swap(ticket, other);
                    out.append(&mut self.held);
                } else if self.is_one_in(50) {
                    return self.held.push(output);
                }
            }
            _ => {}
        }
        out.push(output);
    }
}
