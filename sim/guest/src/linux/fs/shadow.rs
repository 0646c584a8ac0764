//! Keeps a real file and its model in step. The guest reads and maps the real file. The model knows which bytes are
//! durable, and decides what a power loss leaves of the others.
//!
//! Invariant: both have the same bytes, except for what a process has written through a mapping since the last
//! [`Shadow::capture`].
use std::{
    fs, io,
    ops::Range,
    os::{fd::AsRawFd, unix::fs::FileExt},
    sync::Arc,
};

use detcd_disk::{BLOCK, Content, Extents, Mark, Rng, SECTOR, Sequence, WHOLE_FILE, units};

use crate::DataLoss;

/// A file is synced when this many bytes were written without a sync, because the model keeps each pending write in
/// memory. Linux also writes dirty pages back by itself when there are too many. A short write counts as a whole block,
/// which also bounds the number of pending writes.
const PENDING_BYTES_MAX: usize = 64 << 20;
/// The clock from which Linux takes the times of files advances at least this often.
const TICK_NS: u64 = 10_000_000;
/// The number of bytes that are compared at a time.
const WINDOW_BYTES: u64 = 1 << 20;

/// What a sync is asked to save.
#[derive(Clone)]
pub struct SyncScope {
    pub range: Range<u64>,
    /// Whether the sync leaves out metadata that is not needed to read the data, as `fdatasync(2)` does.
    pub is_data_only: bool,
}

impl SyncScope {
    pub const FSYNC: SyncScope = SyncScope { range: WHOLE_FILE, is_data_only: false };
    pub const FDATASYNC: SyncScope = SyncScope { range: WHOLE_FILE, is_data_only: true };
}

pub struct Shadow {
    pub real: Arc<fs::File>,
    model: Content,
    /// The blocks that are reserved with `fallocate(2)`. They may lie beyond the end.
    reserved: Extents,
    pending_bytes: usize,
    /// Whether a process may have written through a mapping.
    pub is_mapped: bool,
    has_failed_sync: bool,
    /// The file has certainly got another modification time at this moment or later.
    touched: Option<Mark>,
    /// The wall time of the last change.
    changed_ns: Option<u64>,
    /// The wall time and the moment of the change at which `touched` was last set, or of the first one.
    counted: Option<(u64, Mark)>,
}

impl Shadow {
    /// Takes over a real file, whose bytes all count as durable.
    pub fn new(real: fs::File, len: u64, sequence: Sequence) -> io::Result<Shadow> {
        let model = Content::in_sequence(sequence);
        let mut shadow = Shadow {
            real: Arc::new(real),
            model,
            reserved: Extents::default(),
            pending_bytes: 0,
            is_mapped: false,
            has_failed_sync: false,
            touched: None,
            changed_ns: None,
            counted: None,
        };
        for window in windows(0..len) {
            shadow.model.write(window.start, shadow.read_real(&window)?);
            shadow.model.sync();
        }
        Ok(shadow)
    }

    pub fn len(&self) -> u64 {
        self.model.len()
    }

    /// The number of bytes at the start of this range for which the file already has blocks.
    pub fn bytes_with_space(&self, range: Range<u64>) -> u64 {
        let is_missing = |block: &u64| !self.model.allocated().contains(*block) && !self.reserved.contains(*block);
        let end = units(&range, BLOCK).find(is_missing).map_or(range.end, |block| block * BLOCK);
        end.saturating_sub(range.start)
    }

    /// The space that the file takes on the disk.
    pub fn used_bytes(&self) -> u64 {
        let allocated = self.model.allocated();
        let only_reserved: u64 = self.reserved.within(0..u64::MAX).map(|blocks| allocated.missing(blocks)).sum();
        (allocated.count() + only_reserved) * BLOCK
    }

    /// Notes the time of a change. An fsync has to save a new modification time, but changes within one tick of the
    /// clock may all get the same.
    pub fn touch(&mut self, wall_ns: u64) {
        let now = self.model.mark();
        let is_tick_ago = |earlier_ns: u64| wall_ns.abs_diff(earlier_ns) >= TICK_NS;
        let (counted_ns, counted) = *self.counted.get_or_insert((wall_ns, now));
        let follows_pause = self.changed_ns.replace(wall_ns).is_some_and(is_tick_ago);
        if is_tick_ago(counted_ns) {
            self.touched = Some(if follows_pause { now } else { counted });
            self.counted = Some((wall_ns, now));
        }
    }

