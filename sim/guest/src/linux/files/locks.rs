//! The advisory locks on one inode. See `flock(2)` and `fcntl_locking(2)`.
use std::{cell::RefCell, ops::Range};

use super::File;
use crate::linux::{
    abi::Pid,
    wait::{ANY_EVENT, WaitQueue},
};

#[derive(Default)]
pub struct Locks {
    /// The locks of one owner never overlap.
    held: RefCell<Vec<Lock>>,
    pub queue: WaitQueue,
}

#[derive(Debug, Clone)]
pub struct Lock {
    pub owner: Owner,
    pub range: Range<u64>,
    pub is_exclusive: bool,
}

/// The owner of a lock. The `File` pointers serve only as identities. A file's locks are released when it is closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Owner {
    /// The lock was taken with `F_SETLK`.
    Process(Pid),
    /// The lock was taken with `F_OFD_SETLK`.
    File(*const File),
    /// The lock was taken with `flock`. It never conflicts with one of the other two kinds.
    Flock(*const File),
}

impl Locks {
    /// Returns a held lock that conflicts with `wanted`, if there is one.
    pub fn conflict(&self, wanted: &Lock) -> Option<Lock> {
        let is_flock = |lock: &Lock| matches!(lock.owner, Owner::Flock(_));
        let conflicts = |held: &&Lock| {
            held.owner != wanted.owner
                && is_flock(held) == is_flock(wanted)
                && (held.is_exclusive || wanted.is_exclusive)
                && held.range.start < wanted.range.end
                && wanted.range.start < held.range.end
        };
        self.held.borrow().iter().filter(conflicts).min_by_key(|held| held.range.start).cloned()
    }

    /// Takes a lock that has no conflict, and merges it with its owner's adjacent locks of the same kind.
    pub fn take(&self, mut lock: Lock) {
        self.unlock(lock.owner, &lock.range);
        let mut held = self.held.borrow_mut();
        held.retain(|other| {
            let is_adjacent = other.range.end == lock.range.start || other.range.start == lock.range.end;
            let merges = is_adjacent && other.owner == lock.owner && other.is_exclusive == lock.is_exclusive;
            if merges {
                lock.range = lock.range.start.min(other.range.start)..lock.range.end.max(other.range.end);
            }
            !merges
        });
        held.push(lock);
    }

    pub fn unlock(&self, owner: Owner, range: &Range<u64>) {
        let mut held = self.held.borrow_mut();
        let is_affected =
            |lock: &mut Lock| lock.owner == owner && lock.range.start < range.end && range.start < lock.range.end;
        for lock in held.extract_if(.., is_affected).collect::<Vec<_>>() {
            let rest = [lock.range.start..range.start, range.end..lock.range.end];
            held.extend(rest.into_iter().filter(|range| !range.is_empty()).map(|range| Lock { range, ..lock }));
            self.queue.wake(ANY_EVENT);
        }
    }

    pub fn release(&self, owner: Owner) {
        self.unlock(owner, &(0..u64::MAX));
    }
}
