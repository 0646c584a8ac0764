//! Reads the segments of a log in parts, so that memory use does not grow with the size of the log.
use std::{
    ops::Range,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use detcd_core::{
    consensus::Entry,
    format::wal::{SECTOR_BYTES, segment_name},
    types::Index,
};

use super::{
    replay::{Part, Progress, Replay},
    segment::{Piece, Tail},
};
use crate::{
    error::Failure,
    long_work::background,
    runtime::host::{Disk, File, Open},
    storage::disk::{failed, open_failed},
};

/// The size of one read in bytes, unless a record is larger.
const PART_BYTES: usize = 1 << 20;

pub struct LogReader {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// The sequence numbers and first indexes of the segments that are not opened yet.
    segments: std::vec::IntoIter<(u64, Index)>,
    /// The mode in which the last segment is opened. All others are opened for reading.
    last: Open,
    current: Option<OpenSegment>,
    /// The approximate number of bytes of entries to keep in memory (see [`Replay::release`]).
    kept_bytes: u64,
    pub replay: Replay,
    /// The total size of the records in the segments that have been read completely, in bytes.
    pub bytes: u64,
    /// The last segment, once it has been read completely.
    pub tail: Option<Tail>,
}

struct OpenSegment {
    file: Arc<dyn File>,
    path: PathBuf,
    length: usize,
    /// The byte range of the file that must be read in order to parse the next frame. The frame begins at `next.start`.
    next: Range<usize>,
    /// The pieces of the segment that were read so far. They are collected only for the last segment.
    pieces: Vec<Piece>,
}

impl LogReader {
    pub fn new(disk: Arc<dyn Disk>, dir: &Path, segments: Vec<(u64, Index)>, last: Open, kept_bytes: u64) -> LogReader {
        LogReader {
            disk,
            dir: dir.to_owned(),
            segments: segments.into_iter(),
            last,
            current: None,
            kept_bytes,
            replay: Replay::default(),
            bytes: 0,
            tail: None,
        }
    }

    /// Reads the next part of the log. Returns the old entries that the replay no longer keeps in memory, or `None`
    /// after the last part.
    pub async fn next(&mut self) -> Result<Option<Vec<Entry>>, Failure> {
        if self.current.is_none() {
            self.current = self.open_next().await?;
        }
        let Some(mut segment) = self.current.take() else { return Ok(None) };
        let is_last = self.segments.as_slice().is_empty();
        let part = segment.read().await?;
        let mut replay = std::mem::take(&mut self.replay);
        let kept_bytes = self.kept_bytes;
        let parse = move || {
            let progress = replay.part(&part, is_last);
            if is_last && let Ok(Progress::Needs(next)) = &progress {
                let passed = &part.bytes[..sector_of(next.start) - part.offset];
                segment.pieces.push(Piece::on_disk(&segment.file, part.offset, passed));
            }
            let released = replay.release(kept_bytes);
            (replay, segment, part, progress, released)
        };
        let (replay, mut segment, part, progress, released) = background::run(parse).await;
        self.replay = replay;
        match progress {
            Ok(Progress::Needs(next)) => self.current = Some(OpenSegment { next, ..segment }),
            Ok(Progress::EndsAt(end)) => {
                self.bytes += end as u64;
                segment.pieces.push(Piece::in_memory(part.offset, part.bytes));
                self.tail = is_last.then(|| Tail::new(segment.file, segment.length, segment.pieces, end));
            }
            Err(damage) => {
                let offset = damage.offset as u64;
                return Err(Failure::Damaged { path: segment.path, offset, reason: damage.reason });
            }
        }
        Ok(Some(released))
    }

    async fn open_next(&mut self) -> Result<Option<OpenSegment>, Failure> {
        let Some((sequence, first)) = self.segments.next() else { return Ok(None) };
        let path = self.dir.join(segment_name(sequence, first));
        let how = if self.segments.as_slice().is_empty() { self.last } else { Open::Read };
        let file = self.disk.open(&path, how).await.map_err(|error| open_failed(&path, error))?;
        let length = file.len().await.map_err(|error| failed("read", &path, error))? as usize;
        Ok(Some(OpenSegment { file, path, length, next: 0..0, pieces: Vec::new() }))
    }
}

impl OpenSegment {
    async fn read(&self) -> Result<Part, Failure> {
        let offset = sector_of(self.next.start);
        // Read at least one sector beyond the next frame. That sector has the length of the following record, which may
        // be large too.
        let end = (offset + PART_BYTES).max(self.next.end + SECTOR_BYTES).min(self.length);
        let read = self.file.read_at(offset as u64, end - offset).await;
        let bytes = Bytes::from(read.map_err(|error| failed("read", &self.path, error))?);
        if bytes.len() < end - offset {
            return Err(failed("read", &self.path, std::io::ErrorKind::UnexpectedEof.into()));
        }
        Ok(Part { bytes, offset, next: self.next.start, ends_file: end == self.length })
    }
}

fn sector_of(offset: usize) -> usize {
    offset / SECTOR_BYTES * SECTOR_BYTES
}

#[cfg(test)]
mod tests {
    use detcd_core::{
        format::wal::{HardState, Metadata, Writer},
        types::{ClusterId, MemberId, Term},
    };

    use super::*;
    use crate::{
        shared::testing::Memory,
        storage::{disk::read_whole, wal::segment::Segment},
    };

    const DIR: &str = "/wal";
    const SIZE: usize = 8 * PART_BYTES;

    /// Committed entries with data of these sizes.
    fn records(sizes: &[usize]) -> Vec<u8> {
        let mut writer = Writer::new(0);
        let mut bytes = Vec::new();
        writer.begin(&mut bytes, Metadata { member: MemberId(1), cluster: ClusterId(2) }, None);
        for (index, size) in (1..).zip(sizes) {
            writer.entry(&mut bytes, &Entry { index, term: 2, data: vec![7; *size].into(), ..Entry::default() });
            writer.state(&mut bytes, HardState { term: Term(2), vote: None, commit: Index(index) });
        }
        bytes
    }

    fn segment(disk: &Memory) -> Segment<'_> {
        Segment { disk, dir: Path::new(DIR), sequence: 0, first: Index(0), size: SIZE as u64 }
    }

    /// Reads a segment that begins with `bytes` to its end. Returns the reader, and the number of entries that it
    /// released from memory.
    async fn read(disk: &Arc<Memory>, bytes: &[u8]) -> Result<(LogReader, usize), Failure> {
        segment(disk).create(bytes.to_vec()).await?;
        let mut reader = LogReader::new(disk.clone(), Path::new(DIR), vec![(0, Index(0))], Open::Write, 0);
        let mut released = 0;
        while let Some(entries) = reader.next().await? {
            released += entries.len();
        }
        Ok((reader, released))
    }

    #[tokio::test]
    async fn parts_end_and_fail_where_the_whole_segment_does() {
        // Vary the size of the first entry, so that the first read ends in each field of the second entry's frame in
        // turn.
        for before_end in (0..200).step_by(8) {
            let whole = records(&[PART_BYTES - 200 - before_end, 3 * PART_BYTES / 2, 9]);
            let second = records(&[PART_BYTES - 200 - before_end]).len();
            let changed = |range: Range<usize>, byte: u8| {
                let mut bytes = whole.clone();
                bytes[range].fill(byte);
                bytes
            };
            let torn = changed(2 * PART_BYTES..2 * PART_BYTES + SECTOR_BYTES, 0);
            let flipped = changed(2 * PART_BYTES..2 * PART_BYTES + 1, 6);
            let without_length = changed(second..second + 8, 0);
            let too_short = changed(second + 2..second + 3, 0);
            for mut bytes in [whole.clone(), torn, flipped, without_length, too_short] {
                let in_parts = match read(&Arc::default(), &bytes).await {
                    Ok((reader, _)) => Ok(reader.bytes as usize),
                    Err(Failure::Damaged { offset, reason, .. }) => Err((offset as usize, reason)),
                    Err(other) => panic!("{other}"),
                };
                bytes.resize(SIZE, 0);
                let at_once = Replay::default().segment(&bytes.into(), true);
                assert_eq!(in_parts, at_once.map_err(|damage| (damage.offset, damage.reason)), "{before_end}");
            }
        }
    }

    #[tokio::test]
    async fn a_segment_keeps_its_records_and_loses_its_torn_tail_whatever_its_length() {
        for count in [1, 3, 4, 11] {
            let whole = records(&vec![PART_BYTES / 3; count]);
            let mut right = records(&vec![PART_BYTES / 3; count - 1]);
            let torn = &whole[..right.len() + 5_000];
            right.resize(SIZE, 0);
            let disk = Arc::default();
            let (reader, released) = read(&disk, torn).await.unwrap();
            assert_eq!(released, count.saturating_sub(2));
            let tail = reader.tail.unwrap();
            let new = segment(&disk).rewrite_tail(&tail).await.unwrap();
            segment(&disk).repair(&tail).await.unwrap();
            assert!(read_whole(&*new).await.unwrap() == right, "{count} entries, in a new file");
            assert!(read_whole(&*tail.file).await.unwrap() == right, "{count} entries, in place");
        }
    }

    /// After a failed fsync, the kernel may drop pages that an earlier read has shown.
    #[tokio::test]
    async fn a_segment_that_changes_between_two_reads_is_not_rewritten() {
        let disk = Arc::default();
        let (reader, _) = read(&disk, &records(&[PART_BYTES / 2; 5])).await.unwrap();
        let tail = reader.tail.unwrap();
        tail.file.write_at(4_096, vec![0; 4_096]).await.unwrap();
        let failure = segment(&disk).rewrite_tail(&tail).await.err().unwrap();
        assert!(failure.to_string().contains("differ between two reads"), "{failure}");
    }
}
