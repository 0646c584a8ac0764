//! Runs one thread of a machine at a time, from one system call to the next. The seed chooses the thread.
//!
//! `turn` runs the chosen thread. `long_turn` and `spinners` deal with a thread that makes no call for a long time, and
//! `switches` interrupts threads between their calls. `invariants` checks the kernel after each step.
//!
//! Invariants:
//! - Between two polls every thread is stopped: at a call, at a trap, or before its first instruction.
//! - A step takes simulated time. The next one waits until the simulator's clock has caught up, so the rest of the
//!   simulation runs in between.
mod invariants;
mod long_turn;
mod spinners;
mod switches;
mod turn;

use std::{
    task::{Context, Poll},
    time::Duration,
};

use self::{spinners::Spinners, turn::End};
use super::{
    abi::{Errno, Halt, Pid, Refused},
    calls,
    clock::{ClockKind, Deadline, STEP_NS},
    kernel::{Kernel, OnSignal, Process, Thread},
};
use crate::{Error, Exit, Options};

/// On average, the scheduler chooses a thread anew once in this many steps, even if the current thread could continue.
const STEPS_PER_SWITCH: usize = 16;
/// One in this many boots simulates a busy machine, on which the scheduler occasionally delays a thread.
const STARTS_PER_BUSY: usize = 4;
/// On a busy machine, a thread is delayed once in this many steps, for up to `HOLD_NS_MAX`.
const STEPS_PER_HOLD: usize = 2_000;
const HOLD_NS_MAX: usize = 20_000_000;
/// One in this many boots also switches threads between their system calls.
const STARTS_PER_SWITCHING: usize = 2;
/// All processes are checked once in this many turns.
const TURNS_PER_CHECK: u64 = 256;
/// The length of the instruction `syscall`.
const SYSCALL_BYTES: u64 = 2;

pub struct Scheduler {
    kernel: Kernel,
    options: Options,
    is_busy: bool,
    is_switching: bool,
    spinners: Spinners,
    turns: u64,
    /// Whether the current thread was preempted, so that it has no claim to the next turn.
    is_preempted: bool,
    has_saved_cores: bool,
}

/// A guest that is killed, or that sleeps until the end of the run, is still as it was at the moment for a debugger.
impl Drop for Scheduler {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.save_cores();
        }
    }
}

impl Scheduler {
    pub fn new(mut kernel: Kernel, options: Options) -> Scheduler {
        Scheduler {
            is_busy: kernel.draw(STARTS_PER_BUSY) == 0,
            is_switching: kernel.draw(STARTS_PER_SWITCHING) == 0 && options.switches_threads,
            kernel,
            options,
            spinners: Spinners::default(),
            turns: 0,
            is_preempted: false,
            has_saved_cores: false,
        }
    }

    pub fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<Exit, Error>> {
        self.save_cores();
        let advanced = self.advance(cx);
        if let Some(folder) = self.kernel.core_folder.take().filter(|_| matches!(advanced, Err(Error::Hangs(_)))) {
            self.kernel.save_cores(&folder);
        }
        let Some(ending) = advanced.map(|()| self.kernel.exit).transpose() else { return Poll::Pending };
        invariants::check_all(&self.kernel);
        self.kernel.outputs.iter().for_each(|lines| lines.flush());
        Poll::Ready(ending)
    }

    fn save_cores(&mut self) {
        if let Some(folder) = self.kernel.machine.core_folder().filter(|_| !self.has_saved_cores) {
            self.has_saved_cores = true;
            self.kernel.save_cores(&folder);
        }
    }

    fn advance(&mut self, cx: &mut Context<'_>) -> Result<(), Error> {
        let kernel = &mut self.kernel;
        let machine_ns = kernel.clock.follow(&*kernel.machine);
        kernel.forget_old_crash();
        for (pid, signal) in kernel.control.take_signals(cx.waker()) {
            match pid {
                Some(pid) => kernel.signal_from_outside(pid, signal),
                None => kernel.signal_main_processes(signal),
            }
        }
        if !kernel.has_command {
            kernel.serve_containers()?;
        }
        while self.kernel.clock.now_ns <= machine_ns && self.kernel.exit.is_none() {
            self.kernel.network.refresh(cx.waker());
            self.kernel.expire_timers();
            if !self.choose() {
                self.spinners.survey(&self.kernel, &self.options);
                self.wake_at_deadline(cx);
                return Ok(());
            }
            let before_ns = self.kernel.clock.now_ns;
            self.step()?;
            assert!(self.kernel.clock.now_ns >= before_ns, "the monotonic clock never goes back");
            invariants::check_current(&self.kernel);
        }
        self.spinners.survey(&self.kernel, &self.options);
        self.kernel.machine.wake_after(Duration::from_nanos(self.kernel.clock.now_ns - machine_ns), cx.waker());
        Ok(())
    }

    fn wake_at_deadline(&self, cx: &Context<'_>) {
        let Kernel { processes, machine, clock, .. } = &self.kernel;
        let threads =
            processes.values().filter(|process| !process.is_stopped).flat_map(|process| process.threads.values());
        let deadlines = threads.filter_map(|thread| match thread.held_until_ns {
            ns if ns > clock.now_ns => Some(Deadline { clock: ClockKind::Monotonic, ns }),
            _ if thread.watch.is_some() && thread.watch_until_ns < u64::MAX => {
                Some(Deadline { clock: ClockKind::Monotonic, ns: thread.watch_until_ns })
            }
            _ => thread.wait()?.deadline,
        });
        let deadlines = deadlines.chain(self.spinners.deadlines(&self.kernel, &self.options));
        let deadlines =
            deadlines.chain(self.kernel.timer_deadlines()).filter(|deadline| deadline.clock != ClockKind::Cpu);
        if let Some(left_ns) = deadlines.map(|deadline| clock.left_ns(deadline, 0)).min() {
            machine.wake_after(Duration::from_nanos(left_ns), cx.waker());
            machine.wake_at_jump(cx.waker());
        }
    }

