//! Tests of the whole checker: recorded histories with known verdicts, the same histories with an error in them, short
//! histories written by hand, and random histories for which the tests try all orders.
use std::{
    cell::Cell,
    collections::{BTreeMap, BTreeSet},
    fmt,
    path::PathBuf,
};

use proptest::{
    collection::vec,
    prelude::*,
    test_runner::{Config, RngAlgorithm, TestRng, TestRunner},
};

use crate::{
    excerpt::Excerpt,
    formats::{edn, events, jepsen, porcupine},
    models::RegisterState,
    *,
};

mod brought;
mod etcd;
mod files;
mod forms;
mod random;
mod workloads;

fn fixture(path: &str) -> String {
    let histories = PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/data/histories"));
    let path = histories.join(path);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn events(text: &str) -> Vec<events::Event<'_>> {
    let text = Excerpt { file: "h", line: 1, text };
    if edn::begins_with_map(text.text) { events::of_records(text) } else { events::of_lines(text) }.unwrap()
}

/// Returns the operations that may have had an effect, as a report shows them.
pub fn described<O: Clone + fmt::Display>(history: &history::History<O>) -> Vec<String> {
    let operations = history.timeline(Order::Lines).operations;
    operations.iter().map(|operation| history.describe(operation, Order::Lines)).collect()
}

fn name(verdict: &Verdict) -> &'static str {
    match verdict {
        Verdict::Linearizable => "linearizable",
        Verdict::Violation(_) => "violation",
        other => other.name(),
    }
}

/// A budget that is a fiftieth of the default. It is enough for the correct histories and the recorded ones.
const SMALL: Budget = Budget(20_000);

#[test]
fn jepsen_histories_have_the_known_verdicts() {
    let expected = fixture("jepsen-etcd/expected.tsv");
    for (file, expected) in expected.lines().map(|line| line.split_once('\t').unwrap()) {
        let text = fixture(&format!("jepsen-etcd/{file}"));
        let (format, verdict) = check_text(file, &text, None, Some(SMALL)).unwrap();
        assert_eq!(format, Format::Jepsen);
        assert_eq!(name(&verdict), expected, "{file}: {verdict:?}");
    }
    assert_eq!(expected.lines().count(), 60);
}

#[test]
fn key_value_histories_have_the_known_verdicts() {
    let expected = [
        ("c01-ok.txt", "linearizable"),
        ("c01-bad.txt", "violation"),
        ("c10-ok.txt", "linearizable"),
        ("c10-bad.txt", "violation"),
    ];
    for (file, expected) in expected {
        let (format, verdict) = check_text(file, &fixture(&format!("kv/{file}")), None, Some(SMALL)).unwrap();
        assert_eq!(format, Format::Porcupine);
        assert_eq!(name(&verdict), expected, "{file}: {verdict:?}");
    }
}

/// Returns a correct history with ten clients, in which no value is written to the same key twice. Keys for which that
/// happened in the recorded history are left out.
fn correct() -> Vec<Operation<KvOp>> {
    let mut history = porcupine::history(&events(&fixture("kv/c10-ok.txt"))).unwrap().timeline(Order::Lines).operations;
    let (mut written, mut repeated) = (BTreeSet::new(), BTreeSet::new());
    for KvOp { key, action } in history.iter().map(|operation| operation.op.clone()) {
        if let KvAction::Put { value } | KvAction::Append { value } = action
            && !written.insert((key.clone(), value))
        {
            repeated.insert(key);
        }
    }
    history.retain(|operation| !repeated.contains(&operation.op.key));
    history
}

fn assert_violation(history: &[Operation<KvOp>], what: &str) {
    let verdict = check_history(&Kv { initial: Some(String::new()) }, history, SMALL);
    assert_eq!(name(&verdict), "violation", "{what}");
}

fn read_value(operation: &Operation<KvOp>) -> Option<&str> {
    match &operation.op.action {
        KvAction::Get { result } => result.as_ref()?.as_deref(),
        _ => None,
    }
}

