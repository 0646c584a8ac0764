//! The kinds of raft messages.
use std::fmt;

/// The kind of a raft message. No correct peer sends `TransferLeader` or one of the kinds after it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MessageKind {
    Propose,
    Append,
    AppendResponse,
    PreVote,
    PreVoteResponse,
    Vote,
    VoteResponse,
    Snapshot,
    Heartbeat,
    HeartbeatResponse,
    TimeoutNow,
    ReadIndex,
    ReadIndexResponse,
    TransferLeader,
    Hup,
    Beat,
    Unreachable,
    SnapshotStatus,
    CheckQuorum,
}

impl MessageKind {
    /// Whether this is a heartbeat or the response to one.
    pub fn is_about_heartbeat(self) -> bool {
        matches!(self, MessageKind::Heartbeat | MessageKind::HeartbeatResponse)
    }

    /// Whether this message asks for a vote or a pre-vote.
    pub fn asks_for_vote(self) -> bool {
        matches!(self, MessageKind::Vote | MessageKind::PreVote)
    }

    /// Whether this message answers a request for a vote or a pre-vote.
    pub fn answers_vote(self) -> bool {
        matches!(self, MessageKind::VoteResponse | MessageKind::PreVoteResponse)
    }

    /// Whether this is a request for a pre-vote or the response to one. Such a message may name a term that has not
    /// begun.
    pub fn is_about_pre_vote(self) -> bool {
        matches!(self, MessageKind::PreVote | MessageKind::PreVoteResponse)
    }
}

/// Formats the name that logs and reports use.
impl fmt::Display for MessageKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            MessageKind::Propose => "propose",
            MessageKind::Append => "append",
            MessageKind::AppendResponse => "append_response",
            MessageKind::PreVote => "pre_vote",
            MessageKind::PreVoteResponse => "pre_vote_response",
            MessageKind::Vote => "vote",
            MessageKind::VoteResponse => "vote_response",
            MessageKind::Snapshot => "snapshot",
            MessageKind::Heartbeat => "heartbeat",
            MessageKind::HeartbeatResponse => "heartbeat_response",
            MessageKind::TimeoutNow => "timeout_now",
            MessageKind::ReadIndex => "read_index",
            MessageKind::ReadIndexResponse => "read_index_response",
            MessageKind::TransferLeader => "transfer_leader",
            MessageKind::Hup => "hup",
            MessageKind::Beat => "beat",
            MessageKind::Unreachable => "unreachable",
            MessageKind::SnapshotStatus => "snapshot_status",
            MessageKind::CheckQuorum => "check_quorum",
        })
    }
}
