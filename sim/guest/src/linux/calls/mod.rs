//! Answers the system call at which the current thread is stopped.
//!
//! Each call is a function with the call's name, which is also the name of its page in section 2 of the Linux manual.
//! `io` has the calls on descriptors and files, and `tasks` those on processes, signals, memory and time. `table` lists
//! them all, and `arguments` converts the registers to the types of a function's arguments.
//!
//! After a call has waited, its function runs again from the beginning. A function must therefore change nothing until
//! it knows that the call will not wait, or else record what it has done in the call's `progress`.
mod arguments;
mod io;
mod table;
mod tasks;

use syscalls::Sysno;

use self::arguments::Arguments;
use super::{
    abi::{Answer, Pid, Refused},
    kernel::{Exchange, Kernel},
    tracee,
};
use crate::SystemCall;

pub struct Request {
    thread: Pid,
    call: Option<Sysno>,
    arguments: Arguments,
}

impl Request {
    pub fn of(kernel: &Kernel) -> Request {
        let registers = &kernel.thread().registers;
        let arguments = Arguments::new(tracee::arguments(registers));
        Request { thread: kernel.tid, call: Sysno::new(registers.orig_rax as usize), arguments }
    }

    pub fn answer(&mut self, kernel: &mut Kernel) -> Answer {
        if self.call != Some(Sysno::sched_yield) {
            kernel.yields = (0, 0);
        }
        kernel.exchange.digest = 0;
        kernel.exchange.shown.clear();
        kernel.signal_watch.pending.set(kernel.pending_signals());
        table::answer(kernel, self.call.ok_or(Refused(libc::ENOSYS))?, &mut self.arguments)
    }

    pub fn describe(&self, exchange: &Exchange, result: i64) -> SystemCall {
        SystemCall {
            thread: self.thread,
            name: self.call.map_or("unknown", |call| call.name()),
            arguments: self.arguments.describe(&exchange.shown).into(),
            result,
            digest: exchange.digest,
        }
    }
}
