//! The files that a member keeps on disk: the write-ahead log (WAL), and snapshots that replace its beginning.
//!
//! | file | what it does |
//! |---|---|
//! | `wal/mod.rs` | appends batches to the log and starts new segments |
//! | `wal/segment.rs` | creates the file of a segment, and rewrites the last one after a restart |
//! | `wal/read.rs` | reads the segments in parts |
//! | `wal/replay.rs` | turns the records of the segments back into a log |
//! | `catch_up.rs` | applies the older part of a long log, before the member starts |
//! | `snapshots/mod.rs` | the directory of snapshots: writes checkpoints, and says which snapshot is in use |
//! | `snapshots/encoder.rs` | a snapshot as the bytes of a file |
//! | `snapshots/load.rs` | a file as a state machine |
//! | `snapshots/receive.rs` | stores a snapshot that a leader sends |
//! | `checkpoint.rs` | decides when a checkpoint is due, and writes it in the background |
//! | `repair.rs` | replaces the snapshot by a peer's, before the member starts |
//! | `survey.rs` | looks at the directory of a running etcd |
//! | `disk.rs` | what the log and the snapshots share: directories, errors |
//!
//! This module decides the order in which things become durable.
//!
//! For a checkpoint:
//! 1. The files of the snapshot, under temporary names.
//! 2. Their final names. From here on a restart loads this snapshot.
//! 3. The snapshot record in the log. From here on a restart reads the log only from there.
//! 4. The removal of the segments before the record.
//!
//! A crash after step 2 leaves a snapshot that is newer than the beginning of the log. That is harmless, because
//! entries which the snapshot includes are not applied again.
//!
//! For a snapshot that a leader sends:
//! 1. Its files, beside those of the snapshot in use.
//! 2. The batch with the snapshot record in the log.
//! 3. The final name of the snapshot.
//! 4. The removal of the segments before the record.
//!
//! Here the record comes first, because the log before it may belong to another history, and then does not fit the new
//! snapshot. After a crash between steps 2 and 3, the restart completes step 3.
//!
//! This module may use `config`, `error`, `long_work`, `metrics` and `runtime`.
mod catch_up;
pub(crate) mod checkpoint;
pub mod directory_id;
mod disk;
pub(crate) mod repair;
pub mod snapshots;
pub(crate) mod survey;
mod wal;

use std::{io, path::PathBuf, sync::Arc};

use detcd_core::{
    event::NodeEvent,
    format::wal::Metadata,
    limits::RECOVERED_TAIL_BYTES,
    replica::{LogStart, MembersError, Persist, Recovered, Snapshot},
    types::{Index, Term},
};
use futures::future::join;

pub use self::{catch_up::CatchUp, wal::Replay};
use self::{
    snapshots::{Snapshots, Written},
    wal::{NewSegment, OpenedLog, Sizes, SyncTimer, Wal, segments},
};
use crate::{
    config::Config,
    error::Failure,
    metrics::Metrics,
    runtime::host::{Clock, Disk},
};

pub struct Storage {
    wal: Wal,
    snapshots: Snapshots,
}

/// The effects of a write.
#[derive(Default)]
pub struct WriteResult {
    pub events: Vec<NodeEvent>,
    /// The `(sequence number, path)` of each WAL segment that may now be removed.
    pub obsolete: Vec<(u64, PathBuf)>,
}

/// Returns whether the member has a WAL. Fails if the data directory has an id file but no WAL: the id file is created
/// after the WAL, so the WAL must have been lost. Also fails if the id file is damaged, so that the damage is found
/// before opening the WAL changes anything on disk.
pub async fn exists(config: &Config, disk: &dyn Disk) -> Result<bool, Failure> {
    if !segments(disk, &config.wal_dir()).await?.is_empty() {
        directory_id::check(disk, &config.data_dir).await?;
        return Ok(true);
    }
    match directory_id::find(disk, &config.data_dir).await? {
        Some(path) => Err(Failure::LostLog { path, wal: config.wal_dir() }),
        None => Ok(false),
    }
}

impl Storage {
    /// Creates the log of a new member. Fails if the directory has snapshots, because they belong to another log and
    /// the next restart would load them.
    pub async fn create(
        config: &Config,
        disk: Arc<dyn Disk>,
        metadata: Metadata,
        initial: &Recovered,
    ) -> Result<Storage, Failure> {
        let dir = config.snap_dir();
        let (snapshots, found) = Snapshots::open(disk.clone(), &dir, config.snapshots_kept).await?;
        if snapshots.has_snapshot().await? || !found.is_empty() {
            return Err(Failure::LostLog { path: dir, wal: config.wal_dir() });
        }
        snapshots.remove_temporary_files().await?;
        let wal = Wal::create(disk, &config.wal_dir(), sizes(config), metadata, initial).await?;
        Ok(Storage { wal, snapshots })
    }

