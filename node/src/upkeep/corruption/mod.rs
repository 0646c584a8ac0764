//! Compares this member's data with that of the other members, as etcd does: at the start, from time to time, and after
//! compactions. etcd's checks are `InitialCheck`, `PeriodicCheck` and `CompactHashCheck` in
//! `server/etcdserver/corrupt.go`.
//!
//! The check at the start keeps a member with wrong data from serving clients. The leader runs the other two checks. If
//! it finds a difference, it raises the alarm CORRUPT, which makes all members reject requests to the store. With
//! `--auto-repair` the member is repaired instead. Only hashes are compared, and only if they cover the same revisions.
//!
//! A majority may be wrong: a leader passes its data on in snapshots, and members may have been set up anew. So a check
//! orders a repair only among members whose data is confirmed (`storage/directory_id.rs`).
pub mod comparison;

use std::{sync::Arc, time::Duration};

use detcd_core::{
    error::RequestError,
    mvcc::HistoryHash,
    state_machine::{
        alarms::{Alarm, AlarmKind},
        command::Command,
        membership::Member,
    },
    types::{ClusterId, Index, MemberId, Revision, TraceId},
};
use futures::{StreamExt, future::join_all, stream::FuturesUnordered};

use self::comparison::{Answers, Comparison, Standing, differ};
use crate::{
    error::Failure,
    gate::Root,
    peers::{PeerHash, ask_for_hash, calls::repair},
    runtime::host::Host,
    shared::{inbox::Handle, repair_order::OrderedBy},
    storage::directory_id::DirectoryId,
};

const STARTED_CHECK: Duration = Duration::from_millis(100);
/// The maximum number of attempts at a comparison. It is repeated if a compaction happens while the hashes are being
/// collected.
const ATTEMPTS_MAX: usize = 3;
/// The pause before repeating a comparison that a compaction has disturbed. It gives all members time to apply the
/// compaction.
const ATTEMPT_PAUSE: Duration = Duration::from_millis(100);
/// The longest pause between two attempts to confirm that all members have the same data. The pause doubles after each
/// attempt, because an attempt makes all members read all their data.
const CONFIRMATION_PAUSE_MAX: Duration = Duration::from_secs(600);

#[derive(Clone)]
pub struct Checker {
    host: Host,
    handle: Handle,
    directory: Arc<DirectoryId>,
    auto_repair: bool,
}

impl Checker {
    pub fn new(host: Host, handle: Handle, directory: Arc<DirectoryId>, auto_repair: bool) -> Checker {
        Checker { host, handle, directory, auto_repair }
    }

    /// Runs the startup check: waits until the entries up to `committed` are applied, and then compares hashes with the
    /// peers. Peers that do not answer are ignored. Fails if a peer's data differs, with two exceptions under
    /// `--auto-repair`: it succeeds if a quorum agrees with this member, and it never returns if a repair of this
    /// member begins.
    pub async fn check_at_start(&self, committed: Index, election: Duration) -> Result<(), Failure> {
        while self.handle.status().applied < committed {
            self.host.clock.sleep(STARTED_CHECK).await;
        }
        let Ok(own) = self.own_hash().await else { return Ok(()) };
        let member = self.handle.member;
        let answers = self.ask_peers_at_start(own, election).await;
        let comparison = self.judge(own, &answers, |_| false);
        let other = answers.iter().find(|(_, answer)| answer.is_some_and(|answer| differ(own, answer.hash)));
        let Some((peer, _)) = other else {
            log_equal(&comparison, member);
            return Ok(());
        };
        if self.auto_repair && comparison.is_same(member) {
            return Ok(());
        }
        if comparison.corrupt().contains(&member) && self.repair_by_itself(&comparison, member).await {
            self.handle.repair.failed().await;
        }
        Err(Failure::DifferentData { member, peer: *peer, revision: own.revision })
    }

