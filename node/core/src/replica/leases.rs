//! Leases on the leader: clients renew them here, and the leader revokes those that have expired.
//!
//! A lease lives for at least its TTL after a client has sent a renewal that succeeds. Three rules keep this true when
//! the leader changes:
//! - A leader renews a lease only if a quorum has confirmed its leadership at most one election timeout before the
//!   request. The next leader lets all leases live one election timeout longer than their TTL.
//! - A new leader decides about leases once it has applied everything that its predecessors may have committed.
//!   Otherwise it could renew a lease whose revocation is already in the log.
//! - Revocations enter the log only through the leader that found the leases expired. They are never forwarded.
//!
//! A revocation or a checkpoint names its lease only by id, and ids can be reused. So the leader writes neither of them
//! for an id that an unapplied entry in its log may give to a new lease.
//!
//! A request about a lease waits until this member has applied everything that was committed when the request arrived.
//! So the request sees every grant and revocation that was acknowledged before it. The exception is a deposed leader
//! that does not know of its successor yet: it may miss the grants and revocations of the last election timeout.
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::RangeInclusive,
};

use prost::Message;
use raft::eraftpb::Entry;

use super::{Answer, Config, LeaseRequest, Output, Replica};
use crate::{
    error::RequestError,
    event::{NodeEvent, Role},
    image,
    lease::{Deadlines, LeaseTime, to_ms},
    limits::{LEASE_CHECKPOINTS_MAX, LEASE_REVOCATIONS_MAX},
    state_machine::{
        Response,
        alarms::AlarmKind,
        command::{Command, Header, LeaseFields},
    },
    types::{Index, LeaseId, Millis, RequestId, Term, Ticket},
};

/// The maximum number of outstanding leadership checks. Each check is a read index round that a quorum must answer. The
/// leader starts two rounds per election timeout. Beyond this limit it stops waiting for the oldest round.
const ROUNDS_MAX: usize = 16;

/// The state about leases that only the leader keeps, such as their deadlines and the requests that are waiting.
#[derive(Clone)]
pub(super) struct LeaseLeader {
    deadlines: Deadlines,
    /// The term for which this leader tracks `deadlines`. `None` if the member was not the leader when `deadlines` was
    /// last updated.
    term: Option<Term>,
    /// The last time at which this member is certain to have been leader.
    confirmed: Option<Millis>,
    /// One `(round id, start time)` per unanswered read index round, oldest first. These rounds reconfirm the
    /// leadership.
    rounds: VecDeque<(u64, Millis)>,
    /// Maps each lease in this leader's last lease checkpoint to the id of the request that wrote the checkpoint. A
    /// lease is removed from the map when that request is applied.
    in_checkpoint: BTreeMap<LeaseId, RequestId>,
    /// Lease requests that wait until the log is applied up to the paired index. Sorted by that index.
    unapplied: VecDeque<(Index, Waiting)>,
    /// Requests that wait until a quorum confirms the leadership, or until a log entry about their lease is applied.
    waiting: BTreeMap<(LeaseId, Ticket), Waiting>,
    /// Whether a lease request needs a log entry that could not be proposed yet, and must be retried once proposing is
    /// possible again.
    waits_for_room: bool,
}

image!(LeaseLeader { deadlines, term, confirmed, rounds, in_checkpoint, unapplied, waiting, waits_for_room });

#[derive(Debug, Clone, Copy)]
struct Waiting {
    request: LeaseRequest,
    /// The tick at which the request fails.
    deadline: u64,
}

image!(Waiting { request, deadline });

impl LeaseLeader {
    pub fn new(config: &Config) -> LeaseLeader {
        // A member that was paused for longer than this may have lost its leadership.
        let tick_gap_max_ms = (config.election_ms / 2).max(config.heartbeat_ms);
        LeaseLeader {
            deadlines: Deadlines::new(tick_gap_max_ms, config.lease_checkpoint_ms),
            term: None,
            confirmed: None,
            rounds: VecDeque::new(),
            in_checkpoint: BTreeMap::new(),
            unapplied: VecDeque::new(),
            waiting: BTreeMap::new(),
            waits_for_room: false,
        }
    }

    fn stop_leading(&mut self) -> impl Iterator<Item = LeaseRequest> + use<> {
        self.deadlines.stop_leading();
        (self.term, self.confirmed) = (None, None);
        self.rounds.clear();
        self.in_checkpoint.clear();
        let unapplied = std::mem::take(&mut self.unapplied).into_iter().map(|(_, waiting)| waiting);
        unapplied.chain(std::mem::take(&mut self.waiting).into_values()).map(|waiting| waiting.request)
    }

