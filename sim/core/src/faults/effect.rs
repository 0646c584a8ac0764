//! The effects that faults have outside of the full world: in the fast world, which runs only the members' cores, and
//! on real processes.
use std::time::Duration;

use crate::fields::Span;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// The process is killed, and restarts when the fault ends.
    Crash {
        power_loss: bool,
        is_torn: bool,
    },
    Stop,
    Pause,
    /// The messages on the links of [`Fault::cut`](super::Fault::cut) are lost.
    Cut,
    Latency(Duration),
    Loss {
        ppm: u32,
    },
    SlowSync(Duration),
    /// The disk stalls, so that no fsync begins.
    Stall,
    Drift {
        ppm: i64,
    },
    /// Each write to a file fails.
    FailedWrites,
    /// A leader transfer. Like `Replace`, it lasts until the operator is done.
    Transfer,
    Replace {
        is_learner: bool,
    },
    /// Operators make random requests. Only the fast world supports this effect.
    RandomRequests {
        period: Duration,
    },
}

impl Effect {
    pub fn is_in_full_world(self) -> bool {
        !matches!(self, Effect::RandomRequests { .. })
    }

    pub fn is_in_fast_world(self) -> bool {
        self != Effect::FailedWrites
    }

    pub fn is_for_real_processes(self) -> bool {
        matches!(self, Effect::Crash { .. } | Effect::Stop | Effect::Pause | Effect::Cut | Effect::FailedWrites)
    }
}

/// Converts a span of milliseconds to a duration. The span must already have been narrowed to one random value.
pub(super) fn millis(drawn: Span) -> Duration {
    Duration::from_millis(drawn.min as u64)
}
