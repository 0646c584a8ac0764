//! Temporary directories, digests of directories, and the positions of records in an etcd WAL.
use std::{
    fs,
    io::{self, Read},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    process::Command,
};
use tempfile::TempDir;

pub fn temp_dir() -> TempDir {
    tempfile::Builder::new().prefix("detcd-test-").tempdir().expect("a temporary directory")
}

/// Compiles the C code in `functions` into a shared library, which overrides libc functions when it is loaded with
/// `LD_PRELOAD`.
pub fn library(dir: &Path, functions: &str) -> PathBuf {
    let [source, library] = ["functions.c", "functions.so"].map(|name| dir.join(name));
    fs::write(&source, format!("#define _GNU_SOURCE\n#include <unistd.h>\n{functions}\n")).expect("a file");
    let compiled = Command::new("cc").args(["-shared", "-fPIC", "-o"]).args([&library, &source]).status();
    assert!(compiled.expect("a C compiler").success(), "{functions}");
    library
}

/// The state of a file or directory. If it is equal before and after an action, the action has not changed the file.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Entry {
    pub path: PathBuf,
    /// The inode reveals a file that was replaced by another with the same content.
    pub inode: u64,
    pub mode: u32,
    pub bytes: u64,
    pub crc: u32,
}

/// Returns the state of `root` and everything below it, sorted. The result is empty if `root` does not exist.
pub fn digest(root: &Path) -> Vec<Entry> {
    let mut entries = Vec::new();
    if root.exists() {
        walk(root, &mut entries).unwrap_or_else(|e| panic!("cannot read {}: {e}", root.display()));
    }
    entries.sort();
    entries
}

fn walk(path: &Path, entries: &mut Vec<Entry>) -> io::Result<()> {
    let metadata = fs::symlink_metadata(path)?;
    let (mut bytes, mut crc) = (0, 0);
    if metadata.is_dir() {
        for child in fs::read_dir(path)? {
            walk(&child?.path(), entries)?;
        }
    } else {
        (bytes, crc) = (metadata.len(), file_crc(path)?);
    }
    entries.push(Entry { path: path.to_owned(), inode: metadata.ino(), mode: metadata.mode(), bytes, crc });
    Ok(())
}

fn file_crc(path: &Path) -> io::Result<u32> {
    let (mut file, mut buffer, mut crc) = (fs::File::open(path)?, vec![0; 1 << 20], 0);
    loop {
        match file.read(&mut buffer)? {
            0 => return Ok(crc),
            n => crc = crc32c::crc32c_append(crc, &buffer[..n]),
        }
    }
}

/// Returns the offset and length of each record in an etcd WAL segment, without its header.
///
/// ```text
/// | length: u56 LE, bytes | 0x80 + pad: u8, or 0 | record: length bytes | pad: zeros up to 8-byte alignment |
/// ```
/// A length of zero marks the end of the WAL.
pub fn wal_records(segment: &[u8]) -> Vec<(usize, usize)> {
    let (mut records, mut offset) = (Vec::new(), 0);
    while let Some(header) = segment.get(offset..).and_then(|rest| rest.first_chunk::<8>()) {
        let field = u64::from_le_bytes(*header);
        let length = (field & ((1 << 56) - 1)) as usize;
        if length == 0 {
            break;
        }
        records.push((offset + 8, length));
        offset += 8 + length.next_multiple_of(8);
    }
    records
}

/// Returns the files in a directory that have this extension, sorted by name.
pub fn with_extension(dir: &Path, extension: &str) -> Vec<PathBuf> {
    let list = fs::read_dir(dir).unwrap_or_else(|e| panic!("cannot list {}: {e}", dir.display()));
    let paths = list.map(|entry| entry.expect("an entry").path());
    let mut paths: Vec<_> = paths.filter(|path| path.extension().is_some_and(|e| e == extension)).collect();
    paths.sort();
    paths
}
