use std::collections::BTreeSet;

use super::*;
use crate::{
    call::Atom,
    messages::{LogOp, Record, check_log},
};

/// Checks calls such as `send a 0`, `send a`, `poll a@0 b@1` and `drain from1 b@1`.
fn check(text: &str, promises: Promises) -> Report {
    let op = |words: &[&str]| match words {
        ["send", message, offset @ ..] => LogOp::Send {
            key: None,
            message: Atom::from(*message),
            offset: offset.first().map(|it| it.parse().unwrap()),
        },
        _ => {
            let from = words.iter().find_map(|word| word.strip_prefix("from")?.parse().ok());
            let record =
                |(message, offset): (&str, &str)| Record { offset: offset.parse().unwrap(), message: message.into() };
            let records = Some(words.iter().filter_map(|word| word.split_once('@')).map(record).collect());
            LogOp::Poll { key: None, from, is_drain: words[0] == "drain", records }
        }
    };
    check_log(&history(text, op), promises).unwrap()
}

#[test]
fn a_log_is_held_to_its_promises_and_to_no_others() {
    let lax = Promises::default();
    let lossy = Promises { delivery: Delivery::AtMostOnce, ..STRICT };
    for (text, promises, expected) in [
        ("send a 0; send b 5; poll a@0; poll a@0 b@5; drain from3 b@5", STRICT, "holds"),
        ("send a 0; send b 0; poll b@0", lax, "inconsistent-offsets"),
        ("send a 0; send b 0; drain b@0", lossy, "holds"),
        ("send a 0; send b 1; send c 2; poll from0 a@0 c@2", lax, "lost-message"),
        ("send a 0; send b 1; poll from0 b@1; poll a@0", lax, "poll-skip"),
        ("send a 0; send b 1; poll b@1", lax, "lost-message"),
        ("send a 0; send b 1; poll unknown; poll b@1", lax, "holds"),
        ("send a 0; send b 1; poll from1 b@1", lax, "holds"),
        ("send a 0; send b 1; poll a@0", lax, "holds"),
        ("send a 0; send b; drain a@0", lax, "lost-message"),
        ("send a 0; send b 1; drain a@0; poll b@1", lax, "holds"),
        ("send a 0; send b unknown; drain a@0 b@1; drain a@0", lax, "lost-message"),
        ("send a 0; send b 1; poll b@1 a@0", lax, "nonmonotonic-poll"),
        ("send a 0; poll from1 a@0", lax, "nonmonotonic-poll"),
        ("send a 1; drain a@0 a@1", lax, "holds"),
        ("send a 1; drain a@0", lax, "lost-message"),
        ("send a 1; drain a@0 a@1", STRICT, "duplicate-message"),
        ("send a 1; send b 0; drain b@0 a@1", lax, "holds"),
        ("send a; send b; drain b@0 a@1", STRICT, "reordered-messages"),
        ("send a; send b; poll from1 b@1 a@2", Promises { order: MessageOrder::Fifo, ..lax }, "holds"),
        ("poll a@0", lax, "invented-message"),
        ("send a failed; poll a@0", lax, "aborted-read"),
        ("send a 0; poll", lax, "undecided"),
    ] {
        assert_eq!(verdict(&check(text, promises)), expected, "{text} with {promises}");
    }
}

const OFFSETS: usize = 4;

/// The index of the send whose message is at each offset.
type Contents = [Option<usize>; OFFSETS];

fn records(contents: &Contents, from: u64) -> Vec<Record> {
    let record = |(offset, send): (u64, &Option<usize>)| Some(Record { offset, message: Atom::from((*send)? as i64) });
    (0..).zip(contents).skip(from as usize).filter_map(record).collect()
}

