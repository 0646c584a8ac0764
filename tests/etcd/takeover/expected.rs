//! Checks a cluster after a takeover: it must have the same members and every acknowledged write, and its quorum must
//! be exactly a majority.
use detcd_node::proto::etcdserverpb::{Member, RangeRequest};
use detcd_tests::support::{
    Address, Addresses, Cluster,
    clients::{
        calls::runtime,
        conf_changes::{kv, list, put, until_done},
    },
    net::http::Site,
};
use serde_json::{Value, json};
use std::{
    collections::BTreeMap,
    slice,
    time::{Duration, Instant},
};
use tokio::time::timeout;
use tonic::Status;

/// A learner must have the latest writes within this time.
const CATCH_UP_BOUND: Duration = Duration::from_secs(20);
/// The time that the test waits to confirm that a minority does not answer a read. An election takes one to two
/// seconds.
const MINORITY_TIME: Duration = Duration::from_millis(2_500);

#[derive(Debug, Clone, PartialEq)]
pub struct Expected {
    /// The members, sorted by id.
    pub members: Vec<Member>,
    pub keys: BTreeMap<String, String>,
}

impl Expected {
    fn voters(&self) -> impl Iterator<Item = &str> {
        self.members.iter().filter(|member| !member.is_learner).map(|member| member.name.as_str())
    }

    pub fn addresses(&self) -> Addresses {
        let socket = |url: &str| url.strip_prefix("http://").expect("a URL without TLS").parse().expect("an address");
        let address = |member: &Member| Address {
            name: member.name.clone(),
            tls: false,
            client: socket(&member.client_ur_ls[0]),
            peer: socket(&member.peer_ur_ls[0]),
        };
        Addresses { members: self.members.iter().map(address).collect() }
    }

    /// Starts all members and checks what each of them serves.
    pub fn check_all(&self, cluster: &mut Cluster) {
        cluster.members.iter_mut().for_each(|member| member.launch());
        for name in self.voters() {
            cluster.named(name).wait_ready();
        }
        runtime().block_on(async {
            for member in &self.members {
                let site = cluster.named(&member.name).site();
                if member.is_learner {
                    self.check_learner(&site).await;
                } else {
                    self.check_voter(&site).await;
                }
            }
        });
    }

    async fn check_voter(&self, site: &Site) {
        let read = until_done(slice::from_ref(site), async |site| keys(site, false).await).await;
        self.check_keys(site, &read.expect("a voter answers linearizable reads"));
        let mut members = until_done(slice::from_ref(site), list).await.expect("a list of members");
        members.sort_by_key(|member| member.id);
        assert_eq!(members, self.members, "the members as {} lists them", site.address);
    }

    async fn check_learner(&self, site: &Site) {
        let begun = Instant::now();
        loop {
            let read = until_done(slice::from_ref(site), async |site| keys(site, true).await).await;
            let read = read.expect("a learner answers serializable reads");
            if read == self.keys {
                return;
            }
            if begun.elapsed() > CATCH_UP_BOUND {
                self.check_keys(site, &read);
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    fn check_keys(&self, site: &Site, read: &BTreeMap<String, String>) {
        let differs = |(key, value): &(&String, &String)| read.get(*key) != Some(*value);
        let lost: Vec<_> = self.keys.iter().filter(differs).collect();
        assert!(lost.is_empty(), "{} has lost acknowledged writes: {lost:?}; it has {read:?}", site.address);
        assert_eq!(read.len(), self.keys.len(), "{} has keys that no client wrote: {read:?}", site.address);
    }

    /// Checks that the cluster accepts writes while any single voter is down, provided that it has at least three
    /// voters. Also checks that a minority of the voters cannot answer a linearizable read.
    pub fn check_quorum(&mut self, cluster: &mut Cluster) {
        let voters: Vec<_> = self.voters().map(str::to_owned).collect();
        if voters.len() > 2 {
            for stopped in &voters {
                cluster.named(stopped).kill9();
                let others: Vec<_> =
                    voters.iter().filter(|name| *name != stopped).map(|name| cluster.named(name).site()).collect();
                self.put(&others);
                cluster.named(stopped).restart();
            }
        }
        let majority = voters.len() / 2 + 1;
        let (stopped, minority) = voters.split_at(voters.len() - (majority - 1));
        stopped.iter().for_each(|name| cluster.named(name).kill9());
        for name in minority {
            let site = cluster.named(name).site();
            let read =
                async { timeout(MINORITY_TIME, until_done(&[site], async |site| keys(site, false).await)).await };
            let read = runtime().block_on(read);
            assert!(read.is_err(), "{name} answers a linearizable read without a majority of {voters:?}: {read:?}");
        }
        stopped.iter().for_each(|name| cluster.named(name).launch());
        stopped.iter().for_each(|name| cluster.named(name).wait_ready());
    }

    /// Writes a key that has not been written before.
    pub fn put(&mut self, sites: &[Site]) {
        let number = self.keys.len();
        let (key, value) = (format!("k{number:03}"), format!("value {number}"));
        let done = runtime().block_on(until_done(sites, async |site| put(site, &key, value.clone().into()).await));
        done.unwrap_or_else(|status| panic!("{key} cannot be written: {status}"));
        self.keys.insert(key, value);
    }

    pub fn to_json(&self) -> Value {
        let member = |member: &Member| {
            json!({
                "id": format!("{:x}", member.id),
                "name": member.name,
                "peerURLs": member.peer_ur_ls,
                "clientURLs": member.client_ur_ls,
                "isLearner": member.is_learner,
            })
        };
        json!({ "members": self.members.iter().map(member).collect::<Vec<_>>(), "keys": self.keys })
    }

    pub fn from_json(value: &Value) -> Expected {
        let text = |value: &Value| value.as_str().expect("a text").to_owned();
        let texts = |value: &Value| value.as_array().expect("a list").iter().map(text).collect();
        let member = |value: &Value| Member {
            id: u64::from_str_radix(&text(&value["id"]), 16).expect("an id"),
            name: text(&value["name"]),
            peer_ur_ls: texts(&value["peerURLs"]),
            client_ur_ls: texts(&value["clientURLs"]),
            is_learner: value["isLearner"].as_bool().expect("a flag"),
        };
        let keys = value["keys"].as_object().expect("keys").iter().map(|(key, value)| (key.clone(), text(value)));
        Expected {
            members: value["members"].as_array().expect("members").iter().map(member).collect(),
            keys: keys.collect(),
        }
    }
}

/// Returns all keys that begin with `k`.
pub async fn keys(site: &Site, serializable: bool) -> Result<BTreeMap<String, String>, Status> {
    let request = RangeRequest { key: "k".into(), range_end: "l".into(), serializable, ..Default::default() };
    let response = kv(site).await?.range(request).await?.into_inner();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Ok(response.kvs.iter().map(|kv| (text(&kv.key), text(&kv.value))).collect())
}
