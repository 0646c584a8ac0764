//! What happens to all files of a disk at once: a power loss, and bit rot.
use std::{collections::BTreeMap, io, sync::Arc};

use detcd_disk::{Mark, Rng, sample};

use super::{Disk, contents::Contents, inode::Inode};
use crate::{FileSystem, Loss};

impl Disk {
    /// Undoes a random part of what is not durable, and returns that part. No process of the machine may run again.
    ///
    /// # Errors
    /// Fails if the host has no memory for the restored files.
    pub fn lose_power(&self, rng: &mut impl Rng) -> io::Result<Vec<Loss>> {
        let committed = (self.file_system == FileSystem::Ext4).then(|| self.choose_last_commit(rng));
        committed.inspect(|committed| self.commit_until(*committed));
        let names = self.lose_names(rng);
        self.clear_memory()?;
        let mut losses = Vec::new();
        for (path, inode) in self.own_files() {
            let loss = contents(&inode).with_shadow(|shadow| shadow.lose_power(path, committed, rng))?;
            losses.extend(loss.map(Loss::Data));
        }
        self.commit_until(self.sequence.now());
        Ok([losses, names].concat())
    }

    /// Chooses how far the journal has got. A commit can happen at any time, for example for another program's fsync.
    fn choose_last_commit(&self, rng: &mut impl Rng) -> Mark {
        let Mark(certain) = self.commits.lock().until;
        let Mark(now) = self.sequence.now();
        let names: Vec<_> = self.journal.lock().pending().map(|change| change.made).collect();
        match rng.next_u64() % 8 {
            0 => Mark(certain),
            // Writes far outnumber the changes of names, so a random moment would seldom lie between two of those.
            1..=3 if !names.is_empty() => Mark(names[rng.next_u64() as usize % names.len()].0 - 1),
            4 => Mark(certain + rng.next_u64() % (now - certain + 1)),
            _ => Mark(now),
        }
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

    /// Returns the regular files of the disk of which the guest has its own copy, each with one of its paths.
    pub(super) fn own_files(&self) -> Vec<(String, Arc<Inode>)> {
        let mut files = BTreeMap::new();
        let mut next = vec![self.root.clone()];
        next.extend(self.attached.lock().volumes.values().cloned());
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

pub(super) fn contents(inode: &Inode) -> &Contents {
    inode.contents().expect("it is a regular file")
}