    /// Compares the members' current data at every `interval`, while this member is the leader.
    pub async fn run(self, interval: Duration) {
        loop {
            self.host.clock.sleep(interval).await;
            if self.leads()
                && let Ok(comparison) = self.compare().await
            {
                self.act_on(&comparison).await;
            }
        }
    }

    /// Compares the members' hashes of recent compactions at every `interval`, while this member is the leader.
    pub async fn run_for_compactions(self, interval: Duration) {
        // A compaction at revision 0 cannot be compared, because to a peer that number means its current revision.
        let mut checked = Revision(0);
        loop {
            self.host.clock.sleep(interval).await;
            if !self.leads() {
                continue;
            }
            for own in self.handle.compaction_hashes.all().into_iter().rev().filter(|own| own.revision > checked) {
                let comparison = self.judge(own, &self.ask_peers(own).await, |_| false);
                if !comparison.corrupt().is_empty() {
                    self.act_on(&comparison).await;
                    // Leave `checked` as it is, so that the next check finds the difference again in case the alarm was
                    // lost or disarmed.
                    break;
                }
                // Stop if all members were compared. Otherwise an older compaction may tell more about those that did
                // not answer.
                if comparison.with(Standing::Unknown).next().is_none() {
                    log_equal(&comparison, self.handle.member);
                    checked = own.revision;
                    break;
                }
            }
        }
    }

    /// Whenever this member's data is unconfirmed, compares it with the peers' data repeatedly until all members agree,
    /// and then marks it as confirmed.
    pub async fn keep_confirmed(self) {
        loop {
            self.directory.unconfirmed().await;
            let mut pause = Duration::from_millis(self.handle.limits.directory_conflict_ms);
            while !self.directory.is_confirmed() {
                self.host.clock.sleep(pause).await;
                // Until the member has caught up it has no quorum, and compares nothing.
                if self.handle.has_caught_up() {
                    self.try_to_confirm().await;
                    pause = CONFIRMATION_PAUSE_MAX.min(2 * pause);
                }
            }
            tracing::info!(target: "corruption", "this member's data is confirmed by all members");
        }
    }

    async fn try_to_confirm(&self) {
        let applied = self.handle.status().applied;
        let Ok(comparison) = self.compare().await else { return };
        let membership = self.handle.membership();
        if membership.members().filter(|member| member.is_started()).all(|member| comparison.is_same(member.id))
            && let Err(error) = self.directory.confirm(applied).await
        {
            tracing::warn!(target: "corruption", %error, "cannot note that this member's data is confirmed; trying again");
        }
    }

    pub async fn compare_for(&self, _: &Root) -> Result<Comparison, RequestError> {
        self.compare().await
    }

    /// Repairs a member at an operator's request. An error says why it is not repaired.
    pub async fn repair_for(&self, _: &Root, comparison: &Comparison, member: MemberId) -> Result<(), String> {
        self.repair(comparison, member, OrderedBy::Operator).await
    }

    async fn compare(&self) -> Result<Comparison, RequestError> {
        let mut comparison = self.compare_once().await?;
        for _ in 1..ATTEMPTS_MAX {
            if comparison.met_compaction() {
                self.host.clock.sleep(ATTEMPT_PAUSE).await;
                comparison = self.compare_once().await?;
            }
        }
        Ok(comparison)
    }

    async fn compare_once(&self) -> Result<Comparison, RequestError> {
        let before = self.own_hash().await?;
        let answers = self.ask_peers(before).await;
        // After this linearizable read, this member has applied everything that any peer had applied at the time of its
        // answer.
        let view = self.handle.read().await?;
        let (revision, compacted) = (view.store.revision(), view.store.compacted());
        Ok(self.judge(before, &answers, |answer| answer.present > revision || answer.hash.compacted > compacted))
    }

