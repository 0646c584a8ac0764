use std::collections::BTreeSet;

use super::*;
use crate::{
    call::Atom,
    messages::{QueueOp, check_queue},
};

fn check(text: &str, promises: Promises) -> Report {
    let op = |words: &[&str]| match words {
        ["enqueue", message] => QueueOp::Enqueue { key: None, message: Atom::from(*message) },
        _ => {
            let messages = Some(words[1..].iter().map(|word| Atom::from(*word)).collect());
            QueueOp::Dequeue { key: None, is_drain: words[0] == "drain", messages }
        }
    };
    check_queue(&history(text, op), promises).unwrap()
}

#[test]
fn a_queue_is_held_to_its_promises_and_to_no_others() {
    let lax = Promises::default();
    let lossy = Promises { delivery: Delivery::AtMostOnce, ..STRICT };
    let by_producer = Promises { order: MessageOrder::Producer, ..STRICT };
    for (text, promises, expected) in [
        ("enqueue 1; enqueue 2; dequeue 1; drain 2", STRICT, "holds"),
        ("enqueue 1; enqueue 2; drain 2", lax, "lost-message"),
        ("enqueue 1; enqueue 2; drain 2", lossy, "holds"),
        ("enqueue 1; enqueue 2; dequeue 2", STRICT, "lost-message"),
        ("enqueue 1; enqueue 2; dequeue 2; dequeue", lax, "undecided"),
        ("enqueue 1; drain; dequeue 1", STRICT, "holds"),
        ("enqueue 1 unknown; enqueue 2; drain 2", STRICT, "holds"),
        ("enqueue 1; enqueue 2; dequeue unknown; drain 2", STRICT, "holds"),
        ("enqueue 1; enqueue 2; dequeue failed; drain 2", lax, "lost-message"),
        ("enqueue 1; enqueue 2; enqueue 3; dequeue unknown; drain 3", lax, "lost-message"),
        ("enqueue 1; enqueue 2; enqueue 3; drain unknown; drain 3", lax, "holds"),
        ("drain unknown; enqueue 1; enqueue 2; enqueue 3; drain 3", lax, "lost-message"),
        ("enqueue 1; dequeue 1; dequeue 1", lax, "holds"),
        ("enqueue 1; dequeue 1; dequeue 1", lossy, "duplicate-message"),
        ("enqueue 1; enqueue 2; dequeue 2; dequeue 1", lax, "holds"),
        ("enqueue 1; enqueue 2; dequeue 2; dequeue 1", by_producer, "reordered-messages"),
        ("enqueue 1; enqueue 2 @1; drain 2 1", by_producer, "holds"),
        ("enqueue 1; enqueue 2 @1; drain 2 1", STRICT, "reordered-messages"),
        ("enqueue 1; enqueue 2; drain 1 2 1", Promises { order: MessageOrder::Fifo, ..lax }, "holds"),
        ("dequeue 1", lax, "invented-message"),
        ("dequeue 1; enqueue 1 unknown", lax, "invented-message"),
        ("enqueue 1 failed; dequeue 1", lax, "aborted-read"),
        ("enqueue 1 failed; drain", lax, "undecided"),
    ] {
        assert_eq!(verdict(&check(text, promises)), expected, "{text} with {promises}");
    }
}

#[test]
fn a_loss_names_the_write_and_the_read_that_proves_it() {
    let anomaly = check("enqueue a; enqueue b; enqueue c; drain c", Promises::default()).anomalies.remove(0);
    let sentence = "The message a was acknowledged and never delivered, although a later drain emptied the queue. In \
                    all, 2 messages of this queue are missing.";
    assert_eq!(anomaly.sentences, [sentence]);
    assert_eq!(Vec::from_iter(anomaly.witnesses.iter().map(|it| &*it.text)), ["enqueue a", "drain -> [c]"]);
}

/// Makes enqueues and dequeues, and a drain at the end. A message is the index of its enqueue.
fn random_history(rng: &mut Rng) -> Vec<Call<QueueOp>> {
    let mut waiting = Vec::new();
    let mut history = Vec::new();
    for index in 0..rng.usize(2..=7) {
        let op = if waiting.is_empty() || rng.bool() {
            waiting.push(Atom::from(index as i64));
            QueueOp::Enqueue { key: None, message: Atom::from(index as i64) }
        } else {
            let place = if rng.u8(0..3) == 0 { rng.usize(..waiting.len()) } else { 0 };
            let message = if rng.u8(0..10) == 0 { Atom::from(rng.i64(0..7)) } else { waiting.remove(place) };
            QueueOp::Dequeue { key: None, is_drain: false, messages: Some(vec![message]) }
        };
        history.push(random_call(rng, index, op));
    }
    waiting.retain(|_| rng.u8(0..8) > 0);
    if rng.u8(0..4) == 0 {
        rng.shuffle(&mut waiting);
    }
    let op = QueueOp::Dequeue { key: None, is_drain: true, messages: Some(waiting) };
    history.push(Call { client: 0, op, called_at: 100, outcome: Outcome::Ok(101) });
    history
}

