//! Passes inputs to the members and carries out their outputs.
use detcd_core::{
    event::NodeEvent,
    proto::raftpb,
    replica::{Input, LongCommand, Output},
    types::{PersistId, Ticket},
};
use prost::Message as _;

use crate::{
    bugs::Bug,
    checkers::{Request, Verdict},
    cluster::{Cluster, Envelope, SentSnapshot, id},
};

/// Actions that follow after all outputs of an iteration.
#[derive(Default)]
struct AfterIteration {
    /// Batches that an injected bug reports as durable at once.
    early: Vec<PersistId>,
    /// A long command that a snapshot has made obsolete.
    obsolete: Option<LongCommand>,
    /// Whether the client needs a new watch.
    watch: bool,
    /// Whether the member stopped.
    ended: bool,
}

impl Cluster {
    pub fn input(&mut self, at: usize, input: Input) -> Verdict {
        let member = &mut self.members[at];
        let Some(replica) = &mut member.replica else { return Ok(()) };
        if !std::mem::replace(&mut member.in_iteration, true) {
            self.checkers.begin_iteration(id(at));
        }
        replica.step(input, &mut member.out);
        if let Some(Output::Halt(halt)) = member.out.last() {
            self.checkers.halted(id(at), halt)?;
        }
        if member.inputs_left > 0 {
            member.inputs_left -= 1;
            return Ok(());
        }
        self.end_iteration(at)
    }

    /// Ends an iteration of a member's event loop.
    pub fn end_iteration(&mut self, at: usize) -> Verdict {
        let member = &mut self.members[at];
        let Some(replica) = &mut member.replica else { return Ok(()) };
        // The replica may have more work. The next iteration does it, after further inputs.
        replica.step(Input::InboxEmpty, &mut member.out);
        self.start_outputs(at)
    }

    /// Carries out the outputs of an iteration in order.
    pub fn start_outputs(&mut self, at: usize) -> Verdict {
        let mut after = AfterIteration::default();
        self.members[at].in_iteration = false;
        for output in std::mem::take(&mut self.members[at].out) {
            if let Some(trace) = &mut self.trace {
                trace.push(format!("{} {output:?}", id(at)));
            }
            self.start_output(at, output, &mut after)?;
        }
        self.checkers.on_time(id(at))?;
        if after.ended {
            self.checkers.ended(id(at))?;
            self.crash(at, self.members[at].stopping.unwrap_or(0), 0);
        }
        if after.watch {
            self.watch(at)?;
        }
        if let Some(obsolete) = after.obsolete {
            self.input(at, Input::Applied(obsolete.apply()))?;
        }
        for persist in after.early {
            self.members[at].reported_early = Some(persist);
            self.input(at, Input::Persisted(persist))?;
        }
        Ok(())
    }

