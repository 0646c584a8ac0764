//! Snapshots on disk: the one from which the member restarts, and those that may take its place.
//!
//! ```text
//! member/snap/db                the snapshot in use: etcd's backend, with its index and its checksum inside
//!             TERM-INDEX.snap   the membership at that index; counts if the log has a record of the same
//!             INDEX.snap.db     a snapshot from a leader, until the log's record of it is durable
//!             tmp-*, db.tmp*    files being written or received, by detcd and by etcd; removed at a restart
//! ```
//!
//! The documentation of the parent module gives the order in which these files and the WAL's records become durable. If
//! the member crashes after the WAL record of a received snapshot is durable, but before that snapshot is renamed to
//! `db`, the restart does the rename.
//!
//! Several tasks may write snapshots at the same time, even of the same index: a checkpoint, the last one before the
//! member stops, and a snapshot from a leader. They cannot harm each other:
//! - Each writes only files whose names no other task uses ([`Snapshots::temporary_name`]).
//! - A rename gives a file its final name, and replaces the previous file entirely, including its checksum.
//! - Only the storage renames to `db`, one file at a time.
//! - While a received snapshot waits for that rename, another one of the same index is rejected, because both would
//!   have the name `INDEX.snap.db`. All files with the same name `TERM-INDEX.snap` have the same content.
//!
//! The directory and `db` stay locked while the member runs, as in etcd.
mod backup;
mod earlier;
mod encoder;
mod file;
mod load;
pub mod receive;
#[cfg(test)]
mod tests;
mod values;

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use detcd_core::{
    format::snap,
    replica::{LogStart, Snapshot, SnapshotFileError, SnapshotRecord},
    state_machine::{StateMachine, backend::View, membership::Configuration, v2store},
    types::Index,
};
use parking_lot::Mutex;
use tokio::sync::Mutex as AsyncMutex;

use self::file::NewFile;
pub use self::{
    backup::Backup,
    encoder::SnapshotEncoder,
    file::Checksum,
    load::Loaded,
    receive::{Download, Pieces, ReceiveError, receive},
};
use crate::{
    error::Failure,
    long_work::background,
    runtime::host::{Clock, Disk, Lock, Open},
    storage::disk::{create_dir, failed, open_failed, read_whole},
};

/// The directory of snapshots. Clones share its state.
#[derive(Clone)]
pub struct Snapshots {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// The number of `.snap` files to keep; 0 keeps all.
    kept: usize,
    shared: Arc<Shared>,
}

/// The state that the clones of [`Snapshots`] share.
struct Shared {
    _dir: Lock,
    /// The lock on `db`, or `None` while there is no `db`.
    db: Mutex<Option<Lock>>,
    /// See [`Snapshots::index_in_use`].
    index_in_use: AtomicU64,
    /// See [`Snapshots::claims_to_be_complete`].
    claims_to_be_complete: AtomicBool,
    /// See [`Snapshots::is_damaged`].
    is_damaged: AtomicBool,
    /// See [`Snapshots::set_urgent`].
    is_urgent: AtomicBool,
    /// The lock that a task holds from its first rename until it has synced the directory. Without it, one task's
    /// failed sync could lose the renames of another task, and that task's own sync would not write them again.
    renaming: AsyncMutex<()>,
    /// The indexes of snapshots that are being received, or wait to be used or dropped.
    received: Mutex<BTreeSet<Index>>,
    /// The number of temporary names that were handed out so far.
    temporary_names: AtomicU64,
    /// The temporary files of earlier processes, until they are removed.
    unfinished: Mutex<Vec<String>>,
}

/// A checkpoint that is durable, under temporary names.
#[derive(Debug)]
pub struct Written {
    pub record: SnapshotRecord,
    db: PathBuf,
    snap: PathBuf,
    /// Whether the member stops after this checkpoint.
    is_last: bool,
}

