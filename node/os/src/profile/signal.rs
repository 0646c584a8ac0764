//! Keeps `SIGPROF`, the signal of the CPU profiler, away from code that walks a stack.
//!
//! The signal handler walks the stack of the thread that it has interrupted. libgcc and the dynamic linker may take a
//! lock during a stack walk. So a thread would deadlock if the signal arrived while it was already walking its stack.
use std::{mem::zeroed, ptr::null_mut};

/// Runs `work` with `SIGPROF` blocked on this thread. This function itself does not allocate.
pub fn unsampled<T>(work: impl FnOnce() -> T) -> T {
    // SAFETY: zeros are a valid set of signals, and all pointers are to these two sets.
    let before = unsafe {
        let mut blocked = zeroed();
        let mut before = zeroed();
        libc::sigemptyset(&mut blocked);
        libc::sigaddset(&mut blocked, libc::SIGPROF);
        libc::pthread_sigmask(libc::SIG_BLOCK, &blocked, &mut before);
        before
    };
    let result = work();
    // SAFETY: the call only reads the set.
    unsafe { libc::pthread_sigmask(libc::SIG_SETMASK, &before, null_mut()) };
    result
}
