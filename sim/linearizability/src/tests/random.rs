//! Seeded random histories. On short histories, each search method is compared with a brute-force search. Long
//! histories with many timeouts must be decided within the default budget.
use rand_chacha::{
    ChaCha8Rng,
    rand_core::{Rng, SeedableRng},
};

use super::*;
use crate::{
    models::{KvAsRead, LockOp, Locks},
    search::verdict_of_each_method,
};

pub struct Random(ChaCha8Rng);

impl Random {
    pub fn new(seed: u64) -> Random {
        Random(ChaCha8Rng::seed_from_u64(seed))
    }

    pub fn below(&mut self, end: u64) -> u64 {
        self.0.next_u64() % end
    }

    pub fn one_of<T: Clone>(&mut self, things: &[T]) -> T {
        things[self.below(things.len() as u64) as usize].clone()
    }

    /// Generates the times of `count` calls, sorted by when a store executes them. The `guess` of each call is that
    /// true time of execution.
    pub fn calls(&mut self, count: u64, clients: u64, mut timeouts: u64) -> Vec<Operation<()>> {
        let mut free_at = vec![0; clients as usize];
        let mut calls = Vec::new();
        for left in (1..=count).rev() {
            let free_at = free_at.iter_mut().min().expect("there is a client");
            let called_at = *free_at + self.below(3);
            let executed_at = called_at + self.below(8);
            *free_at = executed_at + self.below(8);
            let has_timed_out = self.below(left) < timeouts;
            timeouts -= u64::from(has_timed_out);
            let guess = if has_timed_out { executed_at + self.below(30) } else { executed_at };
            calls.push(Operation {
                client: left,
                op: (),
                called_at,
                returned_at: (!has_timed_out).then_some(*free_at),
                guess,
            });
        }
        calls.sort_by_key(|call| call.guess);
        calls
    }
}

pub fn with_op<O>(call: &Operation<()>, op: O) -> Operation<O> {
    Operation { client: call.client, op, called_at: call.called_at, returned_at: call.returned_at, guess: 0 }
}

/// Returns whether the history has a linearization, found by trying all orders. A prefix is skipped only if an earlier
/// prefix had the same set of operations and led to the same state.
pub fn has_order<S: Clone + PartialEq, O>(
    history: &[Operation<O>],
    initial: S,
    step: impl Fn(&S, &O) -> Option<S>,
) -> bool {
    let mut seen = BTreeMap::<u32, Vec<S>>::new();
    let mut waiting = vec![(0_u32, initial)];
    while let Some((done, state)) = waiting.pop() {
        let left = || history.iter().enumerate().filter(|(place, _)| done >> place & 1 == 0);
        let Some(first_return) = left().filter_map(|(_, operation)| operation.returned_at).min() else { return true };
        for (place, operation) in left().filter(|(_, operation)| operation.called_at <= first_return) {
            let seen = seen.entry(done | 1 << place).or_default();
            if let Some(next) = step(&state, &operation.op).filter(|next| !seen.contains(next)) {
                seen.push(next.clone());
                waiting.push((done | 1 << place, next));
            }
        }
    }
    false
}

/// Generates the history of a store. `draw` makes an operation without an answer, and `answer` adds the right answer
/// for a state, if there is one. `stale_percent` of the answers come from an earlier state.
fn history_of<M: Model>(
    model: &M,
    random: &mut Random,
    calls: &[Operation<()>],
    stale_percent: u64,
    draw: impl Fn(&mut Random) -> M::Op,
    answer: impl Fn(&M::State, &M::Op) -> Option<M::Op>,
) -> Vec<Operation<M::Op>> {
    let mut states = vec![model.initial()];
    let mut history = Vec::new();
    for call in calls {
        let mut op = draw(random);
        while call.returned_at.is_none() && model.effect(&op) == Effect::None {
            op = draw(random);
        }
        let state = states.last().expect("there is a first one").clone();
        let after = model.step(&state, &op).expect("it has no answer");
        if call.returned_at.is_none() {
            states.extend((random.below(2) == 0).then_some(after));
            history.push(with_op(call, op));
            continue;
        }
        let seen = if random.below(100) < stale_percent { random.one_of(&states) } else { state };
        if let Some(answered) = answer(&seen, &op) {
            states.push(after);
            history.push(with_op(call, answered));
        }
    }
    history
}

