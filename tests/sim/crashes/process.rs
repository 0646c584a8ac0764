//! A member's process without its replica: performs a script's actions with the node's own [`Storage`], as the driver
//! does.
use std::{path::Path, sync::Arc, time::Duration};

use bytes::Bytes;
use detcd_core::{
    consensus::Message,
    event::NodeEvent,
    image,
    proto::raftpb::{self, MessageType},
    replica::{Recovered, Snapshot},
};
use detcd_node::{
    config::Config,
    runtime::host::Disk,
    storage,
    storage::{
        Storage, WriteResult,
        snapshots::{Checksum, Pieces, Written, receive},
    },
};
use detcd_world::{clock::SimClock, executor::SimTime};
use prost::Message as _;

use super::{
    history::{History, hash_entry, hash_snapshot},
    script::{Action, MemberState, Script},
};

pub struct Process {
    disk: Arc<dyn Disk>,
    history: Arc<History>,
    storage: Storage,
    written: Option<Written>,
}

fn config(script: &Script) -> Config {
    Config {
        segment_bytes: script.segment_bytes,
        segments_kept: 1,
        snapshots_kept: 1,
        ..Config::new("n1", Path::new("/var/data"))
    }
}

impl Process {
    /// Starts, and bootstraps the log if there is none. Returns the state that it found or created.
    pub async fn start(script: &Script, disk: Arc<dyn Disk>) -> Result<(Process, MemberState), String> {
        let (config, history) = (config(script), script.history.clone());
        let (storage, recovered) = if storage::exists(&config, &*disk).await.map_err(|error| error.to_string())? {
            let (storage, metadata, recovered) = Storage::open(&config, disk.clone(), &mut Default::default())
                .await
                .map_err(|error| error.to_string())?;
            assert_eq!(metadata, history.metadata());
            (storage, recovered)
        } else {
            let bootstrap = history.bootstrap();
            let storage = Storage::create(&config, disk.clone(), history.metadata(), &bootstrap)
                .await
                .map_err(|error| error.to_string())?;
            (storage, bootstrap)
        };
        let member = member(&recovered, &history)?;
        Ok((Process { disk, history, storage, written: None }, member))
    }

    pub async fn act(&mut self, action: &Action) -> Result<(), String> {
        match action {
            Action::Append(batches) => {
                let wrote = self.storage.append(batches).await.map_err(|error| error.to_string())?;
                self.remove_obsolete(wrote).await
            }
            Action::Flush => self.storage.flush().await.map_err(|error| error.to_string()),
            Action::WriteCheckpoint(index) => {
                // A checkpoint moves the long values of all clones to its file, and the history outlives this process.
                let snapshot = copy_of(self.history.snapshot(*index));
                let clock = SimClock::new(SimTime::current(), Duration::ZERO, 0);
                self.written = Some(
                    self.storage
                        .snapshots()
                        .write_checkpoint(snapshot, Some(&clock))
                        .await
                        .map_err(|error| error.to_string())?,
                );
                Ok(())
            }
            Action::AdoptCheckpoint(_) => {
                let written = self.written.take().expect("the script has written a checkpoint");
                let wrote = self.storage.install_checkpoint(&written).await.map_err(|error| error.to_string())?;
                // After a disk error, a real member would go on without the checkpoint. Here such an error means that
                // the simulated crash has happened, so it is returned.
                let is_obsolete = self.storage.snapshots().index_in_use() > written.record.index;
                let failed = wrote.events.iter().find_map(|event| match event {
                    NodeEvent::CheckpointFailed { reason, .. } if !is_obsolete => Some(reason.clone()),
                    _ => None,
                });
                failed.map_or(Ok(()), Err)?;
                self.remove_obsolete(wrote).await
            }
            Action::Stop(index) => {
                let newest = self.history.snapshot(*index).clone();
                let wrote = self.storage.write_last_checkpoint(newest).await.map_err(|error| error.to_string())?;
                // A real member stops whether or not the last checkpoint succeeds. Here a failure means that the
                // simulated crash has happened, so it is returned as an error.
                let is_done = wrote.events.iter().any(|event| matches!(event, NodeEvent::CheckpointDone { .. }));
                if is_done { self.remove_obsolete(wrote).await } else { Err("no checkpoint was installed".into()) }
            }
            Action::ReceiveSnapshot(index) => {
                let (message, mut stream) = (message(&self.history, *index), stream(&self.history, *index));
                let received = receive(self.storage.snapshots(), &message, &mut stream, true).await;
                let snapshot = received.map_err(|error| error.to_string())?;
                if snapshot == *self.history.snapshot(*index) {
                    Ok(())
                } else {
                    Err("the received snapshot is another one".into())
                }
            }
            Action::DropSnapshot(index) => {
                let index = self.history.snapshot_record(*index).index;
                self.storage.snapshots().drop_received(index).await.map_err(|error| error.to_string())
            }
        }
    }

