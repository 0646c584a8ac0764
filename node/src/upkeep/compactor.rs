//! Compacts the store automatically, as etcd's `--auto-compaction-mode` and `--auto-compaction-retention` say. Only the
//! leader compacts. etcd's counterpart is `server/etcdserver/api/v3compactor`.
use std::{collections::VecDeque, time::Duration};

use detcd_core::{
    error::RequestError,
    state_machine::command::Command,
    types::{Revision, TraceId},
};

use crate::{config::Retention, runtime::host::Host, shared::inbox::Handle};

/// The longest time between two compactions in the `periodic` mode.
const INTERVAL_MAX: Duration = Duration::from_secs(3_600);
/// The time between two compactions in the `revision` mode.
const REVISIONS_INTERVAL: Duration = Duration::from_secs(300);
/// The number of times per compaction interval that the revision is sampled in the `periodic` mode. A failed compaction
/// is tried again at the next sample.
const SAMPLES: u32 = 10;

pub async fn run(host: Host, handle: Handle, retention: Retention) {
    let mut schedule = Schedule::new(retention, host.clock.now());
    loop {
        host.clock.sleep(schedule.sample_interval()).await;
        // Every member takes samples, so that a new leader knows the old revisions.
        let status = handle.status();
        let Some(revision) = schedule.sample(host.clock.now(), status.revision) else { continue };
        if status.leader != Some(handle.member) {
            continue;
        }
        let answer = handle.propose(Command::Compact { revision }, TraceId(0)).await;
        match answer.and_then(|answer| answer.result) {
            Ok(_) => {
                tracing::info!(target: "compactor", %revision, "compacted the store");
                schedule.done(host.clock.now(), revision);
            }
            // A client has already compacted to this revision or beyond, so there is nothing to do.
            Err(RequestError::Compacted) => schedule.done(host.clock.now(), revision),
            Err(error) => tracing::warn!(target: "compactor", %revision, %error, "cannot compact the store; retrying"),
        }
    }
}

/// Decides when to compact, and up to which revision. All times are on the same clock.
struct Schedule {
    retention: Retention,
    /// The time and revision of the last samples, oldest first.
    samples: VecDeque<(Duration, Revision)>,
    /// The earliest time for the next compaction.
    due: Duration,
    last: Revision,
}

impl Schedule {
    fn new(retention: Retention, now: Duration) -> Schedule {
        let first = match retention {
            Retention::Time(time) => time,
            Retention::Revisions(_) => REVISIONS_INTERVAL,
        };
        Schedule { retention, samples: VecDeque::new(), due: now + first, last: Revision(0) }
    }

    fn compaction_interval(&self) -> Duration {
        match self.retention {
            Retention::Time(time) => time.min(INTERVAL_MAX),
            Retention::Revisions(_) => REVISIONS_INTERVAL,
        }
    }

    fn sample_interval(&self) -> Duration {
        match self.retention {
            Retention::Time(_) => self.compaction_interval() / SAMPLES,
            Retention::Revisions(_) => REVISIONS_INTERVAL,
        }
    }

    /// Notes the current revision. Returns the revision to compact to, if a compaction is due.
    fn sample(&mut self, now: Duration, revision: Revision) -> Option<Revision> {
        let to = match self.retention {
            Retention::Revisions(kept) => Revision(revision.0 - kept),
            Retention::Time(time) => {
                self.samples.push_back((now, revision));
                // Find the newest sample that is old enough.
                while self.samples.get(1).is_some_and(|(at, _)| *at + time <= now) {
                    self.samples.pop_front();
                }
                self.samples.front().filter(|(at, _)| *at + time <= now)?.1
            }
        };
        (now >= self.due && to.0 > 0 && to != self.last).then_some(to)
    }

    fn done(&mut self, now: Duration, revision: Revision) {
        (self.due, self.last) = (now + self.compaction_interval(), revision);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates one write per minute, so that the revision equals the number of minutes elapsed. Returns the minute
    /// and the revision of each compaction.
    fn compactions(retention: Retention, minutes: u64) -> Vec<(u64, i64)> {
        let mut schedule = Schedule::new(retention, Duration::ZERO);
        let (mut now, mut found) = (Duration::ZERO, Vec::new());
        while now < Duration::from_secs(60 * minutes) {
            now += schedule.sample_interval();
            let minute = now.as_secs() / 60;
            if let Some(revision) = schedule.sample(now, Revision(minute as i64)) {
                schedule.done(now, revision);
                found.push((minute, revision.0));
            }
        }
        found
    }

    #[test]
    fn history_is_kept_for_a_time() {
        let minutes = |minutes: u64| Retention::Time(Duration::from_secs(60 * minutes));
        assert_eq!(compactions(minutes(10), 45), [(11, 1), (21, 11), (31, 21), (41, 31)]);
        assert_eq!(compactions(minutes(180), 400), [(186, 6), (246, 66), (306, 126), (366, 186)]);
    }

    #[test]
    fn a_number_of_revisions_is_kept() {
        assert_eq!(compactions(Retention::Revisions(7), 20), [(10, 3), (15, 8), (20, 13)]);
    }

    #[test]
    fn nothing_is_compacted_twice() {
        let mut schedule = Schedule::new(Retention::Revisions(5), Duration::ZERO);
        assert_eq!(schedule.sample(INTERVAL_MAX, Revision(9)), Some(Revision(4)));
        assert_eq!(schedule.sample(INTERVAL_MAX, Revision(9)), Some(Revision(4)), "the first attempt failed");
        schedule.done(INTERVAL_MAX, Revision(4));
        assert_eq!(schedule.sample(2 * INTERVAL_MAX, Revision(9)), None);
    }
}
