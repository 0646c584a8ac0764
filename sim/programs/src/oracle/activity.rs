//! Says in words what the programs of a search have done in a run without faults. A search compares other runs with
//! that one, so it proves nothing if the programs have not done their work there.
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use detcd_history::{Change, ChangeKind, Event, ProgramEvent, Remark, Stamped};
use detcd_sim_core::scenario::programs::{MANAGER, Machines, ProgramList, program_of};
use serde::{Deserialize, Serialize};

use super::errors;

/// The most keys or fields that one line names.
const NAMES_SHOWN: usize = 8;
const VALUE_CHARS_MAX: usize = 40;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Activity {
    /// Sentences about the keys that each program has changed, and about the objects that the steps have applied.
    lines: Vec<String>,
    /// The errors that the programs have printed.
    errors: Vec<String>,
    /// Whether the programs have changed a key that no step has written, at a time at which faults can hit them.
    pub has_own_keys: bool,
    /// Whether a program has printed a history, which shows that its store works.
    pub has_history: bool,
}

impl Activity {
    /// Describes the work of the programs that the search hits or, without a search, that it would hit.
    pub fn of(history: &[Stamped], programs: &ProgramList) -> Activity {
        let own = || match &programs.all[..] {
            [] => vec![MANAGER.to_owned()],
            all => all.iter().map(|program| program.name.clone()).collect(),
        };
        let searched = programs.search.as_ref().map_or_else(own, |search| search.on.clone());
        let tested = programs.tested_machines();
        let mut machines: Machines = programs.machines();
        machines.retain(|_, program| searched.contains(program));
        let changes = history.iter().filter_map(|stamped| match &stamped.event {
            Event::Changed { change, .. } if !change.is_volatile => Some(&**change),
            _ => None,
        });
        let changes: Vec<_> = changes.collect();
        // The only recorded calls from the control plane are those of the steps and the controller manager.
        let is_of_step =
            |change: &&&Change| writer(change).is_some_and(|machine| program_of(&tested, machine).is_none());
        let applied: BTreeSet<_> = changes.iter().filter(is_of_step).map(|change| &change.key).collect();
        let mut activity =
            Activity { errors: errors::lines(&errors::printed(history, &machines)), ..Activity::default() };
        activity.has_history =
            history.iter().any(|it| matches!(it.event, Event::Program { what: ProgramEvent::Operation { .. }, .. }));
        let set_up = revision_of_setup(history).filter(|_| programs.has_setup_steps());
        for program in searched.iter().filter(|_| !changes.is_empty()) {
            let is_own =
                |change: &&Change| writer(change).and_then(|machine| program_of(&machines, machine)) == Some(program);
            let own: Vec<_> = changes.iter().copied().filter(is_own).collect();
            activity.has_own_keys |=
                own.iter().any(|change| !applied.contains(&change.key) && Some(change.revision) > set_up);
            activity.lines.extend(describe_writes(program, &own));
        }
        let last = changes.iter().filter(|change| applied.contains(&change.key));
        let last: BTreeMap<_, _> = last.map(|change| (&change.key, *change)).collect();
        activity.lines.extend(last.into_values().filter_map(describe_end));
        activity
    }

    pub fn is_empty(&self) -> bool {
        self.lines.is_empty() && self.errors.is_empty()
    }

    pub fn lines(&self) -> impl Iterator<Item = &String> {
        self.lines.iter().chain(&self.errors)
    }
}

/// Formats a heading and the indented lines, without a final line break.
impl fmt::Display for Activity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Without faults:")?;
        self.lines().try_for_each(|line| write!(f, "\n  {line}"))
    }
}

/// Returns the revision of the store at the end of the set-up.
fn revision_of_setup(history: &[Stamped]) -> Option<i64> {
    let end = history.iter().rposition(|it| matches!(it.event, Event::Note { text: Remark::Ready, .. }))?;
    history[..end].iter().rev().find_map(|stamped| match &stamped.event {
        Event::Changed { change, .. } => Some(change.revision),
        _ => None,
    })
}

fn writer(change: &Change) -> Option<&str> {
    change.writer.as_ref().map(|(machine, _)| &**machine)
}

fn describe_writes(program: &str, changes: &[&Change]) -> Vec<String> {
    if changes.is_empty() {
        return vec![format!("{program} changes nothing")];
    }
    let verbs = [(ChangeKind::Created, "creates"), (ChangeKind::Updated, "updates"), (ChangeKind::Deleted, "deletes")];
    let lines = verbs.into_iter().filter_map(|(kind, verb)| {
        let mut seen = BTreeSet::new();
        let names = changes.iter().filter(|change| change.kind == kind && seen.insert(&change.name));
        let names: Vec<_> = names.map(|change| change.name.escape_debug().to_string()).collect();
        (!names.is_empty()).then(|| format!("{program} {verb} {}", list(names)))
    });
    lines.collect()
}

/// Describes the last version of an object that a step has applied. Definitions of resources are left out, and so are
/// the built-in objects without a status.
fn describe_end(change: &Change) -> Option<String> {
    let status = change.fields.iter().filter(|(field, _)| field.starts_with("status."));
    let status = status.map(|(field, value)| {
        format!("{field} = {}", value.chars().take(VALUE_CHARS_MAX).collect::<String>().escape_debug())
    });
    let is_custom = change.key.split('/').next().is_some_and(|resource| resource.contains('.'));
    let end = match Vec::from_iter(status) {
        _ if change.key.starts_with("customresourcedefinitions/") => return None,
        _ if change.kind == ChangeKind::Deleted => "is gone at the end".into(),
        status if status.is_empty() && !is_custom => return None,
        status if status.is_empty() => "ends without a status".into(),
        status => format!("ends with {}", list(status)),
    };
    Some(format!("{} {end}", change.name))
}

fn list(mut names: Vec<String>) -> String {
    let more = names.len().saturating_sub(NAMES_SHOWN);
    names.truncate(NAMES_SHOWN);
    names.join(", ") + &if more > 0 { format!(" and {more} more") } else { String::new() }
}