impl Snapshots {
    /// Opens the directory, and changes no file. Also returns the valid `.snap` files, the newest first.
    ///
    /// [`Snapshots::remove_temporary_files`] must follow before a snapshot is written.
    pub async fn open(disk: Arc<dyn Disk>, dir: &Path, kept: usize) -> Result<(Snapshots, Vec<LogStart>), Failure> {
        create_dir(&*disk, dir).await?;
        // The lock comes before any change, because another process may use the directory.
        let lock = disk.lock(dir).await.map_err(|error| open_failed(dir, error))?;
        let shared = Shared {
            _dir: lock,
            db: Mutex::default(),
            index_in_use: AtomicU64::default(),
            claims_to_be_complete: AtomicBool::default(),
            is_damaged: AtomicBool::default(),
            is_urgent: AtomicBool::default(),
            renaming: AsyncMutex::default(),
            received: Mutex::default(),
            temporary_names: AtomicU64::default(),
            unfinished: Mutex::default(),
        };
        let snapshots = Snapshots { disk, dir: dir.to_owned(), kept, shared: Arc::new(shared) };
        let names = snapshots.names().await.map_err(|error| failed("list", dir, error))?;
        if has_db(&names) {
            let path = dir.join("db");
            let lock = snapshots.disk.lock(&path).await.map_err(|error| open_failed(&path, error))?;
            *snapshots.shared.db.lock() = Some(lock);
        }
        let temporary = names.iter().filter(|name| name.starts_with("tmp") || name.starts_with("db.tmp"));
        snapshots.shared.unfinished.lock().extend(temporary.cloned());
        // Sync the directory, because an earlier process may have renamed files and been killed before its own sync.
        snapshots.disk.sync_dir(dir).await.map_err(|error| failed("sync", dir, error))?;
        let mut found: Vec<_> = names.iter().filter_map(|name| snap::parse_name(name)).collect();
        found.sort();
        let mut valid = Vec::new();
        for (term, index) in found.into_iter().rev() {
            let path = dir.join(snap::name(term, index));
            match snapshots.read_snap(&path).await {
                Ok(Ok(start)) if (start.index, start.term) == (index, term) => valid.push(start),
                Ok(Ok(_)) => {
                    tracing::warn!(target: "snapshots", path = %path.display(), "ignored a file with a wrong name");
                }
                Ok(Err(error)) => {
                    tracing::warn!(target: "snapshots", path = %path.display(), %error, "ignored an invalid file");
                }
                Err(error) => return Err(failed("read", &path, error)),
            }
        }
        Ok((snapshots, valid))
    }

    /// Removes the files that earlier processes left unfinished. Call this only after the data directory has passed its
    /// startup checks, because a member that refuses to start must leave the directory unchanged.
    pub(crate) async fn remove_temporary_files(&self) -> Result<(), Failure> {
        let dir = &self.dir;
        let names = std::mem::take(&mut *self.shared.unfinished.lock());
        for name in &names {
            self.remove(name).await.map_err(|error| failed("remove", &dir.join(name), error))?;
            self.disk.sync_dir(dir).await.map_err(|error| failed("sync", dir, error))?;
        }
        Ok(())
    }

    async fn read_snap(&self, path: &Path) -> io::Result<Result<LogStart, SnapshotFileError>> {
        let file = self.disk.open(path, Open::Read).await?;
        let bytes = read_whole(&*file).await?;
        Ok(LogStart::of_file(&bytes))
    }

    /// Returns whether the directory has a snapshot from which a member restarts.
    pub(crate) async fn has_snapshot(&self) -> Result<bool, Failure> {
        let names = self.names().await.map_err(|error| failed("list", &self.dir, error))?;
        Ok(has_db(&names))
    }

    /// Returns a name that no other task uses. Each name has its own number, and the temporary files of earlier
    /// processes were removed at the start.
    fn temporary_name(&self, kind: &str) -> String {
        format!("tmp-{}.{kind}", self.shared.temporary_names.fetch_add(1, Relaxed))
    }

    async fn names(&self) -> io::Result<Vec<String>> {
        self.disk.list(&self.dir).await
    }

    async fn remove(&self, name: &str) -> io::Result<()> {
        match self.disk.remove(&self.dir.join(name)).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }

    /// Loads the snapshot that is probably in use, before the log is read. Changes nothing. Returns `None` if only the
    /// log can tell which one is in use.
    pub(crate) async fn preload(&self) -> Option<Result<Loaded, Failure>> {
        let names = self.names().await.ok()?;
        let has_received = names.iter().any(|name| snap::parse_db_name(name).is_some());
        let is_likely = !has_received && has_db(&names);
        if is_likely { Some(self.load("db", &names).await) } else { None }
    }

