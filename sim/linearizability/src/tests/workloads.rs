//! Tests files with transactions, queues and logs. `detcd-anomalies` tests the checks themselves.
use detcd_anomalies::{Claims, Delivery, Isolation, MessageOrder};

use super::*;

/// Returns `holds`, `undecided`, the name of the first anomaly, or the error.
fn outcome(text: &str, claims: Claims) -> String {
    match check_file("h", text, Options { claims, ..Options::default() }).map(|(_, judgement)| judgement.verdict) {
        Ok(Verdict::Anomalies(all)) => all[0].anomaly.name.clone(),
        Ok(verdict) => verdict.name().into(),
        Err(error) => error.to_string(),
    }
}

#[track_caller]
fn check(text: &str, expected: &str) {
    let outcome = outcome(text, Claims::default());
    assert!(outcome.starts_with(expected), "{outcome}");
}

fn claiming(level: Isolation) -> Claims {
    Claims { isolation: Some(level), ..Claims::default() }
}

/// Writes calls that run one after another as JSON lines. Each has the fields of its call and of its return.
fn lines(calls: &[(&str, &str)]) -> String {
    let line = |(number, (call, end)): (usize, &(&str, &str))| {
        format!("{{\"client\":1,\"call\":{number},{call}}}\n{{\"return\":{number},\"outcome\":\"ok\"{end}}}\n")
    };
    calls.iter().enumerate().map(line).collect::<String>().replace('\'', "\"")
}

const SKEW: &str = "0 :invoke :txn [[:r :x nil] [:append :y 1]]
1 :invoke :txn [[:r :y] [:append :x 2]]
0 :ok :txn [[:r :x nil] [:append :y 1]]
1 :ok :txn [[:r :y []] [:append :x 2]]
2 :invoke :txn [[:append :x 3]]
2 :fail :txn [[:append :x 3]]
2 :invoke :txn [[:r :x nil] [:r :y nil]]
2 :ok :txn [[:r :x [2]] [:r :y [1]]]";

#[test]
fn write_skew_is_found_in_each_format_and_allowed_by_snapshot_isolation() {
    let record = |line: &str| {
        let [process, phase, _, value] = Vec::from_iter(line.splitn(4, ' '))[..] else { panic!("{line}") };
        format!("#jepsen.history.Op{{:process {process}, :type {phase}, :f :txn, :value {value}}}\n")
    };
    let edn: String = SKEW.lines().map(record).collect();
    let json = r#"[{"process":0,"type":"invoke","value":[["r","x",null],["append","y",1]]},
        {"process":1,"type":"invoke","value":[["r","y",null],["append","x",2]]},
        {"process":0,"type":"ok","value":[["r","x",null],["append","y",1]]},
        {"process":1,"type":"ok","value":[["r","y",[]],["append","x",2]]},
        {"process":1,"type":"invoke","value":[["r","x",null]]}, {"process":1,"type":"ok","value":[["r","x",[2]]]}]"#;
    let whole = r#"{"client":1,"call":5,"return":6,"op":"txn","value":[["r","x",["2"]]],"outcome":"ok"}
        {"client":1,"call":1,"return":3,"op":"txn","value":[["r","x",[]],["append","y",1]],"outcome":"ok"}
        {"client":2,"call":2,"return":4,"op":"txn","value":[["read","y",null],["append","x",2]],"outcome":"ok"}"#;
    for text in [SKEW, &edn, &edn.replace(":f :txn, ", ""), json, whole] {
        check(text, "G2-item");
        assert_eq!(outcome(text, claiming(Isolation::StrongSnapshotIsolation)), "holds");
    }
}

#[test]
fn an_anomaly_names_its_clients_and_lines_and_the_page_draws_it() {
    let (_, judgement) = check_file("h", SKEW, Options { wants_page: true, ..Options::default() }).unwrap();
    let Verdict::Anomalies(all) = &judgement.verdict else { panic!("{judgement:?}") };
    let text = "G2-item: transactions miss each other's appends (write skew)
  T1: read :x -> [], append 1 to :y (client 0, events 1 to 3)
  T2: read :y -> [], append 2 to :x (client 1, events 2 to 4)
  T1 comes before T2, because T1 read key :x and did not see T2's append of 2.
  But T2 comes before T1, because T2 read key :y and did not see T1's append of 1.";
    assert_eq!(all[0].to_string(), text);
    assert_eq!((&judgement.contradiction[..], judgement.counts.keys, judgement.counts.failed), (&[1, 2][..], 2, 1));
    let page = judgement.page("<h>", "");
    assert_eq!(["<svg", " suspect\"", "<tr class=", "<h>"].map(|it| page.matches(it).count()), [1, 2, 4, 0]);
}

