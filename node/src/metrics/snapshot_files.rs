//! Measures the fsyncs of snapshot files.
use std::{io, path::Path, sync::Arc};

use super::{Fsyncs, Metrics, Operations, Timer, histogram::Histogram};
use crate::runtime::host::{BoxFuture, Clock, Disk, File, Lock, Open};

/// A disk wrapper that times the fsyncs of newly created `.snap` and `.db` files.
pub struct MeasuredDisk {
    pub disk: Arc<dyn Disk>,
    pub clock: Arc<dyn Clock>,
    pub metrics: Arc<Metrics>,
}

type Syncs = fn(&Operations) -> &Histogram<Fsyncs>;

impl Disk for MeasuredDisk {
    fn create_dir_all<'a>(&'a self, dir: &'a Path) -> BoxFuture<'a, io::Result<()>> {
        self.disk.create_dir_all(dir)
    }

    fn list<'a>(&'a self, dir: &'a Path) -> BoxFuture<'a, io::Result<Vec<String>>> {
        self.disk.list(dir)
    }

    fn open<'a>(&'a self, path: &'a Path, how: Open) -> BoxFuture<'a, io::Result<Arc<dyn File>>> {
        let kind = path.extension().filter(|_| how == Open::Create).and_then(|kind| kind.to_str());
        let syncs: Syncs = match kind {
            Some("snap") => |operations| &operations.snap_syncs,
            Some("db") => |operations| &operations.db_syncs,
            _ => return self.disk.open(path, how),
        };
        Box::pin(async move {
            let file = self.disk.open(path, how).await?;
            let (clock, metrics) = (self.clock.clone(), self.metrics.clone());
            Ok(Arc::new(MeasuredFile { file, syncs, clock, metrics }) as Arc<dyn File>)
        })
    }

    fn rename<'a>(&'a self, from: &'a Path, to: &'a Path) -> BoxFuture<'a, io::Result<()>> {
        self.disk.rename(from, to)
    }

    fn remove<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, io::Result<()>> {
        self.disk.remove(path)
    }

    fn sync_dir<'a>(&'a self, dir: &'a Path) -> BoxFuture<'a, io::Result<()>> {
        self.disk.sync_dir(dir)
    }

    fn free<'a>(&'a self, dir: &'a Path) -> BoxFuture<'a, io::Result<Option<u64>>> {
        self.disk.free(dir)
    }

    fn lock<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, io::Result<Lock>> {
        self.disk.lock(path)
    }
}

struct MeasuredFile {
    file: Arc<dyn File>,
    syncs: Syncs,
    clock: Arc<dyn Clock>,
    metrics: Arc<Metrics>,
}

impl File for MeasuredFile {
    fn len(&self) -> BoxFuture<'_, io::Result<u64>> {
        self.file.len()
    }

    fn read_at(&self, offset: u64, len: usize) -> BoxFuture<'_, io::Result<Vec<u8>>> {
        self.file.read_at(offset, len)
    }

    fn read_now(&self, offset: u64, len: usize, out: &mut Vec<u8>) -> io::Result<()> {
        self.file.read_now(offset, len, out)
    }

    fn write_at(&self, offset: u64, data: Vec<u8>) -> BoxFuture<'_, io::Result<()>> {
        self.file.write_at(offset, data)
    }

    fn set_len(&self, len: u64) -> BoxFuture<'_, io::Result<()>> {
        self.file.set_len(len)
    }

    fn allocate(&self, len: u64) -> BoxFuture<'_, io::Result<()>> {
        self.file.allocate(len)
    }

    fn sync(&self) -> BoxFuture<'_, io::Result<()>> {
        // The operation begins now, even if the caller awaits it later.
        let (timer, syncing) = (Timer::begin(&self.metrics, &self.clock, self.syncs), self.file.sync());
        Box::pin(async move {
            let result = syncing.await;
            drop(timer);
            result
        })
    }

    fn write_sync(&self, offset: u64, data: Vec<u8>) -> BoxFuture<'_, io::Result<()>> {
        self.file.write_sync(offset, data)
    }
}
