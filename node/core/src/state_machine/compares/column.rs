//! A column summarises one field, such as the version, of the keys that have been read so far. Keys are added in
//! batches. The summary is enough to decide whether a compare holds for all keys from a given batch up to the last one.
//!
//! A batch is identified by the number of records that were added before it.
use std::{cmp::Ordering, mem::replace};

use crate::{
    mvcc::{HEAD_BYTES, head_of},
    state_machine::{command::Relation, digest::hash_bytes},
};

pub trait Operand: Ord + Copy {
    fn hash(self) -> u64;
}

impl Operand for i64 {
    fn hash(self) -> u64 {
        (self as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15)
    }
}

/// A value with a copy of its first bytes, which decide most comparisons.
#[derive(Clone, Copy, Default, Eq)]
pub struct Value<'a> {
    head: u64,
    bytes: &'a [u8],
    /// Whether this stands for a value that is greater than `bytes`, and less than any greater operand.
    is_above: bool,
}

impl<'a> Value<'a> {
    pub fn of(bytes: &'a [u8]) -> Value<'a> {
        Value { head: head_of(bytes), bytes, is_above: false }
    }

    /// Returns a value that compares with each of the sorted `operands` as `bytes` does, but does not refer to `bytes`.
    pub fn standing_for(bytes: &[u8], operands: &[&'a [u8]]) -> Value<'a> {
        let not_above = &operands[..operands.partition_point(|operand| *operand <= bytes)];
        let nearest = not_above.last().copied().unwrap_or_default();
        Value { is_above: nearest != bytes, ..Value::of(nearest) }
    }
}

impl Ord for Value<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        let by_bytes = self.head.cmp(&other.head).then_with(|| match self.bytes.len().min(other.bytes.len()) {
            ..=HEAD_BYTES => self.bytes.len().cmp(&other.bytes.len()),
            _ => self.bytes.cmp(other.bytes),
        });
        by_bytes.then(self.is_above.cmp(&other.is_above))
    }
}

impl PartialEq for Value<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl PartialOrd for Value<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Operand for Value<'_> {
    fn hash(self) -> u64 {
        if self.bytes.len() <= HEAD_BYTES { (self.head.swap_bytes() as i64).hash() } else { hash_bytes(self.bytes) }
    }
}

pub struct Column<T> {
    /// The suffix minimums, stored as `(batch, minimum of that batch)`. A batch is listed only if its minimum is lower
    /// than that of every later batch, so the last batch is always listed. The minimum over batch `b` and all later
    /// batches is therefore in the first pair with `batch >= b`.
    least: Vec<(u32, T)>,
    /// Like `least`, but for the greatest value.
    greatest: Vec<(u32, T)>,
    unwanted: Unwanted<T>,
    /// The number of records in all batches.
    taken: u32,
}

impl<T: Operand> Column<T> {
    /// Creates a column. `unwanted` holds the operands of the "not equal" compares.
    pub fn new(unwanted: Vec<T>) -> Column<T> {
        Column { least: Vec::new(), greatest: Vec::new(), unwanted: Unwanted::new(unwanted), taken: 0 }
    }

    /// Adds the records that the column has not seen yet, as one batch. `read` is the total number of records read so
    /// far, and `recent` holds the most recent records, including all unseen ones.
    pub fn catch_up<R>(&mut self, read: u32, recent: &[R], field: impl Fn(&R) -> T) {
        let batch = replace(&mut self.taken, read);
        let mut values = recent[recent.len() - (read - batch) as usize..].iter().map(field);
        let Some(mut last) = values.next() else { return };
        let mut least = last;
        let mut greatest = last;
        self.unwanted.note(batch, last);
        for value in values {
            match value.cmp(&last) {
                Ordering::Less => least = least.min(value),
                Ordering::Greater => greatest = greatest.max(value),
                Ordering::Equal => continue,
            }
            self.unwanted.note(batch, value);
            last = value;
        }
        while self.least.pop_if(|(_, earlier)| *earlier >= least).is_some() {}
        while self.greatest.pop_if(|(_, earlier)| *earlier <= greatest).is_some() {}
        self.least.push((batch, least));
        self.greatest.push((batch, greatest));
    }

