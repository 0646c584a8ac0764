//! Evaluates the compares of a transaction.
//!
//! Later log entries wait for the result, and a nested transaction may have 200,000 compares, or compare all keys
//! thousands of times. So unless there are only a few compares, all of them are evaluated together, in key order.
mod column;
mod demand;
mod ranges;

use std::{ptr, vec};

use self::{
    demand::Demand,
    ranges::{Case, RangeCompares},
};
use super::command::{Compare, Txn};
use crate::mvcc::{KeyList, RangeEnd, Store, Value};

/// Up to this many compares are evaluated one by one, unless several of them cover ranges.
const SINGLY_MAX: usize = 32;

pub(super) struct Compares<'a> {
    store: &'a Store,
    /// The precomputed results: one `(transaction, whether its compares hold)` per transaction that has compares.
    /// [`Compares::hold`] consumes them in order. `None` if compares are evaluated one by one instead.
    decided: Option<vec::IntoIter<(&'a Txn, bool)>>,
}

impl<'a> Compares<'a> {
    /// Prepares to evaluate the compares of `txn` and of all its nested transactions.
    pub fn of(store: &'a Store, txn: &'a Txn) -> Compares<'a> {
        let mut count = 0;
        txn.for_each_txn(&mut |txn| count += txn.compare.len());
        let are_many = count > SINGLY_MAX || count > 1 && txn.range_compares().len() > 1;
        Compares { store, decided: are_many.then(|| decide_all(store, txn, count).into_iter()) }
    }

    /// Whether all of this transaction's own compares hold, not counting nested ones. Calls must follow the order of
    /// [`Txn::for_each_txn`].
    pub fn hold(&mut self, txn: &Txn) -> bool {
        match &mut self.decided {
            Some(decided) if !txn.compare.is_empty() => {
                let (_, result) = decided.find(|(other, _)| ptr::eq(*other, txn)).expect("they are asked for in order");
                result
            }
            _ => txn.compare.iter().all(|compare| holds(self.store, compare)),
        }
    }
}

/// Whether all keys in the range satisfy the compare. An empty range counts as one key that does not exist.
fn holds(store: &Store, compare: &Compare) -> bool {
    let demand = Demand::of(compare);
    let mut records = store.live(&compare.range);
    demand.is_met_by(records.next()) && records.all(|record| demand.is_met_by(Some(record)))
}

/// Evaluates the compares of `txn` and of its nested transactions together. Returns one
/// `(transaction, whether all its compares hold)` per transaction that has compares.
fn decide_all<'a>(store: &Store, txn: &'a Txn, count: usize) -> Vec<(&'a Txn, bool)> {
    let mut decided = Vec::new();
    let mut list = CompareList::with_capacity(count);
    txn.for_each_txn(&mut |txn| {
        txn.compare.iter().for_each(|compare| list.push(decided.len() as u32, compare));
        decided.extend((!txn.compare.is_empty()).then_some((txn, true)));
    });
    list.decide(store).into_iter().for_each(|place| decided[place as usize].1 = false);
    decided
}

/// Compares that are evaluated together.
#[derive(Default)]
struct CompareList {
    keys: KeyList,
    /// The compares on single keys, one for each key in `keys`.
    of_keys: Vec<Case>,
    of_ranges: RangeCompares,
    values: KeyList,
    /// The ids of the transactions that are already known to have a failing compare.
    failed: Vec<u32>,
}

impl CompareList {
    /// Preallocates the lists. A growing `Vec` would touch twice as much memory, and page faults are slow.
    fn with_capacity(compares: usize) -> CompareList {
        CompareList {
            of_keys: Vec::with_capacity(compares),
            of_ranges: RangeCompares::with_capacity(compares),
            ..CompareList::default()
        }
    }

    /// Adds a compare. `txn` is an id for its transaction, chosen by the caller.
    fn push(&mut self, txn: u32, compare: &Compare) {
        let demand = Demand::of(compare);
        let case = Case { demand: demand.map(|value| self.values.push(value)), txn };
        if matches!(demand, Demand::Fixed(_)) || compare.range.is_empty() {
            self.failed.extend((!demand.is_met_by(None)).then_some(txn));
        } else if compare.range.end == RangeEnd::Single {
            self.keys.push(&compare.range.start);
            self.of_keys.push(case);
        } else {
            self.of_ranges.push(&compare.range, case);
        }
    }