/// Returns the indexes of pairs of gets that see a key grow: the second get is called after the first has returned, and
/// sees an appended value. Swapping the answers of such a pair makes the history non-linearizable.
fn changes(history: &[Operation<KvOp>]) -> Vec<(usize, usize)> {
    let mut changes = Vec::new();
    for (second, late) in history.iter().enumerate() {
        let before = history[..second].iter().rposition(|early| {
            let grown = |(old, new): (&str, &str)| new.len() > old.len() && new.starts_with(old);
            early.op.key == late.op.key
                && early.returned_at.is_some_and(|at| at < late.called_at)
                && read_value(early).zip(read_value(late)).is_some_and(grown)
        });
        changes.extend(before.map(|first| (first, second)));
    }
    changes
}

#[test]
fn swapped_and_stale_reads_are_violations() {
    let correct = correct();
    let changes = changes(&correct);
    assert!(changes.len() > 30, "only {} reads saw a change", changes.len());
    for &(first, second) in &changes {
        let mut swapped = correct.clone();
        swapped[first].op = correct[second].op.clone();
        swapped[second].op = correct[first].op.clone();
        assert_violation(&swapped, &format!("swapped {} and {}", correct[first], correct[second]));
    }
    let mut stale_reads = 0;
    for &(first, second) in &changes {
        let after = |&&(before, _): &&(usize, usize)| before == second;
        for &(_, third) in changes.iter().filter(after) {
            let mut stale = correct.clone();
            stale[third].op = correct[first].op.clone();
            assert_violation(&stale, &format!("{} reads the value of {}", correct[third], correct[first]));
            stale_reads += 1;
        }
    }
    assert!(stale_reads > 20, "only {stale_reads} stale reads tried");
}

#[test]
fn lost_writes_are_violations() {
    let correct = correct();
    let mut lost_writes = 0;
    for (slot, write) in correct.iter().enumerate() {
        let (KvAction::Put { value } | KvAction::Append { value }) = &write.op.action else {
            continue;
        };
        let of_key = |get: &&Operation<KvOp>| get.op.key == write.op.key;
        if correct.iter().filter(of_key).filter_map(read_value).any(|read| read.contains(value)) {
            let mut lost = correct.clone();
            lost.remove(slot);
            assert_violation(&lost, &format!("lost {write}"));
            lost_writes += 1;
        }
    }
    assert!(lost_writes > 50, "only {lost_writes} writes were seen");
}

#[test]
fn a_value_that_no_client_wrote_is_a_violation_of_its_read() {
    let correct =
        jepsen::history(&events(&fixture("jepsen-etcd/etcd_002.log"))).unwrap().1.timeline(Order::Lines).operations;
    let mut reads = 0;
    for slot in 0..correct.len() {
        if matches!(correct[slot].op.action, RegisterAction::Read { .. }) {
            let mut bad = correct.clone();
            bad[slot].op = read(number(99));
            let Verdict::Violation(violation) = check_history(&Registers::default(), &bad, SMALL) else {
                panic!("no client wrote the value of {}", bad[slot]);
            };
            assert_eq!(Some(violation.at), bad[slot].returned_at);
            assert_eq!(violation.stuck[0].op, bad[slot].to_string());
            reads += 1;
        }
    }
    assert!(reads > 10, "only {reads} reads");
}

fn on_register(action: RegisterAction) -> RegisterOp {
    RegisterOp { key: None, action, version: None }
}

fn number(value: i64) -> Value {
    Some(value.to_string().into())
}

fn read(result: Value) -> RegisterOp {
    on_register(RegisterAction::Read { result: Some(result) })
}

fn write(value: Value) -> RegisterOp {
    on_register(RegisterAction::Write { value })
}

/// Parses a history in short notation: `w1 (` calls a write of 1, and `w1 )` is its return. `r1` is a read that
/// returns 1. An operation without a return is pending.
fn by_hand(events: &str) -> Vec<Operation<RegisterOp>> {
    let mut history: Vec<Operation<RegisterOp>> = Vec::new();
    for (at, event) in (1..).zip(events.split(", ")) {
        let (op, phase) = event.split_once(' ').unwrap();
        let value = number(op[1..].parse().unwrap());
        let op = if op.starts_with('w') { write(value) } else { read(value) };
        if phase == "(" {
            history.push(Operation { client: at, op, called_at: at, returned_at: None, guess: 0 });
        } else {
            let open = history.iter_mut().find(|o| o.op == op && o.returned_at.is_none());
            open.unwrap().returned_at = Some(at);
        }
    }
    history
}

