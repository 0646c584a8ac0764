//! Leases and the keys attached to them: the replicated part. The rules follow etcd's `server/lease/lessor.go`.
//!
//! This module may use `mvcc` and the basic types.
mod deadlines;

use std::ops::Bound;

use imbl::{OrdMap, OrdSet};

pub use self::deadlines::{Deadlines, LeaseTime, to_ms};
use crate::{
    error::RequestError,
    image,
    image::{image_by, save_map},
    limits::LEASE_TTL_MAX,
    mvcc::Key,
    types::LeaseId,
};

/// The size of a lease without its keys, as etcd estimates it.
pub const LEASE_BYTES: u64 = 64;
/// The memory that a lease takes: its place among the leases, its deadline, and the first node of its set of keys.
const LEASE_MEMORY_BYTES: u64 = 576;

/// Returns the shortest TTL that a member grants, in seconds. As in etcd's `NewServer`, it is one and a half election
/// timeouts.
pub fn ttl_min(heartbeat_ms: u64, election_ms: u64) -> i64 {
    let election_ticks = (election_ms / heartbeat_ms).max(2);
    (3 * election_ticks / 2 * heartbeat_ms).div_ceil(1_000) as i64
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Lease {
    /// The TTL that was granted, in seconds.
    pub ttl: i64,
    /// The seconds that were left at the last checkpoint. 0 if there was none since the last renewal.
    pub remaining: i64,
    /// The keys whose newest version names this lease.
    pub keys: OrdSet<Key>,
}

image!(Lease { ttl, remaining, keys });
image_by!(for OrdSet<Key>, |keys, out| out.list(keys.len(), keys), |bytes| bytes.list::<Key, _>());

/// Invariants: a key is attached to at most one lease. No lease has the id 0, because 0 means "no lease".
#[derive(Debug, Clone, Default)]
pub struct Leases {
    by_id: OrdMap<LeaseId, Lease>,
    /// The minimum TTL, in seconds, for grants whose log entry does not state a minimum.
    ttl_min: i64,
}

image!(Leases { by_id, ttl_min });
image_by!(for OrdMap<LeaseId, Lease>, |map, out| save_map(map.len(), map, out), |bytes| bytes.list::<(LeaseId, Lease), _>());

impl Leases {
    pub fn get(&self, id: LeaseId) -> Option<&Lease> {
        self.by_id.get(&id)
    }

    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// Returns the bytes that the leases add to the size of the store, as etcd estimates them. Attached keys do not
    /// count.
    pub fn bytes(&self) -> u64 {
        self.by_id.len() as u64 * LEASE_BYTES
    }

    /// Returns the bytes of memory that the leases take. Their keys are counted by the store.
    pub fn memory_bytes(&self) -> u64 {
        self.by_id.len() as u64 * LEASE_MEMORY_BYTES
    }

    pub fn iter(&self) -> impl Iterator<Item = (LeaseId, &Lease)> {
        self.by_id.iter().map(|(id, lease)| (*id, lease))
    }

    /// Iterates over the leases after `id`, or over all leases if `id` is `None`. They come in the order of etcd's
    /// backend, which sorts ids as big-endian bytes, so negative ids come last.
    pub fn after(&self, id: Option<LeaseId>) -> impl Iterator<Item = (LeaseId, &Lease)> {
        let first = id.map_or(Bound::Unbounded, Bound::Excluded);
        let (positive, negative) = match id {
            Some(LeaseId(..0)) => (None, self.by_id.range((first, Bound::Excluded(LeaseId(0))))),
            Some(_) => (Some(self.by_id.range((first, Bound::Unbounded))), self.by_id.range(..LeaseId(0))),
            None => (Some(self.by_id.range(LeaseId(0)..)), self.by_id.range(..LeaseId(0))),
        };
        positive.into_iter().flatten().chain(negative).map(|(id, lease)| (*id, lease))
    }

    /// Checks the lease id of a put: it must be 0 (no lease) or the id of an existing lease.
    pub fn check(&self, id: LeaseId) -> Result<(), RequestError> {
        if id == LeaseId(0) || self.by_id.contains_key(&id) { Ok(()) } else { Err(RequestError::LeaseNotFound) }
    }

    /// Sets this member's own [`ttl_min`]. It applies to grants that etcd or an earlier release wrote to the log,
    /// because those state no minimum TTL.
    pub fn set_ttl_min(&mut self, ttl_min: i64) {
        self.ttl_min = ttl_min;
    }

    /// Creates a lease and returns its TTL. A `ttl` below the minimum is raised to it. The minimum is `ttl_min`, or
    /// this member's own if that is `None`.
    pub fn grant(&mut self, id: LeaseId, ttl: i64, ttl_min: Option<i64>) -> Result<i64, RequestError> {
        if id == LeaseId(0) {
            // etcd refuses 0 here too. Its server replaces 0 by a new id before it replicates the grant.
            return Err(RequestError::LeaseNotFound);
        }
        let ttl = ttl.max(ttl_min.unwrap_or(self.ttl_min));
        if ttl > LEASE_TTL_MAX {
            return Err(RequestError::LeaseTtlTooLarge);
        }
        if self.by_id.contains_key(&id) {
            return Err(RequestError::LeaseExists);
        }
        self.restore(id, ttl, 0);
        Ok(ttl)
    }

    /// Adds a lease that was granted before, without its keys.
    pub(crate) fn restore(&mut self, id: LeaseId, ttl: i64, remaining: i64) {
        self.by_id.insert(id, Lease { ttl, remaining, keys: OrdSet::new() });
    }

    /// Records how many seconds a lease has left. Does nothing if the lease does not exist.
    pub(crate) fn set_remaining(&mut self, id: LeaseId, remaining: i64) {
        if let Some(lease) = self.by_id.get_mut(&id) {
            lease.remaining = remaining;
        }
    }

    /// Removes the lease and returns its keys in ascending order. The caller deletes them from the store.
    pub fn revoke(&mut self, id: LeaseId) -> Result<OrdSet<Key>, RequestError> {
        self.by_id.remove(&id).map(|lease| lease.keys).ok_or(RequestError::LeaseNotFound)
    }

    /// Attaches `key` to a lease, if that lease exists. The key must not be attached to a lease yet, except in the
    /// preview of a long command.
    pub(crate) fn attach(&mut self, key: &[u8], to: LeaseId) {
        if let Some(lease) = self.by_id.get_mut(&to) {
            lease.keys.insert(Key::from(key));
        }
    }

    /// Detaches each key from the lease that it is paired with. The keys must be in ascending order. A key that is not
    /// attached to its lease is ignored; such keys occur in data that etcd wrote.
    pub fn detach<'a>(&mut self, keys: impl Iterator<Item = (LeaseId, &'a [u8])>) {
        let mut keys: Vec<_> = keys.filter(|(id, _)| *id != LeaseId(0)).collect();
        keys.sort_by_key(|(id, _)| *id);
        for group in keys.chunk_by(|one, next| one.0 == next.0) {
            let Some(lease) = self.by_id.get_mut(&group[0].0) else { continue };
            let mut leaving = group.iter().map(|(_, key)| *key).peekable();
            if 2 * group.len() <= lease.keys.len() {
                leaving.for_each(|key| drop(lease.keys.remove(key)));
                continue;
            }
            let stays = |key: &&Key| {
                while leaving.next_if(|other| *other < &key[..]).is_some() {}
                leaving.next_if(|other| *other == &key[..]).is_none()
            };
            lease.keys = lease.keys.iter().filter(stays).cloned().collect();
        }
    }

    /// Moves `key` from one lease to another. Either may be 0, "no lease".
    pub(crate) fn move_key(&mut self, key: &[u8], from: LeaseId, to: LeaseId) {
        if from == to {
            return;
        }
        if let Some(lease) = self.by_id.get_mut(&from) {
            lease.keys.remove(key);
        }
        if let Some(lease) = self.by_id.get_mut(&to) {
            lease.keys.insert(Key::from(key));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exactly_the_given_keys_are_detached() {
        // The keys a and c are never attached to the lease, so detaching them must have no effect.
        for (leaving, staying) in [("d", "bef"), ("abcd", "ef"), ("bdef", ""), ("ac", "bdef"), ("cdef", "b")] {
            let mut leases = Leases::default();
            leases.grant(LeaseId(1), 1, None).unwrap();
            b"bdef".iter().for_each(|key| leases.attach(&[*key], LeaseId(1)));
            leases.detach(leaving.as_bytes().chunks(1).map(|key| (LeaseId(1), key)));
            assert!(leases.get(LeaseId(1)).unwrap().keys.iter().map(|key| key[0]).eq(staying.bytes()), "{leaving}");
        }
    }

    #[test]
    fn leases_are_listed_in_the_order_of_the_backend() {
        let ids = [1, 5, i64::MAX, i64::MIN, -7, -1].map(LeaseId);
        let mut leases = Leases::default();
        for id in ids.iter().rev() {
            leases.grant(*id, 1, None).unwrap();
        }
        let after = |id| leases.after(id).map(|(id, _)| id).collect::<Vec<_>>();
        assert_eq!(after(None), ids);
        for (at, id) in ids.iter().enumerate() {
            assert_eq!(after(Some(*id)), ids[at + 1..]);
        }
        assert_eq!(after(Some(LeaseId(6))), ids[2..]); // There is no lease 6.
        assert_eq!(after(Some(LeaseId(-9))), ids[4..]);
        assert!(ids.is_sorted_by_key(|id| id.0.to_be_bytes()));
    }
}
