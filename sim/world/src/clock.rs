//! Simulated time, and the inaccurate clocks that nodes read.
//!
//! [`SimTime`] is the true time since the start of the simulation. Disks, links and schedules use it. [`SimClock`] is a
//! machine's clock: its monotonic time drifts but never goes back, and its wall time can also jump.
//!
//! Invariants:
//! - A machine's monotonic time is continuous. A change of drift changes its rate, and never makes it jump.
//! - The executor cannot cancel timers. A timer that is no longer needed wakes its task, which finds nothing to do.
use std::{sync::Arc, task::Waker, time::Duration};

use detcd_node::runtime::host::{Clock, Sleep};
use parking_lot::Mutex;

use super::{
    executor::SimTime,
    seed::{Rng, Seed},
};

/// The shortest sleep of a node, which is also the granularity of tokio's timers. Without it a loop of empty sleeps
/// would never let time pass.
const SLEEP_MIN: Duration = Duration::from_millis(1);
const MILLION: i64 = 1_000_000;
/// The lowest drift of a clock, at which it still advances by one millionth of true time.
const DRIFT_PPM_MIN: i64 = 1 - MILLION;

/// The distribution of a duration, in microseconds: at least `min_us`, `mean_us` on average, with an exponential tail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Delay {
    pub min_us: u32,
    pub mean_us: u32,
}

impl Delay {
    pub const ZERO: Delay = Delay::new(0, 0);

    pub const fn new(min_us: u32, mean_us: u32) -> Delay {
        assert!(min_us <= mean_us);
        Delay { min_us, mean_us }
    }

    /// Returns a random duration. It always consumes exactly one random number, whatever the parameters.
    pub fn draw(self, rng: &mut impl Rng) -> Duration {
        let tail_ns = u64::from(self.mean_us.saturating_sub(self.min_us)) * 1_000;
        Duration::from_nanos(u64::from(self.min_us) * 1_000 + exponential(tail_ns, rng.next_u64()))
    }
}

/// Computes -ln(x) * mean, where x is `draw` scaled to between 0 and 1. It uses only integers, because the last bit of
/// a floating-point logarithm differs between platforms.
fn exponential(mean: u64, draw: u64) -> u64 {
    let draw = draw | 1;
    let halvings = u64::from(draw.leading_zeros());
    // The random number is 2^-(halvings + 1) * (1 + fraction), and log2(1 + f) is f + 0.344 f (1 - f) to within a
    // hundredth.
    let fraction = (draw << halvings << 1) >> 48;
    let log2 = fraction + ((fraction * (65_536 - fraction)) >> 16) * 344 / 1_000;
    let halvings = ((halvings + 1) << 16) - log2;
    // The factor 45,426 / 65,536 is ln 2.
    ((u128::from(mean) * u128::from(halvings) * 45_426) >> 32) as u64
}

/// Returns true with this probability, in parts per million. It always consumes exactly one random number, whatever the
/// probability.
pub fn happens(ppm: u32, rng: &mut impl Rng) -> bool {
    (u128::from(rng.next_u64()) * MILLION as u128) >> 64 < u128::from(ppm)
}

/// Picks a random drift for a machine's clock, between `-max` and `max` microseconds per second.
pub fn drift(seed: Seed, max: u32) -> i32 {
    let draw = seed.child("drift", 0).rng().next_u64();
    let max = i64::from(max);
    (draw as i64).rem_euclid(2 * max + 1).saturating_sub(max) as i32
}

/// The clocks of one machine. They keep running across restarts of the machine's process.
#[derive(Clone)]
pub struct SimClock {
    time: SimTime,
    state: Arc<Mutex<ClockState>>,
}

struct ClockState {
    /// The true time at which the clock's rate last changed.
    changed_at: Duration,
    /// The clock's own monotonic time at `changed_at`.
    local_then: Duration,
    /// The clock's own drift: microseconds that it gains in a second of true time, negative if it loses.
    own_ppm: i64,
    /// The drift that faults add.
    fault_ppm: i64,
    /// Wall time when the monotonic time was 0, in nanoseconds since the Unix epoch.
    wall_ns: i128,
    jumps: u64,
    waits_for_jump: Option<Waker>,
    reads: u64,
    wall_reads: u64,
}

impl SimClock {
    /// Creates a clock. `wall` is the wall time at the start of the simulation, since the Unix epoch.
    pub fn new(time: SimTime, wall: Duration, drift_ppm: i32) -> SimClock {
        let state = ClockState {
            changed_at: Duration::ZERO,
            local_then: Duration::ZERO,
            own_ppm: 0,
            fault_ppm: 0,
            wall_ns: wall.as_nanos() as i128,
            jumps: 0,
            waits_for_jump: None,
            reads: 0,
            wall_reads: 0,
        };
        let clock = SimClock { time, state: Arc::new(Mutex::new(state)) };
        clock.set_drift(drift_ppm);
        clock
    }

