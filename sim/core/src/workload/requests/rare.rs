//! Generates random requests with fields that few clients set, and with edge-case values.
use detcd_history::{
    Compact, Compare, Delete, Field, Grant, Keys, Lease, NO_END, Put, Range, Request, Text, TimeToLive, Txn,
};
use detcd_oracle::model::{TTL_MAX, validity::OPERATIONS_MAX};

use super::Drawing;

/// The ids of leases that never expire. They are granted and revoked again and again.
const LASTING_LEASES: [i64; 2] = [7, -7];

impl Drawing<'_> {
    pub(super) fn rare(&mut self) -> Request {
        let key = self.draw_key();
        let lasting = self.draw.one_of(&LASTING_LEASES);
        let lease = self.lease().filter(|_| self.draw.chance(75)).unwrap_or(lasting);
        match self.draw.below(16) {
            0..4 => Request::TimeToLive(TimeToLive { lease, keys: self.draw.chance(70) }),
            4 => Request::Leases,
            5 => Request::Grant(Grant { lease: lasting, ttl: self.draw.one_of(&[1_000_000, TTL_MAX, TTL_MAX + 1]) }),
            6 if self.draw.chance(50) => Request::Revoke(Lease { lease: lasting }),
            6 => Request::Renew(Lease { lease: lasting }),
            7 => Request::Put(Put { key, value: Some("".into()), lease: lasting, ..Put::default() }),
            8 => {
                let value = self.draw.chance(80).then(|| self.value());
                let lease = if self.draw.chance(10) { lease } else { 0 };
                Request::Put(Put { key, value, lease, keeps_lease: true, previous: true })
            }
            9 => {
                let compare = Compare { field: Field::Lease(self.draw.one_of(&[0, lease])), ..self.compare() };
                let put = Put { key: key.clone(), value: Some(self.value()), keeps_lease: true, ..Put::default() };
                Request::Txn(Txn {
                    compares: vec![compare],
                    success: vec![Request::Put(put)],
                    failure: vec![self.put(key)],
                })
            }
            10 => Request::Compact(Compact { revision: self.edge_revision(), physical: self.draw.chance(70) }),
            11 => self.longest_txn(),
            12 => Request::Range(self.range(Keys::all())),
            13 => self.txn_that_restores_a_key(key),
            _ => Request::Range(Range { revision: self.edge_revision(), ..self.range_of_span() }),
        }
    }

    /// An edge-case revision: 0 or less, near the current or the compacted revision, or between the two.
    pub(super) fn edge_revision(&mut self) -> i64 {
        let near = self.draw.one_of(&[-1, 0, 0, 1]);
        let kept = (self.known.revision - self.known.compacted).max(0);
        match self.draw.below(8) {
            0 => near.min(0),
            1..3 => self.known.revision + near,
            3..6 => self.known.compacted + near,
            _ => self.known.compacted + self.draw.between(0, kept as u64) as i64,
        }
    }

    /// Generates a transaction that deletes `key` and puts it again. etcd notices the overlap only if the deleted range
    /// has an end. If the put keeps the key's value or lease, the transaction fails after it has written.
    fn txn_that_restores_a_key(&mut self, key: Text) -> Request {
        let keys = Keys { start: key.clone(), end: Some(NO_END.into()) };
        let delete = Request::Delete(Delete { keys, previous: self.draw.chance(50) });
        let value = self.draw.chance(50).then(|| self.value());
        let put = Request::Put(Put { key, value, ..Put::default() });
        Request::Txn(Txn { success: vec![delete, put], ..Txn::default() })
    }

    /// Generates a transaction with a nested transaction. Their total number of compares is either exactly the limit,
    /// or one above it.
    fn longest_txn(&mut self) -> Request {
        let compare = Compare { field: Field::Version(1), ..self.compare() };
        let outer = self.draw.between(1, OPERATIONS_MAX as u64) as usize;
        let inner = OPERATIONS_MAX - outer + usize::from(self.draw.chance(50));
        let inner = Request::Txn(Txn { compares: vec![compare.clone(); inner], ..Txn::default() });
        Request::Txn(Txn { compares: vec![compare; outer], success: vec![inner], failure: Vec::new() })
    }
}
