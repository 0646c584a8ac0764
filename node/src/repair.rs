//! Replaces a member's data by that of its peers, before the member starts.
//!
//! A running member that is to be repaired leaves an order in its directory, stops, and starts again. So nothing in memory survives
//! that was made from the wrong data. The log stays, because it has the member's votes and promises.
use std::time::Duration;

use detcd_core::{
    event::NodeEvent,
    format::wal::Metadata,
    replica::{Recovered, Snapshot},
    types::{Index, MemberId, Revision},
};

use crate::{
    background,
    config::Config,
    corruption::{ask_others, comparison::Comparison},
    error::Failure,
    host::Host,
    peers::{PeerHash, copy},
    repair_order::RepairOrder,
    storage::{
        Storage,
        directory_id::DirectoryId,
        repair::{self, Patient},
    },
};

/// Time between two rounds of questions.
const RETRY: Duration = Duration::from_millis(500);
/// A member that differs again so soon after a repair has a fault that an operator must see.
const AUTOMATIC_PAUSE: Duration = Duration::from_secs(3_600);

pub struct Opened {
    pub storage: Storage,
    pub metadata: Metadata,
    pub recovered: Recovered,
    pub has_tried_repair: bool,
}

/// Opens a member's data. Repairs it first if that was ordered, or if its snapshot is damaged and the operator allows it.
///
/// If no peer gives its data in time, the member goes on as it would without a repair. Otherwise the cluster could lack a quorum
/// for good.
pub async fn open(config: &Config, host: &Host) -> Result<Opened, Failure> {
    let open = async |has_tried_repair| {
        let (storage, metadata, recovered) = Storage::open(config, host.disk.clone()).await?;
        Ok(Opened { storage, metadata, recovered, has_tried_repair })
    };
    if !repair::is_ordered(config, &*host.disk).await? {
        match open(false).await {
            Err(failure) if config.auto_repair && repair::could_mend(&failure) => {
                tracing::error!(target: "repair", %failure, "the data cannot be used; --auto-repair tries a repair first");
            }
            opened => return opened,
        }
    }
    let mut patient = Patient::open(config, host.disk.clone()).await?;
    if !config.force_new_cluster {
        replace_data(config, host, &mut patient).await?;
    }
    patient.finish().await?;
    open(true).await
}

/// Says who may order the next repair of a member that has just started.
pub fn accept_orders(config: &Config, order: &RepairOrder, now: Duration, has_tried_repair: bool) {
    if config.force_new_cluster {
        order.forbid();
    } else if config.auto_repair {
        order.allow_checks(if has_tried_repair { now + AUTOMATIC_PAUSE } else { now });
    }
}

async fn replace_data(config: &Config, host: &Host, patient: &mut Patient) -> Result<(), Failure> {
    tracing::warn!(target: "repair", "repairing this member: asking its peers for their data");
    let (source, snapshot) = match fetch(config, host, patient).await? {
        Ok(found) => found,
        Err(reasons) => {
            tracing::error!(target: "repair", reasons, "the repair has failed, because no peer gives its data; nothing was changed");
            return Ok(());
        }
    };
    let (index, term, revision) = (snapshot.0.applied(), snapshot.0.applied_term(), snapshot.0.store.revision());
    host.probe.note(NodeEvent::Repairing { index, term });
    let kept = patient.install(&snapshot).await?;
    background::discard(snapshot);
    tracing::warn!(target: "repair", %source, %index, %revision, old_data = %kept.display(), "repaired this member");
    Ok(())
}

/// A peer's snapshot, and the peer. The inner error has the reasons of the last round.
async fn fetch(
    config: &Config,
    host: &Host,
    patient: &Patient,
) -> Result<Result<(MemberId, Snapshot), String>, Failure> {
    let directory = DirectoryId::open(host.disk.clone(), &config.data_dir, host.seed, None).await?;
    let mut urls = patient.peer_urls();
    urls.extend(config.initial_cluster.iter().flat_map(|member| member.peer_urls.clone()));
    urls.retain(|url| !config.advertise_peer_urls.contains(url));
    let asker = copy::Asker { host, config, ids: patient.metadata(), directory: &directory };
    let deadline = host.clock.now() + Duration::from_millis(config.limits.join_timeout_ms);
    loop {
        let mut reasons = Vec::new();
        for url in &urls {
            let fetched = asker.fetch(url, patient.log_start().max(Index(1)), patient.snapshots()).await;
            match fetched {
                Ok((source, snapshot)) if is_trusted(&asker, source, &snapshot).await => {
                    return Ok(Ok((source, snapshot)));
                }
                Ok((_, snapshot)) => {
                    patient.reject(snapshot.0.applied()).await?;
                    background::discard(snapshot);
                    reasons.push(format!("{url}: its data is not that of a quorum"));
                }
                Err(reason) => reasons.push(format!("{url}: {reason}")),
            }
        }
        if urls.is_empty() {
            return Ok(Err("this member knows no other one".to_owned()));
        }
        if host.clock.now() >= deadline {
            return Ok(Err(reasons.join("; ")));
        }
        host.clock.sleep(RETRY).await;
    }
}

/// Whether a quorum has the same data as the source, or no member that answers has other data.
async fn is_trusted(asker: &copy::Asker<'_>, source: MemberId, snapshot: &Snapshot) -> bool {
    let copy::Asker { host, config, ids, .. } = asker;
    let (store, membership) = (snapshot.0.store.clone(), &snapshot.0.membership);
    let Some(Ok(hash)) = background::read(&*host.threads, move || store.hash(Revision(0))).await else { return false };
    let within = Duration::from_millis(config.limits.request_timeout_ms);
    let others = membership.members().filter(|member| ![source, ids.member].contains(&member.id));
    let answers = ask_others(host, ids.cluster, others, hash.revision, within).await;
    let own = PeerHash { hash, present: hash.revision, run: None };
    Comparison::new(membership, (source, own), &answers, |_| false).is_same(source)
}
