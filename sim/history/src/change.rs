//! The changes of the store in a run with programs. The checks of keys read them.
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Text;

/// The parts of a value by their paths, such as `spec.containers[0].image`. A value that is not a JSON object has one
/// part, whose path is empty.
pub type Fields = BTreeMap<String, String>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    pub revision: i64,
    /// The key or, for a Kubernetes object, its resource, namespace and name, as in `pods/default/web-x7k2p`.
    pub key: Text,
    /// The key with `*` in place of each random part, as in `pods/default/web-*`. It is the same in every run.
    pub name: Text,
    pub kind: ChangeKind,
    /// The new value. It is empty after a deletion.
    pub fields: Fields,
    /// Says in words how the value differs from the one before.
    pub difference: Text,
    /// The key's lease, or 0 for none.
    pub lease: i64,
    /// The machine that has written the key and the number of its call, if only one machine was writing it.
    pub writer: Option<(Text, u64)>,
    /// Whether a fault may change the key's history in any way, as it does for a leader's lease in Kubernetes.
    pub is_volatile: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ChangeKind {
    Created,
    Updated,
    Deleted,
}

/// Replaces each word that looks random, such as the id of a lease, a time or a UUID, with `*`.
pub fn without_random_words(key: &str) -> String {
    const RANDOM_LEN_MIN: usize = 8;
    let is_random = |word: &str| {
        let is_hexadecimal = word.chars().all(|char| char.is_ascii_hexdigit() || char == '-');
        let digits = word.chars().filter(char::is_ascii_digit).count();
        word.len() >= RANDOM_LEN_MIN && digits >= if is_hexadecimal { 1 } else { 3 }
    };
    // A UUID is replaced as a whole, because its parts are too short to look random.
    let is_uuid = |word: &str| word.split('-').map(str::len).eq([8, 4, 4, 4, 12]);
    let key = replace_words(key, |char| char.is_ascii_hexdigit() || char == '-', is_uuid);
    replace_words(&key, |char| char.is_ascii_alphanumeric(), is_random)
}

/// Replaces each number with `*`. The keys `jobs/1` and `jobs/2` are then of the same *family*.
pub fn family_of(name: &str) -> String {
    replace_words(name, |char| char.is_ascii_digit(), |word| !word.is_empty())
}

fn replace_words(text: &str, is_letter: fn(char) -> bool, is_replaced: impl Fn(&str) -> bool) -> String {
    let mut replaced = String::new();
    for piece in text.split_inclusive(|char| !is_letter(char)) {
        let word = piece.trim_end_matches(|char| !is_letter(char));
        replaced += if is_replaced(word) { "*" } else { word };
        replaced += &piece[word.len()..];
    }
    replaced
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_random_words_are_replaced() {
        for (key, name) in [
            ("service/7587848875136429321", "service/*"),
            ("lock/694d7a3b2c1e0f05", "lock/*"),
            ("nodes/123e4567-e89b-12d3-a456-426614174000/state", "nodes/*/state"),
            ("workers/worker-2/password1", "workers/worker-2/password1"),
            ("größe/1", "größe/1"),
        ] {
            assert_eq!(without_random_words(key), name);
        }
        assert_eq!(family_of("jobs/17/part-2"), "jobs/*/part-*");
    }
}