    pub fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.capture(offset..offset + bytes.len() as u64)?;
        self.real.write_all_at(bytes, offset)?;
        self.model.write(offset, bytes.to_vec());
        self.pending_bytes += bytes.len().max(BLOCK as usize);
        if self.pending_bytes > PENDING_BYTES_MAX { self.sync() } else { Ok(()) }
    }

    /// Sets the length, and reserves space for the bytes in `reserved`.
    pub fn resize(&mut self, len: u64, reserved: Range<u64>) -> io::Result<()> {
        self.real.set_len(len)?;
        if len < self.len() {
            self.reserved.remove(len.div_ceil(BLOCK)..u64::MAX);
        }
        self.reserved.insert(units(&reserved, BLOCK));
        self.model.set_len(len);
        Ok(())
    }

    /// Replaces a range by zeros, and keeps the length.
    pub fn punch_hole(&mut self, range: Range<u64>) -> io::Result<()> {
        self.capture(range.clone())?;
        let hole = range.start..range.end.min(self.len());
        for window in data_within(&self.real, hole).into_iter().flat_map(windows) {
            self.model.write(window.start, vec![0; (window.end - window.start) as usize]);
        }
        let mode = libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_KEEP_SIZE;
        // SAFETY: the call touches no memory.
        match unsafe {
            libc::fallocate(self.real.as_raw_fd(), mode, range.start as i64, (range.end - range.start) as i64)
        } {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        }
    }

    /// Begins a sync. Returns the last change of metadata that it has to save.
    pub fn begin_sync(&mut self, scope: &SyncScope) -> io::Result<Option<Mark>> {
        let Range { start, end } = scope.range;
        self.capture(start - start % BLOCK..end.min(self.len()).next_multiple_of(BLOCK))?;
        let touched = self.touched.filter(|_| !scope.is_data_only);
        Ok(self.model.last_change_of_metadata(start..end).max(touched))
    }

    /// Ends a sync of this range, which covers the changes that were made until `called`.
    pub fn finish_sync(&mut self, called: Mark, range: Range<u64>) {
        let is_whole = range == WHOLE_FILE;
        self.model.sync_until(called, range);
        if is_whole || !self.model.has_pending() {
            self.pending_bytes = 0;
        }
    }

    /// Makes the changes until `expired` durable, and looks for newer ones that were made through mappings.
    pub fn write_back(&mut self, expired: Mark) -> io::Result<()> {
        self.model.sync_until(expired, WHOLE_FILE);
        self.capture(0..self.len())
    }

    /// Ends a sync that has failed. No later sync writes what this one should have written.
    pub fn fail_sync(&mut self) {
        self.has_failed_sync |= self.model.mark_clean() > 0;
    }

    pub fn sync(&mut self) -> io::Result<()> {
        self.capture(0..self.len())?;
        self.finish_sync(self.model.mark(), WHOLE_FILE);
        Ok(())
    }

    /// Undoes a random part of the pending changes, and describes that part. If the file system has a journal, it is
    /// on the disk until `committed`.
    pub fn lose_power(
        &mut self,
        path: String,
        committed: Option<Mark>,
        rng: &mut impl Rng,
    ) -> io::Result<Option<DataLoss>> {
        self.capture(0..self.len())?;
        let len_before = self.len();
        let has_failed_sync = std::mem::take(&mut self.has_failed_sync);
        let unchanged = self.model.unchanged_sectors();
        self.is_mapped = false;
        self.pending_bytes = 0;
        if !self.model.has_pending() {
            return Ok(None);
        }
        // Only the sectors with data before or after the loss can differ.
        let mut suspects = Extents::default();
        data_within(&self.real, 0..len_before).iter().for_each(|range| suspects.insert(units(range, SECTOR)));
        match committed {
            Some(committed) => self.model.lose_power_committed(committed, rng),
            None => self.model.lose_power(rng),
        };
        self.model.durable().written().within(0..u64::MAX).for_each(|sectors| suspects.insert(sectors));
        unchanged.within(0..u64::MAX).for_each(|sectors| suspects.remove(sectors));
        let len_after = self.len();
        self.reserved.remove(len_after.div_ceil(BLOCK)..u64::MAX);
        self.real.set_len(len_before.max(len_after))?;
        let mut loss = DataLoss { path, len_before, len_after, has_failed_sync, ..DataLoss::default() };
        for sectors in suspects.within(0..u64::MAX) {
            for sector in
                self.differing(sectors.start * SECTOR..(sectors.end * SECTOR).min(len_before.max(len_after)))?
            {
                self.restore(&sector, &mut loss)?;
            }
        }
        self.real.set_len(len_after)?;
        Ok((loss.bytes > 0 || len_before != len_after).then_some(loss))
    }

    /// Copies a sector that differs from the model to the real file. The bytes from its first to its last difference
    /// count as lost.
    fn restore(&self, sector: &Range<u64>, loss: &mut DataLoss) -> io::Result<()> {
        let before = self.read_real(sector)?;
        let after = self.read_model(sector);
        let mut differences = (0..after.len()).filter(|index| before[*index] != after[*index]);
        let first = differences.next().expect("the sector differs");
        let lost = &after[first..=differences.next_back().unwrap_or(first)];
        let offset = sector.start + first as u64;
        loss.bytes += lost.len() as u64;
        loss.first_offset.get_or_insert(offset);
        if offset < loss.len_after && lost.iter().all(|byte| *byte == 0) {
            loss.zeros_offset.get_or_insert(offset);
        }
        self.real.write_all_at(&after, sector.start)
    }

    pub fn settled_sectors(&self) -> Vec<u64> {
        self.model.settled_sectors()
    }

    /// Flips a random bit of a durable sector, and returns the offset of its byte.
    pub fn flip_bit(&mut self, sector: u64, rng: &mut impl Rng) -> io::Result<u64> {
        let byte = self.model.flip_random_bits(sector, 1, rng).expect("a sector has bits");
        self.real.write_all_at(&self.read_model(&byte), byte.start).and(Ok(byte.start))
    }

    /// Adds to the model what processes have written through mappings to the sectors of this range.
    fn capture(&mut self, range: Range<u64>) -> io::Result<()> {
        if !self.is_mapped {
            return Ok(());
        }
        let sectors = units(&range, SECTOR);
        for data in data_within(&self.real, sectors.start * SECTOR..(sectors.end * SECTOR).min(self.len())) {
            for sector in self.differing(data)? {
                self.model.write(sector.start, self.read_real(&sector)?);
            }
        }
        Ok(())
    }

    /// Returns the bytes of each sector in which the real file and the model differ. `range` begins with a sector.
    fn differing(&self, range: Range<u64>) -> io::Result<Vec<Range<u64>>> {
        let mut all = Vec::new();
        for window in windows(range) {
            let real = self.read_real(&window)?;
            let model = self.read_model(&window);
            let pairs = real.chunks(SECTOR as usize).zip(model.chunks(SECTOR as usize));
            let differing = window.step_by(SECTOR as usize).zip(pairs).filter(|(_, (real, model))| real != model);
            all.extend(differing.map(|(start, (real, _))| start..start + real.len() as u64));
        }
        Ok(all)
    }

    fn read_real(&self, range: &Range<u64>) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; (range.end - range.start) as usize];
        self.real.read_exact_at(&mut bytes, range.start).and(Ok(bytes))
    }

    /// Reads from the model, with zeros beyond its end.
    fn read_model(&self, range: &Range<u64>) -> Vec<u8> {
        let len = (range.end - range.start) as usize;
        let mut bytes = self.model.read(range.start, len);
        bytes.resize(len, 0);
        bytes
    }
}

/// Returns the parts of a range that are no holes in a real file. See `SEEK_DATA` in `lseek(2)`.
pub fn data_within(file: &fs::File, range: Range<u64>) -> Vec<Range<u64>> {
    // SAFETY: the call touches no memory.
    let seek = |from: u64, to| u64::try_from(unsafe { libc::lseek(file.as_raw_fd(), from as i64, to) }).ok();
    let mut parts = Vec::new();
    let mut from = range.start;
    while let Some(start) = seek(from, libc::SEEK_DATA).filter(|start| *start < range.end) {
        from = seek(start, libc::SEEK_HOLE).map_or(range.end, |end| end.min(range.end));
        parts.push(start..from);
    }
    parts
}

fn windows(range: Range<u64>) -> impl Iterator<Item = Range<u64>> {
    range.clone().step_by(WINDOW_BYTES as usize).map(move |start| start..range.end.min(start + WINDOW_BYTES))
}