    fn start_output(&mut self, at: usize, output: Output, after: &mut AfterIteration) -> Verdict {
        let member = id(at);
        let replica = self.members[at].replica.as_ref().expect("the member runs");
        match output {
            Output::Note(event) => {
                self.checkers.note(member, &event, &self.disks)?;
                if let NodeEvent::ConfChangeApplied { .. } = event {
                    self.allow_members_to_start();
                }
            }
            Output::Send(message) => {
                let term = replica.status().term;
                let mut bytes = Vec::with_capacity(message.encoded_len());
                message.encode(&mut bytes);
                let sent = raftpb::Message::decode(&bytes[..]).expect("the message is valid protobuf");
                self.checkers.sent(member, &sent, term, &self.disks[at])?;
                let to = message.to().0 as usize - 1;
                let forged = self.bug.and_then(|bug| bug.forge(&bytes, message.to(), &self.checkers));
                for bytes in [bytes].into_iter().chain(forged) {
                    self.send(Envelope { from: at, to, bytes });
                }
            }
            Output::SendSnapshot { message, snapshot } => {
                self.checkers.snapshot_matches(member, &snapshot.0)?;
                self.checkers.stats.snapshots_sent += 1;
                let (to, mut bytes) = (message.to().0 as usize - 1, Vec::new());
                message.encode(&mut bytes);
                self.send_snapshot(SentSnapshot {
                    from: at,
                    run: self.members[at].starts,
                    to,
                    bytes,
                    snapshot,
                    reported: false,
                });
            }
            Output::Compacted { .. } | Output::LoggedIn(_) => {}
            Output::DropSnapshot { index } => {
                self.checkers.stats.snapshots_dropped += 1;
                self.disks[at].drop_received(index);
            }
            Output::Persist(mut persist) => {
                if let Some(bug) = self.bug {
                    bug.corrupt_batch(&mut persist, self.disks[at].hard_state().commit);
                    if bug.reports_early(&persist) {
                        after.early.push(persist.id);
                    }
                }
                let stamp = persist.snapshot.as_ref().map(|record| self.checkers.committed_stamp(record.index));
                self.disks[at].start(persist, stamp.map(Option::unwrap_or_default));
            }
            Output::Preview(_) => unreachable!("schedules make no previews"),
            Output::Apply(command) => after.obsolete = self.members[at].long_command.replace(command),
            Output::Halt(halt) => self.checkers.halted(member, &halt)?,
            Output::Removed => {
                self.checkers.reported_removed(member)?;
                after.ended = true;
            }
            Output::Stopped => {
                self.checkers.stats.members_stopped += 1;
                after.ended = true;
            }
            Output::Discard(_) => {}
            Output::Respond { .. } | Output::ReadReady { .. } | Output::Notify(_) => {
                self.answer_client(at, output, after)?;
            }
        }
        Ok(())
    }

    fn answer_client(&mut self, at: usize, output: Output, after: &mut AfterIteration) -> Verdict {
        let member = id(at);
        let state_machine = self.members[at].replica.as_ref().expect("the member runs").state_machine();
        match output {
            Output::Respond { ticket, answer } => {
                let new_member = self.pending_additions.remove(&(at, ticket));
                let definite = answer.result.as_ref().is_err_and(|error| error.is_definite());
                if let (Some(new_member), true) = (new_member, definite) {
                    self.members[new_member].addition_pending = false;
                }
                if self.drops_answer(at, ticket, answer.result.is_err()) {
                    return Ok(());
                }
                if self.bug == Some(Bug::AnswersSentTwice) && self.tickets.is_multiple_of(50) {
                    self.checkers.answered(member, ticket, &answer)?;
                }
                self.checkers.answered(member, ticket, &answer)
            }
            Output::ReadReady { result: Err(_), .. } if self.bug == Some(Bug::ReadErrorsDropped) => Ok(()),
            Output::ReadReady { ticket, result } => {
                self.checkers.read_ready(member, ticket, result, state_machine.applied())
            }
            Output::Notify(update) => {
                let compacted = state_machine.store.compacted();
                if self.bug == Some(Bug::WatchUpdatesDropped) && update.revision.0 % 20 == 0 {
                    return Ok(());
                }
                after.watch |= self.checkers.watch_update(member, &update, compacted)?;
                Ok(())
            }
            other => unreachable!("{other:?} is not an answer to a client"),
        }
    }

    /// Allows all current members to start.
    fn allow_members_to_start(&mut self) {
        let known = self.checkers.configuration();
        for id in known.voters.iter().chain(&known.learners) {
            self.members[id.0 as usize - 1].may_start = true;
        }
    }

    /// Whether the injected bug drops this answer.
    fn drops_answer(&self, at: usize, ticket: Ticket, failed: bool) -> bool {
        match self.checkers.waits_for(id(at), ticket) {
            Some(Request::ConfChange(_)) => failed && self.bug == Some(Bug::ConfChangeErrorsDropped),
            Some(Request::Transfer(_)) => self.bug == Some(Bug::TransferAnswersDropped),
            _ => false,
        }
    }
}
