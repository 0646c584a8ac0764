//! Converts the events of the earlier release to the current types.
use detcd_core::{event as present_event, event::MessageKind, types as present_types};
use released_core::{
    event::{Members, NodeEvent, Role},
    types,
};

pub trait ToPresent {
    type Present;

    fn to_present(self) -> Self::Present;
}

macro_rules! to_present {
    ($($released:ty => $present:ty, |$value:pat_param| $result:expr;)*) => {$(
        impl ToPresent for $released {
            type Present = $present;

            fn to_present(self) -> $present {
                let $value = self;
                $result
            }
        }
    )*};
}

macro_rules! unchanged {
    ($($kind:ty),*) => { to_present! { $($kind => $kind, |value| value;)* } };
}

macro_rules! numbers {
    ($($name:ident)*) => { to_present! { $(types::$name => present_types::$name, |number| present_types::$name(number.0);)* } };
}

unchanged!(bool, u64, usize, String);
numbers!(Digest Index LeaseId MemberId PersistId RequestId Revision Term TraceId);

to_present! {
    Role => present_event::Role, |role| match role {
        Role::Follower => present_event::Role::Follower,
        Role::PreCandidate => present_event::Role::PreCandidate,
        Role::Candidate => present_event::Role::Candidate,
        Role::Leader => present_event::Role::Leader,
    };
    Box<Members> => Box<present_event::Members>, |members| Box::new(present_event::Members {
        voters: members.voters.to_present(),
        learners: members.learners.to_present(),
        removed: members.removed.to_present(),
    });
    Vec<types::MemberId> => Vec<present_types::MemberId>, |ids| ids.into_iter().map(ToPresent::to_present).collect();
    Option<(types::Index, types::Term)> => Option<(present_types::Index, present_types::Term)>,
        |position| position.map(|(index, term)| (index.to_present(), term.to_present()));
    Box<[(types::Term, u64)]> => Box<[(present_types::Term, u64)]>,
        |entries| entries.iter().map(|(term, hash)| (term.to_present(), *hash)).collect();
}

fn optional(member: types::MemberId) -> Option<present_types::MemberId> {
    present_types::MemberId::unless_zero(member.0)
}

fn message_kind(name: &str) -> MessageKind {
    use MessageKind::*;
    let requests = [Propose, Append, PreVote, Vote, Snapshot, Heartbeat, TimeoutNow, ReadIndex];
    let responses = [AppendResponse, PreVoteResponse, VoteResponse, HeartbeatResponse, ReadIndexResponse];
    requests.into_iter().chain(responses).find(|kind| kind.to_string() == name).expect("a correct member has sent it")
}

macro_rules! events {
    ($($name:ident($($field:ident)* $(; $other:ident = $value:expr)?))*) => {
        to_present! {
            NodeEvent => present_event::NodeEvent, |event| match event {
                $(NodeEvent::$name { $($field,)* $($other)? } => {
                    present_event::NodeEvent::$name { $($field: $field.to_present(),)* $($other: $value)? }
                })*
                // The release does not report the number of entries.
                NodeEvent::Sent { to, kind, term, index, commit, rejects } => present_event::NodeEvent::Sent {
                    to: to.to_present(),
                    kind: message_kind(kind),
                    term: term.to_present(),
                    index: index.to_present(),
                    commit: commit.to_present(),
                    entries: 0,
                    rejects,
                },
            };
        }
    };
}

events! {
    Recovered(term commit before last entries applied revision digest members; vote = optional(vote))
    RoleChanged(role term; leader = optional(leader))
    Proposed(trace request)
    Appended(index term hash)
    ConfChangeAppended(index)
    LogRestarted(index term)
    PersistStarted(persist term commit last snapshot; vote = optional(vote))
    Persisted(persist)
    Received(from term index rejects; kind = message_kind(kind))
    Committed(index)
    Applied(index term request revision digest)
    LongCommandStarted(index work)
    ConfChangeApplied(index voters learners valid)
    SnapshotInstalled(index term revision digest members)
    SnapshotSent(to index)
    SnapshotReported(to delivered)
    SnapshotReceived(from index)
    SnapshotRejected(reason)
    LogCompacted(before)
    CheckpointStarted(index)
    CheckpointDone(index)
    CheckpointFailed(index reason)
    SegmentRemoved(sequence)
    LeaderTransferStarted(to)
    Removed()
    Acknowledged(request index)
    Rejected(request definite)
    ReadConfirmed(index term)
    SegmentStarted(sequence first)
    PeerConnected(peer)
    PeerLost(peer)
    LeaseExpired(lease request)
    DiskStalled(stalled_ms)
    Serving()
    Stopped(reason)
}