    /// Whether some leases that were inherited from earlier leaders still need to be given a deadline.
    pub fn has_work(&self) -> bool {
        self.deadlines.has_leases_without_deadline()
    }

    /// `term` is the member's current term.
    pub fn check_invariants(&self, term: Term) {
        assert!(self.term <= Some(term), "leases are not managed for a future term");
        assert!(self.rounds.len() <= ROUNDS_MAX, "too many rounds wait for a quorum");
        if self.term.is_none() {
            assert!(self.is_empty(), "requests about leases wait only at a leader");
            let has_forgotten = self.confirmed.is_none() && self.rounds.is_empty() && self.in_checkpoint.is_empty();
            assert!(has_forgotten, "a former leader keeps nothing of its term");
        }
    }

    /// Whether no request waits.
    pub fn is_empty(&self) -> bool {
        self.unapplied.is_empty() && self.waiting.is_empty()
    }

    fn is_full(&self, max: usize) -> bool {
        self.unapplied.len() + self.waiting.len() >= max
    }
}

impl Replica {
    pub(super) fn lease_request(&mut self, request: LeaseRequest, out: &mut Vec<Output>) {
        let committed = self.consensus.committed();
        if !self.decides_about_leases() {
            self.respond_lease(request.ticket, Err(RequestError::NotLeader), out);
        } else if self.lease_leader.is_full(self.config.limits.pending_reads_max) {
            self.respond_lease(request.ticket, Err(RequestError::TooManyRequests), out);
        } else {
            let waiting = Waiting { request, deadline: self.ticks + self.config.request_ticks() };
            match self.state_machine.applied() < committed {
                true => self.lease_leader.unapplied.push_back((committed, waiting)),
                false => self.answer_lease_request(waiting, out),
            }
        }
    }

    /// Whether this member may decide about leases: it is the leader, and has applied everything that earlier leaders
    /// committed. The role is checked here because an earlier input in the same step may have ended its leadership.
    fn decides_about_leases(&self) -> bool {
        self.consensus.role() == Role::Leader && self.lease_leader.term == Some(self.consensus.term())
    }

    /// Resumes the lease requests that were waiting for a log index that has now been applied.
    pub(super) fn answer_applied_lease_requests(&mut self, out: &mut Vec<Output>) {
        let applied = self.state_machine.applied();
        while let Some((_, waiting)) = self.lease_leader.unapplied.pop_front_if(|(index, _)| *index <= applied) {
            self.answer_lease_request(waiting, out);
        }
    }

    /// Answers the request, or keeps it until it can be answered.
    fn answer_lease_request(&mut self, waiting: Waiting, out: &mut Vec<Output>) {
        let LeaseRequest { ticket, id, .. } = waiting.request;
        match self.lease_answer(&waiting.request) {
            Some(result) => self.respond_lease(ticket, result, out),
            None => drop(self.lease_leader.waiting.insert((id, ticket), waiting)),
        }
    }

    /// The answer to a request, or `None` if the request must wait.
    fn lease_answer(&mut self, request: &LeaseRequest) -> Option<Result<Response, RequestError>> {
        if !self.decides_about_leases() {
            return Some(Err(RequestError::NotLeader));
        }
        let (id, leases) = (request.id, &self.state_machine.leases);
        let time = self.lease_leader.deadlines.left(id, leases)?;
        let confirmed =
            self.lease_leader.confirmed.is_some_and(|at| request.received.0 <= at.0 + self.config.election_ms);
        if !confirmed {
            return None;
        }
        let left_ms = match time {
            LeaseTime::Left(left_ms) => left_ms,
            LeaseTime::Missing => return Some(Err(RequestError::LeaseNotFound)),
            // Wait for the revocation. If this member loses its leadership before the revocation is committed, the
            // lease may live on.
            LeaseTime::Expired => return None,
        };
        let lease = leases.get(id).expect("it has time left");
        let ttl = lease.ttl;
        if !request.renews {
            return Some(Ok(Response::LeaseTime { ttl, left_ms }));
        }
        if self.lease_leader.in_checkpoint.contains_key(&id) {
            // Wait until the lease's pending checkpoint is applied. If it were applied after this renewal, the next
            // leader would give the lease too little time.
            return None;
        }
        if lease.remaining > 0 {
            // A new leader would give the lease only the time in its last checkpoint, so remove that checkpoint first.
            // Only the first waiting request proposes the removal.
            if self.lease_leader.waiting.range(about(id)).next().is_some() {
                return None;
            }
            if !self.consensus.can_propose() {
                self.lease_leader.waits_for_room = true;
            } else {
                let command = Command::LeaseCheckpoint { remaining: vec![(id, 0)] };
                self.consensus.append_own(vec![own_entry(self.proposals.next_id(), command)]);
            }
            return None;
        }
        self.lease_leader.deadlines.renew(id, lease);
        Some(Ok(Response::LeaseTime { ttl, left_ms: to_ms(ttl) }))
    }

