//! Runs the probes of one start of a container, as `prober/worker.go` does in the kubelet.
use std::{
    cell::{Cell, RefCell},
    time::Duration,
};

use detcd_world::executor::{self, SimTime};
use futures::future::join;
use serde_json::Value;

use super::handlers::Handlers;
use crate::json::seconds;

/// The kubelet notices a new container within this time, and then probes it without waiting for the period.
const RELIST: Duration = Duration::from_secs(1);

/// What the probes have found.
#[derive(Default)]
pub struct Health {
    pub has_started: Cell<bool>,
    pub is_ready: Cell<bool>,
    /// Whether the container is to be killed.
    pub has_failed: Cell<bool>,
    /// The failures that have not been recorded yet.
    pub complaints: RefCell<Vec<String>>,
}

struct Probe<'a> {
    field: &'static str,
    spec: &'a Value,
    handlers: &'a Handlers,
    health: &'a Health,
    next: Duration,
}

/// Runs the hook `postStart` and then the probes.
pub async fn run(handlers: &Handlers, health: &Health) {
    let began = SimTime::current().now();
    let probe = |field| {
        let spec = handlers.spec.get(field)?;
        let next = began + seconds(&spec["initialDelaySeconds"]).unwrap_or_default().max(RELIST);
        Some(Probe { field, spec, handlers, health, next })
    };
    if let Err(why) = handlers.run(&handlers.spec["lifecycle"]["postStart"]).await {
        health.complaints.borrow_mut().push(format!("its postStart hook fails: {why}"));
        return health.has_failed.set(true);
    }
    if let Some(mut startup) = probe("startupProbe")
        && !startup.next_result(None).await
    {
        return health.has_failed.set(true);
    }
    health.has_started.set(true);
    let liveness = async {
        if let Some(mut liveness) = probe("livenessProbe") {
            liveness.next_result(Some(true)).await;
            health.has_failed.set(true);
        }
    };
    let readiness = async {
        let Some(mut readiness) = probe("readinessProbe") else { return health.is_ready.set(true) };
        let mut result = None;
        loop {
            result = Some(readiness.next_result(result).await);
            health.is_ready.set(result == Some(true));
        }
    };
    join(liveness, readiness).await;
}

impl Probe<'_> {
    /// Probes until another result than the current one has reached its threshold. Returns whether that is a success.
    async fn next_result(&mut self, current: Option<bool>) -> bool {
        let time = SimTime::current();
        let [period, timeout] = ["periodSeconds", "timeoutSeconds"].map(|it| seconds(&self.spec[it]).unwrap_or(RELIST));
        let mut last = None;
        let mut count = 0;
        loop {
            time.sleep_until(self.next).await;
            self.next = time.now() + period;
            let outcome = executor::timeout(timeout, self.handlers.run(self.spec)).await;
            let outcome = outcome.unwrap_or(Err("it times out".into()));
            let succeeds = outcome.is_ok();
            count = if last.replace(succeeds) == Some(succeeds) { count + 1 } else { 1 };
            let threshold = &self.spec[if succeeds { "successThreshold" } else { "failureThreshold" }];
            if last != current && Some(count) >= threshold.as_u64() {
                self.health
                    .complaints
                    .borrow_mut()
                    .extend(outcome.err().map(|why| format!("its {} fails: {why}", self.field)));
                return succeeds;
            }
        }
    }
}
