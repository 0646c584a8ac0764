//! Bit rot: flips bits of durable sectors.
use std::{collections::BTreeSet, ops::Range};

use crate::{Content, Rng, SECTOR};

impl Content {
    /// The durable sectors that hold data and have no pending change, in order.
    pub fn settled_sectors(&self) -> Vec<u64> {
        let written = self.durable().written();
        self.unchanged_sectors().within(0..u64::MAX).flat_map(|part| written.within(part)).flatten().collect()
    }

    /// Flips this many random bits of a durable sector. Returns the range from the first changed byte to the last, or
    /// `None` if no bit was flipped.
    pub fn flip_random_bits(&mut self, sector: u64, bits: u32, rng: &mut impl Rng) -> Option<Range<u64>> {
        let start = sector * SECTOR;
        let mut bytes = vec![0; (self.durable().len() - start).min(SECTOR) as usize];
        self.durable().read(start, &mut bytes);
        let bits = sample(bytes.len() as u64 * 8, u64::from(bits), rng);
        bits.iter().for_each(|bit| bytes[(bit / 8) as usize] ^= 1 << (bit % 8));
        self.modify_durable(|durable| durable.corrupt(start, &bytes));
        Some(start + bits.first()? / 8..start + bits.last()? / 8 + 1)
    }
}

/// Picks `count` distinct random numbers below `end`. If `count` exceeds `end`, returns all numbers below `end`.
pub fn sample(end: u64, count: u64, rng: &mut impl Rng) -> BTreeSet<u64> {
    let mut chosen = BTreeSet::new();
    // This is Robert Floyd's sampling algorithm.
    for last in end.saturating_sub(count)..end {
        if !chosen.insert(rng.next_u64() % (last + 1)) {
            chosen.insert(last);
        }
    }
    chosen
}
