//! Gives a yield point to the loop of a thread whose turn does not end.
//!
//! Only the host's timer can find such a thread, and it comes in another round of the loop in each run. There are three
//! cases (see [`Kind`]):
//!
//! - A loop that *idles* is in the same state in each round, so it gets its yield point at once.
//! - In a loop that *counts*, the number of rounds has left a trace. So the run begins again, and sets the yield point
//!   when this turn first reaches the loop.
//! - An *unknown* loop is treated in the same way, but only after [`Options::patience`], because it may be a
//!   computation that ends by itself.
use std::{collections::BTreeSet, time::Duration};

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
/// Later looks have this many instructions, which take half a tick. One is taken at `SECOND_LOOK`, and then after each
/// `LOOK_TICKS`.
const LOOK_INSTRUCTIONS: usize = 2_000;
const SECOND_LOOK: u32 = 5;
const LOOK_TICKS: u32 = 10;
/// Once a place has come again, a look is taken at each of this many ticks. A long loop may have several inner ones,
/// and the choice among them must not depend on which of them the timer has hit.
const CLOSER_LOOKS: u32 = 10;
/// A thread that moves from loop to loop is probably computing, and gets this many times [`Options::spin_max`].
const WANDERING_FACTOR: u32 = 3;

pub struct LongTurn {
    began_ns: u64,
    ticks: u32,
    /// The places that the looks have chosen.
    places: BTreeSet<u64>,
    /// The tick since which every look has chosen a known place.
    steady_since: Option<u32>,
    closer_looks: u32,
}

impl LongTurn {
    pub fn new(began_ns: u64) -> LongTurn {
        LongTurn { began_ns, ticks: 0, places: BTreeSet::new(), steady_since: None, closer_looks: 0 }
    }

    /// Handles a tick of the host's timer. Returns true if the thread now stands at a yield point, in a loop that
    /// idles.
    pub fn tick(&mut self, kernel: &mut Kernel, options: &Options) -> Answer<bool> {
        self.ticks += 1;
        let instructions = match self.ticks {
            ticks if ticks == FIRST_LOOK.0 => FIRST_LOOK.1,
            _ if (1..=CLOSER_LOOKS).contains(&self.closer_looks) && kernel.can_interrupt() => LOOK_INSTRUCTIONS,
            ticks if ticks == SECOND_LOOK || ticks.is_multiple_of(LOOK_TICKS) => LOOK_INSTRUCTIONS,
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
        let is_steady =
            self.steady_since.is_some_and(|since| TICK * (self.ticks - since + LOOK_TICKS) >= options.spin_max);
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
        let is_known = place.is_some_and(|place| !self.places.insert(place));
        self.steady_since = self.steady_since.or(Some(self.ticks)).filter(|_| is_known);
        self.closer_looks += u32::from(is_known || self.closer_looks > 0);
        // As a last resort, a place is taken that may differ from attempt to attempt. A repro file still repeats.
        let last_resort = trace.any_place().filter(|_| self.time() >= options.spin_max * (WANDERING_FACTOR - 1));
        let is_due = is_known && self.closer_looks > CLOSER_LOOKS && self.time() >= options.patience;
        self.places.first().copied().filter(|_| is_due).or(last_resort)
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
