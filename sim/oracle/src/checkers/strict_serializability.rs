//! Every read and write takes effect at one moment between its call and its return, and its answer is right for this
//! moment.
//!
//! How it checks: the log orders the writes, and the revision in a read's answer places the read among them. So there
//! is no order to search for, and each answer is checked on its own:
//! - An answer, including its revision, is what the model of the store answers at that place in the log.
//! - A read is at least as new as every answer that returned before the read was called.
//! - An acknowledged write is applied once, at the index that the member reports. A write that definitely failed is
//!   never applied, unless the model refuses it at that index with the same error. A write with an unknown outcome is
//!   applied once or never.
//! - A write that has left its member does not fail for certain before it is applied, even if it is lost in the end.
//!   The member cannot know that.
//!
//! A client that reads an old revision may still get the right value. Such a violation is reported only at the end of
//! the run, and only if the checker finds no other violation, because a wrong value is better evidence.
//!
//! What it does not see: serializable reads, which may be old (see `serializable_reads`). Unlike `key_linearizability`,
//! it trusts the nodes' reports about the order in which they apply entries.
use std::collections::BTreeMap;

use detcd_history::{Answer, Body, Event, NodeNumber, OpId, Outcome, Request, Stamped, node::NodeEvent};

use super::{
    CheckerConfig,
    shared::{
        finding::{CHECKED, Checker, Finding, NOTHING, Stop, Violation},
        log_replay::{AppliedWrite, LogReplay},
        newest_answer::NewestAnswer,
        per_node::PerNode,
    },
};
use crate::{
    describe,
    model::{Refusal, State, validity},
};

#[derive(Default)]
pub struct StrictSerializability {
    has_quota: bool,
    replay: LogReplay,
    /// Calls that may still return or take effect, and writes that must not take effect any more.
    calls: BTreeMap<OpId, Call>,
    newest: NewestAnswer,
    /// Maps a revision to the acknowledged write that created it, and to the sequence number of that write's return.
    writes: BTreeMap<i64, (OpId, u64)>,
    /// The highest revision of any compaction whose call has returned.
    compacted: i64,
    /// The id of each node's member.
    members: PerNode<u64>,
    /// The first read that was answered at an outdated revision but still returned the right value. It is reported only
    /// if there is no other violation.
    old_revision: Option<Violation>,
}

struct Call {
    node: NodeNumber,
    request: Request,
    /// The sequence number of the event with which the call began.
    called: u64,
    /// The answer with the highest revision among those that returned before this call began.
    newest_before: NewestAnswer,
    /// The revision of the last compaction that returned before this call began.
    compacted_before: i64,
    /// For a write, its place in the log and its result, once it has been applied.
    applied: Option<Applied>,
    /// The error of a write that has definitely failed, and so must not take effect.
    failed: Option<String>,
    /// Whether the member has forwarded the write, or has begun to write it to its log.
    is_passed_on: bool,
}

struct Applied {
    index: u64,
    revision: i64,
    /// Whether the write changed the store, and so created a new revision.
    is_change: bool,
    /// The correct answer to the write.
    answer: Result<Body, Refusal>,
}

impl Checker for StrictSerializability {
    fn observe(&mut self, event: &Stamped) -> Finding {
        let finding = match self.replay.observe(event) {
            Ok(Some(entry)) => {
                entry.write.map_or(Ok(NOTHING), |write| self.applied(entry.index, entry.revision_before, write))
            }
            Ok(None) => self.update(event),
            Err(stop) => Err(stop),
        };
        match finding {
            Err(Stop::Undecided(_)) if self.old_revision.is_some() => self.finish(),
            finding => finding,
        }
    }

    fn finish(&mut self) -> Finding {
        self.old_revision.take().map_or(Ok(NOTHING), Violation::report)
    }
}

impl StrictSerializability {
    pub fn new(config: &CheckerConfig) -> StrictSerializability {
        StrictSerializability {
            has_quota: config.has_quota,
            replay: LogReplay::new(config.model()),
            ..Default::default()
        }
    }

    fn update(&mut self, event: &Stamped) -> Finding {
        match &event.event {
            Event::Call { op, node, request, .. } => {
                if request.writes() || request.reads_keys() && !request.is_serializable() {
                    let (node, request, newest_before) = (*node, request.clone(), self.newest);
                    let compacted_before = self.compacted;
                    let called = event.sequence;
                    let call = Call {
                        node,
                        request,
                        called,
                        newest_before,
                        compacted_before,
                        applied: None,
                        failed: None,
                        is_passed_on: false,
                    };
                    self.calls.insert(*op, call);
                }
                Ok(NOTHING)
            }
            Event::Return { op, outcome: Outcome::Ok(answer) } => self.answered(event.sequence, *op, answer),
            Event::Return { op, outcome: Outcome::Failed(error) } => self.failed(*op, error),
            Event::Return { op, outcome: Outcome::Unknown(_) } => {
                // A read with an unknown outcome is forgotten. A write is kept, because it may still take effect.
                if self.calls.get(op).is_some_and(|call| !call.request.writes()) {
                    self.calls.remove(op);
                }
                Ok(NOTHING)
            }
            Event::PassedOn { request, .. } => self.passed_on(*request),
            Event::Started { node, member } => {
                self.members[*node] = *member;
                Ok(NOTHING)
            }
            Event::Node { node, event: NodeEvent::Acknowledged { request, index } } => {
                self.acknowledged(*node, request.0, index.0)
            }
            Event::Node { event: NodeEvent::Rejected { request, definite: true }, .. } => {
                match self.replay.op(request.0) {
                    Some(op) => self.must_not_apply(op, "its member rejected it for certain".into()),
                    None => Ok(NOTHING),
                }
            }
            _ => Ok(NOTHING),
        }
    }

