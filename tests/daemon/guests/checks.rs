//! The lines that a program prints feed the checks, and a program may exit only in the ways that its scenario allows.
use super::{Scenario, program};

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn each_mark_can_fail_a_run_and_can_hold() {
    #[track_caller]
    fn check(first: &str, second: &str, failure: Option<&str>) {
        let steps = |name, line: &str, start| {
            let lines = line.split(';').map(|line| format!("print 12:00 INFO @detcd {line}")).collect::<Vec<_>>();
            let steps: Vec<_> = lines.iter().map(String::as_str).chain(["sleep 99000"]).collect();
            format!("{}start_ms = {start}\n", program(name, &steps))
        };
        let report = Scenario::new(&(steps("a", first, 1_000) + &steps("b", second, 2_000))).run();
        match failure {
            Some(why) => report.expect(1, &[why, "what led to this", "a second run was the same"]),
            None => report.expect(0, &["holds (2 checks)"]),
        };
    }
    check("enter job", "enter job", Some("job: b enters while a is inside"));
    check("enter job;leave job", "enter job", None);
    check("enter job", "enter other", None);
    check("write report 8", "write report 7", Some("report: b writes with token 7, after a has written with token 8"));
    check(
        "write report 8 c",
        "write report 7 d",
        Some("report: d writes with token 7, after c has written with token 8"),
    );
    check("write report 7", "write report 8", None);
    check("apply orders no.1", "apply orders no.1", Some("orders: b applies no.1 again"));
    check("apply orders no.1", "apply orders no.2", None);
    check("note the sum is 3", "fail it is 4", Some("a the sum is 3"));
    check("note the sum is 3", "fail it is 4", Some("b says: it is 4"));
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn patterns_read_the_own_log_of_a_program() {
    let run = |check: &str| {
        Scenario::of_steps(&["print I lead", "sleep 99000"], &format!("count = 2\n[[checks]]\n{check}")).run()
    };
    run("kind = 'exclusive'\nname = 'job'\nenter = 'I lead$'").expect(1, &["enters while a-"]);
    run("kind = 'exclusive'\nname = 'job'\nenter = 'I lead$'\nprogram = 'a-2'").expect(0, &[]);
    run("kind = 'applied'\nname = 'words'\napply = 'I (.*)'").expect(1, &["applies lead again"]);
    run("kind = 'never'\nline = 'lead'").expect(1, &["says: I lead"]);
    run("kind = 'never'\nline = 'follow'").expect(0, &[]);
    run("kind = 'printed'\nline = 'lead'").expect(0, &[]);
    run("kind = 'printed'\nline = 'follow'").expect(1, &["no program has printed a line that matches 'follow'"]);
    run("kind = 'fenced'\nname = 'job'\nwrite = 'I (.*)'").expect(2, &["expected a whole number as the token"]);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_run_in_which_a_check_never_ran_is_undecided() {
    let steps = ["print @detcd enter job", "sleep 99000"];
    let idle = "[[checks]]\nkind = 'fenced'\nname = 'report'\nwrite = 'token (\\d+)'";
    Scenario::of_steps(&steps, idle).run().expect(2, &["report never ran, because no line matched 'token (\\d+)'"]);
    Scenario::of_steps(&["print hello", "sleep 99000"], "").run().expect(2, &["no check ran", "a prints: hello"]);
    Scenario::of_steps(&["print @detcd write report"], "").run().expect(2, &["write NAME TOKEN"]);
    let buffered = "[[programs]]\nname = 'a'\ncommand = ['printf', '@detcd enter job\\n@detcd leave job\\n']";
    Scenario::new(buffered).run().expect(2, &["let it flush each line"]);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_run_in_which_no_program_reaches_a_member_is_undecided() {
    let never = "[[checks]]\nkind = 'never'\nline = 'wrong'";
    let lost = program("a", &["print hello", "knock 127.0.0.1:2379", "sleep 99000"]);
    let report = Scenario::new(&format!("# the default acknowledged_min\n{lost}{never}")).run();
    report.expect(2, &["0 calls were answered by a member", "a cannot connect to 127.0.0.1:2379: connection refused"]);
    Scenario::of_steps(&["sleep 99000"], never).run().expect(2, &["has seen no line"]);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn the_cause_has_the_last_lines_of_both_programs() {
    let a = program("a", &["print I lead", "sleep 10", "print I resign", "sleep 99000"]);
    let b = program("b", &["sleep 1000", "print I lead", "sleep 99000"]);
    let check = "[[checks]]\nkind = 'exclusive'\nname = 'job'\nenter = 'lead'\nleave = 'resigned'";
    Scenario::new(&format!("{a}{b}{check}")).run().expect(1, &["a prints: I resign", "b prints: I lead"]);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_program_ends_only_as_it_may() {
    let run = |step, fields| Scenario::of_steps(&["print bye", step], fields).run();
    run("exit 0", "").expect(1, &["a ends with exit code 0, and must not end", "| bye"]);
    run("exit 3", "on_exit = 'stay'").expect(1, &["a ends with exit code 3, but exit_codes allows only [0]"]);
    run("abort", "on_exit = 'restart'").expect(1, &["a ends with SIGABRT"]);
    let stop = "[[faults]]\nkind = 'stop'\non = 'a'\nat_ms = [4_000]\nduration_ms = 500";
    Scenario::of_steps(&["abort-at-term", "sleep 99000"], stop).run().expect(1, &["a ends with SIGABRT"]);
    run("sleep 99000", "on_exit = 'done'").expect(1, &["a has not ended when the run does"]);
    assert_eq!(run("exit 3", "on_exit = 'stay'\nexit_codes = [3]").expect(2, &["no check ran"]).lines("a").len(), 1);
    assert_eq!(run("exit 0", "on_exit = 'restart'\nrestart_ms = 5_000").expect(0, &[]).lines("a").len(), 4);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_panic_fails_the_run_although_the_process_goes_on() {
    let steps = ["print @detcd enter job", "panic", "sleep 99000"];
    Scenario::of_steps(&steps, "").run().expect(1, &["program: a panics", "| in another thread"]);
    Scenario::of_steps(&steps, "may_panic = true").run().expect(0, &[]);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_failure_is_swept_shrunk_shown_and_repeated_from_its_file() {
    // A killed process restarts, and then applies the same item a second time.
    let faults = "[[faults]]\nkind = 'pause'\nevery_ms = 2_000\nduration_ms = 100\n\
                  [[faults]]\nkind = 'kill'\non = 'a'\nat_ms = [7_000]\nduration_ms = 100";
    let scenario = Scenario::of_steps(&["print @detcd apply orders 1", "sleep 99000"], faults);
    scenario.sim(&["sweep", "in/scenario.toml", "--seeds", "1..3"]).expect(1, &["orders: a applies # again"]);
    scenario.sim(&["shrink", "in/scenario.toml", "--time", "20s"]).expect(0, &["faults    1 of 6 are left"]);
    scenario.sim(&["run", "repro.toml"]).expect(1, &["kill/1 on a begins", "a is killed", "a applies 1 again"]);
    scenario.sim(&["show", "repro.toml", "--at", "7.2s"]).expect(0, &["a: runs since 7.1", "@detcd apply orders 1"]);
    scenario.sim(&["determinism", "in/scenario.toml"]).expect(0, &["deterministic"]);
}