#[test]
fn a_pending_write_takes_effect_late_or_never() {
    #[track_caller]
    fn check_events(events: &str, expected: &str) {
        let verdict = check_history(&Registers::default(), &by_hand(events), SMALL);
        assert_eq!(name(&verdict), expected, "{verdict:?}");
    }
    check_events("w1 (, w1 ), w2 (, r2 (, r2 )", "linearizable"); // The write is read at once.
    check_events("w1 (, w1 ), w2 (, r1 (, r1 )", "linearizable"); // The write is never read.
    check_events("w1 (, w1 ), w2 (, r1 (, r1 ), r2 (, r2 )", "linearizable"); // The write is read later.
    check_events("w1 (, w1 ), w2 (, r2 (, r2 ), r1 (, r1 )", "violation"); // The write is read, and then lost.
    check_events("w1 (, w1 ), r2 (, r2 ), w2 (", "violation"); // The write is read before it was called.
    check_events("w1 (, w1 ), w2 (, w2 (, r2 (, r2 ), w1 (, w1 ), r2 (, r2 )", "linearizable");
    // The value is read twice, but written once.
    check_events("w1 (, w1 ), w2 (, r2 (, r2 ), w1 (, w1 ), r2 (, r2 )", "violation");
    check_events("w2 (, r1 (", "linearizable"); // No operation has returned.
}

#[test]
fn many_pending_writes_fit_the_budget() {
    // There are sixty pending writes, and a client that reads every third value.
    let mut events: Vec<String> = (1..=60).map(|value| format!("w{value} (")).collect();
    for value in (1..=60).step_by(3) {
        events.extend([format!("r{value} ("), format!("r{value} )")]);
    }
    assert_eq!(check_history(&Registers::default(), &by_hand(&events.join(", ")), SMALL), Verdict::Linearizable);
    events.extend(["r4 (".to_owned(), "r4 )".to_owned()]); // The only write of this value took effect earlier.
    let verdict = check_history(&Registers::default(), &by_hand(&events.join(", ")), Budget(150_000));
    assert_eq!(name(&verdict), "violation");
}

#[test]
fn operations_that_meet_at_one_position_are_concurrent() {
    let write = Operation { client: 1, op: write(number(1)), called_at: 1, returned_at: Some(5), guess: 0 };
    let read = |called_at| Operation { client: 2, op: read(None), called_at, returned_at: Some(9), guess: 0 };
    assert_eq!(check_history(&Registers::default(), &[write.clone(), read(5)], SMALL), Verdict::Linearizable);
    assert_eq!(name(&check_history(&Registers::default(), &[write, read(6)], SMALL)), "violation");
}

/// A set of names. Inserting a name is independent of the other names, but counting them is not.
struct Names;

#[derive(PartialEq, Eq)]
enum NamesOp {
    Insert(&'static str),
    Count(usize),
}

impl fmt::Display for NamesOp {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        match self {
            NamesOp::Insert(name) => write!(f, "insert {name}"),
            NamesOp::Count(count) => write!(f, "count -> {count}"),
        }
    }
}

impl Model for Names {
    type State = BTreeSet<&'static str>;
    type Op = NamesOp;

    fn initial(&self) -> Self::State {
        BTreeSet::new()
    }

    fn step(&self, state: &Self::State, op: &NamesOp) -> Option<Self::State> {
        match op {
            NamesOp::Insert(name) => Some(state.iter().copied().chain([*name]).collect()),
            NamesOp::Count(count) => (*count == state.len()).then(|| state.clone()),
        }
    }

