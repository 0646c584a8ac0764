//! Makes a directory like that of `etcdutl snapshot restore`, from the right backup or from a wrong one.
use std::path::Path;

use detcd_core::{
    format::wal::{self, HardState, Metadata, WalSnapshot, Writer},
    replica::Snapshot,
    state_machine::{
        StateMachine,
        command::{Command, LoggedCommand, Put},
        membership::{self, ConfChange, cluster_id},
    },
    types::{Index, LeaseId, RequestId, Term},
};
use detcd_node::storage::snapshots::SnapshotEncoder;
use serde::Deserialize;

use super::{
    damage::{self, DB, LOG},
    member::Member,
};

/// The number of keys in the right backup.
const KEYS: u64 = 3;
/// The term of a restored directory.
const TERM: Term = Term(1);
/// The term in which the backup was made.
const OLD_TERM: Term = Term(7);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Backup {
    Right,
    /// An older backup, which lacks the last key.
    Older,
    /// A copy of the `db` of a running member.
    OfRunningMember,
}

/// Writes the data directory of `all[at]` as if it had been restored from `backup`. Every kind of backup gives the same
/// log index, so Raft cannot tell that members were restored from different backups.
pub async fn write(all: &[Member], at: usize, backup: Backup) {
    let initial = |Member { config, .. }: &Member| {
        membership::Member::initial(&config.name, config.advertise_peer_urls.clone(), "drill")
    };
    let members: Vec<_> = all.iter().map(initial).collect();
    let disk = all[at].machine.disk();
    let keys = if backup == Backup::Older { KEYS - 1 } else { KEYS };
    let mut state_machine = StateMachine::default();
    for index in 1..=KEYS {
        let put = Put {
            key: format!("key {index}").into(),
            value: "value".into(),
            lease: LeaseId(0),
            previous: false,
            ignore_value: false,
            ignore_lease: false,
        };
        let command = Ok(if index <= keys { Command::Put(put) } else { Command::Nothing });
        state_machine.apply(Index(index), OLD_TERM, LoggedCommand { header: RequestId(index).into(), command }, false);
    }
    for (index, member) in (KEYS + 1..).zip(&members) {
        state_machine
            .apply_conf_change(
                Index(index),
                OLD_TERM,
                ConfChange::Add(member.clone()),
                detcd_core::limits::LEARNERS_MAX,
            )
            .expect("it is new");
    }
    let (index, conf_state) = (state_machine.applied(), state_machine.membership.conf_state());
    let (mut writer, mut log) = (Writer::new(0), Vec::new());
    writer.begin(&mut log, Metadata { member: members[at].id, cluster: cluster_id(&members) }, None);
    writer.snapshot(&mut log, &WalSnapshot { index, term: TERM, conf_state: Some(conf_state) });
    writer.state(&mut log, HardState { term: TERM, vote: None, commit: index });
    damage::write(disk, &Path::new(LOG).join(wal::segment_name(0, Index(0))), log).await;

    let snapshot = Snapshot(Box::new(state_machine));
    let mut encoder = match backup {
        Backup::OfRunningMember => SnapshotEncoder::of(snapshot).await,
        Backup::Right | Backup::Older => SnapshotEncoder::of_stopping_member(snapshot).await,
    };
    let mut db = Vec::new();
    while let Some(chunk) = encoder.next().await {
        db.extend(chunk);
    }
    let row = |term: Term| [&b"term"[..], &term.0.to_be_bytes()].concat();
    let (old, new) = (row(OLD_TERM), row(TERM));
    let at = db.windows(old.len()).position(|bytes| bytes == old).expect("a backend has a row with its term");
    db[at..at + new.len()].copy_from_slice(&new);
    damage::write(disk, Path::new(DB), db).await;
}
