//! One file's bytes, as the page cache and the medium hold them, and what a power loss leaves of them.
//!
//! Changes are pending until a sync makes them durable. Until then a disk may write any of their sectors, in any order,
//! at any time. After a power loss, each sector therefore holds either its durable content or the content that it had
//! after any one of its pending writes. The file's length may be any that it has had since the last sync.
//!
//! After a failed sync Linux marks the pages as clean, although they were not written. The model keeps such changes
//! pending and marks them as clean: reads still return them, and a power loss may leave them on the medium, but later
//! syncs do not write them. A sector that is written again afterwards becomes dirty as a whole, including its older
//! changes. The file's length is treated in the same way.
use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    ops::Range,
};

use super::medium::{
    durable_file::{BLOCK, DurableFile, SECTOR, sectors, units},
    extents::Extents,
};
use crate::Rng;

/// Invariants:
/// - `len` and `allocated` are the values after all pending changes.
/// - The first `clean` pending changes are clean: no sync writes them any more.
#[derive(Clone, Default)]
pub struct Content {
    durable: DurableFile,
    pending: Vec<Change>,
    clean: usize,
    len: u64,
    allocated: Extents,
    /// The number of changes so far, including those that are durable.
    changes: usize,
}

/// A moment in the life of a file. See [`Content::sync_until`].
#[derive(Debug, Clone, Copy)]
pub struct Mark(usize);

#[derive(Clone)]
enum Change {
    Write { offset: u64, data: Vec<u8> },
    Resize { len: u64, reserved: Range<u64> },
}

impl Change {
    fn account(&self, len: &mut u64, allocated: &mut Extents) {
        match self {
            Change::Write { offset, data } => {
                let range = *offset..offset + data.len() as u64;
                *len = range.end.max(*len);
                allocated.insert(units(&range, BLOCK));
            }
            Change::Resize { len: to, reserved } => {
                *len = *to;
                allocated.remove(to.div_ceil(BLOCK)..u64::MAX);
                allocated.insert(reserved.clone());
            }
        }
    }
}

/// How much of a file's pending changes is lost in a power loss. Losing everything and losing nothing are separate
/// cases, because they would almost never occur if each of many sectors were decided independently.
enum Loss {
    Everything,
    Nothing,
    Some,
}

impl Content {
    pub fn new(durable: DurableFile) -> Content {
        let (len, allocated) = (durable.len(), durable.allocated().clone());
        Content { durable, pending: Vec::new(), clean: 0, len, allocated, changes: 0 }
    }

