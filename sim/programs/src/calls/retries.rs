//! Detects a program that retries a failed call without a pause. In production, many such clients keep a cluster from
//! recovering.
use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use detcd_history::{Access, ProgramEvent, Text};

const WINDOW: Duration = Duration::from_secs(1);
/// The requests of this many recent calls are remembered.
const CALLS_KEPT: usize = 1_000;

/// Counts the failures of each request of one machine.
pub struct Retries {
    limit: Option<u64>,
    /// The latest requests, by the numbers of their calls.
    requests: BTreeMap<u64, Text>,
    /// The failures of the last second, each with its request.
    failures: VecDeque<(Duration, Text)>,
    counts: BTreeMap<Text, u64>,
}

impl Retries {
    pub fn new(limit: Option<u64>) -> Retries {
        Retries { limit, requests: BTreeMap::new(), failures: VecDeque::new(), counts: BTreeMap::new() }
    }

    /// If this event is one failure too many, returns a description that continues the machine's name.
    pub fn observe(&mut self, now: Duration, event: &ProgramEvent) -> Option<String> {
        let limit = self.limit?;
        let request: Text = match event {
            ProgramEvent::Call { number, request, access, .. } => {
                self.remember(*number, request, access);
                return None;
            }
            ProgramEvent::CallFailed { number, .. } => self.requests.remove(number)?,
            ProgramEvent::NotConnected { .. } => "connect".into(),
            ProgramEvent::WatchEnded { key, has_failed: true } => format!("watch {key}").into(),
            _ => return None,
        };
        while let Some((_, old)) = self.failures.pop_front_if(|(at, _)| *at + WINDOW <= now) {
            if let Some(count @ 2..) = self.counts.remove(&old) {
                self.counts.insert(old, count - 1);
            }
        }
        // Many calls that fail at the same moment were made side by side, and are no retries.
        if self.failures.back() == Some(&(now, request.clone())) {
            return None;
        }
        self.failures.push_back((now, request.clone()));
        let count = self.counts.entry(request.clone()).or_default();
        *count += 1;
        (*count > limit).then(|| {
            format!(
                "retries without a pause, because this call has failed more than {limit} times in a second: \
                 {request}\n  Let the program wait between its attempts, or raise its retries_per_second_max."
            )
        })
    }

    fn remember(&mut self, number: u64, request: &Text, access: &Access) {
        // A retry may write another value, or watch from another revision.
        let request = match access {
            Access::Write(keys) => format!("write {}", keys.join(" ")).into(),
            Access::Watch(key) => format!("watch {key}").into(),
            _ => request.clone(),
        };
        self.requests.insert(number, request);
        if self.requests.len() > CALLS_KEPT {
            self.requests.pop_first();
        }
    }
}
