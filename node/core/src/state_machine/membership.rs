//! The members of the cluster. While a member runs, only applied entries modify them. The rules and the ids follow
//! etcd's `server/etcdserver/api/membership/cluster.go`, and `computeMemberID` in
//! `server/etcdserver/api/membership/member.go`.
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use sha1::{Digest as _, Sha1};

use crate::{
    image,
    limits::LEARNERS_MAX,
    types::{ClusterId, MemberId},
};

/// A member, in the JSON form that etcd uses in conf changes and in its files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    #[serde(with = "id")]
    pub id: MemberId,
    #[serde(rename = "peerURLs", default, deserialize_with = "null_is_empty")]
    pub peer_urls: Vec<String>,
    #[serde(rename = "isLearner", default, skip_serializing_if = "is_false")]
    pub is_learner: bool,
    /// Empty until the member publishes its name.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
    #[serde(rename = "clientURLs", default, skip_serializing_if = "Vec::is_empty")]
    pub client_urls: Vec<String>,
}

image!(Member { id, peer_urls, is_learner, name, client_urls });

mod id {
    use serde::{Deserialize, Deserializer, Serializer};

    use crate::types::MemberId;

    pub(crate) fn serialize<S: Serializer>(id: &MemberId, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_u64(id.0)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<MemberId, D::Error> {
        u64::deserialize(deserializer).map(MemberId)
    }
}

fn is_false(flag: &bool) -> bool {
    !flag
}

fn null_is_empty<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    Option::<Vec<String>>::deserialize(deserializer).map(Option::unwrap_or_default)
}

impl Member {
    /// Creates a member that is added to a running cluster. Its id is derived from its URLs and the time, in seconds
    /// since 1970.
    pub fn added(mut peer_urls: Vec<String>, is_learner: bool, unix_seconds: u64) -> Member {
        peer_urls.sort();
        let mut hash = Sha1::new();
        peer_urls.iter().for_each(|url| hash.update(url));
        hash.update(unix_seconds.to_string());
        let id = MemberId(first_eight(hash));
        Member { id, peer_urls, is_learner, name: String::new(), client_urls: Vec::new() }
    }

    /// Creates a member that has only an id, with no name and no URLs.
    pub fn undescribed(id: MemberId) -> Member {
        Member { id, peer_urls: Vec::new(), is_learner: false, name: String::new(), client_urls: Vec::new() }
    }

    /// Whether the member has started, which it shows by publishing its name.
    pub fn is_started(&self) -> bool {
        !self.name.is_empty()
    }

    /// Whether the member has ever run in this cluster, which it shows by publishing its client URLs. A name would
    /// prove nothing, because an initial member has one from the beginning.
    pub fn has_run(&self) -> bool {
        !self.client_urls.is_empty()
    }

    /// Creates a member of a new cluster. Its id is derived from its URLs and the cluster's token, so all initial
    /// members compute the same id.
    pub fn initial(name: &str, mut peer_urls: Vec<String>, token: &str) -> Member {
        peer_urls.sort();
        let mut hash = Sha1::new();
        peer_urls.iter().for_each(|url| hash.update(url));
        hash.update(token);
        Member {
            id: MemberId(first_eight(hash)),
            peer_urls,
            is_learner: false,
            name: name.to_owned(),
            client_urls: Vec::new(),
        }
    }
}

/// Computes the id of a cluster from the ids of its initial members, as etcd's `genID` does.
pub fn cluster_id(initial_members: &[Member]) -> ClusterId {
    let ids: BTreeSet<_> = initial_members.iter().map(|member| member.id).collect();
    let mut hash = Sha1::new();
    ids.iter().for_each(|id| hash.update(id.0.to_be_bytes()));
    ClusterId(first_eight(hash))
}

fn first_eight(hash: Sha1) -> u64 {
    let bytes = hash.finalize();
    u64::from_be_bytes(bytes[..8].try_into().expect("a SHA-1 hash has 20 bytes"))
}

/// The voters and learners of a cluster, in ascending order of their ids.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct Configuration {
    pub voters: Vec<MemberId>,
    pub learners: Vec<MemberId>,
}

