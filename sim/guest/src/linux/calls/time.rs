//! Clocks, sleeps and timers. See `clock_gettime(2)`, `nanosleep(2)` and `timerfd_create(2)`.
use syscalls::Sysno;

use super::Args;
use crate::linux::{
    answer::{Answer, Halt, Wait, WaitOn, errno},
    files::{Kind, Timer},
    process::{Process, SECOND_NS},
};

/// The time by which a sleep lasts longer than requested. This is Linux's default timer slack (`PR_SET_TIMERSLACK` in
/// `prctl(2)`).
const TIMER_SLACK_NS: u64 = 50_000;
/// The time for which a thread that yields lets others run. Without it, a loop that yields would make a million calls a
/// second.
const YIELD_NS: u64 = 20_000;
/// The clock tick in which `times(2)` counts.
const TICK_NS: u64 = 10_000_000;

pub fn answer(process: &mut Process, call: Sysno, args: Args) -> Option<Answer> {
    let [a, b, c, d, ..] = args;
    let wall_ns = process.clock.wall_ns();
    let cpu_ns = process.clock.cpu_ns;
    Some(match call {
        Sysno::clock_gettime => process.put(b, timespec(process.read_clock(a as i32))).and(Ok(0)),
        Sysno::clock_getres => process.put(b, timespec(1)).and(Ok(0)),
        Sysno::gettimeofday => process.put(b, 0u64).and_then(|()| process.put(a, timeval(wall_ns))).and(Ok(0)),
        Sysno::time => process.put(a, wall_ns / SECOND_NS).and(Ok((wall_ns / SECOND_NS) as i64)),
        Sysno::times => process.put(a, [cpu_ns / TICK_NS, 0, 0, 0]).and(Ok((process.clock.now_ns / TICK_NS) as i64)),
        Sysno::getrusage => process.put(b, [0u64; 18]).and_then(|()| process.put(b, timeval(cpu_ns))).and(Ok(0)),
        Sysno::nanosleep => process.sleep(libc::CLOCK_MONOTONIC, false, a, b),
        Sysno::clock_nanosleep => process.sleep(a as i32, b as i32 & libc::TIMER_ABSTIME != 0, c, d),
        Sysno::sched_yield => process.take_time(YIELD_NS),
        Sysno::timerfd_create => process.open_simulated(Kind::Timer(Timer::new(a as i32)), b as i32),
        Sysno::timerfd_settime => process.set_timer(a as i32, b as i32, Some(c), d),
        Sysno::timerfd_gettime => process.set_timer(a as i32, 0, None, b),
        _ => return None,
    })
}

pub fn timespec(ns: u64) -> [u64; 2] {
    [ns / SECOND_NS, ns % SECOND_NS]
}

pub fn timeval(ns: u64) -> [u64; 2] {
    [ns / SECOND_NS, ns % SECOND_NS / 1_000]
}

impl Process {
    /// Reads a clock. Negative ids stand for the CPU time of a particular thread or process.
    fn read_clock(&self, clock: i32) -> u64 {
        match clock {
            libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE | libc::CLOCK_TAI => self.clock.wall_ns(),
            ..0 | libc::CLOCK_PROCESS_CPUTIME_ID | libc::CLOCK_THREAD_CPUTIME_ID => self.clock.cpu_ns,
            _ => self.clock.now_ns,
        }
    }

    /// Reads a time from guest memory, in nanoseconds. It is a `timespec` if `unit_ns` is 1, and a `timeval` if
    /// `unit_ns` is 1,000. The seconds are capped at 2^32, so that sums do not overflow.
    pub fn get_time_ns(&mut self, address: u64, unit_ns: u64) -> Answer<u64> {
        let [seconds, fraction]: [i64; 2] = self.get(address)?;
        if seconds < 0 || !(0..(SECOND_NS / unit_ns) as i64).contains(&fraction) {
            return errno(libc::EINVAL);
        }
        Ok((seconds as u64).min(1 << 32) * SECOND_NS + fraction as u64 * unit_ns)
    }

    /// Converts the `timespec` at this address to a deadline on the monotonic clock. The `timespec` is an absolute time
    /// on `clock`, or a duration if there is no clock. Returns `None` for a null address.
    pub fn deadline_ns(&mut self, address: u64, clock: Option<i32>) -> Answer<Option<u64>> {
        if address == 0 {
            return Ok(None);
        }
        let time_ns = self.get_time_ns(address, 1)?;
        Ok(Some(match clock {
            Some(clock) => self.clock.now_ns + time_ns.saturating_sub(self.read_clock(clock)),
            None => self.began_ns() + time_ns,
        }))
    }

    fn sleep(&mut self, clock: i32, is_absolute: bool, time: u64, remaining: u64) -> Answer {
        let Some(deadline_ns) = self.deadline_ns(time, is_absolute.then_some(clock))? else {
            return errno(libc::EFAULT);
        };
        if deadline_ns <= self.clock.now_ns {
            return Ok(0);
        }
        if self.thread().interrupt.is_some() && !is_absolute {
            self.put(remaining, timespec(deadline_ns - self.clock.now_ns))?;
        }
        Err(Halt::Wait(Wait { on: WaitOn::Time, deadline_ns: Some(deadline_ns + TIMER_SLACK_NS), restarts: false }))
    }

    /// Answers a call that takes this much time and cannot fail. A signal ends it early.
    pub fn take_time(&mut self, ns: u64) -> Answer {
        let deadline_ns = Some(self.began_ns() + ns);
        if self.has_passed(deadline_ns) || self.thread().interrupt.is_some() {
            return Ok(0);
        }
        Err(Halt::Wait(Wait { on: WaitOn::Time, deadline_ns, restarts: false }))
    }

    /// Sets or reads a timerfd. `new` and `old` each point to an `itimerspec`, which is an interval and a time (see
    /// `timerfd_settime(2)`).
    fn set_timer(&mut self, fd: i32, flags: i32, new: Option<u64>, old: u64) -> Answer {
        const TIME: u64 = size_of::<libc::timespec>() as u64;
        let Some(file) = self.files.get(fd) else { return errno(libc::EINVAL) };
        let Kind::Timer(timer) = &mut *file.kind.borrow_mut() else { return errno(libc::EINVAL) };
        let left_ns = timer.next_ns.map_or(0, |next_ns| next_ns.saturating_sub(self.clock.now_ns));
        let before = [timespec(timer.interval_ns), timespec(left_ns)];
        if let Some(new) = new {
            let is_armed = self.get_time_ns(new + TIME, 1)? > 0;
            let clock = (flags & libc::TFD_TIMER_ABSTIME != 0).then_some(timer.clock);
            timer.interval_ns = self.get_time_ns(new, 1)?;
            timer.next_ns = self.deadline_ns(new + TIME, clock)?.filter(|_| is_armed);
            timer.expirations = 0;
            self.files.changed();
        }
        self.put(old, before).and(Ok(0))
    }
}
