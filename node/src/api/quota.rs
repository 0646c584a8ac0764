//! The limit on the size of the store.
use detcd_core::{
    error::RequestError,
    lease::LEASE_BYTES,
    state_machine::command::{Command, Op, Put, Txn},
};

use super::Api;
use crate::gate::Admitted;

/// The size of an empty database in bytes. Clients divide by the size, so it must not be 0.
const EMPTY_BYTES: u64 = 20_480;
/// The bytes that a version of a key costs in addition to its key and value.
const PUT_COST_BYTES: usize = 256;

impl Api {
    /// Returns the size of the database as clients and the quota see it, in bytes.
    pub(super) fn database_size(&self) -> u64 {
        EMPTY_BYTES + self.overview.status().bytes
    }

    /// If the store has no room for the command, raises the alarm NOSPACE and fails. Then all members reject further
    /// data, until an operator disarms the alarm.
    pub(super) async fn check_space(&self, admitted: &Admitted) -> Result<(), RequestError> {
        let cost = cost_of(admitted.command());
        let size = self.database_size();
        if cost == 0 || self.quota_bytes.is_none_or(|quota| size + cost < quota) {
            return Ok(());
        }
        // This rare future is boxed, because it would otherwise enlarge the future of every request.
        if Box::pin(self.gate.raise_no_space(admitted)).await? {
            tracing::error!(
                target: "quota", size, quota = self.quota_bytes,
                "the data has reached the quota; rejecting writes until there is room and the alarm NOSPACE is disarmed"
            );
        }
        Err(RequestError::NoSpace)
    }
}

/// Returns the number of bytes that a command adds to the store, as etcd estimates it (`Cost` in
/// `server/storage/quota.go`).
fn cost_of(command: &Command) -> u64 {
    match command {
        Command::Put(put) => cost_of_put(put),
        Command::Txn(txn) => cost_of_txn(txn),
        Command::LeaseGrant { .. } => LEASE_BYTES,
        _ => 0,
    }
}

fn cost_of_put(put: &Put) -> u64 {
    (PUT_COST_BYTES + put.key.len() + put.value.len()) as u64
}

fn cost_of_txn(txn: &Txn) -> u64 {
    let of = |ops: &[Op]| -> u64 {
        let costs = ops.iter().map(|op| match op {
            Op::Put(put) => cost_of_put(put),
            Op::Txn(txn) => cost_of_txn(txn),
            Op::Range(_) | Op::Delete(_) => 0,
        });
        costs.sum()
    };
    of(&txn.success).max(of(&txn.failure))
}
