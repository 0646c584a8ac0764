//! A repro file reads back as the run that it was made from.
use detcd_engine::report::repro::Repro;
use detcd_history::{
    Answer, Body, Compare, Delete, Field, Grant, Keys, NO_END, Outcome, Put, Range, Relation, Request, Txn,
    failure::Failure,
};
use detcd_sim_core::{
    injected_bugs::InjectedBug,
    scenario::{Found, Scenario, schedule::Schedule},
    workload::{Known, PlannedCall, draw_request},
};
use detcd_world::seed::Seed;

use crate::sim::parts::scenarios::all_scenarios;

fn found(seed: u64) -> Found {
    Found {
        seed,
        interleaving: 0,
        bug: Some(InjectedBug::StaleRead),
        failure: Failure { checker: "durability".into(), cause: "a \"b\"".into() },
        idle: vec!["a/1".into()],
        command: None,
    }
}

#[test]
fn a_repro_has_its_calls() {
    let keys = |start: &str, end: Option<&str>| Keys { start: start.into(), end: end.map(Into::into) };
    let compare = Compare { keys: keys("k1", None), relation: Relation::Less, field: Field::Version(3) };
    let requests = [
        Request::Put(Put { key: "k1".into(), value: Some("a\n\"".into()), previous: true, ..Put::default() }),
        Request::Range(Range { limit: 2, modified: [0, 7], ..Range::new(keys("k1", Some(NO_END))) }),
        Request::Delete(Delete { keys: keys("k1", Some("k5")), previous: false }),
        Request::Txn(Txn { compares: vec![compare], ..Txn::compare_and_set(&"k2".into(), None, "b".into()) }),
    ];
    let call =
        |(number, request)| PlannedCall { at_us: number, client: 4, call: number, node: 1, request, token: None };
    let calls: Vec<_> = (1..).zip(requests).map(call).collect();
    let scenario = Scenario { calls: Some(calls.clone()), ..all_scenarios().swap_remove(0).1.of_seed(1) };
    let repro = Repro::new(&scenario, found(1)).to_string();
    let again = Scenario::parse("repro.toml", &repro).unwrap_or_else(|error| panic!("{error}\n{repro}"));
    assert_eq!(again.calls, Some(calls));
}

#[test]
fn every_kind_of_call_can_stand_in_a_repro_file() {
    let text = "claim = 'It holds.'\nworkload.users = 2\nworkload.mix = { contest = 99, maintenance = 99, alarm = 9, rare = 50, auth = 99 }";
    let scenario = Scenario::parse("test", text).unwrap();
    let mut known = Known::default();
    known.accounts.is_set_up = true;
    let granted = Answer { member: 1, revision: 9, term: 2, body: Body::Grant { lease: 5, ttl: 2 } };
    known.learn(&Request::Grant(Grant { lease: 5, ttl: 2 }), &Outcome::Ok(granted));
    let request = |number| draw_request(Seed(number), "value".into(), &scenario.workload, &known);
    let token = |login| (login % 2 == 0).then(|| detcd_history::Token::new("u1".into(), login));
    let call = |number| PlannedCall {
        at_us: number,
        client: 4,
        call: number,
        node: 1,
        request: request(number),
        token: token(number),
    };
    let calls = Some((1..1_000).map(call).collect::<Vec<_>>());
    let repro = Repro::new(&Scenario { calls: calls.clone(), ..scenario }, found(1)).to_string();
    assert_eq!(Scenario::parse("repro.toml", &repro).unwrap().calls, calls);
}

#[test]
fn a_repro_file_may_name_the_injected_bug() {
    let text = Repro::new(&all_scenarios().swap_remove(0).1.of_seed(1), found(1)).to_string();
    let bug = |text: &str| Scenario::parse("repro.toml", text).map(|scenario| scenario.bug());
    assert_eq!(bug(&text).unwrap(), Some(InjectedBug::StaleRead));
    assert_eq!(bug(&text.replace(r#", bug = "stale-read""#, "")).unwrap(), None);
    let error = bug(&text.replace("stale-read", "stale-bread")).unwrap_err().to_string();
    assert!(error.contains("there is no such bug"), "{error}");
}

#[test]
fn a_repro_has_the_faults_of_its_run() {
    for (name, scenario) in all_scenarios() {
        for seed in 1..=10 {
            let scenario = scenario.clone().of_seed(seed);
            let repro = Repro::new(&scenario, found(seed)).to_string();
            let again = Scenario::parse("repro.toml", &repro).unwrap_or_else(|error| panic!("{error}\n{repro}"));
            let schedules = [&scenario, &again].map(|scenario| Schedule::new(scenario, Seed(seed)));
            let [planned, repeated] =
                schedules.map(|Schedule { faults, lasting, .. }| format!("{faults:#?}{lasting:#?}"));
            assert_eq!(planned, repeated, "{name}, seed {seed}");
            assert_eq!(again.found, Some(found(seed)));
            assert_eq!(again.cluster, scenario.cluster);
            assert_eq!(again.workload, scenario.workload);
        }
    }
}
