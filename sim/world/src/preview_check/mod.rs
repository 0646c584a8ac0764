//! Checks that a member's answers from a preview match the answers of its state machine. A difference ends the run. A
//! *long command* is a write that is so slow that another thread applies it, and a *preview* is the view from which the
//! member answers other calls meanwhile (see `docs/internals/large-requests.md`).
//!
//! The member's own state machine cannot be used for the comparison, because the member applies several entries in one
//! step, and may crash before it applies the previewed ones. So a clone of the state machine, the *shadow*, applies
//! each entry as soon as the entry has been previewed. When the member later applies the entry, its digest must equal
//! the shadow's.
//!
//! A read or write of keys that the long command does not name must get its answer from the preview.
//!
//! Only the store's size may be outdated in a preview. This module is in `world` because isolated machines use it, too.
//! `--log previews=debug` shows each comparison.
mod compare;
mod waiting;

use std::{borrow::Borrow, collections::BTreeMap};

use detcd_core::{
    consensus::Entry,
    event::NodeEvent,
    mvcc::KeyRange,
    replica::{Input, Output, Replica, Status, Work},
    state_machine::{AppliedEntry, StateMachine, command::LoggedCommand},
    types::{Digest, Index, Term},
};
use detcd_node::driver::Step;

pub struct PreviewCheck<R> {
    replica: R,
    /// A clone of the member's state machine, which applies each entry as soon as the entry has been previewed. It
    /// exists from the first previewed entry until the member's own state machine advances.
    shadow: Option<StateMachine>,
    /// The shadow's digests, for the entries that the member has not applied yet.
    digests: BTreeMap<Index, Digest>,
    /// The log entries of the long command, each keyed by the index that precedes it. They are copied here because a
    /// snapshot may replace the log before their preview is ready.
    entries: BTreeMap<Index, Entry>,
    /// The keys that the long command names in its writes.
    written: Vec<KeyRange>,
}

impl<R: Borrow<Replica>> PreviewCheck<R> {
    pub fn new(replica: R) -> PreviewCheck<R> {
        PreviewCheck { replica, shadow: None, digests: BTreeMap::new(), entries: BTreeMap::new(), written: Vec::new() }
    }

    /// Checks the outputs of one step.
    fn check(&mut self, outputs: &[Output]) -> Result<(), String> {
        let mut previewed = None;
        for (at, output) in outputs.iter().enumerate() {
            match output {
                Output::Apply(command) => self.keep_entries_until(command.last()),
                Output::Note(NodeEvent::Previewed { index, .. }) => previewed = Some((index, self.apply_until(*index))),
                Output::Note(NodeEvent::Acknowledged { index, .. }) => {
                    let Some((_, applied)) = previewed.take_if(|(last, _)| *last == index) else { continue };
                    let Output::Respond { answer, .. } = &outputs[at + 1] else {
                        panic!("an answer follows its event")
                    };
                    compare::write(answer, applied).map_err(|how| format!("at entry {index}, {how}"))?;
                    tracing::debug!(target: "previews", "the answer to the write of entry {index} is right");
                }
                Output::Preview(preview) => {
                    let index = preview.index();
                    let shadow = self.shadow.as_ref().expect("a preview follows the event of its entry");
                    let before = self.replica.borrow().state_machine().store.revision();
                    compare::reads(preview, shadow, before).map_err(|how| format!("after entry {index}, {how}"))?;
                    waiting::calls(preview, &self.written).map_err(|how| format!("after entry {index}, {how}"))?;
                    tracing::debug!(target: "previews", "the answers to reads after entry {index} are right");
                }
                Output::Note(NodeEvent::Applied { index, digest, .. }) => {
                    self.shadow = None;
                    if self.digests.remove(index).is_some_and(|expected| expected != *digest) {
                        return Err(format!("entry {index} has another effect than it has without a preview"));
                    }
                }
                Output::Note(NodeEvent::SnapshotInstalled { .. }) => {
                    self.shadow = None;
                    // The shadow's digests cannot be compared any more, because the snapshot's digest may have been
                    // computed from a different starting index.
                    self.digests.clear();
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn keep_entries_until(&mut self, last: Index) {
        let replica: &Replica = self.replica.borrow();
        let before = (replica.state_machine().applied().0..last.0).map(Index);
        self.entries = before.filter_map(|before| Some((before, replica.committed_after(before)?))).collect();
    }

    /// Applies entries to the shadow state machine up to index `last`, and returns the result of the last entry.
    fn apply_until(&mut self, last: Index) -> AppliedEntry {
        let replica: &Replica = self.replica.borrow();
        let shadow = self.shadow.get_or_insert_with(|| replica.state_machine().clone());
        loop {
            let entry = self.entries.remove(&shadow.applied()).or_else(|| replica.committed_after(shadow.applied()));
            let entry = entry.expect("a previewed entry is committed");
            let index = Index(entry.index);
            let command = LoggedCommand::decode(entry.data).expect("a previewed entry has a command");
            if shadow.applied() == replica.state_machine().applied() {
                self.written = command.command.as_ref().map_or(Vec::new(), |long| waiting::written(shadow, long));
            }
            let applied = shadow.apply(index, Term(entry.term), command, true);
            self.digests.insert(index, applied.digest);
            if index == last {
                return applied;
            }
        }
    }
}

impl<R: Step + Borrow<Replica>> Step for PreviewCheck<R> {
    fn step(&mut self, input: Input, out: &mut Vec<Output>) {
        let before = out.len();
        self.replica.step(input, out);
        if let Err(difference) = self.check(&out[before..]) {
            panic!("a preview is wrong: {difference}");
        }
    }

    fn state_machine(&self) -> &StateMachine {
        self.replica.state_machine()
    }

    fn status(&self) -> Status {
        self.replica.status()
    }

    fn unfinished(&self) -> Option<Work> {
        self.replica.unfinished()
    }

    fn slow_watches(&self) -> usize {
        self.replica.slow_watches()
    }
}
