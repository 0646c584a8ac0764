//! Checks what would go wrong if detcd replaced a running etcd member and used the same flags. The check changes
//! nothing, and etcd keeps running during it.
use std::time::Duration;

use detcd_core::{
    format::wal::Metadata,
    mvcc::LONG_VALUE_BYTES,
    state_machine::{
        membership::{Member, Membership},
        version::MinorVersion,
    },
    types::{ClusterId, MemberId, Revision},
};
use futures::future::{BoxFuture, join_all};

use super::corruption::{
    ask, ask_others,
    comparison::{Comparison, Standing},
};
use crate::{
    config::Config,
    peers::{ask_for_members, calls::version},
    runtime::host::Host,
    storage::survey::Survey,
};

/// The versions of etcd with which detcd can be in one cluster.
const OLDEST: MinorVersion = MinorVersion { major: 3, minor: 6 };
const NEWEST: MinorVersion = MinorVersion { major: 3, minor: 7 };
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for a member's hash. etcd needs about a second for each GB.
const HASH_TIMEOUT: Duration = Duration::from_secs(60);
/// The time that followers get to catch up, because etcd's followers reject a request for a revision that they do not
/// have yet.
const CATCH_UP: Duration = Duration::from_millis(500);
/// The memory that a member needs regardless of its data, in bytes.
const BASE_MEMORY_BYTES: u64 = 256_000_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Finding {
    Fine(String),
    /// detcd can replace the etcd member, but there is something that the operator should know.
    Warning(String),
    /// Replacing the etcd member with detcd would fail or do harm.
    Problem(String),
}

/// Runs all checks. `memory_bytes` is the memory that the member may use, if that is known.
pub fn check<'a>(config: &'a Config, host: &'a Host, memory_bytes: Option<u64>) -> BoxFuture<'a, Vec<Finding>> {
    Box::pin(findings(config, host, memory_bytes))
}

async fn findings(config: &Config, host: &Host, memory_bytes: Option<u64>) -> Vec<Finding> {
    let mut findings = Vec::new();
    if config.force_new_cluster {
        findings.push(Finding::Problem("--force-new-cluster would remove all other members; leave it out".to_owned()));
    }
    let survey = Survey::of(config, &*host.disk).await;
    let members = find_members(config, host).await;
    let has_peers = members.as_ref().is_ok_and(|(_, membership)| membership.members().len() > 1);
    match &survey {
        Ok(survey) => findings.extend(judge_room(config, survey, memory_bytes, has_peers)),
        Err(failure) => findings.push(Finding::Problem(failure.to_string())),
    }
    match members {
        Ok((cluster, membership)) => {
            let own = membership.members().find(|member| member.peer_urls.iter().any(|url| config.advertise_peer_urls.contains(url)));
            findings.extend(survey.iter().map(|survey| judge_owner(config, survey, cluster, own)));
            findings.extend(judge_learners(config, &membership));
            let mut versions: Vec<_> = membership.members().zip(ask_for_versions(host, &membership).await).collect();
            versions.sort_by_key(|(member, _)| &member.name);
            let mut answering = Vec::new();
            for (member, version) in versions {
                answering.extend(version.is_ok().then_some(member));
                findings.push(judge_version(member, version));
            }
            findings.extend(own.map(|own| judge_quorum(own, &membership, &answering)));
            findings.extend(compare_data(host, cluster, &membership, &answering).await);
        }
        Err(reasons) => findings.push(Finding::Problem(format!(
            "no member answers at its peer URL ({reasons}); the cluster must run, and the peers' certificates must be valid for detcd"
        ))),
    }
    findings
}

/// Checks that the data directory belongs to `own`, the member that has the peer URLs given in the flags.
fn judge_owner(config: &Config, survey: &Survey, cluster: ClusterId, own: Option<&Member>) -> Finding {
    let (dir, urls) = (config.data_dir.display(), config.advertise_peer_urls.join(","));
    match (own, survey.owner) {
        (Some(own), Some(owner)) if owner == (Metadata { member: own.id, cluster }) => {
            Finding::Fine(format!("{dir} has the data of {}, {} MB", name(own), megabytes(survey.data_bytes)))
        }
        (Some(own), None) if !own.is_started() => {
            Finding::Fine(format!("{dir} is empty, as it must be for a new member"))
        }
        (Some(own), _) => {
            Finding::Problem(format!("{dir} does not have the data of {}; check --data-dir and --wal-dir", name(own)))
        }
        (None, _) => Finding::Problem(format!(
            "no member has the peer URLs {urls}; check --initial-advertise-peer-urls, or add a new member first"
        )),
    }
}

