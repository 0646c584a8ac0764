//! Sorts many keys that are scattered in memory, and seldom reads them for that.

#[derive(Debug, Clone, Copy)]
pub struct Ranked {
    /// The first eight bytes in which the keys differ. Mostly they decide.
    pub number: u64,
    /// The place of the key before the sorting.
    pub at: u32,
}

/// Sorts the keys at the places below `count`. Equal ones keep their order.
pub fn sort_keys<'a>(count: usize, key: impl Fn(usize) -> &'a [u8]) -> Vec<Ranked> {
    let keys = (0..count).map(&key);
    let first = keys.clone().next().unwrap_or_default();
    let common = |most: usize, key: &[u8]| first[..most].iter().zip(key).take_while(|(a, b)| a == b).count();
    let common = keys.clone().fold(first.len(), common);
    let ranked = |(at, key): (usize, &[u8])| {
        let bytes = key[common..].iter().take(8).enumerate();
        let number = bytes.fold(0, |number, (place, byte)| number | u64::from(*byte) << (56 - 8 * place));
        Ranked { number, at: at as u32 }
    };
    let mut order: Vec<_> = keys.enumerate().map(ranked).collect();
    order.sort_unstable_by_key(|ranked| ranked.number);
    for alike in order.chunk_by_mut(|a, b| a.number == b.number) {
        alike.sort_unstable_by_key(|ranked| (key(ranked.at as usize), ranked.at));
    }
    order
}