    fn judge(&self, hash: HistoryHash, answers: &Answers, is_ahead: impl Fn(PeerHash) -> bool) -> Comparison {
        let is_confirmed = self.directory.is_confirmed();
        let own = PeerHash { hash, present: hash.revision, run: Some(self.host.seed), is_confirmed };
        Comparison::new(&self.handle.membership(), (self.handle.member, own), answers, is_ahead)
    }

    async fn own_hash(&self) -> Result<HistoryHash, RequestError> {
        self.handle.hash(&*self.host.threads, Revision(0)).await
    }

    fn leads(&self) -> bool {
        self.handle.status().leader == Some(self.handle.member)
    }

    async fn ask_peers(&self, own: HistoryHash) -> Answers {
        let membership = self.handle.membership();
        let others = membership.members().filter(|member| member.id != self.handle.member);
        ask_others(&self.host, self.handle.cluster, others, own, self.timeout()).await
    }

    /// Asks the peers for their hashes. Once a quorum agrees with this member's hash, the remaining peers get only one
    /// more election timeout to answer. Otherwise a peer that hangs would keep this member from serving clients.
    async fn ask_peers_at_start(&self, own: HistoryHash, election: Duration) -> Answers {
        let membership = self.handle.membership();
        let others = membership.members().filter(|member| member.id != self.handle.member);
        let asked = others.map(|member| ask_to_compare(&self.host, self.handle.cluster, member, own, self.timeout()));
        let mut asked = FuturesUnordered::from_iter(asked);
        let mut answers = Answers::new();
        while !self.judge(own, &answers, |_| false).quorum_agrees_with(&membership, self.handle.member)
            && let Some(answer) = asked.next().await
        {
            answers.push(answer);
        }
        answers.extend(asked.take_until(self.host.clock.sleep(election)).collect::<Answers>().await);
        answers.sort_by_key(|(member, _)| *member);
        answers
    }

    fn timeout(&self) -> Duration {
        Duration::from_millis(self.handle.limits.request_timeout_ms)
    }

    async fn act_on(&self, comparison: &Comparison) {
        if comparison.corrupt().is_empty() {
            log_equal(comparison, self.handle.member);
        }
        for member in comparison.corrupt() {
            tracing::error!(target: "corruption", %member, "the data of this member is corrupt; 0 means that it is not clear whose");
            if member == MemberId(0) || !self.repair_by_itself(comparison, member).await {
                let alarm = Command::RaiseAlarm(Alarm { kind: AlarmKind::CORRUPT, member });
                // If the proposal fails, the next check finds the difference again.
                let _ = self.handle.propose(alarm, TraceId(0)).await;
            }
        }
    }

    /// Orders a repair if `--auto-repair` is on. Returns whether the repair begins.
    async fn repair_by_itself(&self, comparison: &Comparison, member: MemberId) -> bool {
        if !self.auto_repair {
            return false;
        }
        let ordered = self.repair(comparison, member, OrderedBy::Check).await;
        ordered
            .inspect_err(|reason| tracing::error!(target: "repair", %member, reason, "cannot repair this member"))
            .is_ok()
    }

