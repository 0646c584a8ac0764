//! What a process asks about its machine, and the limits and options that it sets for itself. See `uname(2)`,
//! `sysinfo(2)`, `getrandom(2)`, `getrlimit(2)`, `getrusage(2)`, `sched(7)`, `getcpu(2)` and `prctl(2)`.
//!
//! The seed chooses the thread that runs next, so priorities and cores are only stored.
use super::time::TIMER_SLACK_NS;
use crate::linux::{
    abi::{Address, Answer, Errno, Flags, Pid, Refused, ensure, padded, until_zero},
    clock::{SECOND_NS, TimeFormat},
    kernel::{CORES, INIT, Kernel, Limit, MEMORY_BYTES, RELEASE, SIGNAL_MAX},
};

/// The most bytes that one call of `getrandom` returns. Some programs do not expect a short result below this size.
const RANDOM_BYTES_MAX: usize = 32 << 20;
/// Linux's default for `nr_open`.
const DESCRIPTORS_MAX: u64 = 1 << 20;
const ALL_CORES: u64 = (1 << CORES) - 1;
/// The `prctl` options whose values are simply stored. Each row is `(set request, get request, default value)`.
const OPTIONS: [(i32, i32, u64); 6] = [
    (libc::PR_SET_CHILD_SUBREAPER, libc::PR_GET_CHILD_SUBREAPER, 0),
    (libc::PR_SET_DUMPABLE, libc::PR_GET_DUMPABLE, 1),
    (libc::PR_SET_KEEPCAPS, libc::PR_GET_KEEPCAPS, 0),
    (libc::PR_SET_NO_NEW_PRIVS, libc::PR_GET_NO_NEW_PRIVS, 0),
    (libc::PR_SET_THP_DISABLE, libc::PR_GET_THP_DISABLE, 0),
    (libc::PR_SET_TIMERSLACK, libc::PR_GET_TIMERSLACK, TIMER_SLACK_NS),
];

pub fn uname(kernel: &mut Kernel, buffer: Address) -> Answer<()> {
    let names = ["Linux", kernel.machine.name(), RELEASE, "#1", "x86_64", "(none)"];
    let fields = names.map(|name| [padded(name.as_bytes(), 64), vec![0]].concat());
    kernel.put_bytes(buffer, &fields.concat())
}

pub fn sysinfo(kernel: &mut Kernel, buffer: Address) -> Answer<()> {
    let uptime_s = kernel.clock.now_ns / SECOND_NS;
    // The fields are the uptime, loads, total and free memory, four other amounts, processes, high memory and the unit.
    kernel.put(
        buffer,
        [uptime_s, 0, 0, 0, MEMORY_BYTES, MEMORY_BYTES / 2, 0, 0, 0, 0, kernel.processes.len() as u64, 0, 0, 1],
    )
}

pub fn getrandom(kernel: &mut Kernel, buffer: Address, len: usize, flags: Flags) -> Answer<usize> {
    flags.only((libc::GRND_NONBLOCK | libc::GRND_RANDOM | libc::GRND_INSECURE) as i32)?;
    let bytes = kernel.draw_bytes(len.min(RANDOM_BYTES_MAX));
    kernel.put_bytes(buffer, &bytes).and(Ok(bytes.len()))
}

pub fn prlimit64(kernel: &mut Kernel, pid: Pid, resource: u32, new: Address, old: Address) -> Answer<()> {
    let new = kernel.get_optional::<[u64; 2]>(new)?;
    let is_root = kernel.user().is_root();
    let limit = kernel.find_process(pid)?.settings.limits.get_mut(resource as usize).ok_or(Errno(libc::EINVAL))?;
    let before = [limit.soft, limit.hard];
    if let Some([soft, hard]) = new {
        ensure(soft <= hard, libc::EINVAL)?;
        let is_possible = resource as usize != libc::RLIMIT_NOFILE as usize || hard <= DESCRIPTORS_MAX;
        ensure(is_possible && (is_root || hard <= limit.hard), libc::EPERM)?;
        *limit = Limit { soft, hard };
        if resource as usize == libc::RLIMIT_STACK as usize {
            kernel.find_process(pid)?.image.tracee.limit_stack(soft);
        }
    }
    kernel.put_optional(old, before)
}

pub fn getrlimit(kernel: &mut Kernel, resource: u32, limit: Address) -> Answer<()> {
    prlimit64(kernel, 0, resource, Address::NULL, limit)
}

pub fn setrlimit(kernel: &mut Kernel, resource: u32, limit: Address) -> Answer<()> {
    prlimit64(kernel, 0, resource, limit, Address::NULL)
}

pub fn getrusage(kernel: &mut Kernel, who: i32, buffer: Address) -> Answer<()> {
    match who {
        libc::RUSAGE_SELF | libc::RUSAGE_THREAD => kernel.put(buffer, usage(kernel.process().cpu_ns)),
        libc::RUSAGE_CHILDREN => kernel.put(buffer, usage(kernel.process().children_cpu_ns)),
        _ => Err(Errno(libc::EINVAL)),
    }
}

/// Returns a `struct rusage` that has only the user time.
pub(super) fn usage(cpu_ns: u64) -> [[i64; 2]; 9] {
    let mut usage = [[0; 2]; _];
    usage[0] = TimeFormat::Timeval.encode(cpu_ns);
    usage
}

/// The call returns 20 minus the nice value.
pub fn getpriority(kernel: &mut Kernel, which: i32, who: Pid) -> Answer {
    Ok((20 - *nice_of(kernel, which, who)?).into())
}

