//! Members answer truthfully: each answer matches the model in some state that the member had during the call.
//!
//! How it checks: it records each member's Raft status after each of the member's events.
//! - A header has the id of the member and a term that it had during the call. An error has etcd's code and text.
//! - The answer to a request that neither writes nor waits must match the model at one of the indexes that the member
//!   had applied during the call. A refusal must match the model in the same way. If the request is linearizable, the
//!   index must be at least the highest that any member had applied before the call.
//! - The leader answers requests for a lease's remaining TTL. A deposed leader may keep answering them for
//!   [`DEPOSED_ELECTIONS`] election timeouts.
//! - A process that has formed a separate cluster answers only requests about itself, with the revision of an empty
//!   store.
//!
//! What it does not see: sizes, versions, names and URLs, and the hash of the whole backend. Writes, and reads of the
//! current keys, are left to `strict_serializability` and `serializable_reads`. Lock and election requests are left to
//! `contests`, and denials to `access`.
use std::collections::BTreeMap;

use detcd_history::{Answer, Body, Event, Maintenance, Nanos, NodeNumber, OpId, Outcome, Request, Stamped};

use super::{
    CheckerConfig,
    shared::{
        finding::{CHECKED, Checker, Finding, NOTHING, Stop, Violation},
        log_replay::LogReplay,
        member_pasts::MemberPasts,
    },
};
use crate::{
    describe,
    model::{Member, Refusal, State, validity},
};

const DEPOSED_ELECTIONS: u64 = 2;

pub struct Answers {
    /// [`DEPOSED_ELECTIONS`], in simulated nanoseconds.
    deposed_ns: u64,
    has_users: bool,
    replay: LogReplay,
    /// The model's state after each log index, starting with index 0. Each state comes with the time at which the first
    /// member applied that index.
    states: Vec<(Nanos, State)>,
    pasts: MemberPasts,
    calls: BTreeMap<OpId, Call>,
}

struct Call {
    node: NodeNumber,
    request: Request,
    /// The position in [`MemberPasts`] of the Raft status that the member had when the call began.
    since: usize,
    /// The answer must reflect all entries up to this index.
    index_min: u64,
}

/// A description of what the checker expected instead of the actual answer.
type Expected = String;

impl Checker for Answers {
    fn observe(&mut self, event: &Stamped) -> Finding {
        if self.replay.observe(event).map_err(Stop::into_undecided)?.is_some() {
            self.states.push((event.at, self.replay.model.state().clone()));
        }
        self.pasts.observe(event);
        match &event.event {
            Event::Call { op, node, request, .. } => {
                let index_min = self.index_min(request, event.at);
                self.calls.insert(
                    *op,
                    Call { node: *node, request: request.clone(), since: self.pasts.now(*node), index_min },
                );
                Ok(NOTHING)
            }
            Event::Return { op, outcome } => self.returned(*op, outcome),
            _ => Ok(NOTHING),
        }
    }
}

impl Answers {
    pub fn new(config: &CheckerConfig) -> Answers {
        let replay = LogReplay::new(config.model());
        Answers {
            deposed_ns: DEPOSED_ELECTIONS * config.election_ms * 1_000_000,
            has_users: config.has_users,
            states: vec![(Nanos(0), replay.model.state().clone())],
            replay,
            pasts: MemberPasts::default(),
            calls: BTreeMap::new(),
        }
    }

    fn index_min(&self, request: &Request, now: Nanos) -> u64 {
        if request.is_serializable() {
            return 0;
        }
        let lag_ns = if request.is_about_lease_time() { self.deposed_ns } else { 0 };
        self.states.partition_point(|(at, _)| at.0 + lag_ns <= now.0).saturating_sub(1) as u64
    }

    fn returned(&mut self, op: OpId, outcome: &Outcome) -> Finding {
        let Some(call) = self.calls.remove(&op) else { return Ok(NOTHING) };
        let checked = match outcome {
            Outcome::Ok(answer) if self.pasts.may_be_copy_of(call.node, answer.member) => return Ok(NOTHING),
            Outcome::Ok(answer) if self.may_be_of_own_cluster(&call, answer) => return Ok(NOTHING),
            Outcome::Ok(answer) => self.check_answer(&call, answer).map_err(|expected| (expected, with_header(answer))),
            Outcome::Failed(error) if let Some(refusal) = Refusal::of(error) => {
                self.check_refusal(&call, refusal, error).map_err(|expected| (expected, format!("the error {error:?}")))
            }
            Outcome::Failed(error) | Outcome::Unknown(error) if lacks_retry_code(&call.request, error) => {
                Err(("the code Unavailable, on which clients try another member".into(), format!("{error:?}")))
            }
            _ => return Ok(NOTHING),
        };
        let Err((expected, got)) = checked else { return Ok(CHECKED) };
        let subject = format!("call {op} at {}: {}", call.node, describe::request(&call.request));
        Violation::new(subject, expected, got).about_call(op).report()
    }

