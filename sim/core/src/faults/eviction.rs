//! The eviction of a pod.
use tonic::async_trait;

use super::{Fault, Properties, Targets, context::Injection};

#[derive(Debug, Clone)]
pub struct Evict;

#[async_trait]
impl Fault for Evict {
    fn kind(&self) -> &'static str {
        "evict"
    }

    fn description(&self) -> &'static str {
        "The pod is evicted, as by `kubectl drain`. It gets its grace period, and only its controller can replace it. \
         If a PodDisruptionBudget forbids the eviction, it is tried again until the fault ends."
    }

    fn properties(&self) -> Properties {
        Properties { targets: Targets::Pods, ..Properties::OF_ANY_MACHINE }
    }

    async fn inject(&self, injection: &Injection<'_>) -> u64 {
        let pod = injection.guest.expect("the target is a pod");
        pod.begin_eviction();
        injection.wait_for_end().await;
        pod.end_eviction().into()
    }
}