pub fn setpriority(kernel: &mut Kernel, which: i32, who: Pid, nice: i32) -> Answer<()> {
    *nice_of(kernel, which, who)? = nice.clamp(-20, 19);
    Ok(())
}

/// Returns the nice value that `which` and `who` select. For a process group or a user, it returns the caller's.
fn nice_of(kernel: &mut Kernel, which: i32, who: Pid) -> Answer<&mut i32> {
    ensure((0..=libc::PRIO_USER as i32).contains(&which), libc::EINVAL)?;
    Ok(&mut kernel.find_process(if which == libc::PRIO_PROCESS as i32 { who } else { 0 })?.settings.nice)
}

pub fn sched_getaffinity(kernel: &mut Kernel, pid: Pid, len: u32, mask: Address) -> Answer<usize> {
    ensure(len > 0 && len.is_multiple_of(8), libc::EINVAL)?;
    let cores = kernel.find_process(pid)?.settings.affinity & ALL_CORES;
    kernel.put(mask, cores).and(Ok(size_of_val(&cores)))
}

pub fn sched_setaffinity(kernel: &mut Kernel, pid: Pid, len: u32, mask: Address) -> Answer<()> {
    let cores = u64::from(kernel.get::<u8>(mask)?) & ALL_CORES;
    ensure(len > 0 && cores != 0, libc::EINVAL)?;
    kernel.find_process(pid)?.settings.affinity = cores;
    Ok(())
}

pub fn getcpu(kernel: &mut Kernel, core: Address, node: Address) -> Answer<()> {
    kernel.put_optional(core, kernel.process().settings.affinity.trailing_zeros())?;
    kernel.put_optional(node, 0_u32)
}

pub fn sched_getscheduler(kernel: &mut Kernel, pid: Pid) -> Answer {
    ensure(pid >= 0, libc::EINVAL)?;
    ensure(pid == INIT || kernel.find_process(pid).is_ok(), libc::ESRCH).and(Ok(libc::SCHED_OTHER.into()))
}

pub fn sched_setscheduler(kernel: &mut Kernel, pid: Pid, policy: i32, priority: Address) -> Answer<()> {
    sched_getscheduler(kernel, pid)?;
    let policy = policy & !libc::SCHED_RESET_ON_FORK;
    let allowed = sched_get_priority_min(kernel, policy)?..=sched_get_priority_max(kernel, policy)?;
    ensure(allowed.contains(&kernel.get::<i32>(priority)?.into()), libc::EINVAL)
}

pub fn sched_getparam(kernel: &mut Kernel, pid: Pid, priority: Address) -> Answer<()> {
    sched_getscheduler(kernel, pid)?;
    kernel.put(priority, 0_i32)
}

pub fn sched_setparam(kernel: &mut Kernel, pid: Pid, priority: Address) -> Answer<()> {
    sched_setscheduler(kernel, pid, libc::SCHED_OTHER, priority)
}

pub fn sched_get_priority_max(_: &mut Kernel, policy: i32) -> Answer {
    match policy {
        libc::SCHED_FIFO | libc::SCHED_RR => Ok(99),
        libc::SCHED_OTHER | libc::SCHED_BATCH | libc::SCHED_IDLE => Ok(0),
        _ => Err(Errno(libc::EINVAL)),
    }
}

pub fn sched_get_priority_min(kernel: &mut Kernel, policy: i32) -> Answer {
    Ok(sched_get_priority_max(kernel, policy)?.min(1))
}

/// Depending on the request, the argument is an address or a number.
pub fn prctl(kernel: &mut Kernel, request: i32, argument: Address) -> Answer {
    const NAME_BYTES: usize = 16;
    const CAPABILITY_MAX: u64 = 40;
    let option = OPTIONS.into_iter().find(|(set, get, _)| [*set, *get].contains(&request));
    let value = option.map_or(0, |(set, _, default)| *kernel.process().settings.options.get(&set).unwrap_or(&default));
    match (request, option) {
        (libc::PR_GET_CHILD_SUBREAPER, _) => kernel.put(argument, value as i32)?,
        (_, Some((_, get, _))) if request == get => return Ok(value as i64),
        (_, Some(_)) => _ = kernel.process_mut().settings.options.insert(request, argument.0),
        (libc::PR_SET_NAME, _) => {
            let mut name = [0; NAME_BYTES - 1];
            ensure(kernel.process().image.tracee.read(argument, &mut name) > 0, libc::EFAULT)?;
            kernel.thread_mut().name = until_zero(&name).to_vec();
        }
        (libc::PR_GET_NAME, _) => kernel.put_bytes(argument, &padded(&kernel.thread().name, NAME_BYTES))?,
        (libc::PR_SET_PDEATHSIG, _) if argument.0 <= SIGNAL_MAX as u64 => {
            kernel.process_mut().parent_death_signal = argument.0 as i32
        }
        (libc::PR_GET_PDEATHSIG, _) => kernel.put(argument, kernel.process().parent_death_signal)?,
        (libc::PR_CAPBSET_READ, _) if argument.0 <= CAPABILITY_MAX => return Ok(1),
        (libc::PR_SET_TSC | libc::PR_SET_SECCOMP | libc::PR_CAPBSET_DROP | libc::PR_SET_MM, _) => {
            return Err(Refused(libc::EINVAL));
        }
        // The other requests depend on the version and the configuration of the kernel, so programs expect this error.
        _ => return Err(Errno(libc::EINVAL)),
    }
    Ok(0)
}
