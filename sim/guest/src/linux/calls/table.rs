//! Lists the system calls that are simulated. Any other call is refused.
use syscalls::Sysno;

use super::{arguments::Arguments, io, tasks};
use crate::linux::{
    abi::{Answer, Errno, Refused},
    kernel::Kernel,
};

/// The calls that also fail in a container or on an older kernel. Programs try them and then do without, so they do not
/// count as refused.
const OPTIONAL: [Sysno; 11] = [
    Sysno::clone3,
    Sysno::futex_waitv,
    Sysno::get_mempolicy,
    Sysno::io_uring_setup,
    Sysno::landlock_create_ruleset,
    Sysno::map_shadow_stack,
    Sysno::mbind,
    Sysno::openat2,
    Sysno::pkey_alloc,
    Sysno::rseq,
    Sysno::set_mempolicy,
];

macro_rules! table {
    ($($folder:ident::$module:ident: $($name:ident)+;)+) => {
        pub fn answer(kernel: &mut Kernel, call: Sysno, arguments: &mut Arguments) -> Answer {
            match call {
                $($(Sysno::$name => arguments.pass(kernel, $folder::$module::$name),)+)+
                _ if OPTIONAL.contains(&call) => Err(Errno(libc::ENOSYS)),
                _ => Err(Refused(libc::ENOSYS)),
            }
        }
    };
}

table! {
    io::attributes: setxattr lsetxattr fsetxattr getxattr lgetxattr fgetxattr listxattr llistxattr flistxattr
        removexattr lremovexattr fremovexattr;
    io::descriptors: openat open creat pipe2 pipe eventfd2 eventfd memfd_create inotify_init1 inotify_init
        inotify_add_watch inotify_rm_watch dup3 dup2 dup fcntl ioctl close close_range;
    io::locks: flock;
    io::messages: sendto sendmsg sendmmsg recvfrom recvmsg recvmmsg;
    io::names: mkdirat mkdir mknodat mknod symlinkat symlink linkat link renameat2 renameat rename unlinkat unlink rmdir
        readlinkat readlink getdents64 chdir fchdir getcwd;
    io::poll: epoll_create1 epoll_create epoll_ctl epoll_wait epoll_pwait epoll_pwait2 poll ppoll select pselect6;
    io::read_write: read pread64 readv preadv preadv2 write pwrite64 writev pwritev pwritev2 lseek;
    io::sockets: socket socketpair bind listen accept4 accept connect shutdown getsockname getpeername setsockopt
        getsockopt;
    io::splice: sendfile copy_file_range splice;
    io::status: newfstatat stat lstat fstat statx statfs fstatfs faccessat2 faccessat access fchmodat2 fchmodat chmod
        fchmod fchownat chown lchown fchown utimensat futimesat utimes utime umask;
    io::storage: truncate ftruncate fallocate fsync fdatasync syncfs sync sync_file_range fadvise64 readahead;
    tasks::futex: futex set_tid_address set_robust_list get_robust_list;
    tasks::groups: getpid gettid getppid getpgid getpgrp getsid setpgid setsid;
    tasks::memory: mmap msync mincore mlock munlock mlockall munlockall membarrier;
    tasks::processes: clone fork vfork execveat execve exit exit_group wait4 waitid pidfd_open;
    tasks::resources: uname sysinfo getrandom prlimit64 getrlimit setrlimit getrusage getpriority setpriority
        sched_getaffinity sched_setaffinity getcpu sched_getscheduler sched_setscheduler sched_getparam sched_setparam
        sched_get_priority_max sched_get_priority_min prctl;
    tasks::segments: shmget shmat shmdt shmctl;
    tasks::signals: rt_sigaction rt_sigprocmask rt_sigreturn sigaltstack rt_sigpending pause rt_sigsuspend
        rt_sigtimedwait signalfd4 signalfd kill tgkill tkill rt_sigqueueinfo rt_tgsigqueueinfo pidfd_send_signal;
    tasks::time: clock_gettime clock_getres gettimeofday time times clock_nanosleep nanosleep sched_yield;
    tasks::timers: alarm setitimer getitimer timer_create timer_settime timer_gettime timer_getoverrun timer_delete
        timerfd_create timerfd_settime timerfd_gettime;
    tasks::users: getuid geteuid getresuid setuid setreuid setresuid getgid getegid getresgid setgid setregid setresgid
        getgroups setgroups capget capset;
}
