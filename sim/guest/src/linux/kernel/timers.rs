//! Lets the timers of a machine expire.
use std::rc::Weak;

use super::{
    Kernel,
    pending::SigInfo,
    process::{Process, SignalTimer, TimerId},
};
use crate::linux::clock::Deadline;

impl Kernel {
    pub fn expire_timers(&mut self) {
        self.timer_files.retain(|timer| timer.upgrade().map(|timer| timer.advance(&self.clock, 0)).is_some());
        let mut signals = Vec::new();
        for (pid, process) in &self.processes {
            for SignalTimer { timer, info, thread, .. } in process.timers.values() {
                if timer.advance(&self.clock, process.cpu_ns) {
                    let overruns = timer.expirations.take() - 1;
                    let source = if info.code == libc::SI_TIMER { [info.source[0], overruns as u32] } else { [0; 2] };
                    signals.push((*pid, *thread, SigInfo { source, ..*info }));
                }
            }
        }
        for (pid, thread, info) in signals {
            self.send_signal(pid, thread, info);
        }
    }

    /// Returns the next expiration of each timer that is armed.
    pub fn timer_deadlines(&self) -> impl Iterator<Item = Deadline> {
        let with_signals = self.processes.values().flat_map(|process| process.timers.values());
        let timers =
            with_signals.map(|timer| timer.timer.clone()).chain(self.timer_files.iter().filter_map(Weak::upgrade));
        timers.filter_map(|timer| timer.next.get())
    }
}

impl Process {
    /// If the signal being delivered comes from a POSIX timer, saves its overrun count for `timer_getoverrun(2)`.
    pub(super) fn record_overruns(&mut self, info: SigInfo) {
        let [id, overruns] = info.source;
        if let Some(timer) = self.timers.get_mut(&TimerId::Posix(id as i32)).filter(|_| info.code == libc::SI_TIMER) {
            timer.overruns = overruns;
        }
    }
}
