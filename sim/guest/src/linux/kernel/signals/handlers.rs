//! Enters and leaves signal handlers, as `x64_setup_rt_frame` and `rt_sigreturn` do in Linux. See `sigreturn(2)`.
//!
//! ```text
//! | return address | ucontext: flags, link, stack, registers, mask | siginfo | vector registers | red zone |
//! ```
use crate::linux::kernel::{
    Kernel,
    pending::{SigInfo, UNBLOCKABLE, bit},
    process::Action,
};
use crate::{
    Exit,
    linux::{
        abi::{Address, Answer, bits_if, pack, padded},
        tracee::{Registers, VECTOR_BYTES},
    },
};

/// The part of the stack below the stack pointer that a function may use.
const RED_ZONE_BYTES: u64 = 128;
/// The offsets in a `ucontext_t`.
const REGISTERS: usize = 40;
const VECTOR_POINTER: usize = 224;
const MASK: usize = 296;
const CONTEXT_BYTES: u64 = 304;
/// The size of a signal frame without the vector registers. This size leaves the stack aligned as after a `call`.
const FRAME_BYTES: usize = 456;
/// The direction flag and the trap flag, which are clear when a function is called.
const CLEARED_FLAGS: u64 = 0x500;

/// Returns the registers in the order of an `mcontext_t`.
fn saved(registers: &mut Registers) -> [&mut u64; 18] {
    let Registers { r8, r9, r10, r11, r12, r13, r14, r15, rdi, rsi, rbp, rbx, rdx, rax, rcx, rsp, rip, eflags, .. } =
        registers;
    [r8, r9, r10, r11, r12, r13, r14, r15, rdi, rsi, rbp, rbx, rdx, rax, rcx, rsp, rip, eflags]
}

impl Kernel {
    /// Sets up the current thread to run this signal's handler. If the frame does not fit on the stack, the process
    /// ends.
    pub fn enter_handler(&mut self, info: SigInfo) {
        let action = self.process().action(info.signal);
        if action.has(libc::SA_RESETHAND) {
            self.process_mut().settings.actions[info.signal as usize].handler = Action::default().handler;
        }
        let thread = self.thread_mut();
        let before = thread.registers;
        let stack = thread.alt_stack;
        let switches = action.has(libc::SA_ONSTACK) && stack.size > 0 && !stack.contains(before.rsp);
        let top = if switches { stack.base.wrapping_add(stack.size) } else { before.rsp.wrapping_sub(RED_ZONE_BYTES) };
        let vectors = top.wrapping_sub(VECTOR_BYTES as u64) & !63;
        let start = vectors.wrapping_sub(FRAME_BYTES as u64);
        let mask = thread.saved_blocked.take().unwrap_or(thread.blocked);
        let registers = saved(&mut thread.registers).map(|register| *register);
        // In `struct sigcontext`, the general registers are followed by the segment selectors, `err`, `trapno`,
        // `oldmask`, the fault address and the pointer to the vector registers.
        let context =
            pack!([0_u64; 2], stack.encode(before.rsp), registers, [before.cs, 0, 0, mask], info.source, vectors);
        let frame = [pack!(action.restorer), padded(&context, MASK), pack!(mask), info.encode()].concat();
        let frame = [&padded(&frame, FRAME_BYTES), &thread.real.vector_registers()[..VECTOR_BYTES]].concat();
        thread.blocked |= action.mask | bits_if(!action.has(libc::SA_NODEFER), bit(info.signal));
        thread.registers = Registers {
            rip: action.handler,
            rsp: start,
            rdi: info.signal as u64,
            rsi: start.wrapping_add(8 + CONTEXT_BYTES),
            rdx: start.wrapping_add(8),
            rax: 0,
            eflags: before.eflags & !CLEARED_FLAGS,
            ..before
        };
        let overflows = (switches || stack.contains(before.rsp)) && !stack.contains(start);
        if overflows || self.put_unhashed(Address(start), &frame).is_err() {
            self.end_process(Exit::Signal(libc::SIGSEGV));
        }
    }

    /// Restores the current thread's registers and signal mask from its signal frame, which the handler may have
    /// changed.
    pub fn leave_handler(&mut self) -> Answer<()> {
        let context: Vec<u64> = self.get_all(Address(self.thread().registers.rsp), CONTEXT_BYTES as usize / 8)?;
        let vectors = self.get_all(Address(context[VECTOR_POINTER / 8]), VECTOR_BYTES)?;
        let thread = self.thread_mut();
        thread.real.set_vector_registers(&vectors);
        for (register, value) in saved(&mut thread.registers).into_iter().zip(&context[REGISTERS / 8..]) {
            *register = *value;
        }
        thread.blocked = context[MASK / 8] & !UNBLOCKABLE;
        thread.call = None;
        Ok(())
    }
}
