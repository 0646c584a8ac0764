//! Tests the search with places and histories that are made by hand, so that no guest runs.
use std::sync::Arc;

use detcd_history::{
    Access, Change, ChangeKind, Ending, Event, FileOperation, Nanos, NodeNumber, ProgramEvent, Remark, Stamped,
};
use detcd_oracle::checkers::{Verdict, Violation};
use detcd_sim_core::monitor::{
    trigger::Verb,
    watchdog::{Abort, AbortKind},
};

use super::*;
use crate::{
    PROGRAMS,
    oracle::{Activity, CallPlace, FilePlace, Places, PodPlace, ProgramPlaces, WatchPlace},
};

const CLIENT: &str = "run_ms = 20_000\nprograms = [{ name = 'worker', command = ['worker'] }]";
const STORE: &str =
    "run_ms = 10_000\ncluster.nodes = 0\nprograms = [{ name = 'db', command = ['db'], count = 3, leader = 'leads' }]";
const TWO_API_SERVERS: &str = "kubernetes.api_servers = 2";

const CLIENT_LIST: [&str; 24] = [
    r#"hold_watch on worker at 2.8 s, for 17.2 s, key = "jobs/", lag_ms = 2000"#,
    "kill on worker after write to jobs/, for 1.0 s",
    "break_watch on worker at 2.8 s, for 3.0 s, key = \"jobs/\"; and compact on any at 4.3 s, for 1.0 s, writes = 1",
    r#"lose_answer on worker before write to jobs/, for 0.1 s, key = "jobs/""#,
    "kill on all at 5.5 s, for 7.0 s, keep_quorum = false",
    r#"partition on worker at 5.5 s, for 7.0 s, links = "all""#,
    "pause on worker at 5.5 s, for 7.0 s",
    "expire_lease on worker at 5.5 s, for 7.0 s",
    "expire_lease on worker at 5.5 s, for 7.0 s; and lose_answer on worker before write, from 5.5 s on, for 0.1 s",
    r#"fail_call on worker before write to jobs/, for 1 ms, key = "jobs/", calls = "writes", error = "internal""#,
    r#"batch_watch on worker at 2.8 s, for 17.2 s, key = "jobs/", period_ms = 3000"#,
    r#"hold_watch on worker at 2.8 s, for 17.2 s, key = "jobs/""#,
    r#"break_watch on worker at 2.8 s, for 3.0 s, key = "jobs/""#,
    "pause on worker before write to jobs/, for 7.0 s",
    "kill on worker after delete 2 of jobs/, for 1.0 s",
    "pause on worker after write to jobs/, for 7.0 s",
    "kill on worker before write to jobs/, for 1.0 s",
    r#"lose_answer on worker before delete 2 of jobs/, for 0.1 s, key = "jobs/""#,
    "fail_call on worker after write to jobs/, for 1 ms, key = \"jobs/\", calls = \"writes\", error = \"timeout\", \
     executed = true",
    r#"fail_call on worker before delete 2 of jobs/, for 1 ms, key = "jobs/", calls = "writes", error = "internal""#,
    "pause on worker before delete 2 of jobs/, for 7.0 s",
    "pause on worker after delete 2 of jobs/, for 7.0 s",
    "kill on worker before delete 2 of jobs/, for 1.0 s",
    "fail_call on worker after delete 2 of jobs/, for 1 ms, key = \"jobs/\", calls = \"writes\", error = \"timeout\", \
     executed = true",
];

fn parse(text: &str) -> Scenario {
    Scenario::parse("x.toml", text).unwrap_or_else(|error| panic!("{error}\n{text}"))
}

/// Makes a scenario from these parts, in which `search` has the fields of the table `[search]`.
fn scenario(parts: &[&str], search: &str) -> Scenario {
    parse(&format!("claim = 'It holds.'\n{}\n[search]\n{search}", parts.join("\n")))
}