    /// Loads the snapshot in use. `start` is the index after which the log begins, `preloaded` the result of
    /// [`Snapshots::preload`]. Changes nothing.
    pub(crate) async fn load_in_use(
        &self,
        start: Index,
        preloaded: Option<Result<Loaded, Failure>>,
    ) -> Result<Loaded, Failure> {
        let names = self.names().await.map_err(|error| failed("list", &self.dir, error))?;
        let received = snap::db_name(start);
        if names.contains(&received) && start > Index(0) {
            let loaded = self.load(&received, &names).await?;
            self.check_reaches(&received, loaded.state_machine.applied(), start)?;
            return Ok(loaded);
        }
        if !has_db(&names) {
            self.check_reaches("db", Index(0), start)?;
            return Ok(Loaded::default());
        }
        let loaded = match preloaded {
            Some(loaded) => loaded?,
            None => self.load("db", &names).await?,
        };
        self.check_reaches("db", loaded.state_machine.applied(), start)?;
        Ok(loaded)
    }

    /// Completes what a crash interrupted: gives a received snapshot its final name if its WAL record is durable, and
    /// removes received snapshots without a record.
    pub async fn clean_up(&mut self, start: Index, loaded: &Loaded) -> Result<(), Failure> {
        let dir = self.dir.clone();
        let names = self.names().await.map_err(|error| failed("list", &dir, error))?;
        for name in names.iter().filter(|name| snap::parse_db_name(name).is_some_and(|index| index != start)) {
            self.remove(name).await.map_err(|error| failed("remove", &dir.join(name), error))?;
        }
        let received = snap::db_name(start);
        if names.contains(&received) && start > Index(0) {
            return self.install_received(start).await.map_err(|error| failed("rename", &dir.join(&received), error));
        }
        let applied = loaded.state_machine.applied();
        self.shared.index_in_use.store(applied.0, Relaxed);
        self.shared.claims_to_be_complete.store(applied > Index(0) && !loaded.is_of_running_member, Relaxed);
        Ok(())
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the index of the snapshot from which the member restarts; 0 if there is none. `db` may be newer if the
    /// disk failed while a checkpoint got its final names.
    pub fn index_in_use(&self) -> Index {
        Index(self.shared.index_in_use.load(Relaxed))
    }

    /// Returns whether `db` can pass for a complete backup, because it is not marked as the checkpoint of a running
    /// member. That is the case if this member wrote it as it stopped, or if etcd wrote it.
    pub(crate) fn claims_to_be_complete(&self) -> bool {
        self.shared.claims_to_be_complete.load(Relaxed)
    }

    /// Rereads `db` and verifies its checksum. On an error the file is marked as damaged, which triggers a checkpoint
    /// that replaces it.
    pub async fn verify(&self) -> Result<(), Failure> {
        if self.index_in_use() == Index(0) {
            return Ok(());
        }
        let verified = load::verify(&*self.disk, &self.dir.join("db")).await;
        verified.inspect_err(|_| self.shared.is_damaged.store(true, Relaxed))
    }

    /// Returns whether [`Snapshots::verify`] has failed since `db` was written.
    pub fn is_damaged(&self) -> bool {
        self.shared.is_damaged.load(Relaxed)
    }

    async fn load(&self, name: &str, names: &[String]) -> Result<Loaded, Failure> {
        let loaded = load::load(&*self.disk, &self.dir.join(name)).await?;
        if let Some(found) = loaded.unchecked {
            earlier::check(&*self.disk, &self.dir, name, names, found, &loaded.state_machine).await?;
        }
        Ok(loaded)
    }

    fn check_reaches(&self, name: &str, index: Index, start: Index) -> Result<(), Failure> {
        if index >= start {
            return Ok(());
        }
        let reason = format!("it ends at index {index}, but the log begins after {start}");
        Err(Failure::DamagedFile { path: self.dir.join(name), reason })
    }

    /// Makes a received snapshot the one in use. Its WAL record must be durable.
    pub(crate) async fn install_received(&mut self, index: Index) -> io::Result<()> {
        let _renaming = self.shared.renaming.lock().await;
        self.rename_to_db(&self.dir.join(snap::db_name(index))).await?;
        self.disk.sync_dir(&self.dir).await?;
        self.shared.index_in_use.store(index.0, Relaxed);
        self.shared.claims_to_be_complete.store(false, Relaxed);
        self.shared.received.lock().remove(&index);
        Ok(())
    }

    pub(super) async fn has_received(&self, index: Index) -> Result<bool, Failure> {
        let names = self.names().await.map_err(|error| failed("list", &self.dir, error))?;
        Ok(index > Index(0) && names.contains(&snap::db_name(index)))
    }

    /// Like [`Snapshots::install_received`], but keeps the old file. Returns that file's new path.
    pub(super) async fn install_and_keep_old(&mut self, index: Index) -> io::Result<PathBuf> {
        let kept = self.dir.join("before-repair.db");
        match self.disk.rename(&self.dir.join("db"), &kept).await {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => self.install_received(index).await.map(|()| kept),
        }
    }

    /// Removes a received snapshot that is not needed. Its `.snap` file may stay, because it does not count without a
    /// record in the log.
    pub async fn drop_received(&self, index: Index) -> io::Result<()> {
        let result = self.remove(&snap::db_name(index)).await;
        self.shared.received.lock().remove(&index);
        result
    }

    /// Locks a snapshot, and then renames it to `db`.
    async fn rename_to_db(&self, path: &Path) -> io::Result<()> {
        let lock = self.disk.lock(path).await?;
        self.disk.rename(path, &self.dir.join("db")).await?;
        self.shared.is_damaged.store(false, Relaxed);
        // The lock keeps the old file open. Close it on another thread, because that frees its space, which may take
        // long.
        if let Some(old) = self.shared.db.lock().replace(lock) {
            background::discard(old);
        }
        Ok(())
    }

    /// Sets whether a checkpoint must be written without pauses, because new values fill the memory meanwhile.
    pub fn set_urgent(&self, is_urgent: bool) {
        self.shared.is_urgent.store(is_urgent, Relaxed);
    }

    pub fn is_urgent(&self) -> bool {
        self.shared.is_urgent.load(Relaxed)
    }

    /// Writes a checkpoint's files under temporary names and syncs them. Removes them if that fails. If the member
    /// keeps running, the long values of the snapshot are read from the new file afterwards.
    ///
    /// With a `clock`, the write pauses after each chunk for as long as the chunk took, unless it is urgent
    /// ([`Snapshots::set_urgent`]). Pass `None` for the last checkpoint before the member stops.
    pub async fn write_checkpoint(&self, snapshot: Snapshot, clock: Option<&dyn Clock>) -> io::Result<Written> {
        let names = ["db", "snap"].map(|kind| self.temporary_name(kind));
        let result = self.write_files(snapshot, &names, clock).await;
        if result.is_err() {
            for name in &names {
                let _ = self.remove(name).await; // The caller needs the first error, not this one.
            }
        }
        result
    }

    async fn write_files(
        &self,
        snapshot: Snapshot,
        [db, snap]: &[String; 2],
        clock: Option<&dyn Clock>,
    ) -> io::Result<Written> {
        let state_machine = &*snapshot.0;
        let record = record_of(state_machine);
        let snap_bytes = snap_file(state_machine, &record);
        let is_last = clock.is_none();
        let to_move = (!is_last && state_machine.store.has_long_values()).then(|| state_machine.clone());
        let mut encoder = match is_last {
            true => SnapshotEncoder::of_stopping_member(snapshot).await,
            false => SnapshotEncoder::of(snapshot).await,
        };
        let (db, snap) = (self.dir.join(db), self.dir.join(snap));
        let mut file = NewFile::create(&*self.disk, &db).await?;
        file.allocate(encoder.total_len()).await?;
        let mut begun = clock.map(Clock::now);
        while let Some(chunk) = if is_last { encoder.next_and_go_on().await } else { encoder.next().await } {
            file.append(chunk).await?;
            if file.len() < encoder.total_len()
                && !self.is_urgent()
                && let (Some(clock), Some(before)) = (clock, begun)
            {
                clock.sleep(clock.now().saturating_sub(before).min(PAUSE_MAX)).await;
                begun = Some(clock.now());
            }
        }
        file.finish().await?;
        self.write_small(&snap, snap_bytes).await?;
        if let Some(state_machine) = to_move {
            // Open the file again, so that the values do not keep the lock of a writer.
            let values = values::of(self.disk.open(&db, Open::Read).await?, &db);
            background::run(move || View::of_running_member(state_machine).move_values_to(&values)).await;
        }
        Ok(Written { record, db, snap, is_last })
    }

    async fn write_small(&self, path: &Path, bytes: Vec<u8>) -> io::Result<()> {
        let file = self.disk.open(path, Open::Create).await?;
        file.write_at(0, bytes).await?;
        file.sync().await
    }

    /// Makes a checkpoint the snapshot in use. Its WAL record must follow. Returns false, and removes the checkpoint,
    /// if a newer snapshot was received meanwhile.
    ///
    /// # Errors
    /// Fails if the disk failed. The WAL must then keep what it has, because a restart may load either the checkpoint
    /// or the snapshot before it.
    pub async fn install_checkpoint(&mut self, written: &Written) -> io::Result<bool> {
        let result = self.rename_checkpoint(written).await;
        if !matches!(result, Ok(true)) {
            for path in [&written.db, &written.snap] {
                let _ = self.disk.remove(path).await; // A restart removes whatever is left.
            }
        }
        result
    }

    async fn rename_checkpoint(&mut self, Written { record, db, snap, is_last }: &Written) -> io::Result<bool> {
        // The last checkpoint before a stop replaces an earlier one with the same index, because the earlier one is
        // marked as that of a running member, and so does not count as a complete backup.
        let replaces_equal = *is_last || self.is_damaged();
        if record.index < self.index_in_use() || record.index == self.index_in_use() && !replaces_equal {
            return Ok(false);
        }
        let _renaming = self.shared.renaming.lock().await;
        self.rename_to_db(db).await?;
        self.disk.rename(snap, &self.dir.join(snap::name(record.term, record.index))).await?;
        self.disk.sync_dir(&self.dir).await?;
        self.shared.index_in_use.store(record.index.0, Relaxed);
        self.shared.claims_to_be_complete.store(*is_last, Relaxed);
        Ok(true)
    }

    /// Removes the oldest `.snap` files beyond the number to keep, except the file of the snapshot in use. It runs
    /// after a new checkpoint, so it also removes the checksum files that an earlier release wrote for older snapshots.
    pub(crate) async fn purge(&self) -> io::Result<()> {
        let names = self.names().await?;
        for name in names.iter().filter(|name| earlier::is_checksum_file(name)) {
            self.remove(name).await?;
        }
        let mut snaps: Vec<_> = names.iter().filter_map(|name| snap::parse_name(name)).collect();
        snaps.sort();
        let surplus = if self.kept == 0 { 0 } else { snaps.len().saturating_sub(self.kept) };
        for (term, index) in snaps.into_iter().take(surplus).filter(|(_, index)| *index != self.index_in_use()) {
            self.remove(&snap::name(term, index)).await?;
        }
        Ok(())
    }
}

/// The longest pause of a checkpoint. A checkpoint must not slow down puts, so after each chunk it pauses for as long
/// as the chunk took. That leaves half of a core and of the disk's time to other work, and at most doubles the
/// checkpoint's duration.
const PAUSE_MAX: Duration = Duration::from_millis(100);

fn has_db(names: &[String]) -> bool {
    names.iter().any(|name| name == "db")
}

pub(super) fn record_of(state_machine: &StateMachine) -> SnapshotRecord {
    let configuration: Configuration = state_machine.membership.configuration();
    SnapshotRecord { index: state_machine.applied(), term: state_machine.applied_term(), configuration }
}

/// Returns the content of the `.snap` file of a snapshot.
fn snap_file(state_machine: &StateMachine, record: &SnapshotRecord) -> Vec<u8> {
    let data = v2store::write(&state_machine.membership, state_machine.cluster_version.as_deref());
    let conf_state = state_machine.membership.conf_state();
    snap::Snapshot { index: record.index, term: record.term, conf_state, data: data.into() }.encode()
}
