//! Suggests corrections for misspelled names.
/// The Levenshtein distance: how many characters must be added, removed or changed to turn one text into the other.
pub(crate) use strsim::levenshtein as distance;

/// Synonyms of our names, as used by other tools or by other parts of the simulator.
const SYNONYMS: [(&str, &str); 6] = [
    ("crash", "kill"),
    ("restart", "kill"),
    ("members", "nodes"),
    ("type", "kind"),
    ("target", "on"),
    ("interval_ms", "every_ms"),
];
/// The shortest prefix that counts as a match. A shorter one fits too many names.
const PREFIX_CHARS_MIN: usize = 4;

/// Returns the name that is most similar to `wrong`, ignoring letter case and the kind of dash. Returns `None` if no
/// name is similar.
pub fn nearest<'a>(wrong: &str, names: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let plain = |name: &str| name.to_lowercase().replace(['-', ' '], "_");
    let wrong = plain(wrong);
    let is_synonym = |name| SYNONYMS.contains(&(&wrong, name));
    let rate = |name: &'a str| {
        let right = plain(name);
        // If the misspelled text is far too long to match, its length is used as the distance, which is much faster
        // than computing the real one.
        let distance = if wrong.len() > 2 * right.len() { wrong.len() } else { distance(&wrong, &right) };
        let is_prefix = wrong.len() >= PREFIX_CHARS_MIN && right.starts_with(&wrong);
        let is_near = 3 * distance <= right.len().max(wrong.len()) || is_prefix;
        if is_synonym(name) { Some((0, name)) } else { is_near.then_some((distance, name)) }
    };
    names.into_iter().filter_map(rate).min_by_key(|(distance, _)| *distance).map(|(_, name)| name)
}

/// Returns advice such as `did you mean kill?`, or `one of kill, pause` if no name is similar.
pub fn advice(wrong: &str, names: &[impl AsRef<str>]) -> String {
    let names = names.iter().map(AsRef::as_ref);
    match nearest(wrong, names.clone()) {
        Some(name) => format!("did you mean {name}?"),
        None => format!("one of {}", names.collect::<Vec<_>>().join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_with_a_mistake_gets_the_nearest_one() {
        assert_eq!([distance("kitten", "sitting"), distance("", "abc"), distance("a", "a")], [3, 3, 0]);
        let names = ["kill", "slow_fsync", "ops_per_second", "duration_ms", "nodes", "stale-read", "n1"];
        for (wrong, right) in [
            ("slow-fsync", Some("slow_fsync")),
            ("Stale_Read", Some("stale-read")),
            ("ops_per_sec", Some("ops_per_second")),
            ("duration", Some("duration_ms")),
            ("crash", Some("kill")),
            ("members", Some("nodes")),
            ("n9", None),
            ("", None),
        ] {
            assert_eq!(nearest(wrong, names), right, "{wrong}");
        }
    }
}
