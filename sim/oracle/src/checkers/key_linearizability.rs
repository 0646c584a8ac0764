//! Each key by itself is linearizable: there is one order of all calls on it that explains every answer.
//!
//! How it checks: it searches for such an order with [`check_history`] when the run is over. It uses only calls and
//! answers, and no revision or log index, so it is independent of `strict_serializability`. It makes one assumption
//! about what the nodes report: a write with an unknown outcome had taken effect by the time the first node applied it,
//! and has no effect if no node applies it. Without this assumption, such writes would make the search too long.
//!
//! For a transaction, it checks what the transaction says about each key. If a transaction got no answer, each branch
//! is possible.
//!
//! The search is exponential in the number of concurrent calls, and nearly linear in the length of a history. It starts
//! with the order in which the nodes applied the writes. If a search exceeds its budget, the checker is undecided.
//!
//! What it does not see: wrong relations between keys, such as a range read that mixes two revisions, and the keys of
//! locks and elections.
use std::collections::{BTreeMap, BTreeSet};

use detcd_history::{
    Auth, Body, Compare, Event, Field, KeyValue, Lease, Maintenance, OpId, Outcome, Range, Relation, Request, Stamped,
    Text, Txn, node::NodeEvent,
};
use detcd_linearizability::{Budget, Operation, check_history};

use super::shared::{
    finding::{Checker, Counts, Finding, NOTHING, Stop, Violation},
    key_model::{KeyModel, KeyOp, Step, Value},
};
use crate::describe;

/// The number of configurations (states of the search) that the search may visit for each call in the history. A
/// correct history needs little more than one for each call.
const CONFIGURATIONS_PER_CALL: u64 = 500;
const CONFIGURATIONS_MIN: u64 = 20_000;

/// The client number under which a leader's revocations of expired leases are recorded.
const LEADERS: u64 = u64::MAX;
/// The key was deleted, or did not exist.
const DELETED: Step = Step::Delete { existed: None, previous: None };

#[derive(Default)]
pub struct KeyLinearizability {
    /// Whether the checker gets no events from the nodes. Without them, a write with an unknown outcome may take effect
    /// at any time after its call.
    is_blind: bool,
    /// Calls that have not returned.
    calls: BTreeMap<OpId, Call>,
    /// Writes with an unknown outcome that no node has applied.
    lost_writes: BTreeMap<OpId, Call>,
    /// Maps a request id in the log to the call that it was proposed for, until a node applies the request.
    requests: BTreeMap<u64, OpId>,
    /// The keys that clients wanted to attach to each lease.
    leases: BTreeMap<i64, BTreeSet<Text>>,
    /// Whether an alarm may have been raised, or access control enabled, at any time so far. If so, any write may be
    /// refused.
    may_refuse: bool,
    /// The keys that members write for lock and election contenders. No call shows when they are written.
    contenders: BTreeSet<Text>,
    /// The history of each key.
    keys: BTreeMap<Text, Vec<Operation<KeyOp>>>,
}

struct Call {
    client: u64,
    called_at: u64,
    request: Request,
    /// The number of the event at which the first node applied the call.
    applied_at: Option<u64>,
}

