//! Damage to durable data: bit rot, unreadable sectors (latent sector errors), and files that are cut, zeroed or
//! removed.
//!
//! Damage happens on the medium, whether a process runs or not, and a process reads it at once. The exception is bytes
//! that the process has written since the last sync: it reads those from the page cache, and its next sync overwrites
//! the damage.
use std::{io, ops::Range, path::Path, sync::Arc};

use detcd_disk::{Content, DurableFile, SECTOR, sample};
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    disk::{
        DiskEvent, SimDisk,
        armed::Paths,
        state::{DiskState, normalize},
        tree::FileId,
    },
    seed::Rng,
};

/// Random bit rot.
#[derive(Clone)]
pub struct BitRot {
    pub paths: Paths,
    /// The number of sectors to change, out of those that hold durable data.
    pub sectors: u64,
    /// The number of bits to flip in each of these sectors.
    pub bits: u32,
}

/// The range of a sector that bit rot has changed, from the first changed byte to the last.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CorruptedRange {
    pub path: Arc<str>,
    pub offset: u64,
    pub len: u64,
}

impl SimDisk {
    /// Flips bits in random durable sectors that hold data. No sector is chosen twice.
    pub fn flip_random_bits(&self, rot: &BitRot, rng: &mut impl Rng) -> Vec<CorruptedRange> {
        self.0.with(|state, now| {
            state.complete_due(now);
            state.flip_random_bits(rot, rng)
        })
    }

    /// Makes random durable sectors that hold data unreadable until they are written again. Returns their number.
    pub fn break_random_sectors(&self, paths: &Paths, count: u64, rng: &mut impl Rng) -> u64 {
        self.0.with(|state, now| {
            state.complete_due(now);
            let sectors = state.durable_sectors(paths);
            let chosen = sample(sectors.len() as u64, count, rng);
            chosen.into_iter().map(|chosen| state.break_sector(&sectors[chosen as usize])).sum()
        })
    }

    /// Flips one bit of a durable byte.
    pub fn flip_bit(&self, path: &Path, offset: u64, bit: u8) -> io::Result<()> {
        assert!(bit < 8, "a byte has eight bits");
        let flipped = self.damage_range(path, offset..offset.saturating_add(1), |byte| byte ^ 1 << bit)?;
        if flipped { Ok(()) } else { Err(io::ErrorKind::InvalidInput.into()) }
    }

    /// Zeroes durable bytes. Returns whether that changed any.
    pub fn zero_range(&self, path: &Path, range: Range<u64>) -> io::Result<bool> {
        self.damage_range(path, range, |_| 0)
    }

    /// Truncates the durable file to this length. Returns false if it was not longer.
    pub fn cut_tail(&self, path: &Path, len: u64) -> io::Result<bool> {
        self.damage(path, |content, path| {
            let cut = len < content.durable().len();
            if cut {
                content.modify_durable(|durable| durable.resize(len, 0..0));
            }
            cut.then_some(DiskEvent::Truncated { path, len })
        })
    }

