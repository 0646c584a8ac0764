//! A digest of everything that can be read from a node's store. The checkers compare it with the model's digest.
use bytes::Bytes;
use detcd_core::{
    mvcc::{Fields, KeyRange, RangeEnd, RangeOptions, Store},
    types::Revision,
};
use detcd_history::Content;

pub fn of(store: &Store) -> Content {
    let everything = KeyRange { start: Bytes::new(), end: RangeEnd::Unbounded };
    let options = RangeOptions { revision: store.compacted(), ..RangeOptions::default() };
    let existing = match store.compacted() {
        Revision(..=0) => Vec::new(),
        _ => store.range(&everything, &options).expect("it can be read").records,
    };
    let mut content = Content::default();
    for record in existing.iter().chain(store.history(Revision(store.compacted().0 + 1))) {
        let Fields { key, value, position, created, version, lease, .. } = record.fields();
        value.with(|value| {
            let alive = (!record.is_tombstone()).then_some((value, created.0, version, lease.0));
            content.add(key, position.main, alive);
        });
    }
    content
}
