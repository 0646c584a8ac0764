//! The flight recorder. It stores each input of a replica in a [`Tape`], an in-memory buffer from which any thread can
//! take a recording.
use std::{sync::Arc, time::Duration};

use detcd_core::{
    flight::{Bounds, Cause, Excerpt, Tape},
    image::Mask,
    replica::{Input, Output, Replica, Status, Work},
    state_machine::StateMachine,
};
use parking_lot::Mutex;

use crate::{driver::Step, long_work::background, runtime::host::Clock};

/// The timeout for taking the tape's lock. The driver holds the lock only briefly, between steps, so a longer wait
/// means that the driver panicked while holding it.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);

/// The flight recorder. Clones share one tape.
#[derive(Clone)]
pub struct FlightRecorder {
    /// The tape, or `None` until the member has read its files.
    tape: Arc<Mutex<Option<Tape>>>,
    bounds: Bounds,
    mask: Option<Mask>,
    clock: Arc<dyn Clock>,
}

impl FlightRecorder {
    /// Creates a recorder. With a `mask`, values are left out of recordings.
    pub fn new(bounds: Bounds, mask: Option<Mask>, clock: Arc<dyn Clock>) -> FlightRecorder {
        FlightRecorder { tape: Arc::default(), bounds, mask, clock }
    }

    /// Wraps a replica so that its inputs are recorded. The replica must not have taken a step yet.
    pub fn wrap(&self, replica: Replica) -> Recorded {
        *self.tape.lock() = Some(Tape::new(&replica, self.bounds, self.mask.clone()));
        Recorded { replica, recorder: self.clone() }
    }

    /// Allocates the tape's memory in advance (see [`Tape::reserve`]). Call this after [`FlightRecorder::wrap`].
    pub fn reserve(&self) {
        self.with_tape(Tape::reserve);
    }

    /// Captures what the tape holds now. `cause` returns the reason for the recording, and its argument says whether
    /// the replica is in the middle of a step. Returns `None` if the member has not started, or if the tape stays
    /// locked.
    pub fn excerpt(&self, cause: impl FnOnce(bool) -> Cause) -> Option<Excerpt> {
        let origin = self.clock.wall().saturating_sub(self.clock.now());
        let tape = self.tape.try_lock().or_else(|| self.tape.try_lock_for(LOCK_TIMEOUT))?;
        tape.as_ref().map(|tape| tape.excerpt(cause(tape.is_in_step()), origin))
    }

    fn with_tape<T>(&self, work: impl FnOnce(&mut Tape) -> T) -> T {
        work(self.tape.lock().as_mut().expect("`wrap` has made the tape"))
    }
}

pub struct Recorded {
    replica: Replica,
    recorder: FlightRecorder,
}

impl Recorded {
    pub fn replica(&self) -> &Replica {
        &self.replica
    }
}

impl Step for Recorded {
    fn step(&mut self, input: Input, out: &mut Vec<Output>) {
        let Recorded { replica, recorder } = self;
        if let Some(dropped) = recorder.with_tape(|tape| tape.before_step(replica, &input, || recorder.clock.now())) {
            background::discard(dropped);
        }
        let before = out.len();
        replica.step(input, out);
        recorder.with_tape(|tape| tape.after_step(replica, &out[before..]));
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
