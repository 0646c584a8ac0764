//! Makes system calls and prints their results, so that a test can compare a guest with Linux.
//!
//! The output of a test case must be the same on every Linux from 5.15 on, for every user, on ext4 and tmpfs, and under
//! any load. A case may sleep to make one order of events likely, but its output must not depend on that order.
#[macro_use]
mod support;
mod io;
pub mod machine;
mod tasks;

use std::{env, fs};

use libc::*;

use self::support::*;

/// A case that runs longer than this counts as hung.
const PATIENCE_MS: i32 = 300_000;

/// Runs the cases whose names contain `filter`, each in a process and a folder of its own.
pub fn run(filter: &str) {
    let cases = [io::FAMILIES, tasks::FAMILIES].concat().concat();
    for (name, case) in cases.into_iter().filter(|(name, _)| name.contains(filter)) {
        println!("case {name}");
        fs::create_dir(name).unwrap();
        let pid = child(|| {
            env::set_current_dir(name).unwrap();
            forget_inheritance();
            case();
        });
        let process = must!(SYS_pidfd_open, pid, 0);
        if events_within(process, POLLIN, PATIENCE_MS) == 0 {
            must!(SYS_kill, pid, SIGKILL);
        }
        must!(SYS_close, process);
        let status = reap(pid);
        if status != 0 {
            println!("the case has failed with the status {status}");
        }
    }
}

/// Resets the state inherited from the parent process: descriptors, umask, core size limit, signal mask and signal
/// actions. SIGPIPE stays ignored, as in every Rust program.
fn forget_inheritance() {
    must!(SYS_close_range, 3, u32::MAX, 0);
    must!(SYS_umask, 0o022);
    must!(SYS_rt_sigprocmask, SIG_SETMASK, &0_u64, 0, 8);
    must!(SYS_prlimit64, 0, RLIMIT_CORE, &[0_u64; 2], 0);
    for signal in (1..32).filter(|signal| ![SIGKILL, SIGSTOP, SIGPIPE].contains(signal)) {
        set_action(signal, SIG_DFL, 0);
    }
}
