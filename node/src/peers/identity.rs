//! Detects members whose data has been replaced or lost, before any raft message is exchanged.
//!
//! Each request for a message stream, and each answer, carries the identities of the data directories that its sender
//! knows, including the sender's own ([`IDENTITIES`]). Both sides compare them with what they remember. They are in
//! conflict if
//! - a member was set up anew with its old flags, or from a backup, while others kept running;
//! - the cluster was set up anew while one of its old members was away.
//!
//! A directory that etcd wrote has no identity yet. It is in conflict with any cluster in which its member has never
//! run ([`HAVE_RUN`]).
//!
//! Members in conflict exchange no raft message. A member stops if the conflict leaves it without a quorum
//! ([`verdict`]), because it would serve data that differs from that of the others.
//!
//! etcd's members send no such headers. They are accepted as they are.
use std::time::Duration;

use detcd_core::{limits::Limits, state_machine::membership::Membership, types::MemberId};
use http::{HeaderMap, request::Builder};

use super::{Context, Peer, cluster_id, hex};
use crate::{
    error::Failure,
    runtime::tasks,
    storage::directory_id::{DirectoryId, Identities, Identity, Sender},
};

/// The header with the identities that the sender knows: `MEMBER=DIRECTORY.RUN,MEMBER=DIRECTORY.RUN`, in hexadecimal.
pub const IDENTITIES: &str = "X-Detcd-Identities";
/// The header with the sender's [`DirectoryId::runs`].
const RUNS: &str = "X-Detcd-Runs";
/// The header with the revision at which the sender's log began, if it knows that: see [`DirectoryId::first_revision`].
const FIRST_REVISION: &str = "X-Detcd-First-Revision";
/// The header with the members that have run in the sender's cluster, according to the entries that the sender has
/// applied: `MEMBER,MEMBER`, in hexadecimal. It is sent only by members that have been in the cluster from the
/// beginning.
const HAVE_RUN: &str = "X-Detcd-Have-Run";

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Conflict {
    #[error("it knows this member with another data directory")]
    Own,
    #[error("it knows this member with a newer copy of its data directory")]
    OlderCopy,
    #[error("this member has never run in its cluster, although this member's data says otherwise")]
    NeverRan,
    #[error("it runs on another data directory than before")]
    Peer,
    #[error("it knows member {0} with another data directory than this member does")]
    Other(MemberId),
    #[error("its cluster began with revision {theirs}, this member's with {own}: they were not restored alike")]
    FirstRevision { own: i64, theirs: i64 },
}

/// A conflict with a peer. `first` and `last` are the times at which it was first and last observed, by this member's
/// clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Seen {
    conflict: Conflict,
    first: Duration,
    last: Duration,
}

/// Returns the value of [`IDENTITIES`] that this member sends. Removed members are left out, because their ids are
/// never reused.
pub fn identities(own: MemberId, directory: &DirectoryId, is_removed: impl Fn(MemberId) -> bool) -> String {
    let mut ids = directory.peers();
    ids.retain(|member, _| !is_removed(*member));
    ids.insert(own, directory.own());
    let ids = ids.iter().map(|(member, id)| format!("{member}={:x}.{:x}", id.directory, id.run));
    ids.collect::<Vec<_>>().join(",")
}

pub fn add_to_request(context: &Context, mut request: Builder) -> Builder {
    request.headers_mut().into_iter().for_each(|headers| add_to(context, headers));
    request
}

pub fn add_to_answer(context: &Context, headers: &mut HeaderMap) {
    headers.insert("X-Server-From", context.member.to_string().parse().expect("hexadecimal digits"));
    add_to(context, headers);
}

fn add_to(context: &Context, headers: &mut HeaderMap) {
    let membership = context.table.lock().membership.clone();
    let identities = identities(context.member, &context.directory, |member| membership.is_removed(member));
    headers.insert(IDENTITIES, identities.parse().expect("hexadecimal digits"));
    headers.insert(RUNS, context.directory.runs().into());
    if let Some(first) = context.directory.first_revision() {
        headers.insert(FIRST_REVISION, first.into());
        let applied = context.handle.membership();
        let have_run =
            Vec::from_iter(applied.members().filter(|member| member.has_run()).map(|member| member.id.to_string()));
        headers.insert(HAVE_RUN, have_run.join(",").parse().expect("hexadecimal digits"));
    }
}

/// Returns the identities that the sender of these headers knows, including the sender's own. The result is empty if
/// the sender runs etcd.
pub fn known_to(headers: &HeaderMap) -> Identities {
    headers.get(IDENTITIES).and_then(|header| parse(header.to_str().ok()?)).unwrap_or_default()
}

