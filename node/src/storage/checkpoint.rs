//! Decides when a checkpoint is due, and writes it in a task of its own. The driver then installs it between two WAL
//! writes.
use std::{io, path::PathBuf, sync::Arc, time::Duration};

use detcd_core::{
    event::NodeEvent,
    limits::{CHEAP_CHECKPOINT_BYTES, CHECKPOINT_BYTES, CHECKPOINT_SNAPSHOT_DIVISOR},
    replica::Snapshot,
    state_machine::StateMachine,
    types::{Index, Millis},
};

use crate::{
    config::Config,
    error::Failure,
    runtime::{host::Host, tasks},
    storage::snapshots::{Snapshots, Written},
};

/// A checkpoint is urgent once the puts since its beginning exceed those that make the next one due, divided by this.
const URGENT_DIVISOR: u64 = 16;

pub struct Checkpoints {
    host: Host,
    snapshots: Snapshots,
    /// See [`Config::checkpoint_bytes`] and [`Config::checkpoint_entries`].
    bytes: u64,
    entries: Option<u64>,
    /// The cluster version in the latest checkpoint that this process has begun. `None` if there was none, or if it
    /// failed.
    cluster_version: Option<Arc<str>>,
    /// The index of an entry whose effect depends on this member's flags. A checkpoint must soon include it, so that a
    /// restart does not apply it again.
    last_foreign: Option<Index>,
    /// The bytes that this process had put into the store when the latest checkpoint began.
    put_before: u64,
    stage: Stage,
    /// After a failure no checkpoint begins before this time.
    retry_at: Millis,
    retry_ms: u64,
}

/// How much has been written, in bytes.
#[derive(Debug, Clone, Copy, Default)]
pub struct Writes {
    /// The size of the log since the snapshot in use was installed.
    pub log: u64,
    /// The size of the keys and values that this process has put into the store since it started.
    pub put: u64,
    /// How much may be put between two checkpoints, if the member is short of memory.
    pub room: Option<u64>,
}

enum Stage {
    Idle,
    Writing,
    Written(Written),
    Installing,
}

impl Checkpoints {
    pub fn new(config: &Config, host: Host, snapshots: Snapshots, last_foreign: Option<Index>) -> Checkpoints {
        Checkpoints {
            host,
            snapshots,
            bytes: config.checkpoint_bytes,
            entries: config.checkpoint_entries,
            cluster_version: None,
            last_foreign,
            put_before: 0,
            stage: Stage::Idle,
            retry_at: Millis(0),
            retry_ms: config.limits.checkpoint_retry_ms,
        }
    }

    pub fn is_due(&self, writes: Writes, state_machine: &StateMachine, now: Millis) -> bool {
        let (applied, in_use) = (state_machine.applied(), self.snapshots.index_in_use());
        if !matches!(self.stage, Stage::Idle) || now < self.retry_at || applied < in_use {
            return false;
        }
        if applied == in_use || self.snapshots.is_damaged() {
            return self.snapshots.is_damaged();
        }
        // `db` still looks like the complete backup that it was when the member last stopped, but it will soon lack
        // newer writes. Replace it with a checkpoint, so that a copy of it is not mistaken for a backup.
        if self.snapshots.claims_to_be_complete() {
            return true;
        }
        if self.last_foreign.is_some_and(|index| in_use < index && index <= applied) {
            return true;
        }
        // During a downgrade, write a checkpoint when the cluster version changes. An older etcd refuses a log that
        // raises the cluster version above that etcd's version, even if a later entry lowers it again.
        let is_downgrading = state_machine.downgrade.unwrap_or_default().target.is_some();
        if is_downgrading && state_machine.cluster_version != self.cluster_version {
            return true;
        }
        // Each checkpoint writes the whole store, so no count of entries may make it due before the log has grown by a
        // share of the store. Otherwise the cost of a write would grow with the store.
        let store = state_machine.store.bytes();
        let has_share = writes.log > store / CHECKPOINT_SNAPSHOT_DIVISOR;
        let has_entries = self.entries.is_some_and(|count| applied.0 - in_use.0 > count);
        has_share && writes.log > self.bytes
            || has_entries && (has_share || store <= CHEAP_CHECKPOINT_BYTES)
            || self.in_memory(writes) > Checkpoints::in_memory_max(writes, store)
    }

    /// Returns an upper bound for the values that only memory and the log have. `writes.log` alone lacks those that
    /// were put while the last checkpoint was being written, and `writes.put` those from before the start.
    fn in_memory(&self, writes: Writes) -> u64 {
        writes.log.max(writes.put - self.put_before)
    }

    fn in_memory_max(writes: Writes, store_bytes: u64) -> u64 {
        CHECKPOINT_BYTES.max(store_bytes / CHECKPOINT_SNAPSHOT_DIVISOR).min(writes.room.unwrap_or(u64::MAX))
    }

