//! The machine of a pod. It runs from the pod's start to its end, unless a fault keeps it down. Reports show the starts
//! and the ends of its main container as those of its program.
use detcd_guest::{Child, Control, Disk, Exit};
use detcd_history::{Ending, ProgramEvent};
use detcd_sim_core::faults::programs::ProgramMachine;

use super::{Guest, Setup, ending_of};

impl Guest {
    /// Returns the handle for starting containers, unless the machine is down or is being stopped.
    pub(crate) fn control(&self) -> Option<Control> {
        let state = self.0.state.lock();
        state.running.as_ref().filter(|running| !running.is_stopping).map(|running| running.control.clone())
    }

    pub(crate) fn power_losses(&self) -> u64 {
        self.0.state.lock().power_losses
    }

    pub(crate) fn is_to_be_evicted(&self) -> bool {
        let state = self.0.state.lock();
        state.evictions > 0 && !state.is_evicted
    }

    pub(crate) fn mark_evicted(&self) {
        self.0.state.lock().is_evicted = true;
        self.0.setup.log.note(self.name(), "is evicted");
    }

    pub(crate) fn shares_volume_with(&self, other: &Guest) {
        for (own, other) in [(self, other), (other, self)] {
            own.0.state.lock().neighbours.push(other.clone());
        }
    }

    pub(crate) fn main_container_started(&self, main: &Child) {
        let Setup { name, log, disk, .. } = &self.0.setup;
        if let Some(running) = &mut self.0.state.lock().running {
            running.has_program = true;
            running.main = Some(main.clone());
        }
        disk.process_started();
        log.record(name, ProgramEvent::Started);
    }

    /// Tells the checks at once if the main container has ended. The kubelet notices that only a moment later, when a
    /// peer may have taken over already.
    pub(super) fn notice_exit(&self) {
        let Setup { name, reader, store, .. } = &self.0.setup;
        let ended = self.0.state.lock().running.as_mut().and_then(|it| it.main.take_if(|main| main.ending().is_some()));
        if ended.is_some() {
            store.process_ended(name);
            reader.ended(name);
        }
    }

    /// Kubernetes restarts a container after any exit, so only a crash fails the run.
    pub(crate) fn container_ended(&self, container: &str, is_main: bool, exit: Exit, was_stopped: bool) {
        let Setup { name, log, disk, startup, options, .. } = &self.0.setup;
        let mut state = self.0.state.lock();
        let Some(running) = &mut state.running else { return };
        if !is_main && exit != Exit::Code(0) {
            log.note(name, &format!("has a container {container}, which ends with {exit}"));
        } else if is_main && std::mem::take(&mut running.has_program) {
            let how = if was_stopped && exit != Exit::Code(0) { Ending::Killed } else { ending_of(exit) };
            log.record(name, ProgramEvent::Ended { how });
        }
        match exit {
            Exit::Code(0) if is_main => startup.has_succeeded(name),
            Exit::Code(_) | Exit::Signal(libc::SIGKILL | libc::SIGTERM) => {}
            Exit::Signal(libc::SIGABRT) if disk.excuses_exit() || options.may_panic => {}
            Exit::Signal(_) => {
                self.fail(format!("{name} has a container {container}, which ends with {exit}"), running)
            }
        }
    }

    /// Ends the machine for good. Its volumes are unmounted, which syncs them.
    pub(crate) fn remove(&self) {
        self.change_files(Disk::sync);
        self.kill();
        self.abandon();
    }
}
