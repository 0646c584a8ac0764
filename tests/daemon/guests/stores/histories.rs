//! The run checks the history that programs print.
use super::{super::fault, Report, program, shell, without_members};

/// Runs two programs that print these marks, the second one after the first.
fn run(first: &[&str], second: &[&str], more: &str) -> Report {
    let printing = |name, marks: &[&str]| {
        let steps: Vec<_> = marks.iter().map(|mark| format!("print @detcd {mark}")).chain(["idle".into()]).collect();
        program(name, &steps.iter().map(String::as_str).collect::<Vec<_>>())
    };
    without_members(&format!("{}{}start_ms = 3_000\n{more}", printing("a", first), printing("b", second))).run()
}

const PUT: &str = r#"{"call":1,"op":"put","key":"k","value":"new"}"#;
const GET: &str = r#"{"call":1,"op":"get","key":"k"}"#;
const OK: &str = r#"{"return":1,"outcome":"ok"}"#;
const NEW: &str = r#"{"return":1,"outcome":"ok","value":"new"}"#;

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn keys_are_checked_across_programs_that_number_their_calls_alike() {
    run(&[PUT, OK], &[GET, NEW], "").expect(0, &["history: holds (1 checks)"]);
    run(&[PUT, OK, &PUT.replace("new", "open")], &[GET, NEW], "").expect(0, &[]);
    let story = ["VIOLATED: history", "b #2 calls get k", r#"expected  "new""#, r#"a #1 calls put k "new""#];
    run(&[PUT, OK], &[GET, OK], "").expect(1, &story).expect(1, &["ok without the field `value`"]);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn jepsens_records_are_checked_as_a_register() {
    let record = |kind, function, value| format!(r#"{{"process":0,"type":"{kind}","f":"{function}","value":{value}}}"#);
    let write = [record("invoke", "write", "3"), record("ok", "write", "3")];
    let read =
        |value| run(&[&write[0], &write[1]], &[&record("invoke", "read", "null"), &record("ok", "read", value)], "");
    read("3").expect(0, &[]);
    read("null").expect(1, &["b #2 calls read", "expected  3"]);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_history_that_cannot_show_a_loss_is_undecided() {
    run(&[PUT, OK], &[], "").expect(2, &["no read or compare-and-set has succeeded"]);
    run(&[PUT], &[GET, OK], "").expect(2, &["no write has been acknowledged"]);
    let fault = fault("kind = 'pause'\non = 'a'");
    run(&[PUT, OK], &[GET, NEW], &fault).expect(2, &["no read has succeeded after pause/1 began"]);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_wrong_line_is_reported_and_blames_no_store() {
    run(&["{call:1}"], &[], "").expect(2, &["a prints @detcd {call:1}; expected a JSON object such as"]);
    run(&[OK], &[], "").expect(2, &["expected an earlier line with which this process has begun the call 1"]);
    run(&[PUT, GET], &[], "").expect(2, &["expected an end of the open call 1"]);
    run(&[&GET.replace("get", "fetch")], &[], "").expect(2, &["a has printed", "expected the op get, put"]);
    let buffered = shell("a", &format!("printf '@detcd %s\\n' '{PUT}' '{OK}' >lines; cat lines; sleep 999"));
    without_members(&buffered).run().expect(2, &["flush each line"]);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_store_that_fails_every_read_after_the_faults_has_not_recovered() {
    let run = |reads: u32| {
        let print = |mark: &str| format!("echo '@detcd {mark}'; sleep 0.5");
        let failure = r#"{"return":1,"outcome":"fail","error":"no such table"}"#;
        let failing = format!("for n in $(seq {reads}); do {}; {}; done", print(GET), print(failure));
        let serving = [PUT, OK, GET, NEW].map(print).join("; ");
        super::scripts(&serving, &failing, &fault("kind = 'kill'\non = 'a'")).run()
    };
    run(99).expect(1, &["expected  the store to recover within recovery_phase_ms", "no such table"]);
    // A client that soon stops asking does not show whether the store recovers.
    run(2).expect(2, &["no read has succeeded after kill/1 began"]);
}

/// Returns the two marks of a call with these fields, which is acknowledged with `answer`.
fn call(fields: &str, answer: &str) -> [String; 2] {
    [format!(r#"{{"call":1,{fields}}}"#), format!(r#"{{"return":1,"outcome":"ok"{answer}}}"#)]
}

fn transaction(steps: &str) -> [String; 2] {
    call(&format!(r#""op":"txn","value":{steps}"#), &format!(r#","value":{steps}"#))
}

fn marks(calls: &[[String; 2]]) -> Vec<&str> {
    calls.iter().flatten().map(String::as_str).collect()
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_cycle_of_transactions_is_explained_with_the_programs_that_ran_them() {
    let append = [transaction(r#"[["append","x",1]]"#)];
    let reading = |list: &str| run(&marks(&append), &marks(&[transaction(&format!(r#"[["r","x",{list}]]"#))]), "");
    reading("[1]").expect(0, &["history: holds (1 checks)"]);
    let story =
        ["expected  strict-serializable", "got       G-single-realtime", "T2: b #2 read x -> []", "But T2 comes"];
    reading("[]").expect(1, &story);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_drain_shows_what_a_queue_or_a_log_has_lost() {
    let enqueues = [1, 2].map(|value| call(&format!(r#""op":"enqueue","value":{value}"#), ""));
    let drain = |value: &str| [call(r#""op":"drain""#, &format!(r#","value":{value}"#))];
    let draining = |value, more| run(&marks(&enqueues), &marks(&drain(value)), more);
    draining("[2,1,2]", "").expect(0, &[]);
    draining("[2]", "").expect(1, &["lost-message", "write: a #1 enqueue 1", "read: b #3 drain -> [2]"]);
    let pause = fault("kind = 'pause'\non = 'a'");
    draining("[1,2]", &pause).expect(2, &["no drain has succeeded after pause/1 began"]);
    let send = [call(r#""op":"send","value":7"#, r#","offset":0"#)];
    run(&marks(&send), &marks(&drain("[[0,7],[1,7]]")), "").expect(0, &[]);
    run(&marks(&send), &marks(&drain("[]")), "")
        .expect(1, &["7 was acknowledged, but a later drain of the log lacks it"]);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn write_skew_fails_a_run_only_if_the_scenario_claims_serializability() {
    let first = [transaction(r#"[["r","x",[]],["append","y",1]]"#)];
    let second = [transaction(r#"[["r","y",[]],["append","x",2]]"#), transaction(r#"[["r","x",[2]],["r","y",[1]]]"#)];
    let claiming = |level| run(&marks(&first), &marks(&second), &format!("[history]\nisolation = '{level}'"));
    let story = ["expected  serializable", "got       G2-item", "T2: b #2 read y -> [], append 2 to x", "But T2 comes"];
    claiming("serializable").expect(1, &story);
    claiming("snapshot-isolation").expect(0, &["history: holds (3 checks)"]);
    claiming("snapshot").expect(64, &["history.isolation", "snapshot-isolation"]);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn each_client_of_a_process_has_its_own_session() {
    let reading_as = |client: u8| {
        let mut calls = [r#"[["append","x",1]]"#, r#"[["r","x",[]]]"#, r#"[["r","x",[1]]]"#].map(transaction);
        calls[0][0] = calls[0][0].replace('{', r#"{"client":1,"#);
        calls[1][0] = calls[1][0].replace('{', &format!(r#"{{"client":{client},"#));
        run(&marks(&calls), &[], "[history]\nisolation = 'strong-session-serializable'")
    };
    reading_as(1).expect(1, &["G-single-process"]);
    reading_as(2).expect(0, &[]);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn queues_and_logs_are_held_to_the_promises_of_the_scenario() {
    let enqueues = [1, 2].map(|value| call(&format!(r#""op":"enqueue","value":{value}"#), ""));
    let drain = |value: &str| [call(r#""op":"drain""#, &format!(r#","value":{value}"#))];
    let draining = |value, more| run(&marks(&enqueues), &marks(&drain(value)), more);
    draining("[2,1]", "[history]\nmessage_order = 'producer'").expect(1, &["reordered-messages"]);
    draining("[1,2]", "[history]\nisolation = 'serializable'").expect(2, &["expected transactions, because"]);
    let send = [call(r#""op":"send","value":7"#, r#","offset":0"#)];
    run(&marks(&send), &marks(&drain("[[0,7],[1,7]]")), "[history]\ndelivery = 'exactly-once'")
        .expect(1, &["The message 7 was sent once, but is at the offsets 0 and 1."]);
    run(&[], &[], "[history]\ndelivery = 'exactly-once'").expect(2, &["no program has printed a line such as"]);
}
