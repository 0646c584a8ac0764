//! Trials: faults that must not harm the cluster, and whose correct outcome follows from their input alone. Each trial
//! records the expected and the actual result, and the checker `trials` compares the two.
//!
//! | file | what it does |
//! |---|---|
//! | `odd_requests.rs` | sends a member the malformed and unusual requests of `sim/data/odd_requests.toml` |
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
use detcd_sim_core::faults::{context::Injection, trials::Trial};
use futures::{FutureExt, future::BoxFuture};

/// Plays a trial, and returns the number of its effects.
pub fn play<'a>(trial: Trial, injection: &'a Injection<'a>) -> BoxFuture<'a, u64> {
    match trial {
        Trial::OddRequests { requests } => odd_requests::run(injection, requests.number() as u64).boxed(),
        Trial::Downgrade => downgrade::run(injection).boxed(),
        Trial::RecoveryDrill { rounds } => drills::recovery::run(injection, rounds.number() as u64).boxed(),
        Trial::TakeoverDrill { rounds } => drills::takeover::run(injection, rounds.number() as u64).boxed(),
        Trial::Rehearsal { scripts } => rehearsal::run(injection, scripts.number() as u64).boxed(),
    }
}

/// Records an [`Event::Trial`].
fn record(injection: &Injection<'_>, subject: &str, expected: &[impl AsRef<str>], got: &str) {
    let expected = expected.iter().map(|pattern| Text::from(pattern.as_ref())).collect();
    injection.context.recorder.record(Event::Trial { subject: subject.into(), expected, got: got.into() });
}
