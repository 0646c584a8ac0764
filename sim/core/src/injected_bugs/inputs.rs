//! Injected bugs that alter a replica's inputs.
use bytes::Bytes;
use detcd_core::{
    consensus::Message,
    event::MessageKind,
    long_work::Preview,
    proto::{
        etcdserverpb::PutRequest,
        raftpb::{self, ConfChangeType, EntryType},
    },
    replica::{Answer, Input, LeaseRequest, Output, Proposal},
    state_machine::{
        Response, StateMachine,
        auth::Action,
        command::{Command, Op, Txn},
        membership::{ConfChange, Member},
    },
    types::{MemberId, Millis, Revision, WatchId},
    watch::{Canceled, Create, Filter, Payload, Request, WatchUpdate},
};
use detcd_node::driver::Step;
use prost::Message as _;

use super::{InjectedBug as Bug, replica::Broken};

/// The context that makes members consider a vote request even while they hear from a leader. Only a leader transfer
/// may use it.
const CAMPAIGN_TRANSFER: &[u8] = b"CampaignTransfer";

impl<R: Step> Broken<R> {
    /// Applies the bug to an input. Returns the input to pass to the replica, or `None` if the replica gets none.
    pub fn alter_input(&mut self, input: Input, out: &mut Vec<Output>) -> Option<Input> {
        match input {
            Input::Message(message) if self.bug == Bug::CountedLearner => {
                if let Some(forged) = self.as_of_voter(&message) {
                    self.replica.step(Input::Message(forged), out);
                }
                Some(Input::Message(message))
            }
            Input::Message(message) => self.alter_message(message).map(Input::Message),
            Input::Propose(proposal) => Some(Input::Propose(self.alter_proposal(proposal, out))),
            Input::Watch { stream, request } => {
                let request = match request {
                    Request::Create(create) => Request::Create(self.alter_watch(create)),
                    Request::Cancel(watch) if self.bug == Bug::UncancelledWatch => {
                        let (revision, payload) = (self.revision(), Payload::Canceled(Canceled::ByClient));
                        out.push(Output::Notify(WatchUpdate { stream, watch, revision, payload }));
                        return None;
                    }
                    Request::Progress if self.bug == Bug::EarlyProgress => {
                        let (watch, revision, payload) = (WatchId(-1), self.revision(), Payload::Progress);
                        out.push(Output::Notify(WatchUpdate { stream, watch, revision, payload }));
                        return None;
                    }
                    Request::Progress if self.bug == Bug::UnaskedProgress => {
                        self.replica.step(Input::Watch { stream, request: Request::Progress }, out);
                        Request::Progress
                    }
                    request => request,
                };
                Some(Input::Watch { stream, request })
            }
            input => self.alter_other(input, out),
        }
    }

    /// If this message is a learner's acknowledgement, returns a copy whose sender is changed to a voter.
    fn as_of_voter(&self, message: &Message) -> Option<Message> {
        let membership = &self.replica.state_machine().membership;
        let voter = membership.voters().find(|voter| voter.id != message.to())?;
        let is_counted = message.kind() == MessageKind::AppendResponse && membership.get(message.from())?.is_learner;
        is_counted.then(|| altered(message, |message| message.from = Some(voter.id.0)))
    }

    /// Forges a message in which `member` acknowledges all committed entries.
    fn acknowledgement_of(&self, member: MemberId) -> Message {
        let status = self.replica.status();
        altered(&Message::keep_alive(), |message| {
            message.set_type(raftpb::MessageType::MsgAppResp);
            message.from = Some(member.0);
            message.to = Some(MemberId::or_zero(status.leader));
            message.term = Some(status.term.0);
            message.index = Some(status.committed.0);
        })
    }

    fn revision(&self) -> Revision {
        self.replica.state_machine().store.revision()
    }

