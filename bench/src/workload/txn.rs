//! Updates one key as kube-apiserver does: the transaction writes only if the key has not changed since the client read
//! it. Otherwise it returns the key, and the client tries again.
use std::{collections::HashMap, sync::Mutex};

use bytes::Bytes;
use detcd_node::proto::etcdserverpb::{
    Compare, PutRequest, RangeRequest, RequestOp, TxnRequest, TxnResponse,
    compare::{CompareResult, CompareTarget, TargetUnion},
    request_op::Request,
    response_op::Response,
};
use tonic::Status;

use super::Session;
use crate::client::Connection;

/// The latest revision of each key that the clients of a run have seen. The clients assume that a key does not exist if
/// it has no entry here.
#[derive(Debug, Default)]
pub struct Revisions(Mutex<HashMap<Bytes, i64>>);

impl Revisions {
    fn of(&self, key: &Bytes) -> i64 {
        self.0.lock().expect("no panic happens while the lock is held").get(key).copied().unwrap_or(0)
    }

    fn learn(&self, key: Bytes, revision: i64) {
        self.0.lock().expect("no panic happens while the lock is held").insert(key, revision);
    }
}

pub async fn call(connection: &mut Connection, session: &Session, number: u64) -> Result<(), Status> {
    update(connection, &session.revisions, session.data.key(number), session.data.value(number)).await
}

pub async fn update(
    connection: &mut Connection,
    revisions: &Revisions,
    key: Bytes,
    value: Bytes,
) -> Result<(), Status> {
    loop {
        let request = request(key.clone(), value.clone(), revisions.of(&key));
        let response = connection.kv.txn(request).await?.into_inner();
        revisions.learn(key.clone(), seen(&response)?);
        if response.succeeded {
            return Ok(());
        }
    }
}

fn request(key: Bytes, value: Bytes, mod_revision: i64) -> TxnRequest {
    let is_unchanged = Compare {
        result: CompareResult::Equal as i32,
        target: CompareTarget::Mod as i32,
        key: key.clone(),
        target_union: Some(TargetUnion::ModRevision(mod_revision)),
        ..Default::default()
    };
    let op = |request| vec![RequestOp { request: Some(request) }];
    let range = RangeRequest { key: key.clone(), ..Default::default() };
    let put = PutRequest { key, value, ..Default::default() };
    let (success, failure) = (op(Request::RequestPut(put)), op(Request::RequestRange(range)));
    TxnRequest { compare: vec![is_unchanged], success, failure }
}

/// Returns the revision at which the key was last modified, according to the response.
fn seen(response: &TxnResponse) -> Result<i64, Status> {
    let answer = response.responses.first().and_then(|answer| answer.response.as_ref());
    match (answer, &response.header) {
        (Some(Response::ResponsePut(_)), Some(header)) => Ok(header.revision),
        (Some(Response::ResponseRange(range)), _) => Ok(range.kvs.first().map_or(0, |kv| kv.mod_revision)),
        _ => Err(Status::data_loss("a transaction returned neither a put nor a range")),
    }
}
