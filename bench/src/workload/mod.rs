//! The calls that clients repeat, one file for each workload.
//!
//! A new workload needs an enum variant, a file, and match arms below. A call may depend only on its number and on
//! revisions that the servers have returned, so that all competitors get the same calls in nearly the same order.
//!
//! This module may use `client`.
mod get;
mod keep_alive;
mod kubernetes;
mod lease_grant;
mod mixed;
pub mod objects;
mod put;
mod range;
mod txn;
mod watch_fan_out;

use std::sync::Arc;

use bytes::Bytes;
use tonic::Status;

pub use self::kubernetes::value_bytes_of;
use crate::{
    Failure,
    client::{Connection, Endpoint, fan_out::FanOut},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Workload {
    /// Overwrites one key.
    Put,
    /// Reads one key, linearizably.
    Get,
    /// Reads one key from the local data of the member that is called.
    SerializableGet,
    /// Reads a page of 100 keys, linearizably.
    Range,
    /// Writes one key in a transaction, if the key has not changed since the client read it.
    Txn,
    /// Half of the calls are puts, and half are linearizable gets.
    Mixed,
    /// Grants a lease that lives for an hour.
    LeaseGrant,
    /// Renews a lease on a stream that stays open.
    KeepAlive,
    /// Mostly renews node leases in transactions, with some pod updates, gets, and lists in pages of 500.
    Kubernetes,
    /// Creates the objects of [`Workload::Kubernetes`].
    #[value(skip)]
    KubernetesObjects,
    /// All clients watch one prefix. Ten others put keys there, and wait until each watcher has the event.
    WatchFanOut,
}

/// The number of writers in the fan-out workload. There are several, because a server cannot batch the writes of a
/// single client.
const FAN_OUT_WRITERS: u32 = 10;

impl Workload {
    pub fn name(self) -> &'static str {
        match self {
            Workload::Put => "put",
            Workload::Get => "get",
            Workload::SerializableGet => "serializable-get",
            Workload::Range => "range",
            Workload::Txn => "txn",
            Workload::Mixed => "mixed",
            Workload::LeaseGrant => "lease-grant",
            Workload::KeepAlive => "keep-alive",
            Workload::Kubernetes => "kubernetes",
            Workload::KubernetesObjects => "kubernetes-objects",
            Workload::WatchFanOut => "watch-fan-out",
        }
    }

    /// Returns the workload that writes this workload's initial data, if it needs any. The caller must run the returned
    /// workload first, for [`Data::keys`] calls.
    pub fn preparation(self) -> Option<Workload> {
        match self {
            Workload::Get | Workload::SerializableGet | Workload::Range | Workload::Mixed => Some(Workload::Put),
            // Write the keys with transactions, so that the clients also learn each key's revision.
            Workload::Txn => Some(Workload::Txn),
            Workload::Kubernetes => Some(Workload::KubernetesObjects),
            Workload::Put | Workload::LeaseGrant | Workload::KeepAlive => None,
            Workload::KubernetesObjects | Workload::WatchFanOut => None,
        }
    }

    /// Returns the number of clients that make calls.
    pub fn callers(self, clients: u32) -> u32 {
        if self == Workload::WatchFanOut { FAN_OUT_WRITERS } else { clients }
    }

    /// Makes one call of this workload. `number` is the call's sequence number in the run.
    pub async fn call(self, connection: &mut Connection, session: &Session, number: u64) -> Result<(), Status> {
        let data = &session.data;
        match self {
            Workload::Put => put::call(connection, data, number).await,
            Workload::Get => get::call(connection, data, number, get::Consistency::Linearizable).await,
            Workload::SerializableGet => get::call(connection, data, number, get::Consistency::Serializable).await,
            Workload::Range => range::call(connection, data, number).await,
            Workload::Txn => txn::call(connection, session, number).await,
            Workload::Mixed => mixed::call(connection, data, number).await,
            Workload::LeaseGrant => lease_grant::call(connection).await,
            Workload::KeepAlive => keep_alive::call(connection, &session.streams).await,
            Workload::Kubernetes => kubernetes::call(connection, session, number).await,
            Workload::KubernetesObjects => kubernetes::create(connection, session, number).await,
            Workload::WatchFanOut => watch_fan_out::call(connection, session, number).await,
        }
    }
}

/// The state that the clients of a run share. Clones of a session share it too.
#[derive(Clone)]
pub struct Session {
    pub data: Data,
    revisions: Arc<txn::Revisions>,
    streams: Arc<keep_alive::Streams>,
    /// The watchers, which only [`Workload::WatchFanOut`] has.
    fan_out: Option<Arc<FanOut>>,
}

