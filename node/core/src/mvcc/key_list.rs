//! Many keys in one buffer, which takes a small part of the memory and of the processor's cache that one allocation for each would.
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

    /// Returns its place.
    pub fn push(&mut self, key: &[u8]) -> u32 {
        self.bytes.extend_from_slice(key);
        self.ends.push(self.bytes.len().try_into().expect("the keys are those of one request, which is below 4 GiB"));
        self.ends.len() as u32 - 1
    }

    /// Pushes the least key that is greater than this one.
    pub fn push_next_after(&mut self, key: &[u8]) -> u32 {
        self.bytes.extend_from_slice(key);
        self.push(&[0])
    }

    /// The place that the next key gets.
    pub fn count(&self) -> u32 {
        self.ends.len() as u32
    }

    pub fn get(&self, at: u32) -> &[u8] {
        let start = at.checked_sub(1).map_or(0, |before| self.ends[before as usize]);
        &self.bytes[start as usize..self.ends[at as usize] as usize]
    }

    /// Brings these keys into the processor's cache. It waits for all of them at once, and not for one after another.
    pub fn prefetch(&self, places: &[u32]) {
        black_box(places.iter().fold(0, |all, at| all | self.ends[*at as usize]));
        black_box(places.iter().fold(0, |all, at| all | self.get(*at).first().unwrap_or(&0)));
    }

    /// The places in the order of their keys. Equal keys keep their order.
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

/// The keys also ascend in memory, so a pass over them does not wait for it.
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
    /// Each key with its place before the sorting.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], u32)> {
        self.places.iter().map(|place| (self.keys.get(place.sorted), place.before))
    }

    /// Each key with the value that `values` has at its place before the sorting.
    pub fn with<T: Copy>(&self, values: &[T]) -> impl Iterator<Item = (&[u8], T)> {
        // In such a short loop the processor waits for many values at once.
        let values: Vec<_> = self.places.iter().map(|place| values[place.before as usize]).collect();
        self.iter().map(|(key, _)| key).zip(values)
    }

    /// The least key that is not below this one.
    pub fn first_from(&self, key: &[u8]) -> Option<&[u8]> {
        let below = self.places.partition_point(|place| self.keys.get(place.sorted) < key);
        self.places.get(below).map(|place| self.keys.get(place.sorted))
    }
}
