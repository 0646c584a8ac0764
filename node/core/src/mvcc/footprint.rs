//! Counts the memory that a store takes, so that a member can tell whether a second copy would fit.
//!
//! The bytes of long values are not counted, because a store that is loaded from a file leaves them there.
use std::ops::{AddAssign, SubAssign};

/// The memory that a record takes in the leaves of both trees, which may be half empty.
const TREE_BYTES: u64 = 32;
/// The branches hold a copy of one in this many keys.
const KEYS_PER_SEPARATOR: u64 = 16;
/// The memory that a key takes in the set of its lease, beside the copy of the key itself.
const LEASE_SLOT_BYTES: u64 = 64;

/// Returns the size of the block that jemalloc uses for this many bytes. There are four sizes for each power of two.
pub const fn allocated(bytes: usize) -> u64 {
    let step = if bytes <= 128 { 16 } else { bytes.next_power_of_two() / 8 };
    bytes.next_multiple_of(step) as u64
}

/// Returns the approximate size of a record in etcd's backend, from the lengths of its key and value.
pub fn stored_bytes(key: usize, value: usize) -> u64 {
    (key + value + 64) as u64
}

/// The size of some records.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Footprint {
    /// The approximate bytes in etcd's backend, which count toward the storage quota.
    pub stored: u64,
    /// The bytes of memory for the records, and for their keys in the trees and in the leases.
    pub memory: u64,
    /// The number of records with a long value.
    pub long_values: u64,
}

/// Returns the memory that the trees take for a record with a key of this length, and that its lease takes for the key.
/// A lease has only the newest version of a key, so this is too much for the older ones.
pub fn references_bytes(key: usize, has_lease: bool) -> u64 {
    let in_lease = if has_lease { allocated(2 * size_of::<usize>() + key) + LEASE_SLOT_BYTES } else { 0 };
    TREE_BYTES + key as u64 / KEYS_PER_SEPARATOR + in_lease
}

impl AddAssign for Footprint {
    fn add_assign(&mut self, other: Footprint) {
        self.stored += other.stored;
        self.memory += other.memory;
        self.long_values += other.long_values;
    }
}

impl SubAssign for Footprint {
    fn sub_assign(&mut self, other: Footprint) {
        self.stored -= other.stored;
        self.memory -= other.memory;
        self.long_values -= other.long_values;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The sizes are those in the table "Size classes" of jemalloc's manual.
    #[test]
    fn sizes_are_rounded_up_as_by_jemalloc() {
        let sizes = [16, 17, 128, 129, 256, 257, 4_097, 1_048_577];
        assert_eq!(sizes.map(allocated), [16, 32, 128, 160, 256, 320, 5_120, 1_310_720]);
    }
}
