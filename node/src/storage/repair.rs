//! The files of a repair.
//!
//! ```text
//! member/repair                 empty; orders a repair at the next start
//! member/last-repair            when a repair was last tried, in seconds since the Unix epoch
//! member/snap/before-repair.db  the snapshot that the last repair has replaced
//! ```
//!
//! The order in which things become durable:
//! 1. The end of the WAL, as at any start. Then the peer's snapshot, under the name of a received one.
//! 2. The WAL record that marks the snapshot's entries as committed. If the log lacks the snapshot's last entry, the
//!    log restarts from the snapshot, as it does after one from a leader.
//! 3. The new names of both snapshots.
//! 4. The removal of the order.
//!
//! After a crash the repair begins again, and the old snapshot may be missing.
use std::{collections::BTreeSet, io, path::PathBuf, sync::Arc, time::Duration};

use detcd_core::{
    format::wal::{HardState, Metadata},
    replica::Persist,
    types::{Index, PersistId},
};

use super::{
    disk::{failed, read_whole},
    open_wal,
    snapshots::{Download, Snapshots, record_of},
    wal::OpenedLog,
};
use crate::{
    config::Config,
    error::{Failure, is_snapshot},
    runtime::host::{Disk, Open},
};

const ORDER: &str = "repair";
const LAST: &str = "last-repair";

fn member_dir(config: &Config) -> PathBuf {
    config.data_dir.join("member")
}

/// Orders a repair at the next start.
pub async fn order(config: &Config, disk: &dyn Disk) -> Result<(), Failure> {
    let (dir, path) = (member_dir(config), member_dir(config).join(ORDER));
    match disk.open(&path, Open::Create).await {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(failed("create", &path, error)),
        _ => disk.sync_dir(&dir).await.map_err(|error| failed("sync", &dir, error)),
    }
}

pub async fn is_ordered(config: &Config, disk: &dyn Disk) -> Result<bool, Failure> {
    let dir = member_dir(config);
    match disk.list(&dir).await {
        Ok(names) => Ok(names.iter().any(|name| name == ORDER)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(failed("list", &dir, error)),
    }
}

/// Returns the time of the last attempt at a repair, since the Unix epoch.
pub async fn last_attempt(config: &Config, disk: &dyn Disk) -> Option<Duration> {
    let bytes = read_whole(&*disk.open(&member_dir(config).join(LAST), Open::Read).await.ok()?).await.ok()?;
    str::from_utf8(&bytes).ok()?.parse().ok().map(Duration::from_secs)
}

/// Returns whether a repair could fix this failure, which is the case if it concerns the snapshot in use.
pub fn is_repairable(failure: &Failure) -> bool {
    matches!(failure, Failure::DamagedFile { path, .. } | Failure::Disk { action: "read", path, .. } if is_snapshot(path))
}

/// The files of a member whose snapshot is to be replaced.
pub struct RepairTarget {
    disk: Arc<dyn Disk>,
    member_dir: PathBuf,
    log: OpenedLog,
    snapshots: Snapshots,
}

impl RepairTarget {
    /// Reads the log, but not the snapshot.
    pub async fn open(config: &Config, disk: Arc<dyn Disk>) -> Result<RepairTarget, Failure> {
        let (snapshots, found) = Snapshots::open(disk.clone(), &config.snap_dir(), config.snapshots_kept).await?;
        let log = open_wal(config, disk.clone(), found, snapshots.has_snapshot().await?).await?;
        snapshots.remove_temporary_files().await?;
        let mut target = RepairTarget { disk, member_dir: member_dir(config), log, snapshots };
        // If the log already starts after a received snapshot that is not installed yet, install it now. Otherwise a
        // snapshot for the repair with the same index would overwrite its file.
        if target.snapshots.has_received(target.log_start()).await? {
            target.log.wal.rewrite_tail().await?;
            target.replace(target.log_start()).await?;
        }
        Ok(target)
    }

    pub fn metadata(&self) -> Metadata {
        self.log.metadata
    }

    pub fn snapshots(&self) -> &Snapshots {
        &self.snapshots
    }

    /// Returns the index after which the log begins. An older snapshot is of no use.
    pub fn log_start(&self) -> Index {
        self.log.start.index
    }

    /// Returns the peer URLs of all members that the log knows, including this one.
    pub fn peer_urls(&self) -> BTreeSet<String> {
        self.log.start.peer_urls(&self.log.outline_until(self.log.recovered.last()))
    }

    /// Puts a peer's snapshot into use. Returns the new path of the old one.
    pub async fn install(&mut self, download: &Download) -> Result<PathBuf, Failure> {
        let record = record_of(&download.snapshot.0);
        let (index, term) = (record.index, record.term);
        let is_in_log = self.log.has(index, term);
        let old = self.log.recovered.hard_state;
        let wal = &mut self.log.wal;
        if !is_in_log && index <= old.commit {
            let reason =
                format!("a peer's snapshot ends with entry {index} of term {term}, which is not committed here");
            return Err(Failure::Log { path: wal.path().to_owned(), reason });
        }
        wal.rewrite_tail().await?;
        download.keep(&self.snapshots).await.map_err(|error| failed("write to", self.snapshots.dir(), error))?;
        let vote = if term > old.term { None } else { old.vote };
        let hard_state = Some(HardState { term: term.max(old.term), vote, commit: index.max(old.commit) });
        let snapshot = Some(record).filter(|_| !is_in_log);
        let batch = Persist { id: PersistId(0), hard_state, entries: Vec::new(), snapshot, sync: true };
        wal.append(&[batch]).await.map_err(|error| Failure::LogWrite { path: wal.path().to_owned(), error })?;
        self.replace(index).await
    }

    async fn replace(&mut self, index: Index) -> Result<PathBuf, Failure> {
        let replaced = self.snapshots.install_and_keep_old(index).await;
        replaced.map_err(|error| Failure::InstallSnapshot { path: self.snapshots.dir().to_owned(), error })
    }

    /// Notes the time of this attempt, removes the order, and closes the files. `wall` is the time since the Unix
    /// epoch.
    pub async fn finish(self, wall: Duration) -> Result<(), Failure> {
        let last = self.member_dir.join(LAST);
        let _ = self.disk.remove(&last).await; // The file may not exist.
        let noted =
            async { self.disk.open(&last, Open::Create).await?.write_sync(0, wall.as_secs().to_string().into()).await };
        // Only log the error, because a member must be able to start on a full disk.
        if let Err(error) = noted.await {
            tracing::warn!(target: "repair", path = %last.display(), %error, "cannot note the time of the repair");
        }
        let (dir, path) = (&self.member_dir, self.member_dir.join(ORDER));
        match self.disk.remove(&path).await {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(failed("remove", &path, error)),
            _ => self.disk.sync_dir(dir).await.map_err(|error| failed("sync", dir, error)),
        }
    }
}
