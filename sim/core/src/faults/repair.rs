//! An operator orders the repair of a member whose data is right. The repair must change nothing that a client or a peer can see.
use tonic::async_trait;

use super::{Fault, Injection, Properties, Targets};

pub fn kinds() -> Vec<Box<dyn Fault>> {
    vec![Box::new(Repair)]
}

#[derive(Debug, Clone)]
struct Repair;

#[async_trait]
impl Fault for Repair {
    fn kind(&self) -> &'static str {
        "repair"
    }

    fn description(&self) -> &'static str {
        "the member is ordered to start again with the data of its peers; the cluster refuses that unless a quorum of the others runs"
    }

    fn properties(&self) -> Properties {
        Properties { targets: Targets::OneNode, disables_target: true, ..Properties::NONE }
    }

    /// Returns 1 if the member has started again.
    async fn inject(&self, injection: &Injection<'_>) -> u64 {
        let (context, target) = (injection.context, injection.target());
        let (cluster, incarnation) = (&context.cluster, context.cluster.incarnation(target));
        let running: Vec<_> = cluster.numbers().filter(|number| cluster.is_running(*number)).collect();
        if running.is_empty() {
            return 0;
        }
        let asked = injection.seed.child("asked", 0).draws().one_of(&running);
        let is_ordered = context.operator.repair(asked, cluster.member(target), injection.time_left()).await;
        injection.wait_for_end().await;
        u64::from(is_ordered && cluster.incarnation(target) > incarnation)
    }
}
