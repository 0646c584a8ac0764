//! The requests that every store rejects, whatever it holds. etcd checks these in `server/etcdserver/api/v3rpc/key.go`.
use detcd_history::{Keys, NO_END, Request, Text, Txn};

use super::Refusal;

/// The maximum number of compares in a transaction, and of operations in each of its branches.
pub const OPERATIONS_MAX: usize = 128;

pub fn check(request: &Request) -> Result<(), Refusal> {
    check_fields(request, OPERATIONS_MAX)?;
    match request {
        Request::Txn(txn) => check_writes(txn).map(drop),
        _ => Ok(()),
    }
}

/// Checks the fields of a request. A transaction may have at most `operations_max` compares, and as many operations in
/// each branch. As in etcd's `checkTxnRequest`, the limit for a nested transaction is reduced by the length of the
/// longest of these three lists in its parent.
fn check_fields(request: &Request, operations_max: usize) -> Result<(), Refusal> {
    match request {
        Request::Put(put) if put.key.is_empty() => Err(Refusal::EmptyKey),
        Request::Put(put) if put.keeps_lease && put.lease != 0 => Err(Refusal::LeaseProvided),
        Request::Range(range) if range.keys.start.is_empty() => Err(Refusal::EmptyKey),
        Request::Delete(delete) if delete.keys.start.is_empty() => Err(Refusal::EmptyKey),
        Request::Txn(Txn { compares, success, failure }) => {
            let longest = compares.len().max(success.len()).max(failure.len());
            let left = operations_max.checked_sub(longest).ok_or(Refusal::TooManyOperations)?;
            if compares.iter().any(|compare| compare.keys.start.is_empty()) {
                return Err(Refusal::EmptyKey);
            }
            success.iter().chain(failure).try_for_each(|operation| check_fields(operation, left))
        }
        _ => Ok(()),
    }
}

/// The keys that a branch of a transaction puts and deletes.
struct Written<'a> {
    puts: Vec<&'a Text>,
    deletes: Vec<&'a Keys>,
}

impl Written<'_> {
    /// Whether the branch writes this key. Like etcd's `checkIntervals`, this overlooks deletes of a range without an
    /// end.
    fn has(&self, key: &Text) -> bool {
        let deletes = |keys: &&Keys| keys.end.as_deref() != Some(NO_END) && keys.contains(key);
        self.puts.contains(&key) || self.deletes.iter().any(deletes)
    }
}

/// Checks the two branches separately, because only one of them is executed. Returns the combined writes of both.
fn check_writes(txn: &Txn) -> Result<Written<'_>, Refusal> {
    let (mut all, failure) = (check_branch(&txn.success)?, check_branch(&txn.failure)?);
    all.puts.extend(failure.puts);
    all.deletes.extend(failure.deletes);
    Ok(all)
}

/// Checks that a branch puts each key at most once, and does not both put and delete it. As in etcd, a nested
/// transaction may delete a key that an earlier nested transaction has put.
fn check_branch(operations: &[Request]) -> Result<Written<'_>, Refusal> {
    let deletes = operations.iter().filter_map(|operation| match operation {
        Request::Delete(delete) => Some(&delete.keys),
        _ => None,
    });
    let mut written = Written { puts: Vec::new(), deletes: deletes.collect() };
    for operation in operations {
        if let Request::Txn(txn) = operation {
            let nested = check_writes(txn)?;
            if nested.puts.iter().any(|key| written.has(key)) {
                return Err(Refusal::DuplicateKey);
            }
            written.puts.extend(nested.puts);
            written.deletes.extend(nested.deletes);
        }
    }
    for operation in operations {
        if let Request::Put(put) = operation {
            if written.has(&put.key) {
                return Err(Refusal::DuplicateKey);
            }
            written.puts.push(&put.key);
        }
    }
    Ok(written)
}

#[cfg(test)]
mod tests {
    use detcd_history::{Delete, Put, Range};

    use super::*;

    fn put(key: &str) -> Request {
        Request::Put(Put { key: key.into(), ..Put::default() })
    }

    fn delete(start: &str, end: &str) -> Request {
        Request::Delete(Delete { keys: Keys { start: start.into(), end: Some(end.into()) }, previous: false })
    }

    fn txn(success: Vec<Request>, failure: Vec<Request>) -> Request {
        Request::Txn(Txn { compares: vec![], success, failure })
    }

    #[test]
    fn a_transaction_writes_a_key_once() {
        assert_eq!(check(&txn(vec![put("a"), put("b")], vec![put("a")])), Ok(()));
        assert_eq!(check(&txn(vec![put("a"), put("a")], vec![])), Err(Refusal::DuplicateKey));
        assert_eq!(check(&txn(vec![], vec![put("b"), delete("a", "c")])), Err(Refusal::DuplicateKey));
        assert_eq!(check(&txn(vec![], vec![put("b"), delete("a", "b")])), Ok(()));
        assert_eq!(check(&txn(vec![put("b"), delete("a", NO_END)], vec![])), Ok(()));
        let nested = || txn(vec![put("a")], vec![put("a")]);
        assert_eq!(check(&txn(vec![nested()], vec![])), Ok(()));
        assert_eq!(check(&txn(vec![nested(), nested()], vec![])), Err(Refusal::DuplicateKey));
        assert_eq!(check(&txn(vec![nested(), txn(vec![delete("a", "b")], vec![])], vec![])), Ok(()));
        assert_eq!(check(&txn(vec![nested(), delete("a", "b")], vec![])), Err(Refusal::DuplicateKey));
    }

    #[test]
    fn a_key_is_not_empty() {
        assert_eq!(check(&put("")), Err(Refusal::EmptyKey));
        assert_eq!(check(&txn(vec![], vec![txn(vec![delete("", "a")], vec![])])), Err(Refusal::EmptyKey));
        assert_eq!(check(&Request::Range(Range::new(Keys { start: "".into(), end: None }))), Err(Refusal::EmptyKey));
        assert_eq!(check(&put("a")), Ok(()));
    }
}
