//! Compares a run with two runs without faults, in the manner of Sieve (Sun et al., OSDI 2022).
//!
//! The two runs have different seeds and different dates. Anything in which they differ is random, and is not compared.
//! Neither is anything that still changes in their recovery phase, because a fault only delays such work.
//!
//! A correct program may also differ in these ways:
//! - It creates and deletes fewer keys, because it has skipped a state that was outdated when it learned of it.
//!   That includes the volume claim that a skipped pod would have left behind.
//! - It creates keys with a lease again, and they have other values, because another copy has become the leader.
//! - An object has further fields, such as the time of a retry. But no list may have further items.
//! - The items of a list have another order, because they come from a hash map.
//! - After a restart, it creates and deletes temporary keys again.
//! - After a restart, it does not open a watch that it opens only on demand, as controller-runtime does.
//! - A pod that a fault has hit is restarted or replaced.
use std::{collections::BTreeSet, ops::Bound};

use detcd_history::{Nanos, Stamped, family_of};
use detcd_sim_core::{monitor::trigger::begins_with, scenario::programs::Machines};
use serde::{Deserialize, Serialize};

use super::{
    errors,
    outcome::{KeyHistory, Outcome, Work},
};

/// A program is restless if it makes more than this many times the calls that it makes without faults, plus
/// `CALLS_TOLERATED`.
const CALLS_FACTOR: u64 = 10;
const CALLS_TOLERATED: u64 = 100;
/// In a run that has ended early, a key counts as missing only if it is overdue by this many nanoseconds.
const OVERDUE_NS: u64 = 1_000_000_000;
const VALUE_CHARS_MAX: usize = 80;
/// Kubernetes restarts a container that gives up during a fault, so the traces of restarts are never compared.
const RESTARTS: [&str; 2] = ["pods/ status.*Statuses[*].restartCount", "pods/ status.*Statuses[*].lastState"];

/// The outcomes of the runs without faults.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Reference(pub [Outcome; 2]);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Difference {
    /// The time from which the runs differ in this way.
    pub at: Nanos,
    /// The [`Change::name`](detcd_history::Change::name) of the key, if the difference is about one.
    pub key: Option<String>,
    /// The program or the machine that is probably to blame.
    pub program: Option<String>,
    pub text: String,
    /// Whether the difference would stay, even if the run went on.
    is_certain: bool,
    /// Whether it is about what the programs do in the late phase, and not about the state of a key.
    pub(super) is_of_work: bool,
}

/// The result of a comparison so far.
struct Comparison<'a> {
    reference: &'a [Outcome; 2],
    run: &'a Outcome,
    ignored: &'a [String],
    facts: u64,
    differences: Vec<Difference>,
}

impl Reference {
    /// Returns the number of facts that were compared, and the differences in the order of time. Missing
    /// permissions come first, because they explain the rest. Each entry of
    /// `ignored` is a pattern of keys, which may be followed by a space and a pattern of fields.
    pub fn compare(&self, run: &Outcome, ignored: &[String]) -> (u64, Vec<Difference>) {
        let mut comparison = Comparison { reference: &self.0, run, ignored, facts: 0, differences: Vec::new() };
        let names: BTreeSet<_> = self.0[0].keys.keys().chain(run.keys.keys()).collect();
        names.into_iter().for_each(|name| comparison.compare_key(name));
        comparison.compare_progress();
        self.0[0].programs.keys().for_each(|program| comparison.compare_work(program));
        comparison.differences.sort_by_key(|difference| difference.at);
        comparison.differences.splice(..0, comparison.new_denials());
        (comparison.facts, comparison.differences)
    }

    /// Says which keys are not compared because they change once more in the recovery phase. Keys that change all the
    /// time are not meant, because no `run_ms` would be long enough for them.
    pub fn unsettled(&self, ignored: &[String]) -> Option<String> {
        let outcome = &self.0[0];
        let is_endless = |name: &str| outcome.families[&family_of(name)].changes.is_regular();
        let late = outcome.keys.iter().filter_map(|(name, history)| {
            let fields = history.changed.iter().filter(|(field, _)| !is_ignored(ignored, name, Some(field)));
            let times = fields.map(|(_, at)| at).chain(&history.creations).chain(&history.deletions);
            let last = *times.max().filter(|last| Some(**last) >= outcome.recovery)?;
            (!is_endless(name) && !is_ignored(ignored, name, None)).then_some((last, name))
        });
        let late: BTreeSet<_> = late.collect();
        let (at, name) = late.last()?;
        let others = if late.len() > 1 { format!(" and {} more", late.len() - 1) } else { String::new() };
        Some(format!("{name}{others}, because of a change at {} without faults; raise run_ms", Nanos(*at)))
    }