    fn alter_other(&mut self, input: Input, out: &mut Vec<Output>) -> Option<Input> {
        match (self.bug, input) {
            (Bug::StaleRead, Input::Read { ticket }) => {
                out.push(Output::ReadReady { ticket, result: Ok(()) });
                None
            }
            (Bug::LostRead, Input::Read { .. }) if self.is_one_in(100) => None,
            (Bug::StoppedTicks, Input::Tick { .. }) if self.node.0 == 1 && self.ticks > 30 => None,
            (Bug::DoubledTicks, tick @ Input::Tick { .. }) => {
                self.replica.step(tick.clone(), out);
                Some(tick)
            }
            (Bug::IgnoredRenewal, Input::Lease(request)) => {
                Some(Input::Lease(LeaseRequest { renews: false, ..request }))
            }
            // Leases expire according to the time that the ticks carry, so a constant time keeps them from ever
            // expiring.
            (Bug::EternalLease, Input::Tick { .. }) => Some(Input::Tick { now: Millis(0) }),
            (Bug::AbruptStop, Input::Stop) => {
                out.push(Output::Stopped);
                None
            }
            (Bug::DroppedWhileStopping, Input::Stop) => {
                self.is_stopping = true;
                Some(Input::Stop)
            }
            (Bug::WrongPreview, Input::Previewed(mut previewed)) => {
                previewed.preview = with_other_keys(previewed.preview, self.replica.state_machine());
                Some(Input::Previewed(previewed))
            }
            (Bug::LostSnapshotReport, Input::SnapshotSent { .. }) => None,
            (Bug::LostSnapshotError, Input::SnapshotSent { delivered: false, .. }) => None,
            (Bug::LostConfChangeError, input @ Input::ConfChange { ticket, .. })
            | (Bug::LostTransferAnswer, input @ Input::Transfer { ticket, .. }) => {
                self.marked.push(ticket);
                Some(input)
            }
            (Bug::IgnoredSnapshot, Input::Snapshot { snapshot, .. }) => {
                out.push(Output::DropSnapshot { index: snapshot.0.applied() });
                None
            }
            (Bug::LearnerAsVoter, Input::ConfChange { ticket, trace, change: ConfChange::Add(member), peers }) => {
                let change = ConfChange::Add(Member { is_learner: false, ..member });
                Some(Input::ConfChange { ticket, trace, change, peers })
            }
            (Bug::EarlyPromotion, input @ Input::ConfChange { change: ConfChange::Promote(learner), .. }) => {
                self.replica.step(Input::Message(self.acknowledgement_of(learner)), out);
                Some(input)
            }
            (Bug::EarlyConfChange, Input::ConfChange { ticket, trace, change, peers }) => {
                let response = Response::Members(self.replica.state_machine().membership.clone());
                let answer =
                    Answer { result: Ok(response), revision: self.revision(), term: self.replica.status().term };
                out.push(Output::Respond { ticket, answer });
                Some(Input::ConfChange { ticket: self.unused_ticket(), trace, change, peers })
            }
            (Bug::StuckConfChange, Input::ConfChange { ticket, trace, change: ConfChange::Add(member), peers })
                if self.replica.state_machine().membership.removed().next().is_some() =>
            {
                // The promotion of a member that does not exist is refused.
                Some(Input::ConfChange { ticket, trace, change: ConfChange::Promote(member.id), peers })
            }
            (_, input) => Some(input),
        }
    }

    fn alter_message(&mut self, message: Message) -> Option<Message> {
        let (kind, term) = (message.kind(), self.replica.status().term.0);
        let is_second = self.node.0 == 2;
        let change = |change: &dyn Fn(&mut raftpb::Message)| Some(altered(&message, change));
        let bug = self.bug;
        match bug {
            Bug::MiscountedVotes if kind.answers_vote() => change(&|message| message.reject = Some(false)),
            Bug::MiscountedPreVotes if kind == MessageKind::PreVoteResponse => {
                change(&|message| message.reject = Some(false))
            }
            Bug::UncheckedLog if kind.asks_for_vote() => change(&|message| {
                (message.index, message.log_term) = (Some(u64::MAX >> 1), Some(message.term().saturating_sub(1)));
            }),
            Bug::IgnoredLeader if kind.asks_for_vote() => {
                change(&|message| message.context = Some(CAMPAIGN_TRANSFER.into()))
            }
            Bug::OldLeaderObeyed if kind == MessageKind::Append && message.term().0 < term => {
                change(&|message| message.term = Some(term))
            }
            Bug::DroppedWhileStopping if self.is_stopping && kind == MessageKind::Propose => None,
            Bug::SilentVoter if kind.asks_for_vote() && self.node.0 == 1 => None,
            Bug::AlteredEntry if is_second && kind == MessageKind::Append && self.is_one_in(50) => {
                change(&alter_values)
            }
            Bug::AlteredConfChange if is_second && kind == MessageKind::Append => change(&learners_to_voters),
            Bug::DroppedAppends if self.node.0 == 1 && kind == MessageKind::Append && self.ticks > 40 => None,
            _ => Some(message),
        }
    }

