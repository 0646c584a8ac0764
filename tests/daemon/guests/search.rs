//! A sweep finds a program's bug although the scenario has neither faults nor checks, and holds once it is fixed.
use super::{Report, Scenario};

fn searched(steps: &[&str], more: &str) -> Scenario {
    Scenario::of_steps(&[steps, &["idle"]].concat(), &format!("[search]\n{more}"))
}

/// Tries each fault of the search, and two mixtures.
fn sweep(scenario: &Scenario) -> Report {
    let list = scenario.sim(&["run", "in/scenario.toml", "--dry-run"]);
    let seeds = format!("1..{}", list.expect(0, &["inject mixtures"]).text.lines().count() + 1);
    scenario.sim(&["sweep", "in/scenario.toml", "--seeds", &seeds, "--jobs", "2", "--results", "results"])
}

#[test]
#[cfg_attr(no_guests, ignore = "needs ptrace on x86-64")]
fn a_kill_between_two_writes_is_found_and_has_an_ordinary_repro_file() {
    let scenario = searched(&["etcd idle-if-any db/", "etcd put db/server a", "etcd put db/client a"], "");
    let list = scenario.sim(&["run", "in/scenario.toml", "--dry-run"]);
    list.expect(0, &["   1  kill on a after write to db/server"]);
    let part = scenario.sim(&["sweep", "in/scenario.toml", "--seeds", "1..2", "--results", "results"]);
    part.expect(1, &["db/client is missing at the end", "tried 2 of 13 single faults", "--seeds 3..13"]);
    let repro = scenario.sim(&["run", "results/saved/in-scenario-1/repro.toml"]);
    repro.expect(1, &["fails as it did", "a creates db/server", "kill/1 on a begins", "first differs from the runs"]);
    scenario.sim(&["run", "in/scenario.toml", "--seed", "0"]).expect(0, &["faults    none"]);
}

#[test]
#[cfg_attr(any(quick, no_guests), ignore = "takes long: run cargo xtask test")]
fn a_program_whose_writes_can_be_repeated_holds() {
    let steps = ["etcd put busy a", "etcd put db/server a", "etcd delete busy", "etcd count progress"];
    sweep(&searched(&steps, "")).expect(0, &["0 violated, 0 undecided", "and 2 mixtures"]);
}

#[test]
#[cfg_attr(any(quick, no_guests), ignore = "takes long: run cargo xtask test")]
fn a_key_that_a_retry_creates_again_is_found_unless_it_is_ignored() {
    let skip = "skip = ['kill']\n";
    sweep(&searched(&["etcd append items/"], skip)).expect(1, &["items/1 is created too often, once, but never"]);
    let ignore = format!("{skip}[compare]\nignore = ['items/']");
    sweep(&searched(&["etcd put other a", "etcd append items/"], &ignore)).expect(0, &[]);
}

#[test]
#[cfg_attr(any(quick, no_guests), ignore = "takes long: run cargo xtask test")]
fn a_registration_and_a_watch_must_come_back() {
    let scenario = |step| Scenario::new(&format!("run_ms = 14_000\n{}[search]", super::program("a", &[step, "idle"])));
    sweep(&scenario("etcd register services/ once")).expect(1, &["services/* is missing at the end"]);
    sweep(&scenario("etcd register services/ again")).expect(0, &[]);
    sweep(&scenario("etcd watch k/ once")).expect(1, &["a no longer watches k/"]);
    sweep(&scenario("etcd watch k/ again")).expect(0, &[]);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs ptrace on x86-64")]
fn a_search_without_places_or_with_a_failure_does_not_hold() {
    searched(&["print a"], "").run().expect(2, &["the search has found no place for a fault"]);
    searched(&["etcd put k a", "print @detcd fail at once"], "").run().expect(1, &["a says: at once"]);
}
