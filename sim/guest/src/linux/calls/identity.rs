//! Answers the system calls with which a guest asks about itself and its machine. The machine has two cores and 8 GiB.
use syscalls::Sysno;

use super::Args;
use crate::linux::{
    answer::{Answer, TURN_OFF, errno, not_simulated},
    process::{Process, SECOND_NS},
};

/// The CPU affinity mask, with a bit for each core.
const CORES: u64 = 0b11;
const MEMORY_BYTES: u64 = 8 << 30;
/// The most bytes that one call of `getrandom(2)` returns. The system call is allowed to return fewer bytes than
/// requested, but some programs do not expect that for requests below this size.
const RANDOM_BYTES_MAX: u64 = 32 << 20;

pub fn answer(process: &mut Process, call: Sysno, args: Args) -> Option<Answer> {
    use Sysno::*;
    let [a, b, c, ..] = args;
    Some(match call {
        getrandom => process.put_random(a, b),
        getpid | getpgrp | getpgid | getsid => Ok(process.pid.into()),
        gettid => Ok(process.id_of(process.current).into()),
        getppid => Ok(1),
        getcpu => process.put(a, 0u32).and_then(|()| process.put(b, 0u32)).and(Ok(0)),
        sched_getaffinity => process.put(c, CORES).and(Ok(size_of_val(&CORES) as i64)),
        sched_getparam => process.put(b, 0i32).and(Ok(0)),
        // The raw system call returns 20 minus the nice value (see `getpriority(2)`).
        getpriority => Ok(20),
        // One thread runs at a time, so none of these calls matters.
        sched_setaffinity | sched_getscheduler | sched_setscheduler | sched_setparam | setpriority | setpgid => Ok(0),
        sched_get_priority_min | sched_get_priority_max => process.pass_on(args),
        setsid => errno(libc::EPERM),
        uname => process.put_names(a),
        sysinfo => {
            let uptime_s = process.clock.now_ns / SECOND_NS;
            // These are the fields of `sysinfo(2)`: uptime, loads, total and free memory, four other amounts,
            // processes, high memory, and the memory unit.
            process.put(a, [uptime_s, 0, 0, 0, MEMORY_BYTES, MEMORY_BYTES / 2, 0, 0, 0, 0, 1, 0, 0, 1]).and(Ok(0))
        }
        prlimit64 if a == 0 || a as i32 == process.pid => process.pass_on([0, b, c, args[3], 0, 0]),
        prlimit64 => errno(libc::ESRCH),
        prctl => process.control(args),
        getuid | geteuid | getgid | getegid | getresuid | getresgid | getgroups | capget | getrlimit | setrlimit
        | umask => process.pass_on(args),
        mlock | munlock | mlockall | munlockall | msync | mincore => process.pass_on(args),
        _ => return None,
    })
}

impl Process {
    pub fn put_random(&mut self, address: u64, len: u64) -> Answer {
        let bytes = self.draw_bytes(len.min(RANDOM_BYTES_MAX) as usize);
        self.put_bytes(address, &bytes).and(Ok(bytes.len() as i64))
    }

    fn put_names(&mut self, address: u64) -> Answer {
        let field = |text: &str| {
            let mut field = [0; 65];
            field.iter_mut().take(64).zip(text.bytes()).for_each(|(place, byte)| *place = byte);
            field
        };
        let names = ["Linux", self.machine.name(), "6.1.0", "#1", "x86_64", "(none)"].map(field);
        self.put(address, names).and(Ok(0))
    }

    fn control(&mut self, args: Args) -> Answer {
        match args[0] as i32 {
            libc::PR_SET_NAME | libc::PR_GET_NAME | libc::PR_SET_VMA | libc::PR_CAPBSET_READ => self.pass_on(args),
            libc::PR_GET_DUMPABLE | libc::PR_SET_NO_NEW_PRIVS | libc::PR_GET_NO_NEW_PRIVS => self.pass_on(args),
            // Both options are ignored. `PR_SET_DUMPABLE` could hide the guest's memory from the simulator, and
            // `PR_SET_PDEATHSIG` could let the guest outlive its run.
            libc::PR_SET_DUMPABLE | libc::PR_SET_PDEATHSIG => Ok(0),
            libc::PR_SET_TIMERSLACK | libc::PR_SET_THP_DISABLE | libc::PR_GET_THP_DISABLE => Ok(0),
            libc::PR_SET_TSC | libc::PR_SET_SECCOMP => {
                not_simulated(format!("prctl with the option {}", args[0]), TURN_OFF)
            }
            // This is what a kernel that does not know the option returns (see `prctl(2)`).
            _ => errno(libc::EINVAL),
        }
    }
}
