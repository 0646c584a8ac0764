//! The cache of configurations that the search has tried (Lowe), and the bit sets in them.
//!
//! The hasher has no random seed, and the map is never iterated. So a search takes the same steps each time.
use std::{
    collections::HashMap,
    hash::{BuildHasherDefault, DefaultHasher, Hash},
};

use super::Meter;

/// The configurations that were tried. A configuration has three parts: the linearized operations that returned, the
/// linearized pending operations, and the resulting state. The map's key is the first and the third part, and its value
/// lists the sets of pending operations.
///
/// Invariant: no set in a list contains another one.
pub struct Cache<S> {
    pending_sets: HashMap<(CompactSet, S), Vec<BitSet>, BuildHasherDefault<DefaultHasher>>,
}

impl<S> Default for Cache<S> {
    fn default() -> Self {
        Cache { pending_sets: HashMap::default() }
    }
}

impl<S: Clone + Eq + Hash> Cache<S> {
    /// Adds a configuration. Returns false if the search need not try it, because the cache has an otherwise equal
    /// configuration that has linearized the same pending operations, or a subset of them.
    pub fn insert(&mut self, linearized: &BitSet, pending: &BitSet, state: &S, meter: &mut Meter) -> bool {
        let known = self.pending_sets.entry((linearized.compact(), state.clone())).or_default();
        meter.add_configurations(1 + usize::from(!known.is_empty()));
        meter.add_steps(known.len() * pending.words.len() / 4);
        meter.add_bytes(2 * pending.bytes());
        if known.iter().any(|fewer| fewer.is_subset(pending)) {
            return false;
        }
        known.retain(|more| !pending.is_subset(more));
        known.push(pending.clone());
        true
    }
}

/// A set of numbers below a fixed capacity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BitSet {
    words: Box<[u64]>,
    /// The number of leading words that are full.
    full_words: usize,
    /// The number of words up to the last one that is not empty.
    used_words: usize,
}

impl BitSet {
    pub fn new(capacity: usize) -> Self {
        BitSet { words: vec![0; capacity.div_ceil(64)].into(), full_words: 0, used_words: 0 }
    }

    /// Adds a number. Returns false if it was in the set already.
    pub fn insert(&mut self, number: usize) -> bool {
        let is_new = !self.contains(number);
        self.words[number / 64] |= 1 << (number % 64);
        self.used_words = self.used_words.max(number / 64 + 1);
        while self.words.get(self.full_words) == Some(&u64::MAX) {
            self.full_words += 1;
        }
        is_new
    }

    pub fn remove(&mut self, number: usize) {
        self.words[number / 64] &= !(1 << (number % 64));
        self.full_words = self.full_words.min(number / 64);
        while self.used_words > 0 && self.words[self.used_words - 1] == 0 {
            self.used_words -= 1;
        }
    }

    /// Returns a compressed copy of the set. The copy is small because the set is mostly a run of ones (early
    /// operations, already linearized) followed by a run of zeros (late operations).
    fn compact(&self) -> CompactSet {
        let rest = &self.words[self.full_words..self.used_words];
        if rest.len() <= DENSE_WORDS_MAX {
            return CompactSet { full_words: self.full_words, rest: rest.into() };
        }
        // Store only the words that are not full. Otherwise one operation that stays open for long would make every
        // configuration large.
        let not_full = (0..).zip(rest).filter(|(_, word)| **word != u64::MAX).flat_map(|(place, word)| [place, *word]);
        CompactSet { full_words: !self.full_words, rest: not_full.chain([rest.len() as u64]).collect() }
    }

    pub fn bytes(&self) -> usize {
        size_of_val(&*self.words)
    }

    pub fn contains(&self, number: usize) -> bool {
        self.words[number / 64] >> (number % 64) & 1 == 1
    }

    pub fn is_subset(&self, of: &BitSet) -> bool {
        self.words.iter().zip(&of.words).all(|(mine, theirs)| mine & !theirs == 0)
    }
}

/// A compressed bit set. Its first `full_words` words are all ones, the next words are stored in `rest`, and all later
/// words are zero.
///
/// If `rest` would have more than [`DENSE_WORDS_MAX`] words, a sparse encoding is used, which is marked by inverting
/// the bits of `full_words`. `rest` is then `[index, word, index, word, ..., length]`: it lists only the words that are
/// not full, and ends with the length that the dense encoding would have.
#[derive(PartialEq, Eq, Hash)]
struct CompactSet {
    full_words: usize,
    rest: Box<[u64]>,
}

const DENSE_WORDS_MAX: usize = 8;

#[cfg(test)]
mod tests {
    use super::*;

    fn set(numbers: &[usize]) -> BitSet {
        let mut bits = BitSet::new(1_000);
        assert!(numbers.iter().all(|&number| bits.insert(number)));
        bits
    }

    #[test]
    fn a_configuration_with_more_pending_operations_is_not_tried() {
        let mut cache = Cache::default();
        let mut insert = |linearized: &[usize], pending: &[usize], state: char| {
            cache.insert(&set(linearized), &set(pending), &state, &mut Meter::new(crate::Budget(0)))
        };
        assert!(insert(&[0, 129], &[1, 64], 'a'));
        assert!(!insert(&[0, 129], &[1, 64], 'a'));
        assert!(!insert(&[0, 129], &[1, 64, 65], 'a'));
        assert!(insert(&[0, 129], &[1, 65], 'a'));
        assert!(insert(&[0, 129], &[1], 'a')); // This replaces both sets.
        assert!(!insert(&[0, 129], &[1, 65], 'a'));
        assert!(insert(&[0, 129], &[1], 'b'));
        assert!(insert(&[0], &[1], 'a'));
    }

    #[test]
    fn compact_sets_are_equal_only_if_the_sets_are() {
        let all: Vec<usize> = (0..1_000).collect();
        let with_gap = [&all[..128], &[129]].concat();
        let short = [&all[..64], &all[..128], &all[64..128], &all[..63], &[0], &[129], &[], &with_gap];
        let long = [&all[1..], &all[2..], &all[1..640], &all[1..704], &all[64..704], &[999]];
        let sets = [&short[..], &long].concat();
        for (number, one) in sets.iter().enumerate() {
            let same = sets.iter().map(|other| set(one).compact() == set(other).compact());
            assert!(same.enumerate().all(|(other, same)| same == (other == number)), "{one:?}");
        }
    }

    #[test]
    fn a_bit_set_is_a_set() {
        let mut bits = set(&[0, 63, 64]);
        assert!(!bits.insert(63));
        bits.remove(63);
        assert_eq!(bits, set(&[0, 64]));
        assert!(bits.contains(64) && !bits.contains(63) && !bits.contains(128));
        assert!(set(&[]).is_subset(&bits) && !bits.is_subset(&set(&[0, 65])));
    }
}
