//! Works out the membership at the index of a state machine that was loaded from disk.
//!
//! The source of truth is raft's own state: the configuration of the snapshot that the log follows, and the conf
//! changes in the log since then. The rows of the backend's bucket `members` are not trusted, because etcd 3.5 did not
//! keep them up to date. They may still list promoted members as learners, removed members as members, and old peer
//! URLs.
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use raft::eraftpb::{Entry, EntryType};

use super::conf_change_entry;
use crate::{
    format::{snap, wal::WalSnapshot},
    proto::{etcdserverpb::InternalRaftRequest, wire},
    state_machine::{
        StateMachine,
        command::{Command, LoggedCommand},
        membership::{ConfChange, ConfChangeError, Configuration, Member, Membership},
        v2store::{self, V2StoreError},
    },
    types::{Index, MemberId, Term},
};

/// The point at which a log starts: the position of the snapshot that precedes it, and the members at that position.
/// The default value is for a log that has all entries from index 1 on.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LogStart {
    pub index: Index,
    pub term: Term,
    configuration: Configuration,
    /// The names and URLs of the members, and the ids of removed ones. `None` if no snapshot file has them.
    described: Option<Membership>,
    /// One of the keys that clients wrote with etcd's old v2 API, or `None` if there are none.
    client_key: Option<String>,
}

/// The reason why a snapshot file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotFileError {
    #[error(transparent)]
    File(#[from] snap::SnapError),
    #[error(transparent)]
    Members(#[from] V2StoreError),
}

/// The reason why the membership cannot be worked out from the files.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MembersError {
    /// None of the files on disk has the URLs of this member.
    #[error("member {0} takes part in the cluster, but neither the snapshot nor the log describes it")]
    Undescribed(MemberId),
    /// The store has a key of etcd's v2 API. It would be lost, because detcd does not have that API.
    #[error(
        "there are keys of etcd's old v2 API, such as {0:?}, which would be lost; move and delete them with etcd 3.5 (--enable-v2), and let \
         it write a snapshot after that (--snapshot-count=1)"
    )]
    V2Key(String),
    #[error("the snapshot's voters and learners contradict each other: {0}")]
    Invalid(#[from] ConfChangeError),
}

impl LogStart {
    pub fn of_file(bytes: &[u8]) -> Result<LogStart, SnapshotFileError> {
        let snapshot = snap::Snapshot::decode(bytes)?;
        let mut start = LogStart {
            index: snapshot.index,
            term: snapshot.term,
            configuration: Configuration::from(&snapshot.conf_state),
            ..LogStart::default()
        };
        if !snapshot.data.is_empty() {
            let v2store::Content { membership, client_key, .. } = v2store::read(&snapshot.data)?;
            start.described = Some(membership).filter(|described| described.members().len() > 0);
            start.client_key = client_key;
        }
        Ok(start)
    }

    /// Makes a `LogStart` from a snapshot record of the WAL. Returns `None` if the record does not list the members, as
    /// in etcd 3.4.
    pub fn of_record(record: &WalSnapshot) -> Option<LogStart> {
        if record.index == Index(0) {
            return Some(LogStart::default());
        }
        let configuration = Configuration::from(record.conf_state.as_ref()?);
        Some(LogStart { index: record.index, term: record.term, configuration, ..LogStart::default() })
    }

    /// Whether [`LogStart::peer_urls`] or [`LogStart::restore_members`] needs the data of this entry.
    pub fn needs(entry: &Entry) -> bool {
        let mut rest = &entry.data[..];
        let mut fields = std::iter::from_fn(|| wire::take(&mut rest));
        // Decode only the entries that have one of these fields. Checking for `V2` also finds a bare request of the v2
        // API, because its method field has the same number.
        let may_publish = [InternalRaftRequest::V2, InternalRaftRequest::CLUSTER_MEMBER_ATTR_SET];
        let publishes = |logged: LoggedCommand| matches!(logged.command, Ok(Command::MemberAttributes { .. }));
        entry.entry_type != EntryType::EntryNormal
            || fields.any(|(field, _)| may_publish.contains(&field))
                && LoggedCommand::decode(entry.data.clone()).is_ok_and(publishes)
    }