    pub fn len(&self) -> u64 {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn durable(&self) -> &DurableFile {
        &self.durable
    }

    /// The blocks that the file occupies after all pending changes.
    pub fn allocated(&self) -> &Extents {
        &self.allocated
    }

    pub fn write(&mut self, offset: u64, data: Vec<u8>) {
        if !data.is_empty() {
            self.change(Change::Write { offset, data });
        }
    }

    pub fn set_len(&mut self, len: u64) {
        self.resize(len, 0..0);
    }

    /// Truncates the file, or extends it with zeros, and allocates the `reserved` blocks.
    pub fn resize(&mut self, len: u64, reserved: Range<u64>) {
        if len != self.len || self.allocated.missing(reserved.clone()) > 0 {
            self.change(Change::Resize { len, reserved });
        }
    }

    fn change(&mut self, change: Change) {
        change.account(&mut self.len, &mut self.allocated);
        self.pending.push(change);
        self.changes += 1;
    }

    /// Returns the bytes that a process would read, which are the durable bytes with all pending changes applied.
    pub fn read(&self, offset: u64, len: usize) -> Vec<u8> {
        let mut window = vec![0; len.min(self.len.saturating_sub(offset) as usize)];
        self.durable.read(offset, &mut window);
        for change in &self.pending {
            match change {
                Change::Resize { len, .. } => {
                    let kept = len.saturating_sub(offset).min(window.len() as u64);
                    window[kept as usize..].fill(0);
                }
                Change::Write { offset: at, data } => {
                    let end = offset + window.len() as u64;
                    let (from, to) = (offset.max(*at), end.min(at + data.len() as u64));
                    if from < to {
                        let source = &data[(from - at) as usize..(to - at) as usize];
                        window[(from - offset) as usize..(to - offset) as usize].copy_from_slice(source);
                    }
                }
            }
        }
        window
    }

    /// Whether a read of this range would need a sector that cannot be read. Pending writes are read from memory.
    pub fn is_broken(&self, range: Range<u64>) -> bool {
        let range = range.start.min(self.len)..range.end.min(self.len);
        let broken = self.durable.broken().within(units(&range, SECTOR)).flatten();
        let hidden = |sector: u64| {
            self.pending.iter().any(|change| match change {
                Change::Write { offset, data } => {
                    units(&(*offset..offset + data.len() as u64), SECTOR).contains(&sector)
                }
                Change::Resize { len, .. } => *len <= sector * SECTOR,
            })
        };
        broken.into_iter().any(|sector| !hidden(sector))
    }

    pub fn sync(&mut self) {
        if self.clean == 0 {
            for change in self.pending.drain(..) {
                match change {
                    Change::Write { offset, data } => self.durable.write(offset, &data),
                    Change::Resize { len, reserved } => self.durable.resize(len, reserved),
                }
            }
        } else if self.clean < self.pending.len() {
            self.sync_dirty();
        } else {
            return;
        }
        assert_eq!(self.durable.len(), self.len);
        assert_eq!(self.durable.allocated(), &self.allocated);
    }

    pub fn mark(&self) -> Mark {
        Mark(self.changes)
    }

    /// Completes a sync that was called at `mark`. The changes that were made while it ran stay pending.
    pub fn sync_until(&mut self, Mark(changes): Mark) {
        let later = (self.changes - changes).min(self.pending.len() - self.clean);
        if later == 0 {
            return self.sync();
        }
        let later = self.pending.split_off(self.pending.len() - later);
        self.modify_durable(|_| ());
        self.sync();
        self.pending.extend(later);
        self.modify_durable(|_| ());
    }

    /// Makes the current content of the dirty sectors and the file's length durable. Clean changes in other sectors
    /// stay pending.
    fn sync_dirty(&mut self) {
        let mut dirty = written_sectors(&self.pending[self.clean..]);
        // A sector that was truncated away and not written again is a hole, so there is nothing to write for it.
        dirty.retain(|sector| self.allocated.contains(sector * SECTOR / BLOCK));
        let bytes: Vec<_> = dirty.iter().map(|sector| self.read(sector * SECTOR, SECTOR as usize)).collect();
        let left =
            self.surviving_writes(self.clean).into_iter().filter(|(offset, _)| !dirty.contains(&(offset / SECTOR)));
        let left = left.map(|(offset, data)| Change::Write { offset, data: data.to_vec() }).collect::<Vec<_>>();
        self.resize_durable();
        for (sector, bytes) in dirty.iter().zip(bytes).filter(|(_, bytes)| !bytes.is_empty()) {
            self.durable.write(sector * SECTOR, &bytes);
        }
        self.pending = left;
        self.clean = self.pending.len();
    }

    /// Makes all pending lengths and reservations durable, but not the written data.
    fn resize_durable(&mut self) {
        for change in &self.pending {
            if let Change::Resize { len, reserved } = change {
                self.durable.resize(*len, reserved.clone());
            }
        }
        self.durable.resize(self.len, 0..0);
        self.allocated.within(0..u64::MAX).for_each(|blocks| self.durable.resize(self.len, blocks));
    }

    /// Marks all pending changes as clean, because a sync has failed. Returns the number of affected sectors.
    pub fn mark_clean(&mut self) -> u64 {
        let dropped = written_sectors(&self.pending[self.clean..]).len() as u64;
        self.clean = self.pending.len();
        dropped
    }

    /// Returns the data written by the first `count` pending changes, as `(file offset, bytes)` pieces that are split
    /// at sector boundaries. Data that a later resize has cut off is left out.
    fn surviving_writes(&self, count: usize) -> Vec<(u64, &[u8])> {
        let (mut parts, mut end) = (Vec::new(), u64::MAX);
        for (number, change) in self.pending.iter().enumerate().rev() {
            match change {
                Change::Resize { len, .. } => end = end.min(*len),
                Change::Write { offset, data } if number < count => {
                    let kept = end.saturating_sub(*offset).min(data.len() as u64) as usize;
                    let of_write = sectors(*offset, &data[..kept]).map(|(_, at, part)| (at, part));
                    parts.extend(of_write.collect::<Vec<_>>().into_iter().rev());
                }
                Change::Write { .. } => {}
            }
        }
        parts.reverse();
        parts
    }

    /// The sectors that no pending change touches.
    pub fn unchanged_sectors(&self) -> Extents {
        let mut unchanged = Extents::default();
        unchanged.insert(0..self.durable.len().div_ceil(SECTOR));
        for change in &self.pending {
            match change {
                Change::Write { offset, data } => {
                    unchanged.remove(units(&(*offset..offset + data.len() as u64), SECTOR))
                }
                Change::Resize { len, .. } => unchanged.remove(len / SECTOR..u64::MAX),
            }
        }
        unchanged
    }

    /// Whether the last sync failed, and nothing was written since.
    pub fn is_clean(&self) -> bool {
        self.clean > 0 && self.clean == self.pending.len()
    }

    /// Drops clean pages. Their bytes are lost, but the file's length and its allocated blocks stay, because those are
    /// metadata.
    pub fn evict(&mut self) {
        assert!(self.is_clean());
        let mut end = self.durable.len();
        for change in &mut self.pending {
            match change {
                Change::Resize { len, .. } => end = *len,
                Change::Write { offset, data } => {
                    let range = *offset..*offset + data.len() as u64;
                    end = end.max(range.end);
                    *change = Change::Resize { len: end, reserved: units(&range, BLOCK) };
                }
            }
        }
    }

    pub fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// The file's length, if it is not durable.
    pub fn pending_len(&self) -> Option<u64> {
        let resized = || self.pending.iter().any(|change| matches!(change, Change::Resize { .. }));
        (self.len != self.durable.len() || resized()).then_some(self.len)
    }

    /// The sectors with bytes that are not durable, in order.
    pub fn pending_sectors(&self) -> BTreeSet<u64> {
        self.surviving_writes(self.pending.len()).into_iter().map(|(offset, _)| offset / SECTOR).collect()
    }

    /// Performs a power loss that keeps the pending length and each pending sector if `keep` says so. `keep` is called
    /// for the length first, and then for each sector. Returns the number of lost sectors.
    pub fn lose_power_keeping(&mut self, keep: &mut impl FnMut() -> bool) -> u64 {
        let lengths = if self.pending_len().is_some() && keep() { self.pending.len() } else { 0 };
        let sectors = self.pending_sectors();
        let count = sectors.len();
        let kept = sectors.into_iter().filter(|_| keep());
        let kept: BTreeMap<u64, u64> = kept.map(|sector| (sector, u64::MAX)).collect();
        let lost = count - kept.len();
        self.keep_versions(kept, lengths);
        lost as u64
    }

    /// Performs a power loss that destroys a random part of what is not durable. Returns the number of sectors that do
    /// not keep their last version.
    pub fn lose_power(&mut self, rng: &mut impl Rng) -> u64 {
        if self.pending.is_empty() {
            return 0;
        }
        let loss = match rng.next_u64() % 4 {
            0 => Loss::Everything,
            1 => Loss::Nothing,
            _ => Loss::Some,
        };
        // Length changes reach the disk in order, so all of them after some point are lost.
        let lengths = match loss {
            Loss::Everything => 0,
            Loss::Nothing => self.pending.len(),
            Loss::Some => (rng.next_u64() % (self.pending.len() as u64 + 1)) as usize,
        };
        let (versions, lost) = choose_versions(&self.pending, loss, rng);
        self.keep_versions(versions, lengths);
        lost
    }

    /// Applies the outcome of a power loss. `versions` maps each sector to how many of its pending writes survive,
    /// counted from the oldest. A length change survives if it is among the first `lengths` pending changes. Everything
    /// else that is pending is dropped.
    fn keep_versions(&mut self, mut versions: BTreeMap<u64, u64>, lengths: usize) {
        let (mut durable, pending) = (mem::take(&mut self.durable), mem::take(&mut self.pending));
        let mut len = durable.len();
        let mut kept_len = len;
        for (number, change) in pending.into_iter().enumerate() {
            match change {
                Change::Write { offset, data } => {
                    len = len.max(offset + data.len() as u64);
                    for (sector, at, part) in sectors(offset, &data) {
                        if let Some(left) = versions.get_mut(&sector).filter(|left| **left > 0) {
                            *left -= 1;
                            durable.write(at, part);
                        }
                    }
                }
                Change::Resize { len: to, reserved } => {
                    len = to;
                    if number < lengths {
                        durable.resize(to, reserved);
                    }
                }
            }
            if number < lengths {
                kept_len = len;
            }
        }
        durable.resize(kept_len, 0..0);
        *self = Content::new(durable);
    }

    /// Changes the durable bytes. Pending changes stay on top of them.
    pub fn modify_durable<R>(&mut self, with: impl FnOnce(&mut DurableFile) -> R) -> R {
        let result = with(&mut self.durable);
        (self.len, self.allocated) = (self.durable.len(), self.durable.allocated().clone());
        self.pending.iter().for_each(|change| change.account(&mut self.len, &mut self.allocated));
        result
    }

    /// The memory that the simulator uses for the content, in bytes.
    pub fn memory_bytes(&self) -> u64 {
        let pending = self.pending.iter().map(|change| match change {
            Change::Write { data, .. } => data.capacity() as u64,
            Change::Resize { .. } => 0,
        });
        self.durable.memory_bytes() + pending.sum::<u64>()
    }
}

/// The sectors that these changes write to.
fn written_sectors(changes: &[Change]) -> BTreeSet<u64> {
    let writes = changes.iter().filter_map(|change| match change {
        Change::Write { offset, data } => Some(units(&(*offset..offset + data.len() as u64), SECTOR)),
        Change::Resize { .. } => None,
    });
    writes.flatten().collect()
}

/// Chooses, for each sector with pending writes, how many of them reach the disk. Also returns the number of sectors
/// that lose at least one write.
fn choose_versions(pending: &[Change], loss: Loss, rng: &mut impl Rng) -> (BTreeMap<u64, u64>, u64) {
    let mut versions = BTreeMap::<u64, u64>::new();
    for change in pending {
        if let Change::Write { offset, data } = change {
            for (sector, ..) in sectors(*offset, data) {
                *versions.entry(sector).or_default() += 1;
            }
        }
    }
    let mut lost = 0;
    for count in versions.values_mut() {
        let kept = match loss {
            Loss::Everything => 0,
            Loss::Nothing => *count,
            Loss::Some => rng.next_u64() % (*count + 1),
        };
        lost += u64::from(kept < *count);
        *count = kept;
    }
    (versions, lost)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::seeded;

    fn synced(len: usize) -> Content {
        let mut content = Content::default();
        content.write(0, vec![b'.'; len]);
        content.sync();
        content
    }

    /// The first byte of each sector.
    fn letters(content: &Content) -> String {
        let bytes = content.read(0, usize::MAX);
        bytes.chunks(SECTOR as usize).map(|sector| sector[0] as char).collect()
    }

    /// Simulates a power loss on the result of `make` with 3,000 seeds, and returns the distinct outcomes.
    fn outcomes(make: impl Fn() -> Content) -> BTreeSet<String> {
        let lose = |seed| {
            let mut content = make();
            let mut rng = seeded(seed);
            content.lose_power(&mut rng);
            assert!(content.pending.is_empty() && content.durable.len() == content.len());
            letters(&content)
        };
        (0..3_000).map(lose).collect()
    }

    #[test]
    fn any_subset_of_unsynced_sectors_can_survive() {
        for n in 1..=6usize {
            let found = outcomes(|| {
                let mut content = synced(8 * SECTOR as usize);
                content.write(SECTOR, vec![b'x'; n * SECTOR as usize]);
                content
            });
            let subset = |bits: usize| -> String {
                (0..8).map(|i| if (1..=n).contains(&i) && bits >> (i - 1) & 1 == 1 { 'x' } else { '.' }).collect()
            };
            assert_eq!(found, (0..1 << n).map(subset).collect(), "{n} sectors");
        }
    }

    #[test]
    fn sector_written_twice_keeps_one_of_its_versions() {
        let found = outcomes(|| {
            let mut content = synced(2 * SECTOR as usize);
            content.write(0, vec![b'a'; SECTOR as usize]);
            content.write(0, vec![b'b'; 2 * SECTOR as usize]);
            content
        });
        assert_eq!(found.into_iter().collect::<Vec<_>>().join(" "), ".. .b a. ab b. bb");
    }

    #[test]
    fn lengths_can_be_lost_and_holes_read_as_zeros() {
        let found = outcomes(|| {
            let mut content = synced(SECTOR as usize);
            content.write(SECTOR, vec![b'x'; SECTOR as usize]);
            content.write(2 * SECTOR, vec![b'y'; SECTOR as usize]);
            content
        });
        let expected = [".", ".\0", ".x", ".\0\0", ".x\0", ".\0y", ".xy"];
        assert_eq!(found, expected.map(String::from).into());
        let cut = outcomes(|| {
            let mut content = synced(3 * SECTOR as usize);
            content.set_len(SECTOR);
            content.set_len(2 * SECTOR);
            content
        });
        assert_eq!(cut, ["...", ".", ".\0"].map(String::from).into());
    }

    #[test]
    fn synced_bytes_are_never_lost() {
        let mut rng = seeded(1);
        for _ in 0..200 {
            let (mut content, mut plain) = (Content::default(), Vec::new());
            for _ in 0..rng.next_u64() % 20 {
                let (offset, len) = ((rng.next_u64() % 5_000) as usize, (1 + rng.next_u64() % 3_000) as usize);
                if rng.next_u64().is_multiple_of(4) {
                    content.set_len(offset as u64);
                    plain.resize(offset, 0);
                } else {
                    let byte = rng.next_u64() as u8;
                    content.write(offset as u64, vec![byte; len]);
                    plain.resize(plain.len().max(offset + len), 0);
                    plain[offset..offset + len].fill(byte);
                }
                assert!(content.read(0, usize::MAX) == plain, "a process reads everything that it wrote");
                assert_eq!(content.read(700, 900), plain.get(700..).map_or(&[][..], |p| &p[..p.len().min(900)]));
            }
            content.sync();
            assert_eq!(content.lose_power(&mut rng), 0);
            content.write(8_192, vec![1; 600]);
            content.lose_power(&mut rng);
            let left = content.read(0, plain.len());
            assert!(left == plain, "synced bytes are kept");
        }
    }

    #[test]
    fn sync_does_not_cover_a_write_that_came_while_it_ran() {
        let found = outcomes(|| {
            let mut content = synced(SECTOR as usize);
            content.write(0, vec![b'a'; SECTOR as usize]);
            let mark = content.mark();
            content.write(0, vec![b'b'; 2 * SECTOR as usize]);
            content.sync_until(mark);
            assert_eq!(letters(&content), "bb");
            content
        });
        assert_eq!(found, ["a", "b", "a\0", "ab", "b\0", "bb"].map(String::from).into());
    }

    #[test]
    fn lost_sectors_are_counted() {
        let (mut kept, mut lost) = (0, 0);
        for seed in 0..100 {
            let mut content = synced(SECTOR as usize);
            content.write(0, vec![b'x'; 10]);
            match content.lose_power(&mut seeded(seed)) {
                0 => kept += u64::from(letters(&content) == "x"),
                1 => lost += u64::from(letters(&content) == "."),
                many => panic!("{many} of one sector"),
            }
        }
        assert_eq!(kept + lost, 100);
        assert!(kept > 30 && lost > 30);
    }
}
