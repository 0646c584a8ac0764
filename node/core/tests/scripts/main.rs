//! Readable traces of a cluster: each script in `traces` has commands and the outputs that they must produce.
//!
//! A script consists of blocks. A block has commands, a line `----`, and the expected outputs up to a blank line.
//! `commands.rs` lists the commands. Lines that begin with `#` are comments.
//!
//! ```text
//! # Member 1 is the leader.
//! propose 1 put a=1
//! ----
//! 1 sends 2 append of term 2 after 5/2: 6/2 put a=1; commit 5
//! 1 writes entry 6/2
//! ```
//!
//! After a change of behaviour, `DETCD_REWRITE=1 cargo test --test scripts` replaces the expected outputs
//! by the current ones. Review the diff.
mod cluster;
mod commands;
mod show;

use std::path::{Path, PathBuf};

use bytes::Bytes;
use detcd_core::{
    limits,
    mvcc::RangeOptions,
    proto::raftpb,
    replica::test_driver::put,
    state_machine::command::{Command, Range},
    types::Index,
};

use self::{cluster::Cluster, commands::Script};

fn scripts() -> Vec<PathBuf> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts/traces");
    let files = directory.read_dir().expect("the scripts are there").map(|entry| entry.unwrap().path());
    let mut scripts: Vec<_> = files.filter(|path| path.extension().is_some_and(|suffix| suffix == "txt")).collect();
    scripts.sort();
    scripts
}

#[test]
fn each_script_produces_its_expected_outputs() {
    let rewrite = std::env::var_os("DETCD_REWRITE").is_some();
    let mut differences = Vec::new();
    for path in scripts() {
        let expected = std::fs::read_to_string(&path).unwrap();
        let actual = Script::run(&expected).text;
        if actual == expected {
            continue;
        }
        if rewrite {
            #[expect(clippy::disallowed_methods, reason = "the test writes this file, not the core")]
            std::fs::write(&path, actual).unwrap();
            continue;
        }
        let same = actual.lines().zip(expected.lines()).take_while(|(actual, expected)| actual == expected).count();
        let line = |text: &str| text.lines().nth(same).unwrap_or("(end of file)").to_owned();
        let (expected, actual) = (line(&expected), line(&actual));
        differences.push(format!("{}:{}\n  expected: {expected}\n  actual:   {actual}", path.display(), same + 1));
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn the_same_inputs_give_the_same_outputs_byte_for_byte() {
    for path in scripts() {
        let text = std::fs::read_to_string(&path).unwrap();
        let (first, second) = (Script::run(&text).record, Script::run(&text).record);
        assert!(!first.is_empty());
        assert!(first == second, "{}", path.display());
    }
}

/// The two members' seeds differ in the same bits as their ids. The members must still get different election timeouts,
/// or they would split the vote for ever.
#[test]
fn members_with_adjacent_seeds_elect_a_leader() {
    let mut cluster = Cluster::new(2, limits::LOG_TAIL_BYTES);
    let [first, second] = [1, 2].map(|id| {
        let campaigns = |_: &u32| {
            cluster.tick(id);
            cluster.drop_messages(id, 3 - id) > 0
        };
        (0..100).filter(campaigns).collect::<Vec<_>>()
    });
    assert_ne!(first, second);
    (0..40).for_each(|_| commands::pass(&mut cluster, &[1, 2]));
    assert_ne!(cluster.replica(1).unwrap().status().leader, None);
}

#[test]
fn a_follower_that_is_behind_receives_entries_in_messages_of_limited_size() {
    let mut cluster = Cluster::new(3, limits::LOG_TAIL_BYTES);
    commands::elect(&mut cluster, 1);
    cluster.isolate(2);
    let value = Bytes::from(vec![b'x'; 60_000]);
    for _ in 0..50 {
        cluster.propose(1, put(Bytes::from_static(b"a"), value.clone()));
        cluster.stabilize(&[1, 3]);
    }
    cluster.join();
    cluster.tick(1);
    cluster.stabilize(&[1, 2, 3]);
    assert_eq!(cluster.replica(1).unwrap().status(), cluster.replica(2).unwrap().status());
    let limit = limits::APPEND_BYTES_MAX as usize + 1_000;
    assert!(cluster.largest > value.len() * 10 && cluster.largest <= limit, "{} bytes", cluster.largest);
}

#[test]
fn a_range_may_be_in_the_log_but_no_command_that_is_too_large() {
    let mut cluster = Cluster::new(3, limits::LOG_TAIL_BYTES);
    commands::elect(&mut cluster, 1);
    let (before, _) = cluster.durable(1);
    cluster.propose(2, put(Bytes::from_static(b"a"), vec![0; limits::REQUEST_BYTES_MAX].into()));
    assert!(cluster.trace.contains("too large"), "{}", cluster.trace);
    let range =
        Range { range: commands::single("a"), options: RangeOptions::default(), keys_only: false, serializable: false };
    cluster.propose(2, Command::Range(range));
    cluster.stabilize(&[1, 2, 3]);
    assert!(cluster.trace.contains("2 answers #2"), "{}", cluster.trace);
    assert_eq!(cluster.replica(3).unwrap().status().applied, Index(before.0 + 1));
}

#[test]
fn a_snapshot_that_does_not_match_its_message_is_dropped() {
    #[track_caller]
    fn check(alter: impl Fn(&mut raftpb::SnapshotMetadata), installed: bool) {
        let mut cluster = Cluster::new(3, 0);
        commands::elect(&mut cluster, 1);
        cluster.isolate(3);
        cluster.propose(1, put(Bytes::from_static(b"a"), Bytes::from_static(b"1")));
        for _ in 0..20 {
            cluster.tick(1);
            cluster.tick(2);
            cluster.stabilize(&[1, 2]);
        }
        cluster.join();
        cluster.tick(1);
        cluster.stabilize_messages(&[1, 3]);
        cluster.alter_snapshot_messages(|message| alter(message.snapshot.as_mut().unwrap().metadata.as_mut().unwrap()));
        cluster.trace.clear();
        assert_eq!(cluster.end_snapshots(1, 3, true, true), 1);
        assert_eq!(cluster.trace.contains("3 drops the snapshot of 6"), !installed, "{}", cluster.trace);
        // Whether or not it installed the snapshot, the follower catches up in the end.
        cluster.tick(1);
        cluster.stabilize(&[1, 2, 3]);
        assert_eq!(cluster.replica(3).unwrap().state_machine().applied(), Index(6));
    }
    check(|_| {}, true);
    check(|metadata| metadata.index = Some(7), false);
    check(|metadata| metadata.term = Some(1), false);
    check(|metadata| metadata.conf_state.as_mut().unwrap().voters.truncate(2), false);
    check(|metadata| metadata.conf_state.as_mut().unwrap().learners.push(4), false);
    check(|metadata| metadata.conf_state.as_mut().unwrap().voters_outgoing.push(3), false);
}
