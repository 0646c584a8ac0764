//! The start and the end of threads, and of the program. See `clone(2)`, `_exit(2)` and `execve(2)`.
use std::path::Path;

use syscalls::Sysno;

use super::{Args, futex::ALL_BITS};
use crate::{
    Exit,
    linux::{
        answer::{Answer, Halt, errno, not_simulated},
        launch::prepare_program,
        process::Process,
        ptrace::{Stop, Until, with_arguments},
    },
};

const NO_CHILDREN: &str = "A program may start threads, but no other process. If this is a script or a shim, name the program \
                           that it starts. Otherwise make each process a program of its own";

pub fn answer(process: &mut Process, call: Sysno, args: Args) -> Option<Answer> {
    Some(match call {
        Sysno::clone if args[0] as i32 & libc::CLONE_THREAD != 0 => process.start_thread(args),
        Sysno::clone | Sysno::fork | Sysno::vfork => not_simulated(format!("{call} for a child process"), NO_CHILDREN),
        Sysno::wait4 | Sysno::waitid => errno(libc::ECHILD),
        Sysno::set_tid_address => {
            process.thread().clears = args[0];
            Ok(process.id_of(process.current).into())
        }
        Sysno::exit if process.threads.len() > 1 => process.end_thread(),
        Sysno::exit | Sysno::exit_group => Err(Exit::Code(args[0] as i32 & 0xff).into()),
        Sysno::execve => process.execute(args),
        _ => return None,
    })
}

impl Process {
    fn start_thread(&mut self, [flags, _, id_for_parent, id_for_child, ..]: Args) -> Answer {
        let has = |flag: i32| flags as i32 & flag != 0;
        let parent = self.thread().tid;
        let Stop::Cloned(child) = self.tracee.resume(parent, Until::Return, 0)? else { return self.result_of_kernel() };
        self.tracee.resume(parent, Until::Return, 0)?;
        let number = self.add_thread(child);
        let id = self.id_of(number);
        if has(libc::CLONE_PARENT_SETTID) {
            self.put(id_for_parent, id)?;
        }
        if has(libc::CLONE_CHILD_SETTID) {
            self.put(id_for_child, id)?;
        }
        if has(libc::CLONE_CHILD_CLEARTID) {
            self.threads.get_mut(&number).expect("it was just added").clears = id_for_child;
        }
        Ok(id.into())
    }

    fn end_thread(&mut self) -> Answer {
        let thread = self.threads.remove(&self.current).expect("the current thread lives");
        // The first thread does not really exit but stays stopped, because the simulator needs its id to access the
        // memory of the process.
        if thread.tid != self.tracee.first_thread() {
            self.tracee.resume(thread.tid, Until::NextCall, 0)?;
        }
        if thread.clears != 0 {
            let _ = self.poke(thread.clears, 0u32); // A detached thread may have freed this memory.
            self.wake(thread.clears, 1, ALL_BITS);
        }
        Ok(0)
    }

    /// Answers `execve(2)`. Scripts need it, because in `#!/usr/bin/env python3` it is how `env` starts the
    /// interpreter.
    fn execute(&mut self, mut args: Args) -> Answer {
        let tid = self.thread().tid;
        if self.threads.len() > 1 || tid != self.tracee.first_thread() {
            return not_simulated("execve while it has other threads", "Name the program that it starts");
        }
        args[0] = self.real_path(args[0], 0)?;
        let registers = with_arguments(self.call().registers, args);
        self.tracee.set_registers(tid, &registers);
        if self.tracee.resume(tid, Until::Return, 0)? != Stop::Executed {
            return self.result_of_kernel();
        }
        self.tracee.resume(tid, Until::Return, 0)?;
        let random = self.draw_bytes(16).try_into().expect("there are 16");
        prepare_program(&mut self.tracee, &random).map_err(|error| Halt::End(Err(error)))?;
        self.signals.forget_handlers();
        self.files.retain(|fd| Path::new(&format!("/proc/{}/fd/{fd}", tid.0)).is_symlink());
        self.thread().clears = 0;
        self.thread().call = None;
        Ok(0)
    }
}