image!(Configuration { voters, learners });

/// A change of the membership, as replicated in a conf change entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConfChange {
    Add(Member),
    Promote(MemberId),
    Remove(MemberId),
    UpdatePeers(MemberId, Vec<String>),
}

image!(enum ConfChange { 0 => Add(member), 1 => Promote(id), 2 => Remove(id), 3 => UpdatePeers(id, urls) });

/// The reason why a committed conf change is not valid. The entry then changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConfChangeError {
    #[error("member {0} was removed and cannot be added again")]
    Removed(MemberId),
    #[error("member {0} already exists")]
    Exists(MemberId),
    #[error("member {0} is not in the cluster")]
    Unknown(MemberId),
    #[error("the peer URL {0} is in use by another member")]
    UrlInUse(String),
    #[error("member {0} is not a learner")]
    NotLearner(MemberId),
    #[error("the cluster already has the largest number of learners")]
    TooManyLearners,
    #[error("the last voter cannot be removed")]
    LastVoter,
}

image!(enum ConfChangeError {
    0 => Removed(id),
    1 => Exists(id),
    2 => Unknown(id),
    3 => UrlInUse(url),
    4 => NotLearner(id),
    5 => TooManyLearners,
    6 => LastVoter,
});

/// The members of the cluster and the ids of all members ever removed.
///
/// Invariants: no id is both a member and removed. No id is 0.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Membership {
    members: BTreeMap<MemberId, Member>,
    removed: BTreeSet<MemberId>,
}

image!(Membership { members, removed });

impl Membership {
    /// Creates a membership from the content of etcd's files. Fails if a member's id is 0, occurs twice, or is also in
    /// `removed`.
    pub fn restore(members: Vec<Member>, removed: BTreeSet<MemberId>) -> Result<Membership, ConfChangeError> {
        let mut membership = Membership { members: BTreeMap::new(), removed };
        for member in members {
            let id = member.id;
            if id == MemberId(0) {
                return Err(ConfChangeError::Unknown(id));
            } else if membership.removed.contains(&id) {
                return Err(ConfChangeError::Removed(id));
            } else if membership.members.insert(id, member).is_some() {
                return Err(ConfChangeError::Exists(id));
            }
        }
        Ok(membership)
    }

    /// Adds a member without the checks of [`Membership::apply`]. Does nothing if its id belongs to a current or a
    /// removed member.
    pub fn add(&mut self, member: Member) {
        if !self.removed.contains(&member.id) {
            self.members.entry(member.id).or_insert(member);
        }
    }

    /// Marks an id as removed. Does nothing if the id belongs to a current member.
    pub(crate) fn mark_removed(&mut self, id: MemberId) {
        if !self.members.contains_key(&id) {
            self.removed.insert(id);
        }
    }

    pub fn get(&self, id: MemberId) -> Option<&Member> {
        self.members.get(&id)
    }

    pub fn members(&self) -> impl ExactSizeIterator<Item = &Member> {
        self.members.values()
    }

    pub fn removed(&self) -> impl Iterator<Item = MemberId> {
        self.removed.iter().copied()
    }

    pub fn is_removed(&self, id: MemberId) -> bool {
        self.removed.contains(&id)
    }

    pub fn configuration(&self) -> Configuration {
        let (learners, voters): (Vec<_>, Vec<_>) = self.members.values().partition(|member| member.is_learner);
        let ids = |members: Vec<&Member>| members.into_iter().map(|member| member.id).collect();
        Configuration { voters: ids(voters), learners: ids(learners) }
    }

