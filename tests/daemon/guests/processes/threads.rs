//! Threads that make no system call: they spin, or race with each other.
use std::fs;

use super::build::scenario_of;
use crate::daemon::guests::Scenario;

/// The program prints how many rounds it has made, so equal hashes mean that its loop was left in the same round.
#[track_caller]
fn expect_end_and_one_hash(scenario: &Scenario) {
    let hash = scenario.hash(1);
    // The cache would repeat what the first run has found.
    let _ = fs::remove_dir_all(scenario.dir.path().join("cache"));
    assert!(!scenario.run().expect(0, &["a done after", &hash]).text.contains("done after -1"));
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_thread_that_spins_lets_the_others_run() {
    for kind in ["pause", "mutex", "count", "generated", "ping-pong", "beat", "timer", "yield"] {
        expect_end_and_one_hash(&scenario_of("spin.c", &[kind], &["-O2"]));
    }
}

#[test]
#[cfg_attr(any(quick, no_guests), ignore = "takes long; needs Linux on x86-64, and ptrace")]
fn a_spin_that_looks_like_a_computation_is_interrupted_too() {
    expect_end_and_one_hash(&scenario_of("spin.c", &["branch"], &["-O2"]));
    expect_end_and_one_hash(&scenario_of("spin.c", &["count"], &["-O0", "-static"]));
}

#[test]
#[cfg_attr(any(quick, no_guests, no_go), ignore = "takes long; needs Go, Linux on x86-64, and ptrace")]
fn a_goroutine_that_spins_lets_the_others_run() {
    for kind in ["idle", "count", "select"] {
        expect_end_and_one_hash(&scenario_of("threads.go", &[kind], &[]));
    }
    // The loop is known from Go's table of functions, so the run need not begin again, however the program is linked.
    for flag in ["-ldflags=-s -w", "-buildmode=pie", "-ldflags=-linkmode=external"] {
        let report = scenario_of("threads.go", &["select"], &[flag]).run();
        assert!(!report.expect(0, &["a done after"]).text.contains("begins again"), "{flag}");
    }
    let endless = scenario_of("threads.go", &["idle", "for ever"], &["-ldflags=-s -w"]);
    endless.run().expect(1, &["VIOLATED: hang", "in main.spin (program)", "in main.main (program)"]);
}

#[test]
#[cfg_attr(any(quick, no_guests, no_java, no_system_python), ignore = "takes long; needs Java, Python and ptrace")]
fn threads_of_java_and_python_that_spin_let_the_others_run() {
    for source in ["Spin.java", "spin.py"] {
        expect_end_and_one_hash(&scenario_of(source, &["idle"], &[]));
        expect_end_and_one_hash(&scenario_of(source, &["count"], &[]));
    }
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_loop_that_nothing_ends_is_named_and_its_repro_file_knows_it() {
    let endless = |kind| scenario_of("spin.c", &[kind, "for ever"], &["-O1"]);
    endless("pause").run().expect(1, &["VIOLATED: hang", "(program) spins", "in pause_until_set", "in main"]);
    let counts = endless("count");
    counts.run().expect(1, &["begins again", "in count_until_set", "a second run was the same"]);
    let repro = "reports/runs/in-scenario-1/repro.toml";
    assert!(fs::read_to_string(counts.dir.path().join(repro)).unwrap().contains("spins = [\"a "));
    assert!(!counts.run().expect(1, &[]).text.contains("begins again"), "the cache knows the loop");
    fs::remove_dir_all(counts.dir.path().join("cache")).unwrap();
    let again = counts.sim(&["run", repro, "--log", "programs=info"]);
    assert!(!again.expect(1, &["fails as it did"]).text.contains("begins again"));
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_program_may_be_allowed_to_spin_and_still_gets_its_signals() {
    let spins = |more: &str| Scenario::of_steps(&["print ready", "spin"], &format!("{more}\n{}", super::super::CHECK));
    spins("spin_ms_max = 60_000").run().expect(0, &[]);
    let stop = "[[faults]]\nkind = 'stop'\non = 'a'\nat_ms = [3_000]\nduration_ms = 6_000";
    assert_eq!(spins(&format!("spin_ms_max = 20_000\n{stop}")).run().expect(0, &[]).lines("a"), ["ready", "ready"]);
}

#[test]
#[cfg_attr(any(quick, no_guests), ignore = "takes long; needs Linux on x86-64, and ptrace")]
fn an_endless_loop_that_looks_like_a_computation_is_named_after_its_limit() {
    let report =
        scenario_of("spin.c", &["branch", "for ever"], &["-O1"]).sim(&["run", "in/scenario.toml", "--no-save"]);
    report.expect(1, &["VIOLATED: hang", "seconds of CPU time", "in branch_until_set"]);
}

fn sweep(scenario: &Scenario) -> crate::daemon::guests::Report {
    scenario.sim(&["sweep", "in/scenario.toml", "--seeds", "1..100", "--fail-fast"])
}

#[test]
#[cfg_attr(any(quick, no_guests), ignore = "takes long; needs Linux on x86-64, and ptrace")]
fn a_lost_update_in_c_is_found_and_its_fix_holds() {
    let racy = sweep(&scenario_of("race.c", &[], &["-O2", "-s"]));
    assert!(!racy.expect(1, &["the counter is"]).text.contains("NOT REPEAT"), "{}", racy.text);
    sweep(&scenario_of("race.c", &["locked"], &["-O2"])).expect(0, &["100 hold"]);
}

#[test]
#[cfg_attr(any(quick, no_guests, no_go), ignore = "takes long; needs Go, Linux on x86-64, and ptrace")]
fn a_lost_update_in_go_is_found_and_its_fix_holds() {
    let racy = sweep(&scenario_of("threads.go", &["race"], &[]));
    assert!(!racy.expect(1, &["the counter is"]).text.contains("NOT REPEAT"), "{}", racy.text);
    sweep(&scenario_of("threads.go", &["locked"], &[])).expect(0, &["100 hold"]);
}

/// The programs have one thread, so the host never traps `cpuid`. That is how all guests run on hosts that cannot.
#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn the_cpu_is_the_same_everywhere_and_its_random_numbers_follow_the_seed() {
    for link in ["-s", "-static"] {
        let scenario = scenario_of("cpu.cc", &[], &["-mrdrnd", link]);
        scenario.run().expect(0, &["model 306f2, rdrand 0, avx512 0"]);
        scenario.expect_repeats();
    }
}
