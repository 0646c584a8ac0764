//! Sends, blocks and awaits signals. See `signal(7)`, `sigwaitinfo(2)` and `signalfd(2)`.
use std::thread;

use libc::*;

use crate::calls::support::*;

cases![pending_signals, wrong_signals, default_actions, waits_for_signals, queued_signals, signals_from_a_descriptor];

fn pending_signals() {
    let pid = must!(SYS_getpid);
    count_signal(SIGUSR1, 0);
    mask(SIG_BLOCK, SIGUSR1);
    show!(SYS_tgkill, pid, pid, SIGUSR1);
    show!(SYS_tkill, pid, SIGUSR1);
    see!(handled(), pending());
    reap(child(|| see!(pending())));
    thread::spawn(|| see!(pending())).join().unwrap();
    mask(SIG_UNBLOCK, SIGUSR1);
    see!(handled(), (call!(SYS_kill, pid, SIGUSR1), handled()));
    mask(SIG_BLOCK, SIGUSR1);
    must!(SYS_kill, pid, SIGUSR1);
    show!(SYS_rt_sigsuspend, &0_u64, 8);
    must!(SYS_kill, pid, SIGUSR1);
    see!(handled(), pending());
    set_action(SIGUSR1, SIG_IGN, 0);
    see!(pending());
}

fn wrong_signals() {
    let pid = must!(SYS_getpid);
    let mut old = 0_u64;
    show!(SYS_kill, pid, 0);
    show!(SYS_kill, pid, 65);
    show!(SYS_kill, NO_PROCESS, 0);
    show!(SYS_tgkill, NO_PROCESS, pid, 0);
    show!(SYS_tkill, 0, 0);
    show!(SYS_rt_sigprocmask, 3, &0_u64, 0, 8);
    show!(SYS_rt_sigprocmask, SIG_BLOCK, &u64::MAX, 0, 8);
    show!(SYS_rt_sigprocmask, SIG_SETMASK, &0_u64, &mut old, 8);
    see!(!old);
}

fn default_actions() {
    for signal in [SIGHUP, SIGTERM, SIGKILL, SIGALRM, SIGCHLD, SIGURG, SIGWINCH, SIGCONT] {
        see!(reap(child(|| _ = must!(SYS_kill, must!(SYS_getpid), signal))));
    }
}

fn waits_for_signals() {
    let pid = must!(SYS_getpid);
    mask(SIG_BLOCK, SIGUSR1);
    show!(SYS_rt_sigtimedwait, &bit(SIGUSR1), 0, &BRIEF, 8);
    must!(SYS_kill, pid, SIGUSR1);
    must!(SYS_tgkill, pid, pid, SIGUSR1);
    for _ in 0..2 {
        let info = await_signal(SIGUSR1);
        see!(info[0], info[4] == pid);
    }
    see!(woken_by(|| must!(SYS_kill, pid, SIGUSR1), || await_signal(SIGUSR1)[2]));
}

fn queued_signals() {
    let pid = must!(SYS_getpid);
    let info = |value| {
        let mut info = [0; 32];
        info[2] = SI_QUEUE;
        info[6] = value;
        info
    };
    must!(SYS_rt_sigprocmask, SIG_BLOCK, &u64::MAX, 0, 8);
    for (signal, value) in [(41, 1), (40, 2), (40, 3), (SIGUSR1, 4), (SIGUSR1, 5)] {
        show!(SYS_rt_sigqueueinfo, pid, signal, &info(value));
    }
    let mut taken = [0; 32];
    while show!(SYS_rt_sigtimedwait, &u64::MAX, &mut taken, &[0_i64; 2], 8) > 0 {
        see!((taken[0], taken[2], taken[6]));
    }
    show!(SYS_rt_tgsigqueueinfo, pid, pid, 40, &info(6));
    see!(await_signal(40)[6]);
}

fn signals_from_a_descriptor() {
    let pid = must!(SYS_getpid);
    let mut info = blank!(signalfd_siginfo);
    mask(SIG_BLOCK, SIGUSR1);
    show!(SYS_signalfd4, -1, &0_u64, 8, 1);
    let fd = show!(SYS_signalfd4, -1, &0_u64, 8, SFD_NONBLOCK);
    must!(SYS_kill, pid, SIGUSR1);
    see!(events(fd), take(fd));
    show!(SYS_signalfd, fd, &bit(SIGUSR1), 8);
    show!(SYS_read, fd, &mut info, 8);
    show!(SYS_read, fd, &mut info, 128);
    see!(info.ssi_signo, info.ssi_code, info.ssi_pid == pid as u32, pending());
    see!(woken_by(|| must!(SYS_kill, pid, SIGUSR1), || await_events(fd, POLLIN)));
}
