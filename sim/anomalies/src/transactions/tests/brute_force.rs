//! Compares the checker with one that knows no graph. That one tries every order of commits on a model of a database.
use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;

use super::super::{
    Isolation, Step, Transaction, check_transactions, check_within,
    isolation::{Cycles, Shape, Timing},
};
use crate::{
    call::{Atom, Call, Outcome},
    report::Dependency,
};

type History = [Call<Transaction>];

const SEEDS: u64 = 20_000;

/// Makes a few transactions whose reads are often right, and otherwise wrong in any way.
fn random_history(rng: &mut Rng, has_final_read: bool) -> Vec<Call<Transaction>> {
    let keys = rng.i64(1..=4);
    let mut value = 0;
    let mut history = Vec::new();
    for index in 0..rng.u64(2..=5) {
        let steps = rng.usize(1..=3);
        let step = |_| {
            value += 1;
            let key = rng.i64(0..keys).into();
            if rng.bool() { Step::Append { key, value: value.into() } } else { Step::Read { key, list: None } }
        };
        let op = Transaction((0..steps).map(step).collect());
        let called_at = 2 * index + rng.u64(0..6);
        let outcome = match rng.u8(0..12) {
            0 => Outcome::Failed,
            1 | 2 => Outcome::Unknown(None),
            _ => Outcome::Ok(called_at + rng.u64(0..8)),
        };
        history.push(Call { client: rng.usize(0..3), op, called_at, outcome });
    }
    let takes_effect = |call: &usize| match history[*call].outcome {
        Outcome::Ok(_) => true,
        Outcome::Unknown(_) => rng.bool(),
        Outcome::Failed => rng.u8(0..8) == 0,
    };
    let committed: Vec<_> = (0..history.len()).filter(takes_effect).collect();
    if has_final_read {
        let op = Transaction((0..keys).map(|key| Step::Read { key: key.into(), list: None }).collect());
        history.push(Call { client: 9, op, called_at: 100, outcome: Outcome::Ok(101) });
    }
    for call in (0..history.len()).filter(|call| history[*call].acknowledged_at().is_some()).collect::<Vec<_>>() {
        let is_final = history[call].client == 9;
        let earlier = committed.partition_point(|other| *other < call);
        let mut seen = committed[..if is_final { earlier } else { rng.usize(0..=earlier) }].to_vec();
        for step in 0..history[call].op.0.len() {
            match rng.u8(0..12) {
                0 | 1 if !is_final => seen = committed.iter().copied().filter(|it| *it != call && rng.bool()).collect(),
                2 if seen.len() > 1 => seen.swap(0, 1),
                _ => {}
            }
            let mut elements = view(&history, &seen, call, step);
            match rng.u8(0..100) {
                0 => rng.shuffle(&mut elements),
                1 => elements.push(rng.i64(1..=value).into()),
                2 if !is_final => drop(elements.pop()),
                _ => {}
            }
            if let Step::Read { list, .. } = &mut history[call].op.0[step] {
                *list = Some(elements);
            }
        }
    }
    history
}

/// Returns what a step would read after these transactions.
fn view(history: &History, seen: &[usize], call: usize, step: usize) -> Vec<Atom> {
    let key = history[call].op.0[step].key();
    let own = Transaction(history[call].op.0[..step].to_vec());
    let transactions = seen.iter().map(|other| &history[*other].op).chain([&own]);
    transactions.flat_map(|transaction| transaction.appends_to(key)).cloned().collect()
}

fn must_precede(history: &History, timing: Timing, first: usize, second: usize) -> bool {
    let is_bound =
        timing == Timing::RealTime || timing == Timing::Session && history[first].client == history[second].client;
    is_bound && history[first].precedes(&history[second])
}

/// Returns whether a transaction can commit right after those in `order`.
fn can_commit(history: &History, Cycles { shape, timing }: Cycles, order: &[usize], call: usize) -> bool {
    let steps = &history[call].op.0;
    let is_right = |step: usize, seen: usize| match &steps[step] {
        Step::Read { list: Some(list), .. } => *list == view(history, &order[..seen], call, step),
        _ => true,
    };
    let writes = |other: usize, key| history[other].op.appends_to(key).next().is_some();
    let has_predecessors = |seen: usize| {
        (0..history.len()).all(|other| !must_precede(history, timing, other, call) || order[..seen].contains(&other))
    };
    let is_snapshot = |seen: usize| {
        let conflicts = |other: &usize| steps.iter().any(|it| writes(call, it.key()) && writes(*other, it.key()));
        has_predecessors(seen) && !order[seen..].iter().any(conflicts) && (0..steps.len()).all(|it| is_right(it, seen))
    };
    let reads_committed = |step: usize| {
        let is_own = |it: &Step| matches!(it, Step::Append { key, .. } if key == steps[step].key());
        let oldest = if steps[..step].iter().any(is_own) { order.len() } else { 0 };
        (oldest..=order.len()).any(|seen| is_right(step, seen))
    };
    match shape {
        Shape::Any => is_snapshot(order.len()),
        Shape::Nonadjacent => (0..=order.len()).any(is_snapshot),
        Shape::Flow | Shape::Writes => has_predecessors(order.len()) && (0..steps.len()).all(reads_committed),
    }
}

fn has_execution(history: &History, level: Cycles, order: &[usize]) -> bool {
    let mut rest = (0..history.len()).filter(|call| !order.contains(call) && history[*call].outcome != Outcome::Failed);
    rest.clone().all(|call| history[call].acknowledged_at().is_none())
        || rest.any(|call| {
            can_commit(history, level, order, call) && has_execution(history, level, &[order, &[call]].concat())
        })
}