    fn check_refusal(&self, call: &Call, refusal: Refusal, error: &str) -> Result<(), Expected> {
        let whole = refusal.error(&call.request);
        if error != whole {
            return Err(format!("the code and the text {whole:?}"));
        }
        if refusal.is_denial() {
            return if self.has_users { Ok(()) } else { Err("no such error, as there are no users".into()) };
        }
        // An invalid request is refused in every state.
        if call.request.writes() || call.request.waits() || validity::check(&call.request) == Err(refusal) {
            return Ok(());
        }
        self.find_moment(call, |state, member| self.replay.model.read(&call.request, state, member) == Err(refusal))
    }

    /// Whether the answer may come from a process that has formed a separate cluster. Such a cluster has no quorum, so
    /// the process only reports on itself, and its store is empty.
    fn may_be_of_own_cluster(&self, call: &Call, answer: &Answer) -> bool {
        self.pasts.had_own_cluster_since(call.node, call.since)
            && call.request.is_serializable()
            && !call.request.reads_keys()
            && answer.revision <= self.states[0].1.revision
    }

    fn check_answer(&self, call: &Call, answer: &Answer) -> Result<(), Expected> {
        let request = &call.request;
        let past = self.pasts.since(call.node, call.since);
        let is_sender = |member: &Member| member.id == answer.member && member.raft.term == answer.term;
        if request.has_header() && !past.iter().any(is_sender) {
            return Err("a header with the member's id and a term that it had during the call".into());
        }
        if request.writes() || request.waits() || request.reads_keys() && request.earliest_revision().is_none() {
            return Ok(());
        }
        let is_at = |state: &State| answer.revision == if request.has_revision() { state.revision } else { 0 };
        if !self.moments(past).any(|(state, _)| is_at(state)) {
            return Err("a revision that the member had during the call".into());
        }
        // A member does not read its store and its Raft status atomically, so the two parts of the answer may come from
        // different moments during the call.
        let raft = match &answer.body {
            Body::Status { raft, .. } => past.iter().map(|member| member.raft).find(|own| own == raft),
            _ => None,
        };
        let model = &self.replay.model;
        self.find_moment(call, |state, member| {
            let right = || model.read(request, state, &Member { raft: raft.unwrap_or(member.raft), ..member.clone() });
            (is_at(state) || request.is_about_lease_time()) && model.allows(request, state, &right(), &answer.body)
        })
    }

    /// Checks that there was a moment during the call at which `is_right` held for the model's state and the member.
    fn find_moment(&self, call: &Call, is_right: impl Fn(&State, &Member) -> bool) -> Result<(), Expected> {
        let past = self.pasts.since(call.node, call.since);
        let is_new = |member: &Member| member.raft.applied >= call.index_min;
        let leader = Member::default();
        let moments: Vec<_> = match &call.request {
            request if request.is_about_lease_time() => {
                self.states[call.index_min as usize..].iter().map(|(_, state)| (state, &leader)).collect()
            }
            // For a health page, a member checks its alarms before it asks the leader. If it finds an alarm, it may
            // answer without having caught up.
            Request::Maintenance(Maintenance::Page(_)) => {
                let has_caught_up = past.iter().any(is_new);
                self.moments(past).filter(|(state, _)| has_caught_up || !state.alarms.is_empty()).collect()
            }
            _ => self.moments(past).filter(|(_, member)| is_new(member)).collect(),
        };
        if moments.iter().rev().any(|(state, member)| is_right(state, member)) {
            return Ok(());
        }
        let Some((state, member)) = moments.last() else {
            return Err(format!(
                "no answer until the member has applied entry {}, because another member applied it before the call",
                call.index_min
            ));
        };
        let right = describe::result(&self.replay.model.read(&call.request, state, member));
        Err(format!(
            "an answer that was right at some moment of the call, such as {right} at revision {}",
            state.revision
        ))
    }

    fn moments<'a>(&'a self, past: &'a [Member]) -> impl Iterator<Item = (&'a State, &'a Member)> {
        past.iter().filter_map(|member| Some((&self.states.get(member.raft.applied as usize)?.1, member)))
    }
}

/// Whether this is an error of an unavailable member, without the code `Unavailable`. As in etcd, the errors of locks
/// and elections have no code, unless their member stops.
fn lacks_retry_code(request: &Request, error: &str) -> bool {
    const TEXTS: [&str; 4] = ["server stopped", "request timed out", "no leader", "leader changed"];
    let texts = if matches!(request, Request::Concurrency(_)) { &TEXTS[..1] } else { &TEXTS };
    let Some((_, text)) = error.split_once(": etcdserver: ") else { return false };
    !error.starts_with("Unavailable") && texts.iter().any(|known| text.starts_with(known))
}

fn with_header(answer: &Answer) -> String {
    match answer.member {
        0 => describe::answer(answer),
        member => format!("{}, from member {member:x} in term {}", describe::answer(answer), answer.term),
    }
}
