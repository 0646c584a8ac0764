//! Replaces a member's data with a copy from a peer, before the member starts.
//!
//! A running member that is to be repaired leaves an order in its directory, stops, and starts again. So nothing in
//! memory that was derived from the wrong data survives. The WAL stays, because it has the member's votes and promises.
use std::time::Duration;

use detcd_core::{
    event::NodeEvent,
    format::wal::Metadata,
    replica::{Recovered, Snapshot},
    types::{Index, MemberId, Revision},
};

use super::corruption::{ask_others, comparison::Comparison};
use crate::{
    config::Config,
    error::Failure,
    long_work::background,
    peers::{PeerHash, calls::copy},
    runtime::host::Host,
    shared::repair_order::RepairOrder,
    storage::{
        CatchUp, Storage,
        directory_id::{Beginning, DirectoryId},
        repair,
        repair::RepairTarget,
        snapshots::Download,
    },
};

/// The time between two rounds of requests to the peers.
const RETRY: Duration = Duration::from_millis(500);
/// The shortest time between two automatic repairs. A member whose data differs again this soon has a fault that an
/// operator must see.
const AUTOMATIC_PAUSE: Duration = Duration::from_secs(3_600);

/// Opens a member's data. Repairs it first if that was ordered, or if its snapshot is damaged and `--auto-repair` is
/// on.
///
/// If the member gets no trustworthy data in time, it continues as it would without a repair. Otherwise the cluster
/// could lack a quorum for good.
pub async fn open(
    config: &Config,
    host: &Host,
    catch_up: &mut CatchUp,
) -> Result<(Storage, Metadata, Recovered), Failure> {
    if !repair::is_ordered(config, &*host.disk).await? {
        match Storage::open(config, host.disk.clone(), catch_up).await {
            Err(failure) if config.auto_repair && repair::is_repairable(&failure) => {
                tracing::error!(target: "repair", %failure, "the data cannot be used; --auto-repair tries a repair first");
            }
            opened => return opened,
        }
    }
    let mut target = RepairTarget::open(config, host.disk.clone()).await?;
    if !config.force_new_cluster {
        replace_data(config, host, &mut target).await?;
    }
    target.finish(host.clock.wall()).await?;
    Storage::open(config, host.disk.clone(), catch_up).await
}

/// Decides at startup which repair orders this member accepts: none with `--force-new-cluster`, and automatic ones only
/// with `--auto-repair` and once [`AUTOMATIC_PAUSE`] has passed since the last attempt.
pub async fn accept_orders(config: &Config, host: &Host, order: &RepairOrder) {
    if config.force_new_cluster {
        order.forbid();
    } else if config.auto_repair {
        let last = repair::last_attempt(config, &*host.disk).await;
        let ago = last.map_or(AUTOMATIC_PAUSE, |last| host.clock.wall().saturating_sub(last));
        order.allow_checks(host.clock.now() + AUTOMATIC_PAUSE.saturating_sub(ago));
    }
}

async fn replace_data(config: &Config, host: &Host, target: &mut RepairTarget) -> Result<(), Failure> {
    tracing::warn!(target: "repair", "repairing this member: asking its peers for their data");
    let directory = DirectoryId::open(host.disk.clone(), &config.data_dir, host.seed, Beginning::FromEtcd).await?;
    let (source, download) = match fetch(config, host, target, &directory).await {
        Ok(found) => found,
        Err(reasons) => {
            tracing::error!(target: "repair", reasons, "the repair has failed, because it has no data that a quorum confirms; nothing was changed");
            return Ok(());
        }
    };
    let state = &download.snapshot.0;
    let (index, term, revision) = (state.applied(), state.applied_term(), state.store.revision());
    host.probe.note(NodeEvent::Repairing { index, term });
    let copied = directory.take_copy(index).await;
    copied.map_err(|error| Failure::Disk { action: "write", path: config.data_dir.clone(), error })?;
    let kept = target.install(&download).await?;
    // Wait until the download is freed, because the start loads the file again and needs that memory.
    background::run(move || drop(download)).await;
    tracing::warn!(target: "repair", %source, %index, %revision, old_data = %kept.display(), "repaired this member");
    Ok(())
}

/// Fetches a snapshot from a peer, and returns both the peer and the snapshot. An error lists the failures in the last
/// round of requests.
async fn fetch(
    config: &Config,
    host: &Host,
    target: &RepairTarget,
    directory: &DirectoryId,
) -> Result<(MemberId, Download), String> {
    let mut urls = target.peer_urls();
    urls.extend(config.initial_cluster.iter().flat_map(|member| member.peer_urls.clone()));
    urls.retain(|url| !config.advertise_peer_urls.contains(url));
    let asker = copy::Asker { host, config, ids: target.metadata(), directory };
    let deadline = host.clock.now() + Duration::from_millis(config.limits.join_timeout_ms);
    loop {
        let mut reasons = Vec::new();
        for url in &urls {
            let fetched = asker.fetch(url, target.log_start().max(Index(1)), target.snapshots()).await;
            match fetched {
                Ok((source, download)) if is_trusted(&asker, source, &download.snapshot).await => {
                    return Ok((source, download));
                }
                Ok((_, download)) => {
                    download.discard(target.snapshots()).await;
                    reasons.push(format!("{url}: no quorum of the other members confirms its data"));
                }
                Err(reason) => reasons.push(format!("{url}: {reason}")),
            }
        }
        if urls.is_empty() {
            return Err("this member knows no other one".to_owned());
        }
        if host.clock.now() >= deadline {
            return Err(reasons.join("; "));
        }
        host.clock.sleep(RETRY).await;
    }
}

/// Returns whether a snapshot fetched from `source` can be trusted. It can if a quorum has the same data, or if all
/// voters except this member do. Without this check, a repair could spread wrong data to a quorum.
async fn is_trusted(asker: &copy::Asker<'_>, source: MemberId, snapshot: &Snapshot) -> bool {
    let copy::Asker { host, config, ids, .. } = asker;
    let (store, membership) = (snapshot.0.store.clone(), &snapshot.0.membership);
    let Some(Ok(hash)) = background::read(&*host.threads, move || store.hash(Revision(0))).await else { return false };
    let within = Duration::from_millis(config.limits.request_timeout_ms);
    let others = membership.members().filter(|member| ![source, ids.member].contains(&member.id));
    let answers = ask_others(host, ids.cluster, others, hash, within).await;
    let own = PeerHash { hash, present: hash.revision, run: None, is_confirmed: false };
    for (from, answer) in answers.iter().filter_map(|(from, answer)| Some((*from, (*answer)?))).chain([(source, own)]) {
        host.probe.note(NodeEvent::HashReceived { from, revision: answer.hash.revision, hash: answer.hash.hash });
    }
    if let Some(alternative) = hash.alternative {
        host.probe.note(NodeEvent::HashReceived { from: source, revision: hash.revision, hash: alternative });
    }
    let comparison = Comparison::new(membership, (source, own), &answers, |_| false);
    let all_agree = membership.voters().all(|voter| voter.id == ids.member || comparison.is_same(voter.id));
    comparison.is_same(source) && (all_agree || comparison.can_spare(membership, ids.member))
}
