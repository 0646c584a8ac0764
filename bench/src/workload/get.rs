//! Gets one key. The call fails if the key does not exist, because a response without a value would make the server
//! look fast.
use bytes::Bytes;
use detcd_node::proto::etcdserverpb::RangeRequest;
use tonic::Status;

use super::Data;
use crate::client::Connection;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Consistency {
    Linearizable,
    Serializable,
}

pub async fn call(
    connection: &mut Connection,
    data: &Data,
    number: u64,
    consistency: Consistency,
) -> Result<(), Status> {
    read(connection, data.key(number), data.value_bytes, consistency).await
}

/// Reads `key`. Fails unless it exists and its value is `value_bytes` long.
pub async fn read(
    connection: &mut Connection,
    key: Bytes,
    value_bytes: usize,
    consistency: Consistency,
) -> Result<(), Status> {
    let serializable = consistency == Consistency::Serializable;
    let request = RangeRequest { key, serializable, ..Default::default() };
    let response = connection.kv.range(request).await?.into_inner();
    match &response.kvs[..] {
        [kv] if kv.value.len() == value_bytes => Ok(()),
        _ => Err(Status::data_loss("a get did not return the value that was written")),
    }
}