    fn alter_proposal(&mut self, mut proposal: Proposal, out: &mut Vec<Output>) -> Proposal {
        let mut command = proposal.command.decode();
        match (self.bug, &mut command) {
            (Bug::IgnoredCompare, Command::Txn(Txn { compare, .. })) => drop(compare.pop()),
            (Bug::ShortCompaction, Command::Compact { revision }) => revision.0 -= 1,
            (Bug::LostOperation, Command::Txn(Txn { success, .. })) if success.len() > 1 => drop(success.pop()),
            (Bug::DuplicateWrite, _) if self.is_one_in(100) => {
                let again = Proposal { ticket: self.unused_ticket(), ..proposal.clone() };
                self.replica.step(Input::Propose(again), out);
            }
            (Bug::EarlyAnswer, Command::Put(put)) if !put.previous => {
                let (result, revision) = (Ok(Response::Put { previous: None }), Revision(self.revision().0 + 1));
                let answer = Answer { result, revision, term: self.replica.status().term };
                out.push(Output::Respond { ticket: proposal.ticket, answer });
                proposal.ticket = self.unused_ticket();
            }
            _ => {}
        }
        proposal.command = command.encode();
        proposal
    }

    fn alter_watch(&self, create: Create) -> Create {
        let is_future = create.start > self.revision();
        let bug = self.bug;
        match bug {
            Bug::IgnoredWatchFilter => Create { filter: Filter::default(), ..create },
            Bug::MissingPrevious => Create { previous: false, ..create },
            Bug::WatchFromNow if !is_future => Create { start: Revision(0), ..create },
            Bug::IgnoredFutureStart if is_future => Create { start: Revision(0), ..create },
            _ => create,
        }
    }
}

/// Returns a copy of the message that `alter` has modified.
pub fn altered(message: &Message, alter: impl FnOnce(&mut raftpb::Message)) -> Message {
    let mut bytes = Vec::new();
    message.encode(&mut bytes);
    let mut message = raftpb::Message::decode(&bytes[..]).expect("our own bytes");
    alter(&mut message);
    Message::decode(&message.encode_to_vec()).expect("a valid message")
}

fn alter_values(message: &mut raftpb::Message) {
    for entry in &mut message.entries {
        if let Some(data) = entry.data.as_ref().and_then(with_other_value) {
            entry.data = Some(data);
        }
    }
}

/// If this is the entry of a put, adds a byte to its value, so that the entry stays valid.
pub fn with_other_value(data: &Bytes) -> Option<Bytes> {
    let mut request = detcd_core::proto::etcdserverpb::InternalRaftRequest::decode(data.clone()).ok()?;
    let put = request.put.as_mut()?;
    put.value = [&put.value[..], b"!"].concat().into();
    Some(request.encode_to_vec().into())
}

/// Replaces each addition of a learner with the addition of a voter.
fn learners_to_voters(message: &mut raftpb::Message) {
    for entry in message.entries.iter_mut().filter(|entry| entry.r#type() == EntryType::EntryConfChange) {
        let Some(data) = &entry.data else { continue };
        let Ok(mut change) = raftpb::ConfChange::decode(data.clone()) else { continue };
        if let (ConfChangeType::ConfChangeAddLearnerNode, Some(context)) = (change.r#type(), &change.context) {
            let text = String::from_utf8_lossy(context).replace("\"isLearner\":true", "\"isLearner\":false");
            change.context = Some(text.into_bytes().into());
            change.set_type(ConfChangeType::ConfChangeAddNode);
            entry.data = Some(change.encode_to_vec().into());
        }
    }
}

/// If the command changes keys, replaces its correct preview with the preview of a command that changes a different
/// key.
fn with_other_keys(right: Preview, before: &StateMachine) -> Preview {
    let after = right.view(Action::Inspect).filter(|after| after.store.revision() > before.store.revision());
    let Some(after) = after else { return right };
    let put = PutRequest { key: "another key".into(), ..PutRequest::default() };
    let other = Command::Txn(Txn { success: vec![Op::Put(put.into())], ..Txn::default() });
    Preview::new(before, after.applied_term(), &before.auth.root(), &other)
}