    /// Lets the checkpoint in progress go on without pauses if much has been put since it began.
    pub fn keep_pace(&self, writes: Writes, store_bytes: u64) {
        let calm = Checkpoints::in_memory_max(writes, store_bytes) / URGENT_DIVISOR;
        self.snapshots.set_urgent(writes.put - self.put_before > calm);
    }

    /// Starts to write a checkpoint of the state machine, and returns its index. Calls `done` with
    /// the result.
    pub fn begin(
        &mut self,
        writes: Writes,
        state_machine: &StateMachine,
        done: impl FnOnce(Index, io::Result<Written>) + Send + 'static,
    ) -> Index {
        self.stage = Stage::Writing;
        self.put_before = writes.put;
        self.snapshots.set_urgent(false);
        self.cluster_version.clone_from(&state_machine.cluster_version);
        let (index, snapshot) = (state_machine.applied(), Snapshot(Box::new(state_machine.clone())));
        let (snapshots, clock) = (self.snapshots.clone(), self.host.clock.clone());
        tasks::spawn(async move {
            done(index, snapshots.write_checkpoint(snapshot, Some(&*clock)).await);
        });
        index
    }

    /// Handles the result of writing a checkpoint. An error, such as a full disk, does not stop the member, because the
    /// WAL still has everything.
    pub fn written(&mut self, index: Index, result: io::Result<Written>, now: Millis) -> Option<NodeEvent> {
        match result {
            Ok(written) => {
                self.stage = Stage::Written(written);
                None
            }
            Err(error) => {
                self.failed(now);
                tracing::warn!(target: "snapshots", %index, %error, "cannot write a checkpoint; retrying later");
                Some(NodeEvent::CheckpointFailed { index, reason: error.to_string() })
            }
        }
    }

    fn failed(&mut self, now: Millis) {
        self.stage = Stage::Idle;
        self.cluster_version = None;
        self.retry_at = Millis(now.0 + self.retry_ms);
    }

    pub fn has_written(&self) -> bool {
        matches!(self.stage, Stage::Written(_))
    }

    pub fn take_written(&mut self) -> Option<Written> {
        match std::mem::replace(&mut self.stage, Stage::Installing) {
            Stage::Written(written) => Some(written),
            other => {
                self.stage = other;
                None
            }
        }
    }

    /// Ends the checkpoint in progress if `event` reports that it was installed or has failed.
    pub fn observe(&mut self, event: &NodeEvent, now: Millis) {
        match event {
            NodeEvent::CheckpointDone { .. } => self.stage = Stage::Idle,
            // The checkpoint was not installed, because a newer snapshot is in use or the disk failed.
            NodeEvent::CheckpointFailed { .. } => {
                self.failed(now);
            }
            _ => {}
        }
    }

    pub fn drop_received(&self, index: Index) {
        let snapshots = self.snapshots.clone();
        tasks::spawn(async move {
            if let Err(error) = snapshots.drop_received(index).await {
                tracing::warn!(target: "snapshots", %index, %error, "cannot remove an unused received snapshot");
            }
        });
    }

    /// Starts a task that verifies the current snapshot file at every `interval`, so that damage is found while the
    /// other members can still make up for it.
    pub fn verify_regularly(&self, interval: Duration) {
        let (snapshots, clock) = (self.snapshots.clone(), self.host.clock.clone());
        tasks::spawn(async move {
            loop {
                clock.sleep(interval).await;
                let reason = match snapshots.verify().await {
                    Ok(()) => continue,
                    Err(Failure::DamagedFile { reason, .. }) => reason,
                    Err(other) => other.to_string(),
                };
                let path = snapshots.dir().join("db");
                tracing::error!(
                    target: "corruption", path = %path.display(), reason,
                    "a file of this member is damaged; writing it anew; check the disk"
                );
            }
        });
    }

