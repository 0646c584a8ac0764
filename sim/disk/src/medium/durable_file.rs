//! The durable bytes of one file, as the medium holds them in sectors, and the blocks that the file system has
//! allocated for it.
use std::ops::Range;

use super::{extents::Extents, sparse::Sparse};

/// The unit in which a disk writes, in bytes. Writing one sector is atomic, even in a power loss.
pub const SECTOR: u64 = 512;
/// The unit in which the file system allocates space, in bytes.
pub const BLOCK: u64 = 4 << 10;

/// The durable content of one file. Copies share their bytes until one of them changes.
///
/// Invariant: `written`, `allocated` and `broken` have nothing beyond the end of the file.
#[derive(Clone, Default)]
pub struct DurableFile {
    bytes: Sparse,
    /// Sectors that were written. The others are holes, or reserved space that reads as zeros.
    written: Extents,
    /// Blocks that were written or reserved.
    allocated: Extents,
    /// Sectors that cannot be read.
    broken: Extents,
}

impl DurableFile {
    pub fn len(&self) -> u64 {
        self.bytes.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Fills `window` with the bytes at `offset`, and with zeros beyond the end.
    pub fn read(&self, offset: u64, window: &mut [u8]) {
        self.bytes.read(offset, window);
    }

    /// Writes bytes, which makes their sectors readable again if they were broken.
    pub fn write(&mut self, offset: u64, data: &[u8]) {
        let range = offset..offset + data.len() as u64;
        self.bytes.write(offset, data);
        self.written.insert(units(&range, SECTOR));
        self.allocated.insert(units(&range, BLOCK));
        self.broken.remove(units(&range, SECTOR));
    }

    /// Changes bytes without making broken sectors readable. The range must lie within the file.
    pub fn corrupt(&mut self, offset: u64, data: &[u8]) {
        assert!(offset + data.len() as u64 <= self.len(), "corruption stays within the file");
        self.bytes.write(offset, data);
    }

    /// Truncates the file, or extends it with zeros, and allocates the `reserved` blocks.
    pub fn resize(&mut self, len: u64, reserved: Range<u64>) {
        self.bytes.set_len(len);
        self.written.remove(len.div_ceil(SECTOR)..u64::MAX);
        self.broken.remove(len.div_ceil(SECTOR)..u64::MAX);
        self.allocated.remove(len.div_ceil(BLOCK)..u64::MAX);
        self.allocated.insert(reserved);
    }

    /// Makes sectors unreadable. Returns how many of them existed and were readable.
    pub fn break_sectors(&mut self, sectors: Range<u64>) -> u64 {
        let before = self.broken.count();
        self.broken.insert(sectors.start..sectors.end.min(self.len().div_ceil(SECTOR)));
        self.broken.count() - before
    }

    pub fn written(&self) -> &Extents {
        &self.written
    }

    pub fn allocated(&self) -> &Extents {
        &self.allocated
    }

    pub fn broken(&self) -> &Extents {
        &self.broken
    }

    /// The memory that the simulator uses for the bytes.
    pub fn memory_bytes(&self) -> u64 {
        self.bytes.memory_bytes()
    }

    /// Feeds everything that a process could read to `hash`, with its offsets.
    pub fn digest(&self, hash: &mut impl FnMut(&[u8])) {
        hash(&self.len().to_le_bytes());
        self.bytes.for_each(|offset, bytes| {
            hash(&offset.to_le_bytes());
            hash(bytes);
        });
        for range in self.broken.within(0..u64::MAX) {
            hash(&range.start.to_le_bytes());
            hash(&range.end.to_le_bytes());
        }
    }
}

/// The sectors or blocks that a range of bytes touches.
pub fn units(bytes: &Range<u64>, unit: u64) -> Range<u64> {
    let end = if bytes.is_empty() { bytes.start / unit } else { bytes.end.div_ceil(unit) };
    bytes.start / unit..end
}

/// Splits a write at sector boundaries, into `(sector number, file offset, bytes)` pieces.
pub fn sectors(offset: u64, data: &[u8]) -> impl Iterator<Item = (u64, u64, &[u8])> {
    let end = offset + data.len() as u64;
    units(&(offset..end), SECTOR).map(move |sector| {
        let (from, to) = ((sector * SECTOR).max(offset), ((sector + 1) * SECTOR).min(end));
        (sector, from, &data[(from - offset) as usize..(to - offset) as usize])
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn show(extents: &Extents) -> String {
        extents.within(0..u64::MAX).map(|range| format!("{range:?}")).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn written_and_reserved_space_are_distinguished() {
        let mut file = DurableFile::default();
        file.resize(10 * BLOCK, 0..10);
        assert_eq!((file.allocated().count(), file.written().count()), (10, 0));
        file.write(SECTOR - 1, &[1, 2]);
        assert_eq!((&*show(file.written()), file.allocated().count()), ("0..2", 10));
        file.write(12 * BLOCK, &[1]);
        assert_eq!((&*show(file.allocated()), file.len()), ("0..10 12..13", 12 * BLOCK + 1));
        file.resize(BLOCK + 1, 0..0);
        assert_eq!((&*show(file.allocated()), &*show(file.written())), ("0..2", "0..2"));
        file.resize(0, 0..0);
        assert_eq!((file.allocated().count(), file.written().count()), (0, 0));
    }

    #[test]
    fn writing_repairs_a_broken_sector_but_corruption_does_not() {
        let mut file = DurableFile::default();
        file.write(0, &[1; 3 * SECTOR as usize]);
        assert_eq!((file.break_sectors(1..9), file.break_sectors(2..3)), (2, 0));
        assert_eq!(show(file.broken()), "1..3");
        file.corrupt(SECTOR, &[9]);
        file.write(2 * SECTOR, &[2; SECTOR as usize]);
        assert_eq!(show(file.broken()), "1..2");
        file.resize(SECTOR, 0..0);
        file.resize(3 * SECTOR, 0..0);
        assert_eq!(file.broken().count(), 0);
    }

    #[test]
    fn copies_are_independent() {
        let mut file = DurableFile::default();
        file.write(0, &[1; 3 * BLOCK as usize]);
        let copy = file.clone();
        file.write(BLOCK, &[2; 10]);
        file.resize(BLOCK + 5, 0..0);
        let mut window = [0; 3 * BLOCK as usize];
        copy.read(0, &mut window);
        assert_eq!((window, copy.len()), ([1; 3 * BLOCK as usize], 3 * BLOCK));
        let digest = |file: &DurableFile| {
            let mut bytes = Vec::new();
            file.digest(&mut |part| bytes.extend_from_slice(part));
            bytes
        };
        assert_ne!(digest(&file), digest(&copy));
        assert_eq!(digest(&copy), digest(&copy.clone()));
    }
}
