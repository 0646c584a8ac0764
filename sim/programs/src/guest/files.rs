//! Lets faults destroy a part of a guest's files: a power loss takes what was not synced, and bit rot flips bits.
use std::io;

use detcd_guest::{Disk, Loss};
use detcd_history::{Ending, ProgramEvent};
use detcd_sim_core::faults::programs::ProgramMachine;
use detcd_world::{disk::Paths, seed::Rng};

use super::{Guest, Setup};

/// A power loss lists this many files and names, and one more line for the rest.
const LOSSES_SHOWN: usize = 8;

impl Guest {
    /// Cuts the machine's power. Its connections are not closed, and `rng` decides what its disk loses. Returns whether
    /// a process was running.
    pub(super) fn lose_power(&self, rng: &mut impl Rng) -> bool {
        let Setup { name, log, net, .. } = &self.0.setup;
        net.power_off(self.address());
        let was_running = self.end_process(Ending::LostPower).is_some();
        let losses: Vec<Loss> = self.change_files(|disk| disk.lose_power(rng));
        let more = match losses.len().saturating_sub(LOSSES_SHOWN) {
            0 => None,
            1 => losses.last().map(Loss::to_string),
            hidden => Some(format!("changes of {hidden} more files and names")),
        };
        for what in losses.iter().take(LOSSES_SHOWN).map(Loss::to_string).chain(more) {
            log.record(name, ProgramEvent::Lost { what: what.into() });
        }
        was_running
    }

    pub(super) fn rot(&self, paths: &Paths, sectors: u64, rng: &mut impl Rng) -> u64 {
        let flipped = self.change_files(|disk| disk.flip_bits(&|path| paths.contain(path), sectors, rng));
        for (path, offset) in &flipped {
            self.0.setup.disk.mark_damaged();
            self.0.setup.log.note(self.name(), &format!("has a flipped bit in {path} at offset {offset}"));
        }
        flipped.len() as u64
    }

    /// Applies a change to the disk, if the machine has one yet. An error of the host makes the run undecided.
    fn change_files<T>(&self, change: impl FnOnce(&Disk) -> io::Result<Vec<T>>) -> Vec<T> {
        let Some(Ok((_, disk))) = self.0.state.lock().launch.clone() else { return Vec::new() };
        change(&disk).unwrap_or_else(|error| {
            self.0.setup.log.give_up(format!("the files of {} cannot be changed: {error}", self.name()));
            Vec::new()
        })
    }
}
