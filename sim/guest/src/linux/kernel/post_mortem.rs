//! Describes threads that have crashed or hang, and saves the processes for a debugger.
use std::{fmt, fs, path::Path, sync::Arc};

use super::{Kernel, Process};
use crate::{
    Exit, Report,
    linux::{
        abi::Pid,
        clock::SECOND_NS,
        debug::{Backtrace, CoreDump, ThreadState, backtrace},
    },
};

/// The signals by which a process ends because of its own mistake.
const CRASHES: [i32; 6] = [libc::SIGILL, libc::SIGTRAP, libc::SIGABRT, libc::SIGBUS, libc::SIGFPE, libc::SIGSEGV];

struct Description {
    headline: String,
    backtrace: Option<Backtrace>,
}

impl fmt::Display for Description {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.headline)?;
        self.backtrace.iter().try_for_each(|backtrace| backtrace.fmt(f))
    }
}

impl Kernel {
    /// Returns a sentence that says what a thread does, followed by its backtrace.
    pub fn describe_thread(&self, pid: Pid, tid: Pid, what: &str) -> Report {
        let found = self.processes.get(&pid).and_then(|process| Some((&process.image, process.threads.get(&tid)?)));
        let name = found.map(|(_, thread)| String::from_utf8_lossy(&thread.name)).unwrap_or_default();
        Arc::new(Description {
            headline: format!("the thread {tid} ({name}) {what}"),
            backtrace: found.map(|(image, thread)| backtrace(&image.tracee, &image.code.borrow(), &thread.registers)),
        })
    }

    /// Called before the current process ends by a signal.
    pub(super) fn note_crash(&mut self, signal: i32) {
        if CRASHES.contains(&signal) {
            self.crash_ns = Some(self.clock.now_ns);
            let process = self.process();
            let tid = process.fatal_thread.filter(|tid| process.threads.contains_key(tid)).unwrap_or(self.tid);
            self.control.set_crash(Some(self.describe_thread(self.pid, tid, &format!("got {}", Exit::Signal(signal)))));
            self.core_folder.iter().for_each(|folder| save_core(process, tid, signal, folder));
        }
    }

    /// Forgets a crash that the program has survived, because it would not explain a later failure.
    pub fn forget_old_crash(&mut self) {
        if self.crash_ns.take_if(|crash_ns| *crash_ns + SECOND_NS < self.clock.now_ns).is_some() {
            self.control.set_crash(None);
        }
    }

    /// Saves all processes. Until `core_folder` is cleared, a process that crashes is saved again.
    pub fn save_cores(&mut self, folder: &Path) {
        self.processes.values().for_each(|process| save_core(process, self.tid, 0, folder));
        self.core_folder = Some(folder.to_owned());
    }
}

/// Writes the core file, and beside it a text that says how to open it. A debugger selects the thread `selected`.
fn save_core(process: &Process, selected: Pid, signal: i32, folder: &Path) {
    let pid = process.identity.pid;
    let tracee = &process.image.tracee;
    let threads =
        process.threads.iter().map(|(tid, it)| ThreadState { tid: *tid, real: it.real, registers: it.registers });
    let mut threads = Vec::from_iter(threads);
    threads.sort_by_key(|thread| thread.tid != selected);
    let code = process.image.code.borrow();
    let dump = CoreDump { tracee, modules: code.modules(), pid, name: process.name(), threads, signal };
    let commands = dump.save(folder).unwrap_or_else(|error| format!("It could not be saved: {error}\n"));
    let command_line = String::from_utf8_lossy(&tracee.proc_file("cmdline")).replace(['\0', '\n'], " ");
    // If not even this can be written, the caller finds no file, and says so.
    let _ = fs::write(
        folder.join(format!("core.{pid}.txt")),
        format!("process {pid}: {}\n{commands}", command_line.trim()),
    );
}