fn places() -> Places {
    let write =
        |verb, count, round, at_ms| CallPlace { verb, key: "jobs/".into(), count, round, at_ms, is_update: false };
    let worker = ProgramPlaces {
        first_call_ms: Some(2_500),
        writes: vec![write(Verb::Write, 1, 0, 3_000), write(Verb::Delete, 2, 1, 4_000)],
        watches: vec![WatchPlace { key: "jobs/".into(), opened_ms: 2_600, first_event_ms: Some(3_000) }],
        first_renewal_ms: Some(3_500),
        ttl_s: 2,
        ..ProgramPlaces::default()
    };
    let file = |operation, times_ms| FilePlace { operation, path: "wal/*".into(), times_ms };
    let files = vec![
        file(FileOperation::Write, vec![100, 4_000]),
        file(FileOperation::Sync, vec![110, 120, 130, 140, 3_000, 5_000, 7_000]),
    ];
    let db = ProgramPlaces { files, listening_ms: Some(200), ..ProgramPlaces::default() };
    Places([("worker".to_owned(), worker), ("db".to_owned(), db)].into())
}

fn list(scenario: &Scenario) -> Vec<String> {
    faults::list(scenario, &places()).iter().map(Faults::to_string).collect()
}

fn searched(scenario: &Scenario, seed: u64) -> Searched {
    let reference = Reference(Default::default());
    choose_by(
        scenario,
        Survey {
            time: Default::default(),
            reference,
            places: places(),
            with_leader: ["db".to_owned()].into(),
            activity: Activity::default(),
        },
        seed,
    )
}

fn mixture(scenario: &Scenario, seed: u64) -> Vec<String> {
    let list = faults::list(scenario, &places());
    let Faults(mixture) = faults::mixture(scenario, &places(), &list, Seed(seed).child("mixture", 0));
    mixture.iter().map(ToString::to_string).collect()
}

#[test]
fn the_faults_of_a_client_are_listed_by_round_and_then_by_tier() {
    assert_eq!(list(&scenario(&[CLIENT], "")), CLIENT_LIST);
}

#[test]
fn a_store_is_hit_while_it_serves_then_while_it_starts_and_then_while_it_recovers() {
    let mut expected = Vec::from(
        [
            "power_loss on db/leader before fsync of wal/*, from 4.8 s on, for 0.5 s, times = 3",
            "power_loss on db/leader after fsync of wal/*, from 4.8 s on, for 0.5 s",
            "power_loss on db/all before fsync of wal/*, from 4.8 s on, for 0.5 s, times = 3",
            "power_loss on db/all after fsync of wal/*, from 4.8 s on, for 0.5 s",
            "power_loss on db/leader after write_file of wal/*, from 3.8 s on, for 0.5 s",
            "power_loss on db/all after write_file of wal/*, from 3.8 s on, for 0.5 s",
            "slow_fsync on db/all before fsync of wal/*, from 4.8 s on, for 0.8 s, stalled = true; and power_loss on \
             db/all at 5.3 s, for 0.5 s, torn = false",
            "power_loss on db after write_file of wal/*, for 0.5 s",
            "power_loss on db before fsync of wal/*, for 0.5 s",
            "power_loss on db before fsync 2 of wal/*, for 0.5 s",
            "power_loss on db/leader at 5.0 s, for 3.0 s",
            "kill on db/leader at 5.0 s, for 3.0 s",
            "pause on db/leader at 5.0 s, for 3.0 s",
            "partition on db/leader at 5.0 s, for 3.0 s",
            "power_loss on db/all at 5.0 s, for 3.0 s",
            "kill on db/all at 5.0 s, for 3.0 s",
            "pause on db/all at 5.0 s, for 3.0 s",
            "partition on db/all at 5.0 s, for 3.0 s",
        ]
        .map(String::from),
    );
    for trigger in ["before fsync", "before fsync 2", "before fsync 3", "before fsync 4", "after write_file"] {
        let first = "power_loss on db-1 at 5.0 s, for 0.5 s";
        expected.push(format!("{first}; and power_loss on db-1 {trigger}, from 5.0 s on, for 0.5 s"));
    }
    let last = [
        r#"fsync_error on db-1 at 4.8 s, for 2.0 s, path = "wal/*"; and kill on db-1 at 6.8 s, for 0.5 s"#,
        "disk_full on db-1 at 5.0 s, for 2.0 s; and kill on db-1 at 7.0 s, for 0.5 s",
        r#"io_error on db-1 at 5.0 s, for 2.0 s, io = "write"; and kill on db-1 at 7.0 s, for 0.5 s"#,
        "partition on db/follower at 5.0 s, for 3.0 s",
        r#"partition on db/leader at 5.0 s, for 3.0 s, shape = "one_way_in""#,
        r#"partition on db/leader at 5.0 s, for 3.0 s, shape = "one_way_out""#,
    ];
    expected.extend(last.map(String::from));
    assert_eq!(list(&scenario(&[STORE], "")), expected);
}

