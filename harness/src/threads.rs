//! Fails a run whose program starts a thread.
//!
//! Simulated time does not wait for another thread. So the test may end, and pass, before that thread has done its work. Whether it
//! does depends on the speed of the machine. Therefore the start is refused, and the verdict is the same in every run.
use std::{cell::Cell, thread};

const WHY: &str = "Simulated time does not wait for that thread, so the test could pass before the work is done";

thread_local! {
    // It needs no destructor, because a thread may start another one while it ends.
    static ARE_REFUSED: Cell<bool> = const { Cell::new(false) };
}

/// From now on this thread, which runs a simulation, may start no other.
pub fn refuse() {
    ARE_REFUSED.set(true);
    #[cfg(all(target_os = "linux", target_env = "gnu", not(target_feature = "crt-static")))]
    glibc::keep();
}

/// A second panic would end the whole process, and the run has failed already.
fn is_refused() -> bool {
    ARE_REFUSED.get() && !thread::panicking()
}

/// Tokio asks for this name within `spawn_blocking`, before it starts a thread. So the backtrace of the panic shows the call.
pub fn name_for_blocking_work() -> String {
    assert!(
        !is_refused(),
        "the program calls `spawn_blocking`, or something that uses it, such as `tokio::fs` or `lookup_host`. {WHY}. In the test, \
         do the work in place, with `sleep` for the time that it takes. If no check depends on it, say `Test::allow_threads`"
    );
    "tokio-blocking".to_owned()
}

/// Replaces glibc's function in the whole program. A program that is linked statically would have no way to the original.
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

    /// Nothing else in this crate refers to the function, and then the linker might leave it out.
    pub fn keep() {
        black_box(pthread_create as Create);
    }

    /// # Safety
    /// As for the function of glibc.
    #[unsafe(no_mangle)]
    unsafe extern "C" fn pthread_create(
        thread: *mut c_void,
        attributes: *const c_void,
        start: *const c_void,
        argument: *mut c_void,
    ) -> c_int {
        if is_refused() {
            // No panic may leave this function. One that is caught fails the run all the same, with its backtrace.
            let _ = panic::catch_unwind(|| {
                panic!(
                    "the program starts a thread. {WHY}. Use `tokio::spawn` in its place, or start the thread before the test \
                     runs. If no check depends on it, say `Test::allow_threads`"
                )
            });
            return EPERM;
        }
        // SAFETY: the name ends with a zero, and glibc's function has this type.
        let create =
            unsafe { mem::transmute::<*mut c_void, Option<Create>>(dlsym(RTLD_NEXT, c"pthread_create".as_ptr())) };
        // SAFETY: passed on as it came.
        unsafe { create.expect("glibc has this function")(thread, attributes, start, argument) }
    }
}
