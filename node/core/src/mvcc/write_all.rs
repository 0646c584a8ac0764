//! Does many writes of one transaction together. The result is that of one after another.
//!
//! In the order of the transaction, each write would miss the processor's cache at every level of the tree. So there are three passes:
//!
//! 1. In the order of keys, find the changes: what each put replaces, and which deletion is the first to hit each version.
//! 2. In the order of the transaction, make their records. In this order later passes read them.
//! 3. In the order of keys, insert them.
use std::{
    cmp::Reverse,
    collections::{BTreeSet, BinaryHeap},
    hint::black_box,
};

use super::{
    KeyRange, RangeEnd, Record, Store, Writer,
    key_order::{Ranked, sort_keys},
};
use crate::{error::RequestError, types::LeaseId};

/// Records that are brought into the processor's cache together.
const FETCHED_TOGETHER: usize = 32;

#[derive(Debug, Clone, Copy)]
pub enum Write<'a> {
    /// `None` keeps what the key has.
    Put {
        key: &'a [u8],
        value: Option<&'a [u8]>,
        lease: Option<LeaseId>,
    },
    Delete(&'a KeyRange),
}

impl<'a> Write<'a> {
    fn first_key(&self) -> &'a [u8] {
        match self {
            Write::Put { key, .. } => key,
            Write::Delete(range) => &range.start,
        }
    }
}

/// A record whose lease is not that of the version before it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Moved {
    pub from: LeaseId,
    pub record: Record,
}

/// A record that the write `at` makes.
struct Change<'a> {
    at: u32,
    /// Whether the change before it has the same key.
    follows: bool,
    /// The newest record of its key before all these writes.
    stored: Option<&'a Record>,
}

/// The first pass.
#[derive(Default)]
struct Search<'a> {
    changes: Vec<Change<'a>>,
    /// The deletions of ranges that contain the present key, and those of their ends that exist.
    open: BTreeSet<u32>,
    ends: BinaryHeap<Reverse<(&'a [u8], u32)>>,
    /// The next three are about the present key.
    stored: Option<&'a Record>,
    has_changed: bool,
    /// The first write that can delete it. `None` if it does not exist.
    exists_since: Option<u32>,
}

impl Writer<'_> {
    /// Returns the records that change a lease, in the order of keys and then of history. Fails without a change if a put keeps something
    /// of a key that does not exist.
    pub fn write_all(&mut self, writes: &[Write<'_>]) -> Result<Vec<Moved>, RequestError> {
        let changes = find_changes(self.store, writes)?;
        let (places, in_history) = order_of_history(&changes, writes.len());
        let first = self.changes.len();
        let mut moved = Vec::new();
        let mut bytes = 0;
        self.changes.reserve(changes.len());
        for chunk in in_history.chunks(FETCHED_TOGETHER) {
            Record::prefetch(chunk.iter().filter_map(|number| changes[*number as usize].stored));
            for number in chunk.iter().map(|number| *number as usize) {
                let Change { at, follows, stored } = changes[number];
                let before = if follows { Some(&self.changes[first + places[number - 1] as usize]) } else { stored };
                let record = match writes[at as usize] {
                    Write::Put { key, value, lease } => Record::after(before, key, value, lease, self.next()),
                    Write::Delete(_) => before.expect("only a key that exists is deleted").tombstone(self.next()),
                };
                let from = before.map_or(LeaseId(0), Record::lease);
                if from != record.lease() {
                    moved.push((number, from));
                }
                bytes += record.stored_bytes();
                self.changes.push(record);
            }
        }
        drop(changes);
        let records = &self.changes[first..];
        self.store.bytes += bytes;
        self.store.log.append(records.iter().cloned());
        self.store.keys.insert_ascending(places.chunks(FETCHED_TOGETHER).flat_map(|chunk| {
            let chunk = chunk.iter().map(|place| &records[*place as usize]);
            Record::prefetch(chunk.clone());
            chunk.cloned()
        }));
        moved.sort_unstable_by_key(|(number, _)| *number);
        let with_record = |(number, from): (usize, _)| Moved { from, record: records[places[number] as usize].clone() };
        Ok(moved.into_iter().map(with_record).collect())
    }
}

