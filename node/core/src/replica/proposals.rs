//! Tracks the requests that change something, as they are queued, passed to consensus, and applied. Keeps each
//! request's ticket until its answer is known.
use std::{
    collections::{BTreeMap, VecDeque},
    mem::take,
};

use raft::eraftpb::Entry;

use crate::{
    error::RequestError,
    image,
    limits::{Limits, PENDING_PROPOSALS_BYTES_MAX},
    types::{MemberId, RequestId, Term, Ticket},
};

/// The number of ticks for which a stopping member keeps forwarding requests after it has transferred its leadership.
pub const FORWARDING_TICKS: u64 = 3;
/// The low bits of a request's id are a counter. The high bits are the member's id.
const COUNTER_BITS: u64 = 0x0000_ffff_ffff_ffff;

/// The requests that were proposed through this member and have no answer yet.
///
/// Invariant: `deadlines` and `conf_change_deadlines` together list every waiting request in the order of deadlines.
/// They may also list requests that no longer wait.
#[derive(Clone)]
pub struct Proposals {
    limits: Limits,
    last_id: u64,
    /// Entries that consensus has not received yet.
    queued: VecDeque<(RequestId, Entry)>,
    queued_bytes: usize,
    waiting: BTreeMap<RequestId, Waiting>,
    deadlines: VecDeque<(u64, RequestId)>,
    conf_change_deadlines: VecDeque<(u64, RequestId)>,
    /// Set to `(new leader's term, deadline in ticks)` after a change of leader. A request from an earlier term counts
    /// as lost if it has not been applied by the deadline.
    losses: Option<(Term, u64)>,
}

image!(Proposals { limits, last_id, queued, queued_bytes, waiting, deadlines, conf_change_deadlines, losses });

#[derive(Clone)]
struct Waiting {
    ticket: Ticket,
    since_tick: u64,
    /// The term in which consensus received the request. `None` while it is queued.
    proposed_in: Option<Term>,
    is_conf_change: bool,
}

image!(Waiting { ticket, since_tick, proposed_in, is_conf_change });

impl Proposals {
    /// Ids have etcd's format (`pkg/idutil/id.go`): 16 bits of the member's id, then a counter. The counter starts at
    /// random, so that a delayed entry of an earlier run is not mistaken for one of this run.
    pub fn new(id: MemberId, seed: u64, limits: Limits) -> Proposals {
        let start = crate::state_machine::hash_bytes(&seed.to_le_bytes()) & COUNTER_BITS;
        Proposals {
            limits,
            last_id: id.0 << 48 | start,
            queued: VecDeque::new(),
            queued_bytes: 0,
            waiting: BTreeMap::new(),
            deadlines: VecDeque::new(),
            conf_change_deadlines: VecDeque::new(),
            losses: None,
        }
    }

    pub fn next_id(&mut self) -> RequestId {
        let (member, counter) = (self.last_id & !COUNTER_BITS, self.last_id.wrapping_add(1));
        self.last_id = member | counter & COUNTER_BITS;
        RequestId(self.last_id)
    }

    pub fn check_invariants(&self) {
        let deadlines = self.deadlines.len() + self.conf_change_deadlines.len();
        assert!(self.waiting.len() <= deadlines, "every waiting request has a deadline");
        assert!(self.waiting.len() <= self.limits.pending_proposals_max, "too many requests wait");
        assert!(self.has_queued() || self.queued_bytes == 0, "an empty queue has no bytes");
    }

    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub fn is_full(&self) -> bool {
        self.waiting.len() >= self.limits.pending_proposals_max || self.queued_bytes >= PENDING_PROPOSALS_BYTES_MAX
    }

    /// Registers `ticket` as waiting for the result of `request`. `now` and `deadline` are in ticks. All commands must
    /// have the same timeout.
    pub fn await_command(&mut self, request: RequestId, ticket: Ticket, now: u64, deadline: u64) {
        let waiting = Waiting { ticket, since_tick: now, proposed_in: None, is_conf_change: false };
        self.waiting.insert(request, waiting);
        self.deadlines.push_back((deadline, request));
    }

