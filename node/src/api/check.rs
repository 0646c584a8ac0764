//! Validates requests before they are proposed. These checks need no state. They follow etcd's
//! `server/etcdserver/api/v3rpc/key.go`.
use std::collections::{BTreeMap, BTreeSet};

use detcd_core::{
    error::RequestError,
    limits::TXN_DEPTH_MAX,
    mvcc::{KeyRange, RangeEnd},
    state_machine::{
        command::{Op, Txn},
        hash_bytes,
    },
};

use crate::proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest,
    range_request::{SortOrder, SortTarget},
    request_op::Request,
};

pub fn put(put: &PutRequest) -> Result<(), RequestError> {
    if put.key.is_empty() {
        Err(RequestError::EmptyKey)
    } else if put.ignore_value && !put.value.is_empty() {
        Err(RequestError::ValueProvided)
    } else if put.ignore_lease && put.lease != 0 {
        Err(RequestError::LeaseProvided)
    } else {
        Ok(())
    }
}

pub fn range(range: &RangeRequest) -> Result<(), RequestError> {
    if range.key.is_empty() {
        Err(RequestError::EmptyKey)
    } else if SortOrder::try_from(range.sort_order).is_err() || SortTarget::try_from(range.sort_target).is_err() {
        Err(RequestError::InvalidSortOption)
    } else {
        Ok(())
    }
}

pub fn delete(delete: &DeleteRangeRequest) -> Result<(), RequestError> {
    if delete.key.is_empty() { Err(RequestError::EmptyKey) } else { Ok(()) }
}

/// Checks the number of operations, and each operation by itself. If there are several errors, it returns the same one
/// as etcd.
pub fn operations(txn: &TxnRequest, ops_max: usize) -> Result<(), RequestError> {
    nested_operations(txn, ops_max, TXN_DEPTH_MAX)
}

/// Checks one level of a transaction. A nested transaction gets its parent's limit on operations, minus the length of
/// the parent's longest list (`compare`, `success` or `failure`).
fn nested_operations(txn: &TxnRequest, ops_max: usize, depth: usize) -> Result<(), RequestError> {
    let most = txn.compare.len().max(txn.success.len()).max(txn.failure.len());
    if most > ops_max || depth == 0 {
        return Err(RequestError::TooManyOps);
    }
    if txn.compare.iter().any(|compare| compare.key.is_empty()) {
        return Err(RequestError::EmptyKey);
    }
    for op in txn.success.iter().chain(&txn.failure) {
        match &op.request {
            Some(Request::RequestPut(op)) => put(op)?,
            Some(Request::RequestRange(op)) => range(op)?,
            Some(Request::RequestDeleteRange(op)) => delete(op)?,
            Some(Request::RequestTxn(nested)) => nested_operations(nested, ops_max - most, depth - 1)?,
            // etcd also answers "key not found" to an empty operation.
            None => return Err(RequestError::KeyNotFound),
        }
    }
    Ok(())
}

/// Fails if a branch writes a key twice.
pub fn duplicates(txn: &Txn) -> Result<(), RequestError> {
    if only_puts_other_keys(txn) {
        return Ok(());
    }
    let mut duplicates = Duplicates::default();
    duplicates.branch(&txn.success)?;
    duplicates.branch(&txn.failure)?;
    Ok(())
}

/// Checks quickly that no key is written twice. Returns true if the transaction deletes nothing and the keys of its
/// puts all have different hashes. For a large transaction this is much faster than [`Duplicates`].
fn only_puts_other_keys(txn: &Txn) -> bool {
    fn collect(txn: &Txn, hashes: &mut Vec<u64>) -> Option<()> {
        for op in txn.success.iter().chain(&txn.failure) {
            match op {
                Op::Put(put) => hashes.push(hash_bytes(&put.key)),
                Op::Txn(nested) => collect(nested, hashes)?,
                Op::Range(_) => {}
                Op::Delete(_) => return None,
            }
        }
        Some(())
    }
    let mut hashes = Vec::new();
    collect(txn, &mut hashes).is_some_and(|()| {
        hashes.sort_unstable();
        hashes.is_sorted_by(|one, next| one < next)
    })
}

/// The keys that a branch puts and deletes, including those of nested transactions.
#[derive(Default)]
struct Written<'a> {
    puts: BTreeSet<&'a [u8]>,
    deletes: Deleted<'a>,
}

#[derive(Default)]
struct Deleted<'a> {
    keys: BTreeSet<&'a [u8]>,
    /// Maps the start of each deleted range to its exclusive end. No two ranges overlap or touch.
    ranges: BTreeMap<&'a [u8], &'a [u8]>,
}

