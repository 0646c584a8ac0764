//! The verdicts that Elle's tests of lists expect (`list_append_test.clj`).
//!
//! Elle's names have `-item` in `G-single` and `G-nonadjacent`, and its `dirty-update` is a case of `G1a`. It also
//! lists the cycles of a history that has a wrong read, which this checker does not.
use super::{Isolation::*, check_transactions, history, names};

#[test]
fn the_cycles_are_those_that_elle_finds() {
    let long_fork = "x+1; x=1 y=; y+1; y=1 x=";
    let skew_in_three = "9+2; 8+1 9=; 6= 8= 9+5; 6+2 9=2";
    for (text, level, expected) in [
        ("x+1 y+1; x+2 y+2; x=1,2 y=2,1", ReadCommitted, Some("G0")),
        ("x+1 y=1; x+2 y+1; x=1,2 y=1", ReadCommitted, Some("G1c")),
        ("x+1 y+1; x+2 y=; x=1,2", ReadCommitted, None),
        ("x+1 y+1; x+2 y=; x=1,2", SnapshotIsolation, Some("G-single")),
        ("x+1 y=; y+1 x=", ReadCommitted, None),
        ("x+1 y=; y+1 x=", RepeatableRead, Some("G2-item")),
        ("x+1 y=; y+1 x=", Serializable, Some("G2-item")),
        ("x= y+1; y= x+1", ReadCommitted, None),
        ("x= y+1; y= x+1", RepeatableRead, Some("G2-item")),
        ("x+1; x+2; x=1; x=1,2", Serializable, None),
        ("x+1; x+2; x=1; x=1,2", StrongSnapshotIsolation, Some("G-single-realtime")),
        ("x+1; x+2; x=1; x=1,2", StrictSerializable, Some("G-single-realtime")),
        ("x+1; @1 x+2; @1 x=1; x=1,2", Serializable, None),
        ("x+1; @1 x+2; @1 x=1; x=1,2", StrongSessionSnapshotIsolation, Some("G-single-process")),
        ("x= z=1; @1 x+1; @1 z=; z+1", Serializable, None),
        ("x= z=1; @1 x+1; @1 z=; z+1", StrongSessionSnapshotIsolation, Some("G-nonadjacent-process")),
        ("x=1 y+1; @2 y=1; @2 x+1", StrongSessionReadCommitted, Some("G1c-process")),
        ("x=1 y+1; @2 y=1; @2 x+1", StrongSessionSnapshotIsolation, Some("G1c-process")),
        ("x+1 y+1; x+2 y+2; x+3 y+3; x=1,2; y=2", Serializable, Some("G0")),
        (long_fork, SnapshotIsolation, Some("G-nonadjacent")),
        (long_fork, RepeatableRead, Some("G-nonadjacent")),
        ("x+1 t+1; x=1 y=; y+1 z+2; z=2 t=", RepeatableRead, Some("G-nonadjacent")),
        ("x=5 y+1; y= z+2; z= t+3; t=3 u+4; u= x+5", SnapshotIsolation, None),
        ("x+1 y+1; x=1 y=", RepeatableRead, Some("G-single")),
        ("x+0; x=0 x+1; x=0 x+2", ReadCommitted, None),
        ("x+0; x=0 x+1; x=0 x+2", SnapshotIsolation, Some("lost-update")),
        ("x+0; x=0 x+1; x=0 x+2", StrictSerializable, Some("lost-update")),
        ("x= x+1 x+2; x=1,2", StrictSerializable, None),
        (skew_in_three, SnapshotIsolation, None),
        (skew_in_three, RepeatableRead, Some("G2-item")),
        ("z+1 x+1 y+1; x=1 y+2; y=1,2 z+3; z=1,3", StrictSerializable, None),
        ("x+2 y= unknown; x+1 y+1; x=1,2 y=1", Serializable, None),
    ] {
        assert_eq!(names(text, level).first().map(String::as_str), expected, "{text} as {level}");
    }
}

#[test]
fn the_wrong_reads_are_those_that_elle_finds() {
    for (text, expected) in [
        ("x+1 failed; x=1", "G1a"),
        ("x+1 failed; x+2; x=1,2", "G1a"),
        ("x+1 failed; x+2 unknown; x+3; x=1,2,3", "G1a"),
        ("x+1 x+2; x=1", "G1b"),
        ("x+1 y=1; x+2; x+3 y+1; x=1,3; x=1,2,3", "incompatible-order"),
        ("x+1 y=1; x+2 y+1; x=1,2,1", "duplicate-elements"),
        ("x+1 x+2 x+4; x+3 x=1,2,3,4", "internal"),
        ("0+6 0=", "internal"),
        ("x+1; x+2; x=1,2 x+3 x=1,2", "internal"),
        ("x=1 x+1", "future-read"),
        ("x+0; x+2; x=0,1,2 x+1", "future-read"),
    ] {
        assert_eq!(names(text, StrictSerializable), [expected], "{text}");
    }
    assert!(names("x+1 x=1 x+2", StrictSerializable).is_empty());
    assert!(names("y+5; y+6; x+1; x+2; y=5,6 x+3 x=1,2,3 x+4 x=1,2,3,4", StrictSerializable).is_empty());
}

/// Elle only proves that such a history has a forbidden cycle, because its search for the cycle times out.
#[test]
fn one_long_forbidden_cycle_is_found_among_many_allowed_ones() {
    const RING: usize = 1000;
    let all = |count: usize| Vec::from_iter((0..count).map(|value| value.to_string())).join(",");
    let mut texts = vec!["ring+0 first+0".to_owned()];
    texts.extend((1..RING - 1).map(|key| format!("ring+{key} {key}+0")));
    texts.extend([format!("ring+{} first=", RING - 1), format!("ring={}", all(RING))]);
    for key in 1..RING - 1 {
        texts.extend((1..28).map(|value| format!("{key}+{value}")));
        texts.extend([format!("{key}={} last{key}=", all(28)), format!("last{key}+0 ring=")]);
    }
    let history = history(&texts.join(";"));
    let report = check_transactions(&history, SnapshotIsolation).unwrap();
    assert_eq!((&*report.anomalies[0].name, report.anomalies[0].cycle.len()), ("G-single", RING));
}