    /// Like [`Proposals::await_command`], but for a conf change. All conf changes must have the same timeout, which is
    /// longer than the timeout of commands.
    pub fn await_conf_change(&mut self, request: RequestId, ticket: Ticket, now: u64, deadline: u64) {
        let waiting = Waiting { ticket, since_tick: now, proposed_in: None, is_conf_change: true };
        self.waiting.insert(request, waiting);
        self.conf_change_deadlines.push_back((deadline, request));
    }

    pub fn enqueue(&mut self, request: RequestId, entry: Entry) {
        self.queued_bytes += entry.data.len();
        self.queued.push_back((request, entry));
    }

    pub fn has_queued(&self) -> bool {
        !self.queued.is_empty()
    }

    /// Takes queued entries to be proposed in `term` as one batch, so that a leader needs only one fsync for them. The
    /// batch ends with the entry that brings its size above `bytes_max`. The next step takes the remaining entries.
    pub fn take_queued(&mut self, term: Term, bytes_max: usize) -> Vec<Entry> {
        let (mut entries, mut bytes) = (Vec::new(), 0);
        while bytes <= bytes_max
            && let Some((request, entry)) = self.queued.pop_front()
        {
            bytes += entry.data.len();
            if let Some(waiting) = self.waiting.get_mut(&request) {
                waiting.proposed_in = Some(term);
            }
            entries.push(entry);
        }
        self.queued_bytes -= bytes;
        entries
    }

    /// Whether a client of this member waits for the request.
    pub fn is_waiting(&self, request: RequestId) -> bool {
        self.waiting.contains_key(&request)
    }

    /// Stops tracking a request that was applied. Returns the ticket to answer, if a client of this member waits for
    /// it.
    pub fn complete(&mut self, request: RequestId) -> Option<Ticket> {
        self.waiting.remove(&request).map(|waiting| waiting.ticket)
    }

    /// Sets the deadline for requests from before `term`. Call it when the first entry of `term` has been applied.
    /// Requests from earlier terms that are still not applied were probably lost with their leader. They get a few more
    /// ticks before they count as lost, because a leader that is shutting down forwards them to its successor.
    pub fn expect_losses(&mut self, term: Term, now: u64) {
        self.losses = Some((term, now + FORWARDING_TICKS));
    }

    /// Removes and returns the commands that were probably lost in a change of leader. They may still take effect,
    /// because a delayed message may deliver them.
    ///
    /// Conf changes are not returned, because a leader often forwards them to its successor. Instead they time out at
    /// the tick `conf_change_deadline` at the latest, which must not be earlier than any command's deadline so far.
    pub fn take_lost(&mut self, now: u64, conf_change_deadline: u64) -> Vec<(Ticket, RequestId)> {
        let Some((term, _)) = self.losses.take_if(|(_, at)| *at <= now) else { return Vec::new() };
        let is_older = |waiting: &Waiting| waiting.proposed_in.is_some_and(|proposed| proposed < term);
        let kept = self.waiting.iter().filter(|(_, waiting)| waiting.is_conf_change && is_older(waiting));
        self.deadlines.extend(kept.map(|(request, _)| (conf_change_deadline, *request)));
        let lost = self.waiting.extract_if(.., |_, waiting| !waiting.is_conf_change && is_older(waiting));
        lost.map(|(request, waiting)| (waiting.ticket, request)).collect()
    }

    /// Takes the requests whose deadline has passed at tick `now`, with the error for each.
    ///
    /// `leader_since` is the tick at which the current leader became known. A request that began less than `failover`
    /// ticks before that probably failed because of the leader change.
    pub fn expire(&mut self, now: u64, leader_since: u64, failover: u64) -> Vec<(Ticket, RequestId, RequestError)> {
        let mut expired = Vec::new();
        let is_due = |(deadline, _): &mut (u64, RequestId)| *deadline <= now;
        while let Some((_, request)) =
            self.deadlines.pop_front_if(is_due).or_else(|| self.conf_change_deadlines.pop_front_if(is_due))
        {
            let Some(Waiting { ticket, since_tick, proposed_in, .. }) = self.waiting.remove(&request) else { continue };
            let error = if proposed_in.is_none() {
                self.remove_queued(request);
                RequestError::NoLeader // The request never left this member, so it certainly has no effect.
            } else if since_tick < leader_since && since_tick + failover > leader_since {
                RequestError::TimeoutLeaderFailed
            } else {
                RequestError::Timeout
            };
            expired.push((ticket, request, error));
        }
        expired
    }