    /// Returns a line for each of the first errors that the programs print in this run, but not without faults.
    pub fn new_errors(&self, history: &[Stamped], machines: &Machines) -> Vec<String> {
        let mut errors = errors::printed(history, machines);
        errors.retain(|error| self.0.iter().all(|outcome| !outcome.errors.contains(&error.pattern)));
        errors::lines(&errors)
    }

    /// Returns the first difference of a key. If the run has ended early, only what is overdue counts as missing.
    pub fn first_difference(&self, run: &Outcome, ignored: &[String]) -> Option<Difference> {
        let is_complete = run.recovery.is_some() && run.end + OVERDUE_NS >= self.0[0].end;
        let (_, differences) = self.compare(run, ignored);
        differences
            .into_iter()
            .find(|it| it.at.0 < run.end && (is_complete || it.is_certain || it.at.0 + OVERDUE_NS < run.end))
    }
}

impl Comparison<'_> {
    fn is_ignored(&self, name: &str, field: Option<&str>) -> bool {
        is_ignored(self.ignored, name, field)
    }

    /// Whether something has changed for the last time before the recovery phase, in both runs without faults.
    fn has_settled(&self, last_change: impl Fn(&Outcome) -> Option<u64>) -> bool {
        self.reference.iter().all(|outcome| last_change(outcome) < outcome.recovery)
    }

    fn compare_key(&mut self, name: &str) {
        let none = KeyHistory::default();
        let [first, second] = self.reference.each_ref().map(|outcome| outcome.keys.get(name).unwrap_or(&none));
        let own = self.run.keys.get(name).unwrap_or(&none);
        let family = family_of(name);
        let has_settled = self.has_settled(|outcome| Some(outcome.families.get(&family)?.last_created_or_deleted));
        if self.is_ignored(name, None) || !has_settled || first.count() != second.count() {
            return;
        }
        if first.creations.is_empty() && self.may_be_random(name) {
            return;
        }
        let is_skipped = |pod: &String| self.reference[0].keys[pod].count() == 0 && !self.run.keys.contains_key(pod);
        if own.creations.is_empty() && !first.pods.is_empty() && first.pods.iter().all(is_skipped) {
            return;
        }
        self.facts += 1;
        let is_leased = first.is_leased || own.is_leased;
        let may_repeat = is_leased || own.is_hit || (first.count() == 0 && self.run.has_restarts);
        let repeated = if may_repeat { None } else { repetition([first, second], own) };
        let is_certain = repeated.is_some();
        let found = match repeated.or_else(|| wrong_count(first, own, is_leased)) {
            Some(found) => Some(found),
            None if is_leased || own.count() != first.count() => None,
            None => self.wrong_field(name, [first, second], own),
        };
        self.differences.extend(found.map(|(at, text)| Difference {
            at: Nanos(at),
            key: Some(name.to_owned()),
            program: own.writer.clone().or(first.writer.clone()),
            text: format!("{name} {text}"),
            is_certain,
            is_of_work: false,
        }));
    }

    /// Whether the runs without faults have different names at the place where this name begins to be unknown.
    fn may_be_random(&self, name: &str) -> bool {
        let folders = name.rmatch_indices('/').map(|(slash, _)| &name[..=slash]).chain([""]);
        let mut entries = folders.map(|folder| self.reference.each_ref().map(|outcome| entries_of(outcome, folder)));
        entries
            .find(|[first, second]| !first.is_empty() || !second.is_empty())
            .is_some_and(|[first, second]| first != second)
    }

    /// Finds an item that a list has in addition to those that it has without faults.
    fn extra_item(&self, name: &str, references: [&KeyHistory; 2], own: &KeyHistory) -> Option<(u64, String)> {
        // A CustomResourceDefinition has thousands of fields, and only a new one can belong to a further item.
        let mut new = own.values.iter().filter(|(field, _)| !references[0].values.contains_key(*field));
        new.find_map(|(field, got)| {
            let item = &field[..=field.rfind(']')?];
            let next = references[0].values.range::<str, _>((Bound::Included(item), Bound::Unbounded)).next();
            if next.is_some_and(|(field, _)| field.starts_with(item)) {
                return None;
            }
            let list = &item[..=item.rfind('[')?];
            let [first, second] =
                references.map(|it| Vec::from_iter(it.values.keys().filter(|it| it.starts_with(list))));
            let last_change = |outcome: &Outcome| {
                let changes = outcome.keys.get(name)?.changed.iter().filter(|(field, _)| field.starts_with(list));
                changes.map(|(_, at)| *at).max()
            };
            (first == second && self.has_settled(last_change) && !self.is_ignored(name, Some(field))).then(|| {
                (own.changed[field], format!("ends with a longer list, because it has {field} = {}", values(got)))
            })
        })
    }

    /// Returns the field that has differed for the longest time, as that time and a description.
    fn wrong_field(
        &mut self,
        name: &str,
        [first, second]: [&KeyHistory; 2],
        own: &KeyHistory,
    ) -> Option<(u64, String)> {
        let mut wrong = Vec::from_iter(self.extra_item(name, [first, second], own));
        for (field, expected) in &first.values {
            let has_settled = self.has_settled(|outcome| outcome.keys.get(name)?.changed.get(field).copied());
            if !has_settled || second.values.get(field) != Some(expected) || self.is_ignored(name, Some(field)) {
                continue;
            }
            self.facts += 1;
            let got = own.values.get(field).map_or(&[][..], Vec::as_slice);
            if got != expected && !has_moved(own, field, expected) {
                let what = if field.is_empty() { "another value".to_owned() } else { format!("another {field}") };
                let text = format!("ends with {what}, {}, but with {} without faults", values(got), values(expected));
                wrong.push((first.changed[field].max(own.changed.get(field).copied().unwrap_or(0)), text));
            }
        }
        wrong.into_iter().min()
    }

    /// Checks that keys which change all the time without faults have begun to change again.
    fn compare_progress(&mut self) {
        for family in self.reference[0].families.keys() {
            let changes = |outcome: &Outcome| outcome.families.get(family).map(|it| it.changes).unwrap_or_default();
            if self.reference.iter().all(|outcome| changes(outcome).is_regular()) && !self.is_ignored(family, None) {
                let text = format!("{family} is no longer written, but it still is at this time without faults");
                let writers = self.run.keys.iter().filter(|(name, _)| family_of(name) == *family);
                let writer = writers.filter_map(|(_, history)| history.writer.as_deref()).next_back();
                self.expect(changes(self.run).total() > 0, writer, None, text);
            }
        }
    }

    fn compare_work(&mut self, program: &str) {
        let idle = Work::default();
        let [first, second] = self.reference.each_ref().map(|outcome| outcome.programs.get(program).unwrap_or(&idle));
        let own = self.run.programs.get(program).unwrap_or(&idle);
        if first.answers.is_regular() && second.answers.is_regular() {
            let text = format!("{program} does not work again, because none of its calls succeeds any more");
            self.expect(own.answers.total() > 0, Some(program), None, text);
        }
        for key in first.lasting_watches.intersection(&second.lasting_watches) {
            let is_needed = own.watches_since_restart.as_ref().is_none_or(|watches| watches.contains(key));
            if is_needed && !self.is_ignored(key, None) {
                let text = format!("{program} no longer watches {key}, but it still does without faults");
                self.expect(own.late_watches.contains(key), Some(program), Some(key), text);
            }
        }
        let usual = first.calls.total().max(second.calls.total());
        let calls = own.calls.total();
        if calls > CALLS_FACTOR * usual + CALLS_TOLERATED {
            let text = format!(
                "{program} does not calm down, because it makes {calls} calls in the second half of the recovery \
                 phase, but {usual} without faults"
            );
            self.expect(false, Some(program), None, text);
        }
    }

    /// Finds the permissions that are missing only on a path that a fault has led to. A call that is also made without
    /// faults does not count, because it has only come while its role was being created or deleted.
    fn new_denials(&self) -> Vec<Difference> {
        let mut differences = Vec::new();
        for (program, own) in &self.run.programs {
            for (request, (at, permission)) in &own.denials {
                let is_usual = self.reference.iter().filter_map(|it| it.programs.get(program)).any(|work| {
                    work.requests.contains(request) || work.denials.values().any(|(_, other)| other == permission)
                });
                if !is_usual && !self.is_ignored(request.split(' ').nth(1).unwrap_or_default(), None) {
                    differences.push(Difference {
                        at: Nanos(*at),
                        key: None,
                        program: Some(program.clone()),
                        text: format!("{program} lacks the permission to {permission}, which it needs for: {request}"),
                        is_certain: true,
                        is_of_work: false,
                    });
                }
            }
        }
        differences
    }

    /// Counts a fact about the end of the run. `text` describes the difference for the case that it does not hold.
    fn expect(&mut self, holds: bool, program: Option<&str>, key: Option<&String>, text: String) {
        self.facts += 1;
        if !holds {
            let program = program.map(str::to_owned);
            self.differences.push(Difference {
                at: Nanos(self.run.end),
                key: key.cloned(),
                program,
                text,
                is_certain: false,
                is_of_work: true,
            });
        }
    }
}

