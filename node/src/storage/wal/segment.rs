//! Creates the file of a segment, and rewrites the last one at a restart.
use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use detcd_core::{format::wal as format, types::Index};

use crate::{
    error::Failure,
    runtime::host::{Disk, File, Open, is_full},
    storage::disk::failed,
};

/// Bytes per write.
const WRITE_BYTES: usize = 1 << 20;

#[derive(Clone, Copy)]
pub struct Segment<'a> {
    pub disk: &'a dyn Disk,
    pub dir: &'a Path,
    pub sequence: u64,
    /// The index of the next entry when the segment was started; 0 for the first segment.
    pub first: Index,
    /// The size to allocate, in bytes. The file is larger if its content is.
    pub size: u64,
}

impl Segment<'_> {
    pub fn path(&self) -> PathBuf {
        self.dir.join(format::segment_name(self.sequence, self.first))
    }

    fn temporary(&self) -> PathBuf {
        self.dir.join(format!("{}.tmp", self.sequence % 2))
    }

    /// Creates the segment with `bytes` as its beginning. It is durable when this returns.
    pub async fn create(&self, bytes: Vec<u8>) -> Result<Arc<dyn File>, Failure> {
        let file = self.write(self.create_temporary().await?, &bytes).await?;
        self.publish().await?;
        Ok(file)
    }

    /// Rewrites an existing segment, of which `bytes` is the whole content and `end` the offset at which its records
    /// end. After that offset only zeros remain. If the disk has no room for a second file, the old `file` is repaired
    /// in place.
    ///
    /// The disk must have room for an empty file, which is always created. The sync of the rename that gave the segment
    /// its name may have failed, and a later sync makes that rename durable only after one of its two names has changed
    /// again.
    pub async fn rewrite_tail(&self, file: &Arc<dyn File>, bytes: &[u8], end: usize) -> Result<Arc<dyn File>, Failure> {
        let empty = match self.create_temporary().await {
            Err(Failure::Disk { error, .. }) if is_full(&error) => {
                // The last process may have filled the disk with a part of the next segment.
                Segment { sequence: self.sequence + 1, ..*self }.remove_temporary().await?;
                self.create_temporary().await?
            }
            created => created?,
        };
        match self.write(empty, &bytes[..end]).await {
            Ok(again) => {
                self.publish().await?;
                Ok(again)
            }
            Err(Failure::Disk { error, .. }) if is_full(&error) => {
                self.remove_temporary().await?;
                let path = self.path();
                self.repair(&**file, bytes, end).await.map_err(|error| failed("repair", &path, error))?;
                self.disk.sync_dir(self.dir).await.map_err(|error| failed("sync", self.dir, error))?;
                Ok(file.clone())
            }
            Err(failure) => Err(failure),
        }
    }

    async fn create_temporary(&self) -> Result<Arc<dyn File>, Failure> {
        self.remove_temporary().await?;
        let temporary = self.temporary();
        self.disk.open(&temporary, Open::Create).await.map_err(|error| failed("create", &temporary, error))
    }

    /// Writes the segment to its temporary file, durably.
    async fn write(&self, file: Arc<dyn File>, bytes: &[u8]) -> Result<Arc<dyn File>, Failure> {
        let temporary = self.temporary();
        let fail = |action, error| failed(action, &temporary, error);
        let length = self.size.max(bytes.len() as u64);
        file.allocate(length).await.map_err(|error| fail("allocate space for", error))?;
        let last = bytes.len().saturating_sub(1) / WRITE_BYTES * WRITE_BYTES;
        write_chunks(&*file, &bytes[..last]).await.map_err(|error| fail("write", error))?;
        file.write_sync(last as u64, bytes[last..].to_vec()).await.map_err(|error| fail("write", error))?;
        Ok(file)
    }

    async fn publish(&self) -> Result<(), Failure> {
        let (temporary, path) = (self.temporary(), self.path());
        self.disk.rename(&temporary, &path).await.map_err(|error| failed("rename", &temporary, error))?;
        self.disk.sync_dir(self.dir).await.map_err(|error| failed("sync", self.dir, error))
    }

    async fn remove_temporary(&self) -> Result<(), Failure> {
        let temporary = self.temporary();
        match self.disk.remove(&temporary).await {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(failed("remove", &temporary, error)),
            _ => Ok(()),
        }
    }

    /// Repairs the file in place. The valid part is written again, so that the fsync covers it.
    async fn repair(&self, file: &dyn File, bytes: &[u8], end: usize) -> io::Result<()> {
        let dirty = bytes[end..].iter().any(|byte| *byte != 0);
        if dirty {
            file.set_len(end as u64).await?;
            file.sync().await?;
        }
        if dirty || (bytes.len() as u64) < self.size {
            file.allocate(self.size.max(end as u64)).await?;
        }
        write_chunks(file, &bytes[..end]).await?;
        file.sync().await
    }
}

async fn write_chunks(file: &dyn File, bytes: &[u8]) -> io::Result<()> {
    for (at, chunk) in (0..).step_by(WRITE_BYTES).zip(bytes.chunks(WRITE_BYTES)) {
        file.write_at(at, chunk.to_vec()).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{shared::testing::Memory, storage::disk::read_whole};

    #[tokio::test]
    async fn a_segment_keeps_its_records_and_loses_its_torn_tail_whatever_its_length() {
        let size = 2 * WRITE_BYTES + 100;
        let whole: Vec<_> = (0..size).map(|at| (at % 251 + 1) as u8).collect();
        for end in [8, WRITE_BYTES - 1, WRITE_BYTES, WRITE_BYTES + 1, 2 * WRITE_BYTES + 1] {
            let (disk, dir) = (Memory::default(), Path::new("/wal"));
            let segment = Segment { disk: &disk, dir, sequence: 0, first: Index(0), size: size as u64 };
            let torn = &whole[..end + 50];
            let old = segment.create(torn.to_vec()).await.unwrap();
            let new = segment.rewrite_tail(&old, torn, end).await.unwrap();
            segment.repair(&*old, torn, end).await.unwrap();
            let right = [&whole[..end], &vec![0; size - end]].concat();
            assert!(read_whole(&*new).await.unwrap() == right, "{end} bytes, in a new file");
            assert!(read_whole(&*old).await.unwrap() == right, "{end} bytes, in place");
        }
    }
}
