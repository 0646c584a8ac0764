//! Defines what a run needs to know about its guests beyond their scenario: where they spin, and when to save one.
use std::{path::PathBuf, time::Duration};

use detcd_guest::Options;
use detcd_sim_core::scenario::programs::{MachineSpin, ProgramOptions};
use detcd_world::seed::Seed;

/// The CPU time after which a loop counts as a spin, if it cannot be told from a computation.
const PATIENCE: Duration = Duration::from_secs(2);
/// A repetition waits longer, so that a computation that has just ended in time the first time does so again.
const PATIENCE_OF_REPETITION: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Default)]
pub struct Debugging {
    /// The loops that earlier attempts of this run have found.
    pub spins: Vec<MachineSpin>,
    /// Whether the run repeats one that has ended, and has had these spins.
    pub is_repetition: bool,
    pub cores: Option<Cores>,
}

/// A request to save the processes of a machine for a debugger.
#[derive(Debug, Clone)]
pub struct Cores {
    pub machine: String,
    pub at: Duration,
    pub folder: PathBuf,
}

impl Debugging {
    pub(super) fn options(&self, machine: &str, program: &ProgramOptions, seed: Seed) -> Options {
        Options {
            seed: seed.0,
            switches_threads: program.switches_threads,
            spins: self.spins.iter().filter(|it| it.machine == machine).map(|it| it.spin).collect(),
            patience: if self.is_repetition { PATIENCE_OF_REPETITION } else { PATIENCE },
            spin_max: Duration::from_millis(program.spin_ms_max),
        }
    }

    pub(super) fn cores_of(&self, machine: &str) -> Option<&Cores> {
        self.cores.as_ref().filter(|cores| cores.machine == machine)
    }
}