/// Whether a field of a list's item has its values at another position of that list.
fn has_moved(own: &KeyHistory, field: &str, expected: &[String]) -> bool {
    let without_positions = |field: &str| -> String { field.split(['[', ']']).step_by(2).collect() };
    let path = without_positions(field);
    let of_all_items = own.values.iter().filter(|(other, _)| without_positions(other) == path);
    path != field && expected.iter().all(|value| of_all_items.clone().any(|(_, values)| values.contains(value)))
}

fn is_ignored(ignored: &[String], name: &str, field: Option<&str>) -> bool {
    ignored.iter().map(String::as_str).chain(RESTARTS).any(|pattern| match pattern.split_once(' ') {
        Some((keys, fields)) => begins_with(name, keys) && field.is_some_and(|it| begins_with(it, fields.trim())),
        None => begins_with(name, pattern),
    })
}

/// Returns the parts of the names between `folder` and the next slash.
fn entries_of<'a>(outcome: &'a Outcome, folder: &str) -> BTreeSet<&'a str> {
    let below = outcome.keys.range(folder.to_owned()..).map_while(|(name, _)| name.strip_prefix(folder));
    below.filter_map(|rest| rest.split('/').next()).collect()
}

/// Finds the first creation or deletion that neither run without faults has.
fn repetition([first, second]: [&KeyHistory; 2], own: &KeyHistory) -> Option<(u64, String)> {
    let surplus = |verb: &str, of: fn(&KeyHistory) -> &Vec<u64>| {
        let usual = of(first).len().max(of(second).len());
        let text =
            format!("is {verb} too often, {} in this run and {} without faults", times(of(own).len()), times(usual));
        of(own).get(usual).map(|at| (*at, text))
    };
    [surplus("created", |it| &it.creations), surplus("deleted", |it| &it.deletions)].into_iter().flatten().min()
}