impl Session {
    pub fn new(data: Data) -> Session {
        Session { data, revisions: Arc::default(), streams: Arc::default(), fan_out: None }
    }

    /// Returns a copy of this session whose calls use all keys in order.
    pub fn in_order(&self) -> Session {
        Session { data: Data { order: KeyOrder::Sequential, ..self.data.clone() }, ..self.clone() }
    }

    /// Opens the streams that the workload needs.
    pub async fn open(
        &mut self,
        workload: Workload,
        clients: u32,
        endpoints: &[Endpoint],
        connections: &[Connection],
    ) -> Result<(), Failure> {
        match workload {
            Workload::KeepAlive => {
                let count = connections.len().max(clients as usize);
                let streams = keep_alive::Streams::open(connections, count).await;
                let failed = |status: Status| Failure::Run(format!("cannot renew a lease: {}", status.message()));
                self.streams = Arc::new(streams.map_err(failed)?);
            }
            Workload::WatchFanOut => {
                let fan_out = FanOut::open(endpoints, clients.into(), watch_fan_out::WATCHED).await?;
                self.fan_out = Some(Arc::new(fan_out));
            }
            _ => {}
        }
        Ok(())
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyOrder {
    Sequential,
    /// Keys are used in a random order, which is the same in every run.
    Scattered,
}

/// Generates the keys and values of a run. Both are derived from a call's sequence number alone.
#[derive(Debug, Clone)]
pub struct Data {
    pub keys: u64,
    pub order: KeyOrder,
    pub value_bytes: usize,
    /// Random bytes. Every value is a slice of them, so values differ and are not copied.
    noise: Bytes,
}

/// Keys have eight digits, because etcd's published results are for keys of 8 bytes.
pub const KEYS_MAX: u64 = 100_000_000;
const VALUE_STARTS: usize = 4096;

impl Data {
    pub fn new(keys: u64, order: KeyOrder, value_bytes: usize) -> Data {
        assert!((1..=KEYS_MAX).contains(&keys));
        let words = (value_bytes + VALUE_STARTS).div_ceil(8) as u64;
        let noise = (0..words).flat_map(|word| scatter(word).to_le_bytes()).collect();
        Data { keys, order, value_bytes, noise }
    }

    pub fn key(&self, number: u64) -> Bytes {
        let key = match self.order {
            KeyOrder::Sequential => number % self.keys,
            KeyOrder::Scattered => scatter(number) % self.keys,
        };
        Data::nth_key(key)
    }

    pub fn value(&self, number: u64) -> Bytes {
        let start = scatter(number) as usize % VALUE_STARTS;
        self.noise.slice(start..start + self.value_bytes)
    }

    /// Returns the range of all keys; its end is exclusive.
    pub fn key_range(&self) -> (Bytes, Bytes) {
        // The smallest key after the last one is that key with a zero byte appended.
        let end = [&Data::nth_key(self.keys - 1)[..], &[0]].concat();
        (Data::nth_key(0), end.into())
    }

    fn nth_key(key: u64) -> Bytes {
        format!("{key:08}").into()
    }
}

/// SplitMix64's finaliser, which maps consecutive numbers to numbers far apart.
fn scatter(number: u64) -> u64 {
    let mut x = number.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn each_sequential_key_is_used_once() {
        let data = Data::new(1_000, KeyOrder::Sequential, 1);
        let keys: BTreeSet<_> = (0..1_000).map(|number| data.key(number)).collect();
        assert_eq!(keys.len(), 1_000);
        let (first, end) = data.key_range();
        assert!(keys.iter().all(|key| key.len() == 8 && *key >= first && *key < end));
    }

    #[test]
    fn scattered_keys_cover_all_keys() {
        let data = Data::new(100, KeyOrder::Scattered, 1);
        let keys: BTreeSet<_> = (0..2_000).map(|number| data.key(number)).collect();
        assert_eq!(keys.len(), 100);
    }

    #[test]
    fn values_have_the_given_size_and_differ() {
        for value_bytes in [0, 1, 256, 100_000] {
            let data = Data::new(10, KeyOrder::Scattered, value_bytes);
            assert!((0..10_000).all(|number| data.value(number).len() == value_bytes));
        }
        let data = Data::new(10, KeyOrder::Scattered, 256);
        assert_ne!(data.value(1), data.value(2));
    }
}
