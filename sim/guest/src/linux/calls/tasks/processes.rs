//! Starts, ends and waits for threads, processes and programs. See `clone(2)`, `fork(2)`, `vfork(2)`, `execve(2)`,
//! `_exit(2)`, `wait(2)` and `pidfd_open(2)`.
use super::resources::usage;
use crate::{
    Exit,
    linux::{
        abi::{Address, Answer, Errno, Fd, Flags, Pid, ensure},
        fs::Follow,
        kernel::{Change, CloneArgs, Identity, Invocation, Kernel, OnSignal, PidFd, SigInfo},
        wait::{ANY_EVENT, Wakeup},
    },
};

/// Linux's size limits for `execve`. The first applies to one argument or environment variable. The second applies to
/// their total, assuming the default stack size.
const STRING_BYTES_MAX: usize = 128 << 10;
const STRINGS_BYTES_MAX: usize = 2 << 20;
/// The options that `wait4` and `waitid` have in common. The last three make no difference here.
const WAIT_OPTIONS: i32 =
    libc::WNOHANG | libc::WSTOPPED | libc::WCONTINUED | libc::__WALL | libc::__WCLONE | libc::__WNOTHREAD;

pub fn clone(
    kernel: &mut Kernel,
    flags: Flags,
    stack: Address,
    parent_tid: Address,
    child_tid: Address,
    tls: Address,
) -> Answer {
    kernel.clone_thread(&CloneArgs { flags, stack, parent_tid, child_tid, tls })
}

pub fn fork(kernel: &mut Kernel) -> Answer {
    kernel.clone_thread(&CloneArgs { flags: Flags(libc::SIGCHLD), ..CloneArgs::default() })
}

pub fn vfork(kernel: &mut Kernel) -> Answer {
    kernel.clone_thread(&CloneArgs {
        flags: Flags(libc::CLONE_VM | libc::CLONE_VFORK | libc::SIGCHLD),
        ..CloneArgs::default()
    })
}

pub fn execveat(kernel: &mut Kernel, at: Fd, path: Address, args: Address, env: Address, flags: Flags) -> Answer<()> {
    flags.only(libc::AT_EMPTY_PATH | libc::AT_SYMLINK_NOFOLLOW)?;
    let mut path = kernel.get_path(path)?;
    ensure(!path.is_empty() || flags.has(libc::AT_EMPTY_PATH), libc::ENOENT)?;
    if at != Fd::CWD && !path.starts_with(b"/") {
        kernel.process().descriptors.get(at)?;
        path = [format!("/dev/fd/{}{}", at.0, if path.is_empty() { "" } else { "/" }).into(), path].concat();
    }
    let entry = kernel.resolve(Fd::CWD, &path, Follow::Always)?;
    entry.existing()?;
    let invocation = Invocation { entry, path, args: get_strings(kernel, args)?, env: get_strings(kernel, env)? };
    let words: Vec<_> = invocation.args.iter().map(|word| String::from_utf8_lossy(word)).collect();
    kernel.show(args, format!("{words:?}"));
    kernel.execute(invocation)
}

pub fn execve(kernel: &mut Kernel, path: Address, args: Address, env: Address) -> Answer<()> {
    execveat(kernel, Fd::CWD, path, args, env, Flags::NONE)
}

/// Reads a null-terminated array of string pointers, such as `argv`, and returns the strings.
fn get_strings(kernel: &mut Kernel, list: Address) -> Answer<Vec<Vec<u8>>> {
    let mut strings = Vec::new();
    let mut bytes = 0;
    while let Some(pointer @ 1..) = kernel.get_optional(list + strings.len() * size_of::<u64>())? {
        let string = kernel.get_string(Address(pointer), STRING_BYTES_MAX, libc::E2BIG)?;
        bytes += string.len() + size_of::<u64>();
        ensure(bytes <= STRINGS_BYTES_MAX, libc::E2BIG)?;
        strings.push(string);
    }
    Ok(strings)
}

pub fn exit(kernel: &mut Kernel, code: i32) -> Answer<()> {
    kernel.end_thread(code & 0xff);
    Ok(())
}

pub fn exit_group(kernel: &mut Kernel, code: i32) -> Answer<()> {
    kernel.end_process(Exit::Code(code & 0xff));
    Ok(())
}

/// Selects the children to wait for. `Group(0)` means the caller's own process group.
#[derive(Clone, Copy)]
enum Children {
    All,
    One(Pid),
    Group(Pid),
}

struct Report {
    pid: Pid,
    uid: u32,
    change: Change,
    cpu_ns: u64,
}

