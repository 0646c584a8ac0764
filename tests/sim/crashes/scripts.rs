//! The scripts to crash. Entries 1 to 3 of each history add the initial members.
use std::sync::Arc;

use detcd_core::{
    format::wal::{SECTOR_BYTES as SECTOR, WalSnapshot, Writer},
    proto::raftpb,
    replica::Persist,
};

use super::{
    history::{History, batch, hard_state, uncommitted, unsynced},
    script::{Action, Script},
};

use Action::*;

fn script(name: &str, history: &Arc<History>, segment_bytes: u64, actions: Vec<Action>) -> Script {
    Script { name: name.to_owned(), history: history.clone(), segment_bytes, actions }
}

/// Returns the batch that a member writes to install the snapshot at `index`. `term` is the leader's current term.
fn install_snapshot(history: &History, index: u64, term: u64) -> Persist {
    Persist { snapshot: Some(history.snapshot_record(index)), ..batch(Vec::new(), Some(hard_state(term, index))) }
}

pub fn append() -> Vec<Script> {
    // The value sizes are chosen so that some batches span up to six sectors, and others change only part of a sector.
    let history = Arc::new(History::new(&[(2, 40), (2, 700), (2, 30), (2, 900), (3, 400), (3, 500), (3, 450)]));
    let of = |indices: std::ops::RangeInclusive<u64>| history.entries(indices);
    let large = 1 << 14;
    vec![
        script(
            "batches of several sectors",
            &history,
            large,
            vec![
                Append(vec![batch(of(4..=4), Some(hard_state(2, 3)))]),
                Append(vec![batch(of(5..=7), None), unsynced(hard_state(2, 4))]),
                Append(vec![unsynced(hard_state(2, 5))]),
                Append(vec![unsynced(hard_state(2, 7))]),
                Append(vec![batch(of(8..=8), Some(hard_state(3, 7))), batch(of(9..=10), Some(hard_state(3, 8)))]),
                Append(vec![batch(Vec::new(), Some(hard_state(4, 8)))]),
                Append(vec![unsynced(hard_state(4, 10))]),
                Flush,
            ],
        ),
        script(
            "a conflicting tail that is replaced",
            &history,
            large,
            vec![
                Append(vec![batch(of(4..=5), Some(hard_state(2, 4)))]),
                Append(vec![batch(vec![uncommitted(6, 2, 600), uncommitted(7, 2, 20), uncommitted(8, 2, 900)], None)]),
                Append(vec![batch(of(6..=6), Some(hard_state(3, 5)))]),
                Append(vec![batch(vec![uncommitted(7, 3, 300), uncommitted(8, 3, 300)], None), batch(of(7..=8), None)]),
                Append(vec![batch(of(9..=10), Some(hard_state(4, 9)))]),
            ],
        ),
    ]
}

pub fn rotate() -> Vec<Script> {
    let history = Arc::new(History::new(&[(2, 500), (2, 700), (2, 30), (2, 900), (3, 2600), (3, 500), (3, 50)]));
    let of = |indices: std::ops::RangeInclusive<u64>| history.entries(indices);
    vec![
        script(
            "batches across the segment's end",
            &history,
            2_048,
            vec![
                Append(vec![batch(of(4..=4), Some(hard_state(2, 3)))]),
                Append(vec![batch(of(5..=7), Some(hard_state(2, 4)))]),
                Append(vec![unsynced(hard_state(2, 7))]),
                Append(vec![batch(of(8..=8), None)]),
                Append(vec![batch(of(9..=10), Some(hard_state(3, 8)))]),
            ],
        ),
        script(
            "a conflicting tail across the segment's end",
            &history,
            1_536,
            vec![
                Append(vec![batch(of(4..=4), Some(hard_state(2, 4)))]),
                Append(vec![batch(vec![uncommitted(5, 2, 600), uncommitted(6, 2, 500)], None)]),
                Append(vec![batch(of(5..=5), Some(hard_state(3, 4)))]),
                Append(vec![batch(vec![uncommitted(6, 3, 900)], None), unsynced(hard_state(3, 5))]),
                Append(vec![batch(of(6..=10), Some(hard_state(4, 9)))]),
            ],
        ),
    ]
}

pub fn checkpoint() -> Vec<Script> {
    let history = Arc::new(History::new(&[(2, 500), (2, 700), (2, 30), (2, 900), (3, 600), (3, 500), (3, 50)]));
    let of = |indices: std::ops::RangeInclusive<u64>| history.entries(indices);
    vec![
        script(
            "a checkpoint, and another",
            &history,
            2_048,
            vec![
                Append(vec![batch(of(4..=5), Some(hard_state(2, 5)))]),
                WriteCheckpoint(5),
                Append(vec![batch(of(6..=7), None), unsynced(hard_state(2, 6))]),
                AdoptCheckpoint(5),
                Append(vec![batch(of(8..=8), Some(hard_state(3, 8)))]),
                WriteCheckpoint(8),
                AdoptCheckpoint(8),
                Append(vec![batch(of(9..=9), None)]),
            ],
        ),
        script(
            "a checkpoint ahead of the durable commit index",
            &history,
            4_096,
            vec![
                Append(vec![batch(of(4..=7), Some(hard_state(2, 4)))]),
                Append(vec![unsynced(hard_state(2, 7))]),
                WriteCheckpoint(7),
                AdoptCheckpoint(7),
            ],
        ),
        script(
            "a stop after two checkpoints of the same index",
            &history,
            4_096,
            vec![
                Append(vec![batch(of(4..=5), Some(hard_state(2, 5)))]),
                WriteCheckpoint(5),
                AdoptCheckpoint(5),
                WriteCheckpoint(5),
                Stop(5),
            ],
        ),
    ]
}

