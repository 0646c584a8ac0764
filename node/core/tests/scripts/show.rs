//! Shows outputs and messages as short lines of text.
use detcd_core::{
    event::{NodeEvent, Role},
    mvcc::{RangeEnd, Record},
    proto::raftpb,
    replica::{Answer, Output, Persist, Snapshot, SnapshotRecord},
    state_machine::{
        Response,
        command::{Command, LoggedCommand, Put},
    },
    types::MemberId,
    watch::{Canceled, Payload, WatchUpdate},
};
use prost::Message as _;

/// Numbers the contexts of read index requests in the order in which they appear. The contexts themselves are random.
#[derive(Default)]
pub struct Names {
    contexts: Vec<Vec<u8>>,
}

impl Names {
    fn context(&mut self, context: &[u8]) -> String {
        let known = self.contexts.iter().position(|known| known == context);
        let at = known.unwrap_or_else(|| {
            self.contexts.push(context.to_vec());
            self.contexts.len() - 1
        });
        format!("round {}", at + 1)
    }

    /// Shows an output. Returns `None` for outputs that traces leave out.
    pub fn output(&mut self, output: &Output) -> Option<String> {
        Some(match output {
            Output::Send(message) => {
                let mut bytes = Vec::new();
                message.encode(&mut bytes);
                let message = raftpb::Message::decode(&bytes[..]).expect("etcd can decode it");
                format!("sends {} {}", message.to(), self.message(&message))
            }
            Output::Persist(batch) => persist(batch),
            Output::Respond { ticket, answer: self::Answer { result, revision, .. } } => match result {
                Ok(response) => format!("answers #{ticket}: {}, revision {revision}", show_response(response)),
                Err(error) => format!("rejects #{ticket}: {error}{}", definite(error.is_definite())),
            },
            Output::ReadReady { ticket, result: Ok(()) } => format!("serves read #{ticket}"),
            Output::ReadReady { ticket, result: Err(error) } => format!("rejects read #{ticket}: {error}"),
            Output::Notify(update) => show_update(update),
            Output::Note(event) => show_event(event)?,
            Output::SendSnapshot { message, snapshot } => {
                format!("sends {} the snapshot of {}, in term {}", message.to(), position(snapshot), message.term())
            }
            Output::DropSnapshot { index } => format!("drops the snapshot of {index}"),
            Output::Compacted { previous, .. } => format!("hashes the history since the compaction at {previous}"),
            Output::Preview(_) => unreachable!("scripts make no previews"),
            Output::Apply(_) => "applies a long command aside".to_owned(),
            Output::Discard(_) | Output::LoggedIn(_) => return None,
            Output::Halt(halt) => format!("halts: {halt}"),
            Output::Removed => "ends, because it was removed".into(),
            Output::Stopped => "stops".into(),
        })
    }

    /// Formats a message for a trace, leaving out its sender and receiver.
    pub fn message(&mut self, message: &raftpb::Message) -> String {
        use raftpb::MessageType::*;
        let (index, term, commit) = (message.index(), message.term(), message.commit());
        let rejected = message.reject();
        match message.r#type() {
            MsgApp => {
                let after = format!("{index}/{}", message.log_term());
                format!("append of term {term} after {after}: {}; commit {commit}", entries(&message.entries))
            }
            MsgAppResp if rejected => format!("append rejected after {index}, try {}", message.reject_hint()),
            MsgAppResp => format!("append accepted up to {index}"),
            MsgPreVote => format!("pre-vote for term {term}, log to {index}/{}", message.log_term()),
            MsgVote => format!("vote for term {term}, log to {index}/{}", message.log_term()),
            MsgPreVoteResp => format!("pre-vote {} for term {term}", if rejected { "rejected" } else { "granted" }),
            MsgVoteResp => format!("vote {} for term {term}", if rejected { "rejected" } else { "granted" }),
            MsgHeartbeat => {
                format!("heartbeat of term {term}: commit {commit}{}", self.heartbeat_round(message.context()))
            }
            MsgHeartbeatResp => format!("heartbeat response of term {term}{}", self.heartbeat_round(message.context())),
            MsgReadIndex => format!("read index request{}", self.round(message.entries[0].data())),
            MsgReadIndexResp => format!("read index response: {index}{}", self.round(message.entries[0].data())),
            MsgTimeoutNow => format!("timeout now, term {term}"),
            MsgProp => format!("proposal: {}", entries(&message.entries)),
            other => format!("{other:?}"),
        }
    }

    /// Formats the read index round that a heartbeat belongs to. In heartbeats the leader puts a sequence number before
    /// the context of the request.
    fn heartbeat_round(&mut self, context: &[u8]) -> String {
        self.round(context.split_at_checked(8).map_or(context, |(_, context)| context))
    }

    fn round(&mut self, context: &[u8]) -> String {
        if context.is_empty() { String::new() } else { format!(", {}", self.context(context)) }
    }
}

fn definite(definite: bool) -> &'static str {
    if definite { " (never takes effect)" } else { " (may take effect)" }
}

fn persist(batch: &Persist) -> String {
    let mut parts = Vec::new();
    if let Some(SnapshotRecord { index, term, configuration }) = &batch.snapshot {
        parts.push(format!(
            "the snapshot of {index}/{term} ({})",
            members(&configuration.voters, &configuration.learners)
        ));
    }
    if let (Some(first), Some(last)) = (batch.entries.first(), batch.entries.last()) {
        let entry = |index, term| format!("{index}/{term}");
        let (first, last) = (entry(first.index, first.term), entry(last.index, last.term));
        parts.push(if first == last { format!("entry {first}") } else { format!("entries {first} to {last}") });
    }
    if let Some(state) = batch.hard_state {
        parts.push(format!("term {}, vote {}, commit {}", state.term, state.vote.unwrap_or_default(), state.commit));
    }
    format!("writes {}{}", parts.join("; "), if batch.sync { "" } else { " (no sync)" })
}

