//! Imitates the calls of kube-apiserver in a cluster whose nodes are mostly idle.
//!
//! Seven of ten calls renew a node's Lease, which is a Kubernetes object stored in a key and not an etcd lease. The
//! others update the status of a pod, get a pod, or list a page of pods.
use bytes::Bytes;
use tonic::Status;

use super::{Session, get, range, scatter, txn};
use crate::client::{Connection, watches::prefix};

/// The number of pods per Kubernetes node. The total number of pods is [`Data::keys`].
const PODS_PER_NODE: u64 = 10;
/// A pod is this many times as large as a node's Lease object.
const POD_SIZE: usize = 8;
const PODS: &str = "/registry/pods/default/";
/// The page size that client-go asks for.
const PAGE_KEYS: i64 = 500;

pub async fn call(connection: &mut Connection, session: &Session, number: u64) -> Result<(), Status> {
    let data = &session.data;
    let pod = scatter(number) % data.keys;
    match kind(number) {
        Kind::List => range::read(connection, pod_key(pod), prefix(PODS).1, PAGE_KEYS).await,
        Kind::Get => {
            let size = data.value_bytes * POD_SIZE;
            get::read(connection, pod_key(pod), size, get::Consistency::Linearizable).await
        }
        Kind::Status => write_pod(connection, session, pod, number).await,
        Kind::Renewal => {
            // Each node renews its lease in turn.
            let node = number % data.keys.div_ceil(PODS_PER_NODE);
            renew(connection, session, node, number).await
        }
    }
}

/// Creates a pod, and its node's Lease if it is the node's first pod. All pods must exist before the first [`call`].
pub async fn create(connection: &mut Connection, session: &Session, pod: u64) -> Result<(), Status> {
    if pod.is_multiple_of(PODS_PER_NODE) {
        renew(connection, session, pod / PODS_PER_NODE, pod).await?;
    }
    write_pod(connection, session, pod, pod).await
}

/// Returns the size of the value that the workloads store under `key`. It is `value_bytes`, except that pods are
/// larger.
pub fn value_bytes_of(key: &[u8], value_bytes: usize) -> usize {
    if key.starts_with(PODS.as_bytes()) { value_bytes * POD_SIZE } else { value_bytes }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Renewal,
    Status,
    Get,
    List,
}

fn kind(number: u64) -> Kind {
    // The bits are inverted so that the kind of call is independent of the choice of pod. Otherwise some pods would
    // only ever be listed.
    match scatter(!number) % 1_000 {
        0..5 => Kind::List,
        5..80 => Kind::Get,
        80..300 => Kind::Status,
        _ => Kind::Renewal,
    }
}

async fn write_pod(connection: &mut Connection, session: &Session, pod: u64, number: u64) -> Result<(), Status> {
    let value = session.data.value(number).repeat(POD_SIZE).into();
    txn::update(connection, &session.revisions, pod_key(pod), value).await
}

async fn renew(connection: &mut Connection, session: &Session, node: u64, number: u64) -> Result<(), Status> {
    let key = format!("/registry/leases/kube-node-lease/node-{node:08}").into();
    txn::update(connection, &session.revisions, key, session.data.value(number)).await
}

fn pod_key(pod: u64) -> Bytes {
    format!("{PODS}pod-{pod:08}").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seven_of_ten_calls_renew_the_lease_of_a_node() {
        let share = |wanted| (0..100_000).filter(|number| kind(*number) == wanted).count() as f64 / 100_000.0;
        for (wanted, expected) in [(Kind::Renewal, 0.7), (Kind::Status, 0.22), (Kind::Get, 0.075), (Kind::List, 0.005)]
        {
            assert!((share(wanted) / expected - 1.0).abs() < 0.1, "{wanted:?} has {}", share(wanted));
        }
    }
}
