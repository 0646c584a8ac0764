//! The comparison finds what a program has got wrong, and allows what a correct program may do.
use std::sync::Arc;

use detcd_history::{
    Access, Change, ChangeKind, Event, Nanos, NodeNumber, Phase, ProgramEvent, Stamped, without_random_words,
};

use super::*;

/// Builds the outcome of a run whose recovery phase lasts from 20 s to 40 s. Each step has the form `SECOND VERB [KEY
/// [VALUE]]`, and a value with fields has the form `a=1&b=2`.
fn outcome(steps: &str) -> Outcome {
    let mut events = vec![(20, Event::Phase(Phase::Recovery)), (40, Event::Phase(Phase::Over))];
    for step in format!("0 start, {steps}").split(", ") {
        let mut words = step.split(' ');
        let [second, verb, key, value] = [(); 4].map(|()| words.next().unwrap_or_default());
        let act = |what| Event::Program { program: "a".into(), what };
        let change = |kind, lease| {
            let field =
                |text: &str| text.split_once('=').map_or(("".into(), text.into()), |(a, b)| (a.into(), b.into()));
            let fields = value.split('&').filter(|_| kind != ChangeKind::Deleted).map(field).collect();
            let name = without_random_words(key).into();
            let difference = "".into();
            let change = Change {
                revision: 0,
                key: key.into(),
                name,
                kind,
                fields,
                difference,
                lease,
                writer: None,
                is_volatile: false,
            };
            Event::Changed { node: NodeNumber(1), change: Arc::new(change) }
        };
        let event = match verb {
            "start" => act(ProgramEvent::Started),
            "call" => {
                act(ProgramEvent::Call { number: 1, peer: "n1".into(), request: "".into(), access: Access::Other })
            }
            "answer" => act(ProgramEvent::Answer { number: 1, answer: "".into() }),
            "watch" => act(ProgramEvent::Watching { key: key.into() }),
            "unwatch" => act(ProgramEvent::WatchEnded { key: key.into(), has_failed: false }),
            "put" => change(ChangeKind::Created, 0),
            "lease" => change(ChangeKind::Created, 7),
            "update" => change(ChangeKind::Updated, 0),
            "delete" => change(ChangeKind::Deleted, 0),
            "evict" => Event::Fault { fault: format!("evict/1 on a:{key}").into(), on: true, is_harmless: false },
            "deny" => {
                let what = ProgramEvent::Denied { request: format!("get {key}").into(), permission: value.into() };
                Event::Program { program: "a:pod".into(), what }
            }
            _ => panic!("there is no step {step:?}"),
        };
        events.push((second.parse().unwrap(), event));
    }
    events.sort_by_key(|(second, _)| *second);
    let stamp =
        |(sequence, (second, event)): (_, (u64, _))| Stamped { at: Nanos(second * 1_000_000_000), sequence, event };
    let history: Vec<_> = (0..).zip(events).map(stamp).collect();
    Outcome::of(&history, &[("a".to_owned(), "a".to_owned())].into())
}

/// Compares a run with two runs without faults. `expected` is the start of the first difference, or empty for none.
#[track_caller]
fn check_with([first, second]: [&str; 2], run: &str, expected: &str) {
    let (_, differences) = Reference([outcome(first), outcome(second)]).compare(&outcome(run), &["ignored/*/".into()]);
    let got = differences.first().map_or("", |difference| &difference.text);
    assert!(got.starts_with(expected) && got.is_empty() == expected.is_empty(), "{got}");
}

#[track_caller]
fn check(without_faults: &str, run: &str, expected: &str) {
    check_with([without_faults; 2], run, expected);
}

#[test]
fn the_whole_history_of_a_key_counts() {
    check("1 put k v", "9 put k v", "");
    check("1 put k v", "1 put k v, 2 delete k, 3 put k v", "k is deleted too often");
    check("1 put k/12345678", "1 put k/23456789, 2 put k/34567890, 3 delete k/34567890", "k/* is created too often");
    check("1 put k v, 2 put l v", "1 put k v", "l is missing at the end");
    check("1 put k v, 2 delete k", "1 put k v", "k is left over at the end");
    check("1 put k v, 2 update k w", "1 put k v", "k ends with another value, \"v\", but with \"w\"");
}

#[test]
fn an_object_may_have_further_fields_and_a_list_another_order_but_no_further_items() {
    check("1 put k items[0]=a", "1 put k items[0]=a&retried=once", "");
    check("1 put k items[0]=a", "1 put k items[0]=a&items[1]=a", "k ends with a longer list");
    check("1 put k items[0]=a, 25 update k items[0]=b", "1 put k items[0]=b&items[1]=a", "");
    let ports = "1 put k ports[0].name=a&ports[1].name=b";
    check(ports, "1 put k ports[0].name=b&ports[1].name=a", "");
    check(ports, "1 put k ports[0].name=b", "k ends with another ports[0].name");
}

#[test]
fn a_correct_program_may_skip_states_and_repeat_temporary_work_after_a_restart() {
    check("1 put k v, 2 delete k, 3 put l v, 4 update l w", "5 put l w", "");
    let twice = "1 put k v, 2 delete k, 4 put k v, 5 delete k";
    check("1 put k v, 2 delete k", twice, "k is created too often");
    check("1 put k v, 2 delete k", &format!("3 start, {twice}"), "");
    check("1 put ignored/a/k v", "1 put ignored/b/l w", "");
}