impl<'a> Deleted<'a> {
    fn add(&mut self, range: &'a KeyRange) {
        match &range.end {
            RangeEnd::Single => drop(self.keys.insert(&range.start)),
            RangeEnd::Before(end) if !range.is_empty() => self.add_range(&range.start, end),
            // etcd's check ignores deletes without an upper end. Its clients may rely on that.
            RangeEnd::Before(_) | RangeEnd::Unbounded => {}
        }
    }

    fn add_range(&mut self, mut start: &'a [u8], mut end: &'a [u8]) {
        while let Some((&earlier, &its_end)) = self.ranges.range(..=end).next_back()
            && its_end >= start
        {
            self.ranges.remove(earlier);
            (start, end) = (start.min(earlier), end.max(its_end));
        }
        self.ranges.insert(start, end);
    }

    fn covers(&self, key: &[u8]) -> bool {
        self.keys.contains(key) || self.ranges.range(..=key).next_back().is_some_and(|(_, end)| key < *end)
    }

    /// Merges `other` into `self`. The smaller set is always inserted into the larger one, so that deep nesting stays
    /// cheap.
    fn merge(&mut self, mut other: Deleted<'a>) {
        merge(&mut self.keys, other.keys);
        if other.ranges.len() > self.ranges.len() {
            std::mem::swap(&mut self.ranges, &mut other.ranges);
        }
        other.ranges.into_iter().for_each(|(start, end)| self.add_range(start, end));
    }
}

fn merge<'a>(all: &mut BTreeSet<&'a [u8]>, mut more: BTreeSet<&'a [u8]>) {
    if more.len() > all.len() {
        std::mem::swap(all, &mut more);
    }
    all.extend(more);
}

/// Finds keys that are written twice. A client may nest transactions deeply, so each branch is visited only once.
#[derive(Default)]
struct Duplicates {
    /// The number of operations visited, for the test.
    visited: usize,
}

