//! Runs two more of the quick tests at once than the machine has cores, because many of them mostly wait for servers.
//! `--test-threads` and `RUST_TEST_THREADS` override this.
use std::{env, thread};

/// The loader calls this function before `main`, in which the test runner reads the variable.
#[used]
#[unsafe(link_section = ".init_array")]
static BEFORE_MAIN: extern "C" fn() = set_test_threads;

extern "C" fn set_test_threads() {
    const VARIABLE: &str = "RUST_TEST_THREADS";
    if let (None, Ok(cores)) = (env::var_os(VARIABLE), thread::available_parallelism()) {
        // SAFETY: no other thread runs yet.
        unsafe { env::set_var(VARIABLE, (cores.get() + 2).to_string()) };
    }
}
