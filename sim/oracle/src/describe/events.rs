//! Describes events in words, as a subject and what it does. Members appear as their ids, which
//! [`Names`](super::names::Names) replaces.
//!
//! If the descriptions of two events differ only in their numbers, they are the same kind of event.
use std::fmt;

use detcd_history::{
    Awaited, CHANGE_TRACE, Change, ChangeKind, Damage, Event, Host, LeaseAnswer, Nanos, NodeNumber, OpId,
    OperationPhase, OperatorError, OperatorRequest, Outcome, Phase, ProgramEvent, Queue, Text, Watched, WatcherId,
    node::{MemberId, Members, NodeEvent, Role, TraceId},
};

use super::calls;

/// The most characters that are shown of what a program prints or sends.
const PRINTED_CHARS_MAX: usize = 1_000;

/// The actor of an event.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// The run as a whole.
    Run,
    Faults,
    Operator,
    Network,
    Node(NodeNumber),
    Client(u64),
    /// A program that runs alongside the members, identified by its name.
    Program(Text),
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Subject::Run => f.write_str("run"),
            Subject::Faults => f.write_str("fault"),
            Subject::Operator => f.write_str("operator"),
            Subject::Network => f.write_str("network"),
            Subject::Node(node) => node.fmt(f),
            Subject::Client(client) => write!(f, "c{client}"),
            Subject::Program(name) => f.write_str(name),
        }
    }
}

/// Describes an event as a subject and a text, such as `n3` and `applies entry 7, revision 5`.
pub fn event(event: &Event) -> (Subject, String) {
    match event {
        Event::Node { node, event } => (Subject::Node(*node), node_event(event)),
        Event::Call { op, client, node, request, token, requires_leader } => {
            let metadata = calls::metadata(token, *requires_leader);
            (Subject::Client(*client), format!("{op} calls {node}{metadata}: {}", calls::request(request)))
        }
        Event::Return { op, outcome } => (Subject::Client(op.client()), format!("{op} {}", self::outcome(outcome))),
        Event::Watch { watcher, what } => (Subject::Client(watcher.client()), watch(*watcher, what)),
        Event::OwnWrite { node, request, write } => {
            (Subject::Node(*node), format!("writes by itself, as request {request:x}: {}", calls::request(write)))
        }
        Event::OnBehalf { node, request, identity } => (
            Subject::Node(*node),
            format!("has request {request:x} in the name of {}", calls::identity(Some(identity))),
        ),
        Event::ProgressAsked { client, .. } => {
            (Subject::Client(*client), "asks for the progress of its watches".into())
        }
        Event::LeaseAnswer { node, lease, told, .. } => (Subject::Node(*node), lease_told(*lease, *told)),
        Event::Accepted { node, change, .. } => {
            (Subject::Node(*node), format!("agrees to {}", operator_request(change)))
        }
        Event::PassedOn { node, request } => (Subject::Node(*node), format!("passes request {request:x} on")),
        Event::AskedToStop { node } => (Subject::Node(*node), "is asked to stop".into()),
        Event::Tables { node, index, .. } => (Subject::Node(*node), format!("shows its tables after entry {index}")),
        Event::Tick { node, .. } => (Subject::Node(*node), "ticks".into()),
        Event::Waited { node, request, ticks, has_timed_out, .. } => waited(*node, *request, *ticks, *has_timed_out),
        Event::Moved { node, peer_url } => (Subject::Node(*node), format!("moves to {peer_url}")),
        Event::Linked { pairs } => (Subject::Network, format!("{} pairs of machines can talk", pairs.len())),
        Event::LargeEntry { node, index, bytes } => (Subject::Node(*node), format!("has {bytes} bytes at {index}")),
        Event::Queued { node, queue, waiting } => (Subject::Node(*node), queued(*waiting, *queue)),
        Event::WrongDirectory { node, .. } => {
            (Subject::Node(*node), "has another data directory than in its last run".into())
        }
        Event::Drift { node, ppm } => (Subject::Node(*node), format!("has a clock that gains {ppm} µs a second")),
        Event::Started { node, member } => (Subject::Node(*node), format!("starts as member {member:x}")),
        Event::Killed { node, power_loss: true } => (Subject::Node(*node), "loses power".into()),
        Event::Killed { node, power_loss: false } => (Subject::Node(*node), "is killed".into()),
        Event::Exited { node, kind } => (Subject::Node(*node), format!("ends by itself: {kind:?}")),
        Event::OwnCluster { node } => (Subject::Node(*node), "is in a cluster of its own".into()),
        Event::Tampered { node, damage } => (Subject::Node(*node), self::damage(*damage).into()),
        Event::Unsynced { node, persist, what } => (
            Subject::Node(*node),
            format!("reports batch {persist} as durable, but a power loss could still take a part of its log: {what}"),
        ),
        Event::Store { node, revision, .. } => (Subject::Node(*node), format!("has a store with revision {revision}")),
        Event::OperatorCall { change, node, what } => {
            (Subject::Operator, format!("change {change} asks {node} to {}", operator_request(what)))
        }
        Event::OperatorLists => (Subject::Operator, "lists the members".into()),
        Event::OperatorReturn { change, outcome } => operator_return(*change, outcome.as_ref().err()),
        Event::Fault { fault, on, .. } => (Subject::Faults, format!("{fault} {}", if *on { "begins" } else { "ends" })),
        Event::Healthy { nodes, .. } if nodes.is_empty() => (Subject::Run, "faults affect every quorum".into()),
        Event::Healthy { nodes, .. } => (Subject::Run, format!("no fault affects this quorum: {}", list(nodes))),
        Event::Silent { nodes: [from, to], .. } => {
            (Subject::Network, format!("a connection from {from} to {to} is silent"))
        }
        Event::Delayed { from, to, until } => (Subject::Network, lost_packet(*from, *to, *until)),
        Event::Phase(phase) => (Subject::Run, self::phase(*phase).into()),
        Event::Trial { subject, got, .. } => (Subject::Operator, format!("tries {subject}: {}", first_line(got))),
        Event::Copied { node, last, backup, .. } => {
            (Subject::Operator, format!("starts a copy of {node} with entries up to {last}: {}", calls::body(backup)))
        }
        Event::Note { program, text } => (Subject::Program(program.clone()), text.to_string()),
        Event::Program { program, what } => (Subject::Program(program.clone()), program_event(what)),
        Event::Changed { node, change } => changed(*node, change),
    }
}