impl Duplicates {
    /// Checks a branch by the rule of etcd's `checkIntervals`: a branch puts a key at most once, and does not both put
    /// and delete it. The two branches of a nested transaction exclude each other, so both may write the same key.
    ///
    /// The order of the checks is etcd's, too: first the deletes of the branch are collected, then its nested
    /// transactions are checked, and then its puts. As a result, a nested transaction may delete a key that an earlier
    /// nested transaction puts.
    fn branch<'a>(&mut self, ops: &'a [Op]) -> Result<Written<'a>, RequestError> {
        self.visited += ops.len();
        let mut written = Written::default();
        for op in ops {
            if let Op::Delete(delete) = op {
                written.deletes.add(&delete.range);
            }
        }
        for op in ops {
            let Op::Txn(txn) = op else { continue };
            let [success, failure] = [self.branch(&txn.success)?, self.branch(&txn.failure)?];
            let mut puts = success.puts.iter().chain(&failure.puts);
            if puts.any(|key| written.puts.contains(key) || written.deletes.covers(key)) {
                return Err(RequestError::DuplicateKey);
            }
            for branch in [success, failure] {
                merge(&mut written.puts, branch.puts);
                written.deletes.merge(branch.deletes);
            }
        }
        for op in ops {
            let Op::Put(put) = op else { continue };
            if written.deletes.covers(&put.key) || !written.puts.insert(&put.key) {
                return Err(RequestError::DuplicateKey);
            }
        }
        Ok(written)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use detcd_core::{
        state_machine::command::{Delete, Put},
        types::LeaseId,
    };

    use super::*;
    use crate::proto::etcdserverpb::RequestOp;

    fn op_put(key: &'static str) -> Op {
        Op::Put(Put {
            key: key.into(),
            value: Bytes::new(),
            lease: LeaseId(0),
            previous: false,
            ignore_value: false,
            ignore_lease: false,
        })
    }

    fn op_delete(key: &'static str, end: &'static str) -> Op {
        Op::Delete(Delete { range: KeyRange::new(key.into(), end.into()), previous: false })
    }

    fn op_txn(success: Vec<Op>, failure: Vec<Op>) -> Op {
        Op::Txn(Txn { compare: Vec::new(), success, failure })
    }

    #[track_caller]
    fn check(success: Vec<Op>, expected: Result<(), RequestError>) {
        assert_eq!(duplicates(&Txn { success, ..Txn::default() }), expected);
    }

    #[test]
    fn a_branch_must_not_write_a_key_twice() {
        let duplicate = Err(RequestError::DuplicateKey);
        check(vec![op_put("a"), op_put("b")], Ok(()));
        check(vec![op_put("a"), op_put("a")], duplicate);
        check(vec![op_put("b"), op_delete("a", "c")], duplicate);
        check(vec![op_delete("a", "c"), op_delete("a", "d")], Ok(()));
        check(vec![op_delete("a", "\0"), op_put("b")], Ok(())); // etcd ignores deletes without an upper end.
        check(vec![op_txn(vec![op_put("a")], vec![op_put("a")])], Ok(()));
        check(vec![op_put("a"), op_txn(vec![op_put("a")], vec![])], duplicate);
        check(vec![op_txn(vec![op_put("a")], vec![]), op_txn(vec![], vec![op_put("a")])], duplicate);
        check(vec![op_txn(vec![op_delete("a", "c")], vec![]), op_put("b")], duplicate);
        check(vec![op_txn(vec![op_put("b")], vec![]), op_delete("a", "c")], duplicate);
        check(vec![op_txn(vec![op_put("b")], vec![]), op_txn(vec![op_delete("a", "c")], vec![])], Ok(()));
        check(vec![op_txn(vec![op_delete("a", "c")], vec![]), op_txn(vec![op_put("b")], vec![])], duplicate);
        check(vec![op_txn(vec![op_put("b")], vec![op_delete("a", "c")])], Ok(()));
        check(vec![op_delete("c", "a"), op_put("b")], Ok(())); // This range is empty.
    }

    #[test]
    fn merged_ranges_cover_the_keys_of_each_range() {
        let keys = ["a", "b", "c", "d", "e", "f"];
        let ends = ["", "\0", "a", "c", "d", "f"];
        let ranges: Vec<_> = keys.iter().flat_map(|key| ends.map(|end| op_delete(key, end))).collect();
        let range = |op: &'static Op| match op {
            Op::Delete(delete) => &delete.range,
            _ => unreachable!("they are deletes"),
        };
        let ranges: &'static [Op] = ranges.leak();
        for (first, second, third) in ranges.iter().flat_map(|first| {
            let pairs = ranges.iter().zip(ranges.iter().cycle().skip(7));
            pairs.map(move |(second, third)| (range(first), range(second), range(third)))
        }) {
            let [mut all, mut merged] = [Deleted::default(), Deleted::default()];
            [first, second].into_iter().for_each(|range| all.add(range));
            merged.add(third);
            all.merge(merged);
            for key in keys {
                let covers = |range: &KeyRange| range.end != RangeEnd::Unbounded && range.contains(key.as_bytes());
                let expected = [first, second, third].iter().any(|range| covers(range));
                assert_eq!(all.covers(key.as_bytes()), expected, "{key} in {first:?}, {second:?}, {third:?}");
            }
        }
    }

    #[test]
    fn every_nested_branch_is_visited_once() {
        let mut tree = Txn::default();
        for _ in 1..TXN_DEPTH_MAX {
            tree = Txn { success: vec![Op::Txn(tree.clone())], failure: vec![Op::Txn(tree)], ..Txn::default() };
        }
        let mut duplicates = Duplicates::default();
        duplicates.branch(&tree.success).map(drop).unwrap();
        assert_eq!(duplicates.visited, (1 << (TXN_DEPTH_MAX - 1)) - 1);
    }

    #[test]
    fn transactions_may_be_nested_only_so_deep() {
        let nest = |txn, _| TxnRequest {
            success: vec![RequestOp { request: Some(Request::RequestTxn(txn)) }],
            ..TxnRequest::default()
        };
        let check = |depth| operations(&(1..depth).fold(TxnRequest::default(), nest), 128);
        assert_eq!([TXN_DEPTH_MAX, TXN_DEPTH_MAX + 1].map(check), [Ok(()), Err(RequestError::TooManyOps)]);
    }

    #[test]
    fn a_nested_transaction_may_use_what_its_parent_leaves_of_the_limit() {
        let delete = || DeleteRangeRequest { key: "a".into(), ..DeleteRangeRequest::default() };
        let delete = || RequestOp { request: Some(Request::RequestDeleteRange(delete())) };
        let with = |nested: usize| {
            let nested = TxnRequest { success: (0..nested).map(|_| delete()).collect(), ..TxnRequest::default() };
            let success = vec![delete(), RequestOp { request: Some(Request::RequestTxn(nested)) }];
            TxnRequest { success, ..TxnRequest::default() }
        };
        assert_eq!(operations(&with(3), 5), Ok(()));
        assert_eq!(operations(&with(4), 5), Err(RequestError::TooManyOps));
    }
}
