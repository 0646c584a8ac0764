//! Runs the current thread for one *turn*: until it makes a system call, gets a signal from a trap, or is preempted.
//!
//! A turn must end at the same instruction in every run. The host's timer comes at a different instruction each time,
//! so it only makes the simulator look at the thread, and never ends a turn by itself.
use std::collections::VecDeque;

use iced_x86::{Instruction, Mnemonic};

use super::{long_turn::LongTurn, switches};
use crate::{
    Error, Options,
    linux::{
        abi::{Answer, Halt},
        clock::STEP_NS,
        code::{Reached, cpu, decode},
        kernel::{Call, Kernel, SigInfo},
        tracee::{READS_MAX, Stop},
    },
};

/// A yield point that is a breakpoint counts for this many rounds, because it takes as long.
const ROUNDS_PER_BREAKPOINT: u64 = 1_000;
/// No program asks the CPU for its features more often in a row. Some use `cpuid` as a barrier in a loop, though.
const QUESTIONS_MAX: u64 = 500;

/// How a turn has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// The thread stands at a system call, or its process has ended or entered a signal handler.
    Stopped,
    /// The thread has used up its rounds, and stands at a yield point.
    OutOfRounds,
    /// The thread stands at a new yield point, in a loop that idles.
    Idles,
}

struct Turn<'a> {
    kernel: &'a mut Kernel,
    options: &'a Options,
    long: LongTurn,
    /// The places at which earlier attempts of this run have found this turn to spin.
    spins: VecDeque<u64>,
    /// The number of emulated instructions that have taken simulated time.
    reads: u64,
    /// The number of those that have asked for the features of the CPU.
    questions: u64,
    signal: Option<SigInfo>,
}

/// Runs the current thread, which may pass yield points `rounds` times.
pub fn run(kernel: &mut Kernel, options: &Options, rounds: u64) -> Result<End, Error> {
    assert!(kernel.thread().call.is_none(), "a thread goes on only after its call was answered");
    assert!(kernel.thread().watch.is_none(), "a thread goes on only after its wait for memory has ended");
    let began_ns = kernel.clock.now_ns;
    let is_this_turn = |spin: &&crate::Spin| spin.thread == kernel.tid && spin.at_ns == began_ns;
    let spins = options.spins.iter().filter(is_this_turn).map(|spin| spin.address).collect();
    kernel.vdso.set_clock(&kernel.clock);
    kernel.vdso.set_rounds(rounds);
    kernel.count_turn_for_cpuid();
    switches::write_back(kernel);
    let mut turn = Turn { kernel, options, long: LongTurn::new(began_ns), spins, reads: 0, questions: 0, signal: None };
    turn.kernel.with_code(|tracee, code, thread| code.enter(tracee, thread.real));
    let end = turn.run().map_err(|halt| match halt {
        Halt::Broken(error) => *error,
        other => unreachable!("a turn has no system call that could give {other:?}"),
    })?;
    if !turn.spins.is_empty() {
        turn.kernel.thread().real.set_breakpoint(None);
    }
    turn.kernel.with_code(|tracee, code, thread| code.leave(tracee, thread.real));
    turn.follow_clock();
    if let Some(info) = turn.signal {
        kernel.force_signal(info);
    }
    Ok(end)
}

