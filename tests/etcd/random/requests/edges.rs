//! Changes the fields of a request to edge cases that the simulator's clients never produce. Many of the resulting
//! requests are invalid.
use detcd_history::{
    Compare, Delete, Field, Keys, Lease, Maintenance, NO_END, Put, Range, Request, SortBy, SortOrder, Text, Txn, Watch,
};
use detcd_oracle::model::{TTL_MAX, validity::OPERATIONS_MAX};
use detcd_world::seed::{Draw, Seed};

/// The scenario for these requests. It has no locks, because they would raise the number of keys above twelve. etcd's
/// sort is not stable for more than twelve keys, so it would return ties in an arbitrary order.
pub const SCENARIO: &str = "claim = 'All answer alike at the edges.'
[workload]
keys = 11
serializable_percent = 50
mix = { put = 270, get = 110, range = 125, delete = 50, compare_and_set = 10, txn = 260, lease = 55, compact = 2, contest = 0, maintenance = 85, alarm = 0, rare = 80 }";
/// These keys replace the scenario's keys at random, so some transactions write a key twice.
const KEYS: [&str; 11] = ["a", "b", "c", "aa", "ab", "ba", "b\0", "c\0\0", "\0", "\u{ff}", "\u{ff}\u{ff}"];
const LEASES: [i64; 7] = [1, 2, 3, 77, i64::MAX, -5, 0];
/// The TTL is so long that no lease expires during a comparison.
const TTL_SECONDS: i64 = 100_000;

pub struct Edges {
    draw: Draw,
    /// The store's revision.
    revision: i64,
    /// The revision of the last compaction.
    compacted: i64,
}

impl Edges {
    pub fn new(seed: Seed) -> Edges {
        Edges { draw: seed.draws(), revision: 1, compacted: 0 }
    }

    /// Records that the request has succeeded at this revision.
    pub fn learn(&mut self, request: &Request, revision: i64) {
        self.revision = self.revision.max(revision);
        if let Request::Compact(compact) = request {
            self.compacted = compact.revision;
        }
    }

    pub fn mutate(&mut self, request: &mut Request) {
        let lease = self.draw.one_of(&LEASES);
        match request {
            Request::Put(put) => self.put(put, lease),
            Request::Range(range) => self.range(range),
            Request::Delete(delete) => self.keys(&mut delete.keys),
            Request::Txn(txn) => self.txn(txn),
            Request::Compact(compact) => compact.revision = self.revision(),
            Request::Maintenance(Maintenance::HashKv { revision }) => *revision = self.revision(),
            // Turn half of the grants into revokes and renewals, which the simulator's clients seldom send for such
            // long-lived leases.
            Request::Grant(_) if self.draw.chance(50) => {
                *request = self.draw.one_of(&[Request::Revoke, Request::Renew])(Lease { lease })
            }
            Request::Grant(grant) => {
                grant.lease = lease;
                grant.ttl = if self.draw.chance(10) {
                    self.draw.one_of(&[TTL_MAX, TTL_MAX + 1, i64::MAX])
                } else {
                    TTL_SECONDS
                };
            }
            Request::Revoke(request) | Request::Renew(request) => request.lease = lease,
            Request::TimeToLive(request) => request.lease = lease,
            _ => {}
        }
    }

    pub fn watch(&mut self) -> Watch {
        Watch {
            keys: Keys { start: self.key(), end: self.draw.chance(50).then(|| self.end()) },
            start: if self.draw.chance(50) { 0 } else { self.revision().min(self.revision + 20) },
            previous: self.draw.chance(50),
            no_puts: self.draw.chance(13),
            no_deletes: self.draw.chance(13),
            progress: false,
            is_slow: false,
            token: None,
        }
    }

    fn key(&mut self) -> Text {
        if self.draw.chance(1) { "".into() } else { self.draw.one_of(&KEYS).into() }
    }

    fn end(&mut self) -> Text {
        if self.draw.chance(40) { NO_END.into() } else { self.draw.one_of(&KEYS).into() }
    }

    fn keys(&mut self, keys: &mut Keys) {
        keys.start = self.key();
        keys.end = (keys.end.is_some() || self.draw.chance(25)).then(|| self.end());
    }

    /// Returns a random value. Values are often equal, so that compares and sorts meet ties.
    fn value(&mut self) -> Text {
        let length = self.draw.one_of(&[0, 1, 1, 1, 2, 100]);
        String::from_iter((0..length).map(|_| self.draw.one_of(&['0', '1', '2', '3']))).into()
    }

    /// Returns a random revision, which is often a boundary value.
    fn revision(&mut self) -> i64 {
        let near = self.draw.one_of(&[-2, -1, 0, 1, 2]);
        match self.draw.below(12) {
            0..3 => 0,
            3..5 => self.revision + near,
            5..7 => self.compacted + near,
            7 => self.draw.one_of(&[i64::MIN, -1, i64::MAX]),
            _ => self.draw.between(self.compacted as u64, self.revision as u64) as i64,
        }
    }

    fn put(&mut self, put: &mut Put, lease: i64) {
        put.key = self.key();
        put.value = (put.value.is_some() && self.draw.chance(92)).then(|| self.value());
        put.previous |= self.draw.chance(33);
        put.keeps_lease |= self.draw.chance(12);
        put.lease = if self.draw.chance(if put.keeps_lease { 3 } else { 25 }) { lease } else { 0 };
    }

    fn range(&mut self, range: &mut Range) {
        use SortBy::{Created, Key, Modified, Value, Version};
        self.keys(&mut range.keys);
        range.limit = self.draw.one_of(&[0, 0, 0, 1, 2, 3, 100, -1, i64::MAX]);
        range.keys_only |= self.draw.chance(15);
        if range.revision != 0 || self.draw.chance(10) {
            range.revision = self.revision();
        }
        if self.draw.chance(45) {
            range.sort.by = self.draw.one_of(&[Key, Version, Created, Modified, Value]);
            range.sort.order = self.draw.one_of(&[SortOrder::Unspecified, SortOrder::Ascending, SortOrder::Descending]);
        }
        for bound in range.modified.iter_mut().chain(&mut range.created) {
            if self.draw.chance(10) {
                *bound = self.revision();
            }
        }
    }

    fn txn(&mut self, txn: &mut Txn) {
        for operation in txn.success.iter_mut().chain(&mut txn.failure) {
            if self.draw.chance(6) {
                let branch = vec![operation.clone()];
                *operation =
                    Request::Txn(Txn { compares: txn.compares.clone(), success: branch.clone(), failure: branch });
            }
            self.mutate(operation);
        }
        // Adjacent equal compares are all changed in the same way. If each were changed separately, a long list would
        // nearly always contain an invalid compare.
        for equal in txn.compares.chunk_by_mut(|first, second| first == second) {
            self.compare(&mut equal[0]);
            equal.fill(equal[0].clone());
        }
        if self.draw.below(500) == 0 {
            let delete = Request::Delete(Delete { keys: Keys::one(self.key()), previous: false });
            txn.success = vec![delete; OPERATIONS_MAX + usize::from(self.draw.chance(50))];
        }
    }

    fn compare(&mut self, compare: &mut Compare) {
        self.keys(&mut compare.keys);
        let number = if self.draw.chance(50) { self.draw.below(3) as i64 } else { self.revision() };
        compare.field = match self.draw.below(5) {
            0 => Field::Value(self.value()),
            1 => Field::Lease(self.draw.one_of(&LEASES)),
            _ => self.draw.one_of(&[Field::Version, Field::Created, Field::Modified])(number),
        };
    }
}
