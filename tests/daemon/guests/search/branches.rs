//! The runs of a search branch from one simulation.
use std::{collections::BTreeMap, fs, io::Write, os::unix::process::CommandExt, process::Stdio};

use detcd_tests::support::wait;
use serde_json::Value;

use super::{
    super::{
        Scenario,
        limits::{descendants, has_ended},
        shell,
    },
    with_search,
};

/// Returns the summaries of the runs that the command `branches` makes, by their seeds. It makes none from the start.
fn branches(scenario: &Scenario, seeds: impl Iterator<Item = u64>) -> BTreeMap<u64, Value> {
    let child = scenario.command(&["branches"]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    for seed in seeds {
        let line = format!(r#"["run", "in/scenario.toml", "--json", "--no-save", "--seed={seed}"]"#);
        writeln!(child.stdin.as_ref().unwrap(), "{line}").unwrap();
    }
    let output = child.wait_with_output().unwrap();
    assert!(output.status.success(), "{}", output.status);
    let output = String::from_utf8(output.stdout).unwrap();
    let summaries = output.lines().map(|line| serde_json::from_str::<Value>(line.split_once(' ').unwrap().1).unwrap());
    summaries.map(|summary| (summary["seed"].as_u64().unwrap(), summary)).collect()
}

#[track_caller]
fn expect_same_as_from_the_start(scenario: &Scenario, count: u64) {
    let branches = branches(scenario, 1..=count);
    assert_eq!(branches.len() as u64, count);
    for (seed, branch) in branches {
        let report = scenario.sim(&["run", "in/scenario.toml", "--json", "--no-save", "--seed", &seed.to_string()]);
        let whole: Value = serde_json::from_str(&report.text).unwrap();
        for field in ["hash", "result", "why", "faults", "simulated_ms"] {
            assert_eq!(branch[field], whole[field], "{field} of seed {seed}");
        }
    }
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_branch_of_a_client_is_the_run_from_the_start() {
    expect_same_as_from_the_start(&with_search(&["etcd put db/server a", "etcd append items/"], ""), 8);
}

/// The program has threads, a child, a growing file, and memory that is shared, that a child does not inherit, or
/// whose file a restart truncates. All of them decide what it prints.
const STORE: &str = r#"
import mmap, os, threading, time
shared = mmap.mmap(-1, 8192)
wiped = mmap.mmap(-1, 4096, flags=mmap.MAP_PRIVATE)
wiped.madvise(18)  # MADV_WIPEONFORK
wiped[0] = 7
with open("library", "wb+") as file:
    file.truncate(4096)
    private = mmap.mmap(file.fileno(), 4096, flags=mmap.MAP_PRIVATE)
private[0] = 9
def count(place):
    while True:
        shared[place] = (shared[place] + 1) % 256
        time.sleep(0.3)
if os.fork() == 0:
    count(5000)
threading.Thread(target=count, args=[0]).start()
while True:
    with open("log", "a+") as log:
        log.write(f"{shared[0]} {shared[5000]} {wiped[0]} {private[0]}\n")
        log.flush()
        os.fsync(log.fileno())
        log.seek(0)
        print(hash(tuple(map(int, log.read().replace("\0", "").split()))))
    time.sleep(0.5)
"#;

fn store() -> Scenario {
    let program = shell("a", "exec /usr/bin/python3 store.py") + "files = ['store.py']\n";
    let scenario = Scenario::new(&format!("cluster.nodes = 0\n{program}[search]\n{}", super::super::CHECK));
    scenario.write("store.py", STORE);
    scenario
}

#[test]
#[cfg_attr(any(no_guests, no_system_python), ignore = "needs /usr/bin/python3, Linux on x86-64, and ptrace")]
fn a_branch_leaves_the_files_and_the_memory_of_the_others_as_they_were() {
    expect_same_as_from_the_start(&store(), 8);
}

#[test]
#[cfg_attr(any(no_guests, no_system_python), ignore = "needs /usr/bin/python3, Linux on x86-64, and ptrace")]
fn no_branch_outlives_an_interrupted_sweep() {
    let scenario = store();
    scenario.write("store.py", &STORE.replace("time.sleep(0.5)", "time.sleep(0.02)"));
    // A terminal signals the whole group. If only the sweep is killed, its branches must notice that by themselves.
    for (sign, signal) in [(-1, libc::SIGTERM), (1, libc::SIGKILL)] {
        let mut command = scenario.command(&["sweep", "in/scenario.toml", "--seeds", "1..12", "--jobs", "1"]);
        let mut sweep = command.process_group(0).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        let mut processes = Vec::new();
        // There are the simulation and its branch, each with the two processes of the guest.
        wait::until("a branch runs", || {
            processes = descendants(sweep.id());
            processes.len() >= 6
        });
        // SAFETY: the call touches no memory, and the sweep is a child that was not waited for.
        unsafe { libc::kill(sign * sweep.id() as i32, signal) };
        sweep.wait().unwrap();
        wait::until("all processes have ended", || processes.iter().copied().all(has_ended));
    }
    let names = fs::read_dir(&scenario.dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let left = Vec::from_iter(names.filter(|name| !["in", "cache", "reports"].contains(&&**name)));
    assert!(left.is_empty(), "the sweep has left {left:?}");
}
