//! The requests of the simulator's clients, except those that depend on time or break etcd.
use detcd_sim_core::{
    history::{Contest, Lease, Maintenance, NO_END, Request},
    model::{Model, contest},
    scenario::Scenario,
    workload::{Known, WorkloadOptions, draw_request},
    world::seed::Seed,
};

/// Added to each shorter time to live, so that no lease expires.
const EXTRA_TTL_SECONDS: i64 = 900;
/// With more leases, one is revoked.
const LEASES_MAX: usize = 12;

pub struct Requests {
    seed: Seed,
    pub options: WorkloadOptions,
    pub known: Known,
    drawn: u64,
}

impl Requests {
    /// The workload of the scenario says which requests are drawn.
    pub fn new(seed: Seed, scenario: &str) -> Requests {
        let options = Scenario::parse("the scenario", scenario).expect("it is valid").workload;
        Requests { seed, options, known: Known::default(), drawn: 0 }
    }

    pub fn next(&mut self, model: &Model) -> Request {
        loop {
            self.drawn += 1;
            let seed = self.seed.child("call", self.drawn);
            let mut request = draw_request(seed, format!("v{}", self.drawn), &self.options, &self.known);
            match &mut request {
                Request::Grant(_) if model.state().leases.len() > LEASES_MAX => {
                    let leases: Vec<_> = model.state().leases.keys().copied().collect();
                    return Request::Revoke(Lease { lease: seed.child("revoked", 0).draws().one_of(&leases) });
                }
                Request::Grant(grant) if grant.ttl < EXTRA_TTL_SECONDS => grant.ttl += EXTRA_TTL_SECONDS,
                // Wait for the compaction, because etcd's hashes depend on its progress.
                Request::Compact(compact) => compact.physical = true,
                Request::Contest(Contest::Lock { wait_ms, .. } | Contest::Campaign { wait_ms, .. }) => {
                    *wait_ms = self.options.timeout_ms
                }
                _ => {}
            }
            if can_be_compared(&request, model) {
                return request;
            }
        }
    }
}

fn can_be_compared(request: &Request, model: &Model) -> bool {
    let now = model.state().revision;
    match request {
        // A lock or a campaign would wait if another key is first.
        _ if let Some(own) = request.entrant() => {
            contest::first(&model.store, &own.name, now).is_none_or(|first| first.key == own.key())
        }
        Request::Contest(Contest::Observe { .. }) => false,
        // Without TLS, etcd serves them only over HTTP/1.
        Request::Maintenance(Maintenance::Page(_)) => false,
        // After a compaction at 0, etcd returns its hash for the current revision. After one at a revision that has deleted
        // a key and created it again, etcd loses the key.
        Request::Compact(compact) if (0..=now).contains(&compact.revision) => {
            let changes = model.store.changes(compact.revision);
            let is_recreated = |at: usize| changes[..at].iter().any(|kv| kv.is_deletion() && kv.key == changes[at].key);
            compact.revision != 0 && !(0..changes.len()).any(is_recreated)
        }
        // etcd panics if a put needs a key that its transaction has deleted.
        _ => {
            let deletes =
                |request: &Request| matches!(request, Request::Delete(it) if it.keys.end.as_deref() == Some(NO_END));
            !has(request, deletes) || !has(request, |request| matches!(request, Request::Put(put) if put.needs_key()))
        }
    }
}

/// Whether the request is such an operation, or has one inside.
fn has(request: &Request, is_such: fn(&Request) -> bool) -> bool {
    match request {
        Request::Txn(txn) => txn.success.iter().chain(&txn.failure).any(|operation| has(operation, is_such)),
        _ => is_such(request),
    }
}
