//! The checks that a scenario states about keys: what must be true of them always, or in the end.
use std::{collections::BTreeMap, sync::Arc};

use detcd_history::{Change, ChangeKind, Text};
use detcd_sim_core::{monitor::trigger::begins_with, scenario::programs::KeyCheck};

/// The keys that one check covers, at one moment of a run.
pub struct KeyState {
    check: KeyCheck,
    keys: BTreeMap<Text, Arc<Change>>,
    /// Whether there have been enough keys at some time. Until then `always` accepts too few, because the store starts
    /// empty.
    has_had_enough: bool,
    has_had_any: bool,
    /// The number of times that the check has been evaluated.
    pub runs: u64,
}

impl KeyState {
    pub fn new(check: KeyCheck) -> KeyState {
        KeyState { check, keys: BTreeMap::new(), has_had_enough: false, has_had_any: false, runs: 0 }
    }

    pub fn pattern(&self) -> &str {
        &self.check.key
    }

    pub fn reads_value_of(&self, key: &str) -> bool {
        self.check.value.is_some() && begins_with(key, &self.check.key)
    }

    /// Takes in all changes of one revision.
    ///
    /// # Errors
    /// Fails if an `always` check does not hold after them. The error has a change that is to blame, and the reason.
    pub fn observe(&mut self, changes: &[Arc<Change>]) -> Result<(), (Arc<Change>, String)> {
        let covered: Vec<_> = changes.iter().filter(|change| begins_with(&change.key, &self.check.key)).collect();
        for change in &covered {
            match change.kind {
                ChangeKind::Deleted => self.keys.remove(&change.key),
                _ => self.keys.insert(change.key.clone(), Arc::clone(change)),
            };
        }
        self.has_had_any |= !covered.is_empty();
        let Some(last) = covered.last().filter(|_| self.check.is_always) else { return Ok(()) };
        self.runs += 1;
        self.has_had_enough |= self.keys.len() as u64 >= *self.check.count.start();
        let wrong_count = self.wrong_count().filter(|_| self.has_had_enough).map(|why| (Arc::clone(last), why));
        let mut written = covered.iter().filter(|change| change.kind != ChangeKind::Deleted);
        let wrong_value = written.find_map(|change| Some((Arc::clone(change), self.wrong_value(change)?)));
        wrong_count.or(wrong_value).map_or(Ok(()), Err)
    }

    /// Called at the end of the run.
    ///
    /// # Errors
    /// Fails if the check does not hold now. The error has the last change of a key that is to blame, and the reason.
    pub fn finish(&mut self) -> Result<(), (Option<Arc<Change>>, String)> {
        // Without keys a check says nothing, unless it is meant to show that there are none. The key may be misspelled.
        let has_keys = if self.check.value.is_some() { !self.keys.is_empty() } else { self.has_had_any };
        let is_vacuous = !has_keys && *self.check.count.end() > 0;
        self.runs += u64::from(!is_vacuous);
        if let Some(why) = self.wrong_count() {
            return Err((self.keys.values().next_back().cloned(), format!("{why} at the end")));
        }
        let wrong = self.keys.values().find_map(|change| Some((Some(change.clone()), self.wrong_value(change)?)));
        wrong.map_or(Ok(()), Err)
    }

    fn wrong_count(&self) -> Option<String> {
        let KeyCheck { key, count, .. } = &self.check;
        let got = self.keys.len() as u64;
        let expected = match got {
            _ if count.contains(&got) => return None,
            _ if count.start() == count.end() => count.start().to_string(),
            _ if got < *count.start() => format!("at least {}", count.start()),
            _ => format!("at most {}", count.end()),
        };
        Some(format!("expected {expected} keys that begin with {key}, but there are {got}"))
    }

    fn wrong_value(&self, change: &Change) -> Option<String> {
        let KeyCheck { field, value, .. } = &self.check;
        let pattern = value.as_ref()?;
        let what = if field.is_empty() { "the value" } else { field };
        let got = match change.fields.get(field) {
            Some(got) if pattern.is_match(got) => return None,
            None if pattern.is_match("") => return None,
            Some(got) => format!("it is {got:?}"),
            None if field.is_empty() => "it is a JSON object, so name one of its fields in `field`".into(),
            None => "there is no such field".into(),
        };
        Some(format!("expected {what} of {} to match '{pattern}', but {got}", change.key))
    }
}
