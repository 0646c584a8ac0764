//! What happens to all files of a disk at once: a sync of everything, a power loss, and bit rot.
use std::{collections::BTreeMap, io, sync::Arc};

use detcd_disk::{Rng, sample};

use super::{Disk, contents::Contents, inode::Inode};
use crate::Loss;

impl Disk {
    /// Undoes a random part of what is not durable, and returns that part. No process of the machine may run again.
    ///
    /// # Errors
    /// Fails if the host has no memory for the restored files.
    pub fn lose_power(&self, rng: &mut impl Rng) -> io::Result<Vec<Loss>> {
        let names = self.lose_names(rng);
        self.clear_memory()?;
        let mut losses = Vec::new();
        for (path, inode) in self.own_files() {
            losses.extend(contents(&inode).with_shadow(|shadow| shadow.lose_power(path, rng))?.map(Loss::Data));
        }
        Ok([losses, names].concat())
    }

    /// Syncs everything, and then flips one bit in each of `sectors` random sectors. Only the files with a matching
    /// path are hit. Returns the path and the offset of each changed byte.
    ///
    /// # Errors
    /// Fails if the host has no memory for the changed files.
    pub fn flip_bits(
        &self,
        is_hit: &dyn Fn(&str) -> bool,
        sectors: u64,
        rng: &mut impl Rng,
    ) -> io::Result<Vec<(String, u64)>> {
        self.sync()?;
        let files = self.own_files();
        let mut all = Vec::new();
        for (path, inode) in files.iter().filter(|(path, _)| is_hit(path)) {
            let settled = contents(inode).with_shadow(|shadow| shadow.settled_sectors());
            all.extend(settled.into_iter().map(|sector| (path, inode, sector)));
        }
        let chosen = sample(all.len() as u64, sectors, rng);
        let flip = |chosen: u64| {
            let (path, inode, sector) = all[chosen as usize];
            Ok((path.clone(), contents(inode).with_shadow(|shadow| shadow.flip_bit(sector, rng))?))
        };
        chosen.into_iter().map(flip).collect()
    }

    /// Makes everything durable, as `sync(2)` does.
    pub(in crate::linux) fn sync(&self) -> io::Result<()> {
        self.journal.lock().commit(|_| true);
        self.own_files().iter().try_for_each(|(_, inode)| contents(inode).sync())
    }

    /// Returns the regular files of the disk of which the guest has its own copy, each with one of its paths.
    fn own_files(&self) -> Vec<(String, Arc<Inode>)> {
        let mut files = BTreeMap::new();
        let mut next = vec![self.root.clone()];
        while let Some(inode) = next.pop() {
            if let Ok(directory) = inode.directory() {
                next.extend(directory.entries.values().flatten().cloned());
            } else if let Some(path) = inode.disk_path() {
                files.insert(inode.number, (path, inode.clone()));
            }
        }
        files.into_values().collect()
    }
}

fn contents(inode: &Inode) -> &Contents {
    inode.contents().expect("it is a regular file")
}