/// Compares the search with brute force on random histories. `check` returns four verdicts: one per search method, and
/// one for all methods together. The brute-force search uses the model `plain`. Returns how often each of the four
/// verdicts was a violation.
fn compare_methods<M: Model<Op: Clone>>(
    plain: &M,
    draw: impl Fn(&mut Random) -> M::Op,
    answer: impl Fn(&M::State, &M::Op) -> Option<M::Op>,
    check: impl Fn(&[Operation<M::Op>]) -> [Verdict; 4],
) -> [u32; 4] {
    const CASES: u32 = 1_500;
    let mut violations = [0; 4];
    for seed in 0..CASES {
        let mut random = Random::new(seed.into());
        let [clients, timeouts] = [1 + random.below(4), random.below(6)];
        let calls = random.calls(13, clients, timeouts);
        let history = history_of(plain, &mut random, &calls, 50, &draw, &answer);
        let has_order = |end| has_order(&prefix(&history, end), plain.initial(), |state, op| plain.step(state, op));
        let is_linearizable = has_order(u64::MAX);
        for (method, verdict) in check(&history).into_iter().enumerate() {
            let is_right = match &verdict {
                Verdict::Linearizable => is_linearizable,
                Verdict::Violation(Violation { at, is_first, .. }) => {
                    violations[method] += 1;
                    !has_order(at + 1) && (!is_first || has_order(*at))
                }
                // Method 2, the model's check for impossible answers, finds only some violations, so it alone may be
                // undecided.
                Verdict::Undecided { .. } => method == 2,
                Verdict::Holds { .. } | Verdict::Anomalies(_) => false,
            };
            assert!(is_right, "seed {seed}, method {method}: {verdict:?}{}", shown(&history));
        }
    }
    assert!((CASES / 8..CASES * 7 / 8).contains(&violations[0]), "{violations:?}");
    violations
}

fn verdicts<M: Model>(model: &M, history: &[Operation<M::Op>]) -> [Verdict; 4] {
    let budget = Budget::of(history.len());
    let [depth_first, breadth_first, impossible] = verdict_of_each_method(model, history, budget);
    [depth_first, breadth_first, impossible, check_history(model, history, budget)]
}

fn draw_for_register(random: &mut Random, values: u64) -> RegisterOp {
    let [from, to] = [(); 2].map(|()| number(random.below(values) as i64));
    let cas = RegisterAction::Cas { from, to: to.clone(), swapped: None };
    on_register(random.one_of(&[RegisterAction::Read { result: None }, RegisterAction::Write { value: to }, cas]))
}

fn answer_of_register(state: &RegisterState, op: &RegisterOp) -> RegisterOp {
    let mut answered = op.clone();
    match &mut answered.action {
        RegisterAction::Read { result } => *result = Some(state.value.clone()),
        RegisterAction::Write { .. } => {}
        RegisterAction::Cas { from, swapped, .. } => *swapped = Some(state.value == *from),
    }
    RegisterOp { version: Registers::default().step(state, op).and_then(|next| next.version), ..answered }
}

#[test]
fn each_method_is_right_about_registers() {
    for has_versions in [false, true] {
        let model = Registers { initial: None, has_versions };
        let answer = |state: &_, op: &_| Some(answer_of_register(state, op));
        let found = compare_methods(&model, |it| draw_for_register(it, 3), answer, |history| verdicts(&model, history));
        assert!(found[2] > 100, "{found:?}");
    }
}

#[test]
fn each_method_is_right_about_keys() {
    let draw = |random: &mut Random| {
        let [from, to] = [(); 2].map(|()| random.one_of(&[None, Some("x"), Some("xy")]).map(str::to_owned));
        let value = random.one_of(&["x", "y", "z"]).to_owned();
        let actions = [
            KvAction::Get { result: None },
            KvAction::Get { result: None },
            KvAction::Put { value: value.clone() },
            KvAction::Append { value },
            KvAction::Cas { from, to, swapped: None },
            KvAction::Delete,
        ];
        KvOp { key: "a".into(), action: random.one_of(&actions) }
    };
    let answer = |state: &Option<String>, op: &KvOp| {
        let mut answered = op.clone();
        match &mut answered.action {
            KvAction::Get { result } => *result = Some(state.clone()),
            KvAction::Cas { from, swapped, .. } => *swapped = Some(state == from),
            _ => {}
        }
        Some(answered)
    };
    let check = |history: &[Operation<KvOp>]| {
        verdicts(&KvAsRead::new(Kv::default(), history.iter().map(|operation| &operation.op)), history)
    };
    let found = compare_methods(&Kv::default(), draw, answer, check);
    assert!(found[2] > 100, "{found:?}");
}

