//! Writes the file of a snapshot, which carries its own checksum.
//!
//! bbolt's pages have no checksum, so the file has one for all of them. It is in [`CHECKSUM_PLACE`], bytes of the first
//! page that bbolt does not use. While the checksum is computed, these bytes are zero.
//!
//! The checksum is not in a second file, because two tasks may write snapshots of one index, and one rename must
//! replace data and checksum together.
//!
//! If etcd changes the file, it leaves the checksum as it was. `load.rs` recognises such a file by its transaction
//! number.
use std::{io, path::Path, sync::Arc};

use detcd_core::format::bbolt::CHECKSUM_PLACE;
use xxhash_rust::xxh3::Xxh3;

use crate::runtime::host::{Disk, File, Open};

/// Detects bit rot in a snapshot file and damage on the way between members. It is XXH3 with 128 bits: fast, because a
/// snapshot is large, and not meant to withstand an attacker.
#[derive(Default)]
pub struct Checksum(Xxh3);

impl Checksum {
    pub const BYTES: usize = 16;

    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// Returns the checksum of all bytes so far, in the byte order in which `xxhsum` prints it.
    pub fn bytes(&self) -> [u8; Checksum::BYTES] {
        self.0.digest128().to_be_bytes()
    }
}

const _: () = assert!(CHECKSUM_PLACE.end - CHECKSUM_PLACE.start == Checksum::BYTES);

/// A file that is being written, from its beginning to its end.
pub struct NewFile {
    file: Arc<dyn File>,
    offset: u64,
    checksum: Checksum,
}

impl NewFile {
    /// Creates the file. The caller must be the only one to use this path.
    pub async fn create(disk: &dyn Disk, path: &Path) -> io::Result<NewFile> {
        let file = disk.open(path, Open::Create).await?;
        Ok(NewFile { file, offset: 0, checksum: Checksum::default() })
    }

    /// Preallocates `len` bytes. That way a full disk is noticed at once, and the WAL's fsyncs do not have to wait for
    /// the metadata updates of a growing file.
    pub async fn allocate(&self, len: u64) -> io::Result<()> {
        self.file.allocate(len).await
    }

    /// Appends bytes of a bbolt file, in which [`CHECKSUM_PLACE`] is zero.
    pub async fn append(&mut self, bytes: Vec<u8>) -> io::Result<()> {
        self.checksum.update(&bytes);
        let len = bytes.len() as u64;
        self.file.write_at(self.offset, bytes).await?;
        self.offset += len;
        Ok(())
    }

    pub fn len(&self) -> u64 {
        self.offset
    }

    /// Returns the checksum of what was appended.
    pub fn checksum(&self) -> [u8; Checksum::BYTES] {
        self.checksum.bytes()
    }

    /// Puts the checksum into its place. The file is durable when this returns.
    pub async fn finish(self) -> io::Result<()> {
        self.file.write_at(CHECKSUM_PLACE.start as u64, self.checksum().to_vec()).await?;
        self.file.sync().await
    }
}
