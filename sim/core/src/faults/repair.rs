//! An operator orders the repair of a member whose data is intact. The repair must change nothing that a client or a
//! peer can see.
use std::time::Duration;

use tonic::async_trait;

use super::{Fault, FaultFields, Properties, Targets};
use crate::faults::context::Injection;

/// The longest that this fault waits for a repair after all faults have ended. A slower repair is left to the checkers.
const OVERTIME_MAX: Duration = Duration::from_secs(120);

pub fn kinds() -> Vec<Box<dyn Fault>> {
    vec![Box::new(Repair { without_quorum: false })]
}

#[derive(Debug, Clone)]
struct Repair {
    without_quorum: bool,
}

#[async_trait]
impl Fault for Repair {
    fn kind(&self) -> &'static str {
        "repair"
    }

    fn description(&self) -> &'static str {
        "An operator orders a repair, so the member restarts and replaces its data with that of its peers. The cluster \
         refuses the repair unless the other running members form a quorum."
    }

    fn fields(&mut self, fields: &mut FaultFields) {
        let doc = "If true, other members are stopped right after the repair is ordered, so that too few are left to \
                   confirm the data. The stopped members start again halfway through the fault.";
        fields.flag("without_quorum", doc, &mut self.without_quorum);
    }

    fn properties(&self) -> Properties {
        Properties { targets: Targets::OneNode, disables_target: true, ..Properties::NONE }
    }

    /// Orders a repair of the target, and waits for it. Returns 1 if the order was accepted and the member has
    /// restarted.
    async fn inject(&self, injection: &Injection<'_>) -> u64 {
        let (context, target) = (injection.context, injection.target());
        let (cluster, incarnation) = (&context.cluster, context.cluster.incarnation(target));
        let running: Vec<_> = cluster.numbers().filter(|number| cluster.is_running(*number)).collect();
        if running.is_empty() {
            return 0;
        }
        let asked = injection.seed.child("asked", 0).draws().one_of(&running);
        let is_ordered = context.operator.repair(asked, cluster.member(target), injection.time_left()).await;
        if is_ordered && self.without_quorum {
            let stopped = context.beyond_quorum(target, injection.order);
            context.stop(&stopped);
            injection.sleep_until(context.time.now() + injection.time_left() / 2).await;
            context.start(&stopped);
        }
        injection.wait_for_end().await;
        wait_for_repair(injection).await;
        u64::from(is_ordered && cluster.incarnation(target) > incarnation)
    }
}

/// Waits until the repair is over, because a member is not healthy while it waits for a quorum to confirm its data.
/// Other faults may delay the repair, so it may outlast them. The repair is over when the file `member/repair` is gone.
/// The member removes that file even if it abandons the repair.
async fn wait_for_repair(injection: &Injection<'_>) {
    let context = injection.context;
    let target = injection.target();
    let until = context.end.saturating_add(OVERTIME_MAX).min(injection.dropped_at);
    let dir = context.cluster.config(target).data_dir.join("member");
    let has_order = || context.disk(target).names(&dir).is_ok_and(|names| names.iter().any(|name| name == "repair"));
    // A member that is down is worth waiting for until all faults have ended, because another fault may restart it when
    // that fault ends.
    let may_go_on = || context.time.now() <= context.end || context.cluster.is_running(target);
    while context.time.now() < until && !injection.is_told_to_end() && has_order() && may_go_on() {
        injection.sleep_until((context.time.now() + context.election).min(until)).await;
    }
}
