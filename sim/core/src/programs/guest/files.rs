//! Lets faults destroy a part of a guest's files: a power loss takes what was not synced, and bit rot flips bits.
use std::io;

use detcd_guest::{Disk, Loss};
use detcd_history::ProgramEvent;
use detcd_world::{disk::Paths, seed::Rng};

use super::{Guest, Setup};

/// The most files and names that are listed for one power loss.
const LOSSES_SHOWN: usize = 8;

impl Guest {
    /// Cuts the machine's power. Its connections are not closed, and `rng` decides what its disk loses. Returns whether
    /// there was a process.
    pub fn power_off(&self, rng: &mut impl Rng) -> bool {
        let Setup { name, log, net, .. } = &self.0.setup;
        net.power_off(self.address());
        let was_running = self.end_process("loses power").is_some();
        let losses: Vec<Loss> = self.change_files(|disk| disk.lose_power(rng));
        let more = losses.len().checked_sub(LOSSES_SHOWN + 1).map(|more| format!("{} more files and names", more + 1));
        for what in losses.iter().take(LOSSES_SHOWN).map(Loss::to_string).chain(more) {
            log.record(name, ProgramEvent::Lost { what: what.into() });
        }
        was_running
    }

    /// Flips a bit in each of this many sectors of these files, and returns the number of flipped bits. No process may
    /// run. From then on the program is allowed to exit, because it may have noticed the damage.
    pub fn flip_bits(&self, paths: &Paths, sectors: u64, rng: &mut impl Rng) -> u64 {
        let flipped = self.change_files(|disk| disk.flip_bits(&|path| paths.contain(path), sectors, rng));
        for (path, offset) in &flipped {
            self.disk().damaged();
            self.0.setup.log.note(self.name(), &format!("has a flipped bit in {path} at offset {offset}"));
        }
        flipped.len() as u64
    }

    fn change_files<T>(&self, change: impl FnOnce(&Disk) -> io::Result<Vec<T>>) -> Vec<T> {
        let Some(Ok((_, disk))) = self.0.state.lock().launch.clone() else { return Vec::new() };
        change(&disk).unwrap_or_else(|error| {
            self.0.setup.log.give_up(format!("the files of {} cannot be changed: {error}", self.name()));
            Vec::new()
        })
    }
}
