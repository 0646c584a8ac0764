//! Records the outcome of each client's writes, and checks reads against them.
//!
//! A linearizable read of a key must return the value of the last acknowledged write, or of a later write with an
//! unknown outcome. A key's versions and revisions never decrease. Clients only put, and write each value once.
use std::collections::{BTreeMap, BTreeSet};

/// A key as a client read it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Seen {
    pub mod_revision: i64,
    pub version: i64,
    pub value: String,
}

#[derive(Debug, Default)]
pub struct Ledger {
    keys: BTreeMap<String, Key>,
    /// The revisions of all acknowledged puts. No two puts may have the same revision, even if their keys differ.
    acknowledged_revisions: BTreeSet<i64>,
}

/// The writes and the latest read of one key.
#[derive(Debug, Default)]
struct Key {
    acknowledged: i64,
    /// The highest acknowledged revision, and the value written there.
    last: Option<(i64, String)>,
    /// Values of writes that were not acknowledged. Each may take effect at any later time, or never.
    unknown: BTreeSet<String>,
    seen: Option<Seen>,
}

impl Ledger {
    /// Records a write before it is sent. Its outcome is unknown until it is acknowledged.
    pub fn sent(&mut self, key: &str, value: &str) {
        let fresh = self.keys.entry(key.to_owned()).or_default().unknown.insert(value.to_owned());
        assert!(fresh, "{value} was written before");
    }

    pub fn acknowledged(&mut self, key: &str, value: &str, revision: i64) -> Result<(), String> {
        let state = self.keys.get_mut(key).expect("a write is recorded before it is sent");
        assert!(state.unknown.remove(value), "{value} was not sent, or was acknowledged before");
        state.acknowledged += 1;
        if state.last.as_ref().is_none_or(|(last, _)| *last < revision) {
            state.last = Some((revision, value.to_owned()));
        }
        if !self.acknowledged_revisions.insert(revision) {
            return Err(format!("revision {revision} was acknowledged twice, now for {key} = {value}"));
        }
        Ok(())
    }

    pub fn keys(&self) -> impl Iterator<Item = &str> {
        self.keys.keys().map(String::as_str)
    }

    pub fn acknowledged_count(&self) -> usize {
        self.acknowledged_revisions.len()
    }

    pub fn unknown_count(&self) -> usize {
        self.keys.values().map(|key| key.unknown.len()).sum()
    }

    /// Checks a linearizable read of `key`. No write may be sent or acknowledged while it runs.
    pub fn check(&mut self, key: &str, read: Option<&Seen>) -> Result<(), String> {
        let state = self.keys.get_mut(key).expect("only keys that were written are read");
        state.check(read).map_err(|why| format!("{key}: {why}; read {read:?}, known {state:?}"))
    }
}

impl Key {
    fn check(&mut self, read: Option<&Seen>) -> Result<(), &'static str> {
        let Some(read) = read else {
            let written = self.last.is_some() || self.seen.is_some();
            return if written { Err("an acknowledged write is lost: no such key") } else { Ok(()) };
        };
        let (last_revision, last_value) = self.last.clone().unwrap_or_default();
        if read.mod_revision < last_revision {
            return Err("an acknowledged write is lost: the read returned an older one");
        }
        if read.mod_revision == last_revision && read.value != last_value {
            return Err("the value is not the one acknowledged at its revision");
        }
        if read.mod_revision > last_revision && !self.unknown.contains(&read.value) {
            return Err("no write with this value has a later revision");
        }
        if let Some(seen) = &self.seen {
            if (read.mod_revision, read.version) < (seen.mod_revision, seen.version) || read.version < seen.version {
                return Err("version or revision went back");
            }
            if read.mod_revision == seen.mod_revision && read != seen {
                return Err("two reads of one revision differ");
            }
        }
        if !(self.acknowledged..=self.acknowledged + self.unknown.len() as i64).contains(&read.version) {
            return Err("the version does not match the number of writes");
        }
        self.seen = Some(read.clone());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a ledger with three writes and a read. The values a1 and a2 were acknowledged at revisions 2 and 3, x1
    /// was never acknowledged, and the read returned a2.
    fn ledger() -> Ledger {
        let mut ledger = Ledger::default();
        for (value, revision) in [("a1", 2), ("a2", 3)] {
            ledger.sent("k", value);
            ledger.acknowledged("k", value, revision).unwrap();
        }
        ledger.sent("k", "x1");
        ledger.check("k", Some(&seen(3, 2, "a2"))).unwrap();
        ledger
    }

    fn seen(mod_revision: i64, version: i64, value: &str) -> Seen {
        Seen { mod_revision, version, value: value.to_owned() }
    }

    #[test]
    fn every_wrong_read_is_reported() {
        #[track_caller]
        fn check(read: Option<Seen>, expected: &str) {
            let result = ledger().check("k", read.as_ref());
            match expected {
                "" => assert_eq!(result, Ok(())),
                _ => assert!(result.as_ref().is_err_and(|why| why.contains(expected)), "{result:?}"),
            }
        }
        check(Some(seen(3, 2, "a2")), "");
        check(Some(seen(9, 3, "x1")), ""); // The write with the unknown outcome took effect.
        check(None, "lost: no such key");
        check(Some(seen(2, 1, "a1")), "lost: the read returned an older one");
        check(Some(seen(3, 2, "x1")), "not the one acknowledged");
        check(Some(seen(9, 3, "a1")), "no write with this value");
        check(Some(seen(9, 1, "x1")), "went back");
        check(Some(seen(9, 5, "x1")), "does not match the number");
        check(Some(seen(3, 3, "a2")), "two reads of one revision");
    }

    #[test]
    fn two_writes_cannot_have_one_revision() {
        let mut ledger = ledger();
        ledger.sent("j", "b1");
        assert!(ledger.acknowledged("j", "b1", 3).is_err());
    }

    #[test]
    fn a_key_without_acknowledged_writes_may_be_absent_until_it_is_read() {
        let mut ledger = Ledger::default();
        ledger.sent("k", "x1");
        assert_eq!(ledger.check("k", None), Ok(()));
        assert_eq!(ledger.check("k", Some(&seen(2, 1, "x1"))), Ok(()));
        assert!(ledger.check("k", None).is_err());
    }
}