    /// Removes WAL segments in a separate task, because a disk may take long to free a lot of space.
    pub fn remove_segments(&self, obsolete: Vec<(u64, PathBuf)>) {
        if obsolete.is_empty() {
            return;
        }
        let (disk, probe) = (self.host.disk.clone(), Arc::clone(&self.host.probe));
        tasks::spawn(async move {
            for (sequence, path) in obsolete {
                match disk.remove(&path).await {
                    Ok(()) => probe.note(NodeEvent::SegmentRemoved { sequence }),
                    Err(error) => {
                        tracing::warn!(target: "snapshots", path = %path.display(), %error, "cannot remove a segment");
                    }
                }
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use detcd_core::state_machine::Downgrade;

    use super::*;
    use crate::shared::testing;

    const MIB: u64 = 1 << 20;

    #[tokio::test]
    async fn a_checkpoint_is_due_after_the_snapshot_in_use() {
        let host = testing::host();
        let (mut snapshots, _) = Snapshots::open(host.disk.clone(), Path::new("/snap"), 5).await.unwrap();
        let config = Config { checkpoint_entries: Some(1), ..Config::new("n1", Path::new("/data")) };
        let mut checkpoints = Checkpoints::new(&config, host.clone(), snapshots.clone(), None);
        let (at_5, at_7) = (testing::snapshot(5), testing::snapshot(7));
        assert!(checkpoints.is_due(Writes::default(), &at_5.0, Millis(0)));

        let failed = NodeEvent::CheckpointFailed { index: Index(5), reason: "the disk failed".to_owned() };
        checkpoints.observe(&failed, Millis(0));
        let later = Millis(config.limits.checkpoint_retry_ms);
        assert!(!checkpoints.is_due(Writes::default(), &at_5.0, Millis(0)));
        assert!(checkpoints.is_due(Writes::default(), &at_5.0, later), "it is retried, also if no entry follows");

        let written = snapshots.write_checkpoint(testing::snapshot(5), Some(&*host.clock)).await.unwrap();
        assert!(snapshots.install_checkpoint(&written).await.unwrap());
        assert!(!checkpoints.is_due(Writes::default(), &at_5.0, later));
        assert!(checkpoints.is_due(Writes::default(), &at_7.0, later));
    }

    #[tokio::test]
    async fn a_count_of_entries_never_makes_a_write_cost_more_than_a_share_of_the_store() {
        let host = testing::host();
        let (snapshots, _) = Snapshots::open(host.disk.clone(), Path::new("/snap"), 5).await.unwrap();
        let state = testing::snapshot_with(std::iter::repeat_n(vec![7; MIB as usize].into(), 8)).0;
        let is_due = |checkpoint_entries, writes| {
            let config = Config { checkpoint_entries, ..Config::new("n1", Path::new("/data")) };
            Checkpoints::new(&config, host.clone(), snapshots.clone(), None).is_due(writes, &state, Millis(0))
        };
        let log = |log| Writes { log, ..Writes::default() };
        assert!(!is_due(Some(1), log(2 * MIB)));
        assert!(is_due(Some(1), log(3 * MIB)));
        for entries in [None, Some(u64::MAX)] {
            assert!(!is_due(entries, log(256 * MIB)));
            assert!(is_due(entries, log(257 * MIB)));
            assert!(is_due(entries, Writes { put: 257 * MIB, ..log(MIB) }), "much was put during the last one");
            assert!(is_due(entries, Writes { room: Some(MIB), ..log(2 * MIB) }), "memory is short");
        }
    }

    #[tokio::test]
    async fn a_checkpoint_stops_pausing_once_much_has_been_put_since_it_began() {
        let snapshots = testing::snapshots();
        let config = Config::new("n1", Path::new("/data"));
        let mut checkpoints = Checkpoints::new(&config, testing::host(), snapshots.clone(), None);
        let put = |mebibytes| Writes { put: mebibytes * MIB, ..Writes::default() };
        checkpoints.begin(put(1_000), &testing::snapshot(5).0, |_, _| {});
        let is_urgent = |writes, store_bytes| {
            checkpoints.keep_pace(writes, store_bytes);
            snapshots.is_urgent()
        };
        assert!(!is_urgent(put(1_016), 0));
        assert!(is_urgent(put(1_017), 0));
        assert!(!is_urgent(put(1_017), 2_048 * MIB), "a larger store has more room for new values");
        assert!(is_urgent(Writes { room: Some(MIB), ..put(1_001) }, 0), "memory is short");
    }

    #[tokio::test]
    async fn a_checkpoint_is_due_once_a_downgrade_has_lowered_the_cluster_version() {
        let host = testing::host();
        let (mut snapshots, _) = Snapshots::open(host.disk.clone(), Path::new("/snap"), 5).await.unwrap();
        let mut checkpoints =
            Checkpoints::new(&Config::new("n1", Path::new("/data")), host.clone(), snapshots.clone(), None);
        let written = snapshots.write_checkpoint(testing::snapshot(5), Some(&*host.clock)).await.unwrap();
        assert!(snapshots.install_checkpoint(&written).await.unwrap());
        let mut at_7 = testing::snapshot(7).0;
        at_7.cluster_version = Some("3.5.0".into());
        assert!(!checkpoints.is_due(Writes::default(), &at_7, Millis(0)));
        at_7.downgrade = Some(Downgrade { target: "3.5".parse().ok() });
        assert!(checkpoints.is_due(Writes::default(), &at_7, Millis(0)));
        checkpoints.begin(Writes::default(), &at_7, |_, _| {});
        checkpoints.observe(&NodeEvent::CheckpointDone { index: Index(7) }, Millis(0));
        assert!(!checkpoints.is_due(Writes::default(), &testing::snapshot(8).0, Millis(0)));
    }
}
