//! One member's disk is enough to recover the cluster. A copy of it, started with `--force-new-cluster`, serves the
//! state that results from its whole log.
//!
//! How it checks: the fault `recovery_drill` starts such a copy and records a backup of it. If the real cluster applies
//! the copy's last log entry, before or after the drill, the backup must match the model at this entry.
//!
//! What it does not see: copies whose last entry the cluster drops, and copies with a conf change that they do not know
//! to be committed. Such a conf change may be the member's own removal, and the copy then truncates its log from that
//! entry on.
use detcd_history::{Event, Maintenance, Request, Stamped, node::NodeEvent};

use super::{
    CheckerConfig,
    shared::{
        finding::{CHECKED, Checker, Finding, NOTHING, Stop, UNDECIDED, Violation},
        log_replay::LogReplay,
    },
};
use crate::{
    describe,
    model::{Member, State},
};

pub struct Copies {
    replay: LogReplay,
    /// Element `i` holds the term of log entry `i` and the model's state after that entry.
    entries: Vec<(u64, State)>,
    /// The indexes of applied conf changes.
    conf_changes: Vec<u64>,
    copies: Vec<Stamped>,
}

impl Copies {
    pub fn new(config: &CheckerConfig) -> Copies {
        let replay = LogReplay::new(config.model());
        let entries = vec![(0, replay.model.state().clone())];
        Copies { replay, entries, conf_changes: Vec::new(), copies: Vec::new() }
    }

    fn check(&self, copy: &Stamped) -> Finding {
        let Event::Copied { node, commit, last, term, backup } = &copy.event else { return Ok(NOTHING) };
        let is_same_entry = |(applied, _): &&(u64, State)| term.is_none_or(|term| term == *applied);
        let may_be_cut = self.conf_changes.iter().any(|index| (commit + 1..=*last).contains(index));
        let entry = self.entries.get(*last as usize).filter(is_same_entry).filter(|_| !may_be_cut);
        let Some((_, state)) = entry else { return Ok(UNDECIDED) };
        let right = self.replay.model.read(&Request::Maintenance(Maintenance::Snapshot), state, &Member::default());
        if right.as_ref() == Ok(backup) {
            return Ok(CHECKED);
        }
        let subject = format!("a copy of {node}, started as a new cluster");
        let expected = format!("what the cluster had after entry {last}: {}", describe::result(&right));
        let violation = Violation::new(subject, expected, describe::body(backup));
        violation.at_event(copy.sequence).at_index(*last).report()
    }
}

impl Checker for Copies {
    fn observe(&mut self, event: &Stamped) -> Finding {
        let is_new_entry = self.replay.observe(event).map_err(Stop::into_undecided)?.is_some();
        match &event.event {
            Event::Node { event: NodeEvent::Applied { term, .. } | NodeEvent::Previewed { term, .. }, .. }
                if is_new_entry =>
            {
                self.entries.push((term.0, self.replay.model.state().clone()));
            }
            Event::Node { event: NodeEvent::ConfChangeApplied { index, .. }, .. } => self.conf_changes.push(index.0),
            Event::Copied { .. } => self.copies.push(event.clone()),
            _ => {}
        }
        Ok(NOTHING)
    }

    fn finish(&mut self) -> Finding {
        self.copies.iter().try_fold(NOTHING, |counts, copy| Ok(counts + self.check(copy)?))
    }
}
