//! Tests the fast world, the simulator's lightweight mode. It must find every injected bug in the core or its storage,
//! and its scenarios (called storms) must reach the rare cases.
use std::{
    cmp::Ordering::{Equal, Greater, Less},
    collections::BTreeMap,
    fs,
    path::Path,
    process::Command,
};

use clap::ValueEnum;
use detcd_core::event::{NodeEvent, Role};
use detcd_engine::runner::{self, Plan};
use detcd_history::{Event, ExitKind, OperatorRequest, Stamped, Watched};
use detcd_oracle::checkers::Verdict;
use detcd_sim_core::{
    injected_bugs::InjectedBug::{self, *},
    run::Run,
    scenario::Scenario,
};
use detcd_tests::support::binaries::simulator;

use super::injected_bugs::test_each_bug;

const SCENARIOS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../scenarios");
const SEEDS: &str = "1..200";

/// Returns the scenario that finds this injected bug. Returns `None` if the bug is injected into the network, the
/// driver, a service or the simulator.
fn scenario(bug: InjectedBug) -> Option<&'static str> {
    match bug {
        DeafMember | SecondCluster | IgnoredPreview | WrongPreview => None,
        MissingMore | MissingKey | IgnoredOrder | WrongCount | EarlyLock | UncompactedHash => None,
        UncheckedNestedTxn | UncheckedSerializableRead | UncheckedWatch | UncheckedLeaseKeys | EternalToken => None,
        // The fast world cannot find this bug, because its watchers consume their events at once and never fall behind.
        UnboundedWatch => None,
        // Only the full world has the checkers `quiet_cluster` and `planned_changes`.
        LostCommitNotice | DroppedWhileStopping => None,
        // `Hang` and `MemoryLeak` are found by the same watchdog as in the full simulation, which takes long.
        // `GlobalCounter` and `AddressOrder` show only when two runs are compared.
        Hang | MemoryLeak | GlobalCounter | AddressOrder => None,
        // The tests in `found_by_a_storm` cover these bugs.
        _ if bug.storm().is_some() => None,
        BlockingCommand => Some("fast/long-commands"),
        LostSnapshotReport => Some("fast/lost-snapshots"),
        AbruptStop => Some("fast/leader-stops"),
        _ => Some("fast/swarm"),
    }
}

test_each_bug! {
    module: found_by_a_sweep,
    check: a_sweep_finds,
    bugs: bugs_of_the_core,
    tests: [
        abrupt_stop,
        altered_conf_change,
        altered_entry,
        blocking_command,
        doubled_ticks,
        dropped_appends,
        duplicate_watch_update,
        duplicate_write,
        early_answer,
        early_commit,
        early_conf_change,
        early_durable,
        early_progress,
        early_promotion,
        early_vote,
        eternal_lease,
        false_promise,
        forgotten_commit,
        forgotten_entry,
        forgotten_term,
        forgotten_vote,
        ignored_compare,
        ignored_future_start,
        ignored_leader,
        ignored_renewal,
        ignored_snapshot,
        ignored_watch_filter,
        late_commit_index,
        learner_as_voter,
        lost_answer,
        lost_heartbeats,
        lost_operation,
        lost_proposal,
        lost_read,
        lost_snapshot_report,
        lost_watch_update,
        lying_disk,
        miscounted_pre_votes,
        miscounted_votes,
        missed_wakeup,
        missing_previous,
        old_leader_obeyed,
        overstated_append,
        panic,
        reordered_watch_updates,
        short_compaction,
        silent_voter,
        skipped_fsync,
        split_revision,
        stale_read,
        stale_view,
        stopped_ticks,
        stuck_conf_change,
        swapped_answers,
        unasked_progress,
        uncancelled_watch,
        unchecked_log,
        unsynced_rename,
        unsynced_snapshot,
        watch_from_now,
        wrong_revision,
    ],
}

fn bugs_of_the_core() -> Vec<InjectedBug> {
    InjectedBug::value_variants().iter().copied().filter(|bug| scenario(*bug).is_some()).collect()
}

fn a_sweep_finds(bug: InjectedBug) {
    let scenario = scenario(bug).expect("the fast world can find the bug");
    // Each sweep has a folder of its own, because these tests run side by side.
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join("fast-world").join(bug.to_string());
    fs::create_dir_all(&folder).expect("it can be created");
    let mut command = Command::new(simulator());
    command.args(["sweep", &format!("{SCENARIOS}/{scenario}.toml"), "--seeds", SEEDS]);
    command.args(["--fail-fast", "--jobs", "1", "--inject-bug", &bug.to_string()]);
    let output = command.current_dir(folder).output().expect("it starts");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.code() == Some(1) && text.contains("VIOLATED"), "{bug}: {text}");
}

const STORMS: [&str; 3] = ["elections", "snapshots", "changes"];
const STORM_SEEDS: u64 = 20;

