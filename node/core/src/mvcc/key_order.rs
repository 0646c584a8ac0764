//! Sorts many keys that are scattered in memory, while reading them as rarely as possible.

#[derive(Debug, Clone, Copy)]
struct Ranked {
    /// The key's first eight bytes after the prefix that all keys share. Comparing these is usually enough to order two
    /// keys.
    number: u64,
    /// The key's index before sorting.
    at: u32,
    /// The length of the key without the shared prefix.
    len: u32,
}

pub const HEAD_BYTES: usize = size_of::<u64>();

/// Returns the first eight bytes as a big-endian number, padded with zeros. If two such numbers differ, they compare in
/// the same order as the byte strings.
#[inline]
pub fn head_of(bytes: &[u8]) -> u64 {
    match bytes.first_chunk() {
        Some(first) => u64::from_be_bytes(*first),
        None => bytes.iter().rev().fold(0, |head, byte| head >> 8 | u64::from(*byte) << 56),
    }
}

/// Returns the indexes below `count`, sorted by their keys. Equal keys keep their order.
pub fn sort_keys<'a>(count: usize, key: impl Fn(usize) -> &'a [u8]) -> Vec<u32> {
    let keys = (0..count).map(&key);
    let first = keys.clone().next().unwrap_or_default();
    let common = |most: usize, key: &[u8]| first[..most].iter().zip(key).take_while(|(a, b)| a == b).count();
    let common = keys.clone().fold(first.len(), common);
    let ranked = |(at, key): (usize, &[u8])| Ranked {
        number: head_of(&key[common..]),
        at: at as u32,
        len: (key.len() - common) as u32,
    };
    let mut order: Vec<_> = keys.enumerate().map(ranked).collect();
    order.sort_unstable_by_key(|ranked| ranked.number);
    for alike in order.chunk_by_mut(|a, b| a.number == b.number) {
        if alike.iter().all(|ranked| ranked.len as usize <= HEAD_BYTES) {
            alike.sort_unstable_by_key(|ranked| (ranked.len, ranked.at));
        } else {
            alike.sort_unstable_by_key(|ranked| (key(ranked.at as usize), ranked.at));
        }
    }
    order.iter().map(|ranked| ranked.at).collect()
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*, test_runner::RngSeed};

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn the_order_is_that_of_a_stable_sort(common in 0..10usize, ends in vec(vec(0..2u8, 0..HEAD_BYTES + 3), 0..200)) {
            let keys = Vec::from_iter(ends.into_iter().map(|end| [vec![7; common], end].concat()));
            let mut expected = Vec::from_iter(0..keys.len());
            expected.sort_by_key(|at| &keys[*at]);
            prop_assert!(sort_keys(keys.len(), |at| &keys[at]).iter().map(|at| *at as usize).eq(expected));
        }
    }
}