fn phase(phase: Phase) -> &'static str {
    match phase {
        Phase::Safety => "the run begins; faults may occur",
        Phase::Recovery => "the faults are over; the cluster must recover",
        Phase::Over => "the run is over",
    }
}

fn changed(node: NodeNumber, Change { revision, key, kind, difference, writer, .. }: &Change) -> (Subject, String) {
    let verb = match kind {
        ChangeKind::Created => "creates",
        ChangeKind::Updated => "updates",
        ChangeKind::Deleted => "deletes",
    };
    let colon = if difference.is_empty() { "" } else { ": " };
    let text = printable(&format!("{verb} {key} at revision {revision}{colon}{difference}"), PRINTED_CHARS_MAX);
    match writer {
        Some((machine, _)) => (Subject::Program(machine.clone()), text),
        None => (Subject::Node(node), format!("applies a write that {text}")),
    }
}

fn operator_return(change: u64, error: Option<&OperatorError>) -> (Subject, String) {
    let Some(error) = error else { return (Subject::Operator, format!("change {change} is done")) };
    let may_follow = if error.definite { "" } else { " (it may still be done)" };
    (Subject::Operator, format!("change {change} failed: {}{may_follow}", error.why))
}

fn waited(node: NodeNumber, request: Awaited, ticks: u64, has_timed_out: bool) -> (Subject, String) {
    let verb = if has_timed_out { "gives up on" } else { "still has" };
    (Subject::Node(node), format!("{verb} {} after {ticks} ticks", awaited(request)))
}

pub fn awaited(request: Awaited) -> &'static str {
    match request {
        Awaited::Write => "a write",
        Awaited::Read => "a linearizable read",
        Awaited::Lease => "a request about a lease",
        Awaited::ConfChange => "a membership change",
        Awaited::Transfer => "a leader transfer",
    }
}

