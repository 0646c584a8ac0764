//! Produces the bytes of a backup, which is a snapshot that a client downloads. The client may read it very slowly.
//!
//! A backup is encoded from a clone of the state machine. That clone keeps all data alive that the store has dropped
//! since, both in memory and in the files of old checkpoints. So if a backup lasts until the next checkpoint, its rest
//! is written to a file, and the clone is dropped.
use std::{io, sync::Arc};

use detcd_core::{limits::CHECKPOINT_BYTES, types::Index};

use super::{SnapshotEncoder, Snapshots};
use crate::runtime::host::{File, Open};

/// The number of bytes that are read from the file at a time.
const CHUNK_BYTES: u64 = 2 << 20;

pub struct Backup {
    source: Source,
    /// The number of bytes that [`Backup::next`] has not returned yet.
    remaining: u64,
    snapshots: Snapshots,
    /// The index of the snapshot that was in use when the backup last looked.
    seen: Index,
}

enum Source {
    Encoder(SnapshotEncoder),
    /// A file without a name, and the offset of the next chunk.
    Spool(Arc<dyn File>, u64),
}

impl Backup {
    pub fn new(encoder: SnapshotEncoder, snapshots: &Snapshots) -> Backup {
        Backup {
            remaining: encoder.total_len(),
            source: Source::Encoder(encoder),
            snapshots: snapshots.clone(),
            seen: snapshots.index_in_use(),
        }
    }

    pub async fn next(&mut self) -> io::Result<Option<Vec<u8>>> {
        self.spool_if_outdated().await?;
        let chunk = match &mut self.source {
            Source::Encoder(encoder) => encoder.next_and_go_on().await,
            Source::Spool(..) if self.remaining == 0 => None,
            Source::Spool(file, offset) => {
                let len = self.remaining.min(CHUNK_BYTES);
                let chunk = file.read_at(*offset, len as usize).await?;
                *offset += len;
                Some(Some(chunk).filter(|chunk| chunk.len() as u64 == len).ok_or(io::ErrorKind::UnexpectedEof)?)
            }
        };
        self.remaining -= chunk.as_ref().map_or(0, |chunk| chunk.len() as u64);
        Ok(chunk)
    }

    async fn spool_if_outdated(&mut self) -> io::Result<()> {
        let Backup { source: Source::Encoder(encoder), snapshots, seen, .. } = self else { return Ok(()) };
        if self.remaining <= CHUNK_BYTES || std::mem::replace(seen, snapshots.index_in_use()) == *seen {
            return Ok(());
        }
        // A backup must also succeed on a full disk, so it goes on from the clone if there is no room for the file.
        let Ok(file) = create_spool(snapshots, self.remaining, encoder.total_len()).await else { return Ok(()) };
        let mut offset = 0;
        while let Some(chunk) = encoder.next_and_go_on().await {
            let len = chunk.len() as u64;
            file.write_at(offset, chunk).await?;
            offset += len;
        }
        // Only a sync tells for sure whether the writes have failed.
        file.sync().await?;
        self.source = Source::Spool(file, 0);
        Ok(())
    }
}

/// Creates a file of `bytes`. Fails if the disk would then lack the room for another checkpoint of `store_bytes` and
/// for the log, because that would raise the alarm NOSPACE.
async fn create_spool(snapshots: &Snapshots, bytes: u64, store_bytes: u64) -> io::Result<Arc<dyn File>> {
    if snapshots.disk.free(&snapshots.dir).await?.is_some_and(|free| free < bytes + store_bytes + CHECKPOINT_BYTES) {
        return Err(io::ErrorKind::StorageFull.into());
    }
    let name = snapshots.temporary_name("backup");
    let file = snapshots.disk.open(&snapshots.dir.join(&name), Open::Create).await?;
    snapshots.remove(&name).await?;
    file.allocate(bytes).await?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use bytes::Bytes;

    use super::*;
    use crate::shared::testing::{self, Memory};

    /// Reads a backup of several chunks. Returns its bytes, and whether its end came from a file.
    async fn read(has_checkpoint: bool, is_full: bool) -> (Vec<u8>, bool) {
        let disk = Arc::new(Memory::default());
        let (mut snapshots, _) = Snapshots::open(disk.clone(), Path::new("/snap"), 5).await.unwrap();
        let state = testing::snapshot_with((0..8).map(|byte| Bytes::from(vec![byte; 1 << 20])));
        let mut backup = Backup::new(SnapshotEncoder::of(state.clone()).await, &snapshots);
        let mut bytes = backup.next().await.unwrap().unwrap();
        if has_checkpoint {
            let written = snapshots.write_checkpoint(state, None).await.unwrap();
            assert!(snapshots.install_checkpoint(&written).await.unwrap());
        }
        *disk.full.lock() = is_full.then_some(io::ErrorKind::StorageFull);
        let names = snapshots.names().await.unwrap();
        while let Some(chunk) = backup.next().await.unwrap() {
            bytes.extend(chunk);
        }
        assert_eq!(snapshots.names().await.unwrap(), names, "the file has no name");
        (bytes, matches!(backup.source, Source::Spool(..)))
    }

    #[tokio::test]
    async fn a_backup_that_outlasts_a_checkpoint_goes_on_from_a_file_if_there_is_room() {
        let (expected, is_spooled) = read(false, false).await;
        assert!(!is_spooled);
        assert!(read(true, false).await == (expected.clone(), true));
        assert!(read(true, true).await == (expected, false));
    }
}