impl Checker for KeyLinearizability {
    fn observe(&mut self, event: &Stamped) -> Finding {
        if let Event::Call { request, .. } | Event::OwnWrite { write: request, .. } = &event.event {
            self.may_refuse |=
                matches!(request, Request::Maintenance(Maintenance::Raise(_)) | Request::Auth(Auth::Enable));
            self.contenders.extend(request.entrant().map(|contender| contender.key()));
        }
        match &event.event {
            Event::Call { op, client, request, .. } if !request.is_serializable() => {
                let (client, called_at, request) = (*client, event.sequence, request.clone());
                add_keys(&request, &mut self.keys, &mut self.leases);
                self.calls.insert(*op, Call { client, called_at, request, applied_at: None });
            }
            Event::Return { op, outcome } => {
                if let Some(call) = self.calls.remove(op) {
                    self.returned(event.sequence, *op, call, outcome);
                }
            }
            Event::Node { event: NodeEvent::Proposed { trace, request }, .. } => {
                self.requests.insert(request.0, OpId(trace.0));
            }
            Event::Node { event: NodeEvent::LeaseExpired { lease, request }, .. } => {
                let (op, revoke) = (OpId(request.0), Request::Revoke(Lease { lease: lease.0 }));
                let call = Call { client: LEADERS, called_at: event.sequence, request: revoke, applied_at: None };
                self.requests.insert(request.0, op);
                self.lost_writes.insert(op, call);
            }
            Event::Node {
                event: NodeEvent::Applied { request, .. } | NodeEvent::Previewed { request, .. }, ..
            } => {
                if let Some(op) = self.requests.remove(&request.0) {
                    self.applied(event.sequence, op);
                }
            }
            _ => {}
        }
        Ok(NOTHING)
    }

    fn finish(&mut self) -> Finding {
        for (op, call) in std::mem::take(&mut self.calls) {
            self.returned(u64::MAX, op, call, &Outcome::Unknown("the run ended first".into()));
        }
        if self.is_blind {
            std::mem::take(&mut self.lost_writes).values().for_each(|call| self.add(call, None, u64::MAX, u64::MAX));
        }
        let (mut counts, mut undecided) = (NOTHING, None);
        for (key, history) in self.keys.iter().filter(|(key, _)| !self.contenders.contains(*key)) {
            match check_key(key, history) {
                Ok(checked) => counts += checked,
                Err(Stop::Undecided(why)) => undecided = undecided.or(Some(why)),
                Err(violation) => return Err(violation),
            }
        }
        undecided.map_or(Ok(counts), |why| Err(Stop::Undecided(why)))
    }
}

/// Adds an empty history to `keys` for each new key that the request puts or reads individually, and records in
/// `leases` which lease a put names. Ranges add nothing, because a key can exist only if some request puts it.
fn add_keys(
    request: &Request,
    keys: &mut BTreeMap<Text, Vec<Operation<KeyOp>>>,
    leases: &mut BTreeMap<i64, BTreeSet<Text>>,
) {
    match request {
        Request::Put(put) => {
            keys.entry(put.key.clone()).or_default();
            leases.entry(put.lease).or_default().insert(put.key.clone());
        }
        Request::Range(range) if range.keys.end.is_none() => drop(keys.entry(range.keys.start.clone()).or_default()),
        Request::Txn(txn) => {
            txn.success.iter().chain(&txn.failure).for_each(|request| add_keys(request, keys, leases));
        }
        _ => {}
    }
}

impl KeyLinearizability {
    /// Creates a checker for members that report no events.
    pub fn blind() -> KeyLinearizability {
        KeyLinearizability { is_blind: true, ..KeyLinearizability::default() }
    }

    fn returned(&mut self, event: u64, op: OpId, call: Call, outcome: &Outcome) {
        match (outcome, call.applied_at) {
            (Outcome::Ok(answer), _) if self.is_blind => {
                // The guessed order follows the revisions, and puts a write before the reads that see its revision.
                let guess = 2 * answer.revision as u64 + u64::from(!call.request.writes());
                self.add(&call, Some(&answer.body), event, guess);
            }
            (Outcome::Ok(answer), at) => self.add(&call, Some(&answer.body), event, at.unwrap_or(0)),
            (Outcome::Unknown(_), Some(at)) => self.add(&call, None, at, at),
            (Outcome::Unknown(_), None) if call.request.writes() => drop(self.lost_writes.insert(op, call)),
            (Outcome::Unknown(_) | Outcome::Failed(_), _) => {}
        }
    }

    fn applied(&mut self, event: u64, op: OpId) {
        if let Some(call) = self.calls.get_mut(&op) {
            call.applied_at = Some(event);
        } else if let Some(call) = self.lost_writes.remove(&op) {
            self.add(&call, None, event, event);
        }
    }