/// Each row has a bug, the storm (a scenario of the fast world) that finds it, and texts that must occur in the
/// reported violations.
const FINDINGS: [(InjectedBug, &str, &[&str]); 15] = [
    (EarlyDurable, "elections", &["raft_rules: ", "durability: "]),
    (ForgottenVote, "elections", &["another batch than it reports", "durability: "]),
    (ForgottenCommit, "elections", &["another batch than it reports"]),
    (StaleRead, "elections", &["serves a read", "strict_serializability: "]),
    (LostWatchUpdate, "elections", &["watch: "]),
    (DuplicateAnswer, "elections", &["a request that is not open"]),
    (LostReadError, "elections", &["in time (Read"]),
    (MisreadValue, "elections", &["state_machine_safety: "]),
    (EarlySnapshot, "snapshots", &["before it is on its disk"]),
    (LostSnapshotError, "snapshots", &["recovery: "]),
    (KeptConflicts, "snapshots", &["another log on its disk"]),
    (CountedLearner, "changes", &["durable on a quorum"]),
    (LostConfChangeError, "changes", &["in time (ConfChange"]),
    (LostTransferAnswer, "changes", &["in time (Transfer"]),
    (MisreadRemoval, "changes", &["state_machine_safety: ", "membership: "]),
];

fn storm_file(storm: &str) -> String {
    format!("{SCENARIOS}/fast/storm-of-{storm}.toml")
}

#[test]
fn each_bug_of_a_storm_has_a_row() {
    for bug in InjectedBug::value_variants() {
        let has_row = |file| FINDINGS.iter().any(|(other, storm, _)| other == bug && storm_file(storm).ends_with(file));
        assert!(bug.storm().is_none_or(has_row), "{bug}");
    }
}

test_each_bug! {
    module: found_by_a_storm,
    check: a_storm_reports_the_broken_rules,
    bugs: bugs_of_storms,
    tests: [
        counted_learner,
        duplicate_answer,
        early_durable,
        early_snapshot,
        forgotten_commit,
        forgotten_vote,
        kept_conflicts,
        lost_conf_change_error,
        lost_read_error,
        lost_snapshot_error,
        lost_transfer_answer,
        lost_watch_update,
        misread_removal,
        misread_value,
        stale_read,
    ],
}

fn bugs_of_storms() -> Vec<InjectedBug> {
    FINDINGS.iter().map(|(bug, ..)| *bug).collect()
}

fn a_storm_reports_the_broken_rules(bug: InjectedBug) {
    for (_, storm, reasons) in FINDINGS.into_iter().filter(|(other, ..)| *other == bug) {
        let mut missing = reasons.to_vec();
        let found = (1..=100).find(|seed| {
            let mut command = Command::new(simulator());
            command.args(["run", &storm_file(storm), "--json", "--seed", &seed.to_string()]);
            command.args(["--inject-bug", &bug.to_string()]).current_dir(env!("CARGO_TARGET_TMPDIR"));
            let row: serde_json::Value = serde_json::from_slice(&command.output().expect("it starts").stdout).unwrap();
            missing.retain(|reason| row["result"] != "violated" || !row["why"].to_string().contains(reason));
            missing.is_empty()
        });
        println!("{bug}: seed {}", found.unwrap_or_else(|| panic!("{bug} does not lead to {missing:?}")));
    }
}

fn run_storm(storm: &str, seed: u64) -> Run {
    runner::run(&Plan::new(Scenario::load(Path::new(&storm_file(storm))).unwrap(), seed), &|_| {})
}

#[test]
fn a_storm_repeats_exactly() {
    for storm in STORMS {
        assert!(run_storm(storm, 1).history == run_storm(storm, 1).history, "{storm}");
    }
}

/// The minimum number of times that each case must occur, summed over all runs.
const MINIMA: &[(&str, u64)] = &[
    ("leader", 400),
    ("committed", 3_500),
    ("entry replaced", 70),
    ("acknowledged", 1_800),
    ("read_confirmed", 1_300),
    ("started", 900),
    ("disk_stalled", 25),
    ("snapshot_installed", 110),
    ("snapshot dropped", 5),
    ("snapshot lost", 4),
    ("log_compacted", 3_500),
    ("checkpoint_done", 400),
    ("start with applied entries", 100),
    ("long_command_started", 100),
    ("voter added", 60),
    ("learner added", 50),
    ("learner promoted", 15),
    ("member removed", 90),
    ("member updated", 25),
    ("invalid conf change", 140),
    ("conf change answered", 200),
    ("leader removed", 35),
    ("leader removed by itself", 3),
    ("one voter left", 6),
    ("transfer", 45),
    ("stop", 120),
    ("removed", 60),
    ("removed member started", 40),
    ("start with an empty disk", 100),
    ("watch event", 8_000),
    ("watch compacted", 10),
];

