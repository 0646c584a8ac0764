//! Decides what becomes durable through a sync, and through the passing of time.
//!
//! ext4 and XFS write their metadata to a journal, in the order of the changes: names, lengths and the allocation of
//! blocks. A sync writes the data of its file. It then waits until the journal is on the disk up to the last change of
//! that file, which saves all earlier changes of other files, too. The data of other files stays where it is.
//!
//! `real_states` compares these rules with what the real file systems leave.
use std::{
    collections::VecDeque,
    io,
    ops::Range,
    sync::{Arc, Weak},
};

use detcd_disk::Mark;

use super::{Contents, Disk, Inode, SyncScope, disk_path, power::contents};
use crate::FileSystem;

/// ext4 commits its journal this long after a change (`commit` in `ext4(5)`).
const COMMIT_SECONDS: usize = 5;
/// Linux writes back the data that has been dirty for this long (`dirty_expire_centisecs` in `proc_sys_vm(5)`).
const EXPIRE_SECONDS: usize = 30;
/// It looks for such data at this interval (`dirty_writeback_centisecs`).
const WRITEBACK_SECONDS: usize = 5;

#[derive(Default)]
pub(super) struct Commits {
    /// The journal is certainly on the disk until this moment.
    pub until: Mark,
    /// The ranges that have reached the cache of the device, oldest first. The next commit flushes that cache.
    written_out: VecDeque<(Weak<Inode>, BegunSync)>,
    seconds: usize,
    /// The moments at which the last seconds have ended, the latest first.
    ends_of_seconds: VecDeque<Mark>,
}

/// A sync that has been called. It covers only what was changed before that.
#[derive(Clone)]
pub struct BegunSync {
    range: Range<u64>,
    called: Mark,
    /// The last change of the file's metadata for which the sync has to wait.
    metadata: Option<Mark>,
}

fn own_contents(inode: &Inode) -> Option<&Contents> {
    inode.contents().filter(|contents| contents.is_own())
}

impl Disk {
    pub(in crate::linux) fn begin_sync(&self, inode: &Inode, scope: &SyncScope) -> io::Result<BegunSync> {
        let of_contents = own_contents(inode).map(|contents| contents.with_shadow(|shadow| shadow.begin_sync(scope)));
        let metadata = of_contents.transpose()?.flatten().max(self.last_change_of_names(inode, scope.is_data_only));
        Ok(BegunSync { range: scope.range.clone(), called: self.sequence.now(), metadata })
    }

    pub(in crate::linux) fn finish_sync(&self, inode: &Arc<Inode>, sync: BegunSync) {
        if let Some(contents) = own_contents(inode) {
            contents.with_shadow(|shadow| shadow.finish_sync(sync.called, sync.range));
        }
        match self.file_system {
            FileSystem::Ext4 if disk_path(&inode.path()).is_none() => {}
            FileSystem::Ext4 => self.commit_until(sync.metadata.unwrap_or_default()),
            FileSystem::Posix { fsync_saves_name } => self.sync_names(inode, fsync_saves_name),
        }
    }

    /// Sends a range to the device without a flush, as `sync_file_range(2)` does.
    pub(in crate::linux) fn write_out(&self, inode: &Arc<Inode>, range: Range<u64>) -> io::Result<()> {
        if self.file_system == FileSystem::Ext4 && own_contents(inode).is_some() {
            let sync = self.begin_sync(inode, &SyncScope { range, is_data_only: true })?;
            self.commits.lock().written_out.push_back((Arc::downgrade(inode), sync));
        }
        Ok(())
    }

    pub(in crate::linux) fn fail_sync(&self, inode: &Inode) {
        own_contents(inode).inspect(|contents| contents.with_shadow(|shadow| shadow.fail_sync()));
        self.journal.lock().mark_clean(inode.number);
    }

    /// Makes everything durable, as `sync(2)` does.
    ///
    /// # Errors
    /// Fails if the host cannot read a mapped file.
    pub fn sync(&self) -> io::Result<()> {
        self.commit_until(self.sequence.now());
        self.own_files().iter().try_for_each(|(_, inode)| contents(inode).sync())
    }

    /// Writes the journal until this moment. Files learn of that only in a power loss.
    pub(super) fn commit_until(&self, mark: Mark) {
        let Commits { until, written_out, .. } = &mut *self.commits.lock();
        if mark > *until {
            *until = mark;
            self.journal.lock().commit(|change| change.made <= mark);
        }
        while let Some((inode, sync)) = written_out.pop_front_if(|(_, sync)| sync.called < mark) {
            if let Some(inode) = inode.upgrade() {
                contents(&inode).with_shadow(|shadow| shadow.finish_sync(sync.called, sync.range));
            }
        }
    }

    /// Makes durable what the kernel would have written by itself by now. Call this once in each second.
    ///
    /// # Errors
    /// Fails if the host cannot read a mapped file.
    pub fn pass_second(&self) -> io::Result<()> {
        if self.file_system != FileSystem::Ext4 {
            return Ok(());
        }
        let mut commits = self.commits.lock();
        commits.seconds += 1;
        commits.ends_of_seconds.push_front(self.sequence.now());
        commits.ends_of_seconds.truncate(EXPIRE_SECONDS + 1);
        let ago = |seconds| commits.ends_of_seconds.get(seconds).copied().unwrap_or_default();
        let committed = ago(COMMIT_SECONDS);
        let expired = ago(EXPIRE_SECONDS);
        let writes_back = commits.seconds.is_multiple_of(WRITEBACK_SECONDS);
        drop(commits);
        self.commit_until(committed);
        if writes_back {
            for (_, inode) in self.own_files() {
                contents(&inode).with_shadow(|shadow| shadow.write_back(expired))?;
            }
            // The writes through mappings that were just found are older than this second's end.
            self.commits.lock().ends_of_seconds[0] = self.sequence.now();
        }
        Ok(())
    }
}
