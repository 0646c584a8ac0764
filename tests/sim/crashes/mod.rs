//! Tries every crash of a member's storage: at each step of the disk, and with each outcome of a power loss.
//!
//! The scripts append to the log, start new segments, write checkpoints, and install snapshots. After each crash a
//! member must start, and must find a state that a correct run could have left.
//!
//! - `history.rs` has the committed log of a cluster, and the snapshots after each entry.
//! - `script.rs` has the actions of a script, and the states in which a member may be after each of them.
//! - `scripts.rs` has the scripts themselves.
//! - `process.rs` performs the actions with the node's own storage code.
//! - `explore.rs` crashes them.
//! - `disk_bugs.rs` has bugs that the exploration must find, to show that it can.
//! - `full_disk.rs` tests starts on a full disk.
mod disk_bugs;
mod explore;
mod full_disk;
mod history;
mod process;
mod script;
mod scripts;

use std::time::Instant;

use detcd_world::executor::Executor;

use self::{
    disk_bugs::DiskBug,
    explore::{Counts, ExploreError, Room, explore, fail_each_sync},
    script::Script,
};

fn run(script: &Script, bug: Option<DiskBug>) -> Result<Counts, ExploreError> {
    Executor::new(1).block_on(explore(script, bug))
}

/// Explores the scripts on a disk without an injected bug. At least `losses_min` power losses must be tried, which
/// guards against an exploration that does next to nothing.
#[track_caller]
fn check(scripts: &[Script], losses_min: u64) {
    let (begun, mut losses) = (Instant::now(), 0);
    for script in scripts {
        let begun = Instant::now();
        let counts = run(script, None).unwrap_or_else(|error| panic!("{error}"));
        println!("{}: {counts}; {:.1?}", script.name, begun.elapsed());
        losses += counts.power_losses;
    }
    let took = begun.elapsed();
    println!("{losses} power losses in {took:.1?}");
    assert!(losses >= losses_min, "only {losses} power losses were explored");
}

#[test]
#[cfg_attr(quick, ignore = "takes long: run cargo xtask test")]
fn crashed_append_leaves_a_prefix_of_the_batches() {
    check(&scripts::append(), 8_000);
}

#[test]
#[cfg_attr(quick, ignore = "takes long: run cargo xtask test")]
fn crashed_segment_change_leaves_no_gap() {
    check(&scripts::rotate(), 12_000);
}

#[test]
#[cfg_attr(quick, ignore = "takes long: run cargo xtask test")]
fn crashed_checkpoint_leaves_the_old_or_the_new_snapshot() {
    check(&scripts::checkpoint(), 60_000);
}

#[test]
#[cfg_attr(quick, ignore = "takes long: run cargo xtask test")]
fn crashed_installation_leaves_the_old_or_the_new_snapshot() {
    check(&scripts::install(), 250_000);
}

#[test]
fn state_found_after_a_failed_sync_is_durable() {
    let scripts = [scripts::append(), scripts::rotate(), scripts::checkpoint(), scripts::install()];
    let mut failed = 0;
    for script in scripts.into_iter().flatten() {
        for room in [Room::Enough, Room::ForEmptyFiles, Room::None] {
            let run = async { fail_each_sync(&script, room).await };
            failed += Executor::new(1).block_on(run).unwrap_or_else(|error| panic!("room {room:?}: {error}"));
        }
    }
    assert!(failed > 300, "only {failed} syncs failed");
}

/// If the disk is full, a starting member cannot create a new WAL segment, so it keeps appending to the last one.
#[test]
#[cfg_attr(quick, ignore = "takes long: run cargo xtask test")]
fn crashed_append_without_space_for_a_segment_leaves_a_prefix() {
    for script in scripts::append() {
        run(&script, Some(DiskBug::NoSpaceForSegment)).unwrap_or_else(|error| panic!("{error}"));
    }
}

/// Tests the exploration itself. A disk that ignores a sync has the same effect as code that forgets the sync. So if
/// the exploration finds these disk bugs, it would also find a forgotten sync.
fn exploration_finds(bug: DiskBug, scripts: &[Script]) {
    let found = scripts.iter().find_map(|script| run(script, Some(bug)).err());
    match found.unwrap_or_else(|| panic!("the exploration did not find {bug:?}")) {
        ExploreError::Outcome(what) => println!("{bug:?}: {}", what.lines().next().expect("an error has a text")),
        // The script itself has failed, which does not count as finding the bug.
        ExploreError::Script(what) => panic!("{bug:?}: {what}"),
    }
}

/// Makes one long test for each row, which has the test's name, a bug, and the scripts that must show the bug.
macro_rules! test_each_disk_bug {
    ($($test:ident: $bug:expr, $scripts:expr;)+) => {
        mod found_by_exploration {
            use super::*;

            $(
                #[test]
                #[cfg_attr(quick, ignore = "takes long: run cargo xtask test")]
                fn $test() {
                    exploration_finds($bug, &$scripts);
                }
            )+
        }
    };
}

test_each_disk_bug! {
    no_sync_wal_tmp_in_append: DiskBug::NoSync("wal", ".tmp"), scripts::append();
    no_sync_wal_wal_in_append: DiskBug::NoSync("wal", ".wal"), scripts::append();
    no_truncate_in_append: DiskBug::NoTruncate, scripts::append();
    no_dir_sync_var_in_append: DiskBug::NoDirSync("var"), scripts::append();
    no_dir_sync_data_in_append: DiskBug::NoDirSync("data"), scripts::append();
    no_dir_sync_member_in_append: DiskBug::NoDirSync("member"), scripts::append();
    no_dir_sync_wal_in_rotate: DiskBug::NoDirSync("wal"), scripts::rotate();
    no_dir_sync_snap_in_checkpoint: DiskBug::NoDirSync("snap"), scripts::checkpoint();
    no_sync_snap_db_in_checkpoint: DiskBug::NoSync("snap", ".db"), scripts::checkpoint();
    no_sync_snap_snap_in_checkpoint: DiskBug::NoSync("snap", ".snap"), scripts::checkpoint();
    late_rename_in_checkpoint: DiskBug::LateRename, scripts::checkpoint();
    early_segment_removal_in_checkpoint: DiskBug::EarlySegmentRemoval, scripts::checkpoint();
    no_dir_sync_snap_in_install: DiskBug::NoDirSync("snap"), scripts::install();
    no_sync_snap_db_in_install: DiskBug::NoSync("snap", ".db"), scripts::install();
    no_sync_snap_snap_in_install: DiskBug::NoSync("snap", ".snap"), scripts::install();
}
