//! Estimates the work of a command before it runs.
//!
//! The unit of work is reading one record. Writing one counts as two. An estimate takes a few searches for each
//! operation, and reads a few thousand records at the most.
use crate::{
    limits::{APPLIED_RANGE_WORK_MAX, PARALLEL_WRITE_WORK_MAX, STEP_WORK_MAX, WORK_BYTES, WRITE_WORK},
    mvcc::{KeyRange, RangeEnd},
    state_machine::{
        StateMachine,
        command::{Command, Compare, Delete, Op, Put, Range, Target, Txn},
    },
};

/// Returns the estimated work of a number of operations, assuming that each writes one key.
pub(super) fn of_operations(operations: usize) -> usize {
    WRITE_WORK * operations
}

/// The work of copying and hashing this many bytes.
pub(super) fn of_bytes(bytes: usize) -> usize {
    bytes / WORK_BYTES
}

impl Command {
    /// Estimates the work from the command alone, which saves the caller from fetching a state machine. Returns `None`
    /// if the stored data is needed to tell whether the work exceeds `limit`. In that case, use [`StateMachine::work`].
    pub fn work_without_state(&self, limit: usize) -> Option<usize> {
        let work = of_operations(self.operations());
        (work > limit || !self.depends_on_data()).then_some(work)
    }

    /// Whether the stored data can make this command's work large.
    fn depends_on_data(&self) -> bool {
        match self {
            Command::Put(put) => put.ignore_value,
            Command::Delete(delete) => delete.range.end != RangeEnd::Single,
            Command::Txn(txn) => txn.depends_on_data(),
            Command::LeaseRevoke { .. } => true,
            _ => false,
        }
    }
}

impl Txn {
    fn depends_on_data(&self) -> bool {
        let depends = |op: &Op| match op {
            Op::Put(put) => put.ignore_value,
            Op::Delete(delete) => delete.range.end != RangeEnd::Single,
            Op::Txn(txn) => txn.depends_on_data(),
            Op::Range(_) => false,
        };
        self.compare.iter().any(Compare::is_of_range) || self.success.iter().chain(&self.failure).any(depends)
    }
}

impl StateMachine {
    /// An upper bound for the work of a command. A result above [`PARALLEL_WRITE_WORK_MAX`] is not exact, and only says
    /// that the command is long. `serving` tells whether this member answers the client: see [`StateMachine::apply`].
    pub fn work(&self, command: &Command, serving: bool) -> usize {
        match self.record_work(command, serving) {
            work @ ..=PARALLEL_WRITE_WORK_MAX => work + of_bytes(self.deleted_bytes(command)),
            // The command already counts as long, so the size of the keys that it deletes does not matter.
            work => work,
        }
    }

    /// Sums `long_bytes` over the keys that the command may delete with a range deletion or a lease revocation. Long
    /// keys add work because each tombstone holds a copy of its key.
    fn deleted_bytes(&self, command: &Command) -> usize {
        let mut ranges = Vec::new();
        match command {
            Command::LeaseRevoke { id } => {
                let keys = self.leases.get(*id).into_iter().flat_map(|lease| &lease.keys);
                return keys.map(|key| long_bytes(key)).sum();
            }
            Command::Delete(delete) => ranges.extend(several_keys(delete)),
            Command::Txn(txn) => txn.for_each_txn(&mut |txn| {
                let ops = txn.success.iter().chain(&txn.failure);
                ranges
                    .extend(ops.filter_map(|op| if let Op::Delete(delete) = op { several_keys(delete) } else { None }));
            }),
            _ => return 0,
        }
        let mut records = ranges.into_iter().flat_map(|range| self.store.live(range));
        let bytes = records.by_ref().take(PARALLEL_WRITE_WORK_MAX).map(|record| long_bytes(record.key())).sum();
        // If the ranges have too many keys to scan, use the size of the whole store as the estimate. This can happen
        // even for a cheap transaction, because the ranges come from all its branches, not only from the one that runs.
        if records.next().is_some() { self.store.bytes() as usize } else { bytes }
    }

