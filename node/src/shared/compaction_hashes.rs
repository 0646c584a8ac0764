//! The hashes of the last compactions, by which members compare their data. See [`Store::hash_compaction`].
use std::{collections::VecDeque, mem, sync::Arc};

use detcd_core::{
    mvcc::{HistoryHash, Store},
    types::Revision,
};
use parking_lot::Mutex;

use crate::runtime::host::{Computation, Threads};

/// The number of hashes that are kept, as in etcd.
const HASHES_MAX: usize = 10;

#[derive(Clone, Default)]
pub struct CompactionHashes(Arc<Mutex<Hashes>>);

#[derive(Default)]
struct Hashes {
    /// The hashes of the last compactions, oldest first.
    last: Vec<HistoryHash>,
    /// The compactions that are still to be hashed. Each entry holds the store after the compaction, and the revision
    /// of the previous compaction.
    waiting: VecDeque<(Store, Revision)>,
    is_computing: bool,
}

impl CompactionHashes {
    /// Starts hashing the history that the last compaction of `store` covered. `previous` is the revision of the
    /// compaction before. One compaction is hashed at a time. If more than [`HASHES_MAX`] wait, the oldest is skipped,
    /// because each keeps a version of the store in memory.
    pub fn compute(&self, threads: &dyn Threads, store: Store, previous: Revision) {
        let mut hashes = self.0.lock();
        hashes.waiting.push_back((store, previous));
        if hashes.waiting.len() > HASHES_MAX {
            hashes.waiting.pop_front();
        }
        let was_computing = mem::replace(&mut hashes.is_computing, true);
        drop(hashes);
        if !was_computing {
            let hashes = self.clone();
            threads.run(Computation::Read, Box::new(move || while hashes.compute_next() {}));
        }
    }

    /// Hashes the next waiting compaction. Returns false if there was none.
    fn compute_next(&self) -> bool {
        let mut hashes = self.0.lock();
        let Some((store, previous)) = hashes.waiting.pop_front() else {
            hashes.is_computing = false;
            return false;
        };
        drop(hashes);
        let hash = store.hash_compaction(previous);
        let last = &mut self.0.lock().last;
        last.push(hash);
        last.sort_by_key(|hash| hash.revision);
        let surplus = last.len().saturating_sub(HASHES_MAX);
        last.drain(..surplus);
        true
    }

    /// Returns the hash of the compaction at this revision, if that hash is still kept. Revision 0 means the current
    /// revision, so it never matches a compaction.
    pub fn get(&self, revision: Revision) -> Option<HistoryHash> {
        let is_wanted = |hash: &HistoryHash| hash.revision == revision && revision != Revision(0);
        self.0.lock().last.iter().copied().find(is_wanted)
    }

    /// Returns all hashes that are kept, oldest first.
    pub fn all(&self) -> Vec<HistoryHash> {
        self.0.lock().last.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::host::BoxFuture;

    /// Keeps the work until the test runs it.
    #[derive(Default)]
    struct Later(Mutex<Vec<Box<dyn FnOnce() + Send>>>);

    impl Threads for Later {
        fn run(&self, _: Computation, work: Box<dyn FnOnce() + Send>) {
            self.0.lock().push(work);
        }

        fn serve(&self, _: BoxFuture<'static, ()>) {
            unreachable!("no connection is served");
        }
    }

    #[test]
    fn one_compaction_is_hashed_at_a_time_and_the_last_ones_are_kept() {
        let (hashes, threads) = (CompactionHashes::default(), Later::default());
        for _ in 0..2 {
            for previous in 0..15 {
                hashes.compute(&threads, Store::default(), Revision(previous));
            }
            let work = mem::take(&mut *threads.0.lock());
            assert_eq!(work.len(), 1);
            work.into_iter().for_each(|work| work());
            assert_eq!(hashes.all().len(), HASHES_MAX);
        }
    }

    /// A client may compact an empty store at revision 0.
    #[test]
    fn revision_0_is_the_present_one_and_not_a_compaction() {
        let (hashes, threads) = (CompactionHashes::default(), Later::default());
        let mut store = Store::default();
        store.compact(Revision(0)).unwrap();
        hashes.compute(&threads, store, Revision(-1));
        threads.0.lock().pop().expect("the compaction is to be hashed")();
        assert_eq!(hashes.all()[0].revision, Revision(0));
        assert_eq!(hashes.get(Revision(0)), None);
    }
}