/// Checks that the cluster has no more learners than the flags allow, because the member would otherwise refuse to
/// start.
fn judge_learners(config: &Config, membership: &Membership) -> Option<Finding> {
    let learners = membership.members().filter(|member| member.is_learner).count();
    let limit = config.learners_max;
    (learners > limit).then(|| {
        Finding::Problem(format!(
            "--max-learners is {limit}, but the cluster has {learners}; give the value that etcd has"
        ))
    })
}

fn megabytes(bytes: u64) -> u64 {
    bytes.div_ceil(1_000_000)
}

fn judge_room(config: &Config, survey: &Survey, memory_bytes: Option<u64>, has_peers: bool) -> Vec<Finding> {
    let mut findings = Vec::new();
    if let Some(key) = &survey.v2_key {
        let text = format!("there are keys of the old v2 API, such as {key:?}; move and delete them with etcd 3.5");
        findings.push(Finding::Problem(text));
    }
    let data = survey.data_bytes;
    if let Some(free) = survey.free_bytes.filter(|free| *free < data + config.segment_bytes) {
        let (free, needed) = (megabytes(free), megabytes(data + config.segment_bytes));
        findings.push(Finding::Problem(format!("the disk has {free} MB free, and the next files need {needed} MB")));
    }
    findings.extend(memory_bytes.and_then(|memory| judge_memory(memory, data, config.quota_bytes, has_peers)));
    findings
}

/// Applies the two sizing rules of the operations guide. The size of the file does not tell which of them is right.
fn judge_memory(memory: u64, data: u64, quota: Option<u64>, has_peers: bool) -> Option<Finding> {
    let for_long_values = |data: u64| data / 2 + BASE_MEMORY_BYTES;
    // Short values stay in memory, and a member with peers needs room for a second copy in a leader's snapshot.
    let for_short_values = |data: u64| (1 + u64::from(has_peers)) * (data + data / 2) + BASE_MEMORY_BYTES;
    let has = format!("there are {} MB of memory", megabytes(memory));
    let quota = quota.unwrap_or(data).max(data);
    if memory < for_long_values(data) {
        let needs = megabytes(for_long_values(data));
        Some(Finding::Problem(format!("{has}, and this data needs at least {needs} MB; compact and defragment it")))
    } else if memory < for_short_values(quota) {
        let [least, most] = [for_long_values(quota), for_short_values(quota)].map(megabytes);
        Some(Finding::Warning(format!(
            "{has}; data up to --quota-backend-bytes needs {least} MB if it is mostly in values of some kB, and \
             {most} MB or more if most values are below {LONG_VALUE_BYTES} bytes"
        )))
    } else {
        None
    }
}

/// Returns the cluster's id and members, as listed by the first member that answers.
async fn find_members(config: &Config, host: &Host) -> Result<(ClusterId, Membership), String> {
    let mut urls: Vec<_> = config.advertise_peer_urls.iter().collect();
    let listed = config.initial_cluster.iter().flat_map(|member| &member.peer_urls);
    urls.extend(listed.filter(|url| !config.advertise_peer_urls.contains(url)));
    let mut reasons = Vec::new();
    for url in urls {
        match ask_for_members(config, host, url).await {
            Ok((cluster, members)) => {
                return Ok((
                    cluster,
                    Membership::restore(members, Default::default()).map_err(|error| error.to_string())?,
                ));
            }
            Err(reason) => reasons.push(format!("{url}: {reason}")),
        }
    }
    Err(reasons.join("; "))
}

async fn ask_for_versions(host: &Host, membership: &Membership) -> Vec<Result<version::PeerVersions, String>> {
    join_all(membership.members().map(|member| version::ask_versions(host, &member.peer_urls, ANSWER_TIMEOUT))).await
}

fn name(member: &Member) -> String {
    if member.name.is_empty() { member.id.to_string() } else { member.name.clone() }
}

