//! Gives a yield point to the loop of a thread whose turn does not end.
//!
//! Only the host's timer can find such a thread, and it comes in another round of the loop in each run. There are three
//! cases (see [`Kind`]):
//!
//! - A loop that *idles* is in the same state in each round, so it gets its yield point at once.
//! - In a loop that *counts*, the number of rounds has left a trace. So the run begins again, and sets the yield point
//!   when this turn first reaches the loop.
//! - An *unknown* loop is treated in the same way, but only after [`Options::patience`], because it may be a computation
//!   that ends by itself.
use std::time::Duration;

use crate::{
    Error, Options, Spin,
    linux::{
        abi::Answer,
        code::{
            Stepper,
            loops::{self, Kind, Trace},
        },
        kernel::Kernel,
        tracee::TICK,
    },
};

/// The first tick may come at the very start of a turn. So the first look is taken at the second one, and is short.
const FIRST_LOOK: (u32, usize) = (2, 200);
/// After that, a look of this many instructions is taken after each number of ticks. It costs a twentieth of that time.
const LATER_LOOKS: (u32, usize) = (10, 2_000);
/// A thread that moves from loop to loop is probably computing, and gets this many times [`Options::spin_max`].
const WANDERING_FACTOR: u32 = 3;

pub struct LongTurn {
    began_ns: u64,
    ticks: u32,
    /// The place that the previous look has chosen.
    place: Option<u64>,
    /// The number of looks in a row that have chosen that place.
    agreeing: u32,
}

impl LongTurn {
    pub fn new(began_ns: u64) -> LongTurn {
        LongTurn { began_ns, ticks: 0, place: None, agreeing: 0 }
    }

    /// Handles a tick of the host's timer. Returns true if the thread now stands at a yield point, in a loop that idles.
    pub fn tick(&mut self, kernel: &mut Kernel, options: &Options) -> Answer<bool> {
        self.ticks += 1;
        let instructions = match self.ticks {
            ticks if ticks == FIRST_LOOK.0 => FIRST_LOOK.1,
            ticks if ticks.is_multiple_of(LATER_LOOKS.0) => LATER_LOOKS.1,
            _ => return Ok(false),
        };
        let trace = kernel.with_code(|tracee, code, thread| {
            loops::follow(&mut Stepper::new(tracee, code, thread.real, &mut thread.registers), instructions)
        })?;
        let place = match (trace.kind, trace.place()) {
            (Kind::Idles, Some(place)) if stop_at(kernel, place, instructions)? => return Ok(true),
            (Kind::Idles | Kind::Counts, place) => place.or(trace.any_place()),
            (Kind::Unknown, _) => self.place_in_unknown_loop(&trace, options).filter(|_| kernel.can_interrupt()),
        };
        let spin = place.map(|address| Spin { thread: kernel.tid, at_ns: self.began_ns, address });
        if let Some(spin) = spin.filter(|spin| !options.spins.contains(spin)) {
            return Err(Error::Spins(spin).into());
        }
        let is_steady = TICK * LATER_LOOKS.0 * self.agreeing >= options.spin_max;
        if is_steady || self.time() >= options.spin_max * WANDERING_FACTOR {
            kernel.with_code(|_, code, thread| code.leave_stub(&mut thread.registers));
            let what = format!("has made no system call for {} seconds of CPU time", self.time().as_secs());
            return Err(Error::Hangs(kernel.describe_thread(kernel.pid, kernel.tid, &what).to_string()).into());
        }
        Ok(false)
    }

    fn time(&self) -> Duration {
        TICK * self.ticks
    }

    fn place_in_unknown_loop(&mut self, trace: &Trace, options: &Options) -> Option<u64> {
        let place = trace.place().filter(|_| self.ticks > FIRST_LOOK.0);
        self.agreeing = if place == self.place { self.agreeing } else { 0 } + u32::from(place.is_some());
        self.place = place;
        // As a last resort, a place is taken that may differ from attempt to attempt. A repro file still repeats.
        let last_resort = trace.any_place().filter(|_| self.time() >= options.spin_max * (WANDERING_FACTOR - 1));
        place.filter(|_| self.agreeing >= 2 && self.time() >= options.patience).or(last_resort)
    }
}

/// Moves a thread that idles to this place of its loop, and sets a yield point there.
fn stop_at(kernel: &mut Kernel, place: u64, instructions: usize) -> Answer<bool> {
    kernel.with_code(|tracee, code, thread| {
        for _ in 0..instructions {
            if thread.registers.rip == place {
                return code.add_yield_point(tracee, thread.real, place);
            }
            assert!(tracee.step(thread.real, &mut thread.registers)?, "each round of a loop that idles is the same");
        }
        unreachable!("a loop that idles passes its place in each round")
    })
}