/// A model queue that can make every move that its guarantees allow. Its fields hold the indexes of calls.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Model {
    done: BTreeSet<usize>,
    waiting: BTreeSet<usize>,
    delivered: BTreeSet<usize>,
}

impl Model {
    fn deliver(mut self, history: &[Call<QueueOp>], promises: Promises, send: usize) -> Option<Model> {
        if self.delivered.contains(&send) {
            return (promises.delivery == Delivery::AtLeastOnce).then_some(self);
        }
        self.waiting.remove(&send).then_some(())?;
        let waiting = self.waiting.len();
        self.waiting.retain(|other| !must_precede(promises.order, &history[*other], &history[send]));
        self.delivered.insert(send);
        (self.waiting.len() == waiting || promises.delivery == Delivery::AtMostOnce).then_some(self)
    }

    fn after(&self, history: &[Call<QueueOp>], promises: Promises, call: usize) -> Vec<Model> {
        let mut next = self.clone();
        next.done.insert(call);
        match (&history[call].op, history[call].outcome) {
            (QueueOp::Enqueue { .. }, _) => {
                next.waiting.insert(call);
                vec![next]
            }
            (QueueOp::Dequeue { is_drain, messages, .. }, Outcome::Ok(_)) => {
                let deliver = |model: Model, it: &Atom| model.deliver(history, promises, it.to_string().parse().ok()?);
                let may_end = |it: &Model| !is_drain || it.waiting.is_empty() || promises.delivery.allows_loss();
                Vec::from_iter(messages.iter().flatten().try_fold(next, deliver).filter(may_end))
            }
            // A message that a client takes without an answer is gone for good.
            _ => {
                let take = |send: &usize| {
                    let mut model = next.clone().deliver(history, promises, *send)?;
                    model.delivered.remove(send);
                    Some(model)
                };
                self.waiting.iter().filter_map(take).collect()
            }
        }
    }
}

/// A drain is not atomic, so the model gets it as dequeues, and then as a drain that finds nothing.
fn with_drain_in_steps(history: &[Call<QueueOp>]) -> Vec<Call<QueueOp>> {
    let (drain, others) = history.split_last().unwrap();
    let QueueOp::Dequeue { messages: Some(messages), .. } = &drain.op else { unreachable!() };
    let step = |(index, messages): (u64, &[Atom])| {
        let op = QueueOp::Dequeue { key: None, is_drain: messages.is_empty(), messages: Some(messages.to_vec()) };
        let called_at = drain.called_at + index;
        Call { client: 0, op, called_at, outcome: Outcome::Ok(called_at) }
    };
    others.iter().cloned().chain((0..).zip(messages.chunks(1).chain([&[][..]])).map(step)).collect()
}

/// Tries every order of the calls on the model.
fn is_possible(history: &[Call<QueueOp>], promises: Promises) -> bool {
    let mut pending = vec![Model::default()];
    let mut seen = BTreeSet::new();
    while let Some(model) = pending.pop() {
        let is_open = |call: &usize| !model.done.contains(call) && history[*call].outcome != Outcome::Failed;
        let rest = Vec::from_iter((0..history.len()).filter(is_open));
        if rest.iter().all(|call| history[*call].acknowledged_at().is_none()) {
            return true;
        }
        for &call in rest.iter().filter(|call| !rest.iter().any(|other| history[*other].precedes(&history[**call]))) {
            pending.extend(model.after(history, promises, call).into_iter().filter(|next| seen.insert(next.clone())));
        }
    }
    false
}

#[test]
fn a_history_is_refused_if_and_only_if_no_queue_with_those_promises_could_have_made_it() {
    let mut verdicts = BTreeSet::new();
    for seed in 0..SEEDS {
        let history = random_history(&mut Rng::with_seed(seed));
        for promises in all_promises() {
            let report = check_queue(&history, promises).unwrap();
            let expected = is_possible(&with_drain_in_steps(&history), promises);
            assert_eq!(report.anomalies.is_empty(), expected, "seed {seed}, {promises}: {report:?} {history:#?}");
            verdicts.insert(verdict(&report));
        }
    }
    for name in ["holds", "lost-message", "duplicate-message", "reordered-messages", "invented-message", "aborted-read"]
    {
        assert!(verdicts.contains(name), "no history has only {name}");
    }
}

#[test]
fn one_loss_is_found_among_a_hundred_thousand_messages() {
    let calls = |it| if it == 77_777 { format!("enqueue {it}") } else { format!("enqueue {it}; dequeue {it}") };
    let report = check(&Vec::from_iter((0..100_000).map(calls)).join(";"), STRICT);
    assert_eq!((verdict(&report), &*report.anomalies[0].witnesses[0].text), ("lost-message".into(), "enqueue 77777"));
}