    fn respond_lease(&self, ticket: Ticket, result: Result<Response, RequestError>, out: &mut Vec<Output>) {
        let (revision, term) = (self.state_machine.store.revision(), self.consensus.term());
        out.push(Output::Respond { ticket, answer: Answer { result, revision, term } });
    }

    /// Advances the clock for lease deadlines, and fails the lease requests that have timed out. Call it once per tick.
    pub(super) fn tick_leases(&mut self, now: Millis, out: &mut Vec<Output>) {
        self.lease_leader.deadlines.tick(now);
        let is_late = |waiting: &Waiting| waiting.deadline <= self.ticks;
        let mut late: Vec<_> =
            self.lease_leader.waiting.extract_if(.., |_, waiting| is_late(waiting)).map(|(_, late)| late).collect();
        while let Some((_, waiting)) = self.lease_leader.unapplied.pop_front_if(|(_, waiting)| is_late(waiting)) {
            late.push(waiting);
        }
        for Waiting { request, .. } in late {
            self.respond_lease(request.ticket, Err(RequestError::Timeout), out);
        }
    }

    /// Stops managing leases as the leader, and rejects all waiting lease requests with `error`.
    pub(super) fn stop_leading_leases(&mut self, error: RequestError, out: &mut Vec<Output>) {
        for request in self.lease_leader.stop_leading() {
            self.respond_lease(request.ticket, Err(error), out);
        }
    }

    /// Starts or stops managing leases if this member has gained or lost leadership. Also revokes expired leases.
    pub(super) fn lead_leases(&mut self, out: &mut Vec<Output>) {
        let term = self.consensus.term();
        let leads = self.consensus.role() == Role::Leader && self.state_machine.applied_term() == term;
        let term = leads.then_some(term);
        if term != self.lease_leader.term {
            self.stop_leading_leases(RequestError::NotLeader, out);
            if leads {
                self.lease_leader.deadlines.lead(self.config.election_ms);
            }
            self.lease_leader.term = term;
        }
        if !leads {
            return;
        }
        self.lease_leader.deadlines.add_missing_deadlines(&self.state_machine.leases, self.config.limits.step_work_max);
        self.confirm_leadership();
        if self.lease_leader.waits_for_room && self.consensus.can_propose() {
            self.lease_leader.waits_for_room = false;
            self.answer_waiting_requests(out);
        }
        self.revoke_expired(out);
        self.write_checkpoints();
    }

    /// Records in the log how long the leases have left, so that the next leader does not restart their full TTL.
    fn write_checkpoints(&mut self) {
        if !self.consensus.can_propose() || !self.lease_leader.in_checkpoint.is_empty() {
            return;
        }
        let mut remaining =
            self.lease_leader.deadlines.take_checkpoints(&self.state_machine.leases, LEASE_CHECKPOINTS_MAX);
        let spared = if remaining.is_empty() { BTreeSet::new() } else { self.granted_again() };
        remaining.retain(|(id, _)| !spared.contains(id));
        if !remaining.is_empty() {
            let request = self.proposals.next_id();
            self.lease_leader.in_checkpoint = remaining.iter().map(|(id, _)| (*id, request)).collect();
            self.consensus.append_own(vec![own_entry(request, Command::LeaseCheckpoint { remaining })]);
        }
    }

    /// Asks a quorum to confirm that this member still leads, at most twice per election timeout. Does nothing while
    /// there are no leases and no waiting lease requests.
    fn confirm_leadership(&mut self) {
        let (now, half) = (self.lease_leader.deadlines.last_tick(), self.config.election_ms / 2);
        let last_round = self.lease_leader.rounds.back().map(|(_, began)| *began);
        let is_asked = self.lease_leader.confirmed.max(last_round).is_some_and(|at| now.0 < at.0 + half);
        let is_needed = !self.state_machine.leases.is_empty() || !self.lease_leader.waiting.is_empty();
        if is_needed && !is_asked {
            let round = self.reads.next_id();
            if self.lease_leader.rounds.len() == ROUNDS_MAX {
                self.lease_leader.rounds.pop_front();
            }
            self.lease_leader.rounds.push_back((round, now));
            self.consensus.read_index(round);
        }
    }

