//! A progress notification comes only when it is due.
//!
//! How it checks:
//! - A stream gets no more responses to progress requests than its client has sent such requests.
//! - Any other notification goes to a watch that has asked for periodic notifications. The watch gets at most one in
//!   each progress interval, measured on its member's clock, and none within one interval after it got events.
//! - No notification has a revision from before the start of its watch. A client that resumed from such a revision
//!   would get changes twice.
//!
//! What it does not see: whether all changes before a notification were delivered (see `watch`).
use std::collections::BTreeMap;

use detcd_history::{Event, Nanos, NodeNumber, Stamped, Watched, WatcherId, node::NodeEvent};

use super::{
    CheckerConfig,
    shared::{
        clocks::{Clocks, RESOLUTION_NS},
        finding::{CHECKED, Checker, Finding, NOTHING, Violation},
    },
};

#[derive(Default)]
pub struct WatchProgress {
    interval_ns: u64,
    heartbeat_ns: u64,
    clocks: Clocks,
    /// For each revision, the time at which the first member applied it.
    applied: BTreeMap<i64, Nanos>,
    /// Maps `(client, stream number)` to the count of progress requests sent.
    requests: BTreeMap<(u64, u64), u64>,
    /// Maps `(watcher, stream number)` to the count of progress responses received.
    answers: BTreeMap<(WatcherId, u64), u64>,
    watches: BTreeMap<WatcherId, Watch>,
}

struct Watch {
    node: NodeNumber,
    stream: u64,
    start: i64,
    wants_progress: bool,
    asked_at: Nanos,
    /// The number of notifications that the watch has received without a request.
    notifications: u64,
    /// The revision of the watch's last event.
    last_event: Option<i64>,
}

impl Checker for WatchProgress {
    fn observe(&mut self, event: &Stamped) -> Finding {
        self.clocks.observe(event);
        match &event.event {
            Event::Node { event: NodeEvent::Applied { revision, .. }, .. } => {
                self.applied.entry(revision.0).or_insert(event.at);
            }
            Event::ProgressAsked { client, stream } => *self.requests.entry((*client, *stream)).or_default() += 1,
            Event::Watch { watcher, what: Watched::Asked { node, stream, watch } } => {
                let watch = Watch {
                    node: *node,
                    stream: *stream,
                    start: watch.start,
                    wants_progress: watch.progress,
                    asked_at: event.at,
                    notifications: 0,
                    last_event: None,
                };
                self.watches.insert(*watcher, watch);
            }
            Event::Watch { watcher, what: Watched::Events { events, .. } } => {
                let last = events.last().map(|event| event.kv.modified);
                self.watches.entry(*watcher).and_modify(|watch| watch.last_event = last);
            }
            Event::Watch { watcher, what: Watched::Progress { revision, is_answer } } => {
                let Some(node) = self.watches.get(watcher).map(|watch| watch.node) else { return Ok(NOTHING) };
                let Err(expected) = self.check(event.at, *watcher, *revision, *is_answer) else { return Ok(CHECKED) };
                let got = format!("a progress notification with revision {revision}");
                return Violation::new(format!("watch {} at {node}", watcher.0), expected, got).report();
            }
            _ => {}
        }
        Ok(NOTHING)
    }
}

impl WatchProgress {
    pub fn new(config: &CheckerConfig) -> WatchProgress {
        WatchProgress {
            interval_ns: config.watch_progress_ms * 1_000_000,
            heartbeat_ns: config.heartbeat_ms * 1_000_000,
            ..WatchProgress::default()
        }
    }

    /// Checks one progress notification. The error says what was expected.
    fn check(&mut self, now: Nanos, watcher: WatcherId, revision: i64, is_answer: bool) -> Result<(), String> {
        let watch = self.watches.get_mut(&watcher).expect("the caller has found it");
        if revision + 1 < watch.start {
            return Err(format!("none before its member has reached the watch's start, revision {}", watch.start));
        }
        if is_answer {
            let requests = self.requests.get(&(watcher.client(), watch.stream)).copied().unwrap_or(0);
            let answers = self.answers.entry((watcher, watch.stream)).or_default();
            *answers += 1;
            return if *answers <= requests {
                Ok(())
            } else {
                Err(format!("no more answers than its {requests} requests"))
            };
        }
        if !watch.wants_progress {
            return Err("none, as it has not asked for them".into());
        }
        // One heartbeat interval is added as a tolerance, because a member reads its clock only once in each such
        // interval, and may take as long to notify all of its watches.
        let since = |then| self.clocks.own(watch.node, then, now) + self.heartbeat_ns + RESOLUTION_NS;
        let intervals = since(watch.asked_at) / (self.interval_ns - RESOLUTION_NS);
        if watch.notifications > intervals {
            return Err(format!("at most {} since {}", intervals + 1, watch.asked_at));
        }
        if let Some((last, applied_at)) = watch.last_event.and_then(|last| self.applied.get_key_value(&last))
            && since(*applied_at) < self.interval_ns
        {
            return Err(format!("none within an interval after its event of revision {last}, applied at {applied_at}"));
        }
        watch.notifications += 1;
        Ok(())
    }
}
