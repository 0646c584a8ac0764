//! etcd's v3 discovery: the members of a new cluster register themselves in another, existing cluster (the registry),
//! and wait until all of them have registered. etcd implements this in
//! `server/etcdserver/api/v3discovery/discovery.go`.
//!
//! | key below `/_etcd/registry/TOKEN/` | value |
//! |---|---|
//! | `_config/size` | the number of members |
//! | `members/ID` | `name=url,name=url` |
use std::{ffi::OsString, time::Duration};

use detcd_core::types::MemberId;
use detcd_node::proto::etcdserverpb::{PutRequest, RangeRequest};
use tokio::time::sleep;

use super::{ETCDCTL, client::Client, options::Options};
use crate::{
    command::Args,
    error::{Error, Result},
};

/// The pause between two reads of the registry.
const PAUSE: Duration = Duration::from_millis(500);
const PAUSE_AFTER_ERROR: Duration = Duration::from_secs(2);

pub struct Registry {
    options: Options,
    prefix: String,
}

enum Look {
    /// All members have registered. The text has the form of `--initial-cluster`.
    Complete(String),
    /// Registration is not complete yet, so the registry must be read again. The text gives the reason, for the log.
    Waiting(String),
    /// The registry has not answered.
    Failed(String),
    Refused(String),
}

impl Registry {
    /// Creates a client of the registry. `flags` are the flags with which `etcdctl` would reach its cluster.
    pub fn new(flags: &[OsString], token: &str) -> std::result::Result<Registry, String> {
        let options = Args::parse(&ETCDCTL, "detcd", flags).and_then(|args| Options::new(&args)).map_err(describe)?;
        Ok(Registry { options, prefix: format!("/_etcd/registry/{}", token.trim_matches('/')) })
    }

    /// Registers this member, and waits until all members have registered. As in etcd, there is no timeout. `own` and
    /// the returned member list have the syntax of `--initial-cluster`.
    pub async fn join(&self, id: MemberId, own: &str) -> std::result::Result<String, String> {
        let mut logged = String::new();
        loop {
            match self.look(id, own).await.unwrap_or_else(failed) {
                Look::Complete(members) => return Ok(members),
                Look::Refused(why) => return Err(why),
                Look::Waiting(reason) if reason != logged => {
                    tracing::info!(reason, "waiting for peers from discovery service");
                    logged = reason;
                }
                Look::Waiting(_) => {}
                Look::Failed(error) => {
                    tracing::warn!(error, "failed to reach discovery service; check --discovery-endpoints");
                    sleep(PAUSE_AFTER_ERROR).await;
                }
            }
            sleep(PAUSE).await;
        }
    }

    async fn look(&self, id: MemberId, own: &str) -> Result<Look> {
        let client = Client::new(self.options.clone()).await?;
        let size_key = format!("{}/_config/size", self.prefix);
        let sizes = client.call(&RangeRequest { key: size_key.clone().into(), ..RangeRequest::default() }).await?.kvs;
        let size = sizes.first().map(|size| String::from_utf8_lossy(&size.value).parse().ok().filter(|size| *size > 0));
        let Some(Some(size)) = size else {
            let wrong = if size.is_none() { "size key not found" } else { "size key is bad" };
            return Ok(Look::Refused(format!("discovery: {wrong}; put the number of members at the key {size_key}")));
        };
        let [key, range_end] = ["members/", "members0"].map(|end| format!("{}/{end}", self.prefix).into());
        let mut members = client.call(&RangeRequest { key, range_end, ..RangeRequest::default() }).await?.kvs;
        members.retain(|member| member.value.contains(&b'='));
        members.sort_by_key(|member| member.create_revision);
        members.truncate(size);
        let key = format!("{}/members/{id}", self.prefix);
        let entry = members.iter().find(|member| member.key == key);
        if entry.is_none() && members.len() == size {
            let advice = "add this member with etcdctl member add, or take a new --discovery-token for a new cluster";
            return Ok(Look::Refused(format!("discovery: cluster is full; {advice}")));
        }
        if entry.is_none_or(|entry| entry.value != own) {
            client.call(&PutRequest { key: key.into(), value: own.to_owned().into(), ..PutRequest::default() }).await?;
            return Ok(Look::Waiting("this member has entered itself".into()));
        }
        if members.len() < size {
            return Ok(Look::Waiting(format!("{} of {size} members are there", members.len())));
        }
        let values = members.iter().map(|member| String::from_utf8_lossy(&member.value));
        Ok(Look::Complete(values.collect::<Vec<_>>().join(",")))
    }
}

/// Classifies an error from the registry. A failed authentication is final. Any other error is retried, because the
/// registry's cluster may still be starting.
fn failed(error: Error) -> Look {
    if error.text.contains("authentication failed") {
        return Look::Refused(format!("discovery: {}; check --discovery-user and --discovery-password", error.text));
    }
    Look::Failed(describe(error))
}

fn describe(error: Error) -> String {
    [error.text].into_iter().chain(error.advice).collect::<Vec<_>>().join("; ")
}
