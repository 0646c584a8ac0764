//! Creates the file of a segment, and rewrites the last one at a restart.
use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use detcd_core::{format::wal as format, types::Index};
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    error::Failure,
    runtime::host::{Disk, File, Open, is_full},
    storage::disk::failed,
};

/// The size of each read that checks the bytes after a segment's last record.
const READ_BYTES: usize = 1 << 20;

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

/// The last segment, as a restart has read it.
pub struct Tail {
    pub file: Arc<dyn File>,
    /// The length of the file.
    length: usize,
    /// The pieces of the file, which follow each other from its beginning to the end of its records. There is at least
    /// one.
    pieces: Vec<Piece>,
    /// The offset at which its records end.
    pub end: usize,
}

/// A range of a segment.
pub struct Piece {
    offset: usize,
    /// The number of bytes of this piece that belong to the segment's records.
    used: usize,
    content: Content,
}

enum Content {
    InMemory(Bytes),
    /// The piece is not kept in memory, and is read from the file again when it is needed. It must then still have the
    /// same hash, because after a failed fsync the kernel may drop pages at any time.
    OnDisk {
        file: Arc<dyn File>,
        len: usize,
        hash: u64,
    },
}

impl Tail {
    pub fn new(file: Arc<dyn File>, length: usize, mut pieces: Vec<Piece>, end: usize) -> Tail {
        pieces.iter_mut().for_each(|piece| piece.used = piece.used.min(end.saturating_sub(piece.offset)));
        pieces.retain(|piece| piece.used > 0);
        Tail { file, length, pieces, end }
    }

    /// Returns whether anything but zeros follows the records.
    async fn is_torn(&self) -> io::Result<bool> {
        for offset in (self.end..self.length).step_by(READ_BYTES) {
            let bytes = self.file.read_at(offset as u64, READ_BYTES.min(self.length - offset)).await?;
            if bytes.iter().any(|byte| *byte != 0) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

impl Piece {
    pub fn in_memory(offset: usize, bytes: Bytes) -> Piece {
        Piece { offset, used: bytes.len(), content: Content::InMemory(bytes) }
    }

    /// Makes a piece that keeps only the hash of `bytes`, which were read from `file` at this offset.
    pub fn on_disk(file: &Arc<dyn File>, offset: usize, bytes: &[u8]) -> Piece {
        let content = Content::OnDisk { file: file.clone(), len: bytes.len(), hash: xxh3_64(bytes) };
        Piece { offset, used: bytes.len(), content }
    }

    async fn bytes(&self) -> io::Result<Vec<u8>> {
        match &self.content {
            Content::InMemory(bytes) => Ok(bytes[..self.used].to_vec()),
            Content::OnDisk { file, len, hash } => {
                let mut bytes = file.read_at(self.offset as u64, *len).await?;
                if xxh3_64(&bytes) != *hash {
                    let text = format!("its bytes from offset {} on differ between two reads", self.offset);
                    return Err(io::Error::other(text));
                }
                bytes.truncate(self.used);
                Ok(bytes)
            }
        }
    }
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
        let file = self.write(self.create_temporary().await?, &[Piece::in_memory(0, bytes.into())]).await?;
        self.publish().await?;
        Ok(file)
    }

    /// Rewrites an existing segment. After its records only zeros remain. If the disk has no room for a second file,
    /// the old one is repaired in place.
    ///
    /// Even a repair in place first creates the empty temporary file, so the disk must have room for that. This makes
    /// sure that the rename which gave the segment its name becomes durable: if the directory sync after that rename
    /// failed, a later sync helps only after the source or target name has changed again.
    pub async fn rewrite_tail(&self, tail: &Tail) -> Result<Arc<dyn File>, Failure> {
        let empty = match self.create_temporary().await {
            Err(Failure::Disk { error, .. }) if is_full(&error) => {
                // Free some space and retry. The previous process may have filled the disk with the unfinished
                // temporary file of the next segment.
                Segment { sequence: self.sequence + 1, ..*self }.remove_temporary().await?;
                self.create_temporary().await?
            }
            created => created?,
        };
        match self.write(empty, &tail.pieces).await {
            Ok(again) => {
                self.publish().await?;
                Ok(again)
            }
            Err(Failure::Disk { error, .. }) if is_full(&error) => {
                self.remove_temporary().await?;
                let path = self.path();
                self.repair(tail).await.map_err(|error| failed("repair", &path, error))?;
                self.disk.sync_dir(self.dir).await.map_err(|error| failed("sync", self.dir, error))?;
                Ok(tail.file.clone())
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
    async fn write(&self, file: Arc<dyn File>, pieces: &[Piece]) -> Result<Arc<dyn File>, Failure> {
        let temporary = self.temporary();
        let fail = |action, error| failed(action, &temporary, error);
        let last = pieces.last().expect("a segment has records");
        let length = self.size.max((last.offset + last.used) as u64);
        file.allocate(length).await.map_err(|error| fail("allocate space for", error))?;
        for piece in pieces {
            let bytes = piece.bytes().await.map_err(|error| failed("read", &self.path(), error))?;
            let offset = piece.offset as u64;
            let written =
                if piece.offset == last.offset { file.write_sync(offset, bytes) } else { file.write_at(offset, bytes) };
            written.await.map_err(|error| fail("write", error))?;
        }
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
    pub async fn repair(&self, tail: &Tail) -> io::Result<()> {
        let file = &tail.file;
        let (last, earlier) = tail.pieces.split_last().expect("a segment has records");
        // This piece may reach beyond the records, so it is read before the file is truncated.
        let last_bytes = last.bytes().await?;
        let is_torn = tail.is_torn().await?;
        if is_torn {
            file.set_len(tail.end as u64).await?;
            file.sync().await?;
        }
        if is_torn || (tail.length as u64) < self.size {
            file.allocate(self.size.max(tail.end as u64)).await?;
        }
        for piece in earlier {
            file.write_at(piece.offset as u64, piece.bytes().await?).await?;
        }
        file.write_at(last.offset as u64, last_bytes).await?;
        file.sync().await
    }
}
