//! Damages the files of a machine on which nothing runs. Unlike random bit rot, this damage targets the bytes that give
//! a file its structure.
use std::path::{Path, PathBuf};

use bytes::Bytes;
use detcd_core::format::wal::{Reader, Record, Writer};
use detcd_node::runtime::host::Open;
use detcd_world::{
    disk::{SECTOR, SimDisk},
    seed::Draw,
};
use xxhash_rust::xxh3::Xxh3;

pub const MEMBER_DIR: &str = "/data/member";
pub const LOG: &str = "/data/member/wal";
pub const SNAPSHOTS: &str = "/data/member/snap";
pub const DB: &str = "/data/member/snap/db";
const DIRECTORY_ID: &str = "/data/member/directory.json";
/// Names for stray files to plant in a data directory. They resemble the names of snapshots and WAL segments.
const STRAY_FILES: [&str; 6] = [
    "snap/old.snap",
    "snap/x-1.snap",
    "snap/0000000000000001-x.snap",
    "wal/old.wal",
    "wal/x-1.wal",
    "wal/0000000000000001-x.wal",
];
/// The size of the length field with which a WAL record begins.
const LENGTH_BYTES: u64 = 8;
const PAGE_BYTES: u64 = 4_096;
/// The size of a bbolt page's header and the descriptors of its first rows.
const PAGE_HEAD_BYTES: u64 = 80;

/// Damages a random file in a random way, and returns a description of the damage. A member must notice the damage,
/// unless it does not need the damaged bytes.
pub async fn anything(disk: &SimDisk, draw: &mut Draw) -> String {
    let segments = list(disk, LOG).await;
    let snapshots = list(disk, SNAPSHOTS).await;
    let all = [&segments[..], &snapshots, &[DIRECTORY_ID.into()]].concat();
    let file = draw.one_of(&all);
    let len = disk.contents(&file).map_or(0, |bytes| bytes.len() as u64);
    // The last WAL segment is never removed or truncated, because a member could not tell that from an interrupted
    // write.
    let may_be_lost = Some(&file) != segments.last();
    let path = file.display();
    match draw.below(15) {
        0 if may_be_lost => {
            let _ = disk.remove_file(&file); // The removal may fail, because etcd's directories have no id file.
            format!("{path} is missing")
        }
        1 if may_be_lost => {
            let len = draw.below(len + 1);
            let _ = disk.cut_tail(&file, len);
            format!("{path} ends after {len} bytes")
        }
        2 => {
            let sector = draw.below(len.div_ceil(SECTOR).max(1));
            let _ = disk.break_sectors(&file, sector..sector + 1);
            format!("sector {sector} of {path} cannot be read")
        }
        3 => {
            let stray = draw.one_of(&STRAY_FILES);
            write(disk, &Path::new(MEMBER_DIR).join(stray), b"stray".into()).await;
            format!("{stray} is a stray file")
        }
        12 | 13 if segments.len() > 1 => rewrite_segment(disk, &segments[segments.len() - 2]).await,
        14 if !segments.is_empty() => lose_length(disk, &draw.one_of(&segments), draw),
        4..8 => flip_bit(disk, Path::new(DB), draw),
        _ => flip_bit(disk, &file, draw),
    }
}

/// Parses a WAL segment into `(offset, record)` pairs.
fn records(disk: &SimDisk, segment: &Path) -> Vec<(u64, Record)> {
    let bytes = Bytes::from(disk.contents(segment).unwrap_or_default());
    let mut reader = Reader::new(&bytes, None);
    std::iter::from_fn(|| Some((reader.offset() as u64, reader.read().ok()??))).collect()
}