fn installing(history: &Arc<History>) -> Vec<Script> {
    let of = |indices: std::ops::RangeInclusive<u64>| history.entries(indices);
    vec![
        script(
            "a snapshot for a lagging member",
            history,
            3_072,
            vec![
                Append(vec![batch(of(4..=5), Some(hard_state(2, 4)))]),
                ReceiveSnapshot(8),
                Append(vec![install_snapshot(history, 8, 3)]),
                Append(vec![batch(of(9..=9), Some(hard_state(3, 9)))]),
            ],
        ),
        script(
            "a snapshot that replaces a conflicting tail",
            history,
            4_096,
            vec![
                Append(vec![batch(of(4..=4), Some(hard_state(2, 4)))]),
                Append(vec![batch((5..=9).map(|index| uncommitted(index, 2, 200)).collect(), None)]),
                ReceiveSnapshot(8),
                Append(vec![install_snapshot(history, 8, 3), batch(of(9..=10), None)]),
            ],
        ),
        script(
            "a snapshot of entries that the log has",
            history,
            4_096,
            vec![
                Append(vec![batch(of(4..=8), Some(hard_state(3, 4)))]),
                ReceiveSnapshot(7),
                Append(vec![install_snapshot(history, 7, 3)]),
                Append(vec![unsynced(hard_state(3, 8))]),
            ],
        ),
        script(
            "two snapshots, an obsolete checkpoint, and a current one",
            history,
            4_096,
            vec![
                Append(vec![batch(of(4..=5), Some(hard_state(2, 5)))]),
                WriteCheckpoint(5),
                ReceiveSnapshot(7),
                Append(vec![install_snapshot(history, 7, 3)]),
                AdoptCheckpoint(5),
                ReceiveSnapshot(8),
                DropSnapshot(8),
                ReceiveSnapshot(9),
                Append(vec![
                    unsynced(hard_state(4, 7)),
                    install_snapshot(history, 9, 4),
                    batch(of(10..=10), Some(hard_state(4, 10))),
                ]),
                WriteCheckpoint(10),
                AdoptCheckpoint(10),
            ],
        ),
    ]
}

pub fn install() -> Vec<Script> {
    let with_size =
        |size| Arc::new(History::new(&[(2, size), (2, 700), (2, 30), (2, 400), (3, 600), (3, 500), (3, 50)]));
    let mut scripts = installing(&with_size(300));
    // A snapshot record is valid only with the commit index that follows it. So also try WALs in which a sector
    // boundary falls between the two records, or inside the second one.
    for script in 0..3 {
        let with_size = |size| installing(&with_size(size)).swap_remove(script);
        for into_record in [0, 8, 16, 24] {
            let ends_there = |script: &Script| (snapshot_record_end(script) + into_record).is_multiple_of(SECTOR);
            let script = (300..).step_by(8).map(with_size).find(ends_there).expect("some value size fits");
            scripts
                .push(Script { name: format!("{}, {into_record} bytes before a sector's end", script.name), ..script });
        }
    }
    scripts
}

/// Returns the offset at which the first snapshot record ends, in a log of one segment.
fn snapshot_record_end(script: &Script) -> usize {
    let (mut writer, mut bytes, bootstrap) = (Writer::new(0), Vec::new(), script.history.bootstrap());
    writer.begin(&mut bytes, script.history.metadata(), None);
    bootstrap.entries.iter().for_each(|entry| writer.entry(&mut bytes, entry));
    writer.state(&mut bytes, bootstrap.hard_state);
    let appended = script.actions.iter().filter_map(|action| match action {
        Append(batches) => Some(batches),
        _ => None,
    });
    for batch in appended.flatten() {
        if let Some(record) = &batch.snapshot {
            let voters = record.configuration.voters.iter().map(|id| id.0).collect();
            let conf_state = raftpb::ConfState { voters, auto_leave: Some(false), ..Default::default() };
            let (index, term) = (record.index, record.term);
            writer.snapshot(&mut bytes, &WalSnapshot { index, term, conf_state: Some(conf_state) });
            return bytes.len();
        }
        batch.entries.iter().for_each(|entry| writer.entry(&mut bytes, entry));
        batch.hard_state.into_iter().for_each(|state| writer.state(&mut bytes, state));
    }
    unreachable!("the script installs a snapshot")
}