    /// Whether the compare `field <relation> operand` holds for every key in `first_batch` and all later batches.
    /// `first_batch` must exist.
    pub fn all_have(&self, relation: Relation, operand: T, first_batch: u32) -> bool {
        let of = |extremes: &[(u32, T)]| extremes[extremes.partition_point(|(batch, _)| *batch < first_batch)].1;
        match relation {
            Relation::Equal => of(&self.least) == operand && of(&self.greatest) == operand,
            Relation::Greater => of(&self.least) > operand,
            Relation::Less => of(&self.greatest) < operand,
            Relation::NotEqual => self.unwanted.last_batch_with(operand).is_none_or(|batch| batch < first_batch),
            Relation::Unknown => true,
        }
    }
}

/// The operands of "not equal" compares, in a hash table. Its buckets are sorted, because a client may choose operands
/// that all fall into one bucket.
struct Unwanted<T> {
    /// One `(operand, batch)` per operand. `batch` is the last batch in which a key had that value, if any.
    operands: Vec<(T, Option<u32>)>,
    /// The index in `operands` where each bucket starts, and where the last one ends.
    starts: Vec<u32>,
    /// A small filter for each bucket: the [`mark`] bits of the bucket's operands, ORed together. If a value's bit is
    /// not set, the bucket need not be searched.
    marks: Vec<u32>,
}

impl<T: Operand> Unwanted<T> {
    fn new(mut operands: Vec<T>) -> Unwanted<T> {
        operands.dedup();
        let buckets = operands.len().max(1);
        let mut table = Unwanted { operands: Vec::new(), starts: vec![0; buckets + 1], marks: vec![0; buckets] };
        let mut sorted: Vec<_> = operands.into_iter().map(|operand| (table.bucket(operand.hash()), operand)).collect();
        sorted.sort_unstable();
        sorted.dedup();
        let mut sorted = sorted.into_iter().peekable();
        for (bucket, start) in table.starts.iter_mut().enumerate() {
            *start = table.operands.len() as u32;
            while let Some((_, operand)) = sorted.next_if(|(other, _)| *other == bucket) {
                table.operands.push((operand, None));
                table.marks[bucket] |= mark(operand.hash());
            }
        }
        table
    }

    fn bucket(&self, hash: u64) -> usize {
        (((hash >> 32) * self.marks.len() as u64) >> 32) as usize
    }

    #[inline(always)]
    fn find(&self, value: T) -> Option<usize> {
        let hash = (!self.operands.is_empty()).then(|| value.hash())?;
        let bucket = Some(self.bucket(hash)).filter(|bucket| self.marks[*bucket] & mark(hash) != 0)?;
        let start = self.starts[bucket] as usize;
        let operands = &self.operands[start..self.starts[bucket + 1] as usize];
        Some(start + operands.binary_search_by_key(&value, |(operand, _)| *operand).ok()?)
    }

    #[inline(always)]
    fn note(&mut self, batch: u32, value: T) {
        if let Some(at) = self.find(value) {
            self.operands[at].1 = Some(batch);
        }
    }

    fn last_batch_with(&self, operand: T) -> Option<u32> {
        self.operands[self.find(operand).expect("the table was made with it")].1
    }
}

/// Maps a hash to one of 32 bits. It uses a part of the hash that has little influence on the choice of the bucket.
fn mark(hash: u64) -> u32 {
    1 << (hash >> 32 & 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_have_the_order_of_their_bytes() {
        let mut all = vec![Vec::new()];
        for len in 0..HEAD_BYTES + 3 {
            all.extend([[0, 0], [0, 1], [1, 0], [1, 255]].map(|[most, last]| [vec![most; len], vec![last]].concat()));
        }
        for one in &all {
            for other in &all {
                assert_eq!(Value::of(one).cmp(&Value::of(other)), one.cmp(other), "{one:?} {other:?}");
            }
        }
    }
}
