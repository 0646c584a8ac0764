//! Applies one request timeout to all steps of a call together. Each step already gives up after that time by itself,
//! so a timer is needed only for their sum.
use std::{pin::Pin, time::Duration};

use detcd_core::error::RequestError;
use futures::future::{Either, select};

use super::Api;
use crate::runtime::host::Clock;

/// If a call has taken less than this so far, its next step runs without a timer for the deadline. Most calls are that
/// fast, and a timer would only add to their cost.
pub const NEGLIGIBLE: Duration = Duration::from_millis(10);

pub struct Deadline<'a> {
    clock: &'a dyn Clock,
    began: Duration,
    timeout: Duration,
}

impl Api {
    /// Returns the deadline for a call that begins now.
    pub(super) fn deadline(&self) -> Deadline<'_> {
        self.deadline_since(self.host.clock.now())
    }

    pub(super) fn deadline_since(&self, began: Duration) -> Deadline<'_> {
        let timeout = Duration::from_millis(self.overview.limits.request_timeout_ms);
        Deadline { clock: &*self.host.clock, began, timeout }
    }
}

impl Deadline<'_> {
    pub fn time_left(&self) -> Duration {
        (self.began + self.timeout).saturating_sub(self.clock.now())
    }

    /// Runs one step of a call. Returns the error `late` if the call's deadline passes first.
    pub async fn limit<T>(
        &self,
        step: Pin<&mut impl Future<Output = Result<T, RequestError>>>,
        late: RequestError,
    ) -> Result<T, RequestError> {
        let waited = self.clock.now().saturating_sub(self.began);
        if waited < NEGLIGIBLE {
            return step.await;
        }
        match select(step, self.clock.sleep(self.timeout.saturating_sub(waited))).await {
            Either::Left((result, _)) => result,
            Either::Right(..) => Err(late),
        }
    }

    /// Runs a step whose time does not count toward the deadline. An operator may make password hashing slower than the
    /// request timeout.
    pub async fn pause_for<T>(&mut self, step: impl Future<Output = T>) -> T {
        let before = self.clock.now();
        let result = step.await;
        self.began += self.clock.now().saturating_sub(before);
        result
    }
}