fn damage(damage: Damage) -> &'static str {
    match damage {
        Damage::Rot => "has a damaged disk from now on",
        Damage::Replaced => "has other data on its disk from now on",
    }
}

fn lost_packet(from: Host, to: Host, until: Nanos) -> String {
    let [from, to] = [from, to].map(|host| match host {
        Host::Node(node) => node.to_string(),
        Host::Client(client) => format!("c{client}"),
    });
    format!("loses a packet from {from} to {to}; it is sent again and arrives at {until}")
}

fn queued(waiting: usize, kind: Queue) -> String {
    format!("has over {waiting} {}", queue(kind))
}

pub fn queue(queue: Queue) -> &'static str {
    match queue {
        Queue::Writes => "unanswered writes",
        Queue::Reads => "unanswered reads",
        Queue::WatchBytes => "undelivered bytes of a watch stream",
    }
}

fn lease_told(lease: i64, told: LeaseAnswer) -> String {
    match told {
        LeaseAnswer::Renewed => format!("renews lease {lease:x}"),
        LeaseAnswer::TimeLeft { seconds } => format!("tells that lease {lease:x} has {seconds} s left"),
        LeaseAnswer::Missing => format!("tells that there is no lease {lease:x}"),
    }
}

fn program_event(event: &ProgramEvent) -> String {
    match event {
        ProgramEvent::Started => "starts".into(),
        ProgramEvent::Ended { how } => how.to_string(),
        ProgramEvent::Printed { line } => format!("prints: {}", printable(line, PRINTED_CHARS_MAX)),
        ProgramEvent::Call { number, peer, request, .. } => {
            format!("call {number} to {peer}: {}", printable(request, PRINTED_CHARS_MAX))
        }
        ProgramEvent::Answer { number, answer } => {
            format!("call {number} is told: {}", printable(answer, PRINTED_CHARS_MAX))
        }
        ProgramEvent::CallFailed { number, why } => format!("call {number} {}", printable(why, PRINTED_CHARS_MAX)),
        ProgramEvent::NotConnected { peer, why } => format!("cannot connect to {peer}: {why}"),
        ProgramEvent::Disconnected { peer, why } => format!("loses its connection to {peer}, which {why}"),
        ProgramEvent::Watching { key } => format!("watches {}", watched_key(key)),
        ProgramEvent::WatchBehind { key } => format!("falls behind in its watch of {}", watched_key(key)),
        ProgramEvent::Unaware { number, key, seen, current } => unaware(*number, key, *seen, *current),
        ProgramEvent::Denied { permission, .. } => format!("lacks the permission to {permission}"),
        ProgramEvent::WatchEnded { key, .. } => format!("no longer watches {}", watched_key(key)),
        ProgramEvent::LeaseExpired { lease } => format!("loses its lease {lease:x}, which has expired"),
        ProgramEvent::Asserted { assertion, is_satisfied } => {
            let verb = if *is_satisfied { "satisfies" } else { "declares" };
            format!("{verb} the assertion {}", printable(assertion, PRINTED_CHARS_MAX))
        }
        ProgramEvent::Entered { check } => format!("enters {check}"),
        ProgramEvent::Left { check } => format!("leaves {check}"),
        ProgramEvent::Wrote { check, token } => format!("writes to {check} with token {token}"),
        ProgramEvent::Applied { check, what } => format!("applies {check} {what}"),
        ProgramEvent::Listening { port } => format!("listens on port {port}"),
        ProgramEvent::FileOp { operation, path } => {
            format!("begins {operation} of {}", printable(path, PRINTED_CHARS_MAX))
        }
        ProgramEvent::Lost { what, .. } => format!("loses {}", printable(what, usize::MAX)),
        ProgramEvent::Missed { path, .. } => {
            format!("asks for {}, which the power loss has changed", printable(path, PRINTED_CHARS_MAX))
        }
        ProgramEvent::Operation { number, phase, text, .. } => {
            let verb = if *phase == OperationPhase::Called { "calls" } else { "returns:" };
            format!("#{number} {verb} {}", printable(text, PRINTED_CHARS_MAX))
        }
        ProgramEvent::Failed { why, .. } => format!("fails the run: {why}"),
    }
}