    /// Sets the clock's own drift, in microseconds per second. It must be above -1,000,000.
    pub(crate) fn set_drift(&self, ppm: i32) {
        assert!(i64::from(ppm) > -MILLION, "a clock that stands still would never end a sleep");
        self.change_rate(|state| state.own_ppm = i64::from(ppm));
    }

    /// Adds a fault's drift. Call it with the negated value to remove it again.
    pub fn add_drift(&self, ppm: i32) {
        self.change_rate(|state| state.fault_ppm += i64::from(ppm));
    }

    /// Removes the drift of all faults.
    pub fn remove_faults(&self) {
        self.change_rate(|state| state.fault_ppm = 0);
    }

    fn change_rate(&self, change: impl FnOnce(&mut ClockState)) {
        let mut state = self.state.lock();
        let now = self.time.now();
        state.local_then = state.local_at(now);
        state.changed_at = now;
        change(&mut state);
    }

    /// Moves wall time by this many milliseconds, back if negative. Monotonic time does not change.
    pub fn jump_wall(&self, delta_ms: i64) {
        let mut state = self.state.lock();
        state.wall_ns += i128::from(delta_ms) * i128::from(MILLION);
        state.jumps += 1;
        state.waits_for_jump.take().into_iter().for_each(Waker::wake);
    }

    /// Wakes a task when wall time next jumps. Each call replaces the waker from the previous call.
    pub fn wake_at_jump(&self, task: &Waker) {
        self.state.lock().waits_for_jump = Some(task.clone());
    }

    /// Wakes a task when this clock has advanced by `time`, however short that is.
    pub fn wake_after(&self, time: Duration, task: &Waker) {
        let span = self.state.lock().true_time(time);
        self.time.wake_at(self.time.now().saturating_add(span), task);
    }

    pub fn drift_ppm(&self) -> i32 {
        self.state.lock().drift_ppm() as i32
    }

    /// The number of reads of monotonic time.
    pub fn reads(&self) -> u64 {
        self.state.lock().reads
    }

    pub fn wall_reads(&self) -> u64 {
        self.state.lock().wall_reads
    }

    /// Returns the number of times that wall time has jumped.
    pub fn jumps(&self) -> u64 {
        self.state.lock().jumps
    }
}

impl ClockState {
    /// The sum of all drifts, limited so that the clock always advances.
    fn drift_ppm(&self) -> i64 {
        (self.own_ppm + self.fault_ppm).max(DRIFT_PPM_MIN)
    }

    fn local_at(&self, now: Duration) -> Duration {
        let elapsed = (now - self.changed_at).as_nanos() as u64;
        let scaled = u128::from(elapsed) * (MILLION + self.drift_ppm()) as u128 / MILLION as u128;
        self.local_then + Duration::from_nanos(scaled as u64)
    }

    /// Converts a duration on this clock to true time. It rounds up, so that no sleep ends early.
    fn true_time(&self, local: Duration) -> Duration {
        let scaled = (local.as_nanos() * MILLION as u128).div_ceil((MILLION + self.drift_ppm()) as u128);
        Duration::from_nanos(u64::try_from(scaled).unwrap_or(u64::MAX))
    }
}

impl Clock for SimClock {
    fn now(&self) -> Duration {
        let mut state = self.state.lock();
        state.reads += 1;
        state.local_at(self.time.now())
    }

    fn wall(&self) -> Duration {
        let mut state = self.state.lock();
        state.wall_reads += 1;
        let wall = state.wall_ns + state.local_at(self.time.now()).as_nanos() as i128;
        Duration::from_nanos(wall.clamp(0, i128::from(u64::MAX)) as u64)
    }

    /// If the drift changes during the sleep, the sleep still ends at the time that was computed at its start.
    fn sleep(&self, time: Duration) -> Sleep {
        let span = self.state.lock().true_time(time.max(SLEEP_MIN));
        Box::pin(self.time.sleep_until(self.time.now().saturating_add(span)))
    }
}

#[cfg(test)]
mod tests {
    use std::{future::poll_fn, pin::Pin, task::Poll};

    use super::*;
    use crate::executor::{self, Executor};

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn clock(drift_ppm: i32) -> SimClock {
        SimClock::new(SimTime::current(), Duration::from_secs(1_700_000_000), drift_ppm)
    }

    async fn wait(time: Duration) {
        let sim = SimTime::current();
        sim.sleep_until(sim.now() + time).await;
    }

    #[test]
    fn drift_makes_a_clock_gain_or_lose() {
        Executor::new(1).block_on(async {
            #[track_caller]
            fn check(clock: &SimClock, expected: Duration) {
                let error = clock.now().abs_diff(expected);
                assert!(error < Duration::from_micros(10), "{:?} for {expected:?}", clock.now());
            }
            let started = SimTime::current().now();
            let (fast, slow) = (clock(100_000), clock(-100_000));
            wait(ms(1_000) - started).await;
            check(&fast, ms(1_100) - started / 10);
            check(&slow, ms(900) + started / 10);
            fast.set_drift(-100_000);
            wait(ms(1_000)).await;
            check(&fast, ms(2_000));
        });
    }

