//! The ids of processes, threads, process groups and sessions. See `getpid(2)`, `gettid(2)`, `setpgid(2)`, `getsid(2)`
//! and `setsid(2)`.
use crate::linux::{
    abi::{Answer, Pid, ensure},
    kernel::{Identity, Kernel},
};

pub fn getpid(kernel: &mut Kernel) -> Answer {
    Ok(kernel.pid.into())
}

pub fn gettid(kernel: &mut Kernel) -> Answer {
    Ok(kernel.tid.into())
}

pub fn getppid(kernel: &mut Kernel) -> Answer {
    Ok(kernel.process().identity.parent.into())
}

pub fn getpgid(kernel: &mut Kernel, pid: Pid) -> Answer {
    Ok(identity_of(kernel, pid)?.group.into())
}

pub fn getpgrp(kernel: &mut Kernel) -> Answer {
    getpgid(kernel, 0)
}

pub fn getsid(kernel: &mut Kernel, pid: Pid) -> Answer {
    Ok(identity_of(kernel, pid)?.session.into())
}

pub fn setpgid(kernel: &mut Kernel, pid: Pid, group: Pid) -> Answer<()> {
    ensure(group >= 0, libc::EINVAL)?;
    let Identity { pid, parent, session, .. } = *identity_of(kernel, pid)?;
    let group = if group == 0 { pid } else { group };
    ensure(pid == kernel.pid || parent == kernel.pid, libc::ESRCH)?;
    ensure(session == kernel.process().identity.session && session != pid, libc::EPERM)?;
    ensure(pid == kernel.pid || kernel.processes.get(&pid).is_none_or(|child| !child.image.is_own), libc::EACCES)?;
    ensure(
        group == pid || kernel.identities().any(|other| other.group == group && other.session == session),
        libc::EPERM,
    )?;
    identity_of(kernel, pid)?.group = group;
    Ok(())
}

pub fn setsid(kernel: &mut Kernel) -> Answer {
    let pid = kernel.pid;
    ensure(kernel.identities().all(|other| other.group != pid), libc::EPERM)?;
    let identity = &mut kernel.process_mut().identity;
    identity.group = pid;
    identity.session = pid;
    Ok(pid.into())
}

/// Finds a process, even if it has ended and was not yet waited for.
fn identity_of(kernel: &mut Kernel, pid: Pid) -> Answer<&mut Identity> {
    if kernel.zombies.contains_key(&pid) {
        return Ok(&mut kernel.zombies.get_mut(&pid).expect("it was just found").identity);
    }
    Ok(&mut kernel.find_process(pid)?.identity)
}