#[test]
fn a_key_with_a_lease_only_has_to_come_back() {
    check("1 lease k/11111111 a", "1 lease k/22222222 a, 5 delete k/22222222, 6 lease k/33333333 b", "");
    check("1 lease k/11111111 a", "1 lease k/22222222 a, 6 lease k/33333333 a", "");
    check("1 lease k/11111111 a", "1 lease k/22222222 a, 5 delete k/22222222", "k/* is missing at the end");
}

#[test]
fn what_differs_without_faults_is_random() {
    check_with(["1 put k v", "1 put k w"], "1 put k x", "");
    check_with(["1 put k/17 v", "1 put k/4 v"], "1 put k/9 v", "");
    check_with(["1 put k/17/state v", "1 put k/4/state v"], "1 put k/9/state v", "");
    check_with(["1 put k/abc v", "1 put k/xyz v"], "1 put k/rst v", "");
}

#[test]
fn work_that_never_ends_only_has_to_go_on() {
    let jobs = "1 put jobs/1, 32 put jobs/2, 38 put jobs/3";
    check(jobs, "1 put jobs/1, 39 put jobs/2", "");
    check(jobs, "1 put jobs/1", "jobs/* is no longer written");
    check("32 answer, 38 answer", "31 answer", "");
    check("32 answer, 38 answer", "29 answer", "a does not work again");
    check("38 answer", "1 answer", "");
}

#[test]
fn watches_come_back_and_calls_calm_down() {
    check("1 watch k", "1 watch k, 5 unwatch k, 25 watch k", "");
    check("1 watch k", "1 watch k, 5 unwatch k", "a no longer watches k");
    check("1 watch k, 35 unwatch k", "1 start", "");
    check("1 watch k", "0 start, 1 watch k, 5 unwatch k, 6 start", "");
    check("1 watch k", "0 start, 2 start, 3 watch k, 5 unwatch k", "a no longer watches k");
    check("35 call", &["35 call"; 110].join(", "), "");
    check("35 call", &["35 call"; 111].join(", "), "a does not calm down");
}

fn history(events: impl IntoIterator<Item = ProgramEvent>) -> Vec<Stamped> {
    let stamp =
        |(sequence, what)| Stamped { at: Nanos(0), sequence, event: Event::Program { program: "a".into(), what } };
    (0..).zip(events).map(stamp).collect()
}

#[test]
fn only_errors_that_no_run_without_faults_prints_are_new() {
    let machines = [("a".to_owned(), "a".to_owned())].into();
    let prints = |lines: &[&str]| history(lines.iter().map(|line| ProgramEvent::Printed { line: (*line).into() }));
    let calm = Outcome::of(&prints(&["12:00 ERROR no metrics"]), &machines);
    let run = prints(&["13:07 ERROR no metrics", "fine", "NotFoundError: job 1", "NotFoundError: job 2"]);
    let errors = Reference([Outcome::default(), calm]).new_errors(&run, &machines);
    assert_eq!(errors, ["0.000000s a prints: NotFoundError: job 1 (2 times)"]);
}

#[test]
fn the_first_three_reads_of_similar_keys_are_places() {
    let read = |key: &str| ProgramEvent::Call {
        number: 1,
        peer: "n1".into(),
        request: "".into(),
        access: Access::Read(key.into()),
    };
    let history = history(["jobs/1", "jobs/2", "jobs/1", "jobs/3", "jobs/"].map(read));
    let places = Places::of(&history, &[("a".to_owned(), "a".to_owned())].into(), 1);
    let reads: Vec<_> = places.0["a"].reads.iter().map(|read| (read.key.as_str(), read.count, read.round)).collect();
    assert_eq!(reads, [("jobs/1", 1, 0), ("jobs/2", 1, 1), ("jobs/1", 2, 2), ("jobs/", 5, 0)]);
}

#[test]
fn only_a_pod_that_a_fault_has_hit_may_be_replaced() {
    let calm = "1 put pods/n/db v";
    check(calm, "1 put pods/n/db v, 2 evict db, 3 delete pods/n/db, 4 put pods/n/db v", "");
    check(calm, "1 put pods/n/db v, 2 evict other, 3 delete pods/n/db, 4 put pods/n/db v", "pods/n/db is deleted too");
    check(calm, "1 put pods/n/db v, 2 evict db, 3 delete pods/n/db", "pods/n/db is missing");
    let job = |phase: &str| format!("1 put pods/n/11111111 status.phase={phase}");
    let replaced = |phase| format!("{}, 2 evict 11111111, 3 put pods/n/22222222 status.phase=Running", job(phase));
    check(&job("Running"), &replaced("Failed"), "");
    check(&job("Running"), &replaced("Running"), "pods/n/* is left over");
}

#[test]
fn a_permission_is_missed_only_if_the_runs_without_faults_do_not_lack_it() {
    check("1 put k v", "2 deny pods/n/a get-pods", "a lacks the permission to get-pods");
    check("1 deny pods/n/b get-pods", "2 deny pods/n/a get-pods", "");
    check("1 call", "2 deny ignored/n/a get-pods", "");
}

#[test]
fn a_claim_may_be_missing_only_together_with_the_pod_that_has_left_it_behind() {
    let claim = "1 put persistentvolumeclaims/n/data v";
    let pod = "2 put pods/n/db volume.claimName=data";
    let missing = "persistentvolumeclaims/n/data is missing";
    let calm = format!("{claim}, {pod}, 3 delete pods/n/db");
    check(&calm, "1 call", "");
    check(&calm, &format!("{pod}, 3 delete pods/n/db"), missing);
    check(&format!("{claim}, {pod}"), "1 call", missing);
}