fn entries(entries: &[raftpb::Entry]) -> String {
    let show = |entry: &raftpb::Entry| match entry.index() {
        0 => entry_text(entry), // A proposal has no index yet.
        index => format!("{index}/{} {}", entry.term(), entry_text(entry)),
    };
    if entries.is_empty() { "no entries".into() } else { entries.iter().map(show).collect::<Vec<_>>().join(", ") }
}

fn entry_text(entry: &raftpb::Entry) -> String {
    match entry.r#type() {
        raftpb::EntryType::EntryConfChange => conf_change(entry.data()),
        _ => command(entry.data()),
    }
}

fn conf_change(data: &[u8]) -> String {
    use raftpb::ConfChangeType::*;
    let change = raftpb::ConfChange::decode(data).expect("etcd can decode it");
    let promotes = String::from_utf8_lossy(change.context()).contains("isPromote");
    let kind = match change.r#type() {
        ConfChangeAddNode if promotes => "promote",
        ConfChangeAddNode => "add",
        ConfChangeAddLearnerNode => "add learner",
        ConfChangeRemoveNode => "remove",
        ConfChangeUpdateNode => "update",
    };
    format!("{kind} {}", change.node_id())
}

fn position(snapshot: &Snapshot) -> String {
    format!("{}/{}", snapshot.0.applied(), snapshot.0.applied_term())
}

fn members(voters: &[MemberId], learners: &[MemberId]) -> String {
    let list = |ids: &[MemberId]| ids.iter().map(|id| id.to_string()).collect::<Vec<_>>().join(", ");
    match learners {
        [] => format!("voters {}", list(voters)),
        _ => format!("voters {}, learners {}", list(voters), list(learners)),
    }
}

fn command(data: &[u8]) -> String {
    if data.is_empty() {
        return "(empty)".into();
    }
    match LoggedCommand::decode(data.to_vec().into()).map(|logged| logged.command) {
        Ok(Ok(Command::Put(Put { key, value, .. }))) => format!("put {}={}", text(&key), text(&value)),
        Ok(Ok(Command::Delete(delete))) => {
            let end = if delete.range.end == RangeEnd::Single { "" } else { ".." };
            format!("delete {}{end}", text(&delete.range.start))
        }
        Ok(Ok(Command::ClusterVersion { version })) => format!("version {version}"),
        Ok(Ok(Command::MemberAttributes { member, name, .. })) => format!("{member} is {name}"),
        Ok(Ok(other)) => format!("{other:?}"),
        Ok(Err(error)) => format!("({error})"),
        Err(error) => format!("({error})"),
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn show_response(response: &Response) -> String {
    match response {
        Response::Put { .. } => "put".into(),
        Response::Done => "done".into(),
        Response::Members(membership) => {
            let configuration = membership.configuration();
            members(&configuration.voters, &configuration.learners)
        }
        Response::Delete { deleted, .. } => format!("deleted {deleted}"),
        other => format!("{other:?}"),
    }
}

fn show_update(update: &WatchUpdate) -> String {
    let WatchUpdate { watch, revision, payload, .. } = update;
    let payload = match payload {
        Payload::Created => "created".into(),
        Payload::Events(events) => events.iter().map(|event| show_record(&event.record)).collect::<Vec<_>>().join(", "),
        Payload::Progress => "progress".into(),
        Payload::Canceled(Canceled::ByClient) => "canceled".into(),
        Payload::Canceled(Canceled::Compacted(revision)) => format!("canceled: compacted up to {revision}"),
        Payload::Canceled(Canceled::Invalid(reason)) => format!("canceled: {reason}"),
    };
    format!("notifies watch {watch}: {payload} (now at {revision})")
}

fn show_record(record: &Record) -> String {
    let at = record.modified();
    match record.is_tombstone() {
        true => format!("delete {} @{at}", text(record.key())),
        false => format!("put {}={} @{at}", text(record.key()), text(&record.value_bytes())),
    }
}

fn show_event(event: &NodeEvent) -> Option<String> {
    Some(match event {
        NodeEvent::RoleChanged { role, term, leader } => {
            let role = match role {
                Role::Follower => "follows",
                Role::PreCandidate => "starts a pre-vote",
                Role::Candidate => "starts an election",
                Role::Leader => "leads",
            };
            let leader = leader.map_or_else(|| "unknown".into(), |leader| leader.to_string());
            format!("{role} in term {term}, leader {leader}")
        }
        NodeEvent::Committed { index } => format!("commits {index}"),
        NodeEvent::Applied { index, term, revision, .. } => format!("applies {index}/{term}, revision {revision}"),
        NodeEvent::ReadConfirmed { index, .. } => format!("confirms reads at index {index}"),
        NodeEvent::ConfChangeApplied { voters, learners, valid: true, .. } => {
            format!("has {}", members(voters, learners))
        }
        NodeEvent::ConfChangeApplied { valid: false, .. } => "rejects the conf change".into(),
        NodeEvent::SnapshotInstalled { index, term, revision, .. } => {
            format!("installs the snapshot of {index}/{term}, revision {revision}")
        }
        NodeEvent::LogCompacted { before } => format!("compacts its log up to {before}"),
        NodeEvent::LeaderTransferStarted { to } => format!("transfers leadership to {to}"),
        NodeEvent::DiskStalled { stalled_ms } => format!("has waited for its disk for {stalled_ms} ms"),
        _ => return None,
    })
}
