//! The requests that a member without a log sends to the other members in `--initial-cluster` before it takes part in
//! raft. etcd's counterparts are `GetClusterFromRemotePeers` and `isMemberBootstrapped` in
//! `server/etcdserver/cluster_util.go`.
//!
//! - A member that joins (`--initial-cluster-state existing`) asks for the list of members until one list has its own
//!   peer URLs. A peer whose log lags behind does not list the new member yet, so one answer proves nothing. If the new
//!   member takes the place of a removed one at the same URLs, a lagging peer still lists the removed one.
//! - A member that bootstraps a cluster (`--initial-cluster-state new`) asks whether it has done so before. If its disk
//!   was lost, it has also lost its votes and the entries that it acknowledged. With its old id it could then elect a
//!   leader that lacks acknowledged writes. It also asks which cluster the others are in. If they are in an existing
//!   cluster, it would otherwise wait for ever in a cluster of its own.
use std::time::Duration;

use bytes::Bytes;
use detcd_core::{
    format::wal::Metadata,
    state_machine::membership::Member,
    types::{ClusterId, MemberId},
};
use futures::future::join_all;
use http::{Request, StatusCode};
use http_body_util::Empty;

use super::{client, cluster_id, identity};
use crate::{
    config::{Config, parse_url},
    error::Failure,
    runtime::host::Host,
    storage::directory_id::Identities,
};

/// The time between two rounds of requests.
const RETRY: Duration = Duration::from_millis(500);

/// The cluster that this member joins, as a peer has described it.
pub struct FoundCluster {
    /// This member's id and the cluster's id.
    pub metadata: Metadata,
    pub members: Vec<Member>,
    /// The identities of the members' data directories. They must be remembered before any other peer is contacted.
    /// Otherwise, if the first peer contacted had been set up anew, this member would wrongly trust it.
    pub identities: Identities,
}

/// Asks the peers until one lists this member. `id` is set if this member was started before, but stopped before it
/// heard from its cluster. Its URLs may have changed since then.
pub async fn find_cluster(config: &Config, host: &Host, id: Option<MemberId>) -> Result<FoundCluster, Failure> {
    let own = sorted(&config.advertise_peer_urls);
    let others = other_urls(config);
    let failed = |reason: String| Failure::Join { reason, urls: own.clone() };
    if others.is_empty() {
        return Err(failed("--initial-cluster lists no other member".into()));
    }
    let (deadline, mut is_logged) = (deadline(config, host), false);
    loop {
        let answers = join_all(others.iter().map(|url| ask(config, host, url))).await;
        let is_last_round = host.clock.now() >= deadline;
        let mut reasons = Vec::new();
        for (url, answer) in others.iter().zip(&answers) {
            match answer {
                Ok(answer) => match own_id(answer, &answers, &own, id, is_last_round) {
                    Ok(member) => {
                        let metadata = Metadata { member, cluster: answer.cluster };
                        let (members, identities) = (answer.members.clone(), answer.identities.clone());
                        return Ok(FoundCluster { metadata, members, identities });
                    }
                    Err(reason) => reasons.push(format!("{url} {reason}")),
                },
                Err(error) => reasons.push(format!("{url}: {error}")),
            }
        }
        let (reasons, seconds) = (reasons.join("; "), config.limits.join_timeout_ms / 1_000);
        if is_last_round {
            return Err(failed(format!("no success within {seconds} s: {reasons}")));
        }
        if !is_logged {
            tracing::warn!(target: "peers", reasons, seconds, "cannot join yet; asking again until the timeout");
            is_logged = true;
        }
        host.clock.sleep(RETRY).await;
    }
}

