//! A member's disk is kept in memory. madsim's own files would not do, because they have no directories and cannot be
//! renamed or removed.
//!
//! Each operation takes effect and is durable as soon as it is called, so a kill loses nothing. There are no disk
//! faults.
use std::{
    collections::{BTreeMap, BTreeSet},
    future::ready,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use detcd_node::runtime::host::{BoxFuture, Disk, File, Open};
use parking_lot::Mutex;

/// A sync takes time, so that a kill can come between a write and its acknowledgement.
const SYNC_TIME: Duration = Duration::from_millis(1);

/// Clones refer to the same disk.
#[derive(Clone, Default)]
pub struct MemoryDisk(Arc<Mutex<Tree>>);

#[derive(Default)]
struct Tree {
    dirs: BTreeSet<PathBuf>,
    files: BTreeMap<PathBuf, Arc<MemoryFile>>,
}

impl Disk for MemoryDisk {
    fn create_dir_all<'a>(&'a self, dir: &'a Path) -> BoxFuture<'a, io::Result<()>> {
        self.0.lock().dirs.extend(dir.ancestors().map(Path::to_owned));
        done(Ok(()))
    }

    fn list<'a>(&'a self, dir: &'a Path) -> BoxFuture<'a, io::Result<Vec<String>>> {
        let tree = self.0.lock();
        if !tree.dirs.contains(dir) {
            return done(Err(ErrorKind::NotFound.into()));
        }
        let paths = tree.dirs.iter().chain(tree.files.keys()).filter(|path| path.parent() == Some(dir));
        let mut names: Vec<String> = paths.filter_map(|path| Some(path.file_name()?.to_str()?.to_owned())).collect();
        names.sort();
        done(Ok(names))
    }

    fn open<'a>(&'a self, path: &'a Path, how: Open) -> BoxFuture<'a, io::Result<Arc<dyn File>>> {
        let mut tree = self.0.lock();
        let has_dir = path.parent().is_some_and(|dir| tree.dirs.contains(dir));
        done::<Arc<dyn File>>(match (how, tree.files.get(path)) {
            (Open::Read | Open::Write, Some(file)) => Ok(file.clone()),
            (Open::Create, Some(_)) => Err(ErrorKind::AlreadyExists.into()),
            (Open::Create, None) if has_dir => Ok(tree.files.entry(path.to_owned()).or_default().clone()),
            (_, None) => Err(ErrorKind::NotFound.into()),
        })
    }

    /// This renames only files, because a member never renames a directory.
    fn rename<'a>(&'a self, from: &'a Path, to: &'a Path) -> BoxFuture<'a, io::Result<()>> {
        let mut tree = self.0.lock();
        let Some(file) = tree.files.remove(from) else { return done(Err(ErrorKind::NotFound.into())) };
        tree.files.insert(to.to_owned(), file);
        done(Ok(()))
    }

    fn remove<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, io::Result<()>> {
        done(self.0.lock().files.remove(path).map(drop).ok_or(ErrorKind::NotFound.into()))
    }

    fn sync_dir<'a>(&'a self, _: &'a Path) -> BoxFuture<'a, io::Result<()>> {
        synced()
    }
}

#[derive(Default)]
struct MemoryFile(Mutex<Vec<u8>>);

impl MemoryFile {
    fn grow(&self, len: usize) {
        let mut bytes = self.0.lock();
        // `resize` is avoided, because in an unoptimised build it makes a function call for each byte.
        let zeros = vec![0; len.saturating_sub(bytes.len())];
        bytes.extend_from_slice(&zeros);
    }

    fn write(&self, offset: usize, data: &[u8]) {
        let end = offset + data.len();
        self.grow(end);
        self.0.lock()[offset..end].copy_from_slice(data);
    }
}

impl File for MemoryFile {
    fn len(&self) -> BoxFuture<'_, io::Result<u64>> {
        done(Ok(self.0.lock().len() as u64))
    }

    fn read_at(&self, offset: u64, len: usize) -> BoxFuture<'_, io::Result<Vec<u8>>> {
        let bytes = self.0.lock();
        let rest = bytes.get(offset as usize..).unwrap_or_default();
        done(Ok(rest[..len.min(rest.len())].to_vec()))
    }

    fn read_now(&self, offset: u64, len: usize, out: &mut Vec<u8>) -> io::Result<()> {
        let bytes = self.0.lock();
        out.extend_from_slice(bytes.get(offset as usize..offset as usize + len).ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn write_at(&self, offset: u64, data: Vec<u8>) -> BoxFuture<'_, io::Result<()>> {
        self.write(offset as usize, &data);
        done(Ok(()))
    }

    fn set_len(&self, len: u64) -> BoxFuture<'_, io::Result<()>> {
        self.0.lock().truncate(len as usize);
        self.allocate(len)
    }

    fn allocate(&self, len: u64) -> BoxFuture<'_, io::Result<()>> {
        self.grow(len as usize);
        done(Ok(()))
    }

    fn sync(&self) -> BoxFuture<'_, io::Result<()>> {
        synced()
    }

    fn write_sync(&self, offset: u64, data: Vec<u8>) -> BoxFuture<'_, io::Result<()>> {
        self.write(offset as usize, &data);
        synced()
    }
}

fn done<T: Send + 'static>(result: io::Result<T>) -> BoxFuture<'static, io::Result<T>> {
    Box::pin(ready(result))
}

fn synced() -> BoxFuture<'static, io::Result<()>> {
    Box::pin(async {
        madsim::time::sleep(SYNC_TIME).await;
        Ok(())
    })
}
