//! Starts and ends processes. See `fork(2)`, `execve(2)`, `wait(2)` and `credentials(7)`.
use std::{arch::asm, ffi::CStr, sync::atomic::Ordering::SeqCst, thread};

use libc::*;

use crate::calls::support::*;

cases![
    forking,
    a_child_borrows_the_memory,
    executing,
    states_of_a_child,
    the_signal_of_a_child,
    a_process_outlives_its_first_thread,
    orphans,
    descriptors_of_processes,
    groups_of_processes
];

/// Returns the result of `waitid`, and the code and the status that it reports.
fn change_of(kind: u32, id: i32, options: i32) -> (i64, i32, i32) {
    let mut info = [0; 32];
    (call!(SYS_waitid, kind, id, &mut info, options), info[2], info[6])
}

fn execute(path: &CStr) -> i64 {
    call!(SYS_execve, path, &[path.word(), c"one".word(), 0], &[c"NAME=value".word(), 0])
}

fn forking() {
    let parent = must!(SYS_getpid);
    let fd = file(c"a", "abc");
    let words = [shared_word(), map(MAP_PRIVATE | MAP_ANONYMOUS, -1)];
    let pid = must!(SYS_fork);
    if pid == 0 {
        see!(must!(SYS_getppid) == parent, must!(SYS_gettid) == must!(SYS_getpid), take(fd));
        words.iter().for_each(|word| word.store(1, SeqCst));
        must!(SYS_close, fd);
        call!(SYS_exit, 0x103);
    }
    see!(reap(pid), words, take(fd));
    show!(SYS_wait4, -1, 0, WNOHANG);
    show!(SYS_clone, CLONE_THREAD);
}

fn a_child_borrows_the_memory() {
    let mut word = 0_u32;
    let pid: i64;
    // SAFETY: the child writes only to the word, and exits without using the stack.
    unsafe {
        asm!("syscall", "test rax, rax", "jnz 2f", "mov dword ptr [rdx], 7", "mov eax, {exit}", "syscall", "2:",
            exit = const SYS_exit, inout("rax") SYS_vfork => pid, in("rdi") 5, in("rdx") &mut word, clobber_abi("C"));
    }
    see!(word, reap(succeeded(pid)));
}

fn executing() {
    let write = |name, text| {
        must!(SYS_close, file(name, text));
        must!(SYS_chmod, name, 0o700);
    };
    must!(SYS_close, file(c"plain", ""));
    write(c"junk", "junk");
    write(c"lost", "#!./missing\n");
    write(c"script", "#!/bin/sh\necho $0 $1 $NAME; echo kept >&4; echo lost 2>&- >&9; kill -USR1 $$; kill -USR2 $$\n");
    see!([c"missing", c".", c"plain", c"junk", c"lost"].map(execute));
    let [reader, writer] = new_pipe(O_NONBLOCK);
    must!(SYS_dup3, writer, 9, O_CLOEXEC);
    set_action(SIGUSR1, SIG_IGN, 0);
    count_signal(SIGUSR2, 0);
    see!(reap(child(|| _ = execute(c"./script"))), take(reader));
    see!(reap(child(|| woken_by(|| execute(c"./script"), idle))), take(reader));
    let shell = must!(SYS_open, c"/bin/sh", O_PATH);
    let arguments = [c"sh".word(), c"-c".word(), c"exit 7".word(), 0];
    see!(reap(child(|| _ = must!(SYS_execveat, shell, c"", &arguments, 0, AT_EMPTY_PATH))));
}

fn states_of_a_child() {
    let pid = child(idle);
    show!(SYS_wait4, pid, 0, WNOHANG);
    show!(SYS_wait4, pid, 0, WNOHANG | 0x100);
    see!(change_of(P_PID, pid, WNOHANG), change_of(P_PID, pid, WEXITED | WNOHANG));
    for (signal, options) in [(SIGSTOP, WSTOPPED), (SIGCONT, WCONTINUED), (SIGTERM, WEXITED | WNOWAIT)] {
        see!(call!(SYS_kill, pid, signal), change_of(P_PID, pid, options));
    }
    see!(call!(SYS_kill, pid, 0), reap(pid));
}

fn the_signal_of_a_child() {
    mask(SIG_BLOCK, SIGCHLD);
    let pid = child(|| woken_by(|| leave(3), idle));
    let info = await_signal(SIGCHLD);
    see!(info[2], info[4] == pid, info[6], reap(pid));
    set_action(SIGCHLD, SIG_IGN, 0);
    child(|| thread::sleep(MOMENT));
    show!(SYS_wait4, -1);
}

fn a_process_outlives_its_first_thread() {
    let pid = child(|| {
        thread::spawn(|| {
            thread::sleep(MOMENT);
            leave(4);
        });
        call!(SYS_exit, 0);
    });
    see!(reap(pid));
}

fn orphans() {
    let [reader, writer] = new_pipe(0);
    show!(SYS_prctl, PR_SET_CHILD_SUBREAPER, 1);
    let pid = child(|| {
        child(|| {
            show!(SYS_prctl, PR_SET_PDEATHSIG, SIGTERM);
            put(writer, "x");
            idle();
        });
        take(reader).unwrap();
    });
    see!(reap(pid), reap(-1));
}

fn descriptors_of_processes() {
    let pid = child(idle);
    show!(SYS_pidfd_open, NO_PROCESS, 0);
    show!(SYS_pidfd_open, pid, 1);
    let fd = show!(SYS_pidfd_open, pid, 0);
    see!(events(fd), call!(SYS_fcntl, fd, F_GETFD));
    show!(SYS_pidfd_send_signal, fd, SIGTERM);
    see!(await_events(fd, POLLIN), change_of(P_PIDFD, fd, WEXITED));
    show!(SYS_pidfd_send_signal, fd, 0);
}

fn groups_of_processes() {
    let pid = must!(SYS_getpid);
    see!([must!(SYS_setsid), must!(SYS_getsid, 0), must!(SYS_getpgrp)] == [pid; 3]);
    show!(SYS_setsid);
    show!(SYS_setpgid, 0, 0);
    show!(SYS_getpgid, NO_PROCESS);
    show!(SYS_getsid, NO_PROCESS);
    let leader = child(idle);
    let member = child(idle);
    show!(SYS_setpgid, member, -1);
    show!(SYS_setpgid, member, leader);
    show!(SYS_setpgid, leader, 0);
    show!(SYS_setpgid, member, leader);
    see!(must!(SYS_getpgid, member) == leader);
    show!(SYS_wait4, 0, 0, WNOHANG);
    show!(SYS_kill, -leader, SIGTERM);
    see!(reap(-leader), reap(-leader));
}