    /// Removes a file durably. Processes that have the file open can still use it.
    pub fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.0.with(|state, now| {
            state.complete_due(now);
            state.tree.remove_durably(path)?;
            state.stats.damages += 1;
            state.events.push(DiskEvent::FileLost { path: normalize(path) });
            state.free_unreachable();
            Ok(())
        })
    }

    /// Makes durable sectors of a file unreadable until they are written again as a whole. Returns how many of them
    /// existed and were readable.
    pub fn break_sectors(&self, path: &Path, sectors: Range<u64>) -> io::Result<u64> {
        self.0.with(|state, now| {
            state.complete_due(now);
            let file = state.tree.file(path)?;
            let content = &mut state.files.get_mut(&file).expect("a name leads to a file").content;
            let end = sectors.end.min(content.durable().len().div_ceil(SECTOR));
            let count = content.modify_durable(|durable| durable.break_sectors(sectors.clone()));
            if count > 0 {
                let (offset, len) = (sectors.start * SECTOR, (end - sectors.start) * SECTOR);
                state.stats.sectors_broken += count;
                state.events.push(DiskEvent::SectorsBroken { path: normalize(path), offset, len });
            }
            Ok(count)
        })
    }

    /// Damages a file by calling `with` on its content. `with` returns an event that describes the damage, or `None` if
    /// it did none. Returns whether the file was damaged.
    fn damage(&self, path: &Path, with: impl FnOnce(&mut Content, Arc<str>) -> Option<DiskEvent>) -> io::Result<bool> {
        self.0.with(|state, now| {
            state.complete_due(now);
            let file = state.tree.file(path)?;
            let content = &mut state.files.get_mut(&file).expect("a name leads to a file").content;
            let done = with(content, normalize(path));
            state.stats.damages += u64::from(done.is_some());
            Ok(done.map(|note| state.events.push(note)).is_some())
        })
    }

    fn damage_range(&self, path: &Path, range: Range<u64>, change: impl Fn(u8) -> u8) -> io::Result<bool> {
        self.damage(path, |content, path| {
            let len = content.durable().len();
            let (offset, end) = (range.start.min(len), range.end.min(len));
            content.modify_durable(|durable| change_bytes(durable, offset..end.max(offset), path, change))
        })
    }
}

/// Changes durable bytes. Returns `None` if they stay the same.
fn change_bytes(
    durable: &mut DurableFile,
    range: Range<u64>,
    path: Arc<str>,
    change: impl Fn(u8) -> u8,
) -> Option<DiskEvent> {
    let mut old = vec![0; (range.end - range.start) as usize];
    durable.read(range.start, &mut old);
    let new: Vec<u8> = old.iter().map(|byte| change(*byte)).collect();
    durable.corrupt(range.start, &new);
    let (offset, len, hash) = (range.start, new.len() as u64, xxh3_64(&new));
    (new != old).then_some(DiskEvent::Corrupted { path, offset, len, hash })
}

/// A sector of a file. Sectors are numbered from the start of the file.
struct SectorRef {
    path: Arc<str>,
    file: FileId,
    sector: u64,
}

impl DiskState {
    /// The durable sectors that hold data, and have no pending writes.
    fn durable_sectors(&self, paths: &Paths) -> Vec<SectorRef> {
        let mut sectors = Vec::new();
        for (path, file) in self.tree.walk().into_iter().filter(|(path, _)| paths.contain(path)) {
            let (content, path) = (self.content(file), Arc::<str>::from(path));
            let settled = content.settled_sectors().into_iter();
            sectors.extend(settled.map(|sector| SectorRef { path: path.clone(), file, sector }));
        }
        sectors
    }

    /// Makes a sector unreadable. Returns 1 if it was readable before.
    fn break_sector(&mut self, SectorRef { path, file, sector }: &SectorRef) -> u64 {
        let content = &mut self.files.get_mut(file).expect("a name leads to a file").content;
        let count = content.modify_durable(|durable| durable.break_sectors(*sector..sector + 1));
        if count > 0 {
            self.stats.sectors_broken += count;
            self.events.push(DiskEvent::SectorsBroken { path: path.clone(), offset: sector * SECTOR, len: SECTOR });
        }
        count
    }

    fn flip_random_bits(&mut self, rot: &BitRot, rng: &mut impl Rng) -> Vec<CorruptedRange> {
        let sectors = self.durable_sectors(&rot.paths);
        let mut rotted = Vec::new();
        for chosen in sample(sectors.len() as u64, rot.sectors, rng) {
            let SectorRef { path, file, sector } = &sectors[chosen as usize];
            let content = &mut self.files.get_mut(file).expect("a name leads to a file").content;
            let Some(Range { start: offset, end }) = content.flip_random_bits(*sector, rot.bits, rng) else { continue };
            let len = end - offset;
            let hash = xxh3_64(&content.read(offset, len as usize));
            self.stats.sectors_rotted += 1;
            self.events.push(DiskEvent::Corrupted { path: path.clone(), offset, len, hash });
            rotted.push(CorruptedRange { path: path.clone(), offset, len });
        }
        rotted
    }
}
