//! Simulates CPU time by pausing a process briefly after each turn (iteration) of its event loop.
//!
//! Without this a simulated node would handle each input at the moment at which it arrives. On a real machine several
//! inputs queue up, and are handled in one turn.
use std::{
    sync::Arc,
    task::{Wake, Waker},
};

use detcd_core::{
    replica::{Input, Output, Status, Work},
    state_machine::StateMachine,
};
use detcd_node::driver::Step;
use parking_lot::Mutex;

use super::{Delay, Machine, ProcessState};
use crate::{
    executor::{Process, SimTime},
    seed::ChaCha8Rng,
};

/// Pauses one process after each turn (iteration) of its event loop, to simulate the time that the turn's work takes.
pub struct Turns {
    state: Arc<Mutex<ProcessState>>,
    process: Process,
    time: SimTime,
    delay: Delay,
    rng: ChaCha8Rng,
    /// The number of the current turn, which is unique among all processes of the machine.
    turn: u64,
}

/// A waker that ends the pause after a turn of the event loop. It does not resume a process that has been killed, or
/// that is also paused for another reason.
struct EndOfTurn {
    state: Arc<Mutex<ProcessState>>,
    process: Process,
    turn: u64,
}

/// A wrapper around a replica that pauses the replica's process after each turn of the event loop.
struct Busy {
    replica: Box<dyn Step>,
    turns: Turns,
}

impl Turns {
    /// Creates the `Turns` for a process. This must be called from a task of that process.
    pub fn new(machine: &Machine, incarnation: u64, state: &Arc<Mutex<ProcessState>>, delay: Delay) -> Turns {
        let (state, rng) = (state.clone(), machine.seed.child("turns", incarnation).rng());
        Turns { state, process: Process::current(), time: SimTime::current(), delay, rng, turn: incarnation << 40 }
    }

    pub fn wrap(self, replica: Box<dyn Step>) -> Box<dyn Step> {
        if self.delay == Delay::ZERO { replica } else { Box::new(Busy { replica, turns: self }) }
    }

    /// Pauses the process for as long as the work of this turn takes.
    fn end_turn(&mut self) {
        self.turn += 1;
        self.state.lock().turn = Some(self.turn);
        let (state, process) = (self.state.clone(), self.process.clone());
        process.pause();
        let end = EndOfTurn { state, process, turn: self.turn };
        let at = self.time.now() + self.delay.draw(&mut self.rng);
        self.time.wake_at(at, &Waker::from(Arc::new(end)));
    }
}

impl Wake for EndOfTurn {
    fn wake(self: Arc<Self>) {
        let mut state = self.state.lock();
        // The process may have been killed during the pause.
        if state.turn == Some(self.turn) {
            state.turn = None;
            if state.pauses.is_empty() {
                self.process.resume();
            }
        }
    }
}

impl Step for Busy {
    fn step(&mut self, input: Input, out: &mut Vec<Output>) {
        let is_end = matches!(input, Input::InboxEmpty);
        self.replica.step(input, out);
        if is_end {
            self.turns.end_turn();
        }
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