/// In the order of keys, and then of history.
fn find_changes<'a>(store: &'a Store, writes: &[Write<'a>]) -> Result<Vec<Change<'a>>, RequestError> {
    let order = sort_keys(writes.len(), |at| writes[at].first_key());
    let key_of = |write: &Ranked| writes[write.at as usize].first_key();
    let mut search = Search { changes: Vec::with_capacity(writes.len()), ..Search::default() };
    let mut stored = store.keys.get_ascending();
    let mut following = store.cursor();
    let mut fetched = 0;
    let mut groups = order.chunk_by(|a, b| a.number == b.number && key_of(a) == key_of(b)).peekable();
    let mut done = 0;
    while let Some(group) = groups.next() {
        if done >= fetched {
            fetched = order.len().min(done + FETCHED_TOGETHER);
            // As `Record::prefetch` does.
            let touch = |write| key_of(write).first().copied().unwrap_or(0);
            black_box(order[done..fetched].iter().fold(0, |all, write| all | touch(write)));
        }
        done += group.len();
        let key = key_of(&group[0]);
        search.begin(key, stored(key));
        for write in group {
            search.take(write.at, writes[write.at as usize])?;
        }
        search.delete_before(u32::MAX);
        // The stored keys up to the next write.
        let next = groups.peek().map(|group| key_of(&group[0]));
        if !search.open.is_empty() {
            following.skip_to(key);
        }
        while !search.open.is_empty()
            && let Some(record) = following.next_before(next)
        {
            if record.key() > key {
                search.begin(record.key(), Some(record));
                search.delete_before(u32::MAX);
            }
        }
    }
    Ok(search.changes)
}

impl<'a> Search<'a> {
    /// Goes on to a greater key.
    fn begin(&mut self, key: &[u8], stored: Option<&'a Record>) {
        while let Some(&Reverse((_, at))) = self.ends.peek().filter(|Reverse((end, _))| *end <= key) {
            self.ends.pop();
            self.open.remove(&at);
        }
        self.stored = stored;
        self.has_changed = false;
        self.exists_since = stored.filter(|record| !record.is_tombstone()).map(|_| 0);
    }

    /// Takes a write that begins at the present key. They come in the order of the transaction.
    fn take(&mut self, at: u32, write: Write<'a>) -> Result<(), RequestError> {
        self.delete_before(at);
        match write {
            Write::Put { value: None, .. } | Write::Put { lease: None, .. } if self.exists_since.is_none() => {
                return Err(RequestError::KeyNotFound);
            }
            Write::Put { .. } => self.change(at, Some(at)),
            Write::Delete(range) => match &range.end {
                RangeEnd::Single if self.exists_since.is_some() => self.change(at, None),
                RangeEnd::Before(end) if *end > range.start => {
                    self.open.insert(at);
                    self.ends.push(Reverse((end, at)));
                }
                RangeEnd::Unbounded => _ = self.open.insert(at),
                RangeEnd::Single | RangeEnd::Before(_) => {}
            },
        }
        Ok(())
    }

    /// Deletes the present key, if an open range does so before the write `end`.
    fn delete_before(&mut self, end: u32) {
        if let Some(&at) = self.exists_since.and_then(|since| self.open.range(since..end).next()) {
            self.change(at, None);
        }
    }

    fn change(&mut self, at: u32, exists_since: Option<u32>) {
        self.changes.push(Change { at, follows: self.has_changed, stored: self.stored });
        self.has_changed = true;
        self.exists_since = exists_since;
    }
}

/// The place of each change in history, and the change at each place. The changes of one write keep their order.
fn order_of_history(changes: &[Change<'_>], writes: usize) -> (Vec<u32>, Vec<u32>) {
    let mut next = vec![0u32; writes];
    changes.iter().for_each(|change| next[change.at as usize] += 1);
    next.iter_mut().fold(0, |before, next| before + std::mem::replace(next, before));
    let mut places = Vec::with_capacity(changes.len());
    let mut in_history = vec![0; changes.len()];
    for (change, number) in changes.iter().zip(0..) {
        let place = &mut next[change.at as usize];
        places.push(*place);
        in_history[*place as usize] = number;
        *place += 1;
    }
    (places, in_history)
}