    /// Collects every peer URL that a member has at the start of the log, or that a conf change in `entries` mentions.
    pub fn peer_urls(&self, entries: &[Entry]) -> BTreeSet<String> {
        let members = self.described.iter().flat_map(Membership::members);
        let mut urls: BTreeSet<_> = members.flat_map(|member| member.peer_urls.clone()).collect();
        for entry in entries.iter().filter(|entry| entry.entry_type == EntryType::EntryConfChange) {
            if let Ok((_, ConfChange::Add(Member { peer_urls, .. }) | ConfChange::UpdatePeers(_, peer_urls))) =
                conf_change_entry::decode(&entry.data)
            {
                urls.extend(peer_urls);
            }
        }
        urls
    }

    /// The first key that a client wrote with etcd's old v2 API.
    pub fn client_key(&self) -> Option<&str> {
        self.client_key.as_deref()
    }

    /// Sets the state machine's membership to what it was at its applied index. `entries` is the log after this start.
    /// Returns whether the backend's membership was different.
    ///
    /// # Errors
    /// On an error the state machine is left unchanged.
    pub fn restore_members(self, state_machine: &mut StateMachine, entries: &[Entry]) -> Result<bool, MembersError> {
        if let Some(key) = self.client_key {
            return Err(MembersError::V2Key(key));
        }
        let applied = state_machine.applied();
        let applied_entries = entries.iter().take_while(|entry| entry.index <= applied.0);
        let mut term = self.term;
        let (mut membership, absent) = self.membership(&state_machine.membership)?;
        for entry in applied_entries {
            term = Term(entry.term);
            apply(entry, &mut membership, &state_machine.membership);
        }
        absent.into_iter().for_each(|id| membership.mark_removed(id));
        if let Some(member) = membership.members().find(|member| member.peer_urls.is_empty()) {
            return Err(MembersError::Undescribed(member.id));
        }
        let differs = membership != *state_machine.membership;
        if differs {
            state_machine.membership = Arc::new(membership);
        }
        state_machine.fix_applied_term(term);
        Ok(differs)
    }

    /// Returns the membership at the start of the log. A member that no file describes gets no URLs. `later` is the
    /// backend's membership, which may be partly out of date.
    ///
    /// Also returns the ids of the members that a file describes but that are neither voters nor learners at this
    /// point. They count as removed, unless the log adds them later.
    fn membership(self, later: &Membership) -> Result<(Membership, Vec<MemberId>), MembersError> {
        let is_whole_log = self.index == Index(0);
        let described =
            self.described.unwrap_or_else(|| if is_whole_log { Membership::default() } else { later.clone() });
        let mut removed: BTreeSet<_> = described.removed().collect();
        let mut members: BTreeMap<_, _> = described.members().map(|member| (member.id, member.clone())).collect();
        let Configuration { voters, learners } = self.configuration;
        let mut present = Vec::new();
        for (ids, is_learner) in [(voters, false), (learners, true)] {
            for id in ids {
                let described = members.remove(&id).or_else(|| later.get(id).cloned());
                present.push(Member { is_learner, ..described.unwrap_or_else(|| Member::undescribed(id)) });
                removed.remove(&id);
            }
        }
        Ok((Membership::restore(present, removed)?, members.into_keys().collect()))
    }
}

