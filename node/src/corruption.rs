//! Compares this member's data with that of the other members, as etcd does: at the start, from time to time, and after compactions.
//!
//! The first check keeps a member with wrong data from serving clients. The other two are done by the leader, and raise the alarm
//! CORRUPT, with which all members reject requests to the store. Only hashes are compared, and only if they are over the same
//! revisions.
use std::{collections::BTreeMap, time::Duration};

use detcd_core::{
    error::RequestError,
    mvcc::HistoryHash,
    state_machine::{
        alarms::{Alarm, AlarmKind},
        command::Command,
    },
    types::{Index, MemberId, Revision, TraceId},
};
use futures::future::join_all;

use crate::{
    error::Failure,
    host::Host,
    inbox::Handle,
    peers::{PeerHash, ask_for_hash},
};

const STARTED_CHECK: Duration = Duration::from_millis(100);

#[derive(Clone)]
pub struct Checker {
    host: Host,
    handle: Handle,
}

/// The hash of another member. `None` if it could not be asked, or cannot hash up to this revision.
type Answers = Vec<(MemberId, Option<PeerHash>)>;

impl Checker {
    pub fn new(host: Host, handle: Handle) -> Checker {
        Checker { host, handle }
    }

    /// Fails if the data differs from that of another member. Waits until everything is applied that was committed at the start.
    /// Members that do not answer prove nothing.
    pub async fn check_at_start(&self, committed: Index) -> Result<(), Failure> {
        while self.handle.status().applied < committed {
            self.host.clock.sleep(STARTED_CHECK).await;
        }
        let Ok(own) = self.own_hash().await else { return Ok(()) };
        let answers = self.ask_peers(own.revision).await;
        for (peer, answer) in &answers {
            if answer.is_some_and(|answer| differ(own, answer.hash)) {
                let (member, peer, revision) = (self.handle.member, *peer, own.revision);
                return Err(Failure::DifferentData { member, peer, revision });
            }
        }
        log_equal(own, &answers);
        Ok(())
    }

    /// Checks the present data again and again, while this member leads.
    pub async fn run(self, interval: Duration) {
        loop {
            self.host.clock.sleep(interval).await;
            if self.leads()
                && let Ok(Some(member)) = self.check().await
            {
                self.raise_alarm(member).await;
            }
        }
    }

    /// Checks the hashes of the last compactions again and again, while this member leads.
    pub async fn run_for_compactions(self, interval: Duration) {
        // A compaction at revision 0 cannot be compared, because to a peer that number means its present revision.
        let mut checked = Revision(0);
        loop {
            self.host.clock.sleep(interval).await;
            if !self.leads() {
                continue;
            }
            for own in self.handle.compaction_hashes.all().into_iter().rev().filter(|own| own.revision > checked) {
                let answers = self.ask_peers(own.revision).await;
                let corrupt = corrupt_members(self.handle.member, own, &answers);
                for member in &corrupt {
                    self.raise_alarm(*member).await;
                }
                let all_answered =
                    answers.iter().all(|(_, answer)| answer.is_some_and(|a| a.hash.compacted == own.compacted));
                if corrupt.is_empty() && all_answered {
                    log_equal(own, &answers);
                }
                if !corrupt.is_empty() {
                    break; // The next check finds out again, in case the alarm was lost or disarmed.
                }
                // Otherwise an older compaction may tell more about members that did not answer.
                if all_answered {
                    checked = own.revision;
                    break;
                }
            }
        }
    }

    /// Returns a member whose data is wrong.
    async fn check(&self) -> Result<Option<MemberId>, RequestError> {
        let before = self.own_hash().await?;
        let answers = self.ask_peers(before.revision).await;
        // After this read, the leader has applied everything that any other member had applied when it answered.
        drop(self.handle.read().await?);
        let after = self.own_hash().await?;
        if after.revision == before.revision && differ(before, after) {
            return Ok(Some(self.handle.member));
        }
        let is_corrupt = |answer: PeerHash| {
            answer.present > after.revision || answer.hash.compacted > after.compacted || differ(before, answer.hash)
        };
        let corrupt = answers.iter().find(|(_, answer)| answer.is_some_and(is_corrupt));
        if corrupt.is_none() {
            log_equal(before, &answers);
        }
        Ok(corrupt.map(|(member, _)| *member))
    }

    async fn own_hash(&self) -> Result<HistoryHash, RequestError> {
        self.handle.hash(&*self.host.threads, Revision(0)).await
    }

    fn leads(&self) -> bool {
        self.handle.status().leader == self.handle.member
    }

    /// Asks all other members for the hash up to `revision`.
    async fn ask_peers(&self, revision: Revision) -> Answers {
        let membership = self.handle.membership();
        let others = membership.members().filter(|member| member.id != self.handle.member);
        let within = Duration::from_millis(self.handle.limits.request_timeout_ms);
        let asked = others.map(|other| async move {
            let member = other.id;
            for url in &other.peer_urls {
                match ask_for_hash(&self.host, self.handle.cluster, url, revision, within).await {
                    Ok(answer) => return (member, Some(answer)),
                    Err(reason) => tracing::warn!(
                        target: "corruption", %member, url, %revision, reason, "cannot compare the data with this member"
                    ),
                }
            }
            (member, None)
        });
        join_all(asked).await
    }