    fn is_ready(&self, process: &Process, tid: Pid, thread: &Thread) -> bool {
        let clock = &self.kernel.clock;
        let has_signal = || process.pending.set() | thread.pending.set() != 0 && process.deliverable(tid) != 0;
        let can_go_on = thread.wait().is_none_or(|wait| {
            wait.wakeup.is_woken()
                || wait.deadline.is_some_and(|deadline| clock.left_ns(deadline, process.cpu_ns) == 0)
                || (wait.on_signal != OnSignal::Finish && has_signal())
        });
        let is_due = || thread.watch_until_ns <= clock.now_ns || has_signal();
        let can_go_on =
            can_go_on && thread.watch.as_ref().is_none_or(|watch| is_due() || watch.has_changed(&process.image.tracee));
        process.fatal_signal.is_some() || (can_go_on && !process.is_stopped && thread.held_until_ns <= clock.now_ns)
    }

    /// Makes a ready thread the current one. Returns false if there is none.
    fn choose(&mut self) -> bool {
        let may_go_on =
            self.kernel.has_thread() && self.is_ready(self.kernel.process(), self.kernel.tid, self.kernel.thread());
        if !std::mem::take(&mut self.is_preempted) && may_go_on && self.kernel.draw(STEPS_PER_SWITCH) > 0 {
            return true;
        }
        let mut ready = Vec::new();
        for (pid, process) in &self.kernel.processes {
            let threads = process.threads.iter().filter(|(tid, thread)| self.is_ready(process, **tid, thread));
            ready.extend(threads.map(|(tid, _)| (*pid, *tid)));
        }
        if !ready.is_empty() {
            (self.kernel.pid, self.kernel.tid) = ready[self.kernel.draw(ready.len())];
        }
        !ready.is_empty()
    }

    /// Answers the call of the current thread, and runs the thread up to its next stop.
    fn step(&mut self) -> Result<(), Error> {
        self.kernel.enter_container();
        if let Some(signal) = self.kernel.process().fatal_signal {
            self.kernel.end_process(Exit::Signal(signal));
            return Ok(());
        }
        if self.kernel.thread().call.is_some() && !self.answer()? {
            return Ok(());
        }
        let kernel = &mut self.kernel;
        if kernel.has_thread() {
            self.spinners.wake(kernel);
        }
        while let Some(info) = kernel.next_handled_signal() {
            kernel.enter_handler(info);
        }
        if !kernel.has_thread() || kernel.process().is_stopped || kernel.process().fatal_signal.is_some() {
            return Ok(());
        }
        if self.is_busy && kernel.draw(STEPS_PER_HOLD) == 0 {
            kernel.thread_mut().held_until_ns = kernel.clock.now_ns + kernel.draw(HOLD_NS_MAX) as u64;
            return Ok(());
        }
        self.run()
    }

    /// Answers the call of the current thread. Returns whether the call is over.
    fn answer(&mut self) -> Result<bool, Error> {
        let kernel = &mut self.kernel;
        if !kernel.has_waited() {
            kernel.call().began_ns = kernel.clock.now_ns;
            self.spinners.has_called(kernel);
        }
        let mut request = calls::Request::of(kernel);
        let answer = request.answer(kernel);
        let is_refused = matches!(answer, Err(Refused(_)));
        let mut interruption = None;
        let result = match answer {
            Ok(result) => result,
            Err(Errno(number) | Refused(number)) => -i64::from(number),
            Err(Halt::Broken(error)) => return Err(*error),
            Err(Halt::Wait) => {
                let on_signal = kernel.thread().wait().expect("a call that blocks has a wait").on_signal;
                let signal = if on_signal == OnSignal::Finish { None } else { kernel.next_handled_signal() };
                let Some(info) = signal else { return Ok(false) };
                let restarts =
                    on_signal == OnSignal::Restart && kernel.process().action(info.signal).has(libc::SA_RESTART);
                interruption = Some((info, restarts));
                -i64::from(libc::EINTR)
            }
        };
        kernel.spend(STEP_NS);
        let call = request.describe(&kernel.exchange, result);
        if is_refused {
            kernel.machine.refused(&call);
        }
        kernel.machine.returned(call);
        // A call that ends the thread or replaces its registers has no result.
        if kernel.has_thread() && kernel.thread_mut().call.take().is_some() {
            let Thread { registers, blocked, saved_blocked, .. } = kernel.thread_mut();
            registers.rax = result as u64;
            match interruption {
                None => *blocked = saved_blocked.take().unwrap_or(*blocked),
                Some((info, restarts)) => {
                    if restarts {
                        registers.rax = registers.orig_rax;
                        registers.rip -= SYSCALL_BYTES;
                    }
                    kernel.enter_handler(info);
                }
            }
        }
        Ok(true)
    }

    /// Gives the current thread its turn.
    fn run(&mut self) -> Result<(), Error> {
        let kernel = &mut self.kernel;
        self.turns += 1;
        if self.turns.is_multiple_of(TURNS_PER_CHECK) {
            invariants::check_all(kernel);
        }
        if self.is_switching {
            switches::renew(kernel, self.turns);
        }
        let rounds = self.spinners.rounds(kernel);
        let end = turn::run(kernel, &self.options, rounds)?;
        self.is_preempted = end != End::Stopped;
        if self.is_preempted { self.spinners.preempted(kernel, end, rounds, &self.options) } else { Ok(()) }
    }
}
