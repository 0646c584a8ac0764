//! Writes many keys quickly, in transactions.
use std::ops::Range;

use detcd_node::proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest, request_op::Request};

use super::{Connection, Endpoint, make_calls};
use crate::Failure;

/// The number of operations in a transaction, which is the most that etcd permits by default.
pub const TXN_OPS: usize = 128;
/// The limit on the bytes of keys and values in a transaction. A single put may exceed it.
const TXN_BYTES: usize = 256 << 10;

/// Writes the request `put(number)` for each of `numbers`, batched into transactions. No key may occur twice in a
/// batch, and no put may be much larger than the first.
pub async fn write(
    endpoints: &[Endpoint],
    numbers: Range<u64>,
    put: impl Fn(u64) -> PutRequest,
) -> Result<(), Failure> {
    let PutRequest { key, value, .. } = put(numbers.start);
    let together = (TXN_BYTES / (key.len() + value.len())).clamp(1, TXN_OPS) as u64;
    let write = async |connection: &mut Connection, txn: u64| {
        let first = numbers.start + txn * together;
        let puts = (first..numbers.end.min(first + together)).map(|number| Request::RequestPut(put(number)));
        let success = puts.map(|put| RequestOp { request: Some(put) }).collect();
        connection.kv.txn(TxnRequest { success, ..Default::default() }).await.map(drop)
    };
    make_calls(endpoints, (numbers.end - numbers.start).div_ceil(together), write).await
}