#[test]
fn a_history_is_refused_if_and_only_if_no_database_of_that_level_could_have_made_it() {
    let mut found: BTreeMap<String, usize> = BTreeMap::new();
    let mut held = 0;
    for seed in 0..SEEDS {
        let has_final_read = seed % 2 == 0;
        let history = random_history(&mut Rng::with_seed(seed), has_final_read);
        for (level, ..) in Isolation::ALL {
            let anomalies = check_transactions(&history, level).unwrap().anomalies;
            let is_possible = has_execution(&history, level.forbidden(), &[]);
            let may_miss = !has_final_read && level.forbidden().shape == Shape::Nonadjacent && !is_possible;
            assert!(
                may_miss || anomalies.is_empty() == is_possible,
                "seed {seed}, {level}: {anomalies:?} {history:#?}"
            );
            held += usize::from(is_possible);
            anomalies.into_iter().for_each(|anomaly| *found.entry(anomaly.name).or_default() += 1);
        }
    }
    assert!(held > 2 * SEEDS as usize, "only {held} verdicts were good");
    let of_reads = "garbage-read G1a G1b torn-appends duplicate-elements internal future-read incompatible-order";
    let of_cycles = "G0 G1c G-single G-nonadjacent G2-item lost-update G0-realtime G1c-process G-single-realtime";
    for name in of_reads.split(' ').chain(of_cycles.split(' ')) {
        assert!(found.contains_key(name), "no history has {name}: {found:?}");
    }
}

/// Returns the dependencies from one transaction to another, straight from their definitions.
fn dependencies(history: &History, first: usize, second: usize) -> BTreeSet<Dependency> {
    let reads = |call: usize| {
        history[call].op.0.iter().filter_map(|step| match step {
            Step::Read { key, list } => Some((key, list.as_ref()?)),
            Step::Append { .. } => None,
        })
    };
    let all_reads = || (0..history.len()).flat_map(reads);
    let longest = |key| all_reads().filter(|(it, _)| *it == key).map(|(_, list)| &list[..]).max_by_key(|it| it.len());
    let wrote = |call: usize, key, value: Option<&Atom>| history[call].op.appends_to(key).any(|it| Some(it) == value);
    let is_committed = |call: usize| {
        history[call].acknowledged_at().is_some()
            || all_reads().any(|(key, list)| list.iter().any(|value| wrote(call, key, Some(value))))
    };
    let extends = |key, length: usize| {
        let order = longest(key).unwrap_or_default();
        let is_late = length == order.len() && history[second].op.appends_to(key).any(|it| !order.contains(it));
        is_late || wrote(second, key, order.get(length))
    };
    let overwrites = |(key, list): (_, &Vec<Atom>)| {
        (0..list.len()).any(|index| wrote(first, key, list.get(index)) && extends(key, index + 1))
    };
    let all = [
        (Dependency::WriteWrite, all_reads().any(overwrites)),
        (Dependency::WriteRead, reads(second).any(|(key, list)| wrote(first, key, list.last()))),
        (Dependency::ReadWrite, reads(first).any(|(key, list)| extends(key, list.len()))),
        (Dependency::Session, must_precede(history, Timing::Session, first, second)),
        (Dependency::RealTime, must_precede(history, Timing::RealTime, first, second)),
    ];
    let counts = first != second && is_committed(first) && is_committed(second);
    all.into_iter().filter(|(_, holds)| *holds && counts).map(|(dependency, _)| dependency).collect()
}

fn shortest_cycle(is_edge: &dyn Fn(usize, usize) -> bool, nodes: usize, path: &[usize]) -> Option<usize> {
    if path.last().is_some_and(|last| is_edge(*last, path[0])) {
        return Some(path.len());
    }
    let next = (0..nodes).filter(|next| !path.contains(next) && path.last().is_none_or(|last| is_edge(*last, *next)));
    next.filter_map(|next| shortest_cycle(is_edge, nodes, &[path, &[next]].concat())).min()
}

#[test]
fn each_reported_dependency_is_real_and_the_first_cycle_is_the_shortest() {
    let mut long_cycles = 0;
    for seed in 0..SEEDS {
        let history = random_history(&mut Rng::with_seed(seed), seed % 2 == 0);
        for (level, last) in
            [(Isolation::Serializable, Dependency::ReadWrite), (Isolation::StrictSerializable, Dependency::RealTime)]
        {
            let anomalies = check_transactions(&history, level).unwrap().anomalies;
            let Some(first) = anomalies.first().filter(|first| !first.cycle.is_empty()) else { continue };
            let is_edge = |from, to| dependencies(&history, from, to).first().is_some_and(|it| *it <= last);
            let shortest = shortest_cycle(&is_edge, history.len(), &[]).unwrap();
            // A lost update leaves out the writers between its two transactions.
            assert_eq!(first.cycle.len(), if first.name == "lost-update" { 2 } else { shortest }, "seed {seed}");
            long_cycles += usize::from(first.cycle.len() > 2);
            let hurried = check_within(&history, level, 0).unwrap().anomalies;
            assert!(!hurried.is_empty(), "seed {seed}");
            for anomaly in anomalies.iter().chain(&hurried).filter(|anomaly| anomaly.name != "lost-update") {
                let calls = Vec::from_iter(anomaly.witnesses.iter().map(|witness| witness.call));
                assert_eq!(BTreeSet::from_iter(&calls).len(), calls.len(), "seed {seed}");
                for (index, dependency) in anomaly.cycle.iter().enumerate() {
                    let real = dependencies(&history, calls[index], calls[(index + 1) % calls.len()]);
                    assert!(real.contains(dependency), "seed {seed}: {anomaly:?}");
                }
            }
        }
    }
    assert!(long_cycles > 100, "only {long_cycles} cycles had more than two transactions");
}