#[test]
fn the_page_of_a_register_has_the_calls_around_the_wrong_one() {
    let read = |value| format!("0 :invoke :read nil\n0 :ok :read {value}\n");
    let text = [read("nil").repeat(100), read("\"<b>\""), read("nil").repeat(100)].concat();
    let page = check_file("h", &text, Options { wants_page: true, ..Options::default() }).unwrap().1.page("h", "");
    let counts = [" suspect\"", "<tr class=", "not shown: 85", "<b>", "&lt;b&gt;"].map(|it| page.matches(it).count());
    assert_eq!(counts, [1, 31, 2, 0, 1]);
}

#[test]
fn a_wrong_transaction_is_refused_with_its_line() {
    let append = ("'op':'txn','value':[['append','x',1]]", "");
    let read = "'op':'txn','value':[['r','x',null]]";
    check(&lines(&[append, (read, ",'value':[['r','x',[1]]]")]), "holds");
    check(&lines(&[append, (read, "")]), "h:4: expected a list of steps");
    check(&lines(&[append, (read, ",'value':[['r','x']]")]), "h:4: expected a list of steps");
    check(&lines(&[append, (read, ",'result':[]")]), "h:4: expected the answer in the field `value`");
    check(&lines(&[append, (read, ",'value':[['r','y',[]]]")]), "h:4: expected the steps of the call");
    check(&lines(&[append, append, (read, ",'value':[['r','x',[1]]]")]), "h:3: expected a new value in each append");
    check(&lines(&[append, ("'op':'get','key':'x'", "")]), "h:3: expected only `txn`");
    check("0 :invoke :txn [[:w :x 1]]", "h:1: expected a transaction that appends to lists");
    check("0 :invoke :txn [[:append :x nil]]", "h:1: expected a text or a number");
}

#[test]
fn a_claim_must_fit_the_history() {
    let register = "0 :invoke :read nil\n0 :ok :read nil";
    let fifo = Claims { message_order: Some(MessageOrder::Fifo), ..Claims::default() };
    assert!(outcome(register, claiming(Isolation::Serializable)).starts_with("h:1: expected transactions, because"));
    assert!(outcome(SKEW, fifo).starts_with("h:1: expected a queue or a log, because"));
    assert_eq!(outcome("", fifo), "undecided");
}

#[test]
fn queues_are_read() {
    let enqueues = [("'op':'enqueue','key':'q','value':1", ""), ("'op':'enqueue','key':'q','value':2", "")];
    let then = |reads: &[(&str, &str)]| lines(&[&enqueues[..], reads].concat());
    let dequeue = "'op':'dequeue','key':'q'";
    let drain = "'op':'drain','key':'q'";
    let twice = then(&[(dequeue, ",'value':'1'"), (dequeue, ""), (dequeue, ",'value':[1,2]")]);
    check(&twice, "holds");
    assert_eq!(
        outcome(&twice, Claims { delivery: Some(Delivery::ExactlyOnce), ..Claims::default() }),
        "duplicate-message"
    );
    check(&then(&[(drain, ",'value':[2]")]), "lost-message");
    check(&then(&[("'op':'drain','key':'other'", ",'value':[2]")]), "invented-message");
    check(&then(&[(drain, "")]), "h:6: expected a list of all messages");
    check(&then(&[(dequeue, ",'message':1")]), "h:6: expected the answer in the field `value`");
    check(&then(&[("'op':'dequeue','queue':'q'", "")]), "h:5: expected the queue or the log in the field `key`");
    let jepsen = "0 :invoke :enqueue 1\n0 :ok :enqueue 1\n0 :invoke :enqueue 2\n0 :ok :enqueue 2
        1 :invoke :dequeue nil\n1 :ok :dequeue 2\n1 :invoke :dequeue nil\n1 :fail :dequeue :empty
        1 :invoke :drain nil";
    check(&format!("{jepsen}\n1 :ok :drain [1]"), "holds");
    check(&format!("{jepsen}\n1 :ok :drain []"), "lost-message");
}

