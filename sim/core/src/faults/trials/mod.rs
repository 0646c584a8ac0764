//! Trials: faults that must not harm the cluster, and whose correct outcome follows from their input alone. Each trial
//! records the expected and the actual result, and the checker `trials` compares the two.
//!
//! | file | what it does |
//! |---|---|
//! | `odd_requests.rs` | sends a member the malformed and unusual requests of `odd_requests.toml` |
//! | `downgrade.rs` | lowers the cluster version and raises it again |
//! | `drills/` | plays scripts on a copy of a member's disk, and on directories of etcd |
//! | `rehearsal/` | plays scripts on members whose files it has made |
//! | `stage/` | the isolated machines and the steps of all scripts |
//! | `exchange.rs` | one request and its answer, over HTTP/1, gRPC or as bare bytes |
mod downgrade;
mod drills;
mod exchange;
mod odd_requests;
mod rehearsal;
mod stage;

use detcd_history::{Event, Text};

use super::{Fault, Injection, Properties, Targets};
use crate::fields::Span;

pub fn kinds() -> Vec<Box<dyn Fault>> {
    vec![
        Box::new(odd_requests::OddRequests { requests: Span::just(1_000) }),
        Box::new(downgrade::Downgrade),
        Box::new(drills::RecoveryDrill { rounds: Span::just(10) }),
        Box::new(drills::TakeoverDrill { rounds: Span::just(10) }),
        Box::new(rehearsal::Rehearsal { scripts: Span::just(1_000) }),
    ]
}

const HARMLESS: Properties = Properties { targets: Targets::OneNode, is_harmless: true, ..Properties::NONE };

impl Injection<'_> {
    /// Records an [`Event::Trial`].
    fn record_trial(&self, subject: &str, expected: &[impl AsRef<str>], got: &str) {
        let expected = expected.iter().map(|pattern| Text::from(pattern.as_ref())).collect();
        self.context.recorder.record(Event::Trial { subject: subject.into(), expected, got: got.into() });
    }
}
