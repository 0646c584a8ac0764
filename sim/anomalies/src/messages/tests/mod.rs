mod logs;
mod queues;

use fastrand::Rng;

use super::{Delivery, MessageOrder, Promises};
use crate::{
    call::{Call, Outcome},
    report::Report,
};

const SEEDS: u64 = 20_000;
const STRICT: Promises = Promises { delivery: Delivery::ExactlyOnce, order: MessageOrder::Fifo };

fn all_promises() -> impl Iterator<Item = Promises> {
    let orders = |delivery| MessageOrder::ALL.map(|(order, ..)| Promises { delivery, order });
    Delivery::ALL.into_iter().flat_map(move |(delivery, ..)| orders(delivery))
}

/// Reads calls that run one after another, with a semicolon between them. `op` reads the words of a call. A call may
/// end with `failed` or `unknown`, and then with a client such as `@1`.
fn history<O>(text: &str, op: impl Fn(&[&str]) -> O) -> Vec<Call<O>> {
    let call = |(index, text): (u64, &str)| {
        let mut words = Vec::from_iter(text.split_whitespace());
        let client = words.pop_if(|word| word.starts_with('@')).map_or(0, |word| word[1..].parse().unwrap());
        let outcome = match words.pop_if(|word| ["failed", "unknown"].contains(word)) {
            Some("failed") => Outcome::Failed,
            Some(_) => Outcome::Unknown(Some(2 * index + 1)),
            None => Outcome::Ok(2 * index + 1),
        };
        Call { client, op: op(&words), called_at: 2 * index, outcome }
    };
    (0..).zip(text.split(';')).map(call).collect()
}

/// Returns the names of the anomalies, or else `holds` or `undecided`.
fn verdict(report: &Report) -> String {
    match (&report.anomalies[..], report.undecided) {
        ([], None) => "holds".into(),
        ([], Some(_)) => "undecided".into(),
        (anomalies, _) => Vec::from_iter(anomalies.iter().map(|anomaly| &*anomaly.name)).join(" "),
    }
}

/// Makes the call with this index in a history, so that it may overlap its neighbours.
fn random_call<O>(rng: &mut Rng, index: usize, op: O) -> Call<O> {
    let called_at = 3 * index as u64 + rng.u64(0..5);
    let outcome = match rng.u8(0..14) {
        0 => Outcome::Failed,
        1 | 2 => Outcome::Unknown(None),
        _ => Outcome::Ok(called_at + rng.u64(0..6)),
    };
    Call { client: rng.usize(0..2), op, called_at, outcome }
}

fn must_precede<O>(order: MessageOrder, first: &Call<O>, second: &Call<O>) -> bool {
    let is_bound = order == MessageOrder::Fifo || order == MessageOrder::Producer && first.client == second.client;
    is_bound && first.precedes(second)
}