/// Makes three sends, some polls, and a drain at the end. A message is the index of its send.
fn random_history(rng: &mut Rng) -> Vec<Call<LogOp>> {
    let mut contents = [Some(0), Some(1), Some(2), None];
    let damage = |rng: &mut Rng, contents: &mut Contents, one_in: u8| match rng.u8(0..2 * one_in) {
        0 => contents.swap(rng.usize(..OFFSETS), rng.usize(..OFFSETS)),
        1 => contents[rng.usize(..OFFSETS)] = Some(rng.usize(0..5)).filter(|send| *send < 3),
        _ => {}
    };
    damage(rng, &mut contents, 1);
    let mut history = Vec::new();
    for send in 0..3 {
        let offset = contents.iter().position(|it| *it == Some(send)).map(|it| it as u64).filter(|_| rng.u8(0..4) > 0);
        history.push(random_call(rng, send, LogOp::Send { key: None, message: Atom::from(send as i64), offset }));
    }
    for index in 0..rng.usize(0..3) {
        damage(rng, &mut contents, 6);
        let from = rng.u64(0..3);
        let mut records = records(&contents, from);
        records.truncate(rng.usize(0..4));
        let op = LogOp::Poll { key: None, from: Some(from), is_drain: false, records: Some(records) };
        history.push(random_call(rng, index + 1, op));
    }
    damage(rng, &mut contents, 6);
    let op = LogOp::Poll { key: None, from: None, is_drain: true, records: Some(records(&contents, 0)) };
    history.push(Call { client: 0, op, called_at: 100, outcome: Outcome::Ok(101) });
    history
}

/// Returns whether a log that ends with these contents keeps its promises, and explains each answer.
fn explains(history: &[Call<LogOp>], promises: Promises, contents: &Contents) -> bool {
    let first = |send: usize| contents.iter().position(|it| *it == Some(send));
    let is_right = |(index, call): (usize, &Call<LogOp>)| match (&call.op, call.outcome) {
        (LogOp::Send { .. }, Outcome::Failed) => first(index).is_none(),
        (LogOp::Send { offset, .. }, Outcome::Ok(_)) => {
            first(index).is_some() && offset.is_none_or(|offset| contents[offset as usize] == Some(index))
        }
        (LogOp::Poll { from, is_drain, records: Some(got), .. }, Outcome::Ok(_)) => {
            let all = records(contents, from.unwrap_or(0));
            let was_sent = |record: &Record| !call.precedes(&history[contents[record.offset as usize].unwrap()]);
            all.starts_with(got) && (!is_drain || all == *got) && got.iter().all(was_sent)
        }
        _ => true,
    };
    let sends = Vec::from_iter(contents.iter().flatten().copied());
    let overtakes = |one: usize, other: usize| {
        must_precede(promises.order, &history[other], &history[one]) && first(one) < first(other)
    };
    history.iter().enumerate().all(is_right)
        && (promises.delivery.allows_duplicates() || BTreeSet::from_iter(&sends).len() == sends.len())
        && !sends.iter().any(|one| sends.iter().any(|other| overtakes(*one, *other)))
}

#[test]
fn a_history_is_refused_if_and_only_if_no_contents_of_the_log_explain_it() {
    let of_number = |number: usize| std::array::from_fn(|offset| Some(number >> (2 * offset) & 3).filter(|it| *it < 3));
    let all_contents: Vec<Contents> = (0..1 << (2 * OFFSETS)).map(of_number).collect();
    let mut verdicts = BTreeSet::new();
    for seed in 0..SEEDS / 4 {
        let history = random_history(&mut Rng::with_seed(seed));
        for promises in all_promises().filter(|promises| !promises.delivery.allows_loss()) {
            let report = check_log(&history, promises).unwrap();
            let expected = all_contents.iter().any(|contents| explains(&history, promises, contents));
            assert_eq!(report.anomalies.is_empty(), expected, "seed {seed}, {promises}: {report:?} {history:#?}");
            verdicts.insert(verdict(&report));
        }
    }
    for name in ["holds", "lost-message", "duplicate-message", "reordered-messages", "poll-skip", "aborted-read"] {
        assert!(verdicts.contains(name), "no history has only {name}");
    }
}

#[test]
fn one_loss_is_found_among_a_hundred_thousand_messages() {
    let calls = |it| if it == 77_777 { format!("send {it} {it}") } else { format!("send {it} {it}; poll {it}@{it}") };
    let report = check(&Vec::from_iter((0..100_000).map(calls)).join(";"), STRICT);
    assert_eq!(verdict(&report), "lost-message");
    assert_eq!(report.anomalies[0].witnesses[0].text, "send 77777 -> offset 77777");
}
