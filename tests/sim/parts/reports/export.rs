//! A history is written in the formats of other tools.
use detcd_engine::report::export::{jepsen, json_lines, perfetto};
use detcd_history::{Answer, Body, Event, Nanos, NodeNumber, OpId, Outcome, Put, Request, Stamped, Txn};
use serde_json::Value;

fn history() -> Vec<Stamped> {
    let put = Request::Put(Put { key: "a".into(), value: Some("1".into()), ..Put::default() });
    let cas = Request::Txn(Txn::compare_and_set(&"a".into(), Some("2".into()), "3".into()));
    let call = |number, request| Event::Call {
        op: OpId::new(1, number),
        client: 1,
        node: NodeNumber(2),
        request,
        token: None,
        requires_leader: false,
    };
    let end = |number, outcome| Event::Return { op: OpId::new(1, number), outcome };
    let failed = Body::Txn { succeeded: false, responses: vec![] };
    let events = [
        Event::Started { node: NodeNumber(2), member: 7 },
        call(1, put),
        call(2, cas.clone()),
        end(1, Outcome::Unknown("timeout".into())),
        end(2, Outcome::Ok(Answer { member: 7, revision: 1, term: 2, body: failed })),
        call(3, cas),
        Event::Fault { fault: "kill/1 on n2".into(), on: true, is_harmless: false },
        Event::Killed { node: NodeNumber(2), power_loss: false },
        Event::Fault { fault: "kill/1 on n2".into(), on: false, is_harmless: false },
    ];
    let stamped = |(sequence, event)| Stamped { at: Nanos(sequence * 1_000), sequence, event };
    (0..).zip(events).map(stamped).collect()
}

#[test]
fn jepsen_processes_end_with_an_unknown_outcome() {
    let mut text = Vec::new();
    jepsen(&mut text, &history()).unwrap();
    insta::assert_snapshot!(String::from_utf8(text).unwrap(), @r#"
    {:index 0, :time 1000, :process 0, :type :invoke, :f :write, :value ["a" "1"]}
    {:index 1, :time 2000, :process 1, :type :invoke, :f :cas, :value ["a" ["2" "3"]]}
    {:index 2, :time 3000, :process 0, :type :info, :f :write, :value ["a" "1"]}
    {:index 3, :time 4000, :process 1, :type :fail, :f :cas, :value ["a" ["2" "3"]]}
    {:index 4, :time 5000, :process 1, :type :invoke, :f :cas, :value ["a" ["2" "3"]]}
    "#);
}

#[test]
fn perfetto_has_spans_for_roles_and_faults() {
    let mut text = Vec::new();
    perfetto(&mut text, &history()).unwrap();
    let trace: Value = serde_json::from_slice(&text).unwrap();
    let spans = trace["traceEvents"].as_array().unwrap().iter().filter(|event| event["ph"] == "X");
    let spans: Vec<_> = spans.map(|span| format!("{} {} {}", span["pid"], span["name"], span["dur"])).collect();
    assert!(spans.contains(&r#"2 "starting 0" 7.0"#.to_owned()), "{spans:?}");
    let is_fault = |event: &&Value| event["name"] == "kill/1 on n2";
    let faults = trace["traceEvents"].as_array().unwrap().iter().filter(is_fault);
    assert_eq!(faults.map(|event| event["ts"].as_f64().unwrap()).collect::<Vec<_>>(), [6.0, 8.0]);
}

#[test]
fn json_lines_have_every_event() {
    let mut text = Vec::new();
    json_lines(&mut text, &history()).unwrap();
    let text = String::from_utf8(text).unwrap();
    assert_eq!(text.lines().count(), history().len());
    let killed = r#"{"event":7,"name":"killed","subject":"n2","text":"is killed","time":7000}"#;
    assert!(text.lines().any(|line| line == killed), "{text}");
}
