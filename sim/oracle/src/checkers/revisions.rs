//! Revisions give all clients one order, and a watch misses no change that was acknowledged.
//!
//! How it checks, using only what clients see:
//! - A linearizable answer has at least the revision of every answer that returned before its call. If the call changes
//!   the store, its revision is higher.
//! - The answers to puts and ranges, and the events of watches without a filter, all agree on what a key held at a
//!   given revision.
//! - The events of a watch are in order, and include each acknowledged change of its keys, from its start to its last
//!   event or notification.
//! - After the faults a write succeeds.
//!
//! What it does not see: changes that no client has seen, and a watch that misses deletions whose answer does not name
//! the keys. In a simulation, other checkers cover these cases, because they can see the members' logs.
use std::collections::{BTreeMap, BTreeSet};

use detcd_history::{
    Answer, Body, Event, KeyValue, OpId, Outcome, Phase, Request, Stamped, Text, Watch, Watched, WatcherId,
};

use super::shared::finding::{CHECKED, Checker, Finding, NOTHING, Violation};
use crate::describe;

#[derive(Default)]
pub struct Revisions {
    /// Maps each open call to its request and to the newest revision that was known when the call began.
    calls: BTreeMap<OpId, (Request, i64)>,
    newest: i64,
    /// The value of each key at each revision. `None` for a deletion.
    versions: BTreeMap<(i64, Text), Option<Text>>,
    acknowledged: BTreeSet<Change>,
    /// Each watcher's watches, the current one last.
    watches: BTreeMap<WatcherId, Vec<Seen>>,
    /// Whether a write has succeeded since the faults ended. `None` until they have ended.
    has_written_since: Option<bool>,
}

/// The events that one watch has delivered.
struct Seen {
    watch: Watch,
    /// The watch has delivered all revisions from `watch.start` up to, but not including, this one.
    next: i64,
    events: BTreeSet<Change>,
}

#[derive(Default, PartialEq, Eq, PartialOrd, Ord)]
struct Change {
    revision: i64,
    key: Text,
    is_deletion: bool,
}

impl Change {
    fn is_seen_by(&self, watch: &Watch) -> bool {
        watch.keys.contains(&self.key) && !(if self.is_deletion { watch.no_deletes } else { watch.no_puts })
    }
}

/// Records in `last` which keys a request has changed, according to its answer. A key maps to true if its last change
/// is a deletion. Only the last change counts, because a compaction may remove the earlier changes of the same
/// transaction. Returns whether the request changed anything, even if the answer does not say which key.
fn changes_of(request: &Request, body: &Body, last: &mut BTreeMap<Text, bool>) -> bool {
    match (request, body) {
        (Request::Put(put), _) => last.extend([(put.key.clone(), false)]),
        (Request::Delete(delete), Body::Delete { deleted: 1.., previous }) => {
            last.iter_mut().for_each(|(key, is_deletion)| *is_deletion |= delete.keys.contains(key));
            let single = delete.keys.end.is_none().then_some(&delete.keys.start);
            last.extend(previous.iter().map(|kv| &kv.key).chain(single).map(|key| (key.clone(), true)));
        }
        (Request::Txn(txn), Body::Txn { succeeded, responses }) => {
            let executed = if *succeeded { &txn.success } else { &txn.failure }.iter().zip(responses);
            return executed.filter(|(op, answer)| changes_of(op, &answer.body, last)).count() > 0;
        }
        _ => return false,
    }
    true
}

impl Checker for Revisions {
    fn observe(&mut self, event: &Stamped) -> Finding {
        match &event.event {
            Event::Call { op, request, .. } => drop(self.calls.insert(*op, (request.clone(), self.newest))),
            Event::Return { op, outcome } => {
                if let (Some((request, known)), Outcome::Ok(answer)) = (self.calls.remove(op), outcome) {
                    return self.answered(*op, &request, known, answer);
                }
            }
            Event::Watch { watcher, what } => return self.watched(*watcher, what),
            Event::Phase(Phase::Recovery) => self.has_written_since = Some(false),
            Event::Phase(Phase::Over) if self.has_written_since == Some(false) => {
                return Violation::new("the cluster", "a write that succeeds after the faults", "none").report();
            }
            _ => {}
        }
        Ok(NOTHING)
    }

    fn finish(&mut self) -> Finding {
        let mut counts = NOTHING;
        for (watcher, Seen { watch, next, events }) in
            self.watches.iter().flat_map(|(id, all)| all.iter().map(move |it| (id, it)))
        {
            let first = Change { revision: watch.start, ..Change::default() };
            let changes = self.acknowledged.range(first..).take_while(|change| change.revision < *next);
            for change @ Change { revision, key, is_deletion } in changes.filter(|change| change.is_seen_by(watch)) {
                if !events.contains(change) {
                    let kind = if *is_deletion { "deletion" } else { "put" };
                    let subject =
                        format!("watch {} on {} from revision {}", watcher.0, describe::keys(&watch.keys), watch.start);
                    let (expected, got) = (
                        format!("the {kind} of {key} at revision {revision}"),
                        format!("all before {next} without it"),
                    );
                    return Violation::new(subject, expected, got).at_revision(*revision).report();
                }
                counts += CHECKED;
            }
        }
        Ok(counts)
    }
}