/// Empties the commands in a segment, but leaves the segment valid in itself. Only the checksum at the start of the
/// next segment reveals the change.
async fn rewrite_segment(disk: &SimDisk, segment: &Path) -> String {
    let (mut writer, mut bytes) = (Writer::new(0), Vec::new());
    for (_, record) in records(disk, segment) {
        match record {
            Record::Crc(crc) => writer = Writer::new(crc),
            Record::Metadata(metadata) => writer.begin(&mut bytes, metadata, Some(Default::default())),
            Record::State(state) => writer.state(&mut bytes, state),
            // A snapshot record without a `conf_state` comes from etcd 3.4, and is left out.
            Record::Snapshot(record) if record.conf_state.is_none() && record.index.0 > 0 => {}
            Record::Snapshot(record) => writer.snapshot(&mut bytes, &record),
            Record::Entry(mut entry) => {
                if entry.entry_type == Default::default() {
                    entry.data = Bytes::new();
                }
                writer.entry(&mut bytes, &entry);
            }
        }
    }
    write(disk, segment, bytes).await;
    format!("{} is of another history", segment.display())
}

/// Zeroes the length of a record, which makes it look like the end of the WAL.
fn lose_length(disk: &SimDisk, segment: &Path, draw: &mut Draw) -> String {
    // A torn write may legitimately lose a length field at the end of a sector, so such offsets are skipped.
    let offsets = records(disk, segment).into_iter().map(|(offset, _)| offset);
    let offsets: Vec<_> = offsets.filter(|offset| !(offset + LENGTH_BYTES).is_multiple_of(SECTOR)).collect();
    if offsets.is_empty() {
        return format!("{} has no data", segment.display());
    }
    let offset = draw.one_of(&offsets);
    // This may fail, because the bytes may not be durable.
    let _ = disk.zero_range(segment, offset..offset + LENGTH_BYTES);
    format!("the length at byte {offset} of {} is 0", segment.display())
}

/// Flips a random bit of the file, either near the start of a page or near a nonzero byte. Returns a description of the
/// damage.
pub fn flip_bit(disk: &SimDisk, file: &Path, draw: &mut Draw) -> String {
    let bytes = disk.contents(file).unwrap_or_default();
    let used: Vec<_> = (0..bytes.len() as u64).filter(|at| bytes[*at as usize] != 0).collect();
    if used.is_empty() {
        return format!("{} has no data", file.display());
    }
    let near = draw.one_of(&used);
    let offset = match draw.below(4) {
        0 => draw.below(bytes.len() as u64) / PAGE_BYTES * PAGE_BYTES + draw.below(PAGE_HEAD_BYTES),
        1 => near / PAGE_BYTES * PAGE_BYTES + draw.below(PAGE_HEAD_BYTES),
        _ => near + draw.below(4),
    };
    let offset = offset.min(bytes.len() as u64 - 1);
    let bit = draw.below(8) as u8;
    let _ = disk.flip_bit(file, offset, bit); // This may fail, because the byte may not be durable.
    format!("bit {bit} of byte {offset} of {} is wrong", file.display())
}

/// Hashes the names and contents of the WAL and snapshot files.
pub async fn fingerprint(disk: &SimDisk) -> u64 {
    let mut hash = Xxh3::new();
    for file in [list(disk, LOG).await, list(disk, SNAPSHOTS).await].concat() {
        hash.update(file.as_os_str().as_encoded_bytes());
        hash.update(&disk.contents(&file).unwrap_or_default());
    }
    hash.digest()
}

/// The files in a directory, without temporary ones.
pub async fn list(disk: &SimDisk, dir: &str) -> Vec<PathBuf> {
    let names = disk.new_process().list(Path::new(dir)).await.unwrap_or_default();
    names.into_iter().filter(|name| !name.ends_with(".tmp")).map(|name| Path::new(dir).join(name)).collect()
}

/// Writes a file durably, with the directories above it.
pub async fn write(disk: &SimDisk, path: &Path, bytes: Vec<u8>) {
    let dir = path.parent().expect("the path is absolute");
    disk.prepare_dir(dir).expect("the disk has space");
    let _ = disk.remove_file(path); // The file may not exist.
    let process = disk.new_process();
    let written = async {
        process.open(path, Open::Create).await?.write_sync(0, bytes).await?;
        process.sync_dir(dir).await
    };
    written.await.expect("the disk has no fault");
}
