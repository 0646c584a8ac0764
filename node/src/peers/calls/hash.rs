//! The hash of another member's history: `GET /members/hashkv`, as in etcd's `server/etcdserver/corrupt.go`.
use std::time::Duration;

use bytes::Bytes;
use detcd_core::{
    mvcc::HistoryHash,
    types::{ClusterId, Revision},
};
use http::{Request, StatusCode};
use http_body::Body;
use http_body_util::{BodyExt, Full, Limited};
use serde::{Deserialize, Serialize};

use crate::{
    config::parse_url,
    peers::{Context, RUN_HEADER, client, hex},
    runtime::host::Host,
    shared::inbox::Handle,
};

pub const PATH: &str = "/members/hashkv";
/// The largest request, in bytes.
const QUESTION_BYTES_MAX: usize = 4 << 10;
/// When a peer asks for the hash at a revision that this member has not reached, the member waits up to this long for
/// that revision. Without the wait, a follower's data could rarely be compared while clients are writing.
const LAG_MAX: Duration = Duration::from_millis(500);
const LAG_CHECK: Duration = Duration::from_millis(10);

/// The body of a request. etcd leaves out fields that are 0.
#[derive(Serialize, Deserialize, Default)]
#[serde(default)]
struct Question {
    revision: i64,
    /// Whether some member has already applied this revision. etcd does not know this field.
    is_committed: bool,
}

#[derive(Serialize, Deserialize, Default)]
#[serde(default)]
struct Answer {
    header: Header,
    hash: u32,
    compact_revision: i64,
    hash_revision: i64,
    /// Whether the answering member's data is confirmed, which means that a comparison has found the same data on all
    /// members. etcd does not know this field.
    is_confirmed: bool,
}

#[derive(Serialize, Deserialize, Default)]
#[serde(default)]
struct Header {
    revision: i64,
}

/// Another member's answer to a request for the hash of its history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeerHash {
    pub hash: HistoryHash,
    /// The current revision of that member's store.
    pub present: Revision,
    /// An id of the answering member's process, which changes at each start. `None` for an etcd member.
    pub run: Option<u64>,
    /// See [`DirectoryId::is_confirmed`](crate::storage::directory_id::DirectoryId::is_confirmed). It is never true for
    /// an etcd member.
    pub is_confirmed: bool,
}

/// Answers a peer's request for a hash. An error holds the HTTP status and text that etcd would send.
pub async fn answer<B>(context: &Context, body: B) -> Result<String, (StatusCode, String)>
where
    B: Body<Data = Bytes, Error: Into<Box<dyn std::error::Error + Send + Sync>>>,
{
    let Context { host, handle, directory, .. } = context;
    let rejected = |reason: String| (StatusCode::BAD_REQUEST, reason + "\n");
    let body = Limited::new(body, QUESTION_BYTES_MAX).collect().await;
    let body = body.map_err(|_| rejected("error reading body".into()))?.to_bytes();
    let Question { revision, is_committed } =
        serde_json::from_slice(&body).map_err(|_| rejected("error unmarshalling request".into()))?;
    let is_missing = is_committed && lacks_for_good(host, handle, Revision(revision)).await;
    // If this member permanently lacks the revision, hash up to its current revision instead. That shows the asking
    // member that the data differs.
    let hash = handle.hash(&*host.threads, Revision(if is_missing { 0 } else { revision })).await;
    let HistoryHash { hash, compacted, revision, .. } = hash.map_err(|error| rejected(error.to_string()))?;
    let answer = Answer {
        header: Header { revision: handle.status().revision.0 },
        hash,
        compact_revision: compacted.0,
        hash_revision: revision.0,
        // Read this flag after computing the hash, because a snapshot that arrives in the meantime clears it.
        is_confirmed: directory.is_confirmed(),
    };
    Ok(serde_json::to_string(&answer).expect("plain data"))
}

/// Waits briefly for this member to reach a revision that is known to be committed. Returns true if the revision is
/// still missing after a linearizable read, when the entry that should have created it must have been applied.
async fn lacks_for_good(host: &Host, handle: &Handle, revision: Revision) -> bool {
    let end = host.clock.now() + LAG_MAX;
    while handle.status().revision < revision {
        if host.clock.now() >= end {
            let reading = async { Ok(handle.read().await) };
            let read = client::in_time(host, LAG_MAX, reading).await;
            return matches!(read, Ok(Ok(view)) if view.store.revision() < revision);
        }
        host.clock.sleep(LAG_CHECK).await;
    }
    false
}

/// Asks the member at `url` for the hash of its history. An error says why no hash was obtained.
pub async fn ask(
    host: &Host,
    cluster: ClusterId,
    url: &str,
    revision: Revision,
    within: Duration,
) -> Result<PeerHash, String> {
    let (address, _) = parse_url(url).ok_or("its URL is not valid")?;
    let question = serde_json::to_string(&Question { revision: revision.0, is_committed: true }).expect("plain data");
    let request = Request::get(PATH).header("Host", address).header("X-Etcd-Cluster-ID", cluster.to_string());
    let request = request.header("Content-Type", "application/json").body(Full::new(Bytes::from(question)));
    let request = request.map_err(|error| error.to_string())?;
    let answer = client::ask(host, url, request, within).await.map_err(|error| error.to_string())?;
    if answer.status() != StatusCode::OK {
        return Err(String::from_utf8_lossy(answer.body()).trim().to_owned());
    }
    let run = hex(answer.headers(), RUN_HEADER);
    let answer: Answer =
        serde_json::from_slice(answer.body()).map_err(|error| format!("its answer cannot be read: {error}"))?;
    let (compacted, revision) = (Revision(answer.compact_revision), Revision(answer.hash_revision));
    Ok(PeerHash {
        hash: HistoryHash { hash: answer.hash, alternative: None, compacted, revision },
        present: Revision(answer.header.revision),
        run,
        is_confirmed: answer.is_confirmed,
    })
}
