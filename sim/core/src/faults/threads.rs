//! Faults of a member's background threads.
use tonic::async_trait;

use super::{Fault, FaultFields, fields::REQUIRED};
use crate::{faults::context::Injection, fields::Span};

pub fn kinds() -> Vec<Box<dyn Fault>> {
    vec![Box::new(SlowThreads { extra_ms: REQUIRED })]
}

#[derive(Debug, Clone)]
struct SlowThreads {
    extra_ms: Span,
}

#[async_trait]
impl Fault for SlowThreads {
    fn kind(&self) -> &'static str {
        "slow_threads"
    }

    fn description(&self) -> &'static str {
        "The member's background threads are short of CPU time, so large writes and large reads take longer. Its main \
         thread runs as usual. The default load has no large calls, so lower `cluster.limits.step_work_max` or \
         `cluster.limits.inline_range_keys_max`."
    }

    fn fields(&mut self, fields: &mut FaultFields) {
        let doc = "Each large write or read that begins during the fault takes this much longer.";
        fields.span("extra_ms", doc, 1..=60_000, &mut self.extra_ms);
    }

    /// Slows the targets' computations down. Returns how many have begun during the fault. The fault lasts until the
    /// last of them is done, because the target does not count as healthy before.
    async fn inject(&self, injection: &Injection<'_>) -> u64 {
        let extra = self.extra_ms.millis();
        let loads = || injection.targets.iter().map(|target| &injection.context.cluster.node(*target).machine.threads);
        let computations = || loads().map(|load| load.lock().computations).sum::<u64>();
        let before = computations();
        loads().for_each(|load| load.lock().extra += extra);
        injection.wait_for_end().await;
        loads().for_each(|load| load.lock().extra -= extra);
        let slowed = computations() - before;
        injection.sleep_until(injection.context.time.now() + extra).await;
        slowed
    }
}
