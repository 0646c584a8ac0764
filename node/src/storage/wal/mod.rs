//! The write-ahead log (WAL), in etcd's file format.
//!
//! - A segment is preallocated, so that it has its space before the first record, and an append does not change the
//!   file's length. File systems must still record which parts were written, and some do not reserve any space. One
//!   fsync covers a batch.
//! - A new segment is written as `N.tmp` and renamed once it is complete and durable. So every segment that exists can
//!   be read.
//! - The directory counts as a log once it has a segment. A crash before that leaves nothing.
//! - The torn tail of an interrupted write is removed, durably, before anything is appended. Otherwise a later crash
//!   could leave new records in front of old ones.
//! - Everything that recovery reads is made durable first, including file names, because the member acts on it from
//!   then on. The last process may have been killed before its fsync, or may have stopped after a failed one. After a
//!   failed fsync the page cache can show data that is not on disk and that no later fsync writes. So recovery writes
//!   the last segment to a new file and renames that.
//! - A snapshot record says that a snapshot replaces the log up to an index. It counts only together with a commit
//!   index that has reached this index; both are written at once. Recovery cuts off a record without such a commit
//!   index. If the log before the record belongs to another history, the record invalidates it.
//! - Segments before the last snapshot record are obsolete. They are removed, the oldest first, once there are more
//!   than the number to keep.
//!
//! [`detcd_core::format::wal`] defines the format of the records. The module `snapshots` handles snapshots.
mod read;
mod replay;
mod segment;

use std::{
    collections::VecDeque,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use detcd_core::{
    consensus::Entry,
    format::wal::{self as format, HardState, Metadata},
    proto::raftpb,
    replica::{LogStart, Persist, Recovered, SnapshotRecord},
    types::{Index, MemberId, Term},
};

use self::segment::{Segment, Tail};
pub use self::{read::LogReader, replay::Replay};
use crate::{
    error::Failure,
    long_work::background,
    metrics::Metrics,
    runtime::host::{Clock, Disk, File, Open},
    storage::disk::{create_dir, failed},
};

/// The most bytes of records that are buffered without a requested fsync. Beyond that they are written anyway.
const UNSYNCED_BYTES_MAX: usize = 64 << 10;
/// An upper bound for the size of a hard state record, or of an entry record without its data.
const RECORD_BYTES: usize = 64;
/// If the entries have this many bytes in total, they are encoded on another thread, because that takes a long time.
const LARGE_BYTES: usize = 256 << 10;

pub struct Wal {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    sizes: Sizes,
    metadata: Metadata,
    writer: format::Writer,
    file: Arc<dyn File>,
    /// The path of `file`, which is the last segment.
    path: PathBuf,
    sequence: u64,
    /// The offset in the last segment at which the next record is written.
    offset: u64,
    /// The records that are encoded but not yet written.
    buffer: Vec<u8>,
    hard_state: HardState,
    last: Index,
    /// The sequence number and first index of every segment. The last one is being written.
    segments: VecDeque<(u64, Index)>,
    /// The index of the last snapshot record. The entries up to here are not needed any more.
    snapshot_index: Index,
    /// The number of bytes written since the last snapshot record.
    bytes_since_snapshot: u64,
    /// The last segment as recovery has read it. `None` once [`Wal::rewrite_tail`] has repaired it.
    unrepaired_tail: Option<Tail>,
    pub sync_timer: Option<SyncTimer>,
}

/// A log that was read.
pub struct OpenedLog {
    pub wal: Wal,
    pub metadata: Metadata,
    /// The state that was recovered from the log, without the snapshot. If the log is long, it has only the last
    /// entries.
    pub recovered: Recovered,
    /// The snapshot that the log follows.
    pub start: LogStart,
    /// The few entries that are kept from the part of the log between `start` and `recovered`: the first entry of each
    /// term, and the entries that say who the members are (see `replay.rs`).
    outline: Vec<Entry>,
    /// A second reader, with which the same segments can be read again.
    pub again: LogReader,
}

impl OpenedLog {
    /// Returns the entries after the log's start and up to `last`. Where the log is not in memory, only its outline is
    /// returned (the first entry of each term, and the entries about membership), which is enough to tell the terms and
    /// the members.
    pub fn outline_until(&self, last: Index) -> Vec<Entry> {
        self.outline.iter().chain(&self.recovered.entries).take_while(|entry| entry.index <= last.0).cloned().collect()
    }

    /// Returns whether the log has this entry, or begins right after it.
    pub fn has(&self, index: Index, term: Term) -> bool {
        let found = self.outline_until(index).last().map_or(self.start.term, |entry| Term(entry.term));
        (self.start.index..=self.recovered.last()).contains(&index) && found == term
    }
}

/// Measures the log's fsyncs for the metrics.
pub struct SyncTimer {
    pub clock: Arc<dyn Clock>,
    pub metrics: Arc<Metrics>,
}

/// Limits on the size of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sizes {
    /// The size in bytes at which a new segment begins.
    pub segment: u64,
    /// The number of segments to keep, although some may be obsolete; 0 keeps all.
    pub segments_kept: usize,
    /// The number of bytes of committed entries that a restart keeps in memory.
    pub tail: u64,
}

