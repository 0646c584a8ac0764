//! Tests that every injected bug is found, and that every checker finds at least one injected bug. Both must happen
//! within 100 seeds of the scenarios in [`DETECTIONS`]. As in a sweep, the runs are processes of the simulator's
//! binary.
use std::{collections::BTreeSet, process::Command};

use clap::ValueEnum;
use detcd_sim_core::injected_bugs::{DETECTIONS, Detection, FoundBy, InjectedBug};
use detcd_tests::support::binaries::simulator;

const SEEDS_MAX: u64 = 100;
const CALM: &str = "scenarios/mixed/calm.toml";

/// Makes a module with one long test for each name in `tests`, which calls `check` with the bug of that name. A quick
/// test in the module demands that these are exactly the bugs that the function `bugs` returns.
macro_rules! test_each_bug {
    (module: $module:ident, check: $check:ident, bugs: $bugs:ident, tests: [$($test:ident,)+],) => {
        mod $module {
            use $crate::sim::injected_bugs::{assert_all_are_tested, bug_of_test};

            $(
                #[test]
                #[cfg_attr(quick, ignore = "takes long: run cargo xtask test")]
                fn $test() {
                    super::$check(bug_of_test(stringify!($test)));
                }
            )+

            #[test]
            fn each_bug_has_a_test() {
                assert_all_are_tested(&super::$bugs(), &[$(stringify!($test)),+]);
            }
        }
    };
}
pub(super) use test_each_bug;

pub(super) fn bug_of_test(test: &str) -> InjectedBug {
    InjectedBug::from_str(&test.replace('_', "-"), false).unwrap_or_else(|error| panic!("{test}: {error}"))
}

pub(super) fn assert_all_are_tested(bugs: &[InjectedBug], tests: &[&str]) {
    let needed: BTreeSet<_> = bugs.iter().map(|bug| bug.to_string().replace('-', "_")).collect();
    let tests: BTreeSet<_> = tests.iter().map(ToString::to_string).collect();
    let wrong: Vec<_> = needed.symmetric_difference(&tests).collect();
    assert!(wrong.is_empty(), "add these names to the list of tests, or remove them from it: {wrong:?}");
}

fn rows_of(bug: InjectedBug) -> impl Iterator<Item = Detection> {
    DETECTIONS.into_iter().filter(move |row| row.bug == bug)
}

fn bugs_found_by(is_meant: fn(FoundBy) -> bool) -> Vec<InjectedBug> {
    DETECTIONS.iter().filter(|row| is_meant(row.found_by)).map(|row| row.bug).collect()
}

#[test]
fn there_are_enough_bugs_to_measure_the_checkers() {
    assert!(InjectedBug::value_variants().len() >= 50);
}

/// Returns the first seed with which this checker reports this bug with `message` in its text. Also returns all
/// checkers that report a violation with that seed.
fn first_detection(bug: &str, checker: &str, message: &str, scenarios: &[&str]) -> (u64, Vec<String>) {
    for seed in 1..=SEEDS_MAX {
        for scenario in scenarios {
            let row = run(&["run", scenario, "--seed", &seed.to_string(), "--inject-bug", bug, "--json"]);
            let checkers = row["checkers"].as_array().expect("a list of checkers");
            let violated = checkers.iter().filter(|checker| checker["result"] == "violated");
            let violated: Vec<_> = violated.filter_map(|checker| checker["name"].as_str()).map(str::to_owned).collect();
            let why = row["why"].as_array().expect("a list of reasons");
            let mut why = why.iter().filter_map(|why| why.as_str()?.strip_prefix(checker)?.strip_prefix(": "));
            // The bug `ignored-renewal` can also show earlier, if a client asks for the TTL before the lease expires
            // and gets a wrong value. That violation has a different message, so it is skipped.
            let is_early_sign = |why: &&str| bug == "ignored-renewal" && why.contains("time to live of lease");
            if let Some(why) = why.next().filter(|why| !is_early_sign(why)) {
                assert!(why.contains(message), "{checker} reports something else than {bug}: {why}");
                return (seed, violated);
            }
        }
    }
    panic!("{checker} did not report {message:?} for {bug} within {SEEDS_MAX} seeds of {scenarios:?}");
}

fn run(args: &[&str]) -> serde_json::Value {
    let root = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
    let output = Command::new(simulator()).args(args).current_dir(root).output();
    let output = output.expect("the simulator starts");
    let text = String::from_utf8_lossy(&output.stdout);
    serde_json::from_str(text.trim()).unwrap_or_else(|error| {
        panic!("{args:?}: {error}: {text}{}", String::from_utf8_lossy(&output.stderr));
    })
}