    fn record_work(&self, command: &Command, serving: bool) -> usize {
        let read_max = if serving { APPLIED_RANGE_WORK_MAX } else { 0 };
        match command {
            Command::Range(range) => self.range_work(range, read_max),
            Command::Delete(delete) => self.delete_work(delete),
            Command::Txn(txn) => match txn.operations() {
                ..=STEP_WORK_MAX => self.compare_work(txn) + self.branch_work(txn, read_max),
                // Use a rough upper bound, because a search for each of so many operations would itself take too long.
                operations if command.depends_on_data() => of_operations(operations) + self.work_of_all_keys(),
                operations => of_operations(operations),
            },
            Command::LeaseRevoke { id } => WRITE_WORK * self.leases.get(*id).map_or(0, |lease| lease.keys.len()),
            Command::Put(put) => self.put_work(put),
            Command::LeaseCheckpoint { remaining } => remaining.len(),
            Command::Auth(change) => self.auth.work(change),
            Command::LeaseGrant { .. }
            | Command::LogIn { .. }
            | Command::Compact { .. }
            | Command::RaiseAlarm(_)
            | Command::DisarmAlarm(_)
            | Command::MemberAttributes { .. }
            | Command::ClusterVersion { .. }
            | Command::Downgrade(_)
            | Command::Nothing => 1,
        }
    }

    fn work_of_all_keys(&self) -> usize {
        WRITE_WORK * self.store.live_keys() + of_bytes(self.store.bytes() as usize)
    }

    /// Returns the work of a read-only transaction, counting every record that its ranges read.
    pub fn read_work(&self, txn: &Txn) -> usize {
        self.compare_work(txn) + self.branch_work(txn, usize::MAX)
    }

    /// Estimates the work of the transaction's range compares. They are evaluated together, so each key is read only
    /// once. Of each stored value, only a prefix as long as the longest operand counts. A value in a file is read whole
    /// if that operand is long too.
    fn compare_work(&self, txn: &Txn) -> usize {
        let compares = txn.range_compares();
        let operand_bytes = compares.iter().map(|compare| match &compare.target {
            Target::Value(value) => value.len(),
            _ => 0,
        });
        let Some(bytes) = operand_bytes.max() else { return 0 };
        let keys = compares.iter().map(|compare| self.keys_in(&compare.range)).sum::<usize>();
        keys.min(self.store.live_keys()) * (1 + of_bytes(bytes))
    }

    /// The work of a transaction's compares and of its more expensive branch, since only one branch runs. Each range
    /// request adds at most `read_max`.
    fn branch_work(&self, txn: &Txn, read_max: usize) -> usize {
        let of = |ops: &[Op]| ops.iter().map(|op| self.op_work(op, read_max)).sum::<usize>();
        let compares = txn.compare.len();
        compares + of(&txn.success).max(of(&txn.failure))
    }

    fn op_work(&self, op: &Op, read_max: usize) -> usize {
        match op {
            Op::Range(range) => self.range_work(range, read_max),
            Op::Put(put) => self.put_work(put),
            Op::Delete(delete) => self.delete_work(delete),
            Op::Txn(txn) => self.branch_work(txn, read_max),
        }
    }

    fn range_work(&self, range: &Range, read_max: usize) -> usize {
        if read_max == 0 { 0 } else { self.store.range_cost(&range.range, &range.options).min(read_max) }
    }

    /// The work of a put. With `ignore_value` the size of the key's existing value counts too, because that value is
    /// hashed into the digest even though the request does not contain it.
    fn put_work(&self, put: &Put) -> usize {
        let kept = if put.ignore_value { self.store.get(&put.key) } else { None };
        WRITE_WORK + kept.map_or(0, |record| of_bytes(record.value().len()))
    }

    fn delete_work(&self, delete: &Delete) -> usize {
        WRITE_WORK * self.keys_in(&delete.range)
    }

    fn keys_in(&self, range: &KeyRange) -> usize {
        if range.end == RangeEnd::Single { 1 } else { self.store.count(range) }
    }
}

fn several_keys(delete: &Delete) -> Option<&KeyRange> {
    Some(&delete.range).filter(|range| range.end != RangeEnd::Single)
}

/// The number of bytes by which a key is longer than [`WORK_BYTES`]. Only these cost extra work, because the work of a
/// record already covers a short key.
fn long_bytes(key: &[u8]) -> usize {
    key.len().saturating_sub(WORK_BYTES)
}
