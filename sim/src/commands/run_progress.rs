//! Shows the progress of a run. A terminal gets a progress bar. Without a terminal, a long run prints a progress line
//! periodically.
use std::{
    cell::Cell,
    time::{Duration, Instant},
};

use detcd_engine::{report::program, runner::Plan};
use detcd_sim_core::scenario::schedule::Schedule;
use detcd_world::seed::Seed;
use indicatif::ProgressBar;

use super::common::progress_bar;

/// How long a run must have been going before its speed is used to estimate the remaining time.
const MEASURED: Duration = Duration::from_secs(3);
/// The start of Kubernetes costs most of a run's time, so the speed until this simulated time says little.
const KUBERNETES_START: Duration = Duration::from_secs(30);
/// The same holds for the start of other programs.
const PROGRAMS_START: Duration = Duration::from_secs(3);
const LINE_INTERVAL: Duration = Duration::from_secs(15);
/// A warning is printed if the estimated remaining time reaches this threshold.
const LONG: Duration = Duration::from_secs(45);

pub struct RunProgress<'a> {
    plan: &'a Plan,
    total: Duration,
    started: Instant,
    bar: ProgressBar,
    is_silent: bool,
    /// The time at which the last progress line was printed, measured from the start.
    printed_at: Cell<Option<Duration>>,
}

impl RunProgress<'_> {
    pub fn new(plan: &Plan, is_silent: bool) -> RunProgress<'_> {
        let total_ms = plan.scenario.run_ms + plan.scenario.recovery_phase_ms;
        let bar = if is_silent { ProgressBar::hidden() } else { progress_bar(total_ms) };
        let total = Duration::from_millis(total_ms);
        RunProgress { plan, total, started: Instant::now(), bar, is_silent, printed_at: Cell::new(None) }
    }

    /// Shows the progress. `now` is the simulated time.
    pub fn show(&self, now: Duration) {
        let elapsed = self.started.elapsed();
        let programs = &self.plan.scenario.programs;
        let is_starting =
            !programs.is_empty() && now < if programs.kubernetes.is_some() { KUBERNETES_START } else { PROGRAMS_START };
        let left = time_left(elapsed, now, self.total).filter(|_| !is_starting && now <= self.total);
        let mut text = format!("{:.1} s of {:.1} s simulated", now.as_secs_f64(), self.total.as_secs_f64());
        if now > self.total {
            // The length of a set-up is not known in advance.
            text = format!("{:.1} s simulated", now.as_secs_f64());
        }
        text.extend(left.map(|left| format!(", about {} left", rounded(left))));
        match self.printed_at.get() {
            None if !self.is_silent && left.is_some_and(|left| left >= LONG) => {
                let faults = Schedule::new(&self.plan.scenario, Seed(self.plan.seed)).faults.len();
                let mut plan = format!("run_ms = {}, faults: {faults}", self.plan.scenario.run_ms);
                if !self.plan.has_programs() {
                    plan += &format!(", calls a second: {}", self.plan.scenario.workload.ops_per_second);
                }
                let advice = "--dry-run lists the faults; times in a scenario are in milliseconds";
                self.bar.suspend(|| {
                    eprintln!("{}: this run will take a while: {plan} ({advice})\n{text}", program::name())
                });
                self.printed_at.set(Some(elapsed));
            }
            Some(at) if self.bar.is_hidden() && elapsed >= at + LINE_INTERVAL => {
                eprintln!("{text}");
                self.printed_at.set(Some(elapsed));
            }
            _ => {}
        }
        self.bar.set_position(now.as_millis() as u64);
        self.bar.set_message(text);
    }

    pub fn finish(self) {
        self.bar.finish_and_clear();
    }
}

/// Estimates the remaining time from the speed so far. `None` while the speed is not known.
fn time_left(elapsed: Duration, done: Duration, total: Duration) -> Option<Duration> {
    let share = total.saturating_sub(done).as_secs_f64() / done.as_secs_f64();
    Duration::try_from_secs_f64(elapsed.as_secs_f64() * share).ok().filter(|_| elapsed >= MEASURED)
}

fn rounded(time: Duration) -> String {
    match time.as_secs() {
        seconds @ ..90 => format!("{seconds} s"),
        seconds => format!("{} min", (seconds + 30) / 60),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_left_follows_from_the_speed_so_far() {
        let left =
            |elapsed, done| time_left(Duration::from_secs(elapsed), Duration::from_secs(done), Duration::from_secs(75));
        assert_eq!(left(4, 1).map(rounded).as_deref(), Some("5 min"));
        assert_eq!(left(10, 50).map(rounded).as_deref(), Some("5 s"));
        assert_eq!([left(1, 1), left(4, 0)], [None, None]);
    }
}