    /// Adds a call to the history of each of its keys. The call took effect before `returned_at`. `guess` is its
    /// probable place in the order of all calls.
    fn add(&mut self, call: &Call, answer: Option<&Body>, returned_at: u64, guess: u64) {
        let Call { client, called_at, request, .. } = call;
        for (key, history) in &mut self.keys {
            let alternatives = match answer {
                // It is not known whether the key was still attached to the revoked lease, so the revocation may or may
                // not have deleted it.
                _ if let Request::Revoke(Lease { lease }) = request => {
                    let is_candidate = self.leases.get(lease).is_some_and(|keys| keys.contains(key));
                    if is_candidate { vec![vec![DELETED], Vec::new()] } else { vec![Vec::new()] }
                }
                Some(body) => vec![answered(request, body, key)],
                None if self.may_refuse => [unanswered(request, key), vec![Vec::new()]].concat(),
                None => unanswered(request, key),
            };
            if alternatives.iter().any(|steps| !steps.is_empty()) {
                let (client, op) = (*client, KeyOp { alternatives });
                let (called_at, returned_at) = (*called_at, Some(returned_at));
                history.push(Operation { client, op, called_at, returned_at, guess });
            }
        }
    }
}

fn check_key(key: &str, history: &[Operation<KeyOp>]) -> Finding {
    let key = describe::key(key);
    let budget = Budget(CONFIGURATIONS_MIN + CONFIGURATIONS_PER_CALL * history.len() as u64);
    // With dozens of concurrent writes, there are too many orders to search. Try the order of the log first, because it
    // is nearly always right.
    let verdict = match check_history(&KeyModel, &in_log_order(history), budget) {
        detcd_linearizability::Verdict::Linearizable => detcd_linearizability::Verdict::Linearizable,
        _ => check_history(&KeyModel, history, budget),
    };
    match verdict {
        detcd_linearizability::Verdict::Linearizable => Ok(Counts { checked: history.len() as u64, undecided: 0 }),
        detcd_linearizability::Verdict::Undecided { why } => Err(Stop::Undecided(format!("key {key}: {why}"))),
        detcd_linearizability::Verdict::Holds { .. } | detcd_linearizability::Verdict::Anomalies(_) => {
            unreachable!("a search judges only linearizability")
        }
        detcd_linearizability::Verdict::Violation(violation) => {
            let culprit = &violation.stuck[0];
            let last = violation.order.last().map_or(String::new(), |last| format!("; the last one before it: {last}"));
            let expected = format!("an answer that fits the value of the key: {}", culprit.expected.join(" or "));
            let got = format!("a stale or impossible answer: no order of the calls on this key explains it{last}");
            let named = |text: &String| history.iter().find(|operation| operation.to_string() == *text);
            let operations = [Some(&culprit.op), violation.order.last()].into_iter().flatten().filter_map(named);
            let events = operations.flat_map(|it| [Some(it.called_at), it.returned_at]).flatten().collect();
            let violation = Violation::new(format!("key {key}, {}", culprit.op), expected, got).at_event(violation.at);
            violation.between(events).report()
        }
    }
}

/// Returns the history as if each write took effect at the moment at which the first node applied it. An order that
/// explains this history explains the original one, too.
fn in_log_order(history: &[Operation<KeyOp>]) -> Vec<Operation<KeyOp>> {
    let narrow = |operation: &Operation<KeyOp>| {
        let Operation { called_at, returned_at, guess, .. } = *operation;
        let is_possible = called_at <= guess && returned_at.is_none_or(|at| guess <= at);
        let (called_at, returned_at) = if is_possible { (guess, Some(guess)) } else { (called_at, returned_at) };
        Operation { called_at, returned_at, ..operation.clone() }
    };
    history.iter().map(narrow).collect()
}

fn value(kv: &KeyValue) -> (Text, i64) {
    (kv.value.clone(), kv.version)
}

