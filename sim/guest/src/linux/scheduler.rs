//! Runs one thread at a time, from one system call to the next. The seed chooses the thread.
//!
//! Invariants:
//! - Between two polls every thread is stopped: at a call, after `rdtsc`, or before its first instruction.
//! - A step takes simulated time. The next one waits until the machine's clock has caught up, so the rest of the
//!   simulation runs in between.
use std::{
    mem,
    task::{Context, Poll},
    time::Duration,
};

use super::{
    answer::{Ending, Halt, WaitOn},
    calls,
    process::{Call, Process, Thread, ThreadNumber, bytes_of},
    ptrace::{Registers, Stop, Tid, Until},
    signals::Action,
    vdso::{self, ClockPage},
};
use crate::{Control, Error, Exit, SystemCall};

/// On average, the scheduler chooses a thread anew once in this many system calls, even if the current thread could
/// continue.
const CALLS_PER_SWITCH: usize = 16;
/// The length of the instruction `syscall`.
const SYSCALL_BYTES: u64 = 2;

pub struct Scheduler {
    process: Process,
    control: Control,
}

impl Scheduler {
    pub fn new(process: Process, control: Control) -> Scheduler {
        Scheduler { process, control }
    }

    pub fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Ending> {
        match self.advance(cx) {
            Ok(()) => Poll::Pending,
            Err(ending) => {
                self.process.files.flush_output();
                Poll::Ready(ending)
            }
        }
    }

    fn advance(&mut self, cx: &mut Context<'_>) -> Result<(), Ending> {
        let machine_ns = self.process.clock.follow(&*self.process.machine);
        for signal in self.control.take_signals(cx.waker()) {
            self.process.signal_process(signal);
        }
        while self.process.clock.now_ns <= machine_ns {
            self.process.files.refresh(self.process.clock.now_ns, cx.waker());
            self.process.assign_signals().map_err(Ok)?;
            let Some(next) = self.choose() else {
                self.wake_at_deadline(machine_ns, cx);
                return Ok(());
            };
            self.process.current = next;
            self.step()?;
        }
        self.process.machine.wake_after(Duration::from_nanos(self.process.clock.now_ns - machine_ns), cx.waker());
        Ok(())
    }

    fn wake_at_deadline(&self, machine_ns: u64, cx: &Context<'_>) {
        let waits = self.process.threads.values().filter_map(|thread| thread.call.as_ref()?.wait);
        let Some(deadline_ns) = waits.filter_map(|wait| wait.deadline_ns).min() else { return };
        self.process.machine.wake_after(Duration::from_nanos(deadline_ns - machine_ns), cx.waker());
    }

    fn is_ready(&self, thread: &Thread) -> bool {
        let Some(Call { wait: Some(wait), is_woken, .. }) = &thread.call else { return true };
        let has_come = match wait.on {
            WaitOn::Time => false,
            WaitOn::Files(changes) => changes != self.process.files.changes(),
            WaitOn::Futex { .. } => *is_woken,
            WaitOn::Signals(set) => set & self.process.signals.pending != 0,
        };
        has_come || thread.interrupt.is_some() || self.process.has_passed(wait.deadline_ns)
    }

    fn choose(&mut self) -> Option<ThreadNumber> {
        let current = self.process.current;
        let may_go_on = self.process.threads.get(&current).is_some_and(|thread| self.is_ready(thread));
        if may_go_on && self.process.draw(CALLS_PER_SWITCH) > 0 {
            return Some(current);
        }
        let ready = self.process.threads.iter().filter(|(_, thread)| self.is_ready(thread));
        let ready: Vec<_> = ready.map(|(number, _)| *number).collect();
        (!ready.is_empty()).then(|| ready[self.process.draw(ready.len())])
    }