/// Finds this member's id in the member list of `answer`. `all` has the answers of all peers, including `answer`
/// itself. An error says why `answer` is not enough to establish the id.
fn own_id(
    answer: &Answer,
    all: &[Result<Answer, AskError>],
    urls: &[String],
    known: Option<MemberId>,
    is_last_round: bool,
) -> Result<MemberId, String> {
    if let Some(id) = known {
        let is_listed = answer.members.iter().any(|member| member.id == id);
        return is_listed.then_some(id).ok_or_else(|| format!("does not list member {id}"));
    }
    let is_own = |member: &&Member| sorted(&member.peer_urls) == urls;
    let Member { id, name, .. } = answer.members.iter().find(is_own).ok_or("lists no member with these URLs")?;
    // Refuse the id of a member that has already run. This peer's list may be outdated: that member may have been
    // removed, and a new one added at the same URLs.
    if all.iter().flatten().any(|answer| answer.says_has_run(*id)) {
        return Err(format!(
            "lists member {id} with these URLs, but that member has run before; if its data is lost, remove it and add it again"
        ));
    }
    // Only the initial members have a name before they start. So if any peer lists a nameless member at these URLs,
    // that member was added later, and replaces the named member that this answer lists.
    let mut listed = all.iter().flatten().flat_map(|answer| &answer.members).filter(is_own);
    if !name.is_empty() && listed.any(|member| member.name.is_empty()) {
        return Err(format!("still lists member {id}, which had these URLs before"));
    }
    // Require answers from all peers or from a majority of the members. If the initial member was replaced, at least
    // one member of any majority knows of the replacement.
    let answered = all.iter().flatten().count();
    let is_confirmed = answered == all.len() || 2 * answered > answer.members.len();
    if !name.is_empty() && !is_confirmed && !is_last_round {
        return Err(format!(
            "lists the initial member {id}, but those that do not answer may know that it was replaced"
        ));
    }
    Ok(*id)
}

/// Asks the peers whether this member may bootstrap a new cluster. Fails if a peer knows that this member has run
/// before, or if a peer is in an existing cluster that this member should join. Otherwise returns the data directory
/// identities that the peers know.
///
/// Peers that do not answer are skipped. The identities are compared again before the first raft message.
pub async fn refuse_second_bootstrap(config: &Config, host: &Host, own: Metadata) -> Result<Identities, Failure> {
    let (urls, deadline) = (other_urls(config), deadline(config, host));
    loop {
        let answers = join_all(urls.iter().map(|url| ask(config, host, url))).await;
        let elsewhere = answers.iter().flatten().filter(|answer| answer.cluster != own.cluster).count();
        for (url, answer) in urls.iter().zip(&answers) {
            let Ok(answer) = answer else { continue };
            if answer.says_has_run(own.member) {
                return Err(Failure::AlreadyBootstrapped { member: own.member, url: url.clone() });
            }
            // A peer that is left over from an older cluster with the same URLs must not keep the new cluster from
            // starting. But if most of the peers are in another cluster, then this member belonged to that cluster too,
            // and has lost its disk.
            let is_left_over = answer.says_has_run_at(&config.advertise_peer_urls) && 2 * elsewhere <= urls.len();
            if answer.cluster != own.cluster && !is_left_over {
                return Err(Failure::OtherCluster { url: url.clone(), theirs: answer.cluster, own: own.cluster });
            }
        }
        // Ask again if a peer is still reading its log. That peer belongs to a cluster, and can soon say whether it
        // knows this member.
        let is_recovering = answers.iter().any(|answer| matches!(answer, Err(AskError::Recovering)));
        if !is_recovering || host.clock.now() >= deadline {
            return Ok(answers.into_iter().flatten().flat_map(|answer| answer.identities).collect());
        }
        host.clock.sleep(RETRY).await;
    }
}

fn deadline(config: &Config, host: &Host) -> Duration {
    host.clock.now() + Duration::from_millis(config.limits.join_timeout_ms)
}

/// Returns the peer URLs in `--initial-cluster` that are not this member's.
fn other_urls(config: &Config) -> Vec<String> {
    let urls = config.initial_cluster.iter().flat_map(|member| &member.peer_urls);
    urls.filter(|url| !config.advertise_peer_urls.contains(url)).cloned().collect()
}

fn sorted(urls: &[String]) -> Vec<String> {
    let mut urls = urls.to_vec();
    urls.sort();
    urls
}

struct Answer {
    cluster: ClusterId,
    members: Vec<Member>,
    /// The data directory identities that the peer knows. Empty if the peer runs etcd.
    identities: Identities,
}