fn unaware(call: u64, key: &str, seen: Option<i64>, current: i64) -> String {
    let key = printable(key, PRINTED_CHARS_MAX);
    let view = seen.map_or(format!("does not show {key} yet"), |seen| format!("shows {key} at revision {seen}"));
    format!("writes in call {call} while its watch {view}, but revision {current} is current")
}

fn watched_key(key: &str) -> String {
    if key.is_empty() { "all keys".into() } else { printable(key, PRINTED_CHARS_MAX) }
}

/// Returns the first line of a text. The full text can be long, such as a whole HTTP page.
fn first_line(text: &str) -> String {
    printable(text.split('\n').next().unwrap_or_default(), 200)
}

fn printable(text: &str, chars_max: usize) -> String {
    let replace = |character: char| match character {
        '\t' => ' ',
        _ if character.is_control() => char::REPLACEMENT_CHARACTER,
        _ => character,
    };
    text.chars().take(chars_max).map(replace).collect()
}

/// Describes what a member does, such as `applies entry 7, revision 5`.
fn node_event(event: &NodeEvent) -> String {
    match event {
        NodeEvent::Recovered { term, vote, commit, before, last, entries, applied, revision, members, .. } => format!(
            "has read its log: term {}, {}, {}, committed to {}, applied to {}, revision {}; {}",
            term.0,
            self::vote(*vote),
            self::entries(before.0, last.0, entries.last().map_or(0, |(term, _)| term.0)),
            commit.0,
            applied.0,
            revision.0,
            self::members(members)
        ),
        NodeEvent::RoleChanged { role: Role::Leader, term, .. } => format!("leads in term {}", term.0),
        NodeEvent::RoleChanged { role: Role::Candidate, term, .. } => format!("is a candidate in term {}", term.0),
        NodeEvent::RoleChanged { role: Role::PreCandidate, term, .. } => {
            format!("is a pre-candidate in term {}", term.0)
        }
        NodeEvent::RoleChanged { term, leader: None, .. } => format!("knows no leader in term {}", term.0),
        NodeEvent::RoleChanged { term, leader: Some(leader), .. } => {
            format!("follows {:x} in term {}", leader.0, term.0)
        }
        NodeEvent::Proposed { request, .. } => {
            format!("proposes request {:x}", request.0)
        }
        NodeEvent::Appended { index, term, .. } => format!("appends entry {} of term {}", index.0, term.0),
        NodeEvent::ConfChangeAppended { index } => format!("appends a conf change as entry {}", index.0),
        NodeEvent::LogRestarted { index, term } => {
            format!("replaces its log by a snapshot up to entry {} of term {}", index.0, term.0)
        }
        NodeEvent::PersistStarted { persist, term, vote, commit, last, snapshot } => {
            let entries = last.map(|(index, term)| format!(", entries to {} of term {}", index.0, term.0));
            let snapshot = snapshot.map(|(index, _)| format!(", snapshot up to entry {}", index.0));
            let parts = snapshot.into_iter().chain(entries).collect::<String>();
            let vote = self::vote(*vote);
            format!("writes batch {}: term {}, {vote}, committed to {}{parts}", persist.0, term.0, commit.0)
        }
        NodeEvent::Persisted { persist } => format!("reports batch {} as durable", persist.0),
        NodeEvent::Sent { to, kind, term, index, commit, rejects, .. } => {
            format!("sends {kind} to {:x}{}", to.0, message(term.0, index.0, commit.0, *rejects))
        }
        NodeEvent::Received { from, kind, term, index, rejects } => {
            format!("receives {kind} from {:x}{}", from.0, message(term.0, index.0, 0, *rejects))
        }
        NodeEvent::Committed { index } => format!("knows that entry {} is committed", index.0),
        NodeEvent::Applied { index, request, revision, .. } if request.0 == 0 => {
            format!("applies entry {}, revision {}", index.0, revision.0)
        }
        NodeEvent::Applied { index, request, revision, .. } => {
            format!("applies entry {} with request {:x}, revision {}", index.0, request.0, revision.0)
        }
        NodeEvent::ConfChangeApplied { index, valid: false, .. } => {
            format!("applies the conf change in entry {}, which is invalid", index.0)
        }
        NodeEvent::ConfChangeApplied { index, voters, learners, .. } => {
            format!("applies the conf change in entry {}; {}", index.0, members_of(voters, learners))
        }
        other => rare_node_event(other),
    }
}

