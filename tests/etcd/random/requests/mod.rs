//! Generates the same random requests as the simulator's clients, except those that depend on time or break etcd.
mod edges;

use std::collections::BTreeSet;

use detcd_history::{Concurrency, Keys, Lease, Maintenance, NO_END, Outcome, Put, Request, Watch};
use detcd_oracle::model::{Model, concurrency};
use detcd_sim_core::{
    scenario::Scenario,
    workload::{Known, WorkloadOptions, draw_request},
};
use detcd_world::seed::Seed;

use self::edges::Edges;

/// This many seconds are added to every TTL that is below this value, so that no lease expires during the test.
const EXTRA_TTL_SECONDS: i64 = 900;
/// If there are more leases than this, one is revoked instead of granting another.
const LEASES_MAX: usize = 12;

pub struct Requests {
    seed: Seed,
    pub options: WorkloadOptions,
    pub known: Known,
    drawn: u64,
    edges: Option<Edges>,
    /// Revisions at which a transaction may have deleted a key and created it again.
    recreated: BTreeSet<i64>,
}

impl Requests {
    /// Creates a generator. The scenario's workload determines which random requests it generates.
    pub fn new(seed: Seed, scenario: &str) -> Requests {
        let options = Scenario::parse("the scenario", scenario).expect("it is valid").workload;
        Requests { seed, options, known: Known::default(), drawn: 0, edges: None, recreated: BTreeSet::new() }
    }

    /// Creates a generator whose keys, revisions, leases and limits are often edge cases.
    pub fn at_edges(seed: Seed) -> Requests {
        Requests { edges: Some(Edges::new(seed.child("edges", 0))), ..Requests::new(seed, edges::SCENARIO) }
    }

    pub fn next(&mut self) -> Request {
        loop {
            self.drawn += 1;
            let seed = self.seed.child("call", self.drawn);
            let mut request = draw_request(seed, format!("v{}", self.drawn), &self.options, &self.known);
            if let Some(edges) = &mut self.edges {
                edges.mutate(&mut request);
            }
            match &mut request {
                Request::Grant(grant) if grant.ttl < EXTRA_TTL_SECONDS => grant.ttl += EXTRA_TTL_SECONDS,
                // Wait for the compaction, because etcd's hashes depend on its progress.
                Request::Compact(compact) => compact.physical = true,
                Request::Concurrency(Concurrency::Lock { wait_ms, .. } | Concurrency::Campaign { wait_ms, .. }) => {
                    *wait_ms = self.options.timeout_ms
                }
                _ => {}
            }
            if !self.breaks_etcd(&request) {
                return request;
            }
        }
    }

    /// Returns the next request whose response the model can predict.
    pub fn next_for(&mut self, model: &Model) -> Request {
        loop {
            match self.next() {
                Request::Grant(_) if model.state().leases.len() > LEASES_MAX => {
                    let leases: Vec<_> = model.state().leases.keys().copied().collect();
                    let seed = self.seed.child("call", self.drawn).child("revoked", 0);
                    return Request::Revoke(Lease { lease: seed.draws().one_of(&leases) });
                }
                request if can_be_compared(&request, model) => return request,
                _ => {}
            }
        }
    }

    /// Returns a random watch that uses the same keys and revisions as the requests. Returns `None` unless the
    /// generator was made by [`Requests::at_edges`].
    pub fn watch(&mut self) -> Option<Watch> {
        self.edges.as_mut().map(Edges::watch)
    }

    pub fn learn(&mut self, request: &Request, outcome: &Outcome) {
        self.known.learn(request, outcome);
        let Outcome::Ok(answer) = outcome else { return };
        if let Some(edges) = &mut self.edges {
            edges.learn(request, answer.revision);
        }
        if !puts_of_deleted_keys(request, &mut Vec::new()).is_empty() {
            self.recreated.insert(answer.revision);
        }
    }

    fn breaks_etcd(&self, request: &Request) -> bool {
        match request {
            // etcd has two bugs here. After a compaction at revision 0, it returns that compaction's hash for the
            // current revision. After a compaction at a revision in which a key was deleted and created again, it loses
            // the key.
            Request::Compact(compact) => compact.revision == 0 || self.recreated.contains(&compact.revision),
            // etcd panics if a put needs its key to exist, and the same transaction has deleted that key before.
            _ => puts_of_deleted_keys(request, &mut Vec::new()).into_iter().any(Put::needs_key),
        }
    }
}

fn can_be_compared(request: &Request, model: &Model) -> bool {
    match request {
        // A lock or a campaign would block if another contender's key is first in the queue.
        _ if let Some(own) = request.entrant() => concurrency::first(&model.store, &own.name, model.state().revision)
            .is_none_or(|first| first.key == own.key()),
        Request::Concurrency(Concurrency::Observe { .. }) => false,
        // Without TLS, etcd serves these pages only over HTTP/1.
        Request::Maintenance(Maintenance::Page(_)) => false,
        // If the lease id is 0, the server chooses one.
        Request::Grant(grant) => grant.lease != 0,
        _ => true,
    }
}

/// Returns the puts of a transaction that may run after the same transaction has deleted their key. etcd accepts such a
/// put only if the deleted range is open-ended. `deleted` collects these ranges.
fn puts_of_deleted_keys<'a>(request: &'a Request, deleted: &mut Vec<&'a Keys>) -> Vec<&'a Put> {
    let mut puts = Vec::new();
    match request {
        Request::Delete(delete) if delete.keys.end.as_deref() == Some(NO_END) => deleted.push(&delete.keys),
        Request::Put(put) if deleted.iter().any(|keys| keys.contains(&put.key)) => puts.push(put),
        Request::Txn(txn) => {
            let mut after_failure = deleted.clone();
            puts.extend(txn.success.iter().flat_map(|operation| puts_of_deleted_keys(operation, deleted)));
            puts.extend(txn.failure.iter().flat_map(|operation| puts_of_deleted_keys(operation, &mut after_failure)));
            deleted.extend(after_failure);
        }
        _ => {}
    }
    puts
}