impl Answer {
    fn says_has_run_at(&self, peer_urls: &[String]) -> bool {
        let urls = sorted(peer_urls);
        self.members.iter().any(|member| sorted(&member.peer_urls) == urls && self.says_has_run(member.id))
    }

    /// Returns whether the answer shows that this member has run: it has published its client URLs, or the peer
    /// remembers its data directory.
    fn says_has_run(&self, id: MemberId) -> bool {
        let published = self.members.iter().any(|member| member.id == id && member.has_run());
        published || self.identities.contains_key(&id)
    }
}

#[derive(Debug, thiserror::Error)]
enum AskError {
    #[error("it still reads its log")]
    Recovering,
    #[error("{0}")]
    Failed(String),
}

/// Asks the member at `url` for its cluster's id and members.
pub async fn ask_for_members(config: &Config, host: &Host, url: &str) -> Result<(ClusterId, Vec<Member>), String> {
    ask(config, host, url).await.map(|answer| (answer.cluster, answer.members)).map_err(|error| error.to_string())
}

async fn ask(config: &Config, host: &Host, url: &str) -> Result<Answer, AskError> {
    let failed = |reason: String| AskError::Failed(reason);
    let (address, _) = parse_url(url).ok_or_else(|| failed("no http:// or https:// URL with a port".into()))?;
    let request = Request::get("/members").header("Host", address).body(Empty::<Bytes>::new());
    let request = request.map_err(|error| failed(error.to_string()))?;
    // This timeout depends on the election timeout, because the other members may be waiting for this member's vote.
    let within = config.peer_connect_timeout();
    let answer = client::ask(host, url, request, within).await.map_err(|error| failed(error.to_string()))?;
    match answer.status() {
        status if status.is_success() => {}
        StatusCode::SERVICE_UNAVAILABLE => return Err(AskError::Recovering),
        status => return Err(failed(format!("it answers {status}"))),
    }
    let cluster = cluster_id(answer.headers()).ok_or_else(|| failed("it does not say its cluster's id".into()))?;
    let members = serde_json::from_slice(answer.body());
    let members = members.map_err(|error| failed(format!("its list of members cannot be read: {error}")))?;
    Ok(Answer { cluster, members, identities: identity::known_to(answer.headers()) })
}

#[cfg(test)]
mod tests {
    use super::*;

    const URL: &str = "http://n3:2380";

    fn listing(id: u64, name: &str) -> Result<Answer, AskError> {
        let peer_urls = vec![URL.to_owned()];
        let member =
            Member { id: MemberId(id), name: name.into(), peer_urls, client_urls: Vec::new(), is_learner: false };
        let other = |id| Member { id: MemberId(id), peer_urls: Vec::new(), ..member.clone() };
        Ok(Answer {
            cluster: ClusterId(1),
            members: vec![other(1), other(2), member],
            identities: Identities::default(),
        })
    }

    fn ids(all: &[Result<Answer, AskError>], is_last_round: bool) -> Vec<Option<u64>> {
        all.iter()
            .flatten()
            .map(|answer| own_id(answer, all, &[URL.into()], None, is_last_round).ok().map(|id| id.0))
            .collect()
    }

    #[test]
    fn an_added_member_does_not_take_the_id_of_the_initial_one_that_it_replaces() {
        assert_eq!(ids(&[listing(3, "n3"), listing(4, "")], false), [None, Some(4)]);
    }

    #[test]
    fn an_initial_member_that_never_ran_joins_once_a_majority_has_answered_or_its_time_is_over() {
        assert_eq!(ids(&[listing(3, "n3"), listing(3, "n3")], false), [Some(3), Some(3)]);
        let one_answer = [listing(3, "n3"), Err(AskError::Recovering)];
        assert_eq!(ids(&one_answer, false), [None]);
        assert_eq!(ids(&one_answer, true), [Some(3)]);
    }

    #[test]
    fn an_added_member_needs_only_one_answer() {
        assert_eq!(ids(&[listing(4, ""), Err(AskError::Recovering)], false), [Some(4)]);
    }
}
