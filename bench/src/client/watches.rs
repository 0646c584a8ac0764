//! Opens many watches, each on its own stream.
use bytes::Bytes;
use detcd_node::proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse, watch_request::RequestUnion};
use futures::{StreamExt, future::join_all, stream};
use tonic::{Status, Streaming};

use super::{Connection, Endpoint};
use crate::Failure;

/// The number of watches that an attack opens. A benchmark row whose name ends in `-watched` opens twice as many: one
/// set on a shared prefix, and one set with a separate prefix for each watch.
pub const WATCHES: u64 = 10_000;
pub const WATCHES_PER_CONNECTION: u64 = 100;

/// Returns the start and the end of the range of all keys with this prefix.
pub fn prefix(prefix: &str) -> (Bytes, Bytes) {
    let mut end = prefix.as_bytes().to_vec();
    *end.last_mut().expect("a prefix is not empty") += 1;
    (Bytes::copy_from_slice(prefix.as_bytes()), end.into())
}

/// Returns a watch of all keys with this prefix.
pub fn create(watched: &str) -> WatchCreateRequest {
    let (key, range_end) = prefix(watched);
    WatchCreateRequest { key, range_end, ..Default::default() }
}

/// Opens `count` connections, spread over the endpoints.
pub async fn connect(endpoints: &[Endpoint], count: u64) -> Result<Vec<Connection>, Failure> {
    let mut connections = Vec::new();
    for number in 0..count {
        connections.push(Connection::open(&endpoints[number as usize % endpoints.len()]).await?);
    }
    Ok(connections)
}

/// Opens a watch on a stream of its own.
pub async fn watch(connection: &Connection, create: WatchCreateRequest) -> Result<Streaming<WatchResponse>, Status> {
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = stream::iter([request]).chain(stream::pending());
    Ok(connection.watch.clone().watch(requests).await?.into_inner())
}

/// Opens `count` watches, spread over the endpoints. `create` receives the number of each watch. Watches that fail are
/// left out.
pub async fn open(
    endpoints: &[Endpoint],
    count: u64,
    create: impl Fn(u64) -> WatchCreateRequest,
) -> Result<Vec<Streaming<WatchResponse>>, Failure> {
    let connections = connect(endpoints, (count / WATCHES_PER_CONNECTION).max(endpoints.len() as u64)).await?;
    let mut streams = Vec::new();
    for first in (0..count).step_by(WATCHES_PER_CONNECTION as usize) {
        let numbers = first..count.min(first + WATCHES_PER_CONNECTION);
        let watch = |number| watch(&connections[number as usize % connections.len()], create(number));
        streams.extend(join_all(numbers.map(watch)).await.into_iter().flatten());
    }
    Ok(streams)
}

/// Returns whether the first response of a watch says that the watch was created. `created` alone is not enough,
/// because the server refuses a watch by setting both `created` and `canceled`.
pub fn is_created(first: &WatchResponse) -> bool {
    first.created && !first.canceled
}