fn judge_version(member: &Member, told: Result<version::PeerVersions, String>) -> Finding {
    let name = name(member);
    let version::PeerVersions { server, cluster, is_detcd } = match told {
        Ok(told) => told,
        Err(_) if !member.is_started() => return Finding::Warning(format!("{name} was added, and has not started")),
        Err(reason) => return Finding::Problem(format!("{name} does not answer at its peer URLs: {reason}")),
    };
    let runs = if is_detcd { format!("{name} runs detcd") } else { format!("{name} runs etcd {server}") };
    match server.parse::<MinorVersion>() {
        Ok(version) if version < OLDEST => {
            Finding::Problem(format!("{runs}; upgrade it to 3.6 first, or stop all members and move them at once"))
        }
        Ok(version) if version <= NEWEST && cluster.parse().is_ok_and(|cluster: MinorVersion| cluster >= OLDEST) => {
            Finding::Fine(runs)
        }
        Ok(version) if version <= NEWEST => Finding::Problem(format!(
            "{runs}, but the cluster version is {cluster}; finish the upgrade, or cancel the downgrade"
        )),
        _ => Finding::Problem(format!("{runs}, which this version of detcd does not know")),
    }
}

fn judge_quorum(own: &Member, membership: &Membership, answering: &[&Member]) -> Finding {
    let voters = membership.voters().count();
    let left = answering.iter().filter(|member| !member.is_learner && member.id != own.id).count();
    let text = format!("{left} of {voters} voters run without this member");
    match (left > voters / 2, voters) {
        (true, _) => Finding::Fine(format!("{text}, which is a quorum")),
        (false, ..=2) => Finding::Warning(format!("{text}, so clients will wait while it is stopped")),
        (false, _) => Finding::Problem(format!("{text}, which is no quorum; start the others first")),
    }
}

async fn compare_data(
    host: &Host,
    cluster: ClusterId,
    membership: &Membership,
    answering: &[&Member],
) -> Option<Finding> {
    let (first, others) = answering.split_first().filter(|(_, others)| !others.is_empty())?;
    let unknown = |names: String| Finding::Warning(format!("the data of {names} cannot be compared now; try again"));
    let Some(own) = ask(host, cluster, first, Revision(0), HASH_TIMEOUT).await else {
        return Some(unknown(name(first)));
    };
    host.clock.sleep(CATCH_UP).await;
    let answers = ask_others(host, cluster, others.iter().copied(), own.hash, HASH_TIMEOUT).await;
    let comparison = Comparison::new(membership, (first.id, own), &answers, |_| false);
    let names = |standing| {
        let members = comparison.with(standing).filter_map(|id: MemberId| membership.get(id));
        Some(members.map(name).collect::<Vec<_>>().join(", ")).filter(|names| !names.is_empty())
    };
    let differs =
        |names| Finding::Problem(format!("the data of {names} differs; replace what is wrong before the move"));
    let found = names(Standing::Differs).or_else(|| names(Standing::Disputed)).map(differs);
    let found = found.or_else(|| names(Standing::Unknown).map(unknown));
    Some(found.unwrap_or_else(|| Finding::Fine(format!("the data is the same at revision {}", comparison.revision))))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kind(finding: &Finding) -> char {
        match finding {
            Finding::Fine(_) => 'f',
            Finding::Warning(_) => 'w',
            Finding::Problem(_) => 'p',
        }
    }

    #[test]
    fn only_etcd_36_and_37_can_be_moved_while_they_run() {
        let member = Member::initial("n1", Vec::new(), "");
        let judged = |server: &str, cluster: &str| {
            let told = version::PeerVersions { server: server.into(), cluster: cluster.into(), is_detcd: false };
            kind(&judge_version(&member, Ok(told)))
        };
        assert_eq!([judged("3.6.4", "3.6.0"), judged("3.7.1", "3.6.0"), judged("3.7.1", "3.7.0")], ['f'; 3]);
        assert_eq!([judged("3.5.21", "3.5.0"), judged("3.6.4", "3.5.0"), judged("3.8.0", "3.7.0")], ['p'; 3]);
    }

    #[test]
    fn the_data_must_fit_into_memory_and_twice_on_the_disk() {
        const GB: u64 = 1_000_000_000;
        let judged = |survey: Survey, memory| {
            judge_room(&Config::new("n1", "/data"), &survey, Some(memory), false).iter().map(kind).collect::<String>()
        };
        let survey = Survey { data_bytes: GB, free_bytes: Some(2 * GB), ..Survey::default() };
        assert_eq!(judged(survey.clone(), 4 * GB), "");
        assert_eq!(judged(survey.clone(), 2 * GB), "w");
        assert_eq!(judged(survey.clone(), GB), "w");
        assert_eq!(judged(survey.clone(), GB / 2), "p");
        assert_eq!(judged(Survey { free_bytes: Some(GB), ..survey.clone() }, 4 * GB), "p");
        assert_eq!(judged(Survey { v2_key: Some("/k".into()), ..survey }, 4 * GB), "p");
    }
}