/// Describes the remaining node events: snapshots, files, connections, and answers to clients.
fn rare_node_event(event: &NodeEvent) -> String {
    match event {
        NodeEvent::SnapshotInstalled { index, revision, .. } => {
            format!("installs the snapshot up to entry {}, revision {}", index.0, revision.0)
        }
        NodeEvent::SnapshotSent { to, index } => format!("sends the snapshot up to entry {} to {:x}", index.0, to.0),
        NodeEvent::SnapshotReported { to, delivered: true } => format!("has sent a snapshot to {:x}", to.0),
        NodeEvent::SnapshotReported { to, delivered: false } => format!("could not send a snapshot to {:x}", to.0),
        NodeEvent::SnapshotReceived { from, index } => {
            format!("has received the snapshot up to entry {} from {:x}", index.0, from.0)
        }
        NodeEvent::SnapshotRejected { reason } => format!("rejects a snapshot: {reason}"),
        NodeEvent::Previewed { index, request, revision, .. } => {
            format!("previews entry {} with request {:x}, revision {}", index.0, request.0, revision.0)
        }
        NodeEvent::LongCommandStarted { index, work } => {
            format!("applies entry {} on another thread: its work is estimated at {work} records", index.0)
        }
        NodeEvent::LogCompacted { before } => format!("drops the entries up to {} from memory", before.0),
        NodeEvent::CheckpointStarted { index } => format!("writes a checkpoint up to entry {}", index.0),
        NodeEvent::CheckpointDone { index } => format!("the checkpoint up to entry {} is durable", index.0),
        NodeEvent::CheckpointFailed { index, reason } => {
            format!("the checkpoint up to entry {} failed: {reason}", index.0)
        }
        NodeEvent::SegmentRemoved { sequence } => format!("deletes segment {sequence} of its log"),
        NodeEvent::LeaderTransferStarted { to } => format!("transfers its leadership to {:x}", to.0),
        NodeEvent::Removed => "learns that it was removed".into(),
        NodeEvent::Acknowledged { request, index } => {
            format!("acknowledges request {:x}, entry {}", request.0, index.0)
        }
        NodeEvent::Rejected { request, definite: true } => format!("rejects request {:x}", request.0),
        NodeEvent::Rejected { request, .. } => format!("gives up request {:x}, which may still take effect", request.0),
        NodeEvent::ReadConfirmed { index, term } => {
            format!(
                "may answer the waiting reads once entry {} is applied: term {} still has its leader",
                index.0, term.0
            )
        }
        NodeEvent::SegmentStarted { sequence, first } => {
            format!("begins segment {sequence} of its log with entry {}", first.0)
        }
        NodeEvent::PeerConnected { peer } => format!("is connected to {:x}", peer.0),
        NodeEvent::PeerLost { peer } => format!("has lost its connection to {:x}", peer.0),
        NodeEvent::LeaseExpired { lease, .. } => format!("revokes lease {:x}, which has expired", lease.0),
        NodeEvent::DiskStalled { stalled_ms } => {
            format!("gives up its leadership, because its disk has stood still for {stalled_ms} ms")
        }
        NodeEvent::HashReceived { from, revision, hash } => {
            format!("learns that the data of {:x} has the hash {hash} at revision {}", from.0, revision.0)
        }
        NodeEvent::Repairing { index, term } => {
            format!("repairs itself with a peer's snapshot at entry {} of term {}", index.0, term.0)
        }
        NodeEvent::Serving => "serves clients".into(),
        NodeEvent::Stopped { reason } => format!("stops: {reason}"),
        other => unreachable!("{} is described above", other.name()),
    }
}