    /// Removes a request from the queue. The search is fast, because requests mostly expire in queue order.
    fn remove_queued(&mut self, request: RequestId) {
        let at = self.queued.iter().position(|(queued, _)| *queued == request);
        let (_, entry) = at.and_then(|at| self.queued.remove(at)).expect("a request that was not proposed is queued");
        self.queued_bytes -= entry.data.len();
    }

    /// Takes all waiting requests and drops the queue.
    pub fn take_all(&mut self) -> Vec<(Ticket, RequestId)> {
        self.queued.clear();
        self.queued_bytes = 0;
        self.deadlines.clear();
        self.conf_change_deadlines.clear();
        take(&mut self.waiting).into_iter().map(|(request, waiting)| (waiting.ticket, request)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(request: RequestId) -> Entry {
        Entry { data: request.0.to_be_bytes().to_vec().into(), ..Entry::default() }
    }

    fn enqueue(proposals: &mut Proposals, deadline: u64) -> RequestId {
        let request = proposals.next_id();
        proposals.await_command(request, Ticket(request.0), 0, deadline);
        proposals.enqueue(request, entry(request));
        request
    }

    #[test]
    fn expired_requests_leave_the_queue_and_the_others_keep_their_order() {
        let mut proposals = Proposals::new(MemberId(1), 7, Limits::DEFAULT);
        let proposed = enqueue(&mut proposals, 1);
        assert_eq!(proposals.take_queued(Term(2), usize::MAX), [entry(proposed)]);
        let change = proposals.next_id();
        proposals.await_conf_change(change, Ticket(0), 0, 2);
        proposals.enqueue(change, entry(change));
        let expiring: Vec<_> =
            (0..Limits::DEFAULT.pending_proposals_max - 3).map(|_| enqueue(&mut proposals, 1)).collect();
        let last = enqueue(&mut proposals, 3);
        assert!(proposals.is_full());
        let errors = |expired: Vec<(Ticket, RequestId, RequestError)>| -> Vec<_> {
            expired.into_iter().map(|(_, request, error)| (request, error)).collect()
        };
        let expected: Vec<_> = expiring.iter().map(|request| (*request, RequestError::NoLeader)).collect();
        let expired = errors(proposals.expire(1, 0, 0));
        assert_eq!((expired[0], &expired[1..]), ((proposed, RequestError::Timeout), &expected[..]));
        assert_eq!(errors(proposals.expire(2, 0, 0)), [(change, RequestError::NoLeader)]);
        assert_eq!(proposals.take_queued(Term(2), usize::MAX), [entry(last)]);
        assert_eq!(errors(proposals.expire(3, 0, 0)), [(last, RequestError::Timeout)]);
    }

    #[test]
    fn the_queue_is_limited_in_bytes() {
        let mut proposals = Proposals::new(MemberId(1), 7, Limits::DEFAULT);
        let enqueue_large = |proposals: &mut Proposals, deadline| {
            let request = proposals.next_id();
            proposals.await_command(request, Ticket(request.0), 0, deadline);
            proposals
                .enqueue(request, Entry { data: vec![0; PENDING_PROPOSALS_BYTES_MAX / 2].into(), ..Entry::default() });
            proposals.is_full()
        };
        assert_eq!([1, 2].map(|deadline| enqueue_large(&mut proposals, deadline)), [false, true]);
        proposals.expire(1, 0, 0);
        assert!(!proposals.is_full());
        assert!(enqueue_large(&mut proposals, 3));
        proposals.take_queued(Term(2), usize::MAX);
        assert!(!proposals.is_full());
        assert!(!enqueue_large(&mut proposals, 4) && enqueue_large(&mut proposals, 5));
        proposals.take_all();
        assert!(!proposals.is_full());
    }
}
