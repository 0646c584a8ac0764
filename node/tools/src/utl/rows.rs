//! Holds all rows of a backend in memory, so that a command can change some of them and write a new file.
use std::{collections::BTreeMap, fs::File, io::Write, os::unix::fs::FileExt, path::Path};

use detcd_core::{
    format::bbolt::{self, CHECKSUM_PLACE, Totals, Writer},
    mvcc::{RowKey, RowValue},
    state_machine::backend::{BUCKETS, BackendError, KEY},
};
use detcd_node::storage::snapshots::Checksum;

use super::backend::{Backend, Item};
use crate::{
    error::{Error, Result},
    progress::Progress,
};

const CHUNK_BYTES: usize = 1 << 20;

/// The rows of one bucket, sorted by key. Each row is a single allocation, so it takes less memory than a record in a
/// running member.
#[derive(Default)]
pub struct Bucket(Vec<StoredRow>);

/// A row in one allocation: two bytes with the key's length, then the key, then the value.
struct StoredRow(Box<[u8]>);

pub struct Rows(BTreeMap<&'static str, Bucket>);

pub struct Row<'a> {
    key: &'a [u8],
    value: &'a [u8],
}

impl StoredRow {
    fn new(key: &[u8], value: &[u8]) -> StoredRow {
        let length = u16::try_from(key.len()).expect("a key of bbolt has at most 32 KiB");
        StoredRow([&length.to_le_bytes(), key, value].concat().into())
    }

    fn row(&self) -> Row<'_> {
        let (length, rest) = self.0.split_first_chunk().expect("a row begins with a length");
        let (key, value) = rest.split_at(usize::from(u16::from_le_bytes(*length)));
        Row { key, value }
    }
}

impl Bucket {
    pub fn clear(&mut self) {
        self.0.clear();
    }

    pub fn remove(&mut self, key: &[u8]) {
        if let Ok(at) = self.find(key) {
            self.0.remove(at);
        }
    }

    pub fn last_key(&self) -> Option<&[u8]> {
        self.0.last().map(|last| last.row().key)
    }

    /// Searches for the row with this key. Returns `Ok` with its index, or `Err` with the index at which it would be
    /// inserted.
    fn find(&self, key: &[u8]) -> std::result::Result<usize, usize> {
        // Skip the search if the key is above the last one. This is the usual case, because a file's rows come in
        // order.
        match self.last_key() < Some(key) {
            true => Err(self.0.len()),
            false => self.0.binary_search_by(|stored| stored.row().key.cmp(key)),
        }
    }
}

impl Rows {
    pub fn load(backend: &Backend) -> Result<(Rows, Totals)> {
        let mut rows = Rows(BUCKETS.iter().map(|name| (*name, Bucket::default())).collect());
        let totals = backend.read(&mut |item| {
            let Item::Row { bucket, key, value } = item else { return Ok(()) };
            if bucket == KEY {
                let parsed = RowKey::parse(key).and_then(|_| RowValue::parse(value));
                parsed.map_err(|reason| BackendError::Row { bucket: KEY.into(), key: key.to_vec(), reason })?;
            }
            rows.put(bucket, key, value);
            Ok(())
        })?;
        Ok((rows, totals))
    }

    pub fn bucket(&mut self, name: &str) -> &mut Bucket {
        self.0.get_mut(name).expect("all buckets exist")
    }

    pub fn get(&self, bucket: &str, key: &[u8]) -> Option<&[u8]> {
        let bucket = &self.0[bucket];
        bucket.find(key).ok().map(|at| bucket.0[at].row().value)
    }

    pub fn put(&mut self, bucket: &str, key: &[u8], value: &[u8]) {
        let bucket = self.bucket(bucket);
        match bucket.find(key) {
            Ok(at) => bucket.0[at] = StoredRow::new(key, value),
            Err(at) => bucket.0.insert(at, StoredRow::new(key, value)),
        }
    }

    /// Writes the rows and detcd's checksum to a new file, and syncs the file.
    pub fn write(&self, mut file: File, path: &Path) -> Result<()> {
        let failed = |error| Error::file("write", path, &error);
        let mut writer = Writer::new(self);
        let mut checksum = Checksum::default();
        let mut progress = Progress::new("writing");
        let mut written = 0;
        while let Some(chunk) = writer.next_chunk(CHUNK_BYTES) {
            checksum.update(&chunk);
            file.write_all(&chunk).map_err(failed)?;
            written += chunk.len() as u64;
            progress.show(written, writer.total_len());
        }
        file.write_all_at(&checksum.bytes(), CHECKSUM_PLACE.start as u64).and_then(|()| file.sync_all()).map_err(failed)
    }
}

impl bbolt::Source for &Rows {
    type Row<'a>
        = Row<'a>
    where
        Self: 'a;

    fn buckets(&self) -> &'static [&'static str] {
        BUCKETS
    }

    fn rows<'a>(&'a self, bucket: &'static str, after: Option<&[u8]>) -> bbolt::Rows<'a, Row<'a>> {
        let rows = &self.0[bucket].0;
        let first = rows.partition_point(|stored| Some(stored.row().key) <= after);
        Box::new(rows[first..].iter().map(StoredRow::row))
    }
}

impl bbolt::Row for Row<'_> {
    fn key(&self) -> &[u8] {
        self.key
    }

    fn value_len(&self) -> usize {
        self.value.len()
    }

    fn put_value(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.value);
    }
}
