//! Runs signal handlers. See `sigaction(2)`, `sigaltstack(2)`, `sigreturn(2)` and `signal(7)`.
use std::{
    arch::asm,
    sync::atomic::{AtomicUsize, Ordering::SeqCst},
};

use libc::*;

use crate::calls::support::*;

cases![actions, an_alternate_stack, restarts, vector_registers_survive_a_handler, a_handler_repairs_a_fault];

/// Signal handlers store their observations here, so that the test case can print them afterwards.
static NOTES: [AtomicUsize; 3] = [const { AtomicUsize::new(0) }; 3];

fn raise(signal: i32) -> i64 {
    call!(SYS_tkill, must!(SYS_gettid), signal)
}

fn blocked() -> usize {
    let mut set = 0;
    must!(SYS_rt_sigprocmask, SIG_BLOCK, 0, &mut set, 8);
    set
}

/// Returns the address, the flags and the size of the alternate stack.
fn alternate_stack() -> [usize; 3] {
    let mut stack = [0; 3];
    must!(SYS_sigaltstack, 0, &mut stack);
    stack
}

extern "C" fn take_notes(signal: i32) {
    NOTES[0].store(blocked(), SeqCst);
    NOTES[1].store(alternate_stack()[1], SeqCst);
    NOTES[2].store((&signal).word(), SeqCst);
}

fn actions() {
    let mut old = [0_usize; 4];
    for signal in [0, SIGKILL, 65, SIGUSR1] {
        show!(SYS_rt_sigaction, signal, &[SIG_IGN, 0, 0, usize::MAX], 0, 8);
    }
    show!(SYS_rt_sigaction, SIGUSR1, 0, &mut old, 4);
    show!(SYS_rt_sigaction, SIGUSR1, 0, &mut old, 8);
    see!(old);
    for flags in [0, SA_NODEFER, SA_RESETHAND] {
        set_action(SIGUSR1, take_notes as *const () as usize, flags);
        see!(raise(SIGUSR1), NOTES[0], blocked());
    }
    see!(reap(child(|| _ = raise(SIGUSR1))));
}

fn an_alternate_stack() {
    let size = 1 << 17;
    let start = vec![0_u8; size].leak().word();
    show!(SYS_sigaltstack, &[start, 0, 1]);
    show!(SYS_sigaltstack, &[start, 8, size]);
    show!(SYS_sigaltstack, &[start, 0, size]);
    for flags in [0, SA_ONSTACK] {
        set_action(SIGUSR1, take_notes as *const () as usize, flags);
        see!(raise(SIGUSR1), NOTES[1], (start..start + size).contains(&NOTES[2].load(SeqCst)));
    }
    see!(alternate_stack() == [start, 0, size]);
    show!(SYS_sigaltstack, &[start, SS_DISABLE as usize, size]);
    see!(alternate_stack());
}

fn restarts() {
    let [reader, writer] = new_pipe(0);
    let [socket, _] = pair(SOCK_STREAM);
    let thread = must!(SYS_gettid);
    count_signal(SIGALRM, SA_RESTART);
    let interrupt = || {
        until(|| must!(SYS_tkill, thread, SIGALRM) == 0 && handled() >= 3);
        put(writer, "x")
    };
    see!(woken_by(interrupt, || take(reader)));
    // Use a periodic timer, because a single SIGALRM might arrive before the call that it should interrupt has blocked.
    must!(SYS_setitimer, ITIMER_REAL, &[[0_i64, 10_000]; 2]);
    must!(SYS_setsockopt, socket, SOL_SOCKET, SO_RCVTIMEO, &[DAY, 0], 16);
    let mut left = [0_i64; 2];
    show!(SYS_pause);
    show!(SYS_poll, 0, 0, -1);
    show!(SYS_rt_sigtimedwait, &bit(SIGUSR1), 0, 0, 8);
    show!(SYS_futex, &mut 0, FUTEX_WAIT, 0, &[DAY, 0]);
    show!(SYS_nanosleep, &[DAY, 0], &mut left);
    see!(left[0] > DAY / 2, take(socket));
    count_signal(SIGALRM, 0);
    see!(take(reader));
    show!(SYS_futex, &mut 0, FUTEX_WAIT, 0);
    must!(SYS_flock, file(c"a", ""), LOCK_EX);
    show!(SYS_flock, file(c"a", ""), LOCK_EX);
    must!(SYS_fcntl, writer, F_SETPIPE_SZ, PAGE);
    show!(SYS_write, writer, &[0_u8; 5000], 5000);
}

fn vector_registers_survive_a_handler() {
    extern "C" fn clear(_: i32) {
        // SAFETY: the CPU has AVX, and a function may change these registers.
        unsafe { asm!("vzeroall", clobber_abi("C")) };
        NOTES[0].store(1, SeqCst);
    }
    if !is_x86_feature_detected!("avx") {
        return;
    }
    let mut values = [1_u64, 2, 3, 4];
    let thread = call!(SYS_gettid);
    set_action(SIGUSR1, clear as *const () as usize, 0);
    // SAFETY: the CPU has AVX, the array has the size of the register, and all changed registers are declared.
    unsafe {
        asm!("vmovdqu ymm7, [rdx]", "syscall", "vmovdqu [rdx], ymm7",
                in("rax") SYS_tkill, in("rdi") thread, in("rsi") SIGUSR1, in("rdx") &mut values, clobber_abi("C"));
    }
    see!(values, NOTES[0]);
}

fn a_handler_repairs_a_fault() {
    static VALUE: usize = 7;
    extern "C" fn repair(_: i32, info: &[usize; 3], context: &mut Context) {
        let [_, code, address] = *info;
        NOTES[0].store(code & 0xff, SeqCst);
        NOTES[1].store(address, SeqCst);
        context.registers[REG_RAX as usize] = (&VALUE).word();
    }
    let load = || {
        let mut value = UNMAPPED;
        // SAFETY: the load faults, and then either the process ends or the handler supplies a valid address.
        unsafe { asm!("mov rax, [rax]", inout("rax") value) };
        value
    };
    set_action(SIGSEGV, repair as *const () as usize, SA_SIGINFO);
    see!(load(), NOTES);
    // A segmentation fault kills the process if SIGSEGV is blocked. Clear the dumpable flag first, so that the host
    // does not collect a core dump.
    must!(SYS_prctl, PR_SET_DUMPABLE, 0);
    mask(SIG_BLOCK, SIGSEGV);
    see!(reap(child(|| _ = load())));
}

/// The beginning of the kernel's `ucontext`.
#[repr(C)]
struct Context {
    head: [usize; 5],
    registers: [usize; 23],
}
