//! Applies the older part of a long log while it is read, before the member starts.
//!
//! A running member keeps only the last entries in memory, so it can write a log that is far larger than its memory. At
//! startup the member must not load the whole log either, so it reads the log twice. The first pass runs while the
//! snapshot is loaded. It checks the log, and keeps only the end. The second pass applies the entries between the
//! snapshot and that end.
//!
//! The member then starts as it would from a checkpoint of the last of these entries.
use detcd_core::{
    consensus::hash_entry,
    event::NodeEvent,
    lease,
    replica::{Halt, Recovered, apply_recovered},
    types::{Index, Term},
};
use futures::future::join;

use super::wal::LogReader;
use crate::{config::Config, error::Failure, long_work::background};

/// The results of applying the older part of the log at startup, before the replica exists.
#[derive(Default)]
pub struct CatchUp {
    /// See [`Recovered::settle_foreign_entries`].
    pub last_foreign: Option<Index>,
    /// A record of the applied entries, for the host's event probe. It grows with the log, so it is `None` unless the
    /// probe follows every entry.
    trace: Option<Trace>,
}

#[derive(Default)]
struct Trace {
    /// First a `Recovered` event for the snapshot that was loaded, then the events from applying the entries.
    events: Vec<NodeEvent>,
    /// The terms and hashes of the entries that were applied.
    entries: Vec<(Term, u64)>,
}

impl CatchUp {
    /// See [`Probe::follows_entries`](crate::runtime::host::Probe::follows_entries).
    pub fn new(is_followed: bool) -> CatchUp {
        CatchUp { last_foreign: None, trace: is_followed.then(Trace::default) }
    }

    /// Applies entries from `log` to the snapshot in `recovered`, until it has reached the index right before the first
    /// entry that `recovered` keeps in memory. `log` must be positioned at the beginning of the log.
    pub(super) async fn run(
        &mut self,
        config: &Config,
        mut log: LogReader,
        recovered: &mut Recovered,
    ) -> Result<(), Failure> {
        let until = recovered.before.0;
        let mut snapshot = std::mem::take(&mut recovered.snapshot);
        snapshot.0.leases.set_ttl_min(lease::ttl_min(config.heartbeat_ms, config.election_ms));
        let before = (snapshot.0.applied(), snapshot.0.applied_term());
        let mut part = Recovered { before, snapshot, ..Recovered::default() };
        self.note(part.event());
        let learners_max = config.learners_max;
        let mut is_read = false;
        while part.snapshot.0.applied() < until {
            if is_read && part.entries.is_empty() {
                let reason = format!("entry {until} is missing when the log is read again; check the disk");
                return Err(Failure::Log { path: config.wal_dir(), reason });
            }
            let mut own = std::mem::take(self);
            let applying = background::run(move || {
                let result = own.apply(&mut part, until, learners_max);
                (own, part, result)
            });
            let (read, applied) = join(log.next(), applying).await;
            let result;
            (*self, part, result) = applied;
            result?;
            let read = read?;
            is_read = read.is_none();
            part.entries = read.unwrap_or_else(|| log.replay.release_all());
        }
        self.note(NodeEvent::LogCompacted { before: until });
        recovered.snapshot = part.snapshot;
        Ok(())
    }

    /// Applies the entries of `part` to its snapshot, from the first entry that the snapshot lacks up to the index
    /// `until`.
    fn apply(&mut self, part: &mut Recovered, until: Index, learners_max: usize) -> Result<(), Halt> {
        let mut next = part.snapshot.0.applied().0 + 1;
        part.entries.retain(|entry| {
            let is_next = entry.index == next && next <= until.0;
            next += u64::from(is_next);
            is_next
        });
        self.last_foreign = part.settle_foreign_entries(learners_max).or(self.last_foreign);
        for entry in part.entries.drain(..) {
            if let Some(trace) = &mut self.trace {
                trace.entries.push((Term(entry.term), hash_entry(&entry)));
            }
            let note = |event| self.note(event);
            apply_recovered(&mut part.snapshot.0, entry, learners_max, note)?;
        }
        Ok(())
    }

    fn note(&mut self, event: NodeEvent) {
        if let Some(trace) = &mut self.trace {
            trace.events.push(event);
        }
    }

    /// Returns the events that report the recovery. For a probe that follows every entry, the first event describes the
    /// snapshot and the log as they were on disk, and the events from applying the entries follow.
    pub fn events(self, recovered: &Recovered) -> Vec<NodeEvent> {
        let Trace { mut events, entries: mut applied } = self.trace.unwrap_or_default();
        let Some(NodeEvent::Recovered { term, vote, commit, last, entries, .. }) = events.first_mut() else {
            return vec![recovered.event()];
        };
        applied.extend(recovered.entries.iter().map(|entry| (Term(entry.term), hash_entry(entry))));
        *entries = applied.into_iter().collect();
        *term = recovered.hard_state.term;
        *vote = recovered.hard_state.vote;
        *commit = recovered.hard_state.commit;
        *last = recovered.last();
        events
    }
}