    async fn raise_alarm(&self, member: MemberId) {
        tracing::error!(target: "corruption", %member, "the data of this member is corrupt; 0 means that it is not clear whose");
        let alarm = Command::RaiseAlarm(Alarm { kind: AlarmKind::CORRUPT, member });
        // The next check finds out again.
        let _ = self.handle.propose(alarm, TraceId(0)).await;
    }
}

/// Logs how many members have the same data. Members that have compacted at another revision cannot be compared.
fn log_equal(own: HistoryHash, answers: &Answers) {
    let compared = |answer: &PeerHash| answer.hash.compacted == own.compacted;
    let members = answers.iter().filter(|(_, answer)| answer.as_ref().is_some_and(compared)).count();
    if members > 0 {
        tracing::info!(target: "corruption", revision = %own.revision, members, "other members have the same data");
    }
}

/// Whether two hashes show that the data is not the same. Only this member's own one has its alternative.
fn differ(own: HistoryHash, other: HistoryHash) -> bool {
    own.compacted == other.compacted && own.hash != other.hash && own.alternative != Some(other.hash)
}

/// The members whose hash of a compaction is not that of the majority. If no hash has a majority, that is member 0, which stands for
/// the whole cluster.
fn corrupt_members(leader: MemberId, own: HistoryHash, answers: &Answers) -> Vec<MemberId> {
    let mut by_hash = BTreeMap::from([(own.hash, vec![leader])]);
    for (member, answer) in answers {
        if let Some(answer) = answer.filter(|answer| answer.hash.compacted == own.compacted) {
            let hash = if differ(own, answer.hash) { answer.hash.hash } else { own.hash };
            by_hash.entry(hash).or_default().push(*member);
        }
    }
    if by_hash.len() == 1 {
        return Vec::new();
    }
    let members = answers.len() + 1;
    let quorum = members / 2 + 1;
    match by_hash.iter().find(|(_, members)| members.len() >= quorum).map(|(hash, _)| *hash) {
        Some(right) => {
            by_hash.into_iter().filter(|(hash, _)| *hash != right).flat_map(|(_, members)| members).collect()
        }
        None => vec![MemberId(0)],
    }
}

#[cfg(test)]
mod tests {
    use detcd_core::{
        mvcc::{KeyRange, Store},
        types::LeaseId,
    };

    use super::*;

    #[test]
    fn a_member_that_has_not_yet_compacted_a_store_without_keys_is_not_corrupt() {
        let mut store = Store::default();
        let mut writer = store.write();
        writer.put(b"a", b"1", LeaseId(0));
        writer.finish();
        store.compact(Revision(2)).unwrap();
        let mut writer = store.write();
        writer.delete(&KeyRange::single("a".into()));
        writer.finish();
        let before = store.hash(Revision(3)).unwrap();
        store.compact(Revision(3)).unwrap();
        let after = store.hash_compaction(Revision(2));
        assert_ne!(before.hash, after.hash, "as in etcd");
        for (own, other) in [(before, after), (after, before)] {
            let hash = HistoryHash { alternative: None, ..other };
            assert!(!differ(own, hash));
            assert!(differ(own, HistoryHash { hash: hash.hash ^ 1, ..hash }));
            let answers = vec![(MemberId(2), Some(PeerHash { hash, present: Revision(3) }))];
            assert_eq!(corrupt_members(MemberId(1), own, &answers), []);
        }
    }

    #[test]
    fn the_minority_is_corrupt() {
        let hash = |hash, compacted| HistoryHash {
            hash,
            alternative: None,
            compacted: Revision(compacted),
            revision: Revision(9),
        };
        let answer = |of| Some(PeerHash { hash: of, present: Revision(9) });
        let corrupt = |peers: &[Option<PeerHash>]| {
            let answers = peers.iter().zip(2..).map(|(answer, member)| (MemberId(member), *answer)).collect();
            corrupt_members(MemberId(1), hash(7, 3), &answers).into_iter().map(|member| member.0).collect::<Vec<_>>()
        };
        let (same, other, third) = (answer(hash(7, 3)), answer(hash(8, 3)), answer(hash(6, 3)));
        assert!(corrupt(&[same, same]).is_empty());
        assert_eq!(corrupt(&[same, other]), [3]);
        assert_eq!(corrupt(&[other, other]), [1]);
        assert_eq!(corrupt(&[other, third]), [0], "three different hashes");
        assert_eq!(corrupt(&[None, other]), [0], "one of two");
        // Members that compacted at other revisions cannot be compared.
        assert!(corrupt(&[same, answer(hash(8, 2))]).is_empty());
    }
}