    pub fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members.values().filter(|member| !member.is_learner)
    }

    /// Whether the started voters still form a quorum after a new voter is added, which has not started yet. A cluster
    /// with one voter may always grow, because there is no other way to get a second one. etcd's check is
    /// `IsReadyToAddVotingMember`.
    pub(crate) fn could_gain_voter(&self) -> bool {
        let (voters, started) = (self.voters().count(), self.voters().filter(|member| member.is_started()).count());
        (voters, started) == (1, 1) || started > voters.div_ceil(2)
    }

    /// Like [`Membership::could_gain_voter`] for the promotion of a learner, which counts as started. etcd's check is
    /// `IsReadyToPromoteMember`.
    pub(crate) fn could_promote(&self) -> bool {
        let (voters, started) = (self.voters().count(), self.voters().filter(|member| member.is_started()).count());
        started + 1 > voters.div_ceil(2)
    }

    /// Whether the started voters still form a quorum without the member `id`. It is false for the last voter. etcd's
    /// check is `IsReadyToRemoveVotingMember`.
    pub(crate) fn could_lose_voter(&self, id: MemberId) -> bool {
        let rest = || self.voters().filter(|member| member.id != id);
        let (voters, started) = (rest().count(), rest().filter(|member| member.is_started()).count());
        started > voters / 2
    }

    /// Applies a conf change with the default limit on learners.
    pub fn apply(&mut self, change: ConfChange) -> Result<(), ConfChangeError> {
        self.apply_within(change, LEARNERS_MAX)
    }

    pub fn apply_within(&mut self, change: ConfChange, learners_max: usize) -> Result<(), ConfChangeError> {
        let check_exists = |id: MemberId| {
            if self.removed.contains(&id) {
                Err(ConfChangeError::Removed(id))
            } else if self.members.contains_key(&id) {
                Ok(())
            } else {
                Err(ConfChangeError::Unknown(id))
            }
        };
        match change {
            ConfChange::Add(member) => {
                if member.id == MemberId(0) {
                    return Err(ConfChangeError::Unknown(member.id));
                }
                if self.removed.contains(&member.id) {
                    return Err(ConfChangeError::Removed(member.id));
                }
                if self.members.contains_key(&member.id) {
                    return Err(ConfChangeError::Exists(member.id));
                }
                self.check_urls(member.id, &member.peer_urls)?;
                let learners = self.members.values().filter(|member| member.is_learner).count();
                if member.is_learner && learners >= learners_max {
                    return Err(ConfChangeError::TooManyLearners);
                }
                self.members.insert(member.id, member);
            }
            ConfChange::Promote(id) => {
                check_exists(id)?;
                let member = self.members.get_mut(&id).expect("`check_exists` succeeded");
                if !member.is_learner {
                    return Err(ConfChangeError::NotLearner(id));
                }
                member.is_learner = false;
            }
            ConfChange::Remove(id) => {
                check_exists(id)?;
                if !self.voters().any(|member| member.id != id) {
                    return Err(ConfChangeError::LastVoter);
                }
                self.members.remove(&id);
                self.removed.insert(id);
            }
            ConfChange::UpdatePeers(id, urls) => {
                check_exists(id)?;
                self.check_urls(id, &urls)?;
                self.members.get_mut(&id).expect("`check_exists` succeeded").peer_urls = urls;
            }
        }
        Ok(())
    }

    fn check_urls(&self, id: MemberId, urls: &[String]) -> Result<(), ConfChangeError> {
        let others = self.members.values().filter(|member| member.id != id);
        match others.flat_map(|member| &member.peer_urls).find(|url| urls.contains(url)) {
            Some(url) => Err(ConfChangeError::UrlInUse(url.clone())),
            None => Ok(()),
        }
    }

    /// Sets the name and client URLs that a member published. A member that was removed meanwhile is ignored. Returns
    /// whether anything changed.
    pub fn publish(&mut self, id: MemberId, name: String, client_urls: Vec<String>) -> bool {
        let Some(member) = self.members.get_mut(&id) else { return false };
        let changed = member.name != name || member.client_urls != client_urls;
        (member.name, member.client_urls) = (name, client_urls);
        changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_equal_those_of_etcd() {
        // These are the well-known ids that etcd logs when it starts with default flags.
        let member = Member::initial("default", vec!["http://localhost:2380".into()], "etcd-cluster");
        assert_eq!(member.id.to_string(), "8e9e05c52164694d");
        assert_eq!(cluster_id(&[member]).0, 0xcdf8_1819_4e3a_8c32);
    }

    #[test]
    fn members_are_read_and_written_as_etcd_does() {
        let json = r#"{"id":10276657743932975437,"peerURLs":["http://localhost:2380"],"name":"default"}"#;
        let member: Member = serde_json::from_str(json).unwrap();
        assert_eq!(member.id, MemberId(0x8e9e_05c5_2164_694d));
        assert_eq!(serde_json::to_string(&member).unwrap(), json);
        let promote: Member = serde_json::from_str(r#"{"id":7,"peerURLs":null,"isPromote":true}"#).unwrap();
        assert!(promote.peer_urls.is_empty());
    }

    #[test]
    fn removed_ids_cannot_be_added_and_updates_keep_the_learner_flag() {
        let mut membership = Membership::default();
        let mut member = Member::initial("a", vec!["http://a:1".into()], "t");
        member.is_learner = true;
        let id = member.id;
        membership.apply(ConfChange::Add(member.clone())).unwrap();
        assert_eq!(membership.apply(ConfChange::Add(member.clone())), Err(ConfChangeError::Exists(id)));
        membership.apply(ConfChange::UpdatePeers(id, vec!["http://a:2".into()])).unwrap();
        assert!(membership.get(id).unwrap().is_learner);
        membership.apply(ConfChange::Promote(id)).unwrap();
        assert_eq!(membership.apply(ConfChange::Promote(id)), Err(ConfChangeError::NotLearner(id)));
        assert_eq!(membership.apply(ConfChange::Remove(id)), Err(ConfChangeError::LastVoter));
        let other = Member::initial("b", vec!["http://b:1".into()], "t");
        membership.apply(ConfChange::Add(other)).unwrap();
        membership.apply(ConfChange::Remove(id)).unwrap();
        let nameless = Member { id: MemberId(0), ..member.clone() };
        assert_eq!(membership.apply(ConfChange::Add(nameless)), Err(ConfChangeError::Unknown(MemberId(0))));
        assert_eq!(membership.apply(ConfChange::Add(member)), Err(ConfChangeError::Removed(id)));
        assert_eq!(membership.apply(ConfChange::Remove(id)), Err(ConfChangeError::Removed(id)));
    }

    #[test]
    fn conf_changes_keep_a_quorum_of_started_voters() {
        /// Builds a cluster with `started` voters that have started, `unstarted` voters that have not, and one started
        /// learner. `gain` and `lose_started` say whether adding a voter and removing a started voter must be allowed.
        #[track_caller]
        fn check(started: u64, unstarted: u64, gain: bool, lose_started: bool) {
            let mut membership = Membership::default();
            for number in 1..=started + unstarted {
                let mut member = Member::initial("", vec![format!("http://m{number}:1")], "t");
                member.id = MemberId(number);
                member.name = if number <= started { "up".into() } else { String::new() };
                membership.apply(ConfChange::Add(member)).unwrap();
            }
            let mut learner = Member::added(vec!["http://learner:1".into()], true, 1_700_000_000);
            (learner.id, learner.name) = (MemberId(99), "learner".into());
            membership.apply(ConfChange::Add(learner.clone())).unwrap();
            learner.id = MemberId(100);
            learner.peer_urls = vec!["http://other:1".into()];
            assert_eq!(membership.apply(ConfChange::Add(learner)), Err(ConfChangeError::TooManyLearners));
            assert_eq!(membership.could_gain_voter(), gain);
            assert_eq!(membership.could_promote(), started >= unstarted);
            assert_eq!(membership.could_lose_voter(MemberId(1)), lose_started);
        }
        check(1, 0, true, false); // The last voter cannot be removed.
        check(1, 1, false, false);
        check(1, 2, false, false);
        check(2, 0, true, true);
        check(2, 1, false, false);
        check(3, 0, true, true);
        check(3, 1, true, true);
        check(3, 2, false, false);
    }

    #[test]
    fn an_added_members_id_depends_on_its_urls_and_the_time() {
        let id = |seconds| Member::added(vec!["http://b:1".into(), "http://a:1".into()], false, seconds).id;
        assert_eq!(id(7), Member::added(vec!["http://a:1".into(), "http://b:1".into()], true, 7).id);
        assert_ne!(id(7), id(8));
    }
}
