//! Reads one page of a long list: a limited number of keys, starting at a given key.
use bytes::Bytes;
use detcd_node::proto::etcdserverpb::RangeRequest;
use tonic::Status;

use super::Data;
use crate::client::Connection;

const PAGE_KEYS: i64 = 100;

pub async fn call(connection: &mut Connection, data: &Data, number: u64) -> Result<(), Status> {
    read(connection, data.key(number), data.key_range().1, PAGE_KEYS).await
}

/// Reads at most `limit` keys. Fails if the page is not full although there are more keys.
pub async fn read(connection: &mut Connection, key: Bytes, range_end: Bytes, limit: i64) -> Result<(), Status> {
    let request = RangeRequest { key, range_end, limit, ..Default::default() };
    let response = connection.kv.range(request).await?.into_inner();
    match response.kvs.len() as i64 {
        0 => Err(Status::data_loss("a page is empty")),
        keys if keys < limit && response.more => Err(Status::data_loss("a page is not full")),
        _ => Ok(()),
    }
}
