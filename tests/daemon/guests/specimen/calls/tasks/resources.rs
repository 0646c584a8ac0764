//! Queries user ids, resource limits and scheduling settings. See `credentials(7)`, `getrlimit(2)` and `sched(7)`.
use libc::*;

use crate::calls::support::*;

cases![the_system, limits, priorities, cores, properties, own_ids];

fn the_system() {
    let mut names = [0_u8; 6 * 65];
    let mut system = blank!(sysinfo);
    show!(SYS_uname, &mut names);
    see!(names.starts_with(b"Linux\0"), names[4 * 65..].starts_with(b"x86_64\0"));
    show!(SYS_uname, UNMAPPED);
    show!(SYS_sysinfo, &mut system);
    see!(system.freeram < system.totalram, system.mem_unit);
    let mut random = 0_u128;
    show!(SYS_getrandom, &mut random, 16, 0);
    see!(random != 0);
    show!(SYS_getrandom, &mut random, 16, 0x100);
    for who in [RUSAGE_SELF, RUSAGE_CHILDREN, RUSAGE_THREAD, 9] {
        show!(SYS_getrusage, who, &mut blank!(rusage));
    }
}

fn limits() {
    let mut limit = [0_u64; 2];
    show!(SYS_setrlimit, RLIMIT_NOFILE, &[9_u64, 8]);
    show!(SYS_setrlimit, RLIMIT_NOFILE, &[5_u64, 8]);
    show!(SYS_prlimit64, 0, RLIMIT_NOFILE, &[4_u64, 8], &mut limit);
    see!(limit);
    reap(child(|| see!(call!(SYS_getrlimit, RLIMIT_NOFILE, &mut limit), limit)));
    show!(SYS_getrlimit, 99, &mut limit);
    show!(SYS_prlimit64, NO_PROCESS, RLIMIT_NOFILE, 0, &mut limit);
    show!(SYS_pipe, &mut [0; 2]);
    let fd = show!(SYS_creat, c"a", 0o600);
    show!(SYS_dup, fd);
    show!(SYS_dup2, fd, 4);
    show!(SYS_creat, c"b", 0o600);
    show!(SYS_access, c"b", F_OK);
    mask(SIG_BLOCK, SIGXFSZ);
    must!(SYS_setrlimit, RLIMIT_FSIZE, &[2_u64, 2]);
    see!(put(fd, "abc"), put(fd, "c"), pending());
}

fn priorities() {
    show!(SYS_setpriority, PRIO_PROCESS, 0, 99);
    show!(SYS_getpriority, PRIO_PROCESS, 0);
    show!(SYS_getpriority, 9, 0);
    show!(SYS_getpriority, PRIO_PROCESS, NO_PROCESS);
    for policy in [SCHED_OTHER, SCHED_FIFO, 99] {
        show!(SYS_sched_get_priority_min, policy);
        show!(SYS_sched_get_priority_max, policy);
    }
    let policy = must!(SYS_sched_getscheduler, 0);
    let mut priority = 9;
    show!(SYS_sched_getscheduler, NO_PROCESS);
    show!(SYS_sched_setscheduler, 0, policy, &0);
    show!(SYS_sched_setscheduler, 0, SCHED_OTHER, &1);
    show!(SYS_sched_setparam, 0, &0);
    show!(SYS_sched_setparam, 0, &1);
    show!(SYS_sched_getparam, 0, &mut priority);
    see!(priority);
}

fn cores() {
    let mut set = [0_u8; 1024];
    let mut core = 0_u32;
    show!(SYS_sched_setaffinity, 0, 1024, &set);
    show!(SYS_sched_getaffinity, 0, 1, &mut set);
    see!(must!(SYS_sched_getaffinity, 0, 1024, &mut set) % 8);
    show!(SYS_sched_setaffinity, 0, 1024, &set);
    show!(SYS_getcpu, &mut core);
    see!(set[core as usize / 8] >> (core % 8) & 1);
}

fn properties() {
    let mut name = [1_u8; 16];
    show!(SYS_prctl, PR_SET_NAME, c"a name that is too long");
    show!(SYS_prctl, PR_GET_NAME, &mut name);
    see!(str::from_utf8(&name));
    show!(SYS_prctl, PR_SET_NO_NEW_PRIVS, 1);
    show!(SYS_prctl, PR_GET_NO_NEW_PRIVS);
    show!(SYS_prctl, PR_SET_PDEATHSIG, 65);
}

fn own_ids() {
    let users = [SYS_getuid, SYS_geteuid, SYS_getresuid, SYS_setuid, SYS_setreuid, SYS_setresuid];
    let groups = [SYS_getgid, SYS_getegid, SYS_getresgid, SYS_setgid, SYS_setregid, SYS_setresgid];
    for [real, effective, all, set, set_two, set_three] in [users, groups] {
        let id = must!(real);
        let mut ids = [-1; 3];
        show!(set, id);
        show!(set, -1);
        show!(set_two, -1, id);
        show!(set_three, id, -1, id);
        show!(all, &mut ids[0], &mut ids[1], &mut ids[2]);
        see!(ids == [id; 3], must!(effective) == id);
    }
    let count = must!(SYS_getgroups, 0, 0);
    see!(must!(SYS_getgroups, count, &mut vec![0; count as usize][..]) == count);
    show!(SYS_getgroups, -1, 0);
    // Root gets `EFAULT` for the bad address. Other users get `EPERM` before the address is checked.
    see!([EPERM, EFAULT].contains(&(-call!(SYS_setgroups, 1, UNMAPPED) as i32)));
    // The first `capget` fails and writes the supported version into `header`. The second call uses that version.
    let mut header = [0_u32; 2];
    for _ in 0..2 {
        see!(call!(SYS_capget, &mut header, &mut [0_u32; 6]), header);
    }
    // Each user may drop all capabilities, and then cannot get one back.
    show!(SYS_capset, &mut header, &[0_u32; 6]);
    show!(SYS_capset, &mut header, &[1_u32, 1, 0, 0, 0, 0]);
}