    async fn repair(&self, comparison: &Comparison, member: MemberId, by: OrderedBy) -> Result<(), String> {
        let membership = self.handle.membership();
        let (listed, compared) =
            membership.get(member).zip(comparison.members.get(&member)).ok_or("it is no member")?;
        if !compared.has_answered {
            return Err("it does not answer; if it refuses to start, its error says what to do".to_owned());
        }
        let run = compared.run.ok_or("it runs etcd; remove it and add it again")?;
        if !listed.is_learner && membership.voters().count() < 3 {
            return Err("the cluster is too small to go on without it; restore a snapshot".to_owned());
        }
        if !comparison.can_spare(&membership, member) {
            return Err("the other members must be a quorum, run, and have the same data; see: check data".to_owned());
        }
        if !comparison.with(Standing::Same).any(|other| other != member && comparison.members[&other].run.is_some()) {
            return Err("only a member of detcd can give it the data; remove it and add it again".to_owned());
        }
        if by == OrderedBy::Check && !comparison.convicts(&membership, member) {
            let reason = "it may have the only right data, because its data or that of the others is not confirmed; \
                          compare both with what your application knows";
            return Err(reason.to_owned());
        }
        tracing::warn!(target: "repair", %member, ?by, "ordering the repair of this member");
        if member == self.handle.member {
            return Ok(repair::obey(&self.host, &self.handle, &self.directory, by).await?);
        }
        let order = repair::Order { by, run };
        let sent = repair::send(&self.host, self.handle.cluster, &listed.peer_urls, order, self.timeout()).await;
        let Err(error) = sent else { return Ok(()) };
        // A member that stops for its repair still answers a comparison, and may be gone when the next order arrives.
        // It serves no wrong data then, so there is no reason for an alarm.
        if by == OrderedBy::Check && !self.still_runs(listed, run).await {
            tracing::warn!(target: "repair", %member, %error, "this member has stopped since its data was compared");
            return Ok(());
        }
        Err(error.to_string())
    }

    /// Returns whether this process of a peer still answers. It asks for a hash before the first revision, which costs
    /// nothing.
    async fn still_runs(&self, peer: &Member, run: u64) -> bool {
        let answer = ask(&self.host, self.handle.cluster, peer, Revision(-1), self.timeout()).await;
        answer.is_some_and(|answer| answer.run == Some(run))
    }
}

/// Asks these members for hashes that can be compared with `own`.
pub async fn ask_others(
    host: &Host,
    cluster: ClusterId,
    others: impl Iterator<Item = &Member>,
    own: HistoryHash,
    within: Duration,
) -> Answers {
    let asked = Vec::from_iter(others.map(|member| ask_to_compare(host, cluster, member, own, within)));
    join_all(asked).await
}

async fn ask_to_compare(
    host: &Host,
    cluster: ClusterId,
    member: &Member,
    own: HistoryHash,
    within: Duration,
) -> (MemberId, Option<PeerHash>) {
    let mut answer = ask(host, cluster, member, own.revision, within).await;
    if answer.is_some_and(|answer| needs_present_hash(own, answer)) {
        let present = ask(host, cluster, member, Revision(0), within).await;
        answer = present.filter(|present| present.hash.revision == own.revision).or(answer);
    }
    (member.id, answer)
}

/// Returns whether to ask the peer again, this time for the hash at its current revision. That is needed if the store
/// was compacted at exactly the revision that is being compared. A request for that revision gives the hash from before
/// the compaction, whereas a request for the current revision gives the hash after it.
///
/// An etcd member is not asked again if no keys are left, because its current hash is wrong in that case until it has
/// removed the old rows.
fn needs_present_hash(own: HistoryHash, answer: PeerHash) -> bool {
    let may_be_wrong = answer.run.is_none() && own.alternative.is_some();
    own.compacted == own.revision && answer.hash.compacted < own.compacted && !may_be_wrong
}

/// Asks a member for the hash up to `revision`; 0 means its current revision.
pub async fn ask(
    host: &Host,
    cluster: ClusterId,
    member: &Member,
    revision: Revision,
    within: Duration,
) -> Option<PeerHash> {
    for url in &member.peer_urls {
        match ask_for_hash(host, cluster, url, revision, within).await {
            Ok(answer) => return Some(answer),
            Err(reason) => tracing::warn!(
                target: "corruption", member = %member.id, url, %revision, reason, "cannot compare the data with this member"
            ),
        }
    }
    None
}

/// Logs how many other members have the same data as this one.
fn log_equal(comparison: &Comparison, own: MemberId) {
    let members = comparison.others_that_agree_with(own);
    if members > 0 {
        tracing::info!(target: "corruption", revision = %comparison.revision, members, "other members have the same data");
    }
}