/// A segment that the last append has started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NewSegment {
    pub sequence: u64,
    pub first: Index,
}

/// Returns the sequence number and first index of every segment in `dir`, in order. The result is empty if there is no
/// log.
pub async fn segments(disk: &dyn Disk, dir: &Path) -> Result<Vec<(u64, Index)>, Failure> {
    let names = match disk.list(dir).await {
        Ok(names) => names,
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        Err(error) => return Err(failed("list", dir, error)),
    };
    let mut segments: Vec<_> = names.iter().filter_map(|name| format::parse_segment_name(name)).collect();
    segments.sort();
    Ok(segments)
}

impl Wal {
    /// Creates a log with its initial content, which is durable when this returns.
    pub async fn create(
        disk: Arc<dyn Disk>,
        dir: &Path,
        sizes: Sizes,
        metadata: Metadata,
        initial: &Recovered,
    ) -> Result<Wal, Failure> {
        create_dir(&*disk, dir).await?;
        let (mut writer, mut bytes) = (format::Writer::new(0), Vec::new());
        writer.begin(&mut bytes, metadata, None);
        initial.entries.iter().for_each(|entry| writer.entry(&mut bytes, entry));
        writer.state(&mut bytes, initial.hard_state);
        let offset = bytes.len() as u64;
        let segment = Segment { disk: &*disk, dir, sequence: 0, first: Index(0), size: sizes.segment };
        let (file, path) = (segment.create(bytes).await?, segment.path());
        Ok(Wal {
            disk,
            path,
            dir: dir.to_owned(),
            sizes,
            metadata,
            writer,
            file,
            sequence: 0,
            offset,
            buffer: Vec::new(),
            hard_state: initial.hard_state,
            last: initial.last(),
            segments: [(0, Index(0))].into(),
            snapshot_index: Index(0),
            bytes_since_snapshot: offset,
            unrepaired_tail: None,
            sync_timer: None,
        })
    }