    /// Removes obsolete files, as the driver does.
    async fn remove_obsolete(&self, wrote: WriteResult) -> Result<(), String> {
        for (_, path) in wrote.obsolete {
            self.disk.remove(&path).await.map_err(|error| error.to_string())?;
        }
        Ok(())
    }
}

/// Returns a snapshot that shares nothing with the original.
fn copy_of(snapshot: &Snapshot) -> Snapshot {
    image::Reader::new(&image::to_bytes(snapshot)).load().expect("it was just saved")
}

/// Converts the data recovered at a start into a `MemberState`. Fails if the recovered snapshot differs from the
/// snapshot that `history` has at the same index.
fn member(recovered: &Recovered, history: &History) -> Result<MemberState, String> {
    let Recovered { hard_state, before, entries, snapshot } = recovered;
    let state_machine = &*snapshot.0;
    let applied = state_machine.applied().0;
    if applied > history.last() || *snapshot != *history.snapshot(applied) {
        return Err(format!("the snapshot of entry {applied} is not that of the committed log"));
    }
    if hash_snapshot(state_machine) != history.snapshot_hash(applied) {
        return Err(format!("the content of the snapshot of entry {applied} is not that of the committed log"));
    }
    let log = entries.iter().map(|entry| (entry.index, entry.term, hash_entry(entry))).collect();
    Ok(MemberState { hard_state: *hard_state, start: (before.0.0, before.1.0), log, snapshot: applied })
}

/// Returns the leader's message that precedes a snapshot.
fn message(history: &History, index: u64) -> Message {
    let record = history.snapshot_record(index);
    let voters = record.configuration.voters.iter().map(|id| id.0).collect();
    let conf_state = raftpb::ConfState { voters, auto_leave: Some(false), ..Default::default() };
    let metadata = raftpb::SnapshotMetadata {
        conf_state: Some(conf_state),
        index: Some(record.index.0),
        term: Some(record.term.0),
    };
    let message = raftpb::Message {
        r#type: Some(MessageType::MsgSnap as i32),
        to: Some(history.metadata().member.0),
        from: Some(history.leader().0),
        term: Some(history.term(history.last())),
        snapshot: Some(raftpb::Snapshot { data: None, metadata: Some(metadata) }),
        ..Default::default()
    };
    Message::decode(&message.encode_to_vec()).expect("the message is valid")
}

/// A snapshot as a peer sends it: its file and the file's checksum, in pieces.
struct Stream(std::vec::IntoIter<Bytes>);

fn stream(history: &History, index: u64) -> Stream {
    let mut bytes = history.snapshot_file(index);
    let mut checksum = Checksum::default();
    checksum.update(&bytes);
    bytes.extend_from_slice(&checksum.bytes());
    let pieces: Vec<_> = bytes.chunks(10_000).map(Bytes::copy_from_slice).collect();
    Stream(pieces.into_iter())
}

impl Pieces for Stream {
    async fn next(&mut self) -> Option<Result<Bytes, String>> {
        self.0.next().map(Ok)
    }
}
