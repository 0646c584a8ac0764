//! Stores many keys in one buffer. That takes a fraction of the memory and CPU cache that one allocation per key would.
use std::hint::black_box;

use super::key_order::sort_keys;

#[derive(Debug, Default)]
pub struct KeyList {
    bytes: Vec<u8>,
    ends: Vec<u32>,
}

impl KeyList {
    pub fn with_capacity(keys: usize) -> KeyList {
        KeyList { bytes: Vec::new(), ends: Vec::with_capacity(keys) }
    }

    /// Adds a key and returns its index.
    pub fn push(&mut self, key: &[u8]) -> u32 {
        self.bytes.extend_from_slice(key);
        self.ends.push(self.bytes.len().try_into().expect("the keys are those of one request, which is below 4 GiB"));
        self.ends.len() as u32 - 1
    }

    /// Adds the smallest key that is greater than `key`, and returns its index.
    pub fn push_next_after(&mut self, key: &[u8]) -> u32 {
        self.bytes.extend_from_slice(key);
        self.push(&[0])
    }

    /// The number of keys, which is also the index that the next key gets.
    pub fn count(&self) -> u32 {
        self.ends.len() as u32
    }

    pub fn get(&self, at: u32) -> &[u8] {
        let start = at.checked_sub(1).map_or(0, |before| self.ends[before as usize]);
        &self.bytes[start as usize..self.ends[at as usize] as usize]
    }

    /// Loads these keys into the CPU cache together, so that the cache misses overlap.
    pub fn prefetch(&self, places: &[u32]) {
        black_box(places.iter().fold(0, |all, at| all | self.ends[*at as usize]));
        black_box(places.iter().fold(0, |all, at| all | self.get(*at).first().unwrap_or(&0)));
    }

    /// The indexes of the keys, sorted by key. Equal keys keep their order.
    pub fn order(&self) -> Vec<u32> {
        sort_keys(self.ends.len(), |at| self.get(at as u32))
    }

    pub fn sorted(&self) -> SortedKeys {
        let order = self.order();
        let mut keys = KeyList { bytes: Vec::with_capacity(self.bytes.len()), ends: Vec::with_capacity(order.len()) };
        let places = order.into_iter().map(|before| Place { sorted: keys.push(self.get(before)), before });
        SortedKeys { places: places.collect(), keys }
    }
}

/// Keys in ascending order. They also ascend in memory, so a pass over them has few cache misses.
#[derive(Debug, Default)]
pub struct SortedKeys {
    keys: KeyList,
    places: Vec<Place>,
}

#[derive(Debug)]
struct Place {
    sorted: u32,
    before: u32,
}

impl SortedKeys {
    /// Yields `(key, index before sorting)` in ascending key order.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], u32)> {
        self.places.iter().map(|place| (self.keys.get(place.sorted), place.before))
    }

    /// Yields `(key, values[i])` in ascending key order, where `i` is the index that the key had before sorting.
    pub fn with<T: Copy>(&self, values: &[T]) -> impl Iterator<Item = (&[u8], T)> {
        // Fetch the values in a short loop of their own, so that the CPU overlaps their cache misses.
        let values: Vec<_> = self.places.iter().map(|place| values[place.before as usize]).collect();
        self.iter().map(|(key, _)| key).zip(values)
    }

    /// The smallest key that is at or above `key`.
    pub fn first_from(&self, key: &[u8]) -> Option<&[u8]> {
        let below = self.places.partition_point(|place| self.keys.get(place.sorted) < key);
        self.places.get(below).map(|place| self.keys.get(place.sorted))
    }
}
