//! Answers the system call at which the current thread is stopped. Each file has one family of calls.
//!
//! A call is in one of four classes:
//! - It is simulated.
//! - The real kernel performs it, because it concerns only real files or the process itself.
//! - It fails as on a kernel that lacks it, because every program that makes it has a fallback.
//! - It is not known here. That ends the guest.
//!
//! After a system call has waited, its handler runs again from the beginning. A handler must therefore change nothing
//! until it knows that the call will not wait.
mod descriptors;
mod futex;
mod identity;
mod paths;
mod poll;
mod signals;
mod sockets;
mod threads;
mod time;
mod transfers;

use syscalls::Sysno;

use super::{
    answer::{Answer, TURN_OFF, errno, not_simulated},
    process::Process,
    ptrace::arguments,
};

type Args = [u64; 6];
/// A function that answers one family of calls. It returns `None` for the calls of other families.
type Family = fn(&mut Process, Sysno, Args) -> Option<Answer>;

/// The families of calls, with the most frequent first.
const FAMILIES: [Family; 11] = [
    futex::answer,
    time::answer,
    poll::answer,
    transfers::answer,
    descriptors::answer,
    sockets::answer,
    paths::answer,
    signals::answer,
    threads::answer,
    identity::answer,
    lacking,
];

pub fn answer(process: &mut Process) -> Answer {
    let registers = process.call().registers;
    let Some(call) = Sysno::new(registers.orig_rax as usize) else {
        return not_simulated(format!("the system call with the number {}", registers.orig_rax), TURN_OFF);
    };
    let answer = FAMILIES.iter().find_map(|family| family(process, call, arguments(&registers)));
    answer.unwrap_or_else(|| not_simulated(call.name(), TURN_OFF))
}

pub fn name(number: u64) -> &'static str {
    Sysno::new(number as usize).map_or("unknown", |call| call.name())
}

/// Answers the calls that an older kernel, or one in a container, does not have.
fn lacking(_: &mut Process, call: Sysno, _: Args) -> Option<Answer> {
    use Sysno::*;
    match call {
        clone3
        | rseq
        | membarrier
        | statx
        | openat2
        | close_range
        | fchmodat2
        | epoll_pwait2
        | futex_waitv
        | pidfd_open
        | io_uring_setup
        | pkey_alloc
        | get_mempolicy
        | set_mempolicy
        | mbind
        | sendfile
        | splice
        | copy_file_range
        | preadv2
        | pwritev2
        | inotify_init
        | inotify_init1
        | landlock_create_ruleset
        | map_shadow_stack => Some(errno(libc::ENOSYS)),
        _ => None,
    }
}
