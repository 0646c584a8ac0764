//! Sends, blocks, handles and waits for signals. See `signal(7)`, which lists the page of each of these calls.
use std::rc::Rc;

use super::processes::pid_of;
use crate::{
    Exit,
    linux::{
        abi::{Address, Answer, Errno, Fd, Flags, Pid, ensure},
        clock::TimeFormat,
        kernel::{
            Action, AltStack, INIT, Kernel, OnSignal, SIGNAL_MAX, SigInfo, SignalFd, SignalSet, UNBLOCKABLE, bit,
        },
        wait::{READABLE, Wakeup},
    },
};

/// The smallest stack for handlers that Linux accepts.
const STACK_BYTES_MIN: u64 = 2048;

pub fn rt_sigaction(kernel: &mut Kernel, signal: i32, new: Address, old: Address, set_bytes: usize) -> Answer<()> {
    ensure((1..=SIGNAL_MAX).contains(&signal) && set_bytes == size_of::<SignalSet>(), libc::EINVAL)?;
    let before = kernel.process().action(signal);
    if let Some([handler, flags, restorer, mask]) = kernel.get_optional::<[u64; 4]>(new)? {
        ensure(bit(signal) & UNBLOCKABLE == 0, libc::EINVAL)?;
        kernel.process_mut().set_action(signal, Action { handler, flags, restorer, mask: mask & !UNBLOCKABLE });
    }
    kernel.put_optional(old, [before.handler, before.flags, before.restorer, before.mask])
}

pub fn rt_sigprocmask(kernel: &mut Kernel, how: i32, new: Address, old: Address) -> Answer<()> {
    let before = kernel.thread().blocked;
    if let Some(set) = kernel.get_optional::<SignalSet>(new)? {
        let blocked = match how {
            libc::SIG_BLOCK => before | set,
            libc::SIG_UNBLOCK => before & !set,
            libc::SIG_SETMASK => set,
            _ => return Err(Errno(libc::EINVAL)),
        };
        kernel.thread_mut().blocked = blocked & !UNBLOCKABLE;
    }
    kernel.put_optional(old, before)
}

pub fn rt_sigreturn(kernel: &mut Kernel) -> Answer<()> {
    kernel.leave_handler().inspect_err(|_| kernel.end_process(Exit::Signal(libc::SIGSEGV)))
}

pub fn sigaltstack(kernel: &mut Kernel, new: Address, old: Address) -> Answer<()> {
    let before = kernel.thread().alt_stack;
    let pointer = kernel.thread().registers.rsp;
    if let Some([base, flags, size]) = kernel.get_optional::<[u64; 3]>(new)? {
        ensure(!before.contains(pointer), libc::EPERM)?;
        kernel.thread_mut().alt_stack = match flags as i32 {
            libc::SS_DISABLE => AltStack::default(),
            0 | libc::SS_ONSTACK => ensure(size >= STACK_BYTES_MIN, libc::ENOMEM).and(Ok(AltStack { base, size }))?,
            _ => return Err(Errno(libc::EINVAL)),
        };
    }
    kernel.put_optional(old, before.encode(pointer))
}

pub fn rt_sigpending(kernel: &mut Kernel, set: Address) -> Answer<()> {
    kernel.put(set, kernel.pending_signals() & kernel.thread().blocked)
}

pub fn pause(kernel: &mut Kernel) -> Answer {
    kernel.wait(Rc::default(), None, OnSignal::Fail)
}

pub fn rt_sigsuspend(kernel: &mut Kernel, mask: Address) -> Answer {
    kernel.block_during_call(mask)?;
    pause(kernel)
}

pub fn rt_sigtimedwait(kernel: &mut Kernel, set: Address, info: Address, timeout: Address) -> Answer {
    let deadline = kernel.get_timeout(timeout, TimeFormat::Timespec)?;
    let Some(taken) = kernel.take_signal(kernel.get(set)?) else {
        ensure(!kernel.has_passed(deadline), libc::EAGAIN)?;
        return kernel.wait(Wakeup::on(&kernel.signal_watch.queue, READABLE), deadline, OnSignal::Fail);
    };
    if !info.is_null() {
        kernel.put_bytes(info, &taken.encode())?;
    }
    Ok(taken.signal.into())
}

