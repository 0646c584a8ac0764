//! Finds further events that affected the subject of a story:
//!
//! - the leases that its requests name, and those that were revoked meanwhile and had its keys,
//! - the faults that struck its members meanwhile.
use std::collections::{BTreeMap, BTreeSet};

use detcd_core::event::NodeEvent;
use detcd_history::{Event, Grant, Keys, Lease, NodeNumber, OpId, Put, Request, Stamped, Text};
use detcd_oracle::describe;

/// The calls, keys and leases that the requests of a story refer to.
#[derive(Default)]
struct About<'a> {
    ops: BTreeSet<OpId>,
    /// The ids of the requests in the log.
    requests: BTreeSet<u64>,
    keys: Vec<&'a Keys>,
    written: BTreeSet<&'a Text>,
    leases: BTreeSet<i64>,
}

impl<'a> About<'a> {
    fn new(history: &'a [Stamped], story: &BTreeSet<u64>) -> About<'a> {
        let mut about = About::default();
        for event in story.iter().filter_map(|number| history.get(*number as usize)) {
            match &event.event {
                Event::Call { op, .. } | Event::Return { op, .. } => drop(about.ops.insert(*op)),
                Event::Node {
                    event: NodeEvent::Applied { request, .. } | NodeEvent::Previewed { request, .. },
                    ..
                } if request.0 != 0 => {
                    about.requests.insert(request.0);
                }
                _ => {}
            }
        }
        for Stamped { event, .. } in history {
            match event {
                Event::Node { event: NodeEvent::Proposed { trace, request }, .. }
                    if about.requests.contains(&request.0) =>
                {
                    about.ops.insert(OpId(trace.0));
                }
                Event::Node { event: NodeEvent::LeaseExpired { lease, request }, .. }
                    if about.requests.contains(&request.0) =>
                {
                    about.leases.insert(lease.0);
                }
                _ => {}
            }
        }
        for Stamped { event, .. } in history {
            if let Event::Call { op, request, .. } = event
                && about.ops.contains(op)
            {
                about.add(request);
            }
        }
        about
    }

    fn add(&mut self, request: &'a Request) {
        match request {
            Request::Put(put) => {
                self.written.insert(&put.key);
                self.leases.extend(Some(put.lease).filter(|lease| *lease != 0));
            }
            Request::Range(range) => self.keys.push(&range.keys),
            Request::Delete(delete) => self.keys.push(&delete.keys),
            Request::Txn(txn) => {
                self.keys.extend(txn.compares.iter().map(|compare| &compare.keys));
                txn.success.iter().chain(&txn.failure).for_each(|request| self.add(request));
            }
            Request::Grant(Grant { lease, .. })
            | Request::Revoke(Lease { lease })
            | Request::Renew(Lease { lease }) => {
                self.leases.insert(*lease);
            }
            Request::TimeToLive(request) => drop(self.leases.insert(request.lease)),
            Request::Concurrency(_) => self.leases.extend(request.entrant().map(|contender| contender.lease)),
            Request::Compact(_) | Request::Leases | Request::Maintenance(_) | Request::Auth(_) => {}
        }
    }

    /// If the request attaches any of the story's keys to a lease, adds that lease's id to `found`.
    fn attached(&self, request: &Request, found: &mut BTreeSet<i64>) {
        match request {
            Request::Put(Put { key, lease, .. }) => {
                let is_own = self.written.contains(key) || self.keys.iter().any(|keys| keys.contains(key));
                found.extend(Some(*lease).filter(|lease| *lease != 0 && is_own));
            }
            Request::Txn(txn) => {
                txn.success.iter().chain(&txn.failure).for_each(|request| self.attached(request, found));
            }
            _ => {}
        }
    }
}

/// The sequence numbers of the events that grant, renew or revoke the leases that matter to a story. These leases are
/// `lease` and the ones that the story's requests name. If the story is about the content of the store, a lease also
/// matters if one of the story's keys is attached to it and it is revoked during the story.
pub fn leases(history: &[Stamped], story: &BTreeSet<u64>, lease: Option<i64>, is_about_store: bool) -> Vec<u64> {
    let mut about = About::new(history, story);
    about.leases.extend(lease);
    let mut attached = BTreeSet::new();
    let calls = history.iter().filter_map(|stamped| match &stamped.event {
        Event::Call { op, request, .. } => Some((stamped.sequence, *op, request)),
        _ => None,
    });
    if is_about_store {
        calls.clone().for_each(|(_, _, request)| about.attached(request, &mut attached));
    }
    let begin = story.first().copied().unwrap_or(0);
    let revocations = revocations(history);
    let revoked = revocations.iter().filter(|(number, _)| *number >= begin).map(|(_, lease)| *lease);
    let revoked: BTreeSet<_> = revoked.filter(|lease| attached.contains(lease)).collect();
    let is_told = |lease: &i64| about.leases.contains(lease) || revoked.contains(lease);
    let ops = calls.filter(|(_, _, request)| match request {
        Request::Grant(Grant { lease, .. }) | Request::Revoke(Lease { lease }) => is_told(lease),
        Request::Renew(Lease { lease }) => about.leases.contains(lease),
        _ => false,
    });
    let ops: BTreeSet<_> = ops.map(|(_, op, _)| op).collect();
    let is_own = |event: &Event| matches!(event, Event::Call { op, .. } | Event::Return { op, .. } if ops.contains(op));
    let calls = history.iter().filter(|stamped| is_own(&stamped.event)).map(|stamped| stamped.sequence);
    let revocations = revocations.iter().filter(|(_, lease)| is_told(lease)).map(|(number, _)| *number);
    calls.chain(revocations).collect()
}

/// Finds the events that revoke leases, as pairs of a sequence number and a lease id. An event counts if a leader
/// revokes an expired lease in it, or if it is the first time that any member applies a revocation.
fn revocations(history: &[Stamped]) -> Vec<(u64, i64)> {
    let (mut calls, mut requests, mut found) = (BTreeMap::new(), BTreeMap::new(), Vec::new());
    for Stamped { sequence, event, .. } in history {
        match event {
            Event::Call { op, request: Request::Revoke(Lease { lease }), .. } => drop(calls.insert(op.0, *lease)),
            Event::Node { event: NodeEvent::Proposed { trace, request }, .. } => {
                requests.extend(calls.get(&trace.0).map(|lease| (request.0, *lease)));
            }
            Event::Node { event: NodeEvent::LeaseExpired { lease, request }, .. } => {
                requests.insert(request.0, lease.0);
                found.push((*sequence, lease.0));
            }
            Event::Node {
                event: NodeEvent::Applied { request, .. } | NodeEvent::Previewed { request, .. }, ..
            } => {
                found.extend(requests.remove(&request.0).map(|lease| (*sequence, lease)));
            }
            _ => {}
        }
    }
    found
}

/// Finds the faults that are active at the event `begin` or later, and returns the sequence numbers of their start
/// events. If `members` is given, only faults that target these members count.
pub fn faults(history: &[Stamped], begin: u64, members: Option<&BTreeSet<NodeNumber>>) -> Vec<u64> {
    let (mut active, mut over) = (BTreeMap::new(), Vec::new());
    for Stamped { sequence, event, .. } in history {
        match event {
            Event::Fault { fault, on: true, .. } => drop(active.insert(fault, *sequence)),
            Event::Fault { fault, on: false, .. } => {
                let begun = active.remove(fault).filter(|_| *sequence >= begin);
                over.extend(begun.map(|number| (fault, number)));
            }
            _ => {}
        }
    }
    let strikes = |fault: &Text| {
        members.is_none_or(|members| describe::nodes_of_fault(fault).any(|node| members.contains(&node)))
    };
    active.into_iter().chain(over).filter(|(fault, _)| strikes(fault)).map(|(_, number)| number).collect()
}

#[cfg(test)]
mod tests {
    use detcd_core::types::{LeaseId, RequestId};
    use detcd_history::{Nanos, Range};

