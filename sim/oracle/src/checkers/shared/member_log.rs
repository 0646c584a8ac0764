//! A member's log as its events describe it: in memory, on disk, and on its way to the disk.
use std::collections::VecDeque;

use detcd_history::node::{Index, MemberId, Term};

/// Identifies a log entry by its term and a hash of its content.
///
/// A `term` of 0 means that the entry is not known, because a snapshot replaced it or because several entries could be
/// on the disk. An unknown entry matches any other entry. A `chain` of 0 means that the entries before this one are not
/// known.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EntryDigest {
    pub term: u64,
    pub hash: u64,
    /// A hash of the whole log up to this entry.
    pub chain: u64,
}

impl EntryDigest {
    const UNKNOWN: EntryDigest = EntryDigest { term: 0, hash: 0, chain: 0 };

    /// Whether the two digests can describe the same entry. The entries before them do not matter.
    pub fn matches(self, other: EntryDigest) -> bool {
        self.term == 0 || other.term == 0 || (self.term, self.hash) == (other.term, other.hash)
    }
}

/// The chain hash of an empty log.
const EMPTY_LOG_CHAIN: u64 = 1;

/// Hashes two numbers into one that is never 0.
fn mix(a: u64, b: u64) -> u64 {
    let x = (a ^ 0x9e37_79b9_7f4a_7c15).wrapping_mul(0xbf58_476d_1ce4_e5b9).rotate_left(31) ^ b;
    (x ^ (x >> 29)).wrapping_mul(0x94d0_49bb_1331_11eb) | 1
}

/// Raft's hard state without the commit index: the current term, and the member's vote in it (0 for none).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct HardState {
    pub term: u64,
    pub vote: Option<MemberId>,
}

/// The log and the hard state that a member reads from its disk when it starts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoveredLog {
    pub hard_state: HardState,
    /// The index before the first entry: a snapshot replaced the entries up to here.
    pub before: u64,
    /// Term and hash of each entry.
    pub entries: Vec<(u64, u64)>,
}

impl RecoveredLog {
    pub fn new(term: Term, vote: Option<MemberId>, before: Index, entries: &[(Term, u64)]) -> RecoveredLog {
        let entries = entries.iter().map(|(term, hash)| (term.0, *hash)).collect();
        RecoveredLog { hard_state: HardState { term: term.0, vote }, before: before.0, entries }
    }

    fn last(&self) -> usize {
        self.before as usize + self.entries.len()
    }

    /// Whether a member would recover `self` from a disk that holds `log` and `hard_state`.
    fn matches(&self, log: &[EntryDigest], hard_state: HardState) -> bool {
        let pairs = || log[self.before as usize..].iter().zip(&self.entries);
        let is_same = |(digest, (term, hash)): (&EntryDigest, &(u64, u64))| {
            digest.term == 0 || (digest.term, digest.hash) == (*term, *hash)
        };
        hard_state == self.hard_state && log.len() == self.last() && pairs().all(is_same)
    }
}

/// One member's log. The entry of index 1 is at position 0.
///
/// Invariant: applying all `pending` writes to `durable` gives `memory`.
#[derive(Debug, Default)]
pub struct MemberLog {
    pub memory: Vec<EntryDigest>,
    pub durable: Vec<EntryDigest>,
    pub durable_hard_state: HardState,
    /// The writes that the member has handed to its disk and that are not yet reported durable, in order. A crash may
    /// keep any prefix of them.
    pending: VecDeque<PendingWrite>,
    /// Whether the member has started before.
    has_started: bool,
    /// Whether the scenario changed the content of the disk. If so, what the member recovers proves nothing.
    is_tampered: bool,
    /// The `(index, term)` of each snapshot that the member has begun to install for a repair since it last recovered.
    repairs: Vec<(u64, u64)>,
}

#[derive(Debug)]
enum PendingWrite {
    Entry {
        index: u64,
        entry: EntryDigest,
    },
    /// A snapshot replaces the log up to this index.
    Snapshot {
        index: u64,
    },
    /// The end of a batch, with the hard state in it.
    BatchEnd {
        persist: u64,
        hard_state: HardState,
    },
}

impl MemberLog {
    /// The digest of an entry that is to be appended at `index`.
    pub fn digest(&self, index: u64, term: u64, hash: u64) -> EntryDigest {
        let before = match index.checked_sub(2) {
            Some(at) => self.memory.get(at as usize).map_or(0, |entry| entry.chain),
            None => EMPTY_LOG_CHAIN,
        };
        let chain = if before == 0 { 0 } else { mix(mix(before, term), hash) };
        EntryDigest { term, hash, chain }
    }

    /// Appends an entry. It replaces the entry at its index and all later ones.
    pub fn append(&mut self, index: u64, entry: EntryDigest) {
        put(&mut self.memory, index, entry);
        self.pending.push_back(PendingWrite::Entry { index, entry });
    }

    /// Replaces the log up to `index` with a snapshot. The entries are committed, but not known.
    pub fn replace_by_snapshot(&mut self, index: u64) {
        self.memory = vec![EntryDigest::UNKNOWN; index as usize];
        self.pending.push_back(PendingWrite::Snapshot { index });
    }