/// Compares how many keys exist at the end. There may be more keys with a lease, because the lease of a process that
/// was killed need not have expired yet. Likewise, a Job keeps a pod that a fault has made fail.
fn wrong_count(expected: &KeyHistory, own: &KeyHistory, is_leased: bool) -> Option<(u64, String)> {
    let counts = format!("{} keys instead of the {} that exist without faults", own.count(), expected.count());
    if own.count() < expected.count() {
        let at = expected.creations.get(own.creations.len()).or(own.deletions.last())?;
        let details = if expected.count() == 1 { "but it exists without faults".into() } else { counts };
        return Some((*at, format!("is missing at the end, {details}")));
    }
    let replaced = if own.is_hit { own.failed_pods() } else { 0 };
    if own.count() <= expected.count() + replaced || is_leased {
        return None;
    }
    let at = expected.deletions.get(own.deletions.len()).or(own.creations.last())?;
    let details = if expected.count() == 0 { "but it does not exist without faults".into() } else { counts };
    Some((*at, format!("is left over at the end, {details}")))
}

fn times(count: usize) -> String {
    match count {
        0 => "never".into(),
        1 => "once".into(),
        _ => format!("{count} times"),
    }
}

fn values(values: &[String]) -> String {
    let quoted = values.iter().map(|value| format!("{:?}", value.chars().take(VALUE_CHARS_MAX).collect::<String>()));
    if values.is_empty() { "none".into() } else { quoted.collect::<Vec<_>>().join(" and ") }
}
