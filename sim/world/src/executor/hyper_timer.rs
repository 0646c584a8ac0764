//! A timer that lets hyper wait in simulated time. HTTP/2 keepalive pings need it.
use std::{
    pin::Pin,
    time::{Duration, Instant},
};

use super::time::{SimTime, SleepUntil};

impl hyper::rt::Sleep for SleepUntil {}

impl hyper::rt::Timer for SimTime {
    fn sleep(&self, time: Duration) -> Pin<Box<dyn hyper::rt::Sleep>> {
        Box::pin(SimTime::sleep_until(self, self.now() + time))
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn hyper::rt::Sleep>> {
        hyper::rt::Timer::sleep(self, deadline.saturating_duration_since(Instant::now()))
    }
}
