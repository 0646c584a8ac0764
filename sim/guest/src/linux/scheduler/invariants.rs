//! Asserts what must be true of a kernel between two steps.
//!
//! A mistake of the simulated kernel would otherwise look like a bug of the guest, such as a thread that never wakes
//! up.
use std::collections::BTreeSet;

use crate::linux::kernel::{INIT, Kernel, Process, Thread, UNBLOCKABLE};

/// Checks the thread that has just taken a step.
pub fn check_current(kernel: &Kernel) {
    if kernel.has_thread() {
        check_thread(kernel, kernel.thread());
    }
}

/// Checks all processes. The time for this grows with the number of threads and descriptors.
pub fn check_all(kernel: &Kernel) {
    let is_running = !kernel.has_command || kernel.processes.contains_key(&kernel.first);
    assert_eq!(is_running, kernel.exit.is_none(), "a machine runs exactly as long as its first process");
    let mut ids: BTreeSet<_> = kernel.zombies.keys().copied().collect();
    for (pid, process) in &kernel.processes {
        assert_eq!(*pid, process.identity.pid, "a process is listed under its id");
        assert!(ids.insert(*pid), "the id {pid} belongs to one process");
        assert!(process.threads.keys().all(|tid| tid == pid || ids.insert(*tid)), "a thread of {pid} has its own id");
        check_process(kernel, process);
    }
    for (pid, zombie) in &kernel.zombies {
        assert_eq!(*pid, zombie.identity.pid, "a zombie is listed under its id");
        assert!(
            kernel.processes.contains_key(&zombie.identity.parent),
            "the zombie {pid} has a parent that can reap it"
        );
    }
    kernel.check_futexes();
}

fn check_process(kernel: &Kernel, process: &Process) {
    let pid = process.identity.pid;
    let parent = process.identity.parent;
    assert!(!process.threads.is_empty(), "the process {pid} ends with its last thread");
    assert!(parent == INIT || (parent < pid && kernel.processes.contains_key(&parent)), "{pid} has an older parent");
    assert!(process.started_ns <= kernel.clock.now_ns, "the process {pid} has started in the past");
    assert!(process.settings.limits.iter().all(|limit| limit.soft <= limit.hard), "no limit of {pid} exceeds its cap");
    assert!(process.descriptors.iter().all(|(fd, _)| fd.0 >= 0), "the descriptors of {pid} are not negative");
    for signal in [libc::SIGKILL, libc::SIGSTOP] {
        assert_eq!(process.action(signal).handler, libc::SIG_DFL as u64, "the signal {signal} cannot be caught");
    }
    let reals: BTreeSet<_> = process.threads.values().map(|thread| thread.real).collect();
    assert_eq!(reals.len(), process.threads.len(), "each thread of {pid} has a real thread of its own");
    process.threads.values().for_each(|thread| check_thread(kernel, thread));
}

fn check_thread(kernel: &Kernel, thread: &Thread) {
    assert_eq!(thread.blocked & UNBLOCKABLE, 0, "SIGKILL and SIGSTOP cannot be blocked");
    assert!(thread.saved_blocked.is_none() || thread.call.is_some(), "only a call replaces the mask of signals");
    assert!(thread.watch.is_none() || thread.call.is_none(), "a thread waits either in a call or in a loop");
    assert!(thread.call.as_ref().is_none_or(|call| call.began_ns <= kernel.clock.now_ns), "a call began in the past");
}
