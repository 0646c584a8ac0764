//! Asks other members which versions and features they support: `GET /version` and `GET /downgrade/enabled`, as in etcd
//! (`getVersion` and `getDowngradeEnabled` in `server/etcdserver/cluster_util.go`).
use std::time::Duration;

use bytes::Bytes;
use detcd_core::{state_machine::version::MinorVersion, types::MemberId};
use futures::{FutureExt, future::join_all};
use http::{Request, StatusCode};
use http_body_util::Empty;
use serde::Deserialize;

use crate::{
    config::{ETCD_VERSION, parse_url},
    peers::{RUN_HEADER, client, client::AskError},
    runtime::host::Host,
    shared::{inbox::Handle, status::Overview},
};

pub const VERSION_PATH: &str = "/version";
/// This path answers "true" or "false". Members of earlier detcd releases do not serve it, and cannot apply log entries
/// about downgrades.
pub const DOWNGRADE_PATH: &str = "/downgrade/enabled";
/// The path by which a member shows that it supports users and roles. The answer is empty. Members of earlier detcd
/// releases do not serve it, and cannot apply log entries about users and roles. etcd can apply them, but does not
/// serve the path.
pub const USERS_PATH: &str = "/detcd/users";
const USERS_WAIT: Duration = Duration::from_millis(500);

#[derive(Deserialize)]
struct Version {
    etcdserver: String,
    #[serde(default)]
    etcdcluster: String,
}

/// The server version and the cluster version that a peer reports.
pub struct PeerVersions {
    pub server: String,
    pub cluster: String,
    pub is_detcd: bool,
}

/// Asks the member at these peer URLs for its versions. The error says why there is no answer.
pub async fn ask_versions(host: &Host, urls: &[String], within: Duration) -> Result<PeerVersions, String> {
    let asked = async {
        let (url, _) = client::in_time(host, within, async { Ok(client::dial(host, urls).await?) }).await?;
        let (address, _) = parse_url(url).unwrap_or_default();
        let request = Request::get(VERSION_PATH).header("Host", address).body(Empty::<Bytes>::new());
        client::ask(host, url, request.map_err(|error| AskError::Answer(error.to_string()))?, within).await
    };
    let answer = asked.await.map_err(|error| error.to_string())?;
    let version = serde_json::from_slice(answer.body());
    let Version { etcdserver, etcdcluster } =
        version.map_err(|_| AskError::rejected(answer.status(), answer.body()).to_string())?;
    Ok(PeerVersions { server: etcdserver, cluster: etcdcluster, is_detcd: answer.headers().contains_key(RUN_HEADER) })
}

/// Parses an answer to [`VERSION_PATH`] into the version of etcd that the member can behave as.
pub fn parse(answer: &Bytes) -> Option<MinorVersion> {
    serde_json::from_slice::<Version>(answer).ok()?.etcdserver.parse().ok()
}

/// Requests `path` from every other member, and returns the response bodies. Returns `None` if any request fails.
pub async fn ask_others(host: &Host, overview: &Overview, path: &str) -> Option<Vec<Bytes>> {
    let within = Duration::from_millis(overview.limits.request_timeout_ms);
    answers(host, overview, path, within).await.into_iter().map(|(_, answer)| answer.ok()).collect()
}

/// Finds a member whose release does not support users and roles. A member that does not answer quickly is assumed to
/// support them, so that no change has to wait for it.
pub async fn member_without_users(host: &Host, overview: &Overview) -> Option<MemberId> {
    let answers = answers(host, overview, USERS_PATH, USERS_WAIT).await;
    answers.into_iter().find(|(_, answer)| *answer == Err(Some(StatusCode::NOT_FOUND))).map(|(member, _)| member)
}

/// A member's answer. The error holds the HTTP status, if a detcd member sent one.
type Answer = Result<Bytes, Option<StatusCode>>;

async fn answers(host: &Host, overview: &Overview, path: &str, within: Duration) -> Vec<(MemberId, Answer)> {
    let membership = overview.membership();
    let others = membership.members().filter(|member| member.id != overview.member);
    join_all(others.map(|other| ask(host, &other.peer_urls, path, within).map(|answer| (other.id, answer)))).await
}

async fn ask(host: &Host, urls: &[String], path: &str, within: Duration) -> Answer {
    let mut status = None;
    for url in urls {
        let (address, _) = parse_url(url).ok_or(None)?;
        let request = Request::get(path).header("Host", address).body(Empty::<Bytes>::new()).map_err(|_| None)?;
        match client::ask(host, url, request, within).await {
            Ok(answer) if answer.status() == StatusCode::OK => return Ok(answer.into_body()),
            Ok(answer) => {
                status = Some(answer.status()).filter(|_| answer.headers().contains_key(RUN_HEADER));
                tracing::debug!(target: "peers", url, path, status = %answer.status(), "a member has no answer")
            }
            Err(error) => tracing::debug!(target: "peers", url, path, %error, "cannot ask a member"),
        }
    }
    Err(status)
}

pub fn version_json(handle: &Handle) -> String {
    let cluster = handle.cluster_version();
    let cluster = cluster.as_deref().unwrap_or("not_decided");
    // Keep etcd's order of fields, because scripts extract the version by its position.
    let cluster = serde_json::Value::from(cluster);
    format!(r#"{{"etcdserver":"{ETCD_VERSION}","etcdcluster":{cluster},"storage":{cluster}}}"#)
}
