//! Lets a command print a final message when it is interrupted, and makes its child processes exit when it does.
use std::{
    process::Command,
    sync::{
        atomic::{AtomicI32, Ordering::SeqCst},
        mpsc::{self, RecvTimeoutError},
    },
    thread,
    time::Duration,
};

const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The signal that has arrived, or 0.
static SIGNAL: AtomicI32 = AtomicI32::new(0);

/// Records the signal. A second signal then ends the process immediately.
extern "C" fn note(signal: i32) {
    SIGNAL.store(signal, SeqCst);
    set_handler(signal, libc::SIG_DFL);
}

fn set_handler(signal: i32, handler: libc::sighandler_t) -> libc::sighandler_t {
    // SAFETY: the only handler is `note`, which is async-signal-safe.
    unsafe { libc::signal(signal, handler) }
}

pub fn is_interrupted() -> bool {
    SIGNAL.load(SeqCst) != 0
}

/// Waits a moment for a signal. Ctrl-C may end a child process before this process has handled it.
pub fn await_signal() {
    const CHECKS: u32 = 10;
    (0..CHECKS).take_while(|_| !is_interrupted()).for_each(|_| thread::sleep(CHECK_INTERVAL));
}

/// Does the work. If SIGINT or SIGTERM arrives meanwhile, calls `last_word`, and then lets the signal end the process.
pub fn interruptible(work: impl FnOnce() + Send, last_word: impl FnOnce()) {
    let earlier = [libc::SIGINT, libc::SIGTERM].map(|signal| {
        let handler = set_handler(signal, note as extern "C" fn(i32) as libc::sighandler_t);
        // A signal that was ignored stays ignored. For example, a shell makes its background jobs ignore SIGINT.
        if handler == libc::SIG_IGN {
            set_handler(signal, handler);
        }
        (signal, handler)
    });
    let (working, done) = mpsc::channel::<()>();
    thread::scope(|scope| {
        scope.spawn(move || {
            work();
            drop(working);
        });
        while done.recv_timeout(CHECK_INTERVAL) == Err(RecvTimeoutError::Timeout) && !is_interrupted() {}
        for (signal, handler) in earlier {
            set_handler(signal, handler);
        }
        if is_interrupted() {
            last_word();
            // SAFETY: the call touches no memory.
            unsafe { libc::raise(SIGNAL.load(SeqCst)) };
        }
    });
}

/// Makes Linux kill the child when the thread that starts it ends (`PR_SET_PDEATHSIG` in `prctl(2)`).
#[cfg(target_os = "linux")]
pub fn end_with_parent(child: &mut Command) {
    use std::{
        io,
        os::unix::process::{CommandExt, parent_id},
        process,
    };
    let parent = process::id();
    let bind = move || {
        // SAFETY: the call touches no memory.
        unsafe { libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL as libc::c_ulong) };
        if parent_id() == parent { Ok(()) } else { Err(io::Error::from_raw_os_error(libc::ESRCH)) }
    };
    // SAFETY: the closure makes only system calls.
    unsafe { child.pre_exec(bind) };
}

/// Does nothing on systems other than Linux. There the child finishes its run, unless it also receives the signal that
/// interrupted its parent.
#[cfg(not(target_os = "linux"))]
pub fn end_with_parent(_: &mut Command) {}
