//! Timers that send a signal or make a descriptor readable. See `alarm(2)`, `setitimer(2)`, `timer_create(2)` and
//! `timerfd_create(2)`.
use std::rc::Rc;

use crate::linux::{
    abi::{Address, Answer, Errno, Fd, Flags, ensure},
    clock::{
        ClockKind, Deadline, SECOND_NS,
        TimeFormat::{self, Timespec, Timeval},
    },
    files::Timer,
    kernel::{Kernel, SIGNAL_MAX, SigInfo, SignalTimer, TimerId},
};

pub fn alarm(kernel: &mut Kernel, seconds: u32) -> Answer {
    let timer = interval_timer(kernel, libc::ITIMER_REAL)?;
    let [_, left_ns] = setting_of(kernel, &timer);
    arm(kernel, &timer, [0, u64::from(seconds) * SECOND_NS], Flags::NONE);
    Ok(((left_ns + SECOND_NS / 2) / SECOND_NS).max(left_ns.min(1)) as i64)
}

pub fn setitimer(kernel: &mut Kernel, which: i32, new: Address, old: Address) -> Answer<()> {
    let timer = interval_timer(kernel, which)?;
    replace(kernel, &timer, Timeval, Flags::NONE, new, old)
}

pub fn getitimer(kernel: &mut Kernel, which: i32, setting: Address) -> Answer<()> {
    let timer = interval_timer(kernel, which)?;
    put_setting(kernel, &timer, Timeval, setting)
}

fn interval_timer(kernel: &mut Kernel, which: i32) -> Answer<Rc<Timer>> {
    let (clock, signal) = match which {
        libc::ITIMER_REAL => (ClockKind::Monotonic, libc::SIGALRM),
        libc::ITIMER_VIRTUAL => (ClockKind::Cpu, libc::SIGVTALRM),
        libc::ITIMER_PROF => (ClockKind::Cpu, libc::SIGPROF),
        _ => return Err(Errno(libc::EINVAL)),
    };
    let new = || SignalTimer {
        timer: Rc::new(Timer::new(clock)),
        info: SigInfo::from_kernel(signal),
        thread: None,
        overruns: 0,
    };
    Ok(kernel.process_mut().timers.entry(TimerId::Interval(which)).or_insert_with(new).timer.clone())
}

pub fn timer_create(kernel: &mut Kernel, clock: i32, event: Address, result: Address) -> Answer<()> {
    let timer = Rc::new(Timer::new(ClockKind::of(clock)?));
    let id = (0..i32::MAX).find(|id| posix_timer(kernel, *id).is_err()).ok_or(Errno(libc::EAGAIN))?;
    let [low, high, signal, how, tid] =
        kernel.get_optional(event)?.unwrap_or([id, 0, libc::SIGALRM, libc::SIGEV_SIGNAL, 0]);
    let thread = (how == libc::SIGEV_THREAD_ID).then_some(tid);
    ensure(how == libc::SIGEV_NONE || (1..=SIGNAL_MAX).contains(&signal), libc::EINVAL)?;
    ensure(thread.is_none_or(|tid| kernel.process().threads.contains_key(&tid)), libc::EINVAL)?;
    let signal = if how == libc::SIGEV_NONE { 0 } else { signal };
    let info = SigInfo { signal, code: libc::SI_TIMER, source: [id as u32, 0], value: bytemuck::cast([low, high]) };
    kernel.put(result, id)?;
    kernel.process_mut().timers.insert(TimerId::Posix(id), SignalTimer { timer, info, thread, overruns: 0 });
    Ok(())
}

pub fn timer_settime(kernel: &mut Kernel, id: i32, flags: Flags, new: Address, old: Address) -> Answer<()> {
    replace(kernel, &posix_timer(kernel, id)?.timer.clone(), Timespec, flags, new, old)
}

pub fn timer_gettime(kernel: &mut Kernel, id: i32, setting: Address) -> Answer<()> {
    put_setting(kernel, &posix_timer(kernel, id)?.timer.clone(), Timespec, setting)
}

pub fn timer_getoverrun(kernel: &mut Kernel, id: i32) -> Answer {
    Ok(posix_timer(kernel, id)?.overruns.into())
}

pub fn timer_delete(kernel: &mut Kernel, id: i32) -> Answer<()> {
    ensure(kernel.process_mut().timers.remove(&TimerId::Posix(id)).is_some(), libc::EINVAL)
}

fn posix_timer(kernel: &Kernel, id: i32) -> Answer<&SignalTimer> {
    kernel.process().timers.get(&TimerId::Posix(id)).ok_or(Errno(libc::EINVAL))
}

pub fn timerfd_create(kernel: &mut Kernel, clock: i32, flags: Flags) -> Answer {
    let timer = Rc::new(Timer::new(ClockKind::of(clock)?));
    ensure(timer.clock != ClockKind::Cpu, libc::EINVAL)?;
    kernel.timer_files.push(Rc::downgrade(&timer));
    kernel.install_object(timer, "[timerfd]", flags)
}

pub fn timerfd_settime(kernel: &mut Kernel, fd: Fd, flags: Flags, new: Address, old: Address) -> Answer<()> {
    flags.only(libc::TFD_TIMER_ABSTIME | libc::TFD_TIMER_CANCEL_ON_SET)?;
    replace(kernel, &*kernel.object(fd)?, Timespec, flags, new, old)
}

pub fn timerfd_gettime(kernel: &mut Kernel, fd: Fd, setting: Address) -> Answer<()> {
    put_setting(kernel, &*kernel.object(fd)?, Timespec, setting)
}

/// Returns a timer's `[interval, time until expiry]` in nanoseconds. The second value is 0 if the timer is disarmed.
fn setting_of(kernel: &Kernel, timer: &Timer) -> [u64; 2] {
    [timer.interval_ns.get(), timer.next.get().map_or(0, |next| kernel.left_ns(next))]
}

fn put_setting(kernel: &mut Kernel, timer: &Timer, format: TimeFormat, address: Address) -> Answer<()> {
    kernel.put_optional(address, setting_of(kernel, timer).map(|ns| format.encode(ns)))
}

fn replace(
    kernel: &mut Kernel,
    timer: &Timer,
    format: TimeFormat,
    flags: Flags,
    new: Address,
    old: Address,
) -> Answer<()> {
    let [interval, time] = kernel.get::<[[i64; 2]; 2]>(new)?;
    let setting = [format.decode(interval)?, format.decode(time)?];
    put_setting(kernel, timer, format, old)?;
    arm(kernel, timer, setting, flags);
    Ok(())
}

/// Arms the timer, or disarms it if `ns` is 0. Only a timer with `TIMER_ABSTIME` is affected by jumps of the wall clock
/// (see `clock_settime(2)`).
fn arm(kernel: &mut Kernel, timer: &Timer, [interval_ns, ns]: [u64; 2], flags: Flags) {
    let next = match timer.clock {
        clock if flags.has(libc::TIMER_ABSTIME) => Deadline { clock, ns },
        clock @ ClockKind::Cpu => Deadline { clock, ns: kernel.process().cpu_ns + ns },
        _ => kernel.after(ns),
    };
    timer.next.set((ns > 0).then_some(next));
    timer.interval_ns.set(interval_ns);
    timer.expirations.set(0);
}
