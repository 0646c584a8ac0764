//! Reads a snapshot or a member's `db`, and refuses one that is damaged or in another format.
//!
//! | file | what is checked besides the structure |
//! |---|---|
//! | from `snapshot save` | the SHA-256 at its end |
//! | `db` of detcd | the checksum in its first page |
//! | `db` of etcd | nothing, because it has no checksum |
use std::{
    fs::File,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

use detcd_core::{
    format::bbolt::{CHECKSUM_PLACE, Next, Reader, TRANSACTION, Totals},
    state_machine::backend::{BUCKETS, BackendError, KEY, META, hex},
};
use detcd_node::storage::snapshots::Checksum;
use sha2::{Digest, Sha256};

use crate::{
    error::{Error, Result},
    progress::Progress,
};

const HASH_BYTES: u64 = 32;
/// The size of every bbolt file is a multiple of this number. The remainder of a file's size therefore shows whether a
/// hash is appended to it.
const SECTOR_BYTES: u64 = 512;
const CHUNK_BYTES: u64 = 1 << 20;
/// The offset and the magic bytes by which gzip, zstd, xz, zip, bzip2 and tar files are recognised.
const ARCHIVES: [(usize, &[u8]); 6] =
    [(0, b"\x1f\x8b"), (0, b"\x28\xb5\x2f\xfd"), (0, b"\xfd7z"), (0, b"PK"), (0, b"BZh"), (257, b"ustar")];

pub struct Backend {
    pub path: PathBuf,
    file: File,
    /// The size of the file without the hash.
    bytes: u64,
    pub has_hash: bool,
}

/// The start of a bucket, or one of its rows, in a backend file. Items are read in file order.
pub enum Item<'a> {
    Bucket(&'static str),
    Row { bucket: &'static str, key: &'a [u8], value: &'a [u8] },
}

impl Backend {
    pub fn open(path: &Path) -> Result<Backend> {
        let metadata = path.metadata().map_err(|error| Error::file("stat", path, &error))?;
        if !metadata.is_file() {
            let advice = "name a file of `snapshot save`, or member/snap/db in a data directory";
            return Err(Error::failed(format!("{} is not a regular file", path.display())).advise(advice));
        }
        let file = File::open(path).map_err(|error| Error::file("open", path, &error))?;
        let has_hash = metadata.len() % SECTOR_BYTES == HASH_BYTES;
        let backend = Backend {
            path: path.to_owned(),
            file,
            bytes: metadata.len() - if has_hash { HASH_BYTES } else { 0 },
            has_hash,
        };
        let beginning = backend.read_at(0, metadata.len().min(SECTOR_BYTES))?;
        let has = |(offset, mark): &(usize, &[u8])| beginning.get(*offset..).is_some_and(|rest| rest.starts_with(mark));
        if beginning.is_empty() {
            return Err(backend.damaged("it is empty"));
        }
        if ARCHIVES.iter().any(has) {
            return Err(backend.damaged("it is compressed, or an archive").advise("unpack it first"));
        }
        Ok(backend)
    }

    /// Verifies the SHA-256 hash at the end of the file, if the file has one.
    pub fn check_hash(&self) -> Result<()> {
        if !self.bytes.is_multiple_of(SECTOR_BYTES) {
            return Err(self.damaged("its size is not that of a whole snapshot"));
        }
        if !self.has_hash {
            return Ok(());
        }
        let mut hash = Sha256::new();
        self.each_chunk(self.bytes, &mut |_, chunk| hash.update(chunk))?;
        let expected = self.read_at(self.bytes, HASH_BYTES)?;
        let got = hash.finalize();
        if expected != got[..] {
            let advice = format!("{} was changed after it was saved; use another backup", self.path.display());
            return Err(Error::failed(format!("expected sha256 {}, got {}", hex(&expected), hex(&got))).advise(advice));
        }
        Ok(())
    }

    /// Passes each item of the file to `each`. Damage may be found only at the end, so the caller must not trust the
    /// items unless this returns `Ok`.
    pub fn read(&self, each: &mut dyn FnMut(Item<'_>) -> std::result::Result<(), BackendError>) -> Result<Totals> {
        let mut reader = Reader::new(self.bytes);
        let mut buckets = Vec::new();
        let mut progress = Progress::new("reading");
        let mut bytes_read = 0;
        let totals = loop {
            let item = match reader.pull().map_err(|damage| self.damaged(damage))? {
                Next::Bytes { offset, len } => {
                    reader.give(self.read_at(offset, len as u64)?.into());
                    bytes_read += len as u64;
                    progress.show(bytes_read, self.bytes);
                    continue;
                }
                Next::Bucket(name) => {
                    let foreign =
                        || self.damaged(format_args!("etcd has no bucket {:?}", String::from_utf8_lossy(name)));
                    let bucket = *BUCKETS.iter().find(|known| known.as_bytes() == name).ok_or_else(foreign)?;
                    buckets.push(bucket);
                    Item::Bucket(bucket)
                }
                Next::Row { key, value, .. } => {
                    Item::Row { bucket: buckets.last().expect("a bucket comes first"), key, value }
                }
                Next::End(totals) => break totals,
            };
            each(item).map_err(|error| self.damaged(error))?;
        };
        drop(progress);
        if let Some(lacking) = [KEY, META].iter().find(|needed| !buckets.contains(needed)) {
            return Err(self.damaged(format_args!("it lacks the bucket {lacking:?}")));
        }
        self.check_checksum(&totals)?;
        Ok(totals)
    }

    /// Whether the file has a checksum from detcd that still applies. It no longer applies once etcd has modified the
    /// file.
    pub fn has_checksum(&self, totals: &Totals) -> Result<bool> {
        Ok(totals.transaction == TRANSACTION && self.carried_checksum()? != [0; Checksum::BYTES])
    }

    fn carried_checksum(&self) -> Result<Vec<u8>> {
        self.read_at(CHECKSUM_PLACE.start as u64, Checksum::BYTES as u64)
    }

    fn check_checksum(&self, totals: &Totals) -> Result<()> {
        if totals.transaction == TRANSACTION - 1 {
            return Err(self.damaged("its newer meta page is not valid"));
        }
        if !self.has_checksum(totals)? {
            return Ok(());
        }
        let carried = self.carried_checksum()?;
        let mut checksum = Checksum::default();
        self.each_chunk(totals.bytes, &mut |offset, chunk| {
            if offset == 0 {
                chunk[CHECKSUM_PLACE].fill(0);
            }
            checksum.update(chunk);
        })?;
        if carried != checksum.bytes() {
            return Err(self.damaged(format_args!(
                "its checksum is {}, but it carries {}",
                hex(&checksum.bytes()),
                hex(&carried)
            )));
        }
        Ok(())
    }

    /// Reads the first `end` bytes of the file in chunks, and calls `each(offset, bytes)` for every chunk.
    fn each_chunk(&self, end: u64, each: &mut dyn FnMut(u64, &mut [u8])) -> Result<()> {
        let mut progress = Progress::new("checking");
        for offset in (0..end).step_by(CHUNK_BYTES as usize) {
            each(offset, &mut self.read_at(offset, CHUNK_BYTES.min(end - offset))?);
            progress.show(offset, end);
        }
        Ok(())
    }

    fn read_at(&self, offset: u64, length: u64) -> Result<Vec<u8>> {
        let mut bytes = vec![0; length as usize];
        self.file.read_exact_at(&mut bytes, offset).map_err(|error| Error::file("read", &self.path, &error))?;
        Ok(bytes)
    }

    pub fn damaged(&self, reason: impl std::fmt::Display) -> Error {
        let text = format!("{} is damaged, or is no file of etcd: {reason}", self.path.display());
        Error::failed(text).advise("nothing was written; check that the file was copied whole, or use another backup")
    }
}
