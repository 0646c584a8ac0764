//! Keys and their versions. No version is ever removed, not even by a compaction, so every revision can be read.
use std::{
    collections::BTreeMap,
    ops::Bound::{Excluded, Included, Unbounded},
};

use detcd_history::{Content, KeyValue, Keys, NO_END, Text};

/// The revision of an empty store.
const FIRST_REVISION: i64 = 1;

/// The keys at every revision. Versions of the next revision exist only while a request is executed.
#[derive(Debug, Default)]
pub struct Store {
    /// All versions of all keys, in the order in which they were written. For a deletion, only the key and `modified`
    /// are set.
    versions: Vec<KeyValue>,
    /// For each key, one `(revision, index into versions)` per version of the key.
    keys: BTreeMap<Text, Vec<(i64, usize)>>,
    /// One `(end, digest)` per revision, starting with revision 2. `versions[..end]` holds all versions up to and
    /// including that revision, and `digest` is their hash.
    ends: Vec<(usize, Content)>,
    /// Maps the revision of each compaction to the revision of the previous one.
    pub(super) compactions: BTreeMap<i64, i64>,
}

impl Store {
    pub fn revision(&self) -> i64 {
        FIRST_REVISION + self.ends.len() as i64
    }

    /// Returns the revision that the current request sees. Once the request has changed something, this is the revision
    /// that the request is creating.
    pub(super) fn visible_revision(&self) -> i64 {
        self.versions.last().map_or(FIRST_REVISION, |kv| kv.modified)
    }

    /// The key at `revision`, if it existed then.
    pub fn get(&self, key: &str, revision: i64) -> Option<&KeyValue> {
        self.at(self.keys.get(key)?, revision)
    }

    /// The keys that existed at `revision`, in order.
    pub fn live<'a>(&'a self, keys: &Keys, revision: i64) -> impl Iterator<Item = &'a KeyValue> + use<'a> {
        let start = &*keys.start;
        let end = match keys.end.as_deref() {
            None => Included(start),
            Some(NO_END) => Unbounded,
            // A range whose end is before its start is empty.
            Some(end) => Excluded(start.max(end)),
        };
        self.keys.range::<str, _>((Included(start), end)).filter_map(move |(_, places)| self.at(places, revision))
    }

    /// The versions that `revision` wrote, in their order. Nested transactions may change a key twice.
    pub fn changes(&self, revision: i64) -> &[KeyValue] {
        &self.versions[self.end_of(revision - 1).0..self.end_of(revision).0]
    }

    /// A digest of the keys that existed at `compacted`, and of all later versions up to `revision`.
    pub fn content(&self, revision: i64, compacted: i64) -> Content {
        let mut existing = Content::default();
        self.live(&Keys::all(), compacted).for_each(|kv| add(&mut existing, kv));
        let (_, Content(all)) = self.end_of(revision);
        let (_, Content(earlier)) = self.end_of(compacted);
        Content(existing.0.wrapping_add(all).wrapping_sub(earlier))
    }

    pub(super) fn put(&mut self, key: &Text, value: Text, lease: i64) {
        let modified = self.revision() + 1;
        let previous = self.get(key, modified);
        let created = previous.map_or(modified, |kv| kv.created);
        let version = previous.map_or(0, |kv| kv.version) + 1;
        self.push(KeyValue { key: key.clone(), value, created, modified, version, lease });
    }

    /// Deletes the keys, and returns the deleted versions.
    pub(super) fn delete(&mut self, keys: &Keys) -> Vec<KeyValue> {
        let modified = self.revision() + 1;
        let deleted: Vec<_> = self.live(keys, modified).cloned().collect();
        for kv in &deleted {
            self.push(KeyValue { key: kv.key.clone(), modified, ..KeyValue::default() });
        }
        deleted
    }

    /// Turns the current request's changes, if there are any, into a new revision. Returns the store's revision.
    pub(super) fn end_request(&mut self) -> i64 {
        let (begun, mut content) = self.end_of(self.revision());
        if begun < self.versions.len() {
            self.versions[begun..].iter().for_each(|kv| add(&mut content, kv));
            self.ends.push((self.versions.len(), content));
        }
        self.revision()
    }

    fn push(&mut self, kv: KeyValue) {
        self.keys.entry(kv.key.clone()).or_default().push((kv.modified, self.versions.len()));
        self.versions.push(kv);
    }

    fn end_of(&self, revision: i64) -> (usize, Content) {
        let at = usize::try_from(revision - FIRST_REVISION - 1).ok();
        at.map_or_else(Default::default, |at| self.ends[at])
    }

    /// Returns the newest version in `places` that was written at or before `revision`. Returns `None` if there is no
    /// such version, or if it is a deletion.
    fn at(&self, places: &[(i64, usize)], revision: i64) -> Option<&KeyValue> {
        let is_visible = |(modified, _): &(i64, usize)| *modified <= revision;
        // Most reads ask for the current revision, so try the last version before searching.
        let count = if is_visible(places.last()?) { places.len() } else { places.partition_point(is_visible) };
        Some(&self.versions[places[..count].last()?.1]).filter(|kv| !kv.is_deletion())
    }
}

fn add(content: &mut Content, kv: &KeyValue) {
    let alive = (!kv.is_deletion()).then_some((kv.value.as_bytes(), kv.created, kv.version, kv.lease));
    content.add(kv.key.as_bytes(), kv.modified, alive);
}