    /// Recovers the newest snapshot that the log confirms, and the log after it. If the log is long, its older entries
    /// are applied to the snapshot, and only the remaining entries are returned.
    pub async fn open(
        config: &Config,
        disk: Arc<dyn Disk>,
        catch_up: &mut CatchUp,
    ) -> Result<(Storage, Metadata, Recovered), Failure> {
        let (mut snapshots, found) = Snapshots::open(disk.clone(), &config.snap_dir(), config.snapshots_kept).await?;
        let dir = config.wal_dir();
        // Only the log can tell which snapshot to use, but there is rarely more than one. So load the likely snapshot
        // while the log is read.
        let has_db = snapshots.has_snapshot().await?;
        let (opened, preloaded) = join(open_wal(config, disk, found, has_db), snapshots.preload()).await;
        let opened = opened?;
        let start = opened.start.index;
        let mut loaded = snapshots.load_in_use(start, preloaded).await?;
        let applied = loaded.state_machine.applied();
        let outline = opened.outline_until(applied);
        let OpenedLog { mut wal, metadata, mut recovered, start: log_start, again, .. } = opened;
        let last = recovered.last();
        if applied > last {
            let reason = format!("the snapshot includes entry {applied}, but the log ends at {last}");
            return Err(Failure::Log { path: dir, reason });
        }
        let restored = log_start.restore_members(&mut loaded.state_machine, &outline);
        let failed = |error| match error {
            MembersError::V2Key(_) => {
                Failure::Unsupported { path: snapshots.dir().to_owned(), reason: error.to_string() }
            }
            _ => Failure::Log { path: dir, reason: error.to_string() },
        };
        // Term 1 has no leader, so a log and a snapshot that are still in term 1 are unchanged since
        // `etcdutl snapshot restore` made them. That command leaves the table of members empty.
        let is_restored = recovered.hard_state.term == Term(1) && start > Index(0);
        if restored.map_err(failed)? && !is_restored {
            tracing::warn!(
                target: "snapshots", path = %snapshots.dir().join("db").display(),
                members = ?loaded.state_machine.membership.configuration(),
                "the file's table of members is outdated, as etcd 3.5 leaves it; the members are those of the log"
            );
        }
        if is_restored && loaded.is_of_running_member && !config.accept_old_copy {
            let revision = loaded.state_machine.store.revision();
            return Err(Failure::OldCopy { path: snapshots.dir().join("db"), revision });
        }
        // Everything is valid, and only now are files changed. Temporary files go first, to free space.
        snapshots.remove_temporary_files().await?;
        // Make the log durable before cleaning up the snapshots, because its snapshot record decides which snapshot is
        // used.
        wal.rewrite_tail().await?;
        snapshots.clean_up(start, &loaded).await?;
        // The snapshot's entries are committed, but a crash may have lost the WAL record that says so.
        wal.raise_commit(applied);
        recovered.snapshot = Snapshot(Box::new(loaded.state_machine));
        if applied < recovered.before.0 {
            catch_up.run(config, again, &mut recovered).await?;
        }
        Ok((Storage { wal, snapshots }, metadata, recovered))
    }

    /// Measures the WAL's fsyncs for the metrics.
    pub(crate) fn time_syncs(&mut self, clock: Arc<dyn Clock>, metrics: Arc<Metrics>) {
        self.wal.sync_timer = Some(SyncTimer { clock, metrics });
    }

    /// Returns the directory of snapshots, for the tasks that write or receive one.
    pub fn snapshots(&self) -> &Snapshots {
        &self.snapshots
    }

    /// Returns the number of bytes of log that a restart would have to read.
    pub(crate) fn log_bytes(&self) -> u64 {
        self.wal.bytes_since_snapshot()
    }

    /// Appends batches, in order. A received snapshot gets its final name once the batch with its record is durable.
    ///
    /// # Errors
    /// After an error the content of the disk is unknown, and the member must stop.
    pub async fn append(&mut self, batches: &[Persist]) -> Result<WriteResult, Failure> {
        let mut result = WriteResult::default();
        // Split the write after each batch with a snapshot record, because that record must be durable before the next
        // one is written.
        for batches in batches.split_inclusive(|batch| batch.snapshot.is_some()) {
            let segment = self.wal.append(batches).await.map_err(|error| self.log_write(error))?;
            result.add_segment(segment);
            if let Some(record) = batches.last().and_then(|batch| batch.snapshot.as_ref()) {
                let installed = self.snapshots.install_received(record.index).await;
                installed.map_err(|error| Failure::InstallSnapshot { path: self.snapshots.dir().to_owned(), error })?;
                result.obsolete.extend(self.wal.take_obsolete());
            }
        }
        if !result.events.is_empty() {
            result.obsolete.extend(self.wal.take_obsolete());
        }
        Ok(result)
    }

