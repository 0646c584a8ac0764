//! Switches threads between their system calls, so that races on memory can show.
//!
//! The seed sets *switch points* at the starts of a few functions. A thread that reaches one is stepped up to one of
//! its next writes to memory, and is held back there while others run. Functions are drawn uniformly, so code that
//! seldom runs gets as much attention as hot code. This is the method of DataCollider (Erickson et al., OSDI 2010).
use iced_x86::Mnemonic;

use crate::{
    Error,
    linux::{
        abi::Address,
        clock::STEP_NS,
        code::Stepper,
        kernel::{Kernel, SplitUpdate},
    },
};

/// A process gets this many switch points with its second thread.
const POINTS: usize = 192;
/// This many are then replaced after each number of turns. That costs about a fiftieth of the time.
const RENEWAL: (usize, u64) = (8, 1_000);
/// The thread is held back at one of this many writes, if it gets there within `INSTRUCTIONS_MAX`.
const WRITES: usize = 4;
const INSTRUCTIONS_MAX: usize = 40;
/// A write this close to the stack pointer goes to the thread's own stack.
const STACK_BYTES: u64 = 1 << 10;
/// A hold lasts for `HOLD_NS_MIN`, doubled up to `HOLD_DOUBLINGS` times.
const HOLD_NS_MIN: u64 = 10_000;
const HOLD_DOUBLINGS: usize = 10;

/// Sets or renews the switch points of the current process, if it is time to. `turn` counts the machine's turns.
pub fn renew(kernel: &mut Kernel, turn: u64) {
    let process = kernel.process();
    let count = match process.image.code.borrow().has_switch_points() {
        _ if process.threads.len() == 1 => return,
        false => POINTS,
        true if turn.is_multiple_of(RENEWAL.1) => RENEWAL.0,
        true => return,
    };
    let seed = kernel.draw_word();
    kernel.with_code(|tracee, code, thread| code.renew_switch_points(tracee, thread.real, count, POINTS, seed));
}

/// Holds back the current thread, which has reached a switch point. Returns false if it is to go on instead.
pub fn preempt(kernel: &mut Kernel) -> Result<bool, Error> {
    if kernel.process().threads.len() == 1 {
        return Ok(false);
    }
    let mut writes_left = kernel.draw(WRITES);
    kernel.with_code(|tracee, code, thread| {
        let mut stepper = Stepper::new(tracee, code, thread.real, &mut thread.registers);
        for _ in 0..INSTRUCTIONS_MAX {
            let Some(effects) = stepper.next() else { break };
            let write = effects.writes.iter().find(|range| range.start.abs_diff(effects.stack_pointer) > STACK_BYTES);
            if let Some(range) = write.filter(|_| writes_left == 0) {
                let instruction = effects.instruction;
                let is_atomic = instruction.has_lock_prefix() || instruction.mnemonic() == Mnemonic::Xchg;
                let split = || SplitUpdate { at: instruction.ip(), address: range.start, bytes: stepper.read(range) };
                thread.split_update = (effects.reads.contains(range) && !is_atomic).then(split);
                break;
            }
            writes_left -= usize::from(write.is_some());
            if !stepper.step()? {
                break;
            }
        }
        Ok::<_, Error>(())
    })?;
    kernel.spend(STEP_NS);
    kernel.thread_mut().held_until_ns = kernel.clock.now_ns + (HOLD_NS_MIN << kernel.draw(HOLD_DOUBLINGS + 1));
    Ok(true)
}

/// Lets an instruction such as `inc [counter]` see the value that it has read before its thread was held back. Without
/// a `lock` prefix, other cores can run between its read and its write.
pub fn write_back(kernel: &mut Kernel) {
    let thread = kernel.thread_mut();
    // A signal handler may have come first. It runs between two instructions, so the read has not happened then.
    if let Some(SplitUpdate { address, bytes, .. }) =
        thread.split_update.take().filter(|it| it.at == thread.registers.rip)
    {
        kernel.process().image.tracee.write(Address(address), &bytes);
    }
}
