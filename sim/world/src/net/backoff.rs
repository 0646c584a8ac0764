//! The schedule on which the kernel retransmits a segment that got no response.
use std::{iter, time::Duration};

/// An exponential backoff. The first pause is `first`, and each further one is twice as long, up to `longest`. The
/// kernel gives up when the pause after the last retransmission is over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Backoff {
    pub first: Duration,
    pub longest: Duration,
    pub retries: u32,
}

impl Backoff {
    /// Returns the pause before each retransmission, followed by the final wait before the kernel gives up.
    pub fn pauses(self) -> impl Iterator<Item = Duration> {
        let next = move |pause: &Duration| Some((*pause * 2).min(self.longest));
        iter::successors(Some(self.first), next).take(self.retries as usize + 1)
    }

    /// The time after which the kernel gives up.
    pub fn total(self) -> Duration {
        self.pauses().sum()
    }

    /// For a segment that was first sent at `since`, returns the time of its next retransmission at or after `now`.
    /// Returns `None` if no retransmissions are left.
    pub fn next(self, since: Duration, now: Duration) -> Option<Duration> {
        let mut at = since;
        let mut repetitions = self.pauses().take(self.retries as usize).map(|pause| {
            at += pause;
            at
        });
        repetitions.find(|at| *at >= now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::NetParams;

    fn repetitions(backoff: Backoff) -> Vec<u128> {
        let later = |at: &Duration| backoff.next(Duration::ZERO, *at + Duration::from_nanos(1));
        let first = backoff.next(Duration::ZERO, Duration::ZERO);
        iter::successors(first, later).map(|at| at.as_millis()).collect()
    }

    /// The expected times are the ones for `tcp_retries2 = 15` and `tcp_syn_retries = 6` in the kernel's documentation.
    /// See also `tcp(7)`.
    #[test]
    fn the_defaults_are_those_of_linux() {
        let NetParams { retransmission, connect, probe, .. } = NetParams::default();
        let until_longest = [200, 600, 1_400, 3_000, 6_200, 12_600, 25_400, 51_000, 102_200];
        let every_two_minutes = [204_600, 324_600, 444_600, 564_600, 684_600, 804_600];
        assert_eq!(repetitions(retransmission), [&until_longest[..], &every_two_minutes].concat());
        assert_eq!(retransmission.total(), Duration::from_millis(924_600));
        assert_eq!(repetitions(connect), [1_000, 3_000, 7_000, 15_000, 31_000, 63_000]);
        assert_eq!(connect.total(), Duration::from_secs(127));
        assert_eq!(repetitions(probe).len(), 9);
        assert_eq!(probe.total(), Duration::from_secs(300));
    }
}
