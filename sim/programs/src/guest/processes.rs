//! Lets faults target individual processes of a guest.
use detcd_guest::ProcessInfo;
use detcd_sim_core::faults::programs::{ProgramMachine, ProgramProcess};
use regex_lite::Regex;

use super::{Guest, Running};
use crate::calls::shorten;

struct GuestProcess {
    guest: Guest,
    /// The guest's start count when this process was running. Process ids alone are ambiguous, because they may be
    /// reused after the guest restarts.
    start: u64,
    info: ProcessInfo,
    is_first: bool,
}

/// Returns the guest's running processes whose command line matches, ordered by their ids.
pub(super) fn matching(guest: &Guest, pattern: &Regex) -> Vec<Box<dyn ProgramProcess>> {
    let state = guest.0.state.lock();
    let all = state.running.iter().flat_map(|running| running.control.processes()).enumerate();
    let handle = |(place, info)| -> Box<dyn ProgramProcess> {
        Box::new(GuestProcess { guest: guest.clone(), start: state.starts, info, is_first: place == 0 })
    };
    all.filter(|(_, info)| pattern.is_match(&info.command_line)).map(handle).collect()
}

impl ProgramProcess for GuestProcess {
    fn is_first(&self) -> bool {
        self.is_first
    }

    fn kill(&self) -> bool {
        self.if_running(|running| self.signal(running, libc::SIGKILL, "SIGKILL"))
    }

    fn ask_to_stop(&self) {
        self.if_running(|running| self.signal(running, libc::SIGTERM, "SIGTERM"));
    }

    fn pause(&self) {
        self.if_running(|running| {
            *running.process_pauses.entry(self.info.pid).or_default() += 1;
            self.signal(running, libc::SIGSTOP, "SIGSTOP");
        });
    }

    fn resume(&self) -> bool {
        self.if_running(|running| {
            let pauses = running.process_pauses.get_mut(&self.info.pid).expect("the process was paused");
            *pauses -= 1;
            if *pauses == 0 {
                self.signal(running, libc::SIGCONT, "SIGCONT");
            }
        })
    }
}

impl GuestProcess {
    fn if_running(&self, act: impl FnOnce(&mut Running)) -> bool {
        let mut state = self.guest.0.state.lock();
        let is_same = state.starts == self.start;
        let is_listed = |running: &Running| running.control.processes().iter().any(|it| it.pid == self.info.pid);
        state.running.as_mut().filter(|running| is_same && is_listed(running)).map(act).is_some()
    }

    fn signal(&self, running: &Running, signal: i32, name: &str) {
        let ProcessInfo { pid, command_line } = &self.info;
        let text = format!("gets {name} for its process {pid}: {}", shorten(&command_line.replace('\n', " ")));
        self.guest.0.setup.log.note(self.guest.name(), &text);
        running.control.signal_process(*pid, signal);
    }
}
