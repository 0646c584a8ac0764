//! Only the contender with the oldest key gets a lock, or wins an election.
//!
//! How it checks, against the keys in the model:
//! - When a client gets a lock, its key is the oldest one at the revision of the answer. These revisions therefore grow
//!   from holder to holder, and can serve as fencing tokens.
//! - When a campaign returns, the contender's key has existed with the contender's value, and all older keys are gone.
//!   As in etcd, the contender's own key may be gone by then, too.
//! - An observer sees only leaders and values that existed during its call, in the order in which they occurred.
//! - A refusal is justified at some moment of the call.
//!
//! What it does not see: how long a holder keeps its key, and an observer that misses some leaders. `bounded_latency`
//! checks that contenders and observers are notified in time, and `own_writes` checks what a member writes for a
//! contender.
use std::collections::BTreeMap;

use detcd_history::{
    AlarmKind, Answer, Body, Concurrency, Contender, Event, KeyValue, NodeNumber, OpId, Outcome, Request, Stamped, Text,
};

use super::shared::{
    finding::{CHECKED, Checker, Finding, NOTHING, Stop, Violation},
    log_replay::LogReplay,
};
use crate::{
    describe,
    model::{Refusal, State, concurrency},
};

pub struct Contests {
    has_quota: bool,
    replay: LogReplay,
    calls: BTreeMap<OpId, Call>,
}

struct Call {
    node: NodeNumber,
    request: Request,
    /// The model's states during the call: the state at its start, and then the state after each log entry.
    states: Vec<State>,
}

impl Checker for Contests {
    fn observe(&mut self, event: &Stamped) -> Finding {
        let entry = self.replay.observe(event).map_err(Stop::into_undecided)?;
        let state = self.replay.model.state();
        if entry.is_some() {
            self.calls.values_mut().for_each(|call| call.states.push(state.clone()));
        }
        match &event.event {
            Event::Call { op, node, request, .. } if request.waits() => {
                self.calls.insert(*op, Call { node: *node, request: request.clone(), states: vec![state.clone()] });
                Ok(NOTHING)
            }
            Event::Return { op, outcome } => self.returned(*op, outcome),
            _ => Ok(NOTHING),
        }
    }
}

impl Contests {
    pub fn new(has_quota: bool) -> Contests {
        Contests { has_quota, replay: LogReplay::default(), calls: BTreeMap::new() }
    }

    fn returned(&mut self, op: OpId, outcome: &Outcome) -> Finding {
        let Some(call) = self.calls.remove(&op) else { return Ok(NOTHING) };
        let subject = || format!("call {op} at {}: {}", call.node, describe::request(&call.request));
        match outcome {
            Outcome::Ok(answer) => match self.check_answer(&call, answer) {
                Ok(()) => Ok(CHECKED),
                Err(expected) => Violation::new(subject(), expected, describe::answer(answer)).about_call(op).report(),
            },
            // `access` checks denials.
            Outcome::Failed(error) if let Some(refusal) = Refusal::of(error).filter(|it| !it.is_denial()) => {
                if self.has_reason(&call, refusal) {
                    return Ok(CHECKED);
                }
                Violation::new(subject(), "no such error, as it had no reason during the call", error)
                    .about_call(op)
                    .report()
            }
            _ => Ok(NOTHING),
        }
    }

    /// Checks a successful answer. The error says what was expected.
    fn check_answer(&self, call: &Call, answer: &Answer) -> Result<(), String> {
        let since = call.states[0].revision;
        let now = self.replay.model.store.revision();
        if call.request.has_header() && !(since..=now).contains(&answer.revision) {
            return Err(format!("a revision of the time of the call, which is from {since} to {now}"));
        }
        match (&call.request, &answer.body) {
            (Request::Concurrency(Concurrency::Lock { contender, .. }), Body::Lock { key })
                if *key == contender.key() =>
            {
                match concurrency::first(&self.replay.model.store, &contender.name, answer.revision) {
                    Some(holder) if holder.key == *key => Ok(()),
                    Some(holder) => {
                        let KeyValue { key, created, .. } = &holder;
                        let store = &self.replay.model.store;
                        let deleted = (answer.revision..=now).find(|revision| store.get(key, *revision).is_none());
                        let end = deleted.map_or("still there".into(), |revision| format!("deleted {revision}"));
                        Err(format!(
                            "its key to be the oldest at the answer's revision, but that is {key} (created {created}, {end})"
                        ))
                    }
                    None => Err("its key to be the oldest at the answer's revision, but there is no key".into()),
                }
            }
            (Request::Concurrency(Concurrency::Campaign { contender, value, .. }), _) => {
                self.check_campaign(contender, value, answer)
            }
            (Request::Concurrency(Concurrency::Observe { name, .. }), Body::Observed(leaders)) => {
                self.check_observed(name, since, leaders)
            }
            _ => Err("an answer about this contender".into()),
        }
    }

    fn check_campaign(&self, contender: &Contender, value: &Text, answer: &Answer) -> Result<(), String> {
        let store = &self.replay.model.store;
        let key = contender.key();
        let created = store.get(&key, answer.revision).ok_or("its key to exist at the answer's revision")?.created;
        let right = Body::Campaign { contender: contender.clone(), key: key.clone(), created };
        if answer.body != right {
            return Err(format!("its own key, which is {key}, created {created}"));
        }
        let has_value = |revision| store.get(&key, revision).is_some_and(|kv| kv.value == *value);
        if !(answer.revision..=store.revision()).any(has_value) {
            return Err("its key to have its value".into());
        }
        match concurrency::first(store, &contender.name, store.revision()) {
            Some(older) if older.created < created => Err(format!("it to wait, as the older key {} exists", older.key)),
            _ => Ok(()),
        }
    }

    fn check_observed(&self, name: &str, mut since: i64, leaders: &[(i64, KeyValue)]) -> Result<(), String> {
        let store = &self.replay.model.store;
        for (header, leader) in leaders {
            let leads = |revision: &i64| concurrency::first(store, name, *revision).as_ref() == Some(leader);
            since = (since..=store.revision().min(*header)).find(leads).ok_or_else(|| {
                let KeyValue { key, modified, .. } = leader;
                format!("only leaders, but {key} as of revision {modified} led at no revision from {since} to {header}")
            })?;
        }
        Ok(())
    }

    fn has_reason(&self, call: &Call, refusal: Refusal) -> bool {
        let Some(contender) = call.request.entrant() else { return false };
        let mut states = call.states.iter();
        let has_key = |state: &State| self.replay.model.store.get(&contender.key(), state.revision).is_some();
        match refusal {
            Refusal::LeaseNotFound => states.any(|state| !state.leases.contains_key(&contender.lease)),
            Refusal::NoSpace => self.has_quota || states.any(|state| state.has_alarm(AlarmKind::NoSpace)),
            Refusal::Corrupt => states.any(|state| state.has_alarm(AlarmKind::Corrupt)),
            Refusal::SessionExpired | Refusal::NotElected => {
                states.skip_while(|state| !has_key(state)).any(|state| !has_key(state))
            }
            _ => false,
        }
    }
}