impl Revisions {
    fn answered(&mut self, op: OpId, request: &Request, known: i64, answer: &Answer) -> Finding {
        let (subject, revision) = (|| format!("call {op}: {}", describe::request(request)), answer.revision);
        let mut changed = BTreeMap::new();
        let least = known + i64::from(changes_of(request, &answer.body, &mut changed));
        self.acknowledged.extend(changed.into_iter().map(|(key, is_deletion)| Change { revision, key, is_deletion }));
        if !request.is_serializable() && revision < least {
            let expected = format!("revision {least} or later, because of an earlier answer");
            return Violation::new(subject(), expected, format!("revision {revision}")).about_call(op).report();
        }
        self.newest = self.newest.max(revision);
        self.has_written_since = self.has_written_since.map(|has| has || request.writes());
        match (request, &answer.body) {
            (Request::Put(put), _) => {
                put.value.clone().map_or(Ok(CHECKED), |value| self.saw(revision, &put.key, Some(value), subject))
            }
            (Request::Range(range), Body::Range { kvs, .. }) if !range.keys_only => {
                let saw = |counts, kv: &KeyValue| {
                    Ok(counts + self.saw(kv.modified, &kv.key, Some(kv.value.clone()), subject)?)
                };
                kvs.iter().try_fold(CHECKED, saw)
            }
            _ => Ok(CHECKED),
        }
    }

    fn saw(&mut self, revision: i64, key: &Text, value: Option<Text>, subject: impl Fn() -> String) -> Finding {
        let known = self.versions.entry((revision, key.clone())).or_insert(value.clone());
        if *known == value {
            return Ok(CHECKED);
        }
        let show = |value: &Option<Text>| value.as_ref().map_or("its deletion".into(), |value| format!("{value:.40?}"));
        let expected = format!("{key} at revision {revision} as another client saw it: {}", show(known));
        Violation::new(subject(), expected, show(&value)).at_revision(revision).report()
    }

    fn watched(&mut self, watcher: WatcherId, what: &Watched) -> Finding {
        let all = self.watches.entry(watcher).or_default();
        match (what, all.last_mut()) {
            (Watched::Asked { watch, .. }, _) => {
                all.push(Seen { watch: watch.clone(), next: watch.start, events: BTreeSet::new() })
            }
            (Watched::Created { revision }, Some(seen)) if seen.next == 0 => {
                (seen.watch.start, seen.next) = (revision + 1, revision + 1)
            }
            (Watched::Progress { revision, .. }, Some(seen)) => seen.next = seen.next.max(revision + 1),
            (Watched::Events { events, .. }, Some(seen)) => {
                let subject = || format!("watch {}", watcher.0);
                let revisions = || events.iter().map(|event| event.kv.modified);
                if !revisions().is_sorted() || revisions().any(|revision| revision < seen.next) {
                    let (expected, got) =
                        (format!("revisions from {} on, in order", seen.next), Vec::from_iter(revisions()));
                    return Violation::new(subject(), expected, format!("{got:?}")).at_revision(seen.next).report();
                }
                seen.next = revisions().max().map_or(seen.next, |last| last + 1);
                for event in events.iter() {
                    seen.events.insert(Change {
                        revision: event.kv.modified,
                        key: event.kv.key.clone(),
                        is_deletion: event.deleted,
                    });
                }
                // A transaction may delete a key and put it again, so only the key's last event in a revision shows its
                // value. Watches with a filter are skipped, because they may lack that event.
                if seen.watch.no_puts || seen.watch.no_deletes {
                    return Ok(NOTHING);
                }
                let last: BTreeMap<_, _> =
                    events.iter().map(|event| ((event.kv.modified, &event.kv.key), event)).collect();
                return last.into_iter().try_fold(NOTHING, |counts, ((revision, key), event)| {
                    Ok(counts + self.saw(revision, key, (!event.deleted).then(|| event.kv.value.clone()), subject)?)
                });
            }
            _ => {}
        }
        Ok(NOTHING)
    }
}

#[cfg(test)]
mod tests {
    use detcd_history::{Body, Delete, Keys, OperationAnswer, Put, Request, Txn};

    #[test]
    fn of_the_changes_of_a_key_in_one_transaction_only_the_last_counts() {
        let put = Put { key: "b".into(), value: Some("1".into()), lease: 0, keeps_lease: false, previous: false };
        let put = (Request::Put(put), Body::Put { previous: None });
        let delete = Request::Delete(Delete { keys: Keys::all(), previous: false });
        let delete = (delete, Body::Delete { deleted: 1, previous: Vec::new() });
        for (ops, is_deletion) in [([put.clone(), delete.clone()], true), ([delete, put], false)] {
            let (success, responses) =
                ops.into_iter().map(|(op, body)| (op, OperationAnswer { revision: 2, body })).unzip();
            let txn = Request::Txn(Txn { success, ..Txn::default() });
            let mut last = Default::default();
            assert!(super::changes_of(&txn, &Body::Txn { succeeded: true, responses }, &mut last));
            assert_eq!(Vec::from_iter(last), [("b".into(), is_deletion)]);
        }
    }
}
