//! What a fault does in the fast world, which has neither files nor connections.
use std::time::Duration;

use crate::fields::Span;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// The process ends, and starts again at the end.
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
    /// No fsync begins.
    Stall,
    Drift {
        ppm: i64,
    },
    /// These two last until the operator is done.
    Transfer,
    Replace {
        is_learner: bool,
    },
}

/// A number of milliseconds that was drawn.
pub(super) fn millis(drawn: Span) -> Duration {
    Duration::from_millis(drawn.min as u64)
}
