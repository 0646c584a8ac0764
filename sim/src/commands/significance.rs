//! Decides whether a fault matters when a failure also depends on luck, that is, on the order of tasks and on how long
//! messages take.
//!
//! If a run passes once a fault is removed, that proves little, because any other change might have made it pass too.
//! So the run is first repeated with all its faults but different luck. Its failure rate tells how many runs without
//! the fault must pass to rule out chance.

/// The most runs that are tried, with or without a fault.
pub const RUNS_MAX: u64 = 40;
/// The accepted probability of concluding that a fault matters although it does not.
const ERROR: f64 = 0.05;

/// The failure rate of a run that is repeated with different luck (orders of tasks and latencies).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Rate {
    pub failing: u64,
    pub runs: u64,
}

impl Rate {
    /// Returns how many runs without a fault must pass to conclude that the failure needs the fault. `None` if the run
    /// fails so seldom that this would take more than [`RUNS_MAX`].
    pub fn runs_needed(self) -> Option<u64> {
        // Count one extra failing run and one extra passing run, so that a few runs that all fail do not look like
        // certainty.
        let holds = 1.0 - (self.failing as f64 + 1.0) / (self.runs as f64 + 2.0);
        let runs = (ERROR.ln() / holds.ln()).ceil() as u64;
        Some(runs).filter(|runs| self.failing > 0 && *runs <= RUNS_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_less_often_a_run_fails_the_more_runs_are_needed() {
        let needed = |failing, runs| Rate { failing, runs }.runs_needed();
        assert_eq!([needed(5, 5), needed(20, 20), needed(10, 20)], [Some(2), Some(1), Some(5)]);
        assert_eq!([needed(3, 20), needed(1, 40), needed(0, 20)], [Some(15), None, None]);
    }
}