#[test]
fn logs_are_read_from_json_lines() {
    let sends = [("'op':'send','value':'a'", ",'offset':0"), ("'op':'send','value':'b'", "")];
    let then = |call, end| lines(&[&sends[..], &[(call, end)]].concat());
    check(&then("'op':'drain'", ",'value':[[0,'a'],[3,'b']]"), "holds");
    check(&then("'op':'drain'", ",'value':[[0,'a']]"), "lost-message");
    check(&then("'op':'poll','from':1", ",'value':[[3,'b']]"), "holds");
    check(&then("'op':'poll','from':0", ",'value':[[0,'b']]"), "inconsistent-offsets");
    check(&then("'op':'poll','offset':0", ""), "h:5: expected the first offset in the field `from`");
    check(&then("'op':'poll'", ",'value':['a']"), "h:6: expected a list of pairs");
    check(&then("'op':'poll'", ",'value':[[-1,'a']]"), "h:6: expected a whole number");
}

#[test]
fn a_consumer_of_jepsen_must_continue_where_it_was_until_it_is_assigned_again() {
    let call = |function: &str, value: &str, end: &str| format!("0 :invoke :{function} {value}\n0 {end}\n");
    let send = |it| call("send", &format!("[[:send \"9\" {it}]]"), &format!(":ok :send [[:send \"9\" [{it} {it}]]]"));
    let poll = |it: u8| call("poll", "[[:poll]]", &format!(":ok :poll [[:poll {{\"9\" [[{it} {it}]], \"8\" []}}]]"));
    let steer = |function| call(function, "[\"9\"]", &format!(":ok :{function} [\"9\"]"));
    let history = |first, between: &str, last| {
        [steer(first), send(0), send(1), send(2), poll(0), between.to_owned(), poll(last)].concat()
    };
    check(&history("assign", &call("poll", "[[:poll]]", ":ok :poll [[:poll {}]]"), 1), "holds");
    check(&history("assign", "", 2), "lost-message");
    check(&history("assign", "", 0), "nonmonotonic-poll");
    check(&history("assign", &steer("assign"), 0), "holds");
    check(&history("assign", &call("poll", "[[:poll]]", ":fail :poll nil"), 0), "holds");
    check(&history("assign", &call("crash", "nil", ":info :crash nil"), 0), "holds");
    check(&history("subscribe", "", 0), "holds");
    check(&history("subscribe", "", 2), "lost-message");
    check(&history("assign", "0 :invoke :txn [[:poll]]\n", 1), "h:11: expected :send or :poll");
}

/// The files are those in `histories` of Elle, and in `histories/elle` of elle-cli. The verdicts are from their tests.
#[test]
#[ignore = "needs the histories of Elle and elle-cli, in the folder that ELLE_HISTORIES names"]
fn the_public_histories_have_the_verdicts_of_elle() {
    let folder = PathBuf::from(std::env::var_os("ELLE_HISTORIES").expect("ELLE_HISTORIES is set"));
    for (file, level, expected) in [
        ("paper-example.edn", Isolation::StrictSerializable, "G-single"),
        ("paper-example.json", Isolation::StrictSerializable, "G-single"),
        ("list-append-gh-30.edn", Isolation::Serializable, "G2-item"),
        ("si-without-g-single.edn", Isolation::SnapshotIsolation, "holds"),
        ("si-without-g-single.edn", Isolation::RepeatableRead, "G2-item"),
        ("huge-scc.edn", Isolation::Serializable, "holds"),
        ("huge-scc.edn", Isolation::StrongSnapshotIsolation, "G-single-realtime"),
    ] {
        let outcome = outcome(&std::fs::read_to_string(folder.join(file)).unwrap(), claiming(level));
        assert!(outcome.starts_with(expected), "{file} as {level}: {outcome}");
    }
}
