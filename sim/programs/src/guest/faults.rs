//! Lets faults hit the machine of a guest.
use std::{net::IpAddr, sync::atomic::Ordering::Relaxed};

use detcd_history::Ending;
use detcd_sim_core::faults::{
    Zeros,
    programs::{Paused, ProgramDisk, ProgramMachine, ProgramProcess},
};
use detcd_world::{clock::SimClock, disk::Paths, seed::Seed};
use regex_lite::Regex;

use super::{Guest, Setup, processes};

impl ProgramMachine for Guest {
    fn name(&self) -> &str {
        &self.0.setup.name
    }

    fn is_called(&self, name: &str) -> bool {
        self.0.setup.calls.are_of(name)
    }

    fn address(&self) -> IpAddr {
        self.0.setup.address.into()
    }

    fn clock(&self) -> &SimClock {
        &self.0.setup.clock
    }

    fn disk(&self) -> &dyn ProgramDisk {
        &self.0.setup.disk
    }

    fn is_server(&self) -> bool {
        self.0.is_server.load(Relaxed)
    }

    fn is_pod(&self) -> bool {
        self.0.setup.options.for_image.is_some()
    }

    fn begin_eviction(&self) {
        self.0.state.lock().evictions += 1;
    }

    fn end_eviction(&self) -> bool {
        let mut state = self.0.state.lock();
        state.evictions -= 1;
        state.is_evicted
    }

    fn leads(&self) -> Option<bool> {
        let Setup { leaders, options, .. } = &self.0.setup;
        leaders.of(&options.name).map(|leader| leader == self.name())
    }

    fn works(&self) -> bool {
        self.0.state.lock().running.as_ref().is_some_and(|running| running.pauses == 0)
    }

    fn processes(&self, pattern: &Regex) -> Vec<Box<dyn ProgramProcess>> {
        processes::matching(self, pattern)
    }

    fn hold(&self) {
        self.0.state.lock().holds += 1;
    }

    fn release(&self) {
        self.0.state.lock().holds -= 1;
        self.start_unless_done();
    }

    fn kill(&self) -> bool {
        self.0.setup.net.kill(self.address());
        self.end_process(Ending::Killed).is_some_and(|running| running.has_program)
    }

    fn ask_to_stop(&self) {
        if let Some(running) = &mut self.0.state.lock().running {
            running.is_stopping = true;
            running.control.signal(libc::SIGTERM);
        }
    }

    fn power_off(&self, torn: Option<Seed>) -> bool {
        match torn {
            Some(seed) => self.lose_power(&mut seed.rng()),
            None => self.lose_power(&mut Zeros),
        }
    }

    fn flip_bits(&self, paths: &Paths, sectors: u64, seed: Seed) -> u64 {
        self.rot(paths, sectors, &mut seed.rng())
    }

    fn pause(&self) -> Option<Paused> {
        let mut state = self.0.state.lock();
        let running = state.running.as_mut()?;
        running.pauses += 1;
        running.process.pause();
        Some(Paused { start: state.starts })
    }

    fn resume(&self, Paused { start }: Paused) -> bool {
        let mut state = self.0.state.lock();
        let is_same = state.starts == start;
        let Some(running) = state.running.as_mut().filter(|_| is_same) else { return false };
        running.pauses -= 1;
        if running.pauses == 0 {
            running.process.resume();
        }
        true
    }
}
