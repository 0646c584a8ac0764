//! Reads clocks, and sleeps. See `clock_gettime(2)`, `gettimeofday(2)`, `time(2)`, `times(2)`, `clock_nanosleep(2)` and
//! `sched_yield(2)`.
use std::rc::Rc;

use crate::linux::{
    abi::{Address, Answer, Flags},
    clock::{ClockKind, Deadline, SECOND_NS, TICK_NS, TimeFormat},
    kernel::{Kernel, OnSignal},
};

/// The time by which a sleep lasts longer than requested. This is Linux's default timer slack (`PR_SET_TIMERSLACK` in
/// `prctl(2)`).
pub(super) const TIMER_SLACK_NS: u64 = 50_000;
/// The time for which a thread that yields lets others run. Without it, a loop that yields would make a million calls a
/// second.
const YIELD_NS: u64 = 20_000;
/// If a thread keeps yielding while no other one runs, that time doubles with every second call, up to this many times.
const YIELD_DOUBLINGS: u64 = 8;

pub fn clock_gettime(kernel: &mut Kernel, clock: i32, time: Address) -> Answer<()> {
    kernel.put(time, TimeFormat::Timespec.encode(kernel.clock.read(ClockKind::of(clock)?, kernel.process().cpu_ns)))
}

pub fn clock_getres(kernel: &mut Kernel, clock: i32, resolution: Address) -> Answer<()> {
    ClockKind::of(clock)?;
    kernel.put_optional(resolution, TimeFormat::Timespec.encode(1))
}

pub fn gettimeofday(kernel: &mut Kernel, time: Address, zone: Address) -> Answer<()> {
    kernel.put_optional(zone, [0_i32; 2])?;
    kernel.put_optional(time, TimeFormat::Timeval.encode(kernel.clock.wall_ns()))
}

pub fn time(kernel: &mut Kernel, copy: Address) -> Answer {
    let seconds = (kernel.clock.wall_ns() / SECOND_NS) as i64;
    kernel.put_optional(copy, seconds).and(Ok(seconds))
}

pub fn times(kernel: &mut Kernel, buffer: Address) -> Answer {
    let process = kernel.process();
    kernel.put_optional(buffer, [process.cpu_ns / TICK_NS, 0, process.children_cpu_ns / TICK_NS, 0])?;
    Ok((kernel.clock.now_ns / TICK_NS) as i64)
}

pub fn clock_nanosleep(kernel: &mut Kernel, clock: i32, flags: Flags, time: Address, remaining: Address) -> Answer<()> {
    let clock = ClockKind::of(clock)?;
    let ns = kernel.get_time_ns(time, TimeFormat::Timespec)?;
    let is_absolute = flags.has(libc::TIMER_ABSTIME);
    let deadline = if is_absolute { Deadline { clock, ns } } else { kernel.after(ns) };
    let left_ns = kernel.left_ns(deadline);
    if left_ns == 0 {
        return Ok(());
    }
    if kernel.is_interrupted() && !is_absolute {
        kernel.put_optional(remaining, TimeFormat::Timespec.encode(left_ns))?;
    }
    kernel.wait(Rc::default(), Some(Deadline { ns: deadline.ns + TIMER_SLACK_NS, ..deadline }), OnSignal::Fail)
}

pub fn nanosleep(kernel: &mut Kernel, time: Address, remaining: Address) -> Answer<()> {
    clock_nanosleep(kernel, libc::CLOCK_MONOTONIC, Flags::NONE, time, remaining)
}

pub fn sched_yield(kernel: &mut Kernel) -> Answer {
    if !kernel.has_waited() {
        let (tid, count) = kernel.yields;
        kernel.yields = (kernel.tid, if tid == kernel.tid { count + 1 } else { 0 });
        kernel.call().progress = (kernel.yields.1 / 2).min(YIELD_DOUBLINGS) as usize;
    }
    let doublings = kernel.call().progress;
    kernel.take_time(YIELD_NS << doublings)
}