pub fn signalfd4(kernel: &mut Kernel, fd: Fd, set: Address, _set_bytes: usize, flags: Flags) -> Answer {
    let set: SignalSet = kernel.get(set)?;
    if fd == Fd(-1) {
        let object = SignalFd { set: set.into(), watch: kernel.signal_watch.clone() };
        return kernel.install_object(Rc::new(object), "[signalfd]", flags);
    }
    kernel.object::<SignalFd>(fd)?.set.set(set);
    kernel.signal_watch.queue.wake(READABLE);
    Ok(fd.0.into())
}

pub fn signalfd(kernel: &mut Kernel, fd: Fd, set: Address, set_bytes: usize) -> Answer {
    signalfd4(kernel, fd, set, set_bytes, Flags::NONE)
}

pub fn kill(kernel: &mut Kernel, pid: Pid, signal: i32) -> Answer<()> {
    let info = own_signal(kernel, signal, libc::SI_USER);
    if pid > 0 {
        return send(kernel, pid, None, info);
    }
    let group = if pid == 0 { kernel.process().identity.group } else { pid.wrapping_neg() };
    let receivers =
        kernel.identities().filter(|other| if pid == -1 { other.pid != kernel.pid } else { other.group == group });
    // The call succeeds if at least one process gets the signal.
    let results = receivers.collect::<Vec<_>>().into_iter().map(|other| send(kernel, other.pid, None, info));
    results.fold(Err(Errno(libc::ESRCH)), Result::or)
}

pub fn tgkill(kernel: &mut Kernel, pid: Pid, tid: Pid, signal: i32) -> Answer<()> {
    send(kernel, pid, Some(tid), own_signal(kernel, signal, libc::SI_TKILL))
}

pub fn tkill(kernel: &mut Kernel, tid: Pid, signal: i32) -> Answer<()> {
    tgkill(kernel, tid, tid, signal)
}

pub fn rt_sigqueueinfo(kernel: &mut Kernel, pid: Pid, signal: i32, info: Address) -> Answer<()> {
    send(kernel, pid, None, get_info(kernel, signal, info)?)
}

pub fn rt_tgsigqueueinfo(kernel: &mut Kernel, pid: Pid, tid: Pid, signal: i32, info: Address) -> Answer<()> {
    send(kernel, pid, Some(tid), get_info(kernel, signal, info)?)
}

pub fn pidfd_send_signal(kernel: &mut Kernel, fd: Fd, signal: i32, info: Address, flags: Flags) -> Answer<()> {
    let pid = flags.only(0).and(pid_of(kernel, fd))?;
    if info.is_null() { kill(kernel, pid, signal) } else { rt_sigqueueinfo(kernel, pid, signal, info) }
}

fn own_signal(kernel: &Kernel, signal: i32, code: i32) -> SigInfo {
    SigInfo::from_process(signal, code, kernel.pid, kernel.user().uid.real)
}

fn get_info(kernel: &Kernel, signal: i32, address: Address) -> Answer<SigInfo> {
    let [_, code, source, value]: [u64; 4] = kernel.get(address)?;
    Ok(SigInfo { signal, code: code as i32, source: bytemuck::cast(source), value })
}

/// Sends a signal if the caller has permission. Signal 0 is not sent, but the permission is still checked.
fn send(kernel: &mut Kernel, pid: Pid, tid: Option<Pid>, info: SigInfo) -> Answer<()> {
    ensure((0..=SIGNAL_MAX).contains(&info.signal) && pid > 0 && tid.is_none_or(|tid| tid > 0), libc::EINVAL)?;
    let own = kernel.user().uid;
    if pid == INIT || kernel.zombies.contains_key(&pid) {
        return ensure(pid != INIT || kernel.user().is_root(), libc::EPERM);
    }
    let receiver = kernel.find_process(pid)?;
    ensure(tid.is_none_or(|tid| receiver.threads.contains_key(&tid)), libc::ESRCH)?;
    let theirs = receiver.settings.user.uid;
    let is_same_user = [own.real, own.effective].iter().any(|id| [theirs.real, theirs.saved].contains(id));
    ensure(is_same_user || own.effective == 0, libc::EPERM)?;
    let pid = receiver.identity.pid;
    kernel.send_signal(pid, tid, info);
    Ok(())
}
