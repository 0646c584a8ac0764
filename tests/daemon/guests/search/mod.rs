//! With a `[search]` table, a sweep finds bugs in a scenario that lists no faults or checks. The same sweep passes for
//! a correct program.
mod branches;
mod savings;

use super::{Report, Scenario};

fn with_search(steps: &[&str], more: &str) -> Scenario {
    Scenario::of_steps(&[steps, &["idle"]].concat(), &format!("[search]\n{more}"))
}

/// Tries each fault of the search, and two mixtures.
fn sweep(scenario: &Scenario) -> Report {
    let list = scenario.sim(&["run", "in/scenario.toml", "--dry-run"]);
    let has_seed = |line: &&str| line.split_whitespace().next().is_some_and(|word| word.parse::<u64>().is_ok());
    let seeds = format!("1..{}", list.expect(0, &["inject mixtures"]).text.lines().filter(has_seed).count() + 2);
    scenario.sim(&["sweep", "in/scenario.toml", "--seeds", &seeds, "--jobs", "2", "--results", "results"])
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_kill_between_two_writes_is_found_and_has_an_ordinary_repro_file() {
    let scenario = with_search(&["etcd idle-if-any db/", "etcd put db/server a", "etcd put db/client a"], "");
    let list = scenario.sim(&["run", "in/scenario.toml", "--dry-run"]);
    list.expect(0, &["Without faults:\n  a creates db/server, db/client\n   1  kill on a after write to db/server"]);
    let part = scenario.sim(&["sweep", "in/scenario.toml", "--seeds", "1..2", "--results", "results"]);
    part.expect(1, &["db/client is missing at the end", "tried 2 of 18 single faults", "--seeds 3..18"]);
    let repro = scenario.sim(&["run", "results/saved/in-scenario-1/repro.toml"]);
    repro.expect(1, &["fails as it did", "a creates db/server", "kill/1 on a begins", "first differs from the runs"]);
    scenario
        .sim(&["run", "in/scenario.toml", "--seed", "0"])
        .expect(0, &["faults    none", "writes    2 create a key"]);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_key_that_changes_too_late_to_be_compared_is_named() {
    let scenario = with_search(&["etcd put early a", "sleep 10000", "etcd put late a"], "");
    let skipped = "the comparison leaves out late, because of a change at 12.";
    scenario.sim(&["run", "in/scenario.toml", "--seed", "0"]).expect(0, &[skipped]);
    scenario.sim(&["sweep", "in/scenario.toml", "--seeds", "1..1", "--results", "results"]).expect(0, &[skipped]);
}

#[test]
#[cfg_attr(any(quick, no_guests), ignore = "takes long; needs Linux on x86-64, and ptrace")]
fn a_program_with_idempotent_writes_passes() {
    let steps = ["etcd put busy a", "etcd put db/server a", "etcd delete busy", "etcd count progress"];
    sweep(&with_search(&steps, "")).expect(0, &["0 violated, 0 undecided", "and 2 mixtures"]);
}

#[test]
#[cfg_attr(any(quick, no_guests), ignore = "takes long; needs Linux on x86-64, and ptrace")]
fn a_key_that_a_retry_creates_again_is_found_unless_it_is_ignored() {
    let skip = "skip = ['kill']\n";
    sweep(&with_search(&["etcd append items/"], skip))
        .expect(1, &["items/1 is created too often, once in this run and never"]);
    let ignore = format!("{skip}[compare]\nignore = ['items/']");
    sweep(&with_search(&["etcd put other a", "etcd append items/"], &ignore)).expect(0, &[]);
}

#[test]
#[cfg_attr(any(quick, no_guests), ignore = "takes long; needs Linux on x86-64, and ptrace")]
fn a_registration_and_a_watch_must_come_back() {
    let scenario = |step| Scenario::new(&format!("run_ms = 14_000\n{}[search]", super::program("a", &[step, "idle"])));
    sweep(&scenario("etcd register services/ once")).expect(1, &["services/* is missing at the end"]);
    sweep(&scenario("etcd register services/ again")).expect(0, &[]);
    sweep(&scenario("etcd watch k/ once")).expect(1, &["a no longer watches k/"]);
    sweep(&scenario("etcd watch k/ again")).expect(0, &[]);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_search_needs_a_place_for_a_fault_and_a_passing_run_without_faults() {
    with_search(&["print a"], "").run().expect(2, &["the search has found no place for a fault"]);
    with_search(&["etcd put k a", "print @detcd fail at once"], "").run().expect(1, &["a says: at once"]);
}
