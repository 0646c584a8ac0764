//! Decides from the members' hashes whose data is right.
use std::collections::BTreeMap;

pub use detcd_core::proto::detcdpb::Standing;
use detcd_core::{
    mvcc::HistoryHash,
    state_machine::membership::Membership,
    types::{MemberId, Revision},
};

use crate::peers::PeerHash;

/// The hash of each member that was asked. `None` if it has not answered, or cannot hash up to this revision.
pub type Answers = Vec<(MemberId, Option<PeerHash>)>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Comparison {
    pub revision: Revision,
    pub members: BTreeMap<MemberId, Compared>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Compared {
    pub standing: Standing,
    /// See [`PeerHash::run`].
    pub run: Option<u64>,
    pub has_answered: bool,
    /// See [`PeerHash::is_confirmed`].
    pub is_confirmed: bool,
}

/// Returns whether two hashes show that the data differs. The data counts as equal if `other` matches either the hash
/// or the alternative hash of `own`. An alternative hash of `other` is not considered.
pub fn differ(own: HistoryHash, other: HistoryHash) -> bool {
    own.compacted == other.compacted && own.hash != other.hash && own.alternative != Some(other.hash)
}

impl Comparison {
    /// Groups the members by their hashes, leaving out hashes that cannot be compared. If there are several groups, the
    /// one with a quorum of the voters has the right data.
    ///
    /// `own` is the hash of the member `first`, and `answers` has the hashes of the others. `is_ahead` says whether an
    /// answer shows revisions that `first` should have but lacks.
    pub fn new(
        membership: &Membership,
        (first, own): (MemberId, PeerHash),
        answers: &Answers,
        is_ahead: impl Fn(PeerHash) -> bool,
    ) -> Comparison {
        let group_of = |answer: PeerHash| {
            // A detcd member answers with a lower revision if it permanently lacks a committed one. Such a member has
            // also rejected compactions, so its compacted revision is not compared.
            if answer.run.is_some() && answer.hash.revision < own.hash.revision {
                return Some((false, answer.hash.hash));
            }
            let hash = if differ(own.hash, answer.hash) { answer.hash.hash } else { own.hash.hash };
            (is_ahead(answer) || answer.hash.compacted == own.hash.compacted).then_some((is_ahead(answer), hash))
        };
        let all = || answers.iter().copied().chain([(first, Some(own))]);
        let mut votes = BTreeMap::<_, usize>::new();
        for (member, answer) in all() {
            if let Some(group) = answer.and_then(group_of) {
                *votes.entry(group).or_default() += membership.voters().filter(|voter| voter.id == member).count();
            }
        }
        let right = votes.iter().find(|(_, count)| votes.len() == 1 || **count >= quorum(membership));
        let compared = |answer: Option<PeerHash>| {
            let standing = match (answer.and_then(group_of), right) {
                (None, _) => Standing::Unknown,
                (Some(_), None) => Standing::Disputed,
                (Some(group), Some((right, _))) if group == *right => Standing::Same,
                (Some(_), Some(_)) => Standing::Differs,
            };
            Compared {
                standing,
                run: answer.and_then(|answer| answer.run),
                has_answered: answer.is_some(),
                is_confirmed: answer.is_some_and(|answer| answer.is_confirmed),
            }
        };
        let members = all().map(|(member, answer)| (member, compared(answer))).collect();
        Comparison { revision: own.hash.revision, members }
    }

    pub fn with(&self, standing: Standing) -> impl Iterator<Item = MemberId> {
        self.members.iter().filter(move |(_, compared)| compared.standing == standing).map(|(member, _)| *member)
    }

    pub fn is_same(&self, member: MemberId) -> bool {
        self.with(Standing::Same).any(|same| same == member)
    }

    /// Returns how many other members have the right data, if `member` has it. Otherwise returns 0.
    pub fn others_that_agree_with(&self, member: MemberId) -> usize {
        self.with(Standing::Same).filter(|other| *other != member && self.is_same(member)).count()
    }

    /// Returns the members whose data is wrong. If the data differs and no quorum agrees, returns the member id 0,
    /// which stands for the whole cluster.
    pub fn corrupt(&self) -> Vec<MemberId> {
        self.with(Standing::Differs).chain(self.with(Standing::Disputed).take(1).map(|_| MemberId(0))).collect()
    }

    /// Returns whether a quorum has the same data as this member.
    pub fn quorum_agrees_with(&self, membership: &Membership, member: MemberId) -> bool {
        self.is_same(member) && membership.voters().filter(|voter| self.is_same(voter.id)).count() >= quorum(membership)
    }

    /// Returns whether the voters with the right data form a quorum even without `member`.
    pub fn can_spare(&self, membership: &Membership, member: MemberId) -> bool {
        membership.voters().filter(|voter| voter.id != member && self.is_same(voter.id)).count() >= quorum(membership)
    }

    /// Returns whether the data of `member` is wrong beyond doubt. Two conditions must hold. First, its data is
    /// confirmed, which means that it once matched the data of all members. Second, a quorum of voters with confirmed
    /// data now agrees on different data. A single voter does not count as such a quorum. In any other case `member`
    /// may hold the last correct copy.
    pub fn convicts(&self, membership: &Membership, member: MemberId) -> bool {
        let is = |id, standing| self.members.get(&id).is_some_and(|it| it.is_confirmed && it.standing == standing);
        let witnesses = membership.voters().filter(|voter| is(voter.id, Standing::Same)).count();
        is(member, Standing::Differs) && witnesses >= quorum(membership).max(2)
    }

    /// Returns whether some member's hash could not be compared, because a compaction happened while the hashes were
    /// being collected.
    pub fn met_compaction(&self) -> bool {
        self.members.values().any(|member| member.has_answered && member.standing == Standing::Unknown)
    }
}

fn quorum(membership: &Membership) -> usize {
    membership.voters().count() / 2 + 1
}

#[cfg(test)]
mod tests {
    use detcd_core::{
        mvcc::{KeyRange, Store},
        state_machine::membership::Member,
        types::LeaseId,
    };

    use super::*;

    const PRESENT: Revision = Revision(9);

    /// Returns a membership with ids from 1 on. The last members are learners.
    fn members(voters: u64, learners: u64) -> Membership {
        let member = |id| Member { is_learner: id > voters, ..Member::undescribed(MemberId(id)) };
        Membership::restore((1..=voters + learners).map(member).collect(), Default::default()).unwrap()
    }

    fn told(hash: HistoryHash) -> PeerHash {
        PeerHash { hash, present: PRESENT, run: None, is_confirmed: true }
    }

    fn answer(hash: u32, compacted: i64) -> Option<PeerHash> {
        Some(told(HistoryHash { hash, alternative: None, compacted: Revision(compacted), revision: PRESENT }))
    }

    /// Compares these peers with member 1, which has the hash 7.
    fn compare(membership: &Membership, peers: &[Option<PeerHash>]) -> Comparison {
        let answers = peers.iter().zip(2..).map(|(answer, member)| (MemberId(member), *answer)).collect();
        Comparison::new(membership, (MemberId(1), answer(7, 3).unwrap()), &answers, |peer| peer.present > PRESENT)
    }

    #[test]
    fn nobody_agrees_with_a_member_whose_data_is_in_doubt() {
        let agreeing = |peers: &[_]| compare(&members(3, 0), peers).others_that_agree_with(MemberId(1));
        let hash = HistoryHash { hash: 8, alternative: None, compacted: Revision(2), revision: Revision(5) };
        let lacks_revisions = Some(PeerHash { run: Some(1), ..told(hash) });
        assert_eq!(agreeing(&[answer(7, 3), lacks_revisions]), 1);
        assert_eq!(agreeing(&[None, lacks_revisions]), 0);
        assert_eq!(agreeing(&[lacks_revisions, lacks_revisions]), 0);
    }

    #[test]
    fn the_minority_is_corrupt() {
        let corrupt = |voters, learners, peers: &[_]| {
            Vec::from_iter(compare(&members(voters, learners), peers).corrupt().into_iter().map(|member| member.0))
        };
        let (same, other, third) = (answer(7, 3), answer(8, 3), answer(6, 3));
        assert!(corrupt(3, 0, &[same, same]).is_empty());
        assert_eq!(corrupt(3, 0, &[same, other]), [3]);
        assert_eq!(corrupt(3, 0, &[other, other]), [1]);
        assert_eq!(corrupt(3, 0, &[other, third]), [0], "three different hashes");
        assert_eq!(corrupt(3, 0, &[None, other]), [0], "one of two");
        assert_eq!(corrupt(1, 1, &[other]), [2], "a learner has no say");
        assert_eq!(corrupt(2, 1, &[other, same]), [0], "a learner decides nothing");
        assert!(corrupt(3, 0, &[same, answer(8, 2)]).is_empty(), "it has compacted at another revision");
        let hash = HistoryHash { revision: Revision(2), ..answer(8, 1).unwrap().hash };
        let lacking = Some(PeerHash { present: Revision(2), run: Some(1), ..told(hash) });
        assert_eq!(corrupt(3, 0, &[same, lacking]), [3], "it lacks revisions, and so a compaction");
        let ahead = same.map(|same| PeerHash { present: Revision(10), ..same });
        assert_eq!(corrupt(3, 0, &[same, ahead]), [3]);
        assert_eq!(corrupt(3, 0, &[ahead, ahead]), [1]);
    }

    #[test]
    fn a_member_can_be_spared_if_a_quorum_of_the_others_agrees() {
        let (three, same, other) = (members(3, 0), answer(7, 3), answer(8, 3));
        let spared = |peers: &[_]| [1, 2, 3].map(|member| compare(&three, peers).can_spare(&three, MemberId(member)));
        assert_eq!(spared(&[same, same]), [true; 3]);
        assert_eq!(spared(&[same, other]), [false, false, true]);
        assert_eq!(spared(&[None, other]), [false; 3]);
        assert!(compare(&three, &[same, answer(8, 2)]).met_compaction());
        assert!(!compare(&three, &[same, None]).met_compaction());
    }

    #[test]
    fn only_confirmed_members_convict_a_confirmed_one() {
        let convicts = |voters, learners, peers: &[_]| {
            let membership = members(voters, learners);
            compare(&membership, peers).convicts(&membership, MemberId(2))
        };
        let copy = |answer: Option<PeerHash>| answer.map(|answer| PeerHash { is_confirmed: false, ..answer });
        let same = answer(7, 3);
        let other = answer(8, 3);
        assert!(convicts(3, 0, &[other, same]));
        assert!(!convicts(3, 0, &[same, other]));
        assert!(!convicts(3, 0, &[other, copy(same)]), "member 3 may have its data from member 1");
        assert!(!convicts(3, 0, &[copy(other), same]), "member 2 may be the last one of another cluster");
        assert!(convicts(5, 0, &[other, copy(same), same, same]));
        assert!(!convicts(1, 1, &[other]), "one against one");
    }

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
            let answers = vec![(MemberId(2), Some(told(hash)))];
            assert_eq!(Comparison::new(&members(2, 0), (MemberId(1), told(own)), &answers, |_| false).corrupt(), []);
        }
    }
}
