//! The random requests of the workload use the whole API, and few of them are invalid.
use detcd_history::{Answer, Body, Grant, Outcome, Put, Request};
use detcd_oracle::{
    describe,
    model::{Refusal, validity},
};
use detcd_sim_core::{
    scenario::Scenario,
    workload::{Known, draw_request},
};
use detcd_world::seed::Seed;

/// What clients know at revision 100, after they have written two keys and got two leases.
fn known() -> Known {
    let mut known = Known::default();
    let answer = |body| Outcome::Ok(Answer { member: 1, revision: 100, term: 1, body });
    for (key, value) in [("k1", "v1"), ("k2", "v2")] {
        let put = Put { key: key.into(), value: Some(value.into()), ..Put::default() };
        known.learn(&Request::Put(put), &answer(Body::Put { previous: None }));
    }
    for lease in [11, 10] {
        known.learn(&Request::Grant(Grant { lease, ttl: 2 }), &answer(Body::Grant { lease, ttl: 2 }));
    }
    known
}

fn requests(count: u64) -> Vec<Request> {
    let scenario = Scenario::parse(
        "test",
        "claim = 'Nothing.'\nworkload.mix = { contest = 20, maintenance = 9, alarm = 1, rare = 9 }",
    )
    .unwrap();
    let known = known();
    let request = |seed| draw_request(Seed(seed), format!("c1-{seed}"), &scenario.workload, &known);
    (0..count).map(request).collect()
}

#[test]
fn few_requests_are_invalid() {
    let mistakes: Vec<_> = requests(10_000).iter().filter_map(|request| validity::check(request).err()).collect();
    for mistake in [Refusal::EmptyKey, Refusal::DuplicateKey] {
        let count = mistakes.iter().filter(|other| **other == mistake).count();
        assert!((10..300).contains(&count), "{count} requests have the mistake: {mistake}");
    }
}

#[test]
fn requests_use_the_whole_api() {
    let all: String = requests(5_000).iter().map(|request| describe::request(request) + "\n").collect();
    let parts = [
        "ignore-value",
        "prev-kv",
        "revision=",
        "limit=",
        "serializable",
        "keys-only",
        "count-only",
        "sort=Value/Descending",
        "sort=Modified/Unspecified",
        "min-modified=",
        "max-created=",
        "compare-and-set",
        "delete k1",
        "..l",
        "created > ",
        "value != ",
        "else {txn [",
        "bytes more",
        " lease=a",
        "grant lease",
        "renew lease b",
        "revoke lease",
        "compact at revision",
        "physical",
        "ignore-lease",
        "lease != ",
        "time to live",
        "list leases",
        "lock as",
        "unlock",
        "campaign as",
        "proclaim",
        "resign as",
        "leader of",
        "observe",
        "raise alarm CORRUPT",
        "disarm alarm",
        "hashkv",
        "save snapshot",
        "GET /readyz",
    ];
    for part in parts {
        assert!(all.contains(part), "no request has {part}");
    }
    let only_reads = |request: &&Request| matches!(request, Request::Txn(_)) && !request.writes();
    assert!(requests(1_000).iter().any(|request| only_reads(&request)));
}