    /// Checks a write that has taken effect.
    fn applied(&mut self, index: u64, revision_before: i64, write: AppliedWrite) -> Finding {
        let AppliedWrite { op, answer, .. } = write;
        let revision = self.replay.model.store.revision();
        let Some(call) = self.calls.get_mut(&op) else { return Ok(NOTHING) };
        call.applied = Some(Applied { index, revision, is_change: revision > revision_before, answer });
        match call.failed.clone() {
            Some(why) => call.check_failure(op, &why),
            None => Ok(NOTHING),
        }
    }

    fn answered(&mut self, event: u64, op: OpId, answer: &Answer) -> Finding {
        let Some(call) = self.calls.remove(&op) else { return Ok(NOTHING) };
        let member = self.members[call.node];
        if member != 0 && answer.member != member {
            let (expected, got) = (format!("an answer from member {member:x}"), format!("member {:x}", answer.member));
            return violation(op, &call, expected, got).at_revision(answer.revision).report();
        }
        if let Request::Compact(compact) = &call.request {
            self.compacted = self.compacted.max(compact.revision);
        }
        if call.request.writes() {
            check_write(op, &call, answer)?;
            if call.applied.as_ref().is_some_and(|applied| applied.is_change) {
                self.writes.insert(answer.revision, (op, event));
            }
        } else {
            self.check_read(event, op, &call, answer)?;
        }
        self.newest.returned(answer.revision, op);
        Ok(CHECKED)
    }

    fn check_read(&mut self, event: u64, op: OpId, call: &Call, answer: &Answer) -> Result<(), Stop> {
        let violation = |expected, got| violation(op, call, expected, got).at_revision(answer.revision);
        let now = self.replay.model.store.revision();
        if answer.revision > now {
            let expected = format!("revision {now} or earlier, as no member has applied more");
            return violation(expected, format!("revision {}", answer.revision)).report();
        }
        let newest = call.newest_before;
        if answer.revision < newest.revision {
            let newest = self.missed_write(call, answer).unwrap_or(newest);
            let violation = |expected, got| violation(expected, got).about_call(op).contradicting(newest.op);
            let since =
                format!("as call {} had returned revision {} before this call began", newest.op, newest.revision);
            let got = describe::answer(answer);
            let right = self.replay.model.read_keys(&call.request, &State::at(newest.revision));
            if right.as_ref() == Ok(&answer.body) {
                let expected = format!("revision {} or later, {since}", newest.revision);
                let got = format!("{got} (the value is right, but only because it has not changed since then)");
                self.old_revision.get_or_insert_with(|| violation(expected, got).at_event(event));
                return Ok(());
            }
            let right =
                right.map_or_else(|refusal| refusal.to_string(), |right| describe::difference(&right, &answer.body).0);
            return violation(format!("{right}, or newer, {since}"), format!("an old value: {got}")).report();
        }
        let executed = match (&call.request, &answer.body) {
            (Request::Txn(txn), Body::Txn { succeeded, .. }) => {
                if *succeeded {
                    &txn.success
                } else {
                    &txn.failure
                }
            }
            (request, _) => std::slice::from_ref(request),
        };
        let earliest = executed.iter().filter_map(Request::earliest_revision).min();
        if earliest.is_some_and(|revision| revision < call.compacted_before) {
            let expected = format!("{}, as the store was compacted at {}", Refusal::Compacted, call.compacted_before);
            return violation(expected, describe::answer(answer)).report();
        }
        match self.replay.model.read_keys(&call.request, &State::at(answer.revision)) {
            Ok(right) if right == answer.body => Ok(()),
            Ok(right) => {
                let (expected, got) = describe::difference(&right, &answer.body);
                violation(format!("{expected}, at revision {}", answer.revision), got).report()
            }
            Err(refusal) => violation(refusal.to_string(), describe::answer(answer)).report(),
        }
    }

