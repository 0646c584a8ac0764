//! Lets other tasks and threads signal a guest or kill it.
use std::{io, ptr, sync::Arc};

use futures::task::AtomicWaker;
use parking_lot::Mutex;

/// A handle to a guest. Clones refer to the same guest. To pause a guest, do not poll it. To kill it, drop it.
#[derive(Clone, Default)]
pub struct Control(Arc<Shared>);

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    task: AtomicWaker,
}

#[derive(Default)]
struct State {
    signals: Vec<i32>,
    /// The id of the real process. It is cleared before the kernel can reuse the id for another process.
    pid: Option<i32>,
}

impl Control {
    /// Sends a signal, which the guest gets when it runs next.
    pub fn signal(&self, signal: i32) {
        self.0.state.lock().signals.push(signal);
        self.0.task.wake();
    }

    /// Kills the real process, and waits until it is gone. Any thread may do that, even while the guest blocks another
    /// thread.
    pub fn abandon(&self) {
        let Some(pid) = self.0.state.lock().pid.take() else { return };
        // SAFETY: the calls touch no memory. The process leads a group of its own, and each of its threads must be
        // waited for.
        unsafe {
            libc::kill(pid, libc::SIGKILL);
            while libc::waitpid(-pid, ptr::null_mut(), 0) > 0
                || io::Error::last_os_error().kind() == io::ErrorKind::Interrupted
            {}
        }
    }
}

#[cfg(all(target_os = "linux", target_arch = "x86_64"))]
impl Control {
    pub(crate) fn set_pid(&self, pid: Option<i32>) {
        self.0.state.lock().pid = pid;
    }

    /// Takes the signals that were sent since the last call, and registers `task` to be woken by the next signal.
    pub(crate) fn take_signals(&self, task: &std::task::Waker) -> Vec<i32> {
        self.0.task.register(task);
        std::mem::take(&mut self.0.state.lock().signals)
    }
}
