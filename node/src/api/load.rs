//! Counts requests by client, method and prefix, while an operator measures the load.
use std::{cmp::Reverse, collections::BTreeMap, net::IpAddr, sync::Arc, time::Duration};

use arc_swap::ArcSwapOption;
use detcd_core::{
    mvcc::prefixes::{GROUPS_MAX, Grouping},
    proto::detcdpb::RequestLoad,
};
use parking_lot::Mutex;

use crate::runtime::host::Clock;

/// One request that has ended.
pub struct Load<'a> {
    pub address: Option<IpAddr>,
    /// The common name in the client's certificate.
    pub name: Option<&'a Arc<str>>,
    /// The path of the gRPC method.
    pub method: &'static str,
    pub key: &'a [u8],
    pub request_bytes: usize,
    pub response_bytes: usize,
}

#[derive(Default)]
pub struct LoadMeter {
    /// The measurement in progress, if there is one.
    sample: ArcSwapOption<Sample>,
}

struct Sample {
    grouping: Grouping,
    kinds: Mutex<BTreeMap<Kind, RequestLoad>>,
}

/// The requests that are added up together.
#[derive(Default, PartialEq, Eq, PartialOrd, Ord)]
struct Kind {
    address: Option<IpAddr>,
    name: Option<Arc<str>>,
    method: &'static str,
    prefix: Vec<u8>,
}

/// Ends the measurement when it is dropped, so also if the operator stops waiting.
struct Measuring<'a>(&'a LoadMeter);

impl Drop for Measuring<'_> {
    fn drop(&mut self) {
        self.0.sample.store(None);
    }
}

impl LoadMeter {
    /// Counts the requests that end within `time`. Returns `None` if another measurement is in progress.
    pub async fn measure(&self, grouping: Grouping, clock: &dyn Clock, time: Duration) -> Option<Vec<RequestLoad>> {
        let sample = Arc::new(Sample { grouping, kinds: Mutex::default() });
        if self.sample.compare_and_swap(&None::<Arc<Sample>>, Some(sample.clone())).is_some() {
            return None;
        }
        let measuring = Measuring(self);
        clock.sleep(time).await;
        drop(measuring);
        let mut loads = Vec::from_iter(std::mem::take(&mut *sample.kinds.lock()).into_iter().map(described));
        loads.sort_by_key(|load| Reverse((load.request_bytes + load.response_bytes, load.requests)));
        Some(loads)
    }

    pub fn count<'a>(&self, load: impl FnOnce() -> Load<'a>) {
        let Some(sample) = &*self.sample.load() else { return };
        let Load { address, name, method, key, request_bytes, response_bytes } = load();
        let mut kind = Kind { address, name: name.cloned(), method, prefix: sample.grouping.prefix(key).to_vec() };
        let mut kinds = sample.kinds.lock();
        if kinds.len() >= GROUPS_MAX && !kinds.contains_key(&kind) {
            kind = Kind { method, ..Kind::default() };
        }
        let sum = kinds.entry(kind).or_default();
        sum.requests += 1;
        sum.request_bytes += request_bytes as u64;
        sum.response_bytes += response_bytes as u64;
    }
}

fn described((Kind { address, name, method, prefix }, sum): (Kind, RequestLoad)) -> RequestLoad {
    let parts = address.map(|address| address.to_string()).into_iter().chain(name.map(|name| name.to_string()));
    let method = method.rsplit('/').next().unwrap_or_default().to_owned();
    RequestLoad { client: Vec::from_iter(parts).join(" "), method, prefix: prefix.into(), ..sum }
}