    /// Records that the member hands a batch to its disk.
    pub fn persist(&mut self, persist: u64, hard_state: HardState) {
        self.pending.push_back(PendingWrite::BatchEnd { persist, hard_state });
    }

    /// Records that the disk reports this batch as durable, and with it all earlier batches.
    pub fn persisted(&mut self, persist: u64) {
        let is_done =
            |write: &PendingWrite| matches!(write, PendingWrite::BatchEnd { persist: of, .. } if *of <= persist);
        let Some(last) = self.pending.iter().rposition(is_done) else { return };
        for write in self.pending.drain(..=last) {
            apply(write, &mut self.durable, &mut self.durable_hard_state);
        }
    }

    /// Records the log that the member recovers at a restart. Returns false if no crash can have left this log: a crash
    /// keeps all that was durable and any prefix of the pending writes.
    pub fn recover(&mut self, recovered: &RecoveredLog) -> bool {
        let survivor = if std::mem::take(&mut self.is_tampered) || !self.has_started {
            Some(vec![EntryDigest::UNKNOWN; recovered.before as usize])
        } else {
            self.survivor(recovered).or_else(|| self.is_repaired(recovered).then(Vec::new))
        };
        self.repairs.clear();
        let is_possible = survivor.is_some();
        self.memory = survivor.unwrap_or_else(|| self.durable.clone());
        self.memory.resize(recovered.before as usize, EntryDigest::UNKNOWN);
        for (index, (term, hash)) in (recovered.before + 1..).zip(&recovered.entries) {
            let entry = self.digest(index, *term, *hash);
            self.memory.push(entry);
        }
        self.durable = self.memory.clone();
        self.durable_hard_state = recovered.hard_state;
        self.pending.clear();
        self.has_started = true;
        is_possible
    }

    /// Records that the member installs a peer's snapshot with this index and term, before it recovers.
    pub fn repair(&mut self, index: u64, term: u64) {
        self.repairs.push((index, term));
    }

    /// Whether the recovered log continues from a snapshot that a repair has installed. A repair must keep the member's
    /// vote, and must drop no entry that comes after the snapshot.
    fn is_repaired(&self, recovered: &RecoveredLog) -> bool {
        let (old, new) = (self.durable_hard_state, recovered.hard_state);
        let keeps_vote = new.term > old.term || new.term == old.term && [None, new.vote].contains(&old.vote);
        let may_begin = |(index, term): &(u64, u64)| {
            let drops_entries = self.durable.len() > *index as usize && self.durable[*index as usize - 1].term == *term;
            recovered.before == *index && new.term >= *term && !drops_entries
        };
        keeps_vote && recovered.entries.is_empty() && self.repairs.iter().any(may_begin)
    }

    /// Records that the scenario changed the content of the disk.
    pub fn tamper(&mut self) {
        self.is_tampered = true;
    }

    /// Works out which log was on the disk after the crash. Several prefixes of the pending writes may match what the
    /// member recovered. Entries in which these candidates differ are marked as unknown.
    fn survivor(&mut self, recovered: &RecoveredLog) -> Option<Vec<EntryDigest>> {
        let (mut log, mut hard_state) = (self.durable.clone(), self.durable_hard_state);
        let mut survivor: Option<Vec<EntryDigest>> = None;
        let mut changed_from = usize::MAX;
        let mut pending = std::mem::take(&mut self.pending).into_iter();
        loop {
            if recovered.matches(&log, hard_state) {
                match &mut survivor {
                    None => survivor = Some(log.clone()),
                    Some(survivor) => {
                        let pairs = survivor.iter_mut().zip(&log).skip(changed_from);
                        pairs.filter(|(a, b)| a != b).for_each(|(a, _)| *a = EntryDigest::UNKNOWN);
                    }
                }
            }
            let Some(write) = pending.next() else { return survivor };
            match write {
                PendingWrite::Entry { index, .. } => changed_from = changed_from.min(index as usize - 1),
                PendingWrite::Snapshot { .. } => changed_from = 0,
                PendingWrite::BatchEnd { .. } => {}
            }
            apply(write, &mut log, &mut hard_state);
        }
    }
}

fn apply(write: PendingWrite, log: &mut Vec<EntryDigest>, hard_state: &mut HardState) {
    match write {
        PendingWrite::Entry { index, entry } => put(log, index, entry),
        PendingWrite::Snapshot { index } => *log = vec![EntryDigest::UNKNOWN; index as usize],
        PendingWrite::BatchEnd { hard_state: written, .. } => *hard_state = written,
    }
}

