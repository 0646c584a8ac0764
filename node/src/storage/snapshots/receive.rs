//! Receives a snapshot from a leader. It is written beside the one in use, loaded and verified before the replica
//! learns of it.
use std::io;

use bytes::Bytes;
use detcd_core::{consensus::Message, format::snap, replica::Snapshot, types::Index};

use super::{Checksum, NewFile, Snapshots, load, record_of, snap_file};
use crate::{error::Failure, long_work::background};

/// The number of bytes that are collected before a write.
const WRITE_BYTES: usize = 1 << 20;

#[derive(Debug, thiserror::Error)]
pub enum ReceiveError {
    #[error("the message does not announce a snapshot")]
    NoSnapshot,
    #[error("another snapshot is being received")]
    Another,
    #[error("another snapshot of index {0} is still waiting to be used")]
    Busy(Index),
    #[error("the stream broke off: {0}")]
    Cut(String),
    #[error("the checksum does not match: the snapshot was damaged on the way")]
    Checksum,
    #[error("the snapshot is of {snapshot}, but the message announces {message}")]
    Mismatch { snapshot: String, message: String },
    #[error(transparent)]
    Snapshot(#[from] Failure),
    #[error("cannot write the snapshot: {0}")]
    Disk(#[from] io::Error),
}

/// The source of a snapshot's bytes.
pub trait Pieces: Send {
    /// Returns the next bytes; `None` at the end, an error if the stream broke off.
    fn next(&mut self) -> impl Future<Output = Option<Result<Bytes, String>>> + Send;
}

/// Receives a snapshot. It is durable when this returns, but not in use. Its index stays reserved until the snapshot is
/// used or dropped. If `checksum` is set, the [`Checksum`] of the snapshot follows its bytes.
pub async fn receive(
    snapshots: &Snapshots,
    message: &Message,
    pieces: &mut impl Pieces,
    checksum: bool,
) -> Result<Snapshot, ReceiveError> {
    let (index, term) = message.snapshot_position().ok_or(ReceiveError::NoSnapshot)?;
    if !snapshots.shared.received.lock().insert(index) {
        return Err(ReceiveError::Busy(index));
    }
    let names = ["db", "snap"].map(|kind| snapshots.temporary_name(kind));
    let result = match store(snapshots, &names[0], pieces, checksum).await {
        Ok(snapshot) if (snapshot.0.applied(), snapshot.0.applied_term()) != (index, term) => {
            let of = |index, term| format!("index {index}, term {term}");
            let snapshot = of(snapshot.0.applied(), snapshot.0.applied_term());
            Err(ReceiveError::Mismatch { snapshot, message: of(index, term) })
        }
        Ok(snapshot) => keep(snapshots, &names, &snapshot).await.map(|()| snapshot).map_err(ReceiveError::from),
        Err(error) => Err(error),
    };
    if result.is_err() {
        // Ignore errors in the cleanup, because the caller needs the first error.
        for name in &names {
            let _ = snapshots.remove(name).await;
        }
        let _ = snapshots.drop_received(index).await;
    }
    result
}

/// A snapshot that this member has fetched for a repair. As long as the file has its temporary name, a restart does not
/// load it.
pub struct Download {
    pub snapshot: Snapshot,
    names: [String; 2],
}

impl Download {
    /// Receives a snapshot whose [`Checksum`] follows its bytes.
    pub async fn receive(snapshots: &Snapshots, pieces: &mut impl Pieces) -> Result<Download, ReceiveError> {
        let names = ["db", "snap"].map(|kind| snapshots.temporary_name(kind));
        let stored = store(snapshots, &names[0], pieces, true).await;
        if stored.is_err() {
            let _ = snapshots.remove(&names[0]).await; // The caller needs the first error, not this one.
        }
        Ok(Download { snapshot: stored?, names })
    }

    /// Renames the downloaded files to the names that a snapshot received from a leader would have.
    pub async fn keep(&self, snapshots: &Snapshots) -> io::Result<()> {
        keep(snapshots, &self.names, &self.snapshot).await
    }

    pub async fn discard(self, snapshots: &Snapshots) {
        let _ = snapshots.remove(&self.names[0]).await; // The next start removes whatever is left.
        // Wait until the snapshot is freed, so that its memory is available for the next download.
        background::run(move || drop(self.snapshot)).await;
    }
}

async fn store(
    snapshots: &Snapshots,
    name: &str,
    pieces: &mut impl Pieces,
    checksum: bool,
) -> Result<Snapshot, ReceiveError> {
    let path = snapshots.dir.join(name);
    let mut sink = Sink { file: NewFile::create(&*snapshots.disk, &path).await?, buffer: Vec::new() };
    let tail = if checksum { Checksum::BYTES } else { 0 };
    while let Some(piece) = pieces.next().await {
        sink.push(&piece.map_err(ReceiveError::Cut)?, tail).await?;
    }
    let Some(ready) = sink.buffer.len().checked_sub(tail) else {
        return Err(ReceiveError::Cut("it is shorter than its checksum".into()));
    };
    sink.write(ready).await?;
    if checksum && sink.buffer != sink.file.checksum() {
        return Err(ReceiveError::Checksum);
    }
    sink.file.finish().await?;
    let loaded = load::load(&*snapshots.disk, &path).await?;
    Ok(Snapshot(Box::new(loaded.state_machine)))
}

/// Writes the `.snap` file of a received snapshot. Then renames both temporary files to the names that a restart looks
/// for, `TERM-INDEX.snap` and `INDEX.snap.db`.
async fn keep(snapshots: &Snapshots, [db, snap]: &[String; 2], snapshot: &Snapshot) -> io::Result<()> {
    let (record, dir, disk) = (record_of(&snapshot.0), &snapshots.dir, &snapshots.disk);
    let (db, snap) = (dir.join(db), dir.join(snap));
    snapshots.write_small(&snap, snap_file(&snapshot.0, &record)).await?;
    let _renaming = snapshots.shared.renaming.lock().await;
    disk.rename(&snap, &dir.join(snap::name(record.term, record.index))).await?;
    disk.rename(&db, &dir.join(snap::db_name(record.index))).await?;
    disk.sync_dir(dir).await
}

/// Writes received bytes to the file. It holds back the most recent bytes, because they may be the trailing checksum.
struct Sink {
    file: NewFile,
    buffer: Vec<u8>,
}

impl Sink {
    async fn push(&mut self, piece: &[u8], tail: usize) -> io::Result<()> {
        self.buffer.extend_from_slice(piece);
        let ready = self.buffer.len().saturating_sub(tail);
        // Small pieces are collected into one write.
        if ready < WRITE_BYTES { Ok(()) } else { self.write(ready).await }
    }

    async fn write(&mut self, ready: usize) -> io::Result<()> {
        let mut rest = Vec::with_capacity(self.buffer.capacity());
        rest.extend(self.buffer.drain(ready..));
        let bytes = std::mem::replace(&mut self.buffer, rest);
        self.file.append(bytes).await
    }
}
