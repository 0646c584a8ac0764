//! A power loss takes a part of what a guest has not synced, and a search finds the places where that matters.
use std::fs;

use super::{
    super::{CHECK, Scenario, fault, shell},
    scripts, store, sweep, without_members,
};

const LOSES_ALL: &str = "kind = 'power_loss'\non = 'a'\ntorn = false";
const POSIX: &str = "disk.file_system = 'posix'";
const LOST_ELEMENT: &str = "expected every acknowledged element";

#[test]
#[cfg_attr(any(quick, no_guests), ignore = "takes long; needs Linux on x86-64, and ptrace")]
fn a_search_finds_each_known_mistake() {
    for (mistaken, symptom) in [
        ("replace no-sync", LOST_ELEMENT),
        ("replace no-sync-of-directory", LOST_ELEMENT),
        ("log no-sync", LOST_ELEMENT),
        ("log trusts-appends", "expected only elements that were added"),
        ("log expects-whole-records", "a panics"),
        ("map no-sync", LOST_ELEMENT),
        ("map syncs-too-little", LOST_ELEMENT),
    ] {
        sweep(&store(mistaken, "[search]"), "1..28").expect(1, &[symptom]);
    }
}

#[test]
#[cfg_attr(any(quick, no_guests), ignore = "takes long; needs Linux on x86-64, and ptrace")]
fn the_fixed_forms_of_the_known_mistakes_hold_in_a_search() {
    for design in ["replace", "log", "map", "dsync"] {
        sweep(&store(design, "[search]"), "1..30").expect(0, &["data that was not synced, in"]);
    }
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn the_report_says_what_was_lost_and_which_sync_was_missing() {
    let first = "echo old >log; echo old >gone; echo old >config; echo new >next; sync; \
                 echo newer >>log; rm gone; mv next config; mkdir folder";
    let report = scripts(first, "cat log gone config; ls", &format!("{CHECK}{}", fault(LOSES_ALL))).run();
    assert_eq!(
        report.expect(0, &["in 1 power loss: config (1), folder (1), gone (1), log (1)"]).lines("a"),
        ["old", "old", "old", "config", "gone", "log", "next", "started"]
    );
    scripts(first, "exit 1", &fault(LOSES_ALL)).run().expect(
        1,
        &[
            "a loses 6 bytes of log, the first at offset 4 (its length is 4 instead of 10), because the file was not synced",
            "a loses the removal of gone, because the directory /machine was not synced",
            "a loses the rename of next to config, because",
            "a loses the creation of folder, because",
        ],
    );
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn the_loss_that_the_program_asks_for_comes_first_and_all_are_saved() {
    let first = "for n in $(seq 30); do : >status-$n; done; mkdir data; : >data/table";
    let scenario = scripts(first, ": >status-3; cat data/table || exit 1", &fault(LOSES_ALL));
    let report = scenario.sim(&["run", "in/scenario.toml", "--runs", "."]);
    let lines: Vec<_> = report.text.lines().skip_while(|line| !line.contains("and asked for after it")).collect();
    report.expect(1, &["(events.txt of the saved run has 24 more)"]);
    assert!(lines[1].contains("loses the creation of data,") && lines[3].contains("also lost"), "{}", report.text);
    let events = fs::read_to_string(scenario.dir.path().join("in-scenario-1/events.txt")).unwrap();
    assert_eq!(events.matches("loses the creation of").count(), 32);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_failure_under_the_rules_of_posix_says_whether_ext4_has_it() {
    let run = |settings: &str, first: &str| {
        let script = format!("if [ -e started ]; then cat f || exit 1; else : >started; sync; {first}; fi; sleep 999");
        without_members(&format!("{settings}\n{}{}", shell("a", &script), fault(LOSES_ALL))).run()
    };
    run(POSIX, ": >f; sync f")
        .expect(1, &["(only the file was, which is enough on ext4)", "did not make the run fail"]);
    run(POSIX, ": >f").expect(1, &["these faults also make the run fail with disk.file_system"]);
    run("disk = { file_system = 'ext4', fsync_saves_name = false }", ":").expect(64, &["remove this field"]);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn time_makes_names_and_data_durable_unless_the_rules_are_those_of_posix() {
    let after = |settings: &str, at_ms: u64| {
        let script = "if [ -e started ]; then ls; cat f; else : >started; sync; echo new >f; fi 2>&1; sleep 999";
        let fault = format!("[[faults]]\n{LOSES_ALL}\nat_ms = [{at_ms}]\nduration_ms = 100\n");
        let fields = format!("{settings}\nrun_ms = 50_000\ncluster.nodes = 0\n{}start_ms = 0\n", shell("a", script));
        Scenario::new(&format!("{fields}{CHECK}{fault}")).run().expect(0, &[]).lines("a").join(" ")
    };
    assert!(after("", 4_000).contains("No such file"));
    assert_eq!(after("", 7_000), "f started");
    assert_eq!(after("", 29_000), "f started");
    assert_eq!(after("", 37_000), "f started new");
    assert!(after(POSIX, 45_000).contains("No such file"));
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn each_way_to_lose_or_keep_a_file_has_its_outcome() {
    #[track_caller]
    fn check(settings: &str, first: &str, kind: &str, expected: &[&str]) {
        let script = format!(
            "if [ -e started ]; then cat $(find . /dev/shm -name '*.txt'); echo .; \
                              else : >started; sync; {first}; fi </dev/null; exec sleep 999"
        );
        let fields = format!("{settings}\n{}files = ['given.dat']\n{CHECK}{}", shell("a", &script), fault(kind));
        let scenario = without_members(&fields);
        scenario.write("given.dat", "given\n");
        assert_eq!(scenario.run().expect(0, &[]).lines("a"), [expected, &["."]].concat(), "{first}");
    }
    check("", "echo new >a.txt", "kind = 'kill'\non = 'a'", &["new"]);
    for (settings, expected) in [
        ("", &["new"][..]),
        ("disk.fsync_saves_name = true", &["new"]),
        ("disk = { file_system = 'posix', fsync_saves_name = true }", &["new"]),
        ("disk.fsync_saves_name = false", &[]),
        (POSIX, &[]),
    ] {
        check(settings, "echo new >a.txt; sync a.txt", LOSES_ALL, expected);
    }
    check(POSIX, "echo new >a.txt; sync a.txt .", LOSES_ALL, &["new"]);
    // An fsync saves the earlier rename of another file, but an fdatasync does not save that of its own.
    check("", "mv given.dat a.txt; echo >log; sync log", LOSES_ALL, &["given"]);
    check("", "echo new >a; sync; mv a a.txt; sync --data a.txt", LOSES_ALL, &[]);
    // `O_DSYNC` saves only the blocks of its write.
    let append = "printf 'a\\n%05000d\\n' 0 >a.txt; sync; echo lost >>a.txt";
    let overwrite = "printf b | dd of=a.txt conv=notrunc oflag=dsync status=none";
    check("", &format!("{append}; {overwrite}"), LOSES_ALL, &["b", &"0".repeat(5_000)]);
    // The directories above a synced one need no sync of their own.
    check(POSIX, "mkdir -p x/y; echo new >x/y/a.txt; sync x/y/a.txt x/y", LOSES_ALL, &["new"]);
    check("", "mv given.dat a.txt; sync; echo new >a.txt", LOSES_ALL, &["given"]);
    check("", "echo new >/dev/shm/a.txt; sync", LOSES_ALL, &[]);
    check("", "echo new >a.txt; sync; fallocate --punch-hole --length 1 a.txt", LOSES_ALL, &["\0ew"]);
    check(POSIX, "echo new >a.txt; mkdir x; sync; mkdir y; mv a.txt x; mv x y; sync y", LOSES_ALL, &["new"]);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_power_loss_strikes_right_before_or_after_the_operation_that_it_names() {
    #[track_caller]
    fn check(when: &str, expected: &[&str]) {
        let first = "mkdir d; : >d/1.log; sync; for n in 1 2 3; do echo $n >>d/1.log; sync d/1.log; done; rm d/1.log";
        let fault = format!("[[faults]]\n{LOSES_ALL}\nwhen = '{when}'\nduration_ms = 100\n");
        let report = scripts(first, "cat d/1.log", &format!("{CHECK}{fault}")).run();
        assert_eq!(report.expect(0, &[]).lines("a"), expected, "{when}");
    }
    check("before fsync 2 of d/*.log", &["1"]);
    check("after fsync 2 of d/", &["1", "2"]);
    check("after write_file 3 of /machine/d/1.log", &["1", "2"]);
    check("after remove_file", &["1", "2", "3"]);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_path_that_matches_nothing_is_answered_with_those_that_the_program_uses() {
    let fault = format!("[[faults]]\n{LOSES_ALL}\nwhen = 'before fsync of *.log'\nduration_ms = 100\n");
    let report = scripts("echo up; mkdir d; : >d/1.log; sync d/1.log", ":", &format!("{CHECK}{fault}")).run();
    report.expect(2, &["never happened (before fsync of *.log); a made this operation on /, d/1.log"]);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn the_report_says_where_zeros_have_replaced_data() {
    let report = scripts("truncate --size 9 f; sync; echo new 1<>f", "exit 1", &fault(LOSES_ALL)).run();
    report.expect(1, &["a loses 4 bytes of f, the first at offset 0 (it has zeros at offset 0)"]);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_run_with_power_losses_repeats_also_from_its_repro_file() {
    let faults = "[[faults]]\nkind = 'power_loss'\non = 'a'\nwhen = 'before fsync 6'\ntimes = 9\nduration_ms = 100\n";
    store("log", faults).expect_repeats();
    let scenario = store("replace no-sync", faults);
    scenario.sim(&["run", "in/scenario.toml", "--runs", "."]).expect(1, &["a second run was the same"]);
    scenario.sim(&["run", "in-scenario-1/repro.toml", "--no-save"]).expect(1, &[LOST_ELEMENT]);
    scenario.sim(&["check-history", "in-scenario-1/history.jsonl"]).expect(1, &[LOST_ELEMENT]);
}