pub fn wait4(kernel: &mut Kernel, pid: Pid, status: Address, options: Flags, resources: Address) -> Answer {
    let children = match pid {
        -1 => Children::All,
        1.. => Children::One(pid),
        _ => Children::Group(pid.wrapping_neg()),
    };
    let Some(report) = wait(kernel, children, Flags(options.only(WAIT_OPTIONS)?.0 | libc::WEXITED))? else {
        return Ok(0);
    };
    kernel.put_optional(status, report.change.status())?;
    kernel.put_optional(resources, usage(report.cpu_ns)).and(Ok(report.pid.into()))
}

pub fn waitid(
    kernel: &mut Kernel,
    kind: u32,
    id: i32,
    info: Address,
    options: Flags,
    resources: Address,
) -> Answer<()> {
    options.only(WAIT_OPTIONS | libc::WEXITED | libc::WNOWAIT)?;
    ensure(options.has(libc::WEXITED | libc::WSTOPPED | libc::WCONTINUED), libc::EINVAL)?;
    let children = match kind {
        libc::P_ALL => Children::All,
        libc::P_PID if id > 0 => Children::One(id),
        libc::P_PGID if id >= 0 => Children::Group(id),
        libc::P_PIDFD if id >= 0 => Children::One(pid_of(kernel, Fd(id))?),
        _ => return Err(Errno(libc::EINVAL)),
    };
    let report = wait(kernel, children, options)?;
    kernel.put_optional(resources, usage(report.as_ref().map_or(0, |report| report.cpu_ns)))?;
    let signal = report.map_or(SigInfo::default(), |report| report.change.info(report.pid, report.uid));
    if info.is_null() { Ok(()) } else { kernel.put_bytes(info, &signal.encode()) }
}

fn wait(kernel: &mut Kernel, children: Children, options: Flags) -> Answer<Option<Report>> {
    let own = kernel.process().identity;
    let is_meant = |child: &Identity| match children {
        _ if child.parent != own.pid => false,
        Children::All => true,
        Children::One(pid) => child.pid == pid,
        Children::Group(group) => child.group == if group == 0 { own.group } else { group },
    };
    let pids: Vec<_> = kernel.identities().filter(is_meant).map(|child| child.pid).collect();
    ensure(!pids.is_empty(), libc::ECHILD)?;
    let is_wanted = |report: &Report| match report.change {
        Change::Ended(_) => options.has(libc::WEXITED),
        Change::Stopped(_) => options.has(libc::WSTOPPED),
        Change::Continued => options.has(libc::WCONTINUED),
    };
    let report = pids.into_iter().filter_map(|pid| report_of(kernel, pid)).find(is_wanted);
    match &report {
        None if options.has(libc::WNOHANG) => {}
        None => return kernel.wait(Wakeup::on(&kernel.process().children, ANY_EVENT), None, OnSignal::Restart),
        Some(_) if options.has(libc::WNOWAIT) => {}
        Some(Report { pid, .. }) => match kernel.zombies.remove(pid) {
            Some(zombie) => kernel.process_mut().children_cpu_ns += zombie.cpu_ns,
            None => kernel.find_process(*pid)?.change = None,
        },
    }
    Ok(report)
}

fn report_of(kernel: &Kernel, pid: Pid) -> Option<Report> {
    if let Some(zombie) = kernel.zombies.get(&pid) {
        return Some(Report { pid, uid: zombie.uid, change: Change::Ended(zombie.exit), cpu_ns: zombie.cpu_ns });
    }
    let child = kernel.processes.get(&pid)?;
    Some(Report { pid, uid: child.settings.user.uid.real, change: child.change?, cpu_ns: child.cpu_ns })
}

pub fn pidfd_open(kernel: &mut Kernel, pid: Pid, flags: Flags) -> Answer {
    flags.only(libc::O_NONBLOCK).and(ensure(pid > 0, libc::EINVAL))?;
    let running = kernel.processes.get(&pid).map(|process| &process.pidfd);
    let pidfd = running.or(kernel.zombies.get(&pid).map(|zombie| &zombie.pidfd)).ok_or(Errno(libc::ESRCH))?.clone();
    kernel.install_object(pidfd, "[pidfd]", Flags(flags.0 | libc::O_CLOEXEC))
}

pub(super) fn pid_of(kernel: &Kernel, fd: Fd) -> Answer<Pid> {
    Ok(kernel.file(fd)?.get::<PidFd>().ok_or(Errno(libc::EBADF))?.pid)
}
