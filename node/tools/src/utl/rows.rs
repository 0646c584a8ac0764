//! All rows of a backend in memory, to change some and write a new file.
use std::{
    collections::BTreeMap,
    fs::File,
    io::Write,
    ops::Bound::{Excluded, Unbounded},
    os::unix::fs::FileExt,
    path::Path,
};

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

pub type Bucket = BTreeMap<Box<[u8]>, Box<[u8]>>;

pub struct Rows(BTreeMap<&'static str, Bucket>);

pub struct Row<'a> {
    key: &'a [u8],
    value: &'a [u8],
}

impl Rows {
    pub fn load(backend: &Backend) -> Result<(Rows, Totals)> {
        let mut rows = Rows(BUCKETS.iter().map(|name| (*name, Bucket::new())).collect());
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
        self.0[bucket].get(key).map(|value| &**value)
    }

    pub fn put(&mut self, bucket: &str, key: &[u8], value: &[u8]) {
        self.bucket(bucket).insert(key.into(), value.into());
    }

    /// Fills a new file, with detcd's checksum, and makes it durable.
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
        let rows = self.0[bucket].range::<[u8], _>((after.map_or(Unbounded, Excluded), Unbounded));
        Box::new(rows.map(|(key, value)| Row { key, value }))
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