    /// Writes the records for which no fsync was requested.
    pub async fn flush(&mut self) -> Result<(), Failure> {
        self.wal.flush().await.map_err(|error| self.log_write(error))
    }

    /// Makes a checkpoint the snapshot from which the member restarts. If its files cannot get their final names, the
    /// member goes on without this checkpoint, because the WAL still has everything.
    ///
    /// # Errors
    /// Fails if the WAL could not be written. The member must then stop.
    pub async fn install_checkpoint(&mut self, written: &Written) -> Result<WriteResult, Failure> {
        let (index, mut result) = (written.record.index, WriteResult::default());
        let failed = match self.snapshots.install_checkpoint(written).await {
            Ok(true) => None,
            Ok(false) => Some("a newer snapshot was received meanwhile".to_owned()),
            Err(error) => {
                tracing::warn!(target: "snapshots", %index, %error, "cannot use a new checkpoint; retrying later");
                Some(error.to_string())
            }
        };
        if let Some(reason) = failed {
            result.events.push(NodeEvent::CheckpointFailed { index, reason });
            return Ok(result);
        }
        self.wal.append_snapshot(&written.record).await.map_err(|error| self.log_write(error))?;
        result.events.push(NodeEvent::CheckpointDone { index });
        result.obsolete = self.wal.take_obsolete();
        // A failure here is harmless, because it only leaves old files on disk for longer.
        if let Err(error) = self.snapshots.purge().await {
            tracing::warn!(target: "snapshots", %error, "cannot remove old snapshots; retrying later");
        }
        Ok(result)
    }

    /// Writes a final checkpoint before the member stops, so that a copy of `member/snap/db` is a complete backup, as
    /// with etcd. Does nothing if `db` is already such a backup. If the write fails, the member still stops, because
    /// the log has all the data.
    pub async fn write_last_checkpoint(&mut self, snapshot: Snapshot) -> Result<WriteResult, Failure> {
        let (index, in_use) = (snapshot.0.applied(), self.snapshots.index_in_use());
        if index < in_use || index == in_use && (index == Index(0) || self.snapshots.claims_to_be_complete()) {
            return Ok(WriteResult::default());
        }
        match self.snapshots.write_checkpoint(snapshot, None).await {
            Ok(written) => self.install_checkpoint(&written).await,
            Err(error) => {
                tracing::warn!(target: "snapshots", %index, %error, "cannot write the last checkpoint; the log has everything");
                Ok(WriteResult::default())
            }
        }
    }

    fn log_write(&self, error: io::Error) -> Failure {
        Failure::LogWrite { path: self.wal.path().to_owned(), error }
    }
}

impl WriteResult {
    pub fn extend(&mut self, later: WriteResult) {
        self.events.extend(later.events);
        self.obsolete.extend(later.obsolete);
    }

    fn add_segment(&mut self, segment: Option<NewSegment>) {
        if let Some(NewSegment { sequence, first }) = segment {
            self.events.push(NodeEvent::SegmentStarted { sequence, first });
        }
    }
}

/// Opens the WAL, starting after the newest snapshot in `found` that the WAL has a record of. If there is no such
/// snapshot but there is a `db`, reading starts at the WAL's last snapshot record. `db` is at least as new as that
/// record, because it is written first.
async fn open_wal(
    config: &Config,
    disk: Arc<dyn Disk>,
    found: Vec<LogStart>,
    has_db: bool,
) -> Result<OpenedLog, Failure> {
    let dir = config.wal_dir();
    let otherwise = if has_db { None } else { Some(LogStart::default()) };
    for start in found.into_iter().map(Some).chain([otherwise]) {
        if let Some(opened) = Wal::open(disk.clone(), &dir, sizes(config), start).await? {
            return Ok(opened);
        }
    }
    let begins = segments(&*disk, &dir).await?.first().map_or(Index(0), |(_, first)| *first);
    let reason = format!("it begins at index {begins}, and there is no snapshot that it confirms");
    Err(Failure::Log { path: dir, reason })
}

fn sizes(config: &Config) -> Sizes {
    let tail = config.limits.log_tail_bytes.min(RECOVERED_TAIL_BYTES);
    Sizes { segment: config.segment_bytes, segments_kept: config.segments_kept, tail }
}