    /// Finds the last write that this read has missed: the write had returned before the read began, but the answer
    /// does not show it.
    fn missed_write(&self, read: &Call, answer: &Answer) -> Option<NewestAnswer> {
        let right_at = |revision| self.replay.model.read_keys(&read.request, &State::at(revision));
        let is_missed = |revision: i64| {
            let right = right_at(revision);
            right != right_at(revision - 1) && right.as_ref() != Ok(&answer.body)
        };
        let mut later = self.writes.range(answer.revision + 1..);
        let (revision, (op, _)) =
            later.rfind(|(revision, (_, returned))| *returned < read.called && is_missed(**revision))?;
        Some(NewestAnswer { revision: *revision, op: *op })
    }

    fn failed(&mut self, op: OpId, error: &str) -> Finding {
        let Some(call) = self.calls.get(&op) else { return Ok(NOTHING) };
        // A member may refuse a write without putting it into the log only if the write is invalid or exceeds the
        // quota. `access` checks denials.
        if let Some(refusal) = Refusal::of(error)
            && call.request.writes()
            && call.applied.is_none()
            && !refusal.is_denial()
            && validity::check(&call.request) != Err(refusal)
            && !(refusal == Refusal::NoSpace && self.has_quota && call.request.adds_data())
        {
            return violation(op, call, "no such error, because the request is valid".into(), error.into()).report();
        }
        if call.request.writes() {
            return self.must_not_apply(op, format!("it failed with {error:?}"));
        }
        let (newest, revision) = (call.newest_before, call.request.latest_revision());
        if revision <= newest.revision && Refusal::of(error) == Some(Refusal::FutureRevision) {
            let expected = format!(
                "a value, as call {} had returned revision {} before this call began",
                newest.op, newest.revision
            );
            return violation(op, call, expected, error.into()).at_revision(revision).report();
        }
        let compacted = self.replay.model.state().compacted;
        if Refusal::of(error) == Some(Refusal::Compacted)
            && call.request.earliest_revision().is_none_or(|revision| revision >= compacted)
        {
            let expected = format!("a value, as the last compaction was at revision {compacted}");
            return violation(op, call, expected, error.into()).report();
        }
        self.calls.remove(&op);
        Ok(NOTHING)
    }

    fn passed_on(&mut self, request: u64) -> Finding {
        let Some((op, call)) = self.replay.op(request).and_then(|op| Some((op, self.calls.get_mut(&op)?))) else {
            return Ok(NOTHING);
        };
        call.is_passed_on = true;
        match &call.failed {
            Some(why) if call.applied.is_none() => call.check_failure(op, why),
            _ => Ok(NOTHING),
        }
    }

    fn must_not_apply(&mut self, op: OpId, why: String) -> Finding {
        let Some(call) = self.calls.get_mut(&op) else { return Ok(NOTHING) };
        let finding = call.check_failure(op, &why);
        call.failed = Some(why);
        finding
    }

    fn acknowledged(&self, node: NodeNumber, request: u64, index: u64) -> Finding {
        let Some(op) = self.replay.op(request) else { return Ok(NOTHING) };
        let applied = self.replay.index(op);
        if applied == Some(index) {
            return Ok(NOTHING);
        }
        let expected = applied.map_or("that some member has applied it".into(), |applied| format!("index {applied}"));
        let subject = format!("call {op}, which {node} acknowledges");
        Violation::new(subject, expected, format!("index {index}")).at_index(index).report()
    }
}

impl Call {
    /// Checks a write that definitely failed. The write must not have left its member, unless it is applied and the
    /// model refuses it there with the same error.
    fn check_failure(&self, op: OpId, why: &str) -> Finding {
        let Some(Applied { index, revision, answer, .. }) = &self.applied else {
            let expected = "an error that leaves the outcome open, as the write has left its member";
            return if self.is_passed_on {
                violation(op, self, expected.into(), why.into()).report()
            } else {
                Ok(NOTHING)
            };
        };
        let expected = match answer {
            Err(refusal) if Refusal::of(why) == Some(*refusal) => return Ok(CHECKED),
            Err(refusal) => refusal.to_string(),
            Ok(_) => "no effect".to_owned(),
        };
        let got = format!("it is applied at index {index}, and {why}");
        violation(op, self, expected, got).at_index(*index).at_revision(*revision).report()
    }
}

fn check_write(op: OpId, call: &Call, answer: &Answer) -> Result<(), Stop> {
    let Some(applied) = &call.applied else {
        let got = format!("the answer came, at revision {}, but no member has applied it", answer.revision);
        let expected = "the write to be applied before its answer".into();
        return violation(op, call, expected, got).at_revision(answer.revision).report();
    };
    if (answer.revision, Ok(&answer.body)) != (applied.revision, applied.answer.as_ref()) {
        let right = describe::result(&applied.answer);
        let expected = format!("{right} at revision {}", applied.revision);
        let violation = violation(op, call, expected, describe::answer(answer));
        return violation.at_index(applied.index).at_revision(applied.revision).report();
    }
    Ok(())
}

fn violation(op: OpId, call: &Call, expected: String, got: String) -> Violation {
    Violation::new(format!("call {op} at {}: {}", call.node, describe::request(&call.request)), expected, got)
}