#[test]
fn an_operator_is_first_killed_after_a_deletion_and_gets_the_errors_of_an_api_server() {
    let call =
        |verb, key: &str, at_ms| CallPlace { verb, key: key.into(), count: 1, round: 0, at_ms, is_update: false };
    let update = CallPlace { is_update: true, ..call(Verb::Write, "u", 9_000) };
    let worker = ProgramPlaces {
        writes: vec![call(Verb::Create, "c", 8_000), update, call(Verb::Delete, "d", 9_500)],
        reads: vec![call(Verb::Read, "quiet/", 2_500), call(Verb::Read, "r", 7_900)],
        watches: vec![WatchPlace { key: "quiet/".into(), opened_ms: 2_600, first_event_ms: None }],
        ..ProgramPlaces::default()
    };
    let scenario = scenario(&[CLIENT, TWO_API_SERVERS], "skip = ['pause', 'lose_answer']");
    let list = faults::list(&scenario, &Places([("worker".to_owned(), worker)].into()));
    let expected = [
        "kill on worker after delete of d, for 1.0 s",
        "kill on worker after create of c, for 1.0 s",
        r#"fail_call on worker before create of c, for 1 ms, key = "c", calls = "writes", error = "internal""#,
        "kill on worker after write to u, for 1.0 s",
        "stop on apiserver-1 at 8.0 s, for 3.0 s; and kill on apiserver-1 at 10.0 s, for 1.0 s; and stop on \
         apiserver-2 at 13.0 s, for 3.0 s; and kill on apiserver-2 at 15.0 s, for 1.0 s",
        r#"fail_call on worker before write to u, for 1 ms, key = "u", calls = "writes", error = "internal""#,
        r#"conflict on worker before write to u, for 50 ms, key = "u""#,
        r#"fail_call on worker before delete of d, for 1 ms, key = "d", calls = "writes", error = "internal""#,
        r#"fail_call on worker before read of r, for 1 ms, key = "r", calls = "reads", error = "internal""#,
        r#"fail_call on worker before create of c, for 3.0 s, calls = "all", error = "overloaded""#,
        r#"fail_call on worker before delete of d, for 3.0 s, calls = "all", error = "unavailable""#,
        "break_watch on worker at 8.0 s, for 3.0 s",
    ];
    assert_eq!(Vec::from_iter(list[..expected.len()].iter().map(Faults::to_string)), expected);
    for faults in &list {
        let typed = with_faults(&scenario, Some(faults));
        assert_eq!(format!("{typed:?}"), format!("{:?}", parse(&typed.text)));
    }
}

#[test]
fn a_skipped_kind_takes_its_companions_out_of_the_list() {
    let scenario = scenario(&[CLIENT], "skip = ['kill', 'pause', 'compact', 'lose_answer', 'fail_call']");
    assert_eq!(list(&scenario), [0, 5, 7, 10, 11, 12].map(|index| CLIENT_LIST[index]));
}

