//! Faults hit a program's own calls, checks read the keys that it writes, and a run holds only if it shows something.
use super::{CHECK, Scenario, fault, program};

/// Makes a run undecided unless its programs call a member.
const CALLS: &str = "expect.acknowledged_min = 1\n";

fn at_write(kind: &str, when: &str) -> String {
    format!("[[faults]]\nkind = '{kind}'\non = 'a'\nwhen = '{when}'\nduration_ms = 2_000\n")
}

fn key_check(kind: &str, fields: &str) -> String {
    format!("[[checks]]\nkind = '{kind}'\n{}\n", fields.replace(", ", "\n"))
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_program_that_sleeps_through_every_fault_proves_nothing() {
    let run = |last_step| {
        let program = program("a", &["etcd put k 1", "print @detcd enter x", last_step]);
        Scenario::new(&format!("{CALLS}{program}{}", fault("kind = 'kill'\non = 'leader'"))).run()
    };
    run("idle").expect(2, &["no program met a fault"]);
    run("etcd count k").expect(0, &["met       kill/1 (calls: "]);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn two_writers_cannot_share_a_token_and_two_threads_cannot_share_a_lock() {
    let writers = Scenario::of_steps(&["print @detcd write r 9", "idle"], "count = 2");
    writers.run().expect(1, &["writes with token 9, which a-"]);
    let run = |first, second| Scenario::of_steps(&[first, "sleep 1", second, "idle"], "").run();
    let shared = ["enters while another of its threads or holders is inside"];
    run("print @detcd enter x", "print-in-thread @detcd enter x").expect(1, &shared);
    run("print @detcd enter x one", "print @detcd enter x two").expect(1, &shared);
    run("print @detcd enter x", "print @detcd enter x").expect(0, &[]);
    run("print @detcd enter x one", "print-in-thread @detcd enter x one").expect(0, &[]);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_last_line_without_a_newline_is_checked() {
    let never = "[[checks]]\nkind = 'never'\nline = 'wrong'\n";
    let steps = ["print fine", "print-without-newline wrong", "idle"];
    Scenario::of_steps(&steps, never).run().expect(1, &["a says: wrong"]);
    let killed = Scenario::of_steps(&steps, &format!("{never}{}", fault("kind = 'kill'\non = 'a'"))).run();
    assert!(killed.expect(1, &[]).printed("a").iter().any(|(at, line)| *line == "wrong" && *at < 5.1));
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_retry_every_millisecond_fails_the_run() {
    let run = |put, more: &str| {
        let more = format!("on_exit = 'done'\n{more}{}", fault("kind = 'kill'\non = 'n1'"));
        Scenario::of_steps(&["sleep 3000", put], &more).run()
    };
    run("etcd put-without-pause k", "").expect(1, &["a retries without a pause", "retries_per_second_max"]);
    run("etcd put-without-pause k", "retries_per_second_max = 2_000\n").expect(0, &[]);
    run("etcd put k 1", "").expect(0, &[]);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_fault_at_a_deletion_lets_other_writes_pass() {
    let steps =
        ["etcd idle-if-any k/", "etcd put k/1 a", "etcd put k/2 a", "etcd delete k/1", "etcd put k/3 a", "idle"];
    let check = key_check("finally", "key = 'k/', count_min = 1, count_max = 1");
    Scenario::of_steps(&steps, &(at_write("kill", "after delete of k/") + &check)).run().expect(0, &["keys: holds"]);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_kill_before_a_write_prevents_it_and_a_kill_after_it_does_not() {
    let steps = ["etcd idle-if-any k/", "etcd put k/1 a", "etcd put other a", "etcd put k/2 a", "print done", "idle"];
    for (when, count) in [("before write 2 to k/", 1), ("after write 2 to k/", 2), ("after write", 1)] {
        let check = key_check("finally", &format!("key = 'k/', count_min = {count}, count_max = {count}"));
        let report = Scenario::of_steps(&steps, &(at_write("kill", when) + &check)).run();
        assert!(report.expect(0, &["keys: holds"]).lines("a").is_empty(), "{when}");
    }
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_write_that_a_pause_has_delayed_overwrites_a_later_one() {
    let later = program("b", &["sleep 1000", "etcd put k new", "idle"]);
    let more = later + &at_write("pause", "before write to k") + &key_check("finally", "key = 'k', value = '^new$'");
    let story = ["the value of k to match '^new$', but it is \"old\"", "a updates k at revision 3: value new -> old"];
    Scenario::of_steps(&["etcd put k old", "idle"], &more).run().expect(1, &story);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_lost_answer_makes_a_program_repeat_a_write_that_was_executed() {
    let check = key_check("always", "key = 'items/', count_max = 1");
    for when in ["before write", "after write"] {
        let scenario = Scenario::of_steps(&["etcd append items/", "idle"], &(at_write("lose_answer", when) + &check));
        scenario.run().expect(1, &["expected at most 1 keys that begin with items/", "a creates items/1"]);
    }
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_write_that_fails_after_its_effect_is_repeated_and_named_in_the_report() {
    let run = |when: &str, fields: &str| {
        let fault = format!("[[faults]]\nkind = 'fail_call'\non = 'a'\nwhen = '{when}'\nduration_ms = 1\n{fields}\n");
        let check = key_check("always", "key = 'items/', count_max = 1");
        Scenario::of_steps(&["etcd append items/", "idle"], &(fault + &check)).run()
    };
    run("before read of items/", "").expect(0, &["met       fail_call/1 (calls: 3, failed: 1)"]);
    run("before write", "error = 'overloaded'").expect(0, &["met       fail_call/1 (calls: 3, failed: 1)"]);
    let story = [
        "a call 2 fails with 503 Service Unavailable",
        "writes that got an error or no answer, but took effect:",
        "a creates items/0 at revision 2: value = \"\" (call 2)",
    ];
    run("after write", "executed = true").expect(1, &story);
    run("after write", "executed = true\nerror = 'overloaded'").expect(64, &["expected the error internal or timeout"]);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_check_of_keys_that_never_exist_proves_nothing() {
    let misspelled = key_check("always", "key = 'leader/', count_max = 1");
    Scenario::of_steps(&["etcd put leaders/a a", "idle"], &misspelled).run().expect(2, &["no key begins with leader/"]);
    Scenario::new(&misspelled).run().expect(64, &["need programs"]);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_held_watch_gets_all_its_events_later() {
    let writer = program("b", &["sleep 2750", "etcd put k/1 a", "sleep 500", "etcd put k/2 a", "idle"]);
    let arrivals = |fields: &str| {
        let more = format!("{writer}{CHECK}{}", fault(&format!("on = 'a'\n{fields}")));
        let report = Scenario::of_steps(&["etcd watch k/ once"], &more).run();
        Vec::from_iter(report.expect(0, &[]).printed("a").iter().map(|(at, _)| (at * 4.0) as u64 * 250))
    };
    assert_eq!(arrivals("kind = 'hold_watch'\nkey = 'k/'")[..2], [7_000, 7_000]);
    assert_eq!(arrivals("kind = 'hold_watch'\nlag_ms = 500")[..2], [5_750, 6_250]);
    assert_eq!(arrivals("kind = 'batch_watch'\nperiod_ms = 1_000")[..2], [6_000, 6_000]);
    let elsewhere = format!("{writer}{CHECK}{}", fault("on = 'a'\nkind = 'hold_watch'\nkey = 'other/'"));
    Scenario::of_steps(&["etcd watch k/ once"], &elsewhere).run().expect(2, &["no fault of hold_watch took effect"]);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn the_report_says_what_a_program_had_not_seen_when_it_wrote() {
    let writer = program("b", &["etcd put k/1 a", "sleep 3250", "etcd put k/1 b", "etcd put k/1 c", "idle"]);
    let hold = fault("kind = 'hold_watch'\non = 'a'");
    let more = writer + &hold + &key_check("always", "key = 'done', count_max = 0");
    let report = Scenario::of_steps(&["etcd watch-in-thread k/", "sleep 4000", "etcd put done a", "idle"], &more).run();
    let view = "a writes in call 2 while its watch shows k/1 at revision 2, but revision 4 is current";
    report.expect(1, &["b updates k/1 at revision 4: value b -> c", view]);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn the_report_says_whose_lease_has_expired() {
    let expire = "[[faults]]\nkind = 'expire_lease'\non = 'a'\nat_ms = [4_000]\nduration_ms = 5_000\n";
    let more = expire.to_owned() + &key_check("always", "key = 'services/', count_min = 1");
    let story = ["expected at least 1 keys", "a loses its lease", "applies a write that deletes services/"];
    Scenario::of_steps(&["etcd register services/ again"], &more).run().expect(1, &story);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn simulated_clients_write_beside_programs() {
    let call =
        "calls = [{ at_us = 4_000_000, client = 0, call = 1, node = 2, request.put = { key = 'k/1', value = 'a' } }]";
    let watcher = program("a", &["etcd watch k once"]) + CHECK;
    assert_eq!(Scenario::new(&format!("{call}\n{watcher}")).run().expect(0, &[]).lines("a")[0], "event");
    assert!(Scenario::new(&format!("workload.clients = 2\n{watcher}")).run().expect(0, &[]).lines("a").len() > 100);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn the_assertions_of_antithesis_are_checks() {
    let scenario = |steps: &[&str]| Scenario::of_steps(&[steps, &["idle"]].concat(), "");
    scenario(&["assert always true false"]).run().expect(1, &["a violates its assertion: it is always so"]);
    let sweep = ["sweep", "in/scenario.toml", "--seeds", "1..2"];
    let never = scenario(&["assert sometimes false false", "assert sometimes true false", "assert always true true"]);
    never.run().expect(0, &["assertions: holds"]);
    never.sim(&sweep).expect(2, &["no run has satisfied the assertion: it is sometimes so"]);
    scenario(&["assert sometimes false false", "assert sometimes true true"]).sim(&sweep).expect(0, &[]);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_false_assertion_is_a_violation_whatever_its_details_are() {
    let scenario = Scenario::new(&super::shell("a", "cat {folder}/line >>$ANTITHESIS_SDK_LOCAL_OUTPUT; sleep 99"));
    let fields = r#""message":"no NaN","assert_type":"always","hit":true,"condition":false,"must_hit":true"#;
    for (details, shown) in [
        (r#"["\udc80",NaN,-Infinity]"#.to_owned(), " ([\"\u{fffd}\",\"NaN\",\"-Infinity\"])"),
        (format!("{:?}", "x".repeat(2 << 20)), " (\"xxx"),
        ("[".repeat(200) + &"]".repeat(200), ""),
    ] {
        scenario.write("line", &format!("{{\"antithesis_assert\":{{\"details\":{details},{fields}}}}}\n"));
        let report = scenario.sim(&["run", "in/scenario.toml", "--no-save"]);
        report.expect(1, &[&format!("a violates its assertion: no NaN{shown}")]);
        assert!(report.text.len() < 20_000, "{} bytes", report.text.len());
    }
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_harmless_refusal_excuses_no_failure() {
    let run = |more| Scenario::of_steps(&["unknown-call", "exit 3"], more).run();
    run("").expect(2, &["harmless_refusals"]);
    run("harmless_refusals = ['mq_getsetattr']").expect(1, &["a ends with exit code 3"]);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn mistakes_in_faults_and_checks_are_named() {
    for (more, error) in [
        (fault("kind = 'hold_watch'"), "expected the name of one"),
        (at_write("kill", "after write x"), "expected before|after write [COUNT] [to KEY]"),
        (at_write("kill", "after write").replace("'a'", "'leader'"), "expected the program that writes"),
        (key_check("always", "key = 'k'"), "expected a regular expression, or else count_min or count_max"),
        ("[search]\non = ['b']".into(), "there is no program \"b\""),
        ("[search]\nskip = ['kil']".into(), "did you mean kill"),
        ("[kubernetes]\nassets = 'nowhere'".into(), "nowhere/kube-apiserver is no program"),
        ("[kubernetes]\nsteps = [{ at_ms = 1 }]".into(), "expected exactly one of apply, delete, kubectl and run"),
    ] {
        Scenario::of_steps(&["idle"], &more).run().expect(64, &[error]);
    }
}
