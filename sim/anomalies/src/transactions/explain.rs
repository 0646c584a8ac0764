//! Names a cycle after Adya, and explains each of its dependencies in a sentence.
use std::collections::HashMap;

use super::{
    cycles::{Cycle, Link},
    lists::List,
    transaction::{Transaction, witnesses},
};
use crate::{
    call::{Atom, Call},
    report::{Anomaly, Dependency},
};

const NOT_SHORTEST: &str = "The history may have a shorter cycle, because the search for one was cut short.";

pub fn cycle(history: &[Call<Transaction>], lists: &[List], Cycle { mut links, is_shortest }: Cycle) -> Anomaly {
    let earliest = (0..links.len()).min_by_key(|index| history[links[*index].call].called_at);
    links.rotate_left(earliest.expect("a cycle has transactions"));
    let sentence = |index: usize| {
        let next = (index + 1) % links.len();
        let labels = [index, next].map(|index| format!("T{}", index + 1));
        let reason = reason(history, lists, links[index], links[next].call, &labels);
        let but = if next == 0 { "But " } else { "" };
        format!("{but}{} comes before {}, because {reason}.", labels[0], labels[1])
    };
    let sentences = (0..links.len()).map(sentence).chain((!is_shortest).then(|| NOT_SHORTEST.into())).collect();
    let cycle: Vec<_> = links.iter().map(|link| link.dependency).collect();
    let (name, meaning) = name(&cycle);
    let calls: Vec<_> = links.iter().map(|link| link.call).collect();
    Anomaly { name, meaning, witnesses: witnesses(history, &calls), sentences, cycle }
}

fn reason(history: &[Call<Transaction>], lists: &[List], link: Link, next: usize, labels: &[String; 2]) -> String {
    let [first, second] = labels;
    let list = &lists[link.list];
    let key = list.key;
    let appends = |call: usize| history[call].op.appends_to(key);
    let last_own = || appends(link.call).next_back().expect("the dependency begins at an append");
    match link.dependency {
        Dependency::WriteWrite => {
            // Appends of the two can alternate, so the pair is taken from the order that was read.
            let elements = list.longest().map_or(&[][..], |read| read.elements);
            let writer = |value: &Atom| list.index_of(value).map(|index| list.appends[index].call);
            let is_it = |pair: &&[Atom]| [writer(&pair[0]), writer(&pair[1])] == [Some(link.call), Some(next)];
            if let Some([earlier, later]) = elements.windows(2).find(is_it) {
                return format!(
                    "{first}'s append of {earlier} to key {key} was read before {second}'s append of {later}"
                );
            }
            let read = elements.last().expect("an unread append follows the last one that was read");
            let unread = appends(next).find(|value| !elements.contains(value)).expect("an append is unread");
            format!("{first}'s append of {read} to key {key} was read without {second}'s append of {unread}")
        }
        Dependency::WriteRead => format!("{second} read {first}'s append of {} to key {key}", last_own()),
        Dependency::ReadWrite => {
            let shortest = list.reads.iter().filter(|read| read.call == link.call).min_by_key(|it| it.elements.len());
            let elements = shortest.expect("the dependency begins at a read").elements;
            let missed = appends(next).find(|value| !elements.contains(value)).expect("the read lacks an append");
            format!("{first} read key {key} and did not see {second}'s append of {missed}")
        }
        Dependency::Session => format!("their client began {second} after {first} was acknowledged"),
        Dependency::RealTime => format!("{first} was acknowledged before {second} began"),
    }
}

fn name(cycle: &[Dependency]) -> (String, &'static str) {
    let misses = cycle.iter().filter(|dependency| **dependency == Dependency::ReadWrite).count();
    let is_adjacent = |index: usize| [cycle[index], cycle[(index + 1) % cycle.len()]] == [Dependency::ReadWrite; 2];
    let suffix = match cycle.iter().max() {
        Some(Dependency::RealTime) => "-realtime",
        Some(Dependency::Session) => "-process",
        _ => "",
    };
    let (name, meaning) = match misses {
        0 if cycle.contains(&Dependency::WriteRead) => ("G1c", "information flows in a circle"),
        0 if suffix.is_empty() => ("G0", "the appends of transactions are interleaved"),
        0 => ("G0", "an acknowledged append is lost, or a later one has overtaken it"),
        1 if suffix.is_empty() => ("G-single", "a transaction misses an append on which it depends (read skew)"),
        1 => ("G-single", "a transaction misses an append that came before it (a stale read or a lost write)"),
        _ if (0..cycle.len()).any(is_adjacent) => ("G2-item", "transactions miss each other's appends (write skew)"),
        _ => ("G-nonadjacent", "transactions see appends in different orders (a long fork)"),
    };
    (format!("{name}{suffix}"), meaning)
}

/// Finds two transactions that have read the same list, and have both appended to it. Snapshot isolation forbids that
/// whichever append came first, so this needs no read that shows their order.
pub fn lost_update(history: &[Call<Transaction>], lists: &[List]) -> Option<Anomaly> {
    let in_list = |(number, list): (usize, &List)| {
        let is_update = |read: &&_| list.own_before(**read).is_empty() && list.own_after(**read).is_some();
        let mut first_readers = HashMap::new();
        list.reads.iter().filter(is_update).find_map(|read| {
            let first = *first_readers.entry(read.elements.len()).or_insert(read.call);
            let link = |call| Link { call, dependency: Dependency::ReadWrite, list: number };
            (first != read.call).then(|| [link(first), link(read.call)])
        })
    };
    let links = lists.iter().enumerate().filter_map(in_list).min_by_key(|[_, second]| second.call)?;
    let anomaly = cycle(history, lists, Cycle { links: links.into(), is_shortest: true });
    let meaning = "two transactions read the same list, and both append to it";
    Some(Anomaly { name: "lost-update".into(), meaning, ..anomaly })
}