fn parse(header: &str) -> Option<Identities> {
    let number = |text: &str| u64::from_str_radix(text, 16).ok();
    let identity = |pair: &str| {
        let (member, identity) = pair.split_once('=')?;
        let (directory, run) = identity.split_once('.')?;
        Some((MemberId(number(member)?), Identity { directory: number(directory)?, run: number(run)? }))
    };
    header.split(',').map(identity).collect()
}

/// Compares what a peer's request or answer says with what this member remembers. Raft messages may be exchanged with
/// the peer only if this returns `Ok`.
pub fn check(context: &Context, peer: &Peer, headers: &HeaderMap) -> Result<(), String> {
    // Skip the comparison if the peer sends no identities, or belongs to another cluster (for example because it was
    // started with wrong flags). Another cluster's identities say nothing about this one.
    if !headers.contains_key(IDENTITIES) || cluster_id(headers) != Some(context.cluster) {
        return Ok(());
    }
    // The sender is not the member that was expected at this URL. Do not compare identities with it: it may be running
    // on a copy of this member's data directory, and would then seem to know a newer run of this member.
    if let Some(other) = hex(headers, "X-Server-From").map(MemberId).filter(|sender| *sender != peer.id) {
        return Err(format!("member {other} runs in its place; check its peer URLs and its data directory"));
    }
    let theirs = current_identities(context, headers);
    let conflict = find_conflict(context.member, &context.directory, first_revision(headers), peer.id, &theirs);
    let conflict = conflict.or_else(|| never_ran(context.member, &context.directory, headers));
    peer.set_conflict(conflict, context.host.clock.now());
    conflict.map_or(Ok(()), |conflict| Err(conflict.to_string()))
}

/// Compares the identities in a peer's headers with those that this member remembers, and returns any conflict. Unlike
/// [`check`], it can be called before the member is running.
pub fn conflict(own: MemberId, directory: &DirectoryId, peer: MemberId, headers: &HeaderMap) -> Option<Conflict> {
    find_conflict(own, directory, first_revision(headers), peer, &known_to(headers))
        .or_else(|| never_ran(own, directory, headers))
}

/// Returns a conflict if this data directory was just taken over from etcd, but the peer says that this member has
/// never run. A peer that lags very far behind makes the same claim. Such a peer is refused too, until it has caught up
/// or a quorum has accepted this member.
fn never_ran(own: MemberId, directory: &DirectoryId, headers: &HeaderMap) -> Option<Conflict> {
    let mut have_run = headers.get(HAVE_RUN).filter(|_| directory.is_just_from_etcd())?.to_str().ok()?.split(',');
    (!have_run.any(|id| id == own.to_string())).then_some(Conflict::NeverRan)
}

fn first_revision(headers: &HeaderMap) -> Option<i64> {
    headers.get(FIRST_REVISION)?.to_str().ok()?.parse().ok()
}

/// Remembers the identity of a peer that has accepted this member. It must not be remembered any earlier. The peer may
/// be running on an older copy of its data directory, and can only find that out from the identity that the other
/// members remember for it. Raft messages are read from a peer only after this returns `Ok`.
pub async fn remember(context: &Context, peer: &Peer, headers: &HeaderMap) -> Result<(), String> {
    if !headers.contains_key(IDENTITIES) {
        return Ok(());
    }
    let mut theirs = current_identities(context, headers);
    if !theirs.contains_key(&peer.id) {
        return Err(format!("its header {IDENTITIES} does not have its own identity"));
    }
    let membership = context.table.lock().membership.clone();
    theirs.retain(|member, _| *member == peer.id || *member != context.member && membership.get(*member).is_some());
    let runs = headers.get(RUNS).and_then(|runs| runs.to_str().ok()?.parse().ok());
    let sender = Some(Sender { member: peer.id, runs });
    // Write in a separate task, so that a broken connection cannot leave a half-written file.
    let directory = context.directory.clone();
    let remembered =
        tasks::spawn_for(async move { directory.remember(&theirs, sender, |id| membership.is_removed(id)).await })
            .await;
    match remembered.map_err(|_| "the member is stopping")?.map_err(|error| error.to_string()) {
        Ok(true) => Ok(()),
        Ok(false) => Err("another peer has just told of another data directory".to_owned()),
        Err(error) => Err(format!("its data directory cannot be remembered: {error}")),
    }
}

/// Returns the identities that the sender knows, without removed members, whose ids are never reused.
fn current_identities(context: &Context, headers: &HeaderMap) -> Identities {
    let (mut identities, membership) = (known_to(headers), context.table.lock().membership.clone());
    identities.retain(|member, _| !membership.is_removed(*member));
    identities
}