    use super::*;

    #[test]
    fn leases_of_the_keys_are_told_if_they_end_meanwhile() {
        let call = |number, request| Event::Call {
            op: OpId(number),
            client: 1,
            node: NodeNumber(1),
            request,
            token: None,
            requires_leader: false,
        };
        let put = |key: &str, lease| Request::Put(Put { key: key.into(), lease, ..Put::default() });
        let expires = |lease, request| {
            let event = NodeEvent::LeaseExpired { lease: LeaseId(lease), request: RequestId(request) };
            Event::Node { node: NodeNumber(1), event }
        };
        let read = Request::Range(Range::new(Keys { start: "a".into(), end: None }));
        let events = [
            call(1, Request::Grant(Grant { lease: 7, ttl: 1 })),
            call(2, Request::Grant(Grant { lease: 8, ttl: 1 })),
            call(3, put("a", 7)),
            call(4, put("b", 8)),
            call(5, read),
            expires(7, 70),
            expires(8, 80),
            call(6, Request::Renew(Lease { lease: 8 })),
        ];
        let stamped = |(sequence, event)| Stamped { at: Nanos(sequence), sequence, event };
        let history: Vec<_> = (0..).zip(events).map(stamped).collect();
        let told = |story: &[u64], lease| {
            let told: BTreeSet<_> =
                leases(&history, &story.iter().copied().collect(), lease, true).into_iter().collect();
            told.into_iter().collect::<Vec<_>>()
        };
        assert_eq!(told(&[4], None), [0, 5], "key a was attached to lease 7");
        assert_eq!(told(&[], Some(8)), [1, 6, 7]);
        assert!(told(&[7], None).contains(&1), "the call names its lease");
    }

    #[test]
    fn only_faults_that_strike_a_member_meanwhile_are_told() {
        let fault = |text: &str, on| Event::Fault { fault: text.into(), on, is_harmless: false };
        let events = [
            fault("f1/1 kill on n1", true),
            fault("f1/1 kill on n1", false),
            fault("f1/2 kill on n1", true),
            fault("f2/1 pause on n2", true),
            fault("f1/2 kill on n1", false),
        ];
        let stamped = |(sequence, event)| Stamped { at: Nanos(sequence), sequence, event };
        let history: Vec<_> = (0..).zip(events).map(stamped).collect();
        assert_eq!(faults(&history, 3, Some(&[NodeNumber(1)].into())), [2]);
        assert_eq!(faults(&history, 3, None).into_iter().collect::<BTreeSet<_>>(), [2, 3].into());
    }
}
