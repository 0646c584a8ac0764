//! Generates the clients' random requests.
//!
//! Each request comes from a seed of its own. Apart from that seed, a request depends only on what the clients have
//! learned: the last revision and the last values that they have seen.
mod auth;
mod concurrency;
mod maintenance;
mod rare;

use detcd_history::{
    Compact, Compare, Delete, Field, Grant, Keys, Lease, NO_END, Put, Range, Relation, Request, Sort, SortBy,
    SortOrder, Text, Txn,
};
use detcd_world::seed::{Draw, Seed};

use super::{Known, Mix, WorkloadOptions, edges, keys_end};

/// One value in this many is long.
const LONG_VALUES: u64 = 12;
/// The most bytes of long values in one request. Members reject more than 1.5 MiB, but the model has no such limit.
const REQUEST_BYTES_MAX: usize = 1_500_000;
/// The share of requests that name no key, and of transactions that put a key twice. Stores reject them.
const INVALID_PERCENT: u64 = 2;
/// The most compares in a transaction, and the most operations in one of its branches.
const TXN_OPERATIONS: u64 = 3;
/// The TTLs of leases, in seconds. Most runs see leases expire.
const LEASE_TTLS: [i64; 4] = [1, 2, 3, 5];

/// Generates one random request. `name` is unique, and marks the values that the request writes.
pub fn draw_request(seed: Seed, name: String, options: &WorkloadOptions, known: &Known) -> Request {
    let mut drawing = Drawing { draw: seed.draws(), name, options, known, values: 0, bytes_left: REQUEST_BYTES_MAX };
    if let Some(request) = drawing.disarming() {
        return Request::Maintenance(request);
    }
    let Mix { put, get, range, delete, compare_and_set, txn, lease, compact, contest, maintenance, alarm, rare, auth } =
        options.mix;
    let weights = [
        (Kind::Put, put),
        (Kind::Get, get),
        (Kind::Range, range),
        (Kind::Delete, delete),
        (Kind::CompareAndSet, compare_and_set),
        (Kind::Txn, txn),
        (Kind::Lease, lease),
        (Kind::Compact, compact),
        (Kind::Concurrency, contest),
        (Kind::Maintenance, maintenance),
        (Kind::Alarm, alarm),
        (Kind::Rare, rare),
        (Kind::Auth, auth),
    ];
    let mut left = drawing.draw.below(weights.iter().map(|(_, weight)| u64::from(*weight)).sum());
    let drawn = weights.into_iter().find(|(_, weight)| {
        let is_drawn = left < u64::from(*weight);
        left = left.wrapping_sub(u64::from(*weight));
        is_drawn
    });
    let (kind, _) = drawn.expect("it is less than the sum of the weights");
    let key = if drawing.draw.chance(INVALID_PERCENT) { "".into() } else { drawing.draw_key() };
    let one = Keys { start: key.clone(), end: None };
    match kind {
        Kind::Put => drawing.put(key),
        Kind::Get => Request::Range(drawing.range(one)),
        Kind::Range => Request::Range(drawing.range_of_span()),
        Kind::Delete => {
            let keys = if drawing.draw.chance(25) || drawing.is_at_edge(40) { drawing.span() } else { one };
            Request::Delete(Delete { keys, previous: drawing.draw.chance(50) })
        }
        Kind::CompareAndSet => {
            let (expected, new) = (drawing.guess(&key), drawing.value());
            Request::Txn(Txn::compare_and_set(&key, expected, new))
        }
        Kind::Txn => {
            let only_reads = drawing.draw.chance(20);
            let mut free = drawing.keys_to_write(only_reads);
            if drawing.draw.chance(INVALID_PERCENT) {
                free = free.into_iter().flat_map(|key| [key.clone(), key]).collect();
            }
            drawing.txn(&mut free, 2)
        }
        Kind::Lease => drawing.lease_request(),
        Kind::Compact => {
            // The chosen revision may already be compacted, or may not exist yet.
            let kept = drawing.draw.below(options.kept_revisions_max) as i64 - 2;
            Request::Compact(Compact { revision: (known.revision - kept).max(0), physical: false })
        }
        Kind::Concurrency => drawing.concurrency(),
        Kind::Maintenance => Request::Maintenance(drawing.maintenance()),
        Kind::Alarm => Request::Maintenance(drawing.alarm()),
        Kind::Rare => drawing.rare(),
        Kind::Auth => Request::Auth(drawing.auth()),
    }
}

#[derive(Clone, Copy)]
enum Kind {
    Put,
    Get,
    Range,
    Delete,
    CompareAndSet,
    Txn,
    Lease,
    Compact,
    Concurrency,
    Maintenance,
    Alarm,
    Rare,
    Auth,
}

/// The state while one request is being generated.
struct Drawing<'a> {
    draw: Draw,
    name: String,
    options: &'a WorkloadOptions,
    known: &'a Known,
    /// The number of values generated for this request so far. It is used to make each value unique.
    values: u64,
    /// The bytes that further values of this request may have.
    bytes_left: usize,
}