#[test]
#[cfg_attr(quick, ignore = "takes long: run cargo xtask test")]
fn storms_break_no_promise_and_reach_the_rare_cases() {
    let mut counts = BTreeMap::<&str, u64>::new();
    for storm in STORMS {
        for seed in 1..=STORM_SEEDS {
            let run = run_storm(storm, seed);
            let failed = run.checkers.iter().find(|(_, verdict)| !matches!(verdict, Verdict::Holds { .. }));
            assert_eq!((failed, &run.abort), (None, &None), "storm of {storm}, seed {seed}");
            Cases::of(&run.history).into_iter().for_each(|case| *counts.entry(case).or_default() += 1);
        }
    }
    counts.insert("snapshot dropped", counts["snapshot_received"] - counts["log_restarted"]);
    println!("{counts:?}");
    let rare: Vec<_> = MINIMA.iter().filter(|(case, least)| counts.get(case) < Some(least)).collect();
    assert!(rare.is_empty(), "too few of {rare:?}");
}

/// Collects the names of the cases that occur in a run, such as "snapshot lost".
#[derive(Default)]
struct Cases {
    seen: Vec<&'static str>,
    /// For each node, its member id and the index of the last entry that it has appended.
    nodes: BTreeMap<usize, (u64, u64)>,
    leader: u64,
    /// The index of the latest conf change, and the voters and learners after it.
    config: (u64, Vec<u64>, Vec<u64>),
    /// For each request of the operator, the cases that count as seen if the request succeeds.
    requests: BTreeMap<u64, &'static [&'static str]>,
}

impl Cases {
    fn of(history: &[Stamped]) -> Vec<&'static str> {
        let mut cases = Cases::default();
        history.iter().for_each(|stamped| cases.observe(&stamped.event));
        cases.seen
    }

    fn is_member(&self, member: u64) -> bool {
        self.config.1.contains(&member) || self.config.2.contains(&member)
    }

    fn observe(&mut self, event: &Event) {
        self.seen.push(event.name());
        match event {
            Event::Node { node, event } => self.node_event(node.0, event),
            Event::Started { node, member } => {
                let is_again = self.nodes.insert(node.0, (*member, 0)).is_some();
                self.seen.extend((is_again && !self.is_member(*member)).then_some("removed member started"));
            }
            Event::Exited { kind: ExitKind::Stopped, .. } => self.seen.push("stop"),
            Event::Watch { what: Watched::Events { events, .. }, .. } => {
                self.seen.extend(events.iter().map(|_| "watch event"))
            }
            Event::Watch { what: Watched::Ended { compacted: 1.., .. }, .. } => self.seen.push("watch compacted"),
            Event::OperatorCall { change, what, .. } => {
                let cases: &[_] = match *what {
                    OperatorRequest::MoveLeader { .. } => &["transfer"],
                    OperatorRequest::Remove { member } if member == self.leader => {
                        &["conf change answered", "leader removed"]
                    }
                    _ => &["conf change answered"],
                };
                self.requests.insert(*change, cases);
            }
            Event::OperatorReturn { change, outcome: Ok(_) } => self.seen.extend(self.requests[change]),
            _ => {}
        }
    }

    fn node_event(&mut self, node: usize, event: &NodeEvent) {
        let (member, last) = self.nodes[&node];
        match event {
            NodeEvent::RoleChanged { role: Role::Leader, .. } => {
                self.leader = member;
                self.seen.push("leader");
            }
            NodeEvent::Appended { index, .. } => {
                self.nodes.insert(node, (member, index.0));
                self.seen.extend((index.0..=last).map(|_| "entry replaced"));
            }
            NodeEvent::SnapshotReported { delivered: false, .. } => self.seen.push("snapshot lost"),
            NodeEvent::Recovered { last, .. } if last.0 == 0 => self.seen.push("start with an empty disk"),
            NodeEvent::Recovered { before, applied, .. } if before < applied => {
                self.seen.push("start with applied entries")
            }
            NodeEvent::ConfChangeApplied { index, voters, learners, valid } if index.0 > self.config.0 => {
                let case = match (voters.len().cmp(&self.config.1.len()), learners.len().cmp(&self.config.2.len())) {
                    _ if self.leader == 0 => "initial member",
                    _ if !valid => "invalid conf change",
                    (Greater, Less) => "learner promoted",
                    (Greater, _) => "voter added",
                    (_, Greater) => "learner added",
                    (Equal, Equal) => "member updated",
                    _ => "member removed",
                };
                self.seen.push(case);
                self.seen.extend((voters.len() == 1 && self.config.1.len() == 2).then_some("one voter left"));
                self.config =
                    (index.0, voters.iter().map(|id| id.0).collect(), learners.iter().map(|id| id.0).collect());
                self.seen
                    .extend((member == self.leader && !self.is_member(member)).then_some("leader removed by itself"));
            }
            _ => {}
        }
    }
}
