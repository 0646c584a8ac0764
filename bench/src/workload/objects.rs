//! The objects of a large Kubernetes cluster, and the settings that kubeadm gives to the members that hold them.
use std::ops::Range;

use detcd_node::proto::etcdserverpb::{CompactionRequest, PutRequest, StatusRequest};

use super::{Data, KeyOrder};
use crate::{
    Failure,
    client::{Connection, Endpoint, fill, make_calls},
};

/// One `(resource, bytes)` for each of ten objects.
const MIXTURE: [(&str, usize); 10] = [
    ("pods", 10_000),
    ("events", 700),
    ("pods", 10_000),
    ("leases", 450),
    ("secrets", 7_000),
    ("events", 700),
    ("pods", 10_000),
    ("leases", 450),
    ("pods", 10_000),
    ("events", 700),
];
/// The number of objects that are written between two compactions.
const PUTS_PER_COMPACTION: u64 = 50_000;

/// Returns the settings of kubeadm that affect the store, and a quota that is large enough.
pub fn kubeadm_environment() -> Vec<(&'static str, String)> {
    let settings = [
        ("ETCD_SNAPSHOT_COUNT", "10000"),
        ("ETCD_FEATURE_GATES", "InitialCorruptCheck=true"),
        ("ETCD_WATCH_PROGRESS_NOTIFY_INTERVAL", "5s"),
        ("ETCD_QUOTA_BACKEND_BYTES", "68719476736"),
    ];
    settings.map(|(name, value)| (name, value.to_owned())).to_vec()
}

pub struct Objects {
    pub count: u64,
    /// The source of values for each entry of [`MIXTURE`].
    values: [Data; MIXTURE.len()],
}

impl Objects {
    /// Returns objects whose values add up to this size.
    pub fn new(megabytes: u64) -> Objects {
        let bytes_of_ten = MIXTURE.iter().map(|(_, bytes)| *bytes as u64).sum::<u64>();
        let count = megabytes * 1_000_000 / bytes_of_ten * MIXTURE.len() as u64;
        Objects { count, values: MIXTURE.map(|(_, bytes)| Data::new(1, KeyOrder::Sequential, bytes)) }
    }

    pub fn describe(&self) -> String {
        format!(
            "{} objects: 40 % pods of 10 kB, 10 % secrets of 7 kB, 30 % events of 700 B, 20 % leases of 450 B",
            self.count
        )
    }

    fn put(&self, number: u64) -> PutRequest {
        let kind = number as usize % MIXTURE.len();
        let key = format!("/registry/{}/namespace-{:04}/object-{number:020}", MIXTURE[kind].0, number % 1_009);
        PutRequest { key: key.into(), value: self.values[kind].value(number), ..Default::default() }
    }

    /// Writes all objects as fast as the member takes them, in transactions.
    pub async fn fill(&self, endpoints: &[Endpoint]) -> Result<(), Failure> {
        fill::write(endpoints, 0..self.count, |number| self.put(number)).await
    }

    /// Writes these objects again, one in each request as Kubernetes does, and compacts their old versions.
    pub async fn rewrite(&self, endpoints: &[Endpoint], numbers: Range<u64>) -> Result<(), Failure> {
        for first in numbers.clone().step_by(PUTS_PER_COMPACTION as usize) {
            let put = async |connection: &mut Connection, at| connection.kv.put(self.put(first + at)).await.map(drop);
            make_calls(endpoints, PUTS_PER_COMPACTION.min(numbers.end - first), put).await?;
            compact(&endpoints[0]).await?;
        }
        Ok(())
    }
}

/// Compacts all old versions, and waits until they are removed.
pub async fn compact(endpoint: &Endpoint) -> Result<(), Failure> {
    let failed = |status: tonic::Status| Failure::Run(format!("cannot compact: {}", status.message()));
    let request = CompactionRequest { revision: revision(endpoint).await?, physical: true };
    Connection::open(endpoint).await?.kv.compact(request).await.map(drop).map_err(failed)
}

/// Returns the current revision of the store.
pub async fn revision(endpoint: &Endpoint) -> Result<i64, Failure> {
    let failed = |status: tonic::Status| Failure::Run(format!("cannot read the status: {}", status.message()));
    let status = Connection::open(endpoint).await?.maintenance.status(StatusRequest {}).await.map_err(failed)?;
    Ok(status.into_inner().header.unwrap_or_default().revision)
}
