//! Tests that the library reruns a failed seed before it prints the command that reproduces the failure.
use std::{
    env,
    future::ready,
    process::{self, Command},
    sync::atomic::{AtomicU32, Ordering::Relaxed},
    thread,
    time::Duration,
};

use detcd_test::{Failure, Test, World};
use tokio::time::sleep;

#[track_caller]
fn check(failure: Option<Failure>, repeats: bool, expected: &[&str]) {
    let failure = failure.expect("a run fails");
    let report = failure.to_string();
    for expected in expected {
        assert!(report.contains(expected), "expected {expected}, got:\n{report}");
    }
    assert_eq!(failure.repeats, repeats, "{report}");
    assert_eq!(report.contains("DOES NOT REPEAT"), !repeats, "{report}");
}

async fn fail(world: World) {
    sleep(Duration::from_secs(2)).await;
    world.fail("it is meant to");
}

fn is_picked() -> bool {
    env::var_os("DETCD_SEED").is_some()
}

#[test]
fn each_failure_of_a_test_is_repeated_in_a_new_process() {
    assert!(Test::default().seeds(3..=4).failure(fail).unwrap().repeats);
    check(Test::default().members(1).failure(fail), true, &["again     the same run alone in a new process"]);
}

#[test]
fn a_select_without_biased_takes_other_branches_when_its_seed_runs_alone() {
    static RUNS: AtomicU32 = AtomicU32::new(0);
    let failure = Test::default().seeds(1..=4).failure(|world| async move {
        let mut choices = String::new();
        for _ in 0..64 {
            choices.push(tokio::select! { () = ready(()) => 'a', () = ready(()) => 'b' });
        }
        world.note("test", format_args!("takes {choices}"));
        if RUNS.fetch_add(1, Relaxed) == 2 || is_picked() {
            world.fail("seed 3 is meant to");
        }
    });
    let expected =
        ["seed 3 fails", "and then it fails: check: seed 3", "\n  again     ", "takes ", "without `biased;`", "`rand`"];
    check(failure, false, &expected);
}

/// The failure depends on state that earlier seeds have left in the process. Only a repetition in a new process reveals
/// this, because a repetition in the same process would fail again.
#[test]
fn state_from_earlier_seeds_is_noticed() {
    static RUNS: AtomicU32 = AtomicU32::new(0);
    let failure = Test::default().seeds(1..=4).failure(|world| async move {
        if RUNS.fetch_add(1, Relaxed) >= 2 {
            world.fail("a pool is used up");
        }
    });
    check(failure, false, &["seed 3 fails", "and then it passes", "state that is kept from one seed to the next"]);
}

#[test]
fn a_difference_is_noticed_although_only_the_message_has_it() {
    let failure = Test::default().failure(|_| async { panic!("it drew {}", process::id()) });
    check(failure, false, &[&format!("this run  it fails: panic: it drew {} ", process::id())]);
}

#[test]
fn a_command_that_does_not_come_to_the_run_is_not_called_proven() {
    assert!(!is_picked(), "the test ends here if the command runs it");
    let expected = ["the same run in this process; the command is not proven: with it, the test ends before"];
    check(Test::default().failure(fail), true, &expected);
}

#[test]
fn a_thread_without_a_name_repeats_its_run_itself() {
    let failure = thread::spawn(|| Test::default().failure(fail)).join().unwrap();
    check(failure, true, &["the same run in this process; the command is not proven: this thread does not have"]);
}

#[test]
fn the_command_for_a_run_from_a_file_names_the_file() {
    const NAME: &str = "repetition::the_command_for_a_run_from_a_file_names_the_file";
    let needless = "faults = [{ kind = 'pause', on = 'n1', at_ms = [1_000], duration_ms = 100 }]";
    let report = Test::default().scenario(needless).failure(fail).unwrap().to_string();
    assert!(report.contains("again     the same run alone in a new process"), "{report}");
    let command = report.lines().find_map(|line| line.strip_prefix("replay    DETCD_REPRO=")).expect(&report);
    if env::var_os("DETCD_REPRO").is_none() {
        let (file, _) = command.split_once(" cargo test ").unwrap();
        let mut other = Command::new(env::current_exe().unwrap());
        let output = other.args([NAME, "--exact"]).env("DETCD_REPRO", file).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
    }
}