/// Returns the steps that the call took on this key, according to the call's answer.
fn answered(request: &Request, answer: &Body, key: &Text) -> Vec<Step> {
    let mut steps = Vec::new();
    if let (Request::Txn(txn), Body::Txn { succeeded, .. }) = (request, answer) {
        steps.extend(compared(txn, *succeeded, key));
    }
    add_answered(request, answer, key, &mut steps);
    steps
}

fn add_answered(request: &Request, answer: &Body, key: &Text, steps: &mut Vec<Step>) {
    let of_key = |kvs: &[KeyValue]| -> Value { kvs.iter().find(|kv| kv.key == *key).map(value) };
    match (request, answer) {
        (Request::Put(put), Body::Put { previous }) if put.key == *key => {
            let previous = put.previous.then(|| previous.as_ref().map(value));
            steps.push(Step::Put { value: put.value.clone(), previous });
        }
        (Request::Delete(delete), Body::Delete { deleted, previous }) if delete.keys.contains(key) => {
            let existed = delete.keys.end.is_none().then_some(*deleted > 0);
            steps.push(Step::Delete { existed, previous: delete.previous.then(|| of_key(previous)) });
        }
        (Request::Range(range), Body::Range { kvs, .. }) if range.keys.contains(key) && is_plain(range) => {
            steps.push(Step::Read(of_key(kvs)));
        }
        (Request::Txn(txn), Body::Txn { succeeded, responses }) => {
            let operations = if *succeeded { &txn.success } else { &txn.failure };
            operations
                .iter()
                .zip(responses)
                .for_each(|(request, answer)| add_answered(request, &answer.body, key, steps));
        }
        // If the answer does not match the kind of request, `strict_serializability` reports that.
        _ => {}
    }
}

/// Returns the alternative sequences of steps that a call without an answer may have taken on this key.
fn unanswered(request: &Request, key: &Text) -> Vec<Vec<Step>> {
    match request {
        Request::Put(put) if put.key == *key => {
            let mut alternatives = vec![vec![Step::Put { value: put.value.clone(), previous: None }]];
            if put.needs_key() || put.lease != 0 {
                alternatives.push(Vec::new()); // The put is refused if the key or the lease does not exist.
            }
            alternatives
        }
        Request::Delete(delete) if delete.keys.contains(key) => {
            vec![vec![DELETED]]
        }
        Request::Txn(txn) => {
            let branches = [(true, &txn.success), (false, &txn.failure)].into_iter().flat_map(|(succeeded, branch)| {
                let compared = vec![compared(txn, succeeded, key).collect::<Vec<_>>()];
                branch.iter().fold(compared, |before, request| {
                    let after = unanswered(request, key);
                    let pairs =
                        before.iter().flat_map(|first| after.iter().map(move |then| [&first[..], then].concat()));
                    pairs.collect()
                })
            });
            let mut alternatives: Vec<_> = branches.collect();
            if txn.as_compare_and_set().is_none() {
                alternatives.push(Vec::new()); // The transaction may be refused.
            }
            alternatives.dedup();
            alternatives
        }
        _ => vec![Vec::new()],
    }
}

/// Returns what the compares of a transaction reveal about this key. If a transaction with several compares has failed,
/// it is not known which compare failed.
fn compared(txn: &Txn, succeeded: bool, key: &Text) -> impl Iterator<Item = Step> {
    let is_known = succeeded || txn.compares.len() == 1;
    txn.compares.iter().filter(move |_| is_known).filter_map(move |compare| {
        let Compare { keys, relation: Relation::Equal, field } = compare else { return None };
        let expected = match field {
            Field::Value(value) => Some(value.clone()),
            Field::Version(0) => None,
            _ => return None,
        };
        let is_same = keys.end.is_none() && keys.start == *key;
        is_same.then_some(if succeeded { Step::Is(expected) } else { Step::IsNot(expected) })
    })
}

/// Whether the range reads the current value of a single key. Reads of several keys are left to
/// `strict_serializability`.
fn is_plain(range: &Range) -> bool {
    range.keys.end.is_none() && range.revision <= 0 && !range.keys_only && !range.count_only && !range.has_bounds()
}
