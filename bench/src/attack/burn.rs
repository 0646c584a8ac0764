//! Keeps this machine's CPUs as busy as they were during an attack. Measuring the servers under this artificial load
//! shows how much of their slowdown comes from the lack of CPU time alone.
use std::{
    hint,
    sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    thread,
    time::{Duration, Instant},
};

use crate::{Failure, measure::process::CpuTime};

/// The length of one interval of the load profile. [`command`] gets one number of busy cores for each interval.
pub const PART: Duration = Duration::from_millis(100);
/// In each slice of this length, a thread first spins for its share of the time and then sleeps.
const SLICE: Duration = Duration::from_millis(10);

/// Runs the subcommand `burn`. `cores` says how many cores should be busy in each [`PART`]. This process adds the load
/// that other processes do not already cause.
pub fn command(cores: &[f64]) -> Result<(), Failure> {
    let threads = thread::available_parallelism().map_or(1, usize::from);
    // This is how long each thread spins in a slice, in microseconds.
    let share = AtomicU64::new(0);
    let has_ended = AtomicBool::new(false);
    thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                while !has_ended.load(Relaxed) {
                    let begun = Instant::now();
                    while begun.elapsed() < Duration::from_micros(share.load(Relaxed)) {
                        hint::spin_loop();
                    }
                    thread::sleep(SLICE.saturating_sub(begun.elapsed()));
                }
            });
        }
        let result = steer(cores, |own| {
            let part = (own / threads as f64).clamp(0.0, 1.0);
            share.store((SLICE.as_micros() as f64 * part) as u64, Relaxed);
        });
        has_ended.store(true, Relaxed);
        result
    })
}

/// Calls `burn` at the start of each [`PART`], with the number of cores that this process should keep busy during it.
fn steer(cores: &[f64], burn: impl Fn(f64)) -> Result<(), Failure> {
    let measure = || Ok::<_, Failure>((Instant::now(), CpuTime::of_machine()?));
    let (begun, mut before) = (Instant::now(), measure()?);
    let (mut own, mut wanted, mut busy) = (0.0, 0.0, 0.0);
    for (number, cores) in (1..).zip(cores) {
        // Adjust this process's load by only half of the difference between the wanted and the measured load of the
        // last `PART`. The measurement is imprecise, because the kernel counts CPU time in tenths of a `PART`.
        own = f64::max(own + (cores - wanted) + (wanted - busy) / 2.0, 0.0);
        burn(own);
        thread::sleep((PART * number).saturating_sub(begun.elapsed()));
        let now = measure()?;
        (wanted, busy) = (*cores, (now.1 - before.1).as_secs_f64() / (now.0 - before.0).as_secs_f64());
        before = now;
    }
    Ok(())
}