#[test]
fn each_kind_is_skipped_by_its_own_name() {
    for parts in [CLIENT, STORE] {
        let all = faults::list(&scenario(&[parts], ""), &places());
        for entry in all.iter().flat_map(|faults| faults.entries(20_000)) {
            let kind = entry.fault.kind();
            let others = all.iter().map(Faults::to_string).filter(|line| !line.contains(&format!("{kind} on ")));
            assert_eq!(list(&scenario(&[parts], &format!("skip = ['{kind}']"))), Vec::from_iter(others));
        }
    }
}

#[test]
fn no_fault_begins_after_the_phase_of_faults() {
    let scenario = scenario(&[&CLIENT.replace("20_000", "4_000")], "");
    let list = list(&scenario);
    assert_eq!(list.len(), 18, "the compaction at 4.3 s and the five items at 5.5 s are left out");
    assert!(list.contains(&r#"break_watch on worker at 2.8 s, for 1.2 s, key = "jobs/""#.to_owned()));
}

#[test]
fn the_last_six_digits_of_a_seed_choose_the_faults() {
    let scenario = scenario(&[CLIENT], "");
    let chosen = |seed| {
        let Searched { scenario, choice, .. } = searched(&scenario, seed);
        let names: Vec<_> = scenario.faults.into_iter().map(|entry| entry.name).collect();
        assert_eq!(choice, Some(Choice { position: seed % 1_000_000, faults: 24 }));
        names.join(" ")
    };
    assert_eq!([0, 1, 3, 23].map(chosen), ["", "hold_watch", "break_watch compact", "kill"]);
    assert_eq!([7_000_000, 7_000_001].map(chosen), ["", "hold_watch"]);
    assert_eq!([25, 26].map(chosen), ["break_watch kill hold_watch", "partition fail_call expire_lease"]);
}

#[test]
fn a_mixture_has_two_or_three_items_of_the_list() {
    let scenario = scenario(&[CLIENT], "");
    assert_eq!(mixture(&scenario, 24), [CLIENT_LIST[9], CLIENT_LIST[23]]);
    assert_eq!(mixture(&scenario, 25), [CLIENT_LIST[12], CLIENT_LIST[22], CLIENT_LIST[11]]);
}

#[test]
fn a_mixture_may_restart_a_program_on_an_api_server_that_is_behind() {
    let expected = [
        r#"hold_watch on apiserver-2 before write to jobs/, for 20.0 s, by = "worker""#,
        "kill on worker after delete 2 of jobs/, for 1.0 s",
    ];
    assert_eq!(mixture(&scenario(&[CLIENT, TWO_API_SERVERS], ""), 100), expected);
}

#[test]
fn a_store_gets_a_series_with_one_fault_in_each_interval() {
    let series = [
        "power_loss on db before fsync of wal/*, from 1.6 s on, for 0.5 s",
        "power_loss on db/all after write_file 2 of wal/*, from 3.9 s on, for 0.5 s",
        "power_loss on db/leader at 5.7 s, for 2.3 s",
        "pause on db at 7.2 s, for 1.9 s",
        "power_loss on db/all at 9.2 s, for 0.8 s",
    ];
    assert_eq!(mixture(&scenario(&[STORE], ""), 100), series);
    assert_eq!(mixture(&scenario(&[STORE], "skip = ['power_loss']"), 100), [series[3]]);
}

/// A repro file is made from the text. The seeds cover each list, and go on with mixtures.
#[test]
fn the_text_of_a_searched_scenario_reads_back_as_the_same_scenario() {
    let with_own_tables = "compare.ignore = ['tmp/']\nexpect.acknowledged_min = 5";
    let store_with_members = STORE.replace("cluster.nodes = 0", "");
    let all: [&[&str]; 5] =
        [&[CLIENT], &[CLIENT, with_own_tables], &[CLIENT, TWO_API_SERVERS], &[STORE], &[&store_with_members]];
    for parts in all {
        let scenario = scenario(parts, "");
        let typed = (0..60).map(|seed| searched(&scenario, seed).scenario).chain([with_faults(&scenario, None)]);
        for typed in typed {
            assert_eq!(format!("{typed:?}"), format!("{:?}", parse(&typed.text)));
        }
    }
}

fn calm_run(events: &[Event]) -> CalmRun {
    let stamped = |(sequence, event): (u64, &Event)| Stamped { at: Nanos(sequence), sequence, event: event.clone() };
    CalmRun { history: (0..).zip(events).map(stamped).collect(), ..CalmRun::default() }
}

/// Returns the reason why the search cannot work after runs like this one.
fn failure(scenario: &Scenario, run: impl Fn() -> CalmRun) -> Option<String> {
    Survey::make(scenario, &|_, _| run()).map_or_else(Some, |survey| choose_by(scenario, survey, 1).failure)
}

#[test]
fn an_operator_may_crash_only_twice_without_faults() {
    let scenario = scenario(&[CLIENT, TWO_API_SERVERS], "");
    let failure_after = |how: Ending, times| {
        let life = [ProgramEvent::Started, ProgramEvent::Ended { how }];
        let life = life.map(|what| Event::Program { program: "worker".into(), what });
        failure(&scenario, || calm_run(&vec![life.clone(); times].concat())).expect("the program makes no call")
    };
    let crash = |status: &str| Ending::Failed { status: status.into() };
    let looping = "the run without faults with seed 0 does not hold: worker exits with an error 3 times";
    assert_eq!(failure_after(crash("exit code 1"), 3), looping);
    assert_eq!(failure_after(crash("words that end with 0"), 3), looping);
    assert_eq!(failure_after(crash("exit code 1"), 2), NO_PLACES);
    assert_eq!(failure_after(Ending::Succeeded, 3), NO_PLACES);
}

/// Returns the events with which a machine writes an object that then has this phase.
fn writes(machine: &str, number: u64, kind: ChangeKind, key: &str, phase: &str) -> [Event; 2] {
    let access = Access::Write([key.into()].into());
    let call = ProgramEvent::Call { number, peer: "apiserver".into(), request: "patch".into(), access };
    let change = Change {
        revision: 0,
        key: key.into(),
        name: key.into(),
        kind,
        fields: [("status.phase".to_owned(), phase.to_owned())].into(),
        difference: "".into(),
        lease: 0,
        writer: Some((machine.into(), number)),
        is_volatile: false,
    };
    [
        Event::Program { program: machine.into(), what: call },
        Event::Changed { node: NodeNumber(1), change: Arc::new(change) },
    ]
}

#[test]
fn an_operator_that_writes_only_the_applied_objects_needs_a_check() {
    let steps = "kubernetes.steps = [{ apply = 'db.yaml' }]";
    let prints =
        |line: &str| Event::Program { program: "worker".into(), what: ProgramEvent::Printed { line: line.into() } };
    let mut events = [
        writes("kubectl-1", 1, ChangeKind::Created, "dbs/a", "New"),
        writes("worker", 1, ChangeKind::Updated, "dbs/a", "Failed"),
        [prints("ERROR attempt 1"), prints("ERROR attempt 2")],
    ]
    .concat();
    let activity = "Without faults:\n  worker updates dbs/a\n  dbs/a ends with status.phase = Failed\n  \
        0.000000s worker prints: ERROR attempt 1 (2 times)";
    assert_eq!(failure(&scenario(&[CLIENT, steps], ""), || calm_run(&events)), Some(format!("{IDLE}\n{activity}")));
    let check = "checks = [{ kind = 'finally', key = 'dbs/', field = 'status.phase', value = 'Failed' }]";
    assert_eq!(failure(&scenario(&[CLIENT, steps, check], ""), || calm_run(&events)), None);
    events.extend(writes("worker", 2, ChangeKind::Created, "pods/a", "New"));
    assert_eq!(failure(&scenario(&[CLIENT, steps], ""), || calm_run(&events)), None);
}

#[test]
fn only_the_pattern_of_a_program_finds_its_leader() {
    let scenario = scenario(&[STORE], "");
    let failure_after = |text| {
        let listens = Event::Program { program: "db-2".into(), what: ProgramEvent::Listening { port: 80 } };
        let events = [listens, Event::Note { program: "db-2".into(), text }];
        failure(&scenario, || calm_run(&events))
    };
    assert_eq!(failure_after(Remark::Leads), None);
    let why = failure_after(Remark::Leads.to_string().into()).expect("the same words in a note do not count");
    assert!(why.starts_with("without faults, the pattern `leader` of db finds no leader."), "{why}");
}

#[test]
fn a_search_needs_runs_without_faults_that_hold() {
    let scenario = scenario(&[CLIENT], "");
    let expected = |why| Some(format!("the run without faults with seed 0 does not hold: {why}"));
    let abort = Abort { kind: AbortKind::Program, text: "worker panics".into() };
    let aborted = || CalmRun { abort: Some(abort.clone()), ..CalmRun::default() };
    assert_eq!(failure(&scenario, aborted), expected("worker panics"));
    let judged = |checker, verdict| CalmRun { checkers: vec![(checker, verdict)], ..CalmRun::default() };
    let violated = || judged("watch", Verdict::Violated(Violation::new("n1", "an event", "none")));
    assert_eq!(failure(&scenario, violated), expected("watch is violated"));
    let undecided = || judged(PROGRAMS, Verdict::Undecided { why: "worker stalls".into() });
    assert_eq!(failure(&scenario, undecided), expected("worker stalls"));
}

const IN_PODS: &str = "programs = [{ name = 'worker', for_image = 'worker', command = ['worker'] }]";

#[test]
fn the_calls_of_the_setup_are_neither_places_nor_work() {
    let scenario = scenario(&[IN_PODS, "kubernetes.steps = [{ apply = 'db.yaml' }]"], "");
    let mut events = vec![Event::Program { program: "worker:a".into(), what: ProgramEvent::Started }];
    events.extend(writes("worker:a", 1, ChangeKind::Created, "pods/a", "New"));
    events.push(Event::Note { program: "run".into(), text: Remark::Ready });
    assert!(failure(&scenario, || calm_run(&events)).unwrap().starts_with(IDLE_AFTER_SETUP));
    events.extend(writes("worker:a", 2, ChangeKind::Updated, "pods/a", "Old"));
    let places = Survey::make(&scenario, &|_, _| calm_run(&events)).unwrap().places;
    assert_eq!(Vec::from_iter(places.0["worker"].writes.iter().map(|write| write.count)), [1]);
}

#[test]
fn each_pod_is_hit_and_a_test_keeps_its_api_server() {
    let scenario = scenario(&[IN_PODS, "kubernetes.steps = [{ run = ['test'] }]"], "");
    let [mut places, other] = ["worker:job-x7k2p", "worker:job-b4n9q"].map(|job| {
        let pod = |target: &str, started_ms| PodPlace { target: target.into(), started_ms, ended_ms: None };
        let mut places = places();
        places.0.get_mut("worker").unwrap().pods = vec![pod("worker:db-0", 0), pod(job, 8_000)];
        places
    });
    places.keep_common(&other);
    let mut list = faults::list(&scenario, &places);
    assert!(list.iter().all(|faults| !faults.to_string().contains("apiserver")));
    list.retain(|faults| faults.to_string().starts_with("evict"));
    let expected = ["evict on worker:db-0 at 3.5 s, for 10.0 s", "evict on worker:job-* at 9.0 s, for 10.0 s"];
    assert_eq!(Vec::from_iter(list.iter().map(Faults::to_string)), expected);
    let typed = with_faults(&scenario, list.last());
    assert_eq!(format!("{typed:?}"), format!("{:?}", parse(&typed.text)));
}
