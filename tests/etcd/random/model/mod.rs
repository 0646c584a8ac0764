//! The simulator's model of the API answers random requests as a real etcd 3.6 does.
//!
//! The requests are sent by the code of the simulator's clients, one after another.
pub mod comparison;
mod watches;

use std::env;

use detcd_tests::support::{Addresses, Cluster, Kind, ReferenceEtcd};
use detcd_world::seed::Seed;

use self::comparison::Comparison;
use super::requests::Requests;

/// The scenario for this test. It has few keys, because etcd's sort is not stable for more than twelve keys: it would
/// return ties in an arbitrary order.
const SCENARIO: &str = "claim = 'The model answers as etcd does.'
workload = { keys = 6, timeout_ms = 60_000, mix = { txn = 40, lease = 15, contest = 20, maintenance = 15, alarm = 1, rare = 25 } }";
const REQUESTS: u64 = 10_000;
/// The number of requests for one seed. Each seed gets a new etcd.
const REQUESTS_A_SEED: u64 = 10_000;

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn the_model_answers_as_etcd_does() {
    compare(|seed| Requests::new(seed, SCENARIO));
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn the_model_answers_as_etcd_does_at_the_edges() {
    compare(Requests::at_edges);
}

fn compare(requests: fn(Seed) -> Requests) {
    let reference = ReferenceEtcd::find();
    let number = |name, default| env::var(name).map_or(default, |value| value.parse().expect("a number"));
    let first = number("DETCD_SEED", 1);
    for seed in first..first + number("DETCD_REQUESTS", REQUESTS).div_ceil(REQUESTS_A_SEED) {
        let mut cluster = Cluster::prepare(&reference.server(Kind::Etcd36), &Addresses::reserve(1));
        cluster.member(0).set("unsafe-no-fsync", "true");
        cluster.start_all();
        let address = cluster.members[0].address.client;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        let requests = requests(Seed(seed));
        match runtime.block_on(async { Comparison::new(address, seed).await.run(requests, REQUESTS_A_SEED).await }) {
            Ok(events) => {
                println!("seed {seed}: {REQUESTS_A_SEED} answers and {events} events of watches are equal")
            }
            Err(difference) => panic!("DETCD_SEED={seed}: {difference}"),
        }
    }
}