/// Splits the description of a fault, `NAME/NUMBER [KIND] on TARGETS [(DETAILS)]`, into its id (`NAME/NUMBER`) and the
/// text that lists its targets. The user chooses the name, which may be any text, so the description is parsed from its
/// end. Returns `None` for faults that a test injects, because they have no id.
fn parts_of_fault(fault: &str) -> Option<(&str, &str)> {
    fault.rmatch_indices('/').find_map(|(slash, _)| {
        let (number, rest) = fault[slash + 1..].split_once(' ')?;
        number.parse::<u64>().ok()?;
        let targets = rest.strip_prefix("on ").or_else(|| rest.split_once(' ')?.1.strip_prefix("on "))?;
        Some((&fault[..slash + 1 + number.len()], targets))
    })
}

/// The id in the description of a fault, such as `kill/1`. For a fault without an id, returns the fault's kind.
pub fn id_of_fault(fault: &str) -> &str {
    parts_of_fault(fault).map_or_else(|| fault.split(' ').next().unwrap_or(fault), |(id, _)| id)
}

/// Returns the nodes or programs that a fault targets, such as `n2` and `n3` for `f1/1 kill on n2 n3 (torn = true)`.
pub fn targets_of_fault(fault: &str) -> impl Iterator<Item = &str> {
    let targets = parts_of_fault(fault).map(|(_, targets)| targets);
    // A fault that a test injects has a single machine as its target. The test may give that machine any name, so
    // everything after " on " is the name.
    let machine = fault.split_once(" on ").map(|(_, machine)| machine).filter(|_| targets.is_none());
    targets.unwrap_or_default().split_whitespace().take_while(|word| !word.starts_with('(')).chain(machine)
}

pub fn nodes_of_fault(fault: &str) -> impl Iterator<Item = NodeNumber> {
    targets_of_fault(fault).map_while(|word| word.strip_prefix('n')?.parse().ok().map(NodeNumber))
}

/// Describes the fields of a Raft message. Numbers that the message does not have are 0.
fn message(term: u64, index: u64, commit: u64, rejects: bool) -> String {
    let numbers = [("term", term), ("index", index), ("commit", commit)].into_iter().filter(|(_, number)| *number > 0);
    let numbers = numbers.map(|(name, number)| format!("{name} {number}"));
    let parts: Vec<_> = rejects.then(|| "REJECTS".to_owned()).into_iter().chain(numbers).collect();
    if parts.is_empty() { String::new() } else { format!(": {}", parts.join(", ")) }
}

/// Describes the log entries from `before + 1` to `last`. `term` is the term of the last entry.
pub fn entries(before: u64, last: u64, term: u64) -> String {
    if before == last {
        format!("no entries after {last}")
    } else {
        format!("entries {} to {last} (term {term})", before + 1)
    }
}

pub fn vote(vote: Option<MemberId>) -> String {
    vote.map_or_else(|| "no vote".into(), |vote| format!("vote for {vote}"))
}

/// Formats a trace id, such as `c4#6` for a client's call or `change 2` for an operator's call.
pub fn trace(TraceId(trace): TraceId) -> String {
    match trace & CHANGE_TRACE {
        0 => OpId(trace).to_string(),
        _ => format!("change {}", trace & !CHANGE_TRACE),
    }
}

fn members(Members { voters, learners, .. }: &Members) -> String {
    members_of(voters, learners)
}

fn members_of(voters: &[MemberId], learners: &[MemberId]) -> String {
    if voters.is_empty() {
        return "no members yet".into();
    }
    let ids = |ids: &[MemberId]| ids.iter().map(|id| format!("{:x}", id.0)).collect::<Vec<_>>().join(" ");
    let learners = if learners.is_empty() { String::new() } else { format!(", learners {}", ids(learners)) };
    format!("voters {}{learners}", ids(voters))
}

fn list(nodes: &[NodeNumber]) -> String {
    nodes.iter().map(NodeNumber::to_string).collect::<Vec<_>>().join(" ")
}