    /// Records that a quorum has confirmed this leader in the read index round `round`, and answers the lease requests
    /// that were waiting for that. Later rounds may already have begun, because an answer can take longer than the time
    /// between two rounds.
    pub(super) fn leadership_confirmed(&mut self, round: u64, out: &mut Vec<Output>) {
        let Some(at) = self.lease_leader.rounds.iter().position(|(id, _)| *id == round) else { return };
        self.lease_leader.confirmed = self.lease_leader.rounds.drain(..=at).next_back().map(|(_, began)| began);
        self.answer_waiting_requests(out);
    }

    fn answer_waiting_requests(&mut self, out: &mut Vec<Output>) {
        for waiting in std::mem::take(&mut self.lease_leader.waiting).into_values() {
            self.answer_lease_request(waiting, out);
        }
    }

    /// Updates the lease's deadline and retries the requests that wait on the lease. Call it after each applied entry
    /// that may have granted, revoked or checkpointed the lease.
    pub(super) fn lease_applied(&mut self, id: LeaseId, request: RequestId, granted: bool, out: &mut Vec<Output>) {
        self.lease_leader.deadlines.applied(id, request, granted, &self.state_machine.leases);
        if self.lease_leader.in_checkpoint.get(&id) == Some(&request) {
            self.lease_leader.in_checkpoint.remove(&id);
        }
        let waiting: Vec<_> = self.lease_leader.waiting.extract_if(about(id), |_, _| true).collect();
        for (_, waiting) in waiting {
            self.answer_lease_request(waiting, out);
        }
    }

    /// Whether a lease request has waited more than half an election timeout for entries to be applied. A long command
    /// may then be holding up renewals that arrived in time.
    fn renewals_wait_for_long(&self) -> bool {
        let LeaseLeader { deadlines, unapplied, .. } = &self.lease_leader;
        let oldest = unapplied.front().map(|(_, waiting)| waiting.request.received);
        oldest.is_some_and(|received| received.0 + self.config.election_ms / 2 < deadlines.last_tick().0)
    }

    /// Scans the unapplied entries, and returns the lease ids that they revoke and then grant again.
    fn granted_again(&self) -> BTreeSet<LeaseId> {
        let mut revoked = BTreeSet::new();
        let mut granted = BTreeSet::new();
        for data in self.consensus.commands_after(self.state_machine.applied()) {
            let LeaseFields { grant, revoke, .. } = LeaseFields::decode(data).unwrap_or_default();
            revoked.extend(revoke.map(|revoke| revoke.id));
            granted.extend(grant.filter(|grant| revoked.contains(&grant.id)).map(|grant| LeaseId(grant.id)));
        }
        granted
    }

    fn revoke_expired(&mut self, out: &mut Vec<Output>) {
        // Revoke no leases while the alarm CORRUPT is raised.
        let is_allowed = self.consensus.can_propose() && !self.state_machine.alarms.is_raised(AlarmKind::CORRUPT);
        let room = LEASE_REVOCATIONS_MAX.saturating_sub(self.lease_leader.deadlines.being_revoked());
        if !is_allowed || room == 0 || !self.lease_leader.deadlines.has_expired() || self.renewals_wait_for_long() {
            return;
        }
        let spared = self.granted_again();
        let expired = self.lease_leader.deadlines.take_expired(room, &spared, || self.proposals.next_id());
        let root = self.state_machine.auth.root();
        let revoke = |(lease, request)| {
            out.push(Output::Note(NodeEvent::LeaseExpired { lease, request }));
            own_entry(Header { request, caller: root.clone() }, Command::LeaseRevoke { id: lease })
        };
        let entries = expired.into_iter().map(revoke).collect();
        self.consensus.append_own(entries);
    }
}

/// The range of keys in `LeaseLeader::waiting` that covers all requests about this lease.
fn about(id: LeaseId) -> RangeInclusive<(LeaseId, Ticket)> {
    (id, Ticket(0))..=(id, Ticket(u64::MAX))
}

/// Builds the log entry for a command that the leader itself issues, as opposed to a client.
fn own_entry(header: impl Into<Header>, command: Command) -> Entry {
    Entry { data: command.encode().with_header(header.into()), ..Entry::default() }
}