    fn partition<'a>(&self, op: &'a NamesOp) -> Option<&'a str> {
        match op {
            NamesOp::Insert(name) => Some(name),
            NamesOp::Count(_) => None,
        }
    }

    fn expected(&self, state: &Self::State, _: &NamesOp) -> String {
        state.len().to_string()
    }
}

#[test]
fn an_operation_without_a_partition_joins_all_partitions() {
    #[track_caller]
    fn check(ops: Vec<NamesOp>, expected: &str) {
        let timed = (1..).zip(ops).map(|(at, op)| Operation {
            client: at,
            op,
            called_at: at * 2,
            returned_at: Some(at * 2 + 1),
            guess: 0,
        });
        let verdict = check_history(&Names, &timed.collect::<Vec<_>>(), SMALL);
        assert_eq!(name(&verdict), expected, "{verdict:?}");
    }
    use NamesOp::{Count, Insert};
    check(vec![Insert("a"), Insert("b")], "linearizable");
    check(vec![Insert("a"), Insert("b"), Count(2)], "linearizable");
    check(vec![Insert("a"), Insert("b"), Count(1)], "violation");
}

#[test]
fn a_violation_shows_what_does_not_fit() {
    let text = r#"
{"client":1,"call":1,"op":"put","key":"a","value":"x"}
{"return":1,"outcome":"ok"}
{"client":2,"call":2,"op":"put","key":"a","value":"y"}
{"client":3,"call":3,"op":"get","key":"a"}
{"client":4,"call":4,"op":"cas","key":"a","from":"q","to":"r"}
{"return":3,"outcome":"ok","value":null}
{"return":4,"outcome":"ok","swapped":true}
"#;
    let (format, verdict) = check_text("h", text, None, Some(SMALL)).unwrap();
    assert_eq!(format, Format::JsonLines);
    let Verdict::Violation(violation) = verdict else { panic!("{verdict:?}") };
    let explanation = r#"no order of the operations on key a explains event 7
  wrong answer: client 3: get a -> nil (events 5 to 7): expected "x" or "y"
  wrong answer: client 4: cas a "q" to "r" -> swapped (events 6 to 8): expected not swapped, as the value is "y"
  2 operations before it can be ordered; the last ones are:
    client 1: put a "x" (events 2 to 3)
    client 2: put a "y" (event 4, no return)"#;
    assert_eq!(violation.to_string(), explanation);
}