#[test]
fn each_method_is_right_about_locks() {
    let draw = |random: &mut Random| LockOp { key: None, acquires: random.below(2) == 0, has_answer: false };
    let answer =
        |is_held: &bool, op: &LockOp| (*is_held != op.acquires).then(|| LockOp { has_answer: true, ..op.clone() });
    compare_methods(&Locks, draw, answer, |history| verdicts(&Locks, history));
}

/// Returns a correct history in the style of Maelstrom's `lin-kv` workload, in which `timeouts` calls time out. It has
/// ten clients and five values, and no failed compare-and-set.
fn with_timeouts(seed: u64, timeouts: u64) -> Vec<Operation<RegisterOp>> {
    let mut random = Random::new(seed);
    let calls = random.calls(200, 10, timeouts);
    let answer = |state: &_, op: &_| {
        let answered = answer_of_register(state, op);
        (!matches!(answered.action, RegisterAction::Cas { swapped: Some(false), .. })).then_some(answered)
    };
    history_of(&Registers::default(), &mut random, &calls, 0, |it| draw_for_register(it, 5), answer)
}

/// Returns the history with these operations appended, one after another.
fn followed_by(history: &[Operation<RegisterOp>], ops: Vec<RegisterOp>) -> Vec<Operation<RegisterOp>> {
    let late =
        |(at, op): (u64, _)| Operation { client: 0, op, called_at: 2 * at, returned_at: Some(2 * at + 1), guess: 0 };
    history.iter().cloned().chain((10_000..).zip(ops).map(late)).collect()
}

#[test]
fn histories_with_many_timeouts_are_decided() {
    let check = |history: &[_]| check_history(&Registers::default(), history, Budget::of(history.len()));
    for (seed, timeouts) in [(1, 8), (2, 31), (3, 31), (4, 40)] {
        let correct = with_timeouts(seed, timeouts);
        assert_eq!(check(&correct), Verdict::Linearizable, "seed {seed}");
        // Each stale read of the value 1 can be explained by one write of 1 that timed out. There is one more read than
        // such writes, so the last read is a violation.
        let writes_1 = |operation: &&Operation<RegisterOp>| {
            matches!(&operation.op.action, RegisterAction::Write { value } | RegisterAction::Cas { to: value, .. }
                if *value == number(1) && operation.returned_at.is_none())
        };
        let stale_reads =
            (0..=correct.iter().filter(writes_1).count()).flat_map(|_| [write(number(0)), read(number(1))]);
        let verdict = check(&followed_by(&correct, stale_reads.collect()));
        assert!(matches!(verdict, Verdict::Violation(Violation { at: 20_000.., .. })), "seed {seed}: {verdict:?}");
    }
}

#[test]
fn an_impossible_read_needs_no_search() {
    let correct = with_timeouts(1, 100);
    for (ops, expected) in [
        (vec![read(number(9))], "read -> 9 (events 20000 to 20001): expected a value that was written"),
        (vec![write(number(9)), write(number(8)), read(number(9))], "expected a value that was not overwritten yet"),
    ] {
        let verdict = check_history(&Registers::default(), &followed_by(&correct, ops), Budget(0));
        assert!(matches!(&verdict, Verdict::Violation(it) if it.to_string().contains(expected)), "{verdict:?}");
    }
}

#[test]
fn appends_that_timed_out_need_not_be_tried_in_all_orders() {
    let record = |process: u32, phase: &str, function: &str, value: &str| {
        format!("{{:process {process}, :type :{phase}, :f :{function}, :key \"k\", :value \"{value}\"}}\n")
    };
    let appends: String = (1..=31).map(|number| record(number, "invoke", "append", &format!("<{number}>"))).collect();
    let get = |value| record(0, "invoke", "get", "") + &record(0, "ok", "get", value);
    let seen = appends + &get("<9><30><2><17><31><5><12><25>");
    let verdict = |text: &str| name(&check_text("h", text, None, None).unwrap().1);
    assert_eq!(verdict(&seen), "linearizable");
    assert_eq!(verdict(&(seen + &get("<9><30>"))), "violation");
}

/// Each configuration has a copy of the value, so a budget that only counted configurations would not bound the memory.
#[test]
fn large_values_use_up_the_budget_sooner() {
    let verdict = |bytes: usize| {
        let put = |at: u64| {
            let op = KvOp { key: "a".into(), action: KvAction::Put { value: "x".repeat(bytes) } };
            Operation { client: 0, op, called_at: at, returned_at: Some(at), guess: 0 }
        };
        name(&check_history(&Kv::default(), &Vec::from_iter((0..10).map(put)), Budget(100)))
    };
    assert_eq!([1, 100_000].map(verdict), ["linearizable", "undecided"]);
}