    /// Answers the call of the current thread, and runs it up to the next one.
    fn step(&mut self) -> Result<(), Ending> {
        let process = &mut self.process;
        let Some(Call { registers, .. }) = process.thread().call else { return self.run_to_next_call() };
        process.digest = 0;
        process.began_ns();
        let mut restarts = false;
        let result = match calls::answer(process) {
            Ok(result) => result,
            Err(Halt::Errno(number)) => -i64::from(number),
            Err(Halt::End(ending)) => return Err(ending),
            Err(Halt::Wait(wait)) => {
                let Some(handler_restarts) = process.thread().interrupt else {
                    process.call().wait = Some(wait);
                    return Ok(());
                };
                restarts = handler_restarts && wait.restarts;
                -i64::from(libc::EINTR)
            }
        };
        process.clock.spend(vdso::STEP_NS);
        let name = calls::name(registers.orig_rax);
        process.machine.returned(SystemCall { thread: process.current.0, name, result, digest: process.digest });
        let Some(thread) = process.threads.get_mut(&process.current) else { return Ok(()) };
        // The thread has no call any more if it has just replaced its program.
        if let Some(call) = thread.call.take() {
            if call.closes_file() {
                process.files.changed();
            }
            // To restart the call, move the instruction pointer back to its `syscall` instruction. Whether or not the
            // call restarts, its number (`orig_rax`) is set to -1 below, which makes the kernel skip the call if it has
            // not performed it yet.
            let registers = match restarts {
                true => Registers { rax: registers.orig_rax, rip: registers.rip - SYSCALL_BYTES, ..registers },
                false => Registers { rax: result as u64, ..registers },
            };
            process.tracee.set_registers(thread.tid, &Registers { orig_rax: u64::MAX, ..registers });
        }
        self.run_to_next_call()
    }

    fn run_to_next_call(&mut self) -> Result<(), Ending> {
        let process = &mut self.process;
        let tid = process.thread().tid;
        process.thread().interrupt = None;
        for signal in mem::take(&mut process.thread().signals) {
            process.tracee.send_signal(tid, signal);
        }
        let mut signal = 0;
        let mut reads = 0;
        while let Stop::Signal(next) = self.resume(tid, signal).map_err(Ok)? {
            let is_read = next == libc::SIGSEGV && self.answer_rdtsc(tid);
            signal = if is_read { 0 } else { self.admit(tid, next)? };
            reads += u64::from(is_read);
            // End the step after many `rdtsc` reads, so that a thread that spins on the counter lets other threads run.
            // The other clocks have the same limit.
            if reads == vdso::READS_MAX {
                return Ok(());
            }
        }
        let registers = self.process.tracee.registers(tid);
        self.process.thread().call = Some(Call::new(registers));
        Ok(())
    }

    /// Lets a thread run until its next stop. Each time that the guest reads the clock, the clock advances.
    fn resume(&mut self, tid: Tid, signal: i32) -> Result<Stop, Exit> {
        let Process { tracee, clock, .. } = &mut self.process;
        let page: ClockPage = [clock.now_ns, clock.wall_offset_ns, vdso::READS_MAX];
        tracee.write(vdso::CLOCK, bytes_of(&page));
        let stop = tracee.resume(tid, Until::NextCall, signal)?;
        let mut now = [0; 8];
        tracee.read(vdso::CLOCK, &mut now);
        clock.spend(u64::from_le_bytes(now).saturating_sub(clock.now_ns));
        Ok(stop)
    }

    /// Decides what to do with a signal at which a thread has stopped. Returns the signal to deliver, or 0 for none. A
    /// fatal signal ends the guest here and is not passed to the kernel, which would end all threads at once.
    fn admit(&mut self, tid: Tid, signal: i32) -> Result<i32, Ending> {
        let process = &mut self.process;
        match process.signals.action(signal) {
            Action::Ignore => Ok(0),
            Action::Terminate => Err(Ok(Exit::Signal(signal))),
            // `rdtsc` traps with SIGSEGV. If the guest had blocked SIGSEGV at such a trap, the kernel has removed the
            // guest's handler for it.
            Action::Handle { .. } if signal == libc::SIGSEGV && !process.tracee.has_handler(signal) => {
                let call = "rdtsc while it blocks SIGSEGV, and later needs its handler for that signal".into();
                Err(Err(Error::NotSimulated { call, advice: "Let it read another clock" }))
            }
            Action::Handle { .. } => {
                process.signals.handled(signal);
                process.tracee.set_sender(tid, process.pid);
                Ok(signal)
            }
        }
    }

    /// Emulates the instructions that read the CPU's time-stamp counter, which trap. The simulated counter counts
    /// nanoseconds. Returns false if the trap came from any other instruction.
    fn answer_rdtsc(&mut self, tid: Tid) -> bool {
        let Process { tracee, clock, .. } = &mut self.process;
        let registers = tracee.registers(tid);
        let mut code = [0; 3];
        tracee.read(registers.rip, &mut code);
        let registers = match code {
            [0x0f, 0x31, _] => Registers { rip: registers.rip + 2, ..registers },
            [0x0f, 0x01, 0xf9] => Registers { rip: registers.rip + 3, rcx: 0, ..registers },
            _ => return false,
        };
        clock.spend(vdso::STEP_NS);
        tracee.set_registers(tid, &Registers { rax: clock.now_ns & 0xffff_ffff, rdx: clock.now_ns >> 32, ..registers });
        true
    }
}
