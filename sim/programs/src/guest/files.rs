//! Changes a guest's files from outside: time makes them durable, a power loss takes what is not, and bit rot flips
//! bits.
use std::{io, time::Duration};

use detcd_guest::Disk;
use detcd_history::Ending;
use detcd_sim_core::faults::programs::ProgramMachine;
use detcd_world::{disk::Paths, executor, seed::Rng};

use super::{Guest, Setup};

impl Guest {
    /// Lets the kernel write back old changes, until the run is over.
    pub(super) async fn write_back(self) {
        while self.0.state.lock().launch.is_some() {
            executor::sleep(Duration::from_secs(1)).await;
            if !self.0.setup.disk.is_stalled() {
                self.change_files(Disk::pass_second);
            }
        }
    }

    /// Cuts the machine's power. Its connections are not closed, and `rng` decides what its disk loses. Returns whether
    /// a process was running.
    pub(super) fn lose_power(&self, rng: &mut impl Rng) -> bool {
        let Setup { net, disk, .. } = &self.0.setup;
        net.power_off(self.address());
        let was_running = self.end_process(Ending::LostPower).is_some();
        // The files of a pod that goes on running must not change under it.
        let neighbours = self.0.state.lock().neighbours.clone();
        if neighbours.iter().any(Guest::is_running) {
            self.change_files(Disk::sync);
        }
        disk.has_lost(self.change_files(|disk| disk.lose_power(rng)));
        was_running
    }

    pub(crate) fn is_damaged(&self) -> bool {
        self.0.setup.disk.is_damaged()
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
    pub(super) fn change_files<T: Default>(&self, change: impl FnOnce(&Disk) -> io::Result<T>) -> T {
        let Some(Ok((_, disk))) = self.0.state.lock().launch.clone() else { return T::default() };
        change(&disk).unwrap_or_else(|error| {
            self.0.setup.log.give_up(format!("the files of {} cannot be changed: {error}", self.name()));
            T::default()
        })
    }
}
