//! Each call puts a key under a prefix that all clients watch, and waits until every client has received the event.
use detcd_node::proto::etcdserverpb::PutRequest;
use tonic::Status;

use super::Session;
use crate::client::Connection;

/// The prefix that the clients watch.
pub const WATCHED: &str = "watched/";
/// The number of different keys that are written.
const KEYS: u64 = 100;

pub async fn call(connection: &mut Connection, session: &Session, number: u64) -> Result<(), Status> {
    let key = format!("{WATCHED}{:08}", number % KEYS).into();
    let put = PutRequest { key, value: session.data.value(number), ..Default::default() };
    let fan_out = session.fan_out.as_ref().expect("it was opened with the session");
    fan_out.put(connection, put).await
}
