//! Reads clocks, sleeps and sets timers. See `time(7)`, `timer_create(2)` and `timerfd_create(2)`.
use std::{
    sync::atomic::{AtomicBool, Ordering::SeqCst},
    thread,
    time::{Duration, Instant},
};

use libc::*;

use crate::calls::support::*;

cases![clocks, sleeps, busy_loops_let_others_run, alarms, timers_with_signals, timers_with_descriptors];

const NEVER: [i64; 2] = [0, 0];

fn now(clock: i32) -> [i64; 2] {
    let mut time = [0; 2];
    must!(SYS_clock_gettime, clock, &mut time);
    time
}

/// Tells whether a timer that was set to a day has a plausible number of seconds left.
fn is_about_a_day(seconds: i64) -> bool {
    (DAY / 2..=DAY).contains(&seconds)
}

fn clocks() {
    let mut time = [0_i64; 2];
    for clock in (CLOCK_REALTIME..=CLOCK_BOOTTIME).chain([99]) {
        see!((clock, call!(SYS_clock_gettime, clock, &mut time), call!(SYS_clock_getres, clock, &mut time), time[0]));
    }
    show!(SYS_clock_gettime, CLOCK_MONOTONIC, UNMAPPED);
    show!(SYS_gettimeofday, &mut time);
    see!(time[1] < 1_000_000, (now(CLOCK_REALTIME)[0] - time[0]).abs() < DAY);
    see!((call!(SYS_time) - time[0]).abs() < DAY, call!(SYS_time, &mut time) == time[0]);
    let ticks = call!(SYS_times, &mut blank!(tms));
    until(|| call!(SYS_times) > ticks);
}

fn sleeps() {
    let began = Instant::now();
    show!(SYS_nanosleep, &BRIEF);
    show!(SYS_clock_nanosleep, CLOCK_MONOTONIC, 0, &BRIEF);
    see!(began.elapsed().as_millis() >= 2);
    show!(SYS_clock_nanosleep, CLOCK_REALTIME, TIMER_ABSTIME, &now(CLOCK_REALTIME));
    show!(SYS_clock_nanosleep, 99, 0, &BRIEF);
    for time in [[0_i64, -1], [-1, 0], [0, 1_000_000_000]] {
        show!(SYS_nanosleep, &time);
    }
}

fn busy_loops_let_others_run() {
    // SAFETY: every x86-64 CPU has this instruction.
    let count_cycles = || _ = unsafe { std::arch::x86_64::_rdtsc() };
    for step in [|| _ = Instant::now(), thread::yield_now, count_cycles] {
        let has_ended = AtomicBool::new(false);
        thread::scope(|scope| {
            scope.spawn(|| {
                thread::sleep(Duration::from_millis(1));
                has_ended.store(true, SeqCst);
            });
            while !has_ended.load(SeqCst) {
                step();
            }
        });
        see!(has_ended);
    }
    show!(SYS_sched_yield);
}

fn alarms() {
    let mut setting = [NEVER; 2];
    mask(SIG_BLOCK, SIGALRM);
    show!(SYS_alarm, DAY);
    reap(child(|| _ = show!(SYS_alarm, 0)));
    show!(SYS_getitimer, ITIMER_REAL, &mut setting);
    see!(is_about_a_day(setting[1][0]), is_about_a_day(call!(SYS_alarm, 0)));
    show!(SYS_setitimer, ITIMER_REAL, &[NEVER, [0, 1_000]], &mut setting);
    see!(setting, await_signal(SIGALRM)[2]);
    show!(SYS_setitimer, ITIMER_REAL, &[NEVER, [0, 1_000_000]]);
    show!(SYS_getitimer, 9, &mut setting);
}

fn timers_with_signals() {
    let mut event = blank!(sigevent);
    let mut id = 0;
    let mut setting = [NEVER; 2];
    event.sigev_signo = SIGUSR1;
    event.sigev_value.sival_ptr = std::ptr::without_provenance_mut(7);
    mask(SIG_BLOCK, SIGUSR1);
    show!(SYS_timer_create, 99, &event, &mut id);
    show!(SYS_timer_create, CLOCK_MONOTONIC, &event, &mut id);
    show!(SYS_timer_settime, id, 0, &[BRIEF, [DAY, 0]]);
    show!(SYS_timer_gettime, id, &mut setting);
    see!(setting[0], is_about_a_day(setting[1][0]));
    show!(SYS_timer_settime, id, 0, &[BRIEF, BRIEF]);
    thread::sleep(MOMENT);
    let info = await_signal(SIGUSR1);
    see!(info[2], info[6], must!(SYS_timer_getoverrun, id) >= 10);
    show!(SYS_timer_delete, id);
    show!(SYS_timer_delete, id);
}

fn timers_with_descriptors() {
    show!(SYS_timerfd_create, 99, 0);
    show!(SYS_timerfd_create, CLOCK_MONOTONIC, 1);
    let fd = show!(SYS_timerfd_create, CLOCK_MONOTONIC, 0);
    let set = |flags: i32, interval, value| call!(SYS_timerfd_settime, fd, flags, &[interval, value]);
    let began = Instant::now();
    see!(set(0, NEVER, [0, 20_000_000]), counter(fd), began.elapsed() >= MOMENT, set(0, BRIEF, BRIEF));
    thread::sleep(MOMENT);
    see!(await_events(fd, ALL_EVENTS), counter(fd) >= 19);
    see!(set(0, NEVER, NEVER), events_within(fd, POLLIN, 20), set(0, NEVER, [0, -1]));
    see!(set(TFD_TIMER_ABSTIME, [DAY, 0], now(CLOCK_MONOTONIC)), counter(fd));
    let mut setting = [NEVER; 2];
    show!(SYS_timerfd_gettime, fd, &mut setting);
    see!(setting[0], is_about_a_day(setting[1][0]));
    show!(SYS_read, fd, &mut 0, 4);
    show!(SYS_timerfd_gettime, new_pipe(0)[0], &mut setting);
}