#[test]
fn a_violation_counts_more_than_an_exhausted_budget() {
    let (_, verdict) = check_text("h", &fixture("kv/c10-ok.txt"), None, Some(Budget(1))).unwrap();
    assert_eq!(name(&verdict), "undecided");
    // The search of key a exceeds the budget. Key b has a violation.
    let call = |n| format!(r#"{{"client":1,"call":{n},"op":"append","key":"a","value":"{n}"}}"#);
    let mut lines: Vec<String> = (1..=20).map(call).collect();
    lines.extend((1..=20).map(|n| format!(r#"{{"return":{n},"outcome":"ok"}}"#)));
    lines.push(r#"{"client":1,"call":21,"op":"get","key":"a"}"#.into());
    lines.push(r#"{"return":21,"outcome":"ok","value":"none of it but 1"}"#.into());
    let (_, verdict) = check_text("h", &lines.join("\n"), None, Some(SMALL)).unwrap();
    let why = "the search of key a reached its limit of 20000 configurations at event 42; raise it, for example with \
               `--limit 1000000`";
    assert_eq!(verdict, Verdict::Undecided { why: why.to_owned() });
    lines.push(r#"{"client":1,"call":22,"op":"get","key":"b"}"#.into());
    lines.push(r#"{"return":22,"outcome":"ok","value":"c"}"#.into());
    let (_, verdict) = check_text("h", &lines.join("\n"), None, Some(SMALL)).unwrap();
    let Verdict::Violation(violation) = verdict else { panic!("{verdict:?}") };
    assert_eq!((violation.partition.as_deref(), violation.at), (Some("b"), 44));
}

/// Returns whether the history is linearizable, by brute force. It tries every way to extend `order` with all
/// operations that returned and any subset of the pending ones.
fn brute<S, O>(
    history: &[Operation<O>],
    step: &impl Fn(&S, &O) -> Option<S>,
    state: &S,
    order: &mut Vec<usize>,
) -> bool {
    let too_late = |(place, &early): (usize, &usize)| {
        let later = &order[place + 1..];
        later.iter().any(|&op| history[op].returned_at.is_some_and(|at| at < history[early].called_at))
    };
    let all = (0..history.len()).all(|op| history[op].returned_at.is_none() || order.contains(&op));
    if all && !order.iter().enumerate().any(too_late) {
        return true;
    }
    (0..history.len()).any(|op| {
        if order.contains(&op) {
            return false;
        }
        step(state, &history[op].op).is_some_and(|next| {
            order.push(op);
            let found = brute(history, step, &next, order);
            order.pop();
            found
        })
    })
}

/// Truncates the history before event `end`. Operations that have not returned by then become pending.
fn prefix<O: Clone>(history: &[Operation<O>], end: u64) -> Vec<Operation<O>> {
    let begun = history.iter().filter(|operation| operation.called_at < end).cloned();
    let cut =
        |operation: Operation<O>| Operation { returned_at: operation.returned_at.filter(|&at| at < end), ..operation };
    begun.map(cut).collect()
}

/// An operation of a random history.
#[derive(Debug, Clone)]
struct Plan<O> {
    operation: Operation<O>,
    /// The position at which a correct store would execute the operation.
    executed_at: u64,
    /// Whether the client gets the right answer. Otherwise it gets the random answer in `operation`.
    is_right: bool,
}

/// Generates two to six operations in any order. One in three never returns.
fn plans<O: Clone + fmt::Debug + 'static>(ops: impl Strategy<Value = O>) -> impl Strategy<Value = Vec<Plan<O>>> {
    let rows = vec((ops, 0..3, 0u64..12, any::<bool>()), 2..=6);
    let placed = rows.prop_flat_map(|rows| {
        let slots: Vec<u64> = (1..=rows.len() as u64 * 2).collect();
        (Just(rows), Just(slots).prop_shuffle())
    });
    placed.prop_map(|(rows, slots)| {
        let pairs = slots.chunks(2).map(|pair| (pair[0].min(pair[1]), pair[0].max(pair[1])));
        let plan = |((op, luck, delay, is_right), (called_at, end)): ((O, i32, u64, bool), (u64, u64))| {
            let returned_at = Some(end).filter(|_| luck > 0);
            let executed_at = called_at + returned_at.map_or(delay, |end| delay % (end - called_at));
            // Some guesses are wrong. The verdict must not depend on them.
            let guess = if luck == 1 { executed_at } else { 100 - executed_at };
            let operation = Operation { client: called_at, op, called_at, returned_at, guess };
            Plan { operation, executed_at, is_right }
        };
        rows.into_iter().zip(pairs).map(plan).collect()
    })
}

/// A reference model for the random tests. Its state is the whole store, not a single partition.
struct Store<S, O> {
    initial: S,
    step: fn(&S, &O) -> Option<S>,
    /// Returns the operation with the answer that is right in the given state. Without a state, returns it without an
    /// answer.
    answered: fn(&O, Option<&S>) -> O,
}

impl<S: Clone, O: Clone> Store<S, O> {
    fn execute(&self, mut plans: Vec<Plan<O>>) -> Vec<Operation<O>> {
        plans.sort_by_key(|plan| plan.executed_at);
        let mut state = self.initial.clone();
        for Plan { operation, is_right, .. } in &mut plans {
            let right = (self.answered)(&operation.op, Some(&state));
            state = (self.step)(&state, &right).expect("the answer is right");
            match operation.returned_at {
                None => operation.op = (self.answered)(&operation.op, None),
                Some(_) if *is_right => operation.op = right,
                Some(_) => {}
            }
        }
        plans.into_iter().map(|plan| plan.operation).collect()
    }
}

/// Compares verdicts and violations with those of `brute` on random histories.
fn compare<M: Model, S: Clone>(model: &M, ops: impl Strategy<Value = M::Op>, store: Store<S, M::Op>)
where
    M::Op: Clone + fmt::Debug + 'static,
{
    const CASES: u32 = 3000;
    let config = Config { cases: CASES, failure_persistence: None, ..Config::default() };
    let rng = TestRng::deterministic_rng(RngAlgorithm::ChaCha);
    let violations = Cell::new(0);
    let compared = TestRunner::new_with_rng(config, rng).run(&plans(ops), |plans| {
        let history = store.execute(plans);
        let brute = |history: &[Operation<M::Op>]| brute(history, &store.step, &store.initial, &mut Vec::new());
        match check_history(model, &history, Budget::of(6)) {
            Verdict::Linearizable => prop_assert!(brute(&history), "{}", shown(&history)),
            Verdict::Violation(Violation { at, .. }) => {
                prop_assert!(brute(&prefix(&history, at)), "before {at}: {}", shown(&history));
                prop_assert!(!brute(&prefix(&history, at + 1)), "at {at}: {}", shown(&history));
                violations.set(violations.get() + 1);
            }
            other => prop_assert!(false, "{other:?}"),
        }
        Ok(())
    });
    compared.unwrap_or_else(|error| panic!("{error}"));
    let violations = violations.get();
    assert!((CASES / 6..CASES * 5 / 6).contains(&violations), "{violations} violations");
}

fn shown<O: fmt::Display>(history: &[Operation<O>]) -> String {
    history.iter().map(|operation| format!("\n{operation}")).collect()
}

#[test]
fn the_verdict_on_a_register_is_that_of_trying_all_orders() {
    let value = || prop_oneof![Just(None), Just(number(1)), Just(number(2))];
    let cas = |(from, to, swapped)| on_register(RegisterAction::Cas { from, to, swapped });
    let ops = prop_oneof![
        value().prop_map(read),
        (1i64..3).prop_map(|value| write(number(value))),
        (1i64..3, 1i64..3, proptest::option::of(any::<bool>())).prop_map(move |(from, to, swapped)| cas((
            number(from),
            number(to),
            swapped
        ))),
    ];
    let answered = |op: &RegisterOp, state: Option<&RegisterState>| {
        let mut answered = op.clone();
        match &mut answered.action {
            RegisterAction::Read { result } => *result = state.map(|state| state.value.clone()),
            RegisterAction::Write { .. } => {}
            RegisterAction::Cas { from, swapped, .. } => *swapped = state.map(|state| state.value == *from),
        }
        answered
    };
    let initial = Registers::default().initial();
    let store = Store { initial, step: |state, op| Registers::default().step(state, op), answered };
    compare(&Registers::default(), ops, store);
}

#[test]
fn the_verdict_on_a_store_is_that_of_trying_all_orders() {
    type State = BTreeMap<String, Option<String>>;
    fn of_key(state: &State, key: &str) -> Option<String> {
        state.get(key).cloned().flatten()
    }
    let text = || prop_oneof![Just("x".to_owned()), Just("xy".to_owned())];
    let action = prop_oneof![
        3 => proptest::option::of(text()).prop_map(|result| KvAction::Get { result: Some(result) }),
        2 => text().prop_map(|value| KvAction::Put { value }),
        1 => Just(KvAction::Append { value: "y".into() }),
        1 => Just(KvAction::Delete),
    ];
    let key = prop_oneof![3 => Just("a".to_owned()), 1 => Just("b".to_owned())];
    let ops = (key, action).prop_map(|(key, action)| KvOp { key, action });
    // Both keys share one state, because the test must not assume that partitions are independent.
    let step = |state: &State, op: &KvOp| {
        let next = Kv::default().step(&of_key(state, &op.key), op)?;
        let mut state = state.clone();
        state.insert(op.key.clone(), next);
        Some(state)
    };
    let answered = |op: &KvOp, state: Option<&State>| {
        let mut answered = op.clone();
        if let KvAction::Get { result } = &mut answered.action {
            *result = state.map(|state| of_key(state, &op.key));
        }
        answered
    };
    compare(&Kv::default(), ops, Store { initial: State::new(), step, answered });
}