impl Turn<'_> {
    fn run(&mut self) -> Answer<End> {
        self.await_next_spin()?;
        loop {
            let end = match self.kernel.with_code(|tracee, _, thread| tracee.run(thread.real, &mut thread.registers))? {
                Stop::Call => {
                    self.kernel.thread_mut().call = Some(Call::default());
                    Some(End::Stopped)
                }
                Stop::Tick => self.long.tick(self.kernel, self.options)?.then_some(End::Idles),
                Stop::Trap { signal, code, address } => {
                    self.trap(SigInfo { signal, code, source: bytemuck::cast(address), value: 0 })?
                }
            };
            if let Some(end) = end {
                return Ok(end);
            }
        }
    }

    /// Adds the time that the thread's reads of the clock have taken.
    fn follow_clock(&mut self) {
        self.kernel.spend(self.kernel.vdso.now_ns().saturating_sub(self.kernel.clock.now_ns));
    }

    /// Waits for a known spin with the CPU's own breakpoint. Generated code may not exist yet when the turn begins,
    /// and an address from an outdated repro file may lie in the middle of an instruction.
    fn await_next_spin(&self) -> Result<(), Error> {
        if self.spins.is_empty() || self.kernel.thread().real.set_breakpoint(self.spins.front().copied()) {
            return Ok(());
        }
        Err(Error::Lost("a thread spins, and this computer has no hardware breakpoints to interrupt it".into()))
    }

    fn trap(&mut self, info: SigInfo) -> Answer<Option<End>> {
        let own = match (info.signal, info.code) {
            (libc::SIGTRAP, libc::TRAP_HWBKPT) if let Some(address) = self.spins.pop_front() => {
                self.kernel.thread().real.set_breakpoint(None);
                if !self.kernel.with_code(|tracee, code, thread| code.add_yield_point(tracee, thread.real, address))? {
                    let what = "spins in code that the simulator cannot change, such as that of a shared mapping";
                    let report = self.kernel.describe_thread(self.kernel.pid, self.kernel.tid, what);
                    return Err(Error::Lost(report.to_string()).into());
                }
                self.await_next_spin()?;
                return Ok(None);
            }
            (libc::SIGTRAP, libc::SI_KERNEL) => {
                self.kernel.with_code(|tracee, code, thread| code.reach(tracee, thread.real, &mut thread.registers))
            }
            _ => None,
        };
        let instruction = match own {
            Some(Reached::YieldPoint) => return Ok(Some(End::OutOfRounds)),
            Some(Reached::Stub) => {
                let left = self.kernel.vdso.rounds();
                self.kernel.vdso.set_rounds(left.saturating_sub(ROUNDS_PER_BREAKPOINT).max(1));
                return Ok(None);
            }
            Some(Reached::SwitchPoint) => {
                self.follow_clock();
                return Ok(switches::preempt(self.kernel)?.then_some(End::Stopped));
            }
            Some(Reached::Emulated(instruction)) => Some(instruction),
            None => self.kernel.with_code(|tracee, code, thread| {
                let is_forbidden = (info.signal, info.code) == (libc::SIGSEGV, libc::SI_KERNEL);
                let mut instruction = is_forbidden.then(|| decode(tracee, thread.registers.rip));
                code.leave_stub(&mut thread.registers);
                if let Some(instruction) = &mut instruction {
                    instruction.set_ip(thread.registers.rip);
                }
                instruction
            }),
        };
        if instruction.is_some_and(|instruction| self.emulate(&instruction)) {
            // A thread that spins on these instructions lets others run, as one does that spins on the clock.
            if self.questions == QUESTIONS_MAX {
                self.kernel.spend(QUESTIONS_MAX * STEP_NS);
            }
            return Ok((self.reads == READS_MAX || self.questions == QUESTIONS_MAX).then_some(End::Stopped));
        }
        self.follow_clock();
        self.kernel.spend(STEP_NS);
        self.signal = Some(info);
        Ok(Some(End::Stopped))
    }

    fn emulate(&mut self, instruction: &Instruction) -> bool {
        // `cpuid` takes no time, so that it makes no difference whether the host could trap it.
        let is_question = matches!(instruction.mnemonic(), Mnemonic::Cpuid | Mnemonic::Xgetbv);
        self.questions += u64::from(is_question);
        self.follow_clock();
        let mut registers = self.kernel.thread().registers;
        let now_ns = self.kernel.clock.now_ns + STEP_NS;
        let is_emulated = cpu::emulate(instruction, &mut registers, now_ns, || self.kernel.draw_word());
        if is_emulated && !is_question {
            self.reads += 1;
            self.kernel.spend(STEP_NS);
            self.kernel.vdso.set_clock(&self.kernel.clock);
        }
        self.kernel.thread_mut().registers = registers;
        is_emulated
    }
}