    /// Reads the log after `start`. If `start` is `None`, it reads the log after the newest snapshot record. Returns
    /// `None` if the log does not reach back to `start`, or has no snapshot record of it. The caller adds the snapshot
    /// to what is recovered.
    ///
    /// Changes nothing. [`Wal::rewrite_tail`] must follow before anything is appended.
    pub async fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        sizes: Sizes,
        start: Option<LogStart>,
    ) -> Result<Option<OpenedLog>, Failure> {
        let segments = segments(&*disk, dir).await?;
        let invalid = |reason: String| Failure::Log { path: dir.to_owned(), reason };
        let first = match &start {
            Some(start) => segments.iter().rposition(|(_, first)| *first <= start.index),
            None => Some(0).filter(|_| !segments.is_empty()),
        };
        let Some(first) = first else { return Ok(None) };
        let needed = &segments[first..];
        if let Some((missing, _)) = (needed[0].0..).zip(needed).find(|(expected, (found, _))| expected != found) {
            return Err(invalid(format!("segment {missing} is missing")));
        }
        let reader = |last| LogReader::new(disk.clone(), dir, needed.to_vec(), last, sizes.tail);
        let again = reader(Open::Read);
        let mut reader = reader(Open::Write);
        while reader.next().await?.is_some() {}
        let LogReader { mut replay, bytes, tail, .. } = reader;
        let tail = tail.expect("there is a last segment");
        let Some((metadata, recovered, start)) = replay.finish(start).map_err(invalid)? else { return Ok(None) };
        let (sequence, first) = *segments.last().expect("there is a last segment");
        let wal = Wal {
            disk,
            dir: dir.to_owned(),
            sizes,
            metadata,
            writer: format::Writer::new(replay.crc),
            file: tail.file.clone(),
            path: dir.join(format::segment_name(sequence, first)),
            sequence,
            offset: tail.end as u64,
            buffer: Vec::new(),
            hard_state: recovered.hard_state,
            last: recovered.last(),
            segments: segments.into(),
            snapshot_index: start.index,
            bytes_since_snapshot: bytes,
            unrepaired_tail: Some(tail),
            sync_timer: None,
        };
        Ok(Some(OpenedLog { wal, metadata, recovered, start, outline: replay.into_outline(), again }))
    }

    /// Makes durable what [`Wal::open`] has read and prepares the log for appends, see [`Segment::rewrite_tail`].
    pub async fn rewrite_tail(&mut self) -> Result<(), Failure> {
        let Some(tail) = self.unrepaired_tail.take() else { return Ok(()) };
        let (sequence, first) = *self.segments.back().expect("there is a last segment");
        self.file = self.segment(sequence, first).rewrite_tail(&tail).await?;
        Ok(())
    }

    fn segment(&self, sequence: u64, first: Index) -> Segment<'_> {
        Segment { disk: &*self.disk, dir: &self.dir, sequence, first, size: self.sizes.segment }
    }

    /// Returns the path of the last segment.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the number of bytes written since the last snapshot record, which a restart would have to read.
    pub fn bytes_since_snapshot(&self) -> u64 {
        self.bytes_since_snapshot
    }

    /// Appends batches, in order. If any of them requests an fsync, one fsync covers all.
    pub async fn append(&mut self, batches: &[Persist]) -> io::Result<Option<NewSegment>> {
        let data = batches.iter().flat_map(|batch| &batch.entries).map(|entry| entry.data.len());
        let records = batches.iter().map(|batch| batch.entries.len() + 1).sum::<usize>();
        // Reserve all the space at once, because a buffer that grows is copied.
        self.buffer.reserve(data.sum::<usize>() + records * RECORD_BYTES);
        let mut sync = false;
        for Persist { entries, hard_state, snapshot, sync: wanted, .. } in batches {
            if let Some(record) = snapshot {
                self.put_snapshot_record(record);
                self.put_hard_state(hard_state.expect("a snapshot is committed"));
                self.last = record.index;
            }
            self.put_entries(entries).await;
            if let Some(hard_state) = hard_state.filter(|_| snapshot.is_none()) {
                self.put_hard_state(hard_state);
            }
            sync |= wanted;
        }
        if sync || self.buffer.len() > UNSYNCED_BYTES_MAX {
            self.flush().await?;
        }
        if self.offset < self.sizes.segment {
            return Ok(None);
        }
        self.rotate().await.map(Some)
    }

    /// Appends a snapshot record, durably.
    pub async fn append_snapshot(&mut self, record: &SnapshotRecord) -> io::Result<()> {
        assert!(
            record.index <= self.hard_state.commit,
            "a snapshot is of committed entries: {record:?}, {:?}",
            self.hard_state
        );
        self.put_snapshot_record(record);
        self.flush().await
    }

    /// Notes that the entries up to here are committed. This becomes durable with the next fsync.
    pub fn raise_commit(&mut self, commit: Index) {
        if commit > self.hard_state.commit {
            self.put_hard_state(HardState { commit, ..self.hard_state });
        }
    }

    fn put_snapshot_record(&mut self, record: &SnapshotRecord) {
        let ids = |ids: &[MemberId]| ids.iter().map(|id| id.0).collect();
        let conf_state = raftpb::ConfState {
            voters: ids(&record.configuration.voters),
            learners: ids(&record.configuration.learners),
            auto_leave: Some(false),
            ..Default::default()
        };
        let (index, term) = (record.index, record.term);
        self.writer.snapshot(&mut self.buffer, &format::WalSnapshot { index, term, conf_state: Some(conf_state) });
        self.snapshot_index = record.index;
        self.bytes_since_snapshot = 0;
    }

    /// Encodes entries. Another thread copies large ones, so that the driver can do other work.
    async fn put_entries(&mut self, entries: &[Entry]) {
        let Some(last) = entries.last() else { return };
        self.last = Index(last.index);
        if entries.iter().map(|entry| entry.data.len()).sum::<usize>() < LARGE_BYTES {
            return entries.iter().for_each(|entry| self.writer.entry(&mut self.buffer, entry));
        }
        let (mut writer, mut buffer) = (self.writer.clone(), std::mem::take(&mut self.buffer));
        let entries = entries.to_vec();
        let encode = move || {
            entries.iter().for_each(|entry| writer.entry(&mut buffer, entry));
            (writer, buffer)
        };
        (self.writer, self.buffer) = background::run(encode).await;
    }

    fn put_hard_state(&mut self, hard_state: HardState) {
        self.hard_state = hard_state;
        self.writer.state(&mut self.buffer, hard_state);
    }

    /// Removes obsolete segments from the list, the oldest first, and returns their sequence numbers and paths.
    pub fn take_obsolete(&mut self) -> Vec<(u64, PathBuf)> {
        let needed = self.segments.iter().rposition(|(_, first)| *first < self.snapshot_index).unwrap_or(0);
        let removable = match self.sizes.segments_kept {
            0 => 0,
            kept => needed.min(self.segments.len().saturating_sub(kept)),
        };
        let removed = self.segments.drain(..removable);
        removed.map(|(sequence, first)| (sequence, self.dir.join(format::segment_name(sequence, first)))).collect()
    }

    /// Writes all buffered records, with an fsync.
    pub async fn flush(&mut self) -> io::Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        assert!(self.unrepaired_tail.is_none(), "rewrite_tail comes before the first write");
        let bytes = std::mem::take(&mut self.buffer);
        let offset = self.offset;
        self.offset += bytes.len() as u64;
        self.bytes_since_snapshot += bytes.len() as u64;
        let (begun, written) = (self.sync_timer.as_ref().map(|sync_timer| sync_timer.clock.now()), bytes.len() as u64);
        self.file.write_sync(offset, bytes).await?;
        if let (Some(begun), Some(SyncTimer { clock, metrics })) = (begun, &self.sync_timer) {
            metrics.log_synced(written, clock.now().saturating_sub(begun));
        }
        Ok(())
    }

    /// Starts a new segment. The old one is truncated after its last record, so that a reader finds a clean end.
    async fn rotate(&mut self) -> io::Result<NewSegment> {
        // Buffered records belong to the old segment, because the new one continues its checksum.
        self.flush().await?;
        self.file.set_len(self.offset).await?;
        self.file.sync().await?;
        let (sequence, first) = (self.sequence + 1, Index(self.last.0 + 1));
        let mut bytes = Vec::new();
        self.writer.begin(&mut bytes, self.metadata, Some(self.hard_state));
        let offset = bytes.len() as u64;
        let segment = self.segment(sequence, first);
        let (new, path) = (segment.create(bytes).await, segment.path());
        self.file = new.map_err(|failure| match failure {
            Failure::Disk { error, .. } => error,
            other => io::Error::other(other.to_string()),
        })?;
        (self.sequence, self.offset) = (sequence, offset);
        self.segments.push_back((sequence, first));
        self.path = path;
        Ok(NewSegment { sequence, first })
    }
}