    #[test]
    fn overlapping_drifts_are_removed_separately() {
        Executor::new(1).block_on(async {
            let clock = clock(100);
            clock.add_drift(1_000);
            clock.add_drift(-300);
            clock.add_drift(-1_000);
            assert_eq!(clock.drift_ppm(), -200);
            clock.add_drift(300);
            assert_eq!(clock.drift_ppm(), 100);
            (0..9).for_each(|_| clock.add_drift(-500_000));
            assert_eq!(clock.drift_ppm(), -999_999);
            clock.remove_faults();
            assert_eq!(clock.drift_ppm(), 100);
        });
    }

    #[test]
    fn monotonic_time_never_goes_back() {
        Executor::new(2).block_on(async {
            let (clock, mut rng) = (clock(0), Seed(2).rng());
            let mut last = clock.now();
            for _ in 0..1_000 {
                clock.set_drift((rng.next_u64() % 1_200_000) as i32 - 999_999);
                clock.jump_wall((rng.next_u64() % 20_000) as i64 - 10_000);
                assert!(clock.now() >= last);
                wait(Duration::from_micros(rng.next_u64() % 5_000)).await;
                assert!(clock.now() >= last);
                last = clock.now();
            }
            assert_eq!(clock.jumps(), 1_000);
        });
    }

    #[test]
    fn wall_time_jumps_but_never_before_the_epoch() {
        Executor::new(3).block_on(async {
            let clock = clock(0);
            let (before, monotonic) = (clock.wall(), clock.now());
            clock.jump_wall(3_600_000);
            assert!(clock.wall() - before >= Duration::from_secs(3_600));
            clock.jump_wall(-7_200_000);
            assert!(before - clock.wall() >= Duration::from_secs(3_599));
            assert!(clock.now() - monotonic < ms(1));
            clock.jump_wall(i64::MIN);
            assert_eq!(clock.wall(), Duration::ZERO);
        });
    }

    #[test]
    fn sleeps_follow_the_machines_clock() {
        Executor::new(4).block_on(async {
            for ppm in [-500_000, -200, 0, 200, 100_000, 1_000_000] {
                let clock = clock(ppm);
                let (started, time) = (clock.now(), SimTime::current());
                let world = time.now();
                clock.sleep(ms(100)).await;
                let slept = clock.now() - started;
                assert!(slept >= ms(100) && slept < ms(101), "{ppm} ppm: {slept:?}");
                let expected = 100_000_000 * 1_000_000 / (1_000_000 + i64::from(ppm)) as u64;
                let error = (time.now() - world).abs_diff(Duration::from_nanos(expected));
                assert!(error < ms(1), "{ppm} ppm: {error:?}");
            }
            let started = SimTime::current().now();
            clock(0).sleep(Duration::ZERO).await;
            assert!(SimTime::current().now() - started >= SLEEP_MIN);
        });
    }

    #[test]
    fn timers_are_exact_and_wake_the_last_task_that_polled() {
        Executor::new(5).block_on(async {
            let time = SimTime::current();
            let at = time.now() + Duration::from_micros(37);
            let mut sleep = Box::pin(time.sleep_until(at));
            // The sleep is polled by this task first, and then by another one.
            assert!(futures_poll_once(sleep.as_mut()).await.is_none());
            executor::spawn(sleep).await.unwrap();
            assert!(time.now() >= at && time.now() - at < Duration::from_micros(5));
        });
    }

    async fn futures_poll_once<F: Future>(mut future: Pin<&mut F>) -> Option<F::Output> {
        poll_fn(|cx| match future.as_mut().poll(cx) {
            Poll::Ready(output) => Poll::Ready(Some(output)),
            Poll::Pending => Poll::Ready(None),
        })
        .await
    }

    #[test]
    fn delays_have_the_given_minimum_and_mean() {
        let mut rng = Seed(6).rng();
        let (delay, mut sum, mut longest) = (Delay::new(100, 400), 0, Duration::ZERO);
        for _ in 0..100_000 {
            let drawn = delay.draw(&mut rng);
            assert!(drawn >= Duration::from_micros(100));
            sum += drawn.as_nanos();
            longest = longest.max(drawn);
        }
        let mean_us = sum as f64 / 1e8;
        assert!((390.0..410.0).contains(&mean_us), "{mean_us}");
        assert!(longest > Duration::from_micros(2_000), "no tail: {longest:?}");
        assert_eq!(Delay::new(5, 5).draw(&mut rng), Duration::from_micros(5));
        let hits = (0..100_000).filter(|_| happens(250_000, &mut rng)).count();
        assert!((24_000..26_000).contains(&hits), "{hits}");
        assert!(!happens(0, &mut rng) && happens(1_000_000, &mut rng));
    }
}