test_each_bug! {
    module: found_by_checkers,
    check: checkers_find,
    bugs: bugs_of_checkers,
    tests: [
        abrupt_stop,
        altered_conf_change,
        altered_entry,
        blocking_command,
        doubled_ticks,
        dropped_appends,
        dropped_while_stopping,
        duplicate_watch_update,
        duplicate_write,
        early_conf_change,
        early_durable,
        early_lock,
        early_promotion,
        early_vote,
        eternal_lease,
        eternal_token,
        false_promise,
        forgotten_vote,
        ignored_compare,
        ignored_preview,
        ignored_renewal,
        learner_as_voter,
        lost_commit_notice,
        lost_snapshot_report,
        lost_watch_update,
        lying_disk,
        miscounted_votes,
        missed_wakeup,
        short_compaction,
        skipped_fsync,
        stale_read,
        stale_view,
        unasked_progress,
        unbounded_watch,
        unchecked_lease_keys,
        unchecked_nested_txn,
        unchecked_serializable_read,
        unchecked_watch,
        uncompacted_hash,
        unsynced_rename,
    ],
}

fn bugs_of_checkers() -> Vec<InjectedBug> {
    bugs_found_by(|found_by| matches!(found_by, FoundBy::Checker { .. }))
}

fn checkers_find(bug: InjectedBug) {
    for Detection { found_by, scenarios, .. } in rows_of(bug) {
        let FoundBy::Checker { name, message } = found_by else { continue };
        let (seed, violated) = first_detection(&bug.to_string(), name, message, scenarios);
        println!("{bug}: found by {name} at seed {seed} (violated: {})", violated.join(", "));
    }
}

test_each_bug! {
    module: found_by_an_abort,
    check: abort_is_a_violation,
    bugs: bugs_that_abort,
    tests: [
        hang,
        memory_leak,
        panic,
        second_cluster,
        stuck_conf_change,
        wrong_preview,
    ],
}

fn bugs_that_abort() -> Vec<InjectedBug> {
    bugs_found_by(|found_by| matches!(found_by, FoundBy::Abort(_)))
}

/// The report of a run that panics, hangs or runs out of memory still has a verdict, the seed and the command that
/// repeats it.
fn abort_is_a_violation(bug: InjectedBug) {
    let root = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
    for Detection { found_by, scenarios, .. } in rows_of(bug) {
        let FoundBy::Abort(reason) = found_by else { continue };
        let scenario = scenarios[0];
        let mut command = Command::new(simulator());
        command.args(["run", scenario, "--seed", "3", "--inject-bug", &bug.to_string()]);
        let output = command.current_dir(root).output().expect("it starts");
        let text = String::from_utf8_lossy(&output.stdout);
        assert_eq!(output.status.code(), Some(1), "{bug}: {text}");
        assert!(text.contains(&format!("{reason}: ")), "{bug}: {text}");
        assert!(text.contains(&format!("cargo sim run {scenario} --seed 3 --inject-bug {bug}")), "{bug}: {text}");
    }
}

#[test]
fn answers_from_previews_are_compared_and_a_wrong_one_ends_the_run() {
    let run_with = |args: [&str; 2]| {
        let mut command = Command::new(simulator());
        command.args(["run", "scenarios/mixed/previews.toml", "--seed", "1"]).args(args);
        let output = command.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/..")).output().expect("it starts");
        (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
    };
    let (code, text) = run_with(["--log", "previews=debug"]);
    assert_eq!(code, Some(0), "{text}");
    for comparison in ["the answer to the write of entry", "the answers to reads after entry"] {
        assert!(text.matches(comparison).count() >= 20, "{comparison}: {text}");
    }
    let (code, text) = run_with(["--inject-bug", "wrong-preview"]);
    assert!(code == Some(1) && text.contains("a preview is wrong: after entry"), "{text}");
}

#[test]
#[cfg_attr(quick, ignore = "takes long: run cargo xtask test")]
fn runs_without_a_bug_have_no_violation() {
    let others = ["scenarios/crash/all-lose-power.toml", "scenarios/network/isolated-member-reads.toml"];
    for scenario in [CALM].into_iter().chain(others) {
        let row = run(&["run", scenario, "--seed", "1", "--json"]);
        assert_eq!(row["result"], "holds", "{row}");
    }
}

test_each_bug! {
    module: found_by_determinism,
    check: dependence_on_the_process_is_found,
    bugs: bugs_of_determinism,
    tests: [
        address_order,
        global_counter,
    ],
}

fn bugs_of_determinism() -> Vec<InjectedBug> {
    bugs_found_by(|found_by| matches!(found_by, FoundBy::Determinism))
}

/// `cargo sim determinism` names the first event that differs between two runs of a seed.
fn dependence_on_the_process_is_found(bug: InjectedBug) {
    let root = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
    for Detection { scenarios, .. } in rows_of(bug).filter(|row| matches!(row.found_by, FoundBy::Determinism)) {
        let mut command = Command::new(simulator());
        command.args(["determinism", scenarios[0], "--inject-bug", &bug.to_string()]);
        let output = command.current_dir(root).output().expect("it starts");
        let text = String::from_utf8_lossy(&output.stdout);
        assert_eq!(output.status.code(), Some(1), "{bug}: {text}");
        assert!(text.contains("first difference") && text.contains("    other  "), "{bug}: {text}");
    }
}