/// Applies an entry's effect on the membership. An invalid conf change has no effect.
///
/// An addition counts as valid if `backend` lists the member as present or as removed. It cannot be validated again
/// here, because etcd may have run with different limits than detcd does.
fn apply(entry: &Entry, membership: &mut Membership, backend: &Membership) {
    match entry.entry_type {
        EntryType::EntryConfChange => match conf_change_entry::decode(&entry.data) {
            Ok((_, ConfChange::Add(member))) => {
                if backend.get(member.id).is_some() || backend.is_removed(member.id) {
                    membership.add(member);
                }
            }
            Ok((_, change)) => _ = membership.apply(change),
            Err(_) => {}
        },
        EntryType::EntryNormal => {
            let logged = LoggedCommand::decode(entry.data.clone());
            if let Ok(LoggedCommand { command: Ok(Command::MemberAttributes { member, name, client_urls }), .. }) =
                logged
            {
                membership.publish(member, name, client_urls);
            }
        }
        EntryType::EntryConfChangeV2 => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        proto::raftpb::ConfState,
        types::{RequestId, Revision},
    };

    fn member(id: u64, is_learner: bool) -> Member {
        let url = format!("http://m{id}:1");
        Member { id: MemberId(id), is_learner, ..Member::initial(&format!("m{id}"), vec![url], "t") }
    }

    fn membership(members: &[(u64, bool)], removed: &[u64]) -> Membership {
        let members = members.iter().map(|(id, is_learner)| member(*id, *is_learner)).collect();
        Membership::restore(members, removed.iter().copied().map(MemberId).collect()).unwrap()
    }

    /// A log that begins with the first entry.
    fn log(changes: &[ConfChange]) -> Vec<Entry> {
        let entries = changes.iter().zip(1..);
        let entry = |(change, index): (&ConfChange, u64)| Entry {
            index,
            term: 2,
            ..conf_change_entry::encode(change.clone(), RequestId(0))
        };
        entries.map(entry).collect()
    }

    /// Builds a state machine whose applied index is `applied` and whose backend lists the members in `rows`.
    fn loaded(applied: u64, rows: Membership) -> StateMachine {
        let mut state_machine = StateMachine::default();
        for index in 1..=applied {
            let _ = state_machine.apply_conf_change(Index(index), Term(2), ConfChange::Promote(MemberId(99)), 1);
        }
        assert_eq!((state_machine.applied(), state_machine.store.revision()), (Index(applied), Revision(1)));
        state_machine.membership = Arc::new(rows);
        state_machine
    }

    fn snapshot(index: u64, voters: &[u64], learners: &[u64], described: Option<&Membership>) -> LogStart {
        let (voters, learners) = (voters.to_vec(), learners.to_vec());
        let nothing = || br#"{"Root":{}}"#.to_vec();
        let data = described.map_or_else(nothing, |described| v2store::write(described, None));
        let conf_state = ConfState { voters, learners, ..ConfState::default() };
        let file = snap::Snapshot { index: Index(index), term: Term(2), conf_state, data: data.into() };
        LogStart::of_file(&file.encode()).unwrap()
    }

    #[test]
    fn the_log_says_who_was_promoted_removed_and_moved() {
        let moved = vec!["http://m3-new:1".to_owned()];
        let entries = log(&[
            ConfChange::Add(member(1, false)),
            ConfChange::Add(member(2, true)),
            ConfChange::Promote(MemberId(2)),
            ConfChange::Add(member(3, true)),
            ConfChange::UpdatePeers(MemberId(3), moved.clone()),
            ConfChange::Remove(MemberId(1)),
            ConfChange::Promote(MemberId(3)), // This change is not applied yet.
        ]);
        let mut state_machine = loaded(6, membership(&[(1, false), (2, true), (3, true)], &[]));
        assert_eq!(LogStart::default().restore_members(&mut state_machine, &entries), Ok(true));
        let mut expected = membership(&[(2, false), (3, true)], &[1]);
        expected.apply(ConfChange::UpdatePeers(MemberId(3), moved)).unwrap();
        assert_eq!(*state_machine.membership, expected);
        assert_eq!(LogStart::default().restore_members(&mut state_machine, &entries), Ok(false), "they are right now");
    }

    #[test]
    fn a_snapshots_configuration_counts_more_than_any_list_of_members() {
        // The backend can have an outdated list like this one, and so can a snapshot file that etcd 3.6 wrote.
        let outdated = membership(&[(1, false), (2, true), (3, false)], &[4]);
        for described in [Some(&outdated), None] {
            let mut state_machine = loaded(5, outdated.clone());
            let start = snapshot(5, &[1, 2], &[], described);
            assert_eq!(start.restore_members(&mut state_machine, &[]), Ok(true));
            assert_eq!(*state_machine.membership, membership(&[(1, false), (2, false)], &[3, 4]));
        }
    }

    #[test]
    fn an_addition_counts_if_etcd_accepted_it() {
        // etcd accepts the second learner if it runs with --max-learners=2. It rejects member 4, whose peer URL is in
        // use.
        let entries = log(&[
            ConfChange::Add(member(1, false)),
            ConfChange::Add(member(2, true)),
            ConfChange::Add(member(3, true)),
            ConfChange::Add(Member { id: MemberId(4), ..member(1, false) }),
        ]);
        let rows = membership(&[(1, false), (2, true), (3, true)], &[]);
        let mut state_machine = loaded(4, rows.clone());
        assert_eq!(LogStart::default().restore_members(&mut state_machine, &entries), Ok(false));
        assert_eq!(*state_machine.membership, rows);
    }

    #[test]
    fn keys_of_the_old_api_are_not_lost_silently() {
        let tree = br#"{"Root":{"Children":{"1":{"Children":{"mine":{"Value":"x"}}}}}}"#;
        let conf_state = ConfState { voters: vec![1], ..ConfState::default() };
        let file = snap::Snapshot { index: Index(5), term: Term(2), conf_state, data: tree[..].into() };
        let start = LogStart::of_file(&file.encode()).unwrap();
        let error = start.restore_members(&mut loaded(5, membership(&[(1, false)], &[])), &[]).unwrap_err();
        assert_eq!(error, MembersError::V2Key("mine".to_owned()));
    }

    /// The snapshot is known only from its WAL record, and the backend's member rows are newer.
    #[test]
    fn members_may_come_and_go_between_the_snapshot_and_the_backend() {
        let changes = [ConfChange::Add(member(3, true)), ConfChange::Remove(MemberId(2))];
        let mut entries = log(&changes);
        entries.iter_mut().for_each(|entry| entry.index += 5);
        let rows = membership(&[(1, false), (3, true)], &[2]);
        let mut state_machine = loaded(7, rows.clone());
        let conf_state = ConfState { voters: vec![1, 2], ..ConfState::default() };
        let record = WalSnapshot { index: Index(5), term: Term(2), conf_state: Some(conf_state) };
        let start = LogStart::of_record(&record).unwrap();
        assert_eq!(start.restore_members(&mut state_machine, &entries), Ok(false));
        assert_eq!(*state_machine.membership, rows);
    }

    #[test]
    fn members_that_cannot_be_known_are_an_error() {
        let rows = membership(&[(1, false)], &[]);
        let mut state_machine = loaded(5, rows.clone());
        let error = |start: LogStart, state_machine: &mut StateMachine| {
            start.restore_members(state_machine, &[]).unwrap_err().to_string()
        };
        assert!(error(snapshot(5, &[1, 7], &[], Some(&rows)), &mut state_machine).contains("member 7 takes part"));
        assert!(error(snapshot(5, &[1], &[1], Some(&rows)), &mut state_machine).contains("member 1"));
        assert_eq!(*state_machine.membership, rows);
    }

    #[test]
    fn the_log_knows_the_term_that_the_backend_lacks_or_has_wrong() {
        let mut entries = log(&[ConfChange::Add(member(1, false)), ConfChange::Add(member(2, false))]);
        entries[1].term = 5;
        for stored in [Term(0), Term(5), Term(5 | 1 << 40)] {
            let mut state_machine = StateMachine::default();
            for index in 1..=2 {
                let _ = state_machine.apply_conf_change(Index(index), stored, ConfChange::Promote(MemberId(99)), 1);
            }
            LogStart::default().restore_members(&mut state_machine, &entries).unwrap();
            assert_eq!(state_machine.applied_term(), Term(5));
        }
    }
}