fn find_conflict(
    own: MemberId,
    directory: &DirectoryId,
    first_revision: Option<i64>,
    peer: MemberId,
    theirs: &Identities,
) -> Option<Conflict> {
    match theirs.get(&own) {
        Some(identity) if identity.directory != directory.own().directory => return Some(Conflict::Own),
        Some(identity) if !directory.knows_run(identity.run) => return Some(Conflict::OlderCopy),
        _ => {}
    }
    if let (Some(own), Some(theirs)) = (directory.first_revision(), first_revision)
        && own != theirs
    {
        return Some(Conflict::FirstRevision { own, theirs });
    }
    let known = directory.peers();
    let differs = |member: &MemberId| {
        let both = (known.get(member), theirs.get(member));
        matches!(both, (Some(known), Some(theirs)) if known.directory != theirs.directory)
    };
    if differs(&peer) { Some(Conflict::Peer) } else { known.keys().copied().find(differs).map(Conflict::Other) }
}

impl Conflict {
    /// Returns the advice for the operator of a member that has stopped because of this conflict.
    fn advice(self) -> &'static str {
        match self {
            Conflict::OlderCopy => {
                "if old copies were put back on most members, stop all, start the one with the newest copy once with \
                 --force-new-cluster, and add the others anew (\"The quorum is lost\" in the runbook); otherwise"
            }
            Conflict::NeverRan => {
                "if the others were started with a wrong or empty --data-dir, stop them, and start them on their true data; otherwise"
            }
            _ => "stop the members that were left over from an older cluster, or if this is one,",
        }
    }
}

impl Peer {
    fn set_conflict(&self, conflict: Option<Conflict>, now: Duration) {
        let mut seen = self.conflict.lock();
        let first = seen.map_or(now, |seen| seen.first);
        *seen = conflict.map(|conflict| Seen { conflict, first, last: now });
    }

    /// Returns the conflict with this peer, if it has lasted for at least `directory_conflict_ms` and is still being
    /// observed.
    pub(super) fn lasting_conflict(&self, now: Duration, limits: &Limits) -> Option<Conflict> {
        let Seen { conflict, first, last } = (*self.conflict.lock())?;
        let lasts = (last.saturating_sub(first)).as_millis() as u64 >= limits.directory_conflict_ms;
        // Peers redial ten times a second, so a conflict that has not been seen for this long is over.
        let is_over = (now.saturating_sub(last)).as_millis() as u64 >= limits.peer_read_timeout_ms;
        (lasts && !is_over).then_some(conflict)
    }
}

/// The decision whether this member is accepted or must stop, based on its connections and conflicts with peers.
#[derive(Debug, Default)]
pub struct Verdict {
    /// Whether a quorum exchanges raft messages with this member.
    pub is_accepted: bool,
    /// The failure with which this member must stop, if its data does not belong with the others'.
    pub failure: Option<Failure>,
}

/// Decides whether this member is accepted, or must stop.
///
/// A peer that remembers a newer copy of this member's directory proves that this member has lost data. A peer that
/// remembers a different directory normally proves the same. But if a quorum has accepted the current directory, that
/// peer is left over from an older cluster.
///
/// If a quorum is in conflict with this member, then this member is the one that is left over.
///
/// Each of `peers` comes with its lasting conflict, if it has one.
pub fn verdict<'a>(
    own: MemberId,
    membership: &Membership,
    peers: impl Iterator<Item = (&'a Peer, Option<Conflict>)>,
    was_accepted: bool,
) -> Verdict {
    let voters: Vec<_> = membership.voters().map(|voter| voter.id).collect();
    let quorum = voters.len() / 2 + 1;
    let (mut connected, mut conflicts) = (0, Vec::new());
    for (peer, conflict) in peers {
        let is_voter = voters.contains(&peer.id);
        if peer.incoming.since.lock().is_some() {
            connected += usize::from(is_voter);
        } else if let Some(conflict) = conflict {
            conflicts.push((peer, conflict, is_voter));
        }
    }
    // At least one peer must be connected, because a sole voter that accepts itself proves nothing.
    let is_accepted = connected > 0 && connected + usize::from(voters.contains(&own)) >= quorum;
    let proves_loss = |(_, conflict, _): &&(&Peer, Conflict, bool)| match conflict {
        Conflict::OlderCopy => true,
        Conflict::Own => !is_accepted && !was_accepted,
        _ => false,
    };
    let with_voters = conflicts.iter().filter(|(.., is_voter)| *is_voter).count();
    let with_quorum = conflicts.iter().find(|(.., is_voter)| *is_voter && with_voters >= quorum.max(2));
    let failure = conflicts.iter().find(proves_loss).or(with_quorum).map(|(peer, conflict, _)| Failure::ForeignData {
        member: own,
        peer: peer.id,
        url: peer.url(0),
        reason: conflict.to_string(),
        advice: conflict.advice(),
    });
    Verdict { is_accepted, failure }
}

