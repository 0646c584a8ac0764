mod brute_force;
mod elle;
mod large;

use super::*;
use crate::call::{Atom, Outcome};

/// Reads transactions that run one after another, each of a client of its own, such as `x+1 y=; x=1,2`.
///
/// `x+1` appends, and `x=1,2` reads. A transaction may also have `failed` or `unknown`, and a client such as `@1`.
fn history(text: &str) -> Vec<Call<Transaction>> {
    let transaction = |(index, text): (usize, &str)| {
        let called_at = 2 * index as u64;
        let outcome = Outcome::Ok(called_at + 1);
        let mut call = Call { client: 100 + index, op: Transaction(Vec::new()), called_at, outcome };
        for word in text.split_whitespace() {
            if let Some((key, value)) = word.split_once('+') {
                call.op.0.push(Step::Append { key: key.into(), value: value.into() });
            } else if let Some((key, list)) = word.split_once('=') {
                call.op.0.push(Step::Read {
                    key: key.into(),
                    list: Some(list.split_terminator(',').map(Atom::from).collect()),
                });
            } else if let Some(client) = word.strip_prefix('@') {
                call.client = client.parse().unwrap();
            } else {
                call.outcome = if word == "failed" { Outcome::Failed } else { Outcome::Unknown(None) };
            }
        }
        call
    };
    text.split(';').enumerate().map(transaction).collect()
}

fn names(text: &str, level: Isolation) -> Vec<String> {
    check_transactions(&history(text), level).unwrap().anomalies.into_iter().map(|anomaly| anomaly.name).collect()
}

fn sentences(text: &str, level: Isolation) -> Vec<String> {
    check_transactions(&history(text), level).unwrap().anomalies.remove(0).sentences
}

#[test]
fn write_skew_is_explained_and_the_note_names_the_level_that_holds() {
    let mut skew = history("x= y+1; y= x+2; x=2 y=1");
    skew[0].outcome = Outcome::Ok(3);
    let report = check_transactions(&skew, Isolation::Serializable).unwrap();
    let [anomaly] = &report.anomalies[..] else { panic!("{report:?}") };
    assert_eq!(anomaly.name, "G2-item");
    assert_eq!(anomaly.witnesses[0].text, "read x -> [], append 1 to y");
    let expected = [
        "T1 comes before T2, because T1 read key x and did not see T2's append of 2.",
        "But T2 comes before T1, because T2 read key y and did not see T1's append of 1.",
    ];
    assert_eq!(anomaly.sentences, expected);
    let note = "the history satisfies strong-snapshot-isolation, but no stronger level";
    assert_eq!(report.notes, [note]);
    assert_eq!(check_transactions(&skew, Isolation::StrongSnapshotIsolation).unwrap(), Report::default());
}

#[test]
fn each_dependency_has_its_sentence() {
    let expected = [
        "T1 comes before T2, because T1's append of 1 to key x was read before T2's append of 2.",
        "But T2 comes before T1, because T1 read T2's append of 3 to key y.",
    ];
    assert_eq!(sentences("x+1 y=3; x+2 y+3; x=1,2", Isolation::ReadCommitted), expected);
    let expected = [
        "T1 comes before T2, because T1 was acknowledged before T2 began.",
        "But T2 comes before T1, because T2's append of 2 to key x was read without T1's append of 1.",
    ];
    assert_eq!(sentences("x+1; x+2; x=2", Isolation::StrongReadCommitted), expected);
    let session = sentences("@1 x+1; @1 x=", Isolation::StrongSessionSerializable);
    assert_eq!(session[0], "T1 comes before T2, because their client began T2 after T1 was acknowledged.");
}

#[test]
fn a_read_that_is_wrong_by_itself_breaks_every_level() {
    for (text, name, sentence) in [
        ("x=7", "garbage-read", "T1 read 7 in key x, but no transaction appended it."),
        ("x+1 failed; x=1", "G1a", "T1 read T2's append of 1 to key x, but T2 failed."),
        ("x+1 x+2; x=1", "G1b", "T2 appended 1 and then 2 to key x, but T1 read a list that ends with 1."),
        ("x+1 x+2; x=2", "torn-appends", "T2 appended 1 and then 2 to key x, but T1 read 2 without 1 before it."),
        ("x+1; x=1,1", "duplicate-elements", "T1 read 1 twice in key x, but it was appended once."),
        ("x+1 x=", "internal", "T1 appended [1] to key x, and then read a list that does not end so."),
        ("x=1 x+1", "future-read", "T1 read 1 in key x before it appended that value."),
    ] {
        assert_eq!(names(text, Isolation::ReadCommitted), [name]);
        assert_eq!(sentences(text, Isolation::ReadCommitted), [sentence]);
    }
}

#[test]
fn a_transaction_with_an_unknown_outcome_commits_wholly_or_not_at_all() {
    let level = Isolation::StrictSerializable;
    assert!(names("x+1 y+1 unknown; x= y=; x=1 y=1", level).is_empty());
    assert_eq!(names("x+1 y+1 unknown; x=1 y=", level), ["G-single"]);
}

#[test]
fn a_history_in_which_no_append_is_read_is_undecided() {
    let report = check_transactions(&history("x+1; y="), Isolation::StrictSerializable).unwrap();
    assert_eq!((report.undecided, report.unverified), (Some(NOTHING_READ), 1));
}

#[test]
fn a_value_must_not_be_appended_to_a_key_twice() {
    let error = check_transactions(&history("x+1 y+1; x+1"), Isolation::Serializable).unwrap_err();
    assert_eq!(error.call, 1);
    assert!(error.expected.ends_with("1 is appended to x again"));
}