impl Drawing<'_> {
    fn draw_key(&mut self) -> Text {
        self.options.key(self.draw.below(self.options.keys))
    }

    /// Returns true with this probability if the scenario asks for edge cases, and false otherwise.
    fn is_at_edge(&mut self, percent: u64) -> bool {
        self.options.has_edges && self.draw.chance(percent)
    }

    /// A random range of keys, which may happen to be empty.
    fn span(&mut self) -> Keys {
        if self.is_at_edge(80) {
            return edges::span(&mut self.draw, self.options.keys, |number| self.options.key(number));
        }
        let (start, end) = (self.draw_key(), self.draw_key());
        let end = match self.draw.below(4) {
            0 => NO_END.into(),
            1 => end,
            _ => keys_end(),
        };
        Keys { start, end: Some(end) }
    }

    /// Generates a value to write. It is unique in the run, unless it is an edge case. Most values are short, but some
    /// are longer, up to the scenario's limit.
    fn value(&mut self) -> Text {
        if self.is_at_edge(60) {
            return self.draw.one_of(&edges::VALUES).into();
        }
        self.values += 1;
        let mut value = format!("{}.{}", self.name, self.values);
        if self.draw.below(LONG_VALUES) == 0 {
            let length = self.bytes_left.min(self.draw.below(self.options.value_bytes_max + 1) as usize);
            self.bytes_left -= length;
            value.extend(std::iter::repeat_n('x', length.saturating_sub(value.len())));
        }
        value.into()
    }

    /// Guesses the key's current value. The guess is usually the last value that any client has seen, and sometimes
    /// `None`. It is often wrong, so that many compares fail.
    fn guess(&mut self, key: &Text) -> Option<Text> {
        let known = self.known.values.get(key).filter(|value| value.len() <= self.bytes_left).cloned();
        self.bytes_left -= known.as_ref().map_or(0, |value| value.len());
        if self.draw.below(8) == 0 { None } else { known }
    }

    fn put(&mut self, key: Text) -> Request {
        let value = if self.draw.chance(5) { None } else { Some(self.value()) };
        let lease = if self.draw.chance(25) || self.is_at_edge(30) { self.lease().unwrap_or_default() } else { 0 };
        Request::Put(Put { key, value, lease, keeps_lease: false, previous: self.draw.chance(25) })
    }

    /// A random one of the recently granted leases, if there is one.
    fn lease(&mut self) -> Option<i64> {
        let count = self.known.leases.len() as u64;
        (count > 0).then(|| self.known.leases[self.draw.below(count) as usize])
    }

    /// Generates a lease request. Most leases are renewed a few times, and then expire.
    fn lease_request(&mut self) -> Request {
        match (self.draw.below(8), self.lease()) {
            (0..4, Some(lease)) => Request::Renew(Lease { lease }),
            (4, Some(lease)) => Request::Revoke(Lease { lease }),
            (_, Some(lease)) if self.is_at_edge(30) => {
                Request::Grant(Grant { lease, ttl: self.draw.one_of(&LEASE_TTLS) })
            }
            _ => {
                let lease = self.draw.between(1, i64::MAX as u64) as i64;
                Request::Grant(Grant { lease, ttl: self.draw.one_of(&LEASE_TTLS) })
            }
        }
    }

    /// Generates a range request. Some ask for an old revision, and some for one that may not exist yet.
    fn range(&mut self, keys: Keys) -> Range {
        let newest = self.known.revision.max(1);
        let revision = match self.draw.below(16) {
            0 => 1 + self.draw.below(newest as u64) as i64,
            // The revision is a recent one, because earlier revisions may be compacted.
            1..3 => (newest - self.draw.below(self.options.kept_revisions_max / 4) as i64).max(1),
            3 => newest + 1 + self.draw.below(4) as i64,
            _ => 0,
        };
        let serializable = self.draw.chance(u64::from(self.options.serializable_percent));
        let what = self.draw.below(8);
        Range { revision, serializable, keys_only: what == 0, count_only: what == 1, ..Range::new(keys) }
    }

    fn range_of_span(&mut self) -> Range {
        let span = self.span();
        let mut range = self.range(span);
        range.limit = if self.draw.chance(30) { self.draw.between(1, 3) as i64 } else { 0 };
        if self.draw.chance(25) {
            let fields = [SortBy::Key, SortBy::Version, SortBy::Created, SortBy::Modified, SortBy::Value];
            let orders = [SortOrder::Unspecified, SortOrder::Ascending, SortOrder::Descending];
            range.sort = Sort { by: self.draw.one_of(&fields), order: self.draw.one_of(&orders) };
        }
        if self.draw.chance(15) || self.is_at_edge(20) {
            let bounds = [(); 2].map(|()| self.bound());
            let bounds = if self.draw.chance(50) { bounds } else { [bounds[0], 0] };
            *(if self.draw.chance(50) { &mut range.modified } else { &mut range.created }) = bounds;
        }
        range
    }

    /// Picks a revision for a range request's filters on the create or mod revision.
    fn bound(&mut self) -> i64 {
        if self.is_at_edge(80)
            && let Some(version) = self.known.versions.get(&self.draw_key())
        {
            let revision = self.draw.one_of(&[version.created, version.modified]);
            return edges::near(&mut self.draw, revision);
        }
        self.draw.below(self.known.revision.max(1) as u64) as i64
    }

    /// Picks random keys for one branch of a transaction to write. They are distinct, because a branch may write each
    /// key only once. Returns no keys if `only_reads` is set.
    fn keys_to_write(&mut self, only_reads: bool) -> Vec<Text> {
        let mut left: Vec<_> = (0..self.options.keys).map(|number| self.options.key(number)).collect();
        let mut keys = Vec::new();
        while !only_reads && !left.is_empty() && keys.len() < 2 * TXN_OPERATIONS as usize {
            keys.push(left.swap_remove(self.draw.below(left.len() as u64) as usize));
        }
        keys
    }

    /// Generates a transaction with up to `depth` levels. It writes only to keys in `free`, and removes the keys that
    /// it may write from that list.
    fn txn(&mut self, free: &mut Vec<Text>, depth: u64) -> Request {
        let compares = (0..self.draw.below(TXN_OPERATIONS + 1)).map(|_| self.compare()).collect();
        let mut free_after_success = free.clone();
        let success = self.branch(&mut free_after_success, depth);
        let failure = self.branch(free, depth);
        free.retain(|key| free_after_success.contains(key));
        Request::Txn(Txn { compares, success, failure })
    }

    fn branch(&mut self, free: &mut Vec<Text>, depth: u64) -> Vec<Request> {
        let mut operations = Vec::new();
        for _ in 0..self.draw.below(TXN_OPERATIONS + 1) {
            let operation = match self.draw.below(8) {
                0 if depth > 1 && !free.is_empty() => self.txn(free, depth - 1),
                1 => Request::Range(self.range_of_span()),
                2..6 if let Some(key) = free.pop() => {
                    let key = if self.is_at_edge(INVALID_PERCENT) { "".into() } else { key };
                    if self.draw.chance(75) {
                        self.put(key)
                    } else {
                        // Some deletions cover a range. If the range includes a key that the transaction also puts, the
                        // store rejects the transaction.
                        let keys =
                            if self.draw.chance(25) || self.is_at_edge(40) { self.span() } else { Keys::one(key) };
                        Request::Delete(Delete { keys, previous: self.draw.chance(50) })
                    }
                }
                _ => {
                    let keys = Keys { start: self.draw_key(), end: None };
                    Request::Range(self.range(keys))
                }
            };
            operations.push(operation);
        }
        operations
    }

    fn compare(&mut self) -> Compare {
        let key = if self.is_at_edge(1) { "".into() } else { self.draw_key() };
        let newest = self.known.revision.max(1) as u64;
        let revision = |draw: &mut Draw| if draw.chance(20) { 0 } else { draw.between(1, newest) as i64 };
        let field = match self.draw.below(6) {
            0 => Field::Version(0),
            1 => Field::Version(self.draw.between(1, 4) as i64),
            2 => Field::Created(revision(&mut self.draw)),
            3 => Field::Modified(revision(&mut self.draw)),
            _ => self.guess(&key).map_or(Field::Version(0), Field::Value),
        };
        let relations = [Relation::Equal, Relation::Equal, Relation::NotEqual, Relation::Less, Relation::Greater];
        let field = if self.is_at_edge(70) { self.operand_at_edge(&key) } else { field };
        let keys = if self.draw.chance(10) || self.is_at_edge(40) { self.span() } else { Keys::one(key) };
        Compare { keys, relation: self.draw.one_of(&relations), field }
    }

    /// Picks an edge-case operand for a compare on `key`. A version or revision operand is equal or close to the value
    /// that clients last read for that key.
    fn operand_at_edge(&mut self, key: &Text) -> Field {
        let known = self.known.versions.get(key).cloned().unwrap_or_default();
        match self.draw.below(6) {
            0 => Field::Version(edges::near(&mut self.draw, known.version)),
            1 => Field::Created(edges::near(&mut self.draw, known.created)),
            2 => Field::Modified(edges::near(&mut self.draw, known.modified)),
            _ => Field::Value(self.draw.one_of(&edges::VALUES).into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use toml::de::DeTable;

    use super::*;
    use crate::fields::{Fields, Source};

    #[test]
    fn the_values_of_a_request_stay_within_the_limit_of_members() {
        let text = "value_bytes_max = 1_000_000";
        let source = Source::new(text);
        let document = DeTable::parse(text).unwrap();
        let options = WorkloadOptions::read(&mut Fields::root(&source, document.get_ref()));
        let known = Known::default();
        let mut drawing = Drawing {
            draw: Seed(1).draws(),
            name: "c1-1".into(),
            options: &options,
            known: &known,
            values: 0,
            bytes_left: REQUEST_BYTES_MAX,
        };
        let bytes: usize = (0..200).map(|_| drawing.value().len()).sum();
        assert!((REQUEST_BYTES_MAX..3 << 19).contains(&bytes), "{bytes}");
    }
}
