//! Tells a running member that it must be repaired. The repair itself happens at the member's next start, in
//! `upkeep/repair.rs`.
use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::sync::Notify;

#[derive(Default)]
pub struct RepairOrder {
    given: Notify,
    failed: Notify,
    /// Whether repairs are forbidden. A repair restarts the member, and with `--force-new-cluster` a restart would
    /// remove all other members.
    is_forbidden: AtomicBool,
    /// The earliest time, by this member's clock, at which a corruption check may order a repair. `None` if only an
    /// operator may.
    automatic_from: Mutex<Option<Duration>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OrderedBy {
    Operator,
    Check,
}

impl RepairOrder {
    pub fn allow_checks(&self, from: Duration) {
        *self.automatic_from.lock() = Some(from);
    }

    /// Forbids repairs, for a member that runs with `--force-new-cluster`.
    pub fn forbid(&self) {
        self.is_forbidden.store(true, Relaxed);
    }

    /// Records that the repair could not begin. The next corruption check then raises an alarm.
    pub fn fail(&self) {
        *self.automatic_from.lock() = None;
        self.failed.notify_one();
    }

    pub async fn failed(&self) {
        self.failed.notified().await;
    }

    /// Orders a repair. An error says why the member refuses.
    pub fn give(&self, by: OrderedBy, now: Duration) -> Result<(), &'static str> {
        match (by, *self.automatic_from.lock()) {
            _ if self.is_forbidden.load(Relaxed) => return Err("it runs with --force-new-cluster; restart it without"),
            (OrderedBy::Check, None) => return Err("it runs without --auto-repair, or cannot write to its disk"),
            (OrderedBy::Check, Some(from)) if now < from => return Err("its last repair was less than an hour ago"),
            _ => self.given.notify_one(),
        }
        Ok(())
    }

    pub async fn given(&self) {
        self.given.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_check_gives_the_order_only_from_the_allowed_time_on() {
        let (order, second) = (RepairOrder::default(), Duration::from_secs(1));
        let is_obeyed = |by, now| {
            let is_accepted = order.give(by, now).is_ok();
            assert_eq!(order.given().now_or_never().is_some(), is_accepted);
            is_accepted
        };
        assert!(!is_obeyed(OrderedBy::Check, second));
        assert!(is_obeyed(OrderedBy::Operator, second));
        order.allow_checks(2 * second);
        assert!(!is_obeyed(OrderedBy::Check, second));
        assert!(is_obeyed(OrderedBy::Operator, second));
        assert!(is_obeyed(OrderedBy::Check, 2 * second));
        order.forbid();
        assert!(!is_obeyed(OrderedBy::Operator, 2 * second));
    }
}
