//! Mistakes that operators make with data directories. The member must notice and stop, before it casts an unsafe vote
//! or sends an unsafe acknowledgement. A new member on an empty disk then replaces it.
use detcd_history::Damage;
use tonic::async_trait;

use super::{Fault, Properties, corruption::DESTRUCTIVE};
use crate::faults::context::Injection;

pub fn kinds() -> Vec<Box<dyn Fault>> {
    vec![Box::new(Reprovision), Box::new(ForeignDirectory)]
}

#[derive(Debug, Clone)]
struct Reprovision;

#[async_trait]
impl Fault for Reprovision {
    fn kind(&self) -> &'static str {
        "reprovision"
    }

    fn description(&self) -> &'static str {
        "The machine restarts with an empty disk and the flags with which the cluster was bootstrapped. The member \
         must notice the mistake and stop."
    }

    fn properties(&self) -> Properties {
        DESTRUCTIVE
    }

    /// Erases the target's disk, and returns 1. If the member joined after the bootstrap, does nothing and returns 0,
    /// because on an empty disk that member's flags would make it ask to join again.
    async fn inject(&self, injection: &Injection<'_>) -> u64 {
        let (cluster, target) = (&injection.context.cluster, injection.target());
        if !cluster.has_initial_flags(target) {
            return 0;
        }
        injection.context.record_wrong_directory(target);
        injection.change_disk_while_off(Damage::Replaced, || cluster.erase_disk(target)).await;
        1
    }
}

#[derive(Debug, Clone)]
struct ForeignDirectory;

#[async_trait]
impl Fault for ForeignDirectory {
    fn kind(&self) -> &'static str {
        "foreign_directory"
    }

    fn description(&self) -> &'static str {
        "The machine restarts with a copy of another member's data directory. The member must notice the mistake and \
         stop."
    }

    fn properties(&self) -> Properties {
        DESTRUCTIVE
    }

    /// Overwrites the target's disk with a copy of another working member's disk. Returns 1, or 0 if there is no such
    /// member.
    async fn inject(&self, injection: &Injection<'_>) -> u64 {
        let (context, target) = (injection.context, injection.target());
        let mut others = context.cluster.numbers().filter(|number| *number != target && context.works(*number));
        let Some(other) = others.next() else { return 0 };
        context.record_wrong_directory(target);
        injection
            .change_disk_while_off(Damage::Replaced, || context.disk(target).restore(&context.disk(other).image()))
            .await;
        1
    }
}
