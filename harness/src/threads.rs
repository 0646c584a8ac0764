//! Fails a run whose program starts a thread.
//!
//! Simulated time does not wait for another thread, so the test could end, and pass, before that thread has done its
//! work. The result would depend on the speed of the machine. Refusing the thread gives the same verdict in every run.
use std::{cell::Cell, thread};

const WHY: &str = "Simulated time does not wait for that thread, so the test could pass before the work is done";

thread_local! {
    // Whether this thread is forbidden to start threads. The type must have no destructor, so that the value can still
    // be read if the thread starts another thread while it exits.
    static ARE_REFUSED: Cell<bool> = const { Cell::new(false) };
}

/// Forbids the calling thread, which runs a simulation, to start other threads from now on.
pub fn refuse() {
    ARE_REFUSED.set(true);
    #[cfg(all(target_os = "linux", target_env = "gnu", not(target_feature = "crt-static")))]
    glibc::keep();
}

/// Nothing is refused during a panic: a second panic would abort the process, and the run has already failed.
fn is_refused() -> bool {
    ARE_REFUSED.get() && !thread::panicking()
}

/// Returns the name for a blocking thread of tokio, or panics if threads are refused. Tokio calls this inside
/// `spawn_blocking`, before it starts the thread, so the panic's backtrace shows the offending call.
pub fn name_for_blocking_work() -> String {
    assert!(
        !is_refused(),
        "the program calls `spawn_blocking`, or something that uses it, such as `tokio::fs` or `lookup_host`. {WHY}. \
         In the test, do the work in place, with `sleep` for the time that it takes. If no check depends on it, say \
         `Test::allow_threads`"
    );
    "tokio-blocking".to_owned()
}

/// This module replaces `pthread_create(3)` in the whole test binary. A statically linked binary is left alone, because
/// it could not look up the original function.
#[cfg(all(target_os = "linux", target_env = "gnu", not(target_feature = "crt-static")))]
mod glibc {
    use std::{
        ffi::{c_char, c_int, c_void},
        hint::black_box,
        mem, panic, ptr,
    };

    use super::{WHY, is_refused};

    const RTLD_NEXT: *mut c_void = ptr::without_provenance_mut(usize::MAX);
    const EPERM: c_int = 1;

    type Create = unsafe extern "C" fn(*mut c_void, *const c_void, *const c_void, *mut c_void) -> c_int;

    unsafe extern "C" {
        fn dlsym(handle: *mut c_void, name: *const c_char) -> *mut c_void;
    }

    /// Keeps the linker from dropping `pthread_create`, which nothing else in this crate refers to.
    pub fn keep() {
        black_box(pthread_create as Create);
    }

    /// # Safety
    /// The caller must meet the requirements of `pthread_create(3)`.
    #[unsafe(no_mangle)]
    unsafe extern "C" fn pthread_create(
        thread: *mut c_void,
        attributes: *const c_void,
        start: *const c_void,
        argument: *mut c_void,
    ) -> c_int {
        if is_refused() {
            // No panic may leave this function. A caught panic still fails the run, with its backtrace.
            let _ = panic::catch_unwind(|| {
                panic!(
                    "the program starts a thread. {WHY}. Use `tokio::spawn` in its place, or start the thread before \
                     the test runs. If no check depends on it, say `Test::allow_threads`"
                )
            });
            return EPERM;
        }
        // SAFETY: the name ends with a zero, and glibc's function has this type.
        let create =
            unsafe { mem::transmute::<*mut c_void, Option<Create>>(dlsym(RTLD_NEXT, c"pthread_create".as_ptr())) };
        // SAFETY: the arguments are the caller's, unchanged.
        unsafe { create.expect("glibc has this function")(thread, attributes, start, argument) }
    }
}
