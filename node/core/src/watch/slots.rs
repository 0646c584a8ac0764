//! A slab: stores each value under a small index, and reuses the index after the value is removed.
use std::ops::{Index, IndexMut};

use crate::image::{Image, ImageError, Reader, Writer};

/// A slab. A library's slab would not do, because a flight recording must also save which index is used next.
#[derive(Debug, Clone)]
pub struct Slots<T> {
    values: Vec<Option<T>>,
    /// The indexes of the vacant slots. The last index in this list is reused first.
    free: Vec<usize>,
}

impl<T> Default for Slots<T> {
    fn default() -> Slots<T> {
        Slots { values: Vec::new(), free: Vec::new() }
    }
}

impl<T> Slots<T> {
    pub fn len(&self) -> usize {
        self.values.len() - self.free.len()
    }

    pub fn insert(&mut self, value: T) -> usize {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.values.push(None);
            self.values.len() - 1
        });
        self.values[slot] = Some(value);
        slot
    }

    pub fn remove(&mut self, slot: usize) -> T {
        self.free.push(slot);
        self.values[slot].take().expect("the slot has a value")
    }

    pub fn iter(&self) -> impl Iterator<Item = (usize, &T)> {
        self.values.iter().enumerate().filter_map(|(slot, value)| Some((slot, value.as_ref()?)))
    }
}

impl<T> Index<usize> for Slots<T> {
    type Output = T;

    fn index(&self, slot: usize) -> &T {
        self.values[slot].as_ref().expect("the slot has a value")
    }
}

impl<T> IndexMut<usize> for Slots<T> {
    fn index_mut(&mut self, slot: usize) -> &mut T {
        self.values[slot].as_mut().expect("the slot has a value")
    }
}

impl<T: Image> Image for Slots<T> {
    fn save(&self, out: &mut Writer<'_>) {
        self.values.save(out);
        self.free.save(out);
    }

    fn load(bytes: &mut Reader<'_>) -> Result<Slots<T>, ImageError> {
        Ok(Slots { values: bytes.load()?, free: bytes.load()? })
    }
}
