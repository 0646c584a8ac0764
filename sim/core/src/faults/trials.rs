//! The fields of trials, which are faults that must not harm the cluster. They test detcd itself, so `detcd-selftest`
//! plays them.
use tonic::async_trait;

use super::{Fault, FaultFields, Injection, Properties, Targets};
use crate::fields::Span;

#[derive(Debug, Clone, Copy)]
pub enum Trial {
    OddRequests { requests: Span },
    Downgrade,
    RecoveryDrill { rounds: Span },
    TakeoverDrill { rounds: Span },
    Rehearsal { scripts: Span },
}

pub fn kinds() -> Vec<Box<dyn Fault>> {
    vec![
        Box::new(Trial::OddRequests { requests: Span::just(1_000) }),
        Box::new(Trial::Downgrade),
        Box::new(Trial::RecoveryDrill { rounds: Span::just(10) }),
        Box::new(Trial::TakeoverDrill { rounds: Span::just(10) }),
        Box::new(Trial::Rehearsal { scripts: Span::just(1_000) }),
    ]
}

#[async_trait]
impl Fault for Trial {
    fn kind(&self) -> &'static str {
        match self {
            Trial::OddRequests { .. } => "odd_requests",
            Trial::Downgrade => "downgrade",
            Trial::RecoveryDrill { .. } => "recovery_drill",
            Trial::TakeoverDrill { .. } => "takeover_drill",
            Trial::Rehearsal { .. } => "rehearsal",
        }
    }

    fn description(&self) -> &'static str {
        match self {
            Trial::OddRequests { .. } => {
                "The member gets malformed and unusual requests on all its ports, and must answer each one correctly. \
                 `sim/data/odd_requests.toml` lists the requests. Sending all of them takes 15 election timeouts."
            }
            Trial::Downgrade => {
                "The member is asked to lower the cluster version, as for a downgrade to etcd 3.5, and then to raise \
                 it again. The trial counts as having an effect only if both steps finish. Each step takes up to 4 s, \
                 so give the trial a `duration_ms` of 10 s."
            }
            Trial::RecoveryDrill { .. } => {
                "A copy of the target's disk is started on a separate machine with `--force-new-cluster`, as after \
                 the loss of a quorum. The first start is undisturbed. The following rounds add power losses, disk \
                 errors, damaged files and wrong flags. A round takes 1 s, or 0.1 s if `cluster.segment_bytes` is \
                 small."
            }
            Trial::TakeoverDrill { .. } => {
                "On separate machines, clusters start from data directories that etcd 3.4 to 3.7 wrote. The starts \
                 are disturbed by power losses, disk errors and damaged files. Every eighth cluster starts from \
                 backups instead. A round takes 0.5 s, and the target is left alone."
            }
            Trial::Rehearsal { .. } => {
                "On separate machines, members run scripted cases that random faults never produce, such as repairs, \
                 the checks before a migration, and files with wrong contents but valid checksums. The scripts are in \
                 `sim/data/rehearsals`, and all of them together take 80 s. The trial counts as having an effect only \
                 if all chosen scripts finish within the time set in `duration_ms`. The target is left alone."
            }
        }
    }

    fn fields(&mut self, fields: &mut FaultFields) {
        match self {
            Trial::OddRequests { requests } => {
                let doc = "Up to this many requests are sent, none of them twice.";
                fields.span("requests", doc, 1..=1_000, requests);
            }
            Trial::Downgrade => {}
            Trial::RecoveryDrill { rounds } => {
                let doc = "Up to this many rounds follow the first start.";
                fields.span("rounds", doc, 1..=10_000, rounds);
            }
            Trial::TakeoverDrill { rounds } => {
                let doc = "Up to this many clusters are started, one in each round.";
                fields.span("rounds", doc, 1..=10_000, rounds);
            }
            Trial::Rehearsal { scripts } => {
                let doc = "Up to this many scripts are run. The seed chooses the scripts.";
                fields.span("scripts", doc, 1..=1_000, scripts);
            }
        }
    }

    fn properties(&self) -> Properties {
        Properties { targets: Targets::OneNode, is_harmless: true, ..Properties::NONE }
    }

    async fn inject(&self, injection: &Injection<'_>) -> u64 {
        (injection.context.play_trial)(*self, injection).await
    }
}