#[cfg(test)]
mod tests {
    use std::{path::Path, sync::Arc};

    use detcd_core::state_machine::membership::{ConfChange, Member};

    use super::*;
    use crate::{shared::testing::Memory, storage::directory_id::Beginning};

    const OWN: MemberId = MemberId(1);
    const START: Duration = Duration::from_secs(100);
    const NOW: Duration = Duration::from_secs(102);

    async fn directory(known: &str) -> DirectoryId {
        let directory = DirectoryId::open(Arc::<Memory>::default(), Path::new("/data"), 7, Beginning::WithCluster(1))
            .await
            .unwrap();
        directory.remember(&parse(known).unwrap(), None, |_| false).await.unwrap();
        directory
    }

    #[tokio::test]
    async fn the_same_member_with_two_directories_is_a_conflict() {
        let directory = directory("2=b.1,3=c.1").await;
        let check = |theirs: &str, first_revision, conflict| {
            let found = find_conflict(OWN, &directory, first_revision, MemberId(2), &parse(theirs).unwrap());
            assert_eq!(found, conflict, "{theirs}");
        };
        let Identity { directory: own, run } = directory.own();
        check("2=b.1", Some(1), None);
        check(&format!("2=b.9,3=c.8,1={own:x}.{run:x}"), None, None);
        check(&format!("2=b.1,1=f.{run:x}"), None, Some(Conflict::Own));
        check(&format!("2=b.1,1={own:x}.f"), None, Some(Conflict::OlderCopy));
        check("2=f.1", None, Some(Conflict::Peer));
        check("2=b.1,3=f.1", None, Some(Conflict::Other(MemberId(3))));
        check("2=b.1", Some(9), Some(Conflict::FirstRevision { own: 1, theirs: 9 }));
    }

    enum State {
        Down,
        Connected,
        In(Conflict),
    }

    /// Returns whether member 1 stops with peers in these states.
    fn stops(states: &[State], was_accepted: bool) -> bool {
        let mut membership = Membership::default();
        for id in 1..=states.len() as u64 + 1 {
            let member = Member::initial("", vec![format!("http://n{id}:2380")], "token");
            membership.apply(ConfChange::Add(Member { id: MemberId(id), ..member })).unwrap();
        }
        let peers = states.iter().zip(2..).map(|(state, id)| {
            let peer = Peer::new(MemberId(id), Vec::new());
            match state {
                State::Down => {}
                State::Connected => *peer.incoming.since.lock() = Some(START),
                State::In(conflict) => [START, NOW].iter().for_each(|at| peer.set_conflict(Some(*conflict), *at)),
            }
            peer
        });
        let peers: Vec<_> = peers.collect();
        let peers = peers.iter().map(|peer| (peer, peer.lasting_conflict(NOW, &Limits::DEFAULT)));
        verdict(OWN, &membership, peers, was_accepted).failure.is_some()
    }

    #[test]
    fn a_member_stops_unless_it_shares_its_data_with_a_quorum() {
        use State::*;
        assert!(stops(&[In(Conflict::Own), Down], false));
        assert!(!stops(&[In(Conflict::Own), Connected], false), "a quorum accepts this member");
        assert!(!stops(&[In(Conflict::Own), Down], true), "a quorum accepted this member before");
        assert!(stops(&[In(Conflict::OlderCopy), Connected], true));
        // The peer's data directory has been replaced. So the peer has to stop, and this member does not.
        assert!(!stops(&[In(Conflict::Peer), Down], false));
        assert!(!stops(&[In(Conflict::Peer)], false), "one of two is no quorum");
        // The cluster was set up anew while this member was away.
        assert!(stops(&[In(Conflict::Peer), In(Conflict::Other(MemberId(2)))], false));
    }

    #[test]
    fn a_conflict_counts_while_it_lasts() {
        let (peer, limits) = (Peer::new(MemberId(2), Vec::new()), Limits::DEFAULT);
        peer.set_conflict(Some(Conflict::Peer), START);
        assert_eq!(peer.lasting_conflict(START, &limits), None, "it has just begun");
        peer.set_conflict(Some(Conflict::Peer), NOW);
        assert_eq!(peer.lasting_conflict(NOW, &limits), Some(Conflict::Peer));
        let later = NOW + Duration::from_millis(limits.peer_read_timeout_ms);
        assert_eq!(peer.lasting_conflict(later, &limits), None, "the peer is gone");
        peer.set_conflict(None, NOW);
        assert_eq!(peer.lasting_conflict(NOW, &limits), None);
    }
}
