//! Misdirected writes: the disk acknowledges a write, but writes its sectors to a wrong place.
//!
//! Because disks write whole sectors, the wrong place gets the complete sectors that the write touches, with valid
//! checksums in them. They are durable there at once. The wrong place is in another file, or at another offset of the
//! same file. The intended place keeps its old bytes, but the file's length grows as intended.
//!
//! The wrong place is chosen where it does the most harm: on sectors with data if there are any. It is never on sectors
//! with pending writes, because those would be overwritten again. If there is no suitable place, the write is not
//! misdirected, and the fault applies to the next write.
use std::ops::Range;

use detcd_disk::{BLOCK, SECTOR, units};
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    disk::{
        DiskEvent,
        armed::{Misdirection, Paths},
        state::DiskState,
        tree::FileId,
    },
    seed::Rng,
};

impl DiskState {
    /// Misdirects this write if a fault applies to it. Returns whether it did.
    pub fn misdirect(&mut self, file: FileId, offset: u64, data: &[u8]) -> bool {
        let path = self.path(file);
        let due = |fault: &Misdirection| fault.left > 0 && fault.from.contain(&path);
        let Some(index) = self.misdirected.0.iter().position(due).filter(|_| !self.process_ending && !data.is_empty())
        else {
            return false;
        };
        let range = offset..offset + data.len() as u64;
        let places = self.wrong_places(file, units(&range, SECTOR), &self.misdirected.0[index].to);
        if places.is_empty() {
            return false;
        }
        let fault = &mut self.misdirected.0[index];
        (fault.left, fault.affected) = (fault.left - 1, fault.affected + 1);
        let (place, sector) = places[(fault.rng.next_u64() % places.len() as u64) as usize];
        self.write_misdirected(file, range, data, (place, sector * SECTOR));
        true
    }

    /// Lists the possible destinations `(file, first sector)` for a misdirected write of `sectors`. If some
    /// destinations already hold data, only those are returned.
    fn wrong_places(&self, file: FileId, sectors: Range<u64>, to: &Paths) -> Vec<(FileId, u64)> {
        let count = sectors.end - sectors.start;
        let (mut on_data, mut anywhere) = (Vec::new(), Vec::new());
        for (_, other) in self.tree.walk().into_iter().filter(|(path, _)| to.contain(path)) {
            let content = self.content(other);
            let mut free = content.unchanged_sectors();
            if other == file {
                free.remove(sectors.clone());
            }
            for part in free.within(0..u64::MAX) {
                for sector in part.start..(part.end + 1).saturating_sub(count) {
                    let on_written = content.durable().written().contains(sector);
                    if on_written { &mut on_data } else { &mut anywhere }.push((other, sector));
                }
            }
        }
        if on_data.is_empty() { anywhere } else { on_data }
    }

    fn write_misdirected(&mut self, file: FileId, range: Range<u64>, data: &[u8], (place, to_offset): (FileId, u64)) {
        let (sectors, path) = (units(&range, SECTOR), self.path(file));
        let inode = self.files.get_mut(&file).expect("a written file exists");
        let (start, size) = (sectors.start * SECTOR, ((sectors.end - sectors.start) * SECTOR) as usize);
        let mut bytes = inode.content.read(start, size);
        bytes.resize(size, 0);
        let within = (range.start - start) as usize;
        bytes[within..within + data.len()].copy_from_slice(data);
        let len = inode.content.len().max(range.end);
        if len > inode.content.len() {
            self.events.push(DiskEvent::Resized { path: path.clone(), len });
        }
        inode.content.resize(len, units(&range, BLOCK));
        self.stats.writes += 1;
        self.stats.bytes_written += data.len() as u64;
        self.stats.misdirected_writes += 1;
        let target = self.files.get_mut(&place).expect("a name leads to a file");
        bytes.truncate((target.content.durable().len() - to_offset).min(size as u64) as usize);
        target.content.modify_durable(|durable| durable.write(to_offset, &bytes));
        let (to, len, hash) = (target.path.clone(), bytes.len() as u64, xxh3_64(&bytes));
        self.events.push(DiskEvent::Misdirected { path, offset: start, to, to_offset, len, hash });
    }
}