/// Stores an entry at `index`, and drops all later entries.
fn put(log: &mut Vec<EntryDigest>, index: u64, entry: EntryDigest) {
    log.resize(index as usize - 1, EntryDigest::UNKNOWN);
    log.push(entry);
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: HardState = HardState { term: 1, vote: None };
    const SECOND: HardState = HardState { term: 2, vote: Some(MemberId(7)) };

    fn entry(index: u64, term: u64) -> (u64, u64) {
        (term, index * 100 + term)
    }

    fn append(log: &mut MemberLog, index: u64, term: u64) {
        let (term, hash) = entry(index, term);
        let digest = log.digest(index, term, hash);
        log.append(index, digest);
    }

    /// Builds a recovered log with one entry for each element of `terms`, starting at index `before + 1`.
    fn recovered(hard_state: HardState, before: u64, terms: &[u64]) -> RecoveredLog {
        let entries = (before + 1..).zip(terms).map(|(index, term)| entry(index, *term)).collect();
        RecoveredLog { hard_state, before, entries }
    }

    /// Entries 1 to 5 of term 1 are durable. Entries 5 and 6 of term 2 are pending.
    fn log() -> MemberLog {
        let mut log = MemberLog::default();
        assert!(log.recover(&recovered(FIRST, 0, &[1, 1, 1])));
        append(&mut log, 4, 1);
        append(&mut log, 5, 1);
        log.persist(1, FIRST);
        log.persisted(1);
        append(&mut log, 5, 2);
        append(&mut log, 6, 2);
        log.persist(2, SECOND);
        log
    }

    #[test]
    fn a_crash_keeps_a_prefix_of_the_pending_writes() {
        #[track_caller]
        fn check(hard_state: HardState, terms: &[u64], is_possible: bool) {
            let mut log = log();
            assert_eq!(log.durable.len(), 5);
            assert_eq!(log.recover(&recovered(hard_state, 0, terms)), is_possible);
            assert_eq!(log.memory.iter().map(|entry| entry.term).collect::<Vec<_>>(), terms);
        }
        check(SECOND, &[1, 1, 1, 1, 2, 2], true);
        check(FIRST, &[1, 1, 1, 1, 2, 2], true); // The batch's entries survive, but its end does not.
        check(FIRST, &[1, 1, 1, 1, 2], true);
        check(FIRST, &[1, 1, 1, 1, 1], true);
        check(SECOND, &[1, 1, 1, 1, 2], false);
        check(FIRST, &[1, 1, 1, 1], false);
        check(HardState { term: 2, vote: None }, &[1, 1, 1, 1, 2, 2], false);
        check(HardState { term: 0, vote: None }, &[], false);
        // The log has the right length, but a different entry.
        check(SECOND, &[1, 1, 1, 1, 1, 2], false);
        check(FIRST, &[1, 1, 1, 2, 1], false);
    }

    #[test]
    fn entries_that_a_snapshot_replaces_stay_known() {
        let mut log = log();
        log.persisted(2);
        assert!(log.recover(&recovered(SECOND, 4, &[2, 2])));
        assert_eq!(log.memory, {
            let mut log = self::log();
            log.persisted(2);
            log.durable
        });
        log.tamper();
        assert!(log.recover(&recovered(SECOND, 5, &[3])));
        assert_eq!(log.memory.iter().map(|entry| entry.term).collect::<Vec<_>>(), [0, 0, 0, 0, 0, 3]);
    }

    #[test]
    fn a_snapshot_replaces_the_log_with_its_batch_or_not_at_all() {
        #[track_caller]
        fn check(recovered: RecoveredLog, is_possible: bool) {
            let mut log = log();
            log.replace_by_snapshot(9);
            append(&mut log, 10, 3);
            log.persist(3, HardState { term: 3, vote: None });
            assert_eq!(log.recover(&recovered), is_possible);
        }
        check(recovered(SECOND, 0, &[1, 1, 1, 1, 2, 2]), true);
        check(recovered(HardState { term: 3, vote: None }, 9, &[3]), true);
        check(recovered(HardState { term: 3, vote: None }, 9, &[2]), false);
        check(recovered(HardState { term: 3, vote: None }, 0, &[1, 1, 1, 1, 2, 2]), false);
        check(recovered(SECOND, 0, &[1, 1, 1, 1]), false);
    }

    #[test]
    fn a_repair_keeps_the_vote_and_the_entries_after_its_snapshot() {
        let is_possible = |(index, term), hard_state| {
            let mut log = log();
            log.persisted(2);
            log.repair(index, term);
            log.recover(&recovered(hard_state, index, &[]))
        };
        let third = HardState { term: 3, vote: None };
        assert!(is_possible((9, 2), SECOND) && is_possible((9, 3), third));
        assert!(is_possible((5, 3), third), "the entries from 5 on were not committed");
        assert!(!is_possible((5, 2), SECOND), "entry 6 is lost");
        assert!(!is_possible((9, 2), HardState { vote: None, ..SECOND }) && !is_possible((9, 3), SECOND));
    }

    #[test]
    fn equal_entries_after_different_logs_have_different_chains() {
        let (mut one, mut other) = (log(), log());
        append(&mut one, 7, 3);
        append(&mut other, 5, 3);
        append(&mut other, 6, 2);
        append(&mut other, 7, 3);
        let (a, b) = (one.memory[6], other.memory[6]);
        assert!(a.matches(b) && a.chain != b.chain && a.chain != 0);
        assert_eq!(one.memory[4], log().memory[4]);
    }
}