    /// Evaluates all compares. For each one that fails, returns the id of its transaction.
    fn decide(mut self, store: &Store) -> Vec<u32> {
        let mut stored = store.get_ascending();
        // The position and the bytes of the last long value. It is read only once, however often it is compared.
        let mut last = None;
        for (key, Case { demand, txn }) in self.keys.sorted().with(&self.of_keys) {
            let is_met = match (demand.map(|at| self.values.get(at)), stored(key)) {
                (Demand::Value(relation, operand), Some(record)) if record.has_long_value() => {
                    last.take_if(|(position, _)| *position != record.position());
                    let (_, value) = last.get_or_insert_with(|| (record.position(), record.value_bytes()));
                    demand::holds(Value::Bytes(value), relation, operand)
                }
                (demand, record) => demand.is_met_by(record),
            };
            if !is_met {
                self.failed.push(txn);
            }
        }
        self.of_ranges.decide(store, &self.values, &mut self.failed);
        self.failed
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*, sample::select, test_runner::RngSeed};

    use super::*;
    use crate::{
        mvcc::{KeyRange, LONG_VALUE_BYTES},
        state_machine::command::{Op, Relation, Target},
        types::LeaseId,
    };

    const KEYS: u8 = 24;
    /// The number of extra keys that the test puts between two compared keys, enough to fill several batches.
    const FILLERS: u16 = 600;

    /// Returns a value that repeats a byte. Some of the lengths make it a long value.
    fn value_of(byte: u8, length_index: u8) -> Vec<u8> {
        vec![byte; [0, 1, 2, LONG_VALUE_BYTES, LONG_VALUE_BYTES + 1][usize::from(length_index)]]
    }

    fn compare() -> impl Strategy<Value = Compare> {
        use Relation::*;
        let relation = select(vec![Equal, Greater, Less, NotEqual, Unknown]);
        (0..KEYS, prop::option::of(0..KEYS), relation, 0..6usize, 0..4u8).prop_map(
            |(start, end, relation, field, than)| {
                let number = i64::from(than);
                let target = match field {
                    0 => Target::Version(number),
                    1 => Target::Created(5 * number),
                    2 => Target::Modified(7 * number),
                    3 => Target::Lease(number),
                    4 => Target::Value(value_of(than, start % 5).into()),
                    _ => Target::Unknown,
                };
                let start = Vec::from_iter((start > 0).then_some(start));
                Compare { range: KeyRange::new(start.into(), Vec::from_iter(end).into()), relation, target }
            },
        )
    }

    fn store() -> impl Strategy<Value = Store> {
        vec((1..KEYS, 0..4u8, 0..3i64, prop::bool::weighted(0.02)), 0..30).prop_map(|writes| {
            let mut store = Store::default();
            for (key, value, lease, fills) in writes {
                let mut writer = store.write();
                let bytes = value_of(value, 1 + key % 4);
                match value {
                    0 => _ = writer.delete(&KeyRange::single(vec![key].into())),
                    _ => drop(writer.put(&[key], &bytes, LeaseId(lease))),
                }
                for [high, low] in (0..FILLERS).filter(|_| fills).map(u16::to_be_bytes) {
                    writer.put(&[key, high, low], &bytes, LeaseId(high.into()));
                }
                writer.finish();
            }
            store
        })
    }

    fn txn() -> impl Strategy<Value = Txn> {
        let lowest = vec(compare(), 0..2).prop_map(|compare| Txn { compare, ..Txn::default() });
        lowest.prop_recursive(3, 100, 8, |nested| {
            let ops = vec(nested.prop_map(Op::Txn), 0..8);
            let parts = (vec(compare(), 0..3), ops.clone(), ops);
            parts.prop_map(|(compare, success, failure)| Txn { compare, success, failure })
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 1_000, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn compares_that_are_decided_together_have_the_results_that_they_have_alone(
            store in store(),
            txn in txn(),
            stride in 1..3usize,
        ) {
            let mut txns = Vec::new();
            txn.for_each_txn(&mut |txn| txns.push(txn));
            let mut compares = Compares::of(&store, &txn);
            for txn in txns.into_iter().step_by(stride) {
                let expected = txn.compare.iter().all(|compare| holds(&store, compare));
                prop_assert_eq!(compares.hold(txn), expected, "{:?}", txn.compare);
            }
        }
    }
}