fn outcome(outcome: &Outcome) -> String {
    match outcome {
        Outcome::Ok(answer) if answer.member == 0 => format!("returns: {}", calls::answer(answer)),
        Outcome::Ok(answer) => format!("returns: {}, from {:x}", calls::answer(answer), answer.member),
        Outcome::Failed(why) => format!("fails: {why}"),
        Outcome::Unknown(why) => format!("may have taken effect, or not: {why}"),
    }
}

fn watch(WatcherId(watcher): WatcherId, what: &Watched) -> String {
    match what {
        Watched::Asked { node, watch, .. } => {
            let start = if watch.start == 0 { "now".into() } else { format!("revision {}", watch.start) };
            format!(
                "watch {watcher} asks {node}{} for {} from {start} on",
                calls::token(&watch.token),
                calls::keys(&watch.keys)
            )
        }
        Watched::Created { revision } => format!("watch {watcher} was created at revision {revision}"),
        Watched::Events { revision, events } => {
            let events = events.iter().map(calls::watched).collect::<Vec<_>>().join("; ");
            format!("watch {watcher} gets, at revision {revision}: {events}")
        }
        Watched::Progress { revision, .. } => format!("watch {watcher} has got everything up to revision {revision}"),
        Watched::Ended { reason, wanted: true, .. } => format!("watch {watcher} was cancelled: {reason}"),
        Watched::Ended { reason, .. } => format!("watch {watcher} has ended: {reason}"),
    }
}

pub fn operator_request(what: &OperatorRequest) -> String {
    match what {
        OperatorRequest::Add { url, learner: true } => format!("add the learner {url}"),
        OperatorRequest::Add { url, .. } => format!("add the voter {url}"),
        OperatorRequest::Promote { member } => format!("promote {member:x}"),
        OperatorRequest::Remove { member } => format!("remove {member:x}"),
        OperatorRequest::Update { member, urls } => {
            let urls = urls.iter().map(Text::to_string).collect::<Vec<_>>().join(" ");
            format!("give {member:x} the peer URLs {urls}")
        }
        OperatorRequest::MoveLeader { to } => format!("transfer the leadership to {to:x}"),
    }
}

#[cfg(test)]
mod tests {
    use detcd_history::node::{Index, RequestId, Revision, Term};

    use super::*;

    #[test]
    fn events_read_as_sentences() {
        #[track_caller]
        fn check(event: &Event, expected: &str) {
            let (subject, text) = super::event(event);
            assert_eq!(format!("{subject} {text}"), expected);
        }
        let node = |event| Event::Node { node: NodeNumber(3), event };
        let (term, index, leader) = (Term(8), Index(7), Some(MemberId(0xab)));
        check(&node(NodeEvent::RoleChanged { role: Role::Follower, term, leader }), "n3 follows ab in term 8");
        let (request, revision) = (RequestId(255), Revision(5));
        let applied = NodeEvent::Applied { index, term, request, revision, digest: Default::default() };
        check(&node(applied), "n3 applies entry 7 with request ff, revision 5");
        assert_eq!(nodes_of_fault("f1/1 kill on n2 n3 (torn = true)").collect::<Vec<_>>(), [2, 3].map(NodeNumber));
        for name in ["f1", "leader dies", "cut on n1 (slow)", "1/2 loss on n1", ""] {
            let fault = format!("{name}/7 kill on n2 n3 (torn = true)");
            assert_eq!(id_of_fault(&fault), format!("{name}/7"));
            assert_eq!(targets_of_fault(&fault).collect::<Vec<_>>(), ["n2", "n3"]);
        }
        assert_eq!(targets_of_fault("pause on worker 1").collect::<Vec<_>>(), ["worker 1"]);
        assert_eq!(trace(TraceId(OpId::new(4, 6).0)), "c4#6");
        assert_eq!(trace(TraceId(CHANGE_TRACE | 2)), "change 2");
        check(&Event::Return { op: OpId::new(4, 6), outcome: Outcome::Failed("no".into()) }, "c4 c4#6 fails: no");
        check(&Event::Fault { fault: "kill/1 on n2".into(), on: false, is_harmless: false }, "fault kill/1 on n2 ends");
    }
}
