//! The search for a linearization: Wing and Gong's algorithm with Lowe's cache of configurations.
//!
//! The calls and returns of a history form a list in time order. The next operation of a linearization must have its
//! call before the first return in the list. The search linearizes such an operation if its answer is right, and lifts
//! its two events out of the list. If it reaches a return instead, it has missed the last chance to linearize this
//! operation and backtracks. The history is linearizable once the list is empty.
//!
//! A pending operation has no return. It may take effect at any time after its call, or never. The search does not keep
//! pending operations in the list. It tries them only where no other operation can come next, and may leave them out.
//! Three refinements keep this cheap:
//! - A configuration that differs from a cached one only by more pending operations is not tried, because it leads to
//!   nothing new.
//! - The search continues with as few pending operations as possible, so that the cheaper configurations are cached
//!   first.
//! - If two pending operations are equal, the search uses the one that was called first.
//!
//! Invariants:
//! - The verdict depends only on the arguments: there is no clock, no random hash and no thread.
//! - A linearization is checked against the definition before it is believed.
//! - A violation names the first return that no linearization explains. The history before this return is linearizable.
mod cache;
mod event_list;

use std::collections::BTreeMap;

use self::{
    cache::{BitSet, Cache},
    event_list::{Event, EventList},
};
use crate::{
    operation::{Model, Operation},
    verdict::{Stuck, Verdict, Violation},
};

/// How many different states a violation lists for one operation.
const STATES_SHOWN: usize = 8;

/// How many configurations a search may try, including the cached ones that it compares them with. Each partition has
/// the whole budget, so that its verdict does not depend on the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Budget(pub u64);

impl Budget {
    /// The default budget for a history of this many operations. Even if ten clients use one register all the time, a
    /// correct history needs less. A short history takes a few seconds and a few hundred megabytes at most.
    pub fn of(operations: usize) -> Self {
        Budget(1_000_000 + 20 * operations as u64)
    }
}

/// Searches each partition of `history` for a linearization. Returns the earliest violation, if there is one.
pub fn check_history<M: Model>(model: &M, history: &[Operation<M::Op>], budget: Budget) -> Verdict {
    let (mut violation, mut exhausted) = (None::<Violation>, None);
    for (partition, part) in partitions(model, history) {
        match Search::new(model, &part).run(budget) {
            Outcome::Linearized(order) => assert_linearization(model, &part, &order),
            Outcome::Refuted(found) => {
                if violation.as_ref().is_none_or(|first| found.at < first.at) {
                    violation = Some(Violation { partition: partition.map(str::to_owned), ..found });
                }
            }
            Outcome::Exhausted { at } => {
                let partition = partition.map_or_else(String::new, |partition| format!(" of key {partition}"));
                let budget = budget.0;
                let event = model.name_of_event(at);
                exhausted.get_or_insert_with(|| {
                    format!("the search{partition} reached its limit of {budget} configurations at {event}")
                });
            }
        }
    }
    match (violation, exhausted) {
        (Some(violation), _) => Verdict::Violation(violation),
        (None, Some(why)) => Verdict::Undecided { why },
        (None, None) => Verdict::Linearizable,
    }
}

/// The operations that one search orders. Each list is in the order of the calls.
struct Part<'a, O> {
    returned: Vec<&'a Operation<O>>,
    pending: Vec<&'a Operation<O>>,
}

type Parts<'a, O> = BTreeMap<Option<&'a str>, Part<'a, O>>;

fn partitions<'a, M: Model>(model: &M, history: &'a [Operation<M::Op>]) -> Parts<'a, M::Op> {
    let is_partitioned = history.iter().all(|operation| model.partition(&operation.op).is_some());
    let mut parts = Parts::new();
    for operation in history {
        assert!(operation.returned_at.is_none_or(|at| operation.called_at <= at));
        let partition = model.partition(&operation.op).filter(|_| is_partitioned);
        let empty = || Part { returned: Vec::new(), pending: Vec::new() };
        let part = parts.entry(partition).or_insert_with(empty);
        let list = if operation.returned_at.is_some() { &mut part.returned } else { &mut part.pending };
        list.push(operation);
    }
    for part in parts.values_mut() {
        part.returned.sort_by_key(|operation| operation.called_at);
        part.pending.sort_by_key(|operation| operation.called_at);
    }
    parts
}

/// An operation of a [`Part`], by its position in one of the lists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OpRef {
    Returned(usize),
    Pending(usize),
}

impl<'a, O> Part<'a, O> {
    fn at(&self, op_ref: OpRef) -> &'a Operation<O> {
        match op_ref {
            OpRef::Returned(op) => self.returned[op],
            OpRef::Pending(op) => self.pending[op],
        }
    }
}

/// Checks a linearization against the definition: it has every operation that returned, and none twice. No operation
/// comes after one that was called after the first had returned. Every answer is right.
fn assert_linearization<M: Model>(model: &M, part: &Part<M::Op>, order: &[OpRef]) {
    let mut state = model.initial();
    let mut latest_call = 0;
    let mut seen = [BitSet::new(part.returned.len()), BitSet::new(part.pending.len())];
    for &op_ref in order {
        let is_new = match op_ref {
            OpRef::Returned(op) => seen[0].insert(op),
            OpRef::Pending(op) => seen[1].insert(op),
        };
        assert!(is_new, "{op_ref:?} is in the order twice");
        let operation = part.at(op_ref);
        assert!(operation.returned_at.is_none_or(|at| latest_call <= at), "{op_ref:?} comes too late");
        latest_call = latest_call.max(operation.called_at);
        state = model.step(&state, &operation.op).expect("every answer in a linearization is right");
    }
    assert!((0..part.returned.len()).all(|op| seen[0].contains(op)), "every operation that returned is in the order");
}

enum Outcome {
    Linearized(Vec<OpRef>),
    Refuted(Violation),
    /// The budget is used up. `at` is the position of the furthest return that the search reached.
    Exhausted {
        at: u64,
    },
}

/// A depth-first search. `linearized` and `current` are the current configuration. `steps` led to it from the initial
/// one.
struct Search<'a, M: Model> {
    model: &'a M,
    part: &'a Part<'a, M::Op>,
    /// For each pending operation, the latest equal one before it. The search uses that one first.
    equal_before: Vec<Option<usize>>,
    events: EventList,
    /// The linearized operations that returned.
    linearized: BitSet,
    current: Current<M::State>,
    steps: Vec<Step<M::State>>,
    dead_ends: Vec<DeadEnd<M::State>>,
    cache: Cache<M::State>,
    furthest: Furthest<M::State>,
}

/// The part of a configuration that pending operations change.
#[derive(Clone)]
struct Current<S> {
    state: S,
    /// The linearized pending operations.
    pending: BitSet,
}

/// A step of the search, which linearizes either one operation that returned, or some pending ones.
struct Step<S> {
    ops: Vec<OpRef>,
    /// The number of operations in the steps before this one.
    ops_before: usize,
    before: Current<S>,
    /// What to try after this step is undone.
    resume: Cursor,
}

/// What to try next in the current configuration.
#[derive(Clone, Copy)]
enum Cursor {
    /// The operation that is called at this slot of the event list.
    Event(usize),
    /// The next pending operations, because no operation in the list can follow the latest dead end.
    Pending,
}

/// A configuration that only pending operations can follow. The search tries small sets of them first, and a larger set
/// only after the smaller ones have failed.
struct DeadEnd<S> {
    /// The position of the return that the search reached. Operations that were called later cannot help.
    until: u64,
    /// The configurations that pending operations led to, with these operations. The first one is the dead end itself.
    reached: Vec<(Current<S>, Vec<OpRef>)>,
    /// The next attempt starts from this configuration in `reached`, and adds the pending operation `next`.
    from: usize,
    next: usize,
}

/// The furthest return that the search has reached and never got past.
struct Furthest<S> {
    /// The return's slot in the event list; 0 before the first dead end.
    event: usize,
    /// The states in which the search reached the return.
    states: Vec<S>,
    more_states: bool,
    /// The longest order that ends there, and its number of steps.
    order: Vec<OpRef>,
    steps: usize,
    /// How many of the search's current steps `order` begins with. Only the other steps are copied, because a search
    /// has many.
    shared_steps: usize,
}

impl<'a, M: Model> Search<'a, M> {
    fn new(model: &'a M, part: &'a Part<'a, M::Op>) -> Self {
        let equal_before = |op: usize| (0..op).rfind(|&other| part.pending[other].op == part.pending[op].op);
        let linearized = BitSet::new(part.returned.len());
        let current = Current { state: model.initial(), pending: BitSet::new(part.pending.len()) };
        let mut cache = Cache::default();
        assert!(cache.insert(&linearized, &current.pending, &current.state));
        Search {
            model,
            part,
            equal_before: (0..part.pending.len()).map(equal_before).collect(),
            events: EventList::new(&part.returned),
            linearized,
            current,
            steps: Vec::new(),
            dead_ends: Vec::new(),
            cache,
            furthest: Furthest {
                event: 0,
                states: Vec::new(),
                more_states: false,
                order: Vec::new(),
                steps: 0,
                shared_steps: 0,
            },
        }
    }

    fn run(mut self, budget: Budget) -> Outcome {
        let mut cursor = Cursor::Event(self.events.first());
        while !self.events.is_empty() {
            if self.cache.cost > budget.0 {
                let at = self.events.event(self.furthest.event.max(1)).at;
                return Outcome::Exhausted { at };
            }
            let next = match cursor {
                Cursor::Event(slot) => self.try_event(slot),
                Cursor::Pending => self.try_pending(),
            };
            match next {
                Some(next) => cursor = next,
                None => return Outcome::Refuted(self.explain()),
            }
        }
        Outcome::Linearized(self.order())
    }

    /// Linearizes the operation that is called at this slot, if its answer is right and the configuration is new. Here
    /// and below, the result is `None` when everything has been tried.
    fn try_event(&mut self, slot: usize) -> Option<Cursor> {
        let Event { at, op, is_return, next, .. } = self.events.event(slot);
        if is_return {
            self.note_dead_end(slot);
            let after_pending = self.steps.last().is_some_and(|step| matches!(step.resume, Cursor::Pending));
            if after_pending {
                // The dead end that led here has this configuration in `reached` and will continue from it.
                return self.undo();
            }
            let reached = vec![(self.current.clone(), Vec::new())];
            self.dead_ends.push(DeadEnd { until: at, reached, from: 0, next: 0 });
            return Some(Cursor::Pending);
        }
        let resume = Cursor::Event(next);
        let Some(state) = self.model.step(&self.current.state, &self.part.returned[op].op) else {
            return Some(resume);
        };
        assert!(self.linearized.insert(op));
        if !self.cache.insert(&self.linearized, &self.current.pending, &state) {
            self.linearized.remove(op);
            return Some(resume);
        }
        self.events.lift(op);
        let pending = self.current.pending.clone();
        Some(self.enter(vec![OpRef::Returned(op)], Current { state, pending }, resume))
    }

    /// Linearizes one more pending operation after the latest dead end.
    fn try_pending(&mut self) -> Option<Cursor> {
        let dead_end = self.dead_ends.last_mut().expect("pending operations are tried at dead ends");
        let Some((from, ops)) = dead_end.reached.get(dead_end.from) else {
            self.dead_ends.pop();
            return self.undo();
        };
        let op = dead_end.next;
        if self.part.pending.get(op).is_none_or(|pending| pending.called_at > dead_end.until) {
            dead_end.from += 1;
            dead_end.next = 0;
            return Some(Cursor::Pending);
        }
        dead_end.next += 1;
        let is_equal_unused = self.equal_before[op].is_some_and(|equal| !from.pending.contains(equal));
        if is_equal_unused || from.pending.contains(op) {
            return Some(Cursor::Pending);
        }
        let Some(state) = self.model.step(&from.state, &self.part.pending[op].op) else {
            return Some(Cursor::Pending);
        };
        let mut pending = from.pending.clone();
        assert!(pending.insert(op));
        if !self.cache.insert(&self.linearized, &pending, &state) {
            return Some(Cursor::Pending);
        }
        let mut ops = ops.clone();
        ops.push(OpRef::Pending(op));
        let next = Current { state, pending };
        dead_end.reached.push((next.clone(), ops.clone()));
        Some(self.enter(ops, next, Cursor::Pending))
    }

    fn enter(&mut self, ops: Vec<OpRef>, next: Current<M::State>, resume: Cursor) -> Cursor {
        let before = std::mem::replace(&mut self.current, next);
        let ops_before = self.steps.last().map_or(0, |step| step.ops_before + step.ops.len());
        self.steps.push(Step { ops, ops_before, before, resume });
        Cursor::Event(self.events.first())
    }

    fn undo(&mut self) -> Option<Cursor> {
        let Step { ops, before, resume, .. } = self.steps.pop()?;
        self.furthest.shared_steps = self.furthest.shared_steps.min(self.steps.len());
        self.current = before;
        if let [OpRef::Returned(op)] = ops[..] {
            self.linearized.remove(op);
            self.events.unlift(op);
        }
        Some(resume)
    }

    fn order(&self) -> Vec<OpRef> {
        self.steps.iter().flat_map(|step| &step.ops).copied().collect()
    }

    fn note_dead_end(&mut self, event: usize) {
        if event < self.furthest.event {
            return;
        }
        let furthest = &mut self.furthest;
        if event > furthest.event {
            furthest.event = event;
            furthest.states.clear();
            furthest.more_states = false;
            furthest.steps = 0;
        }
        if furthest.steps < self.steps.len() {
            furthest.steps = self.steps.len();
            let new = &self.steps[furthest.shared_steps..];
            furthest.order.truncate(new.first().map_or(furthest.order.len(), |step| step.ops_before));
            furthest.order.extend(new.iter().flat_map(|step| &step.ops));
            furthest.shared_steps = self.steps.len();
        }
        if !furthest.states.contains(&self.current.state) {
            if furthest.states.len() < STATES_SHOWN {
                furthest.states.push(self.current.state.clone());
            } else {
                furthest.more_states = true;
            }
        }
    }

    fn explain(self) -> Violation {
        let Furthest { event, states, more_states, order, .. } = self.furthest;
        let Event { at, op: culprit, is_return, .. } = self.events.event(event);
        assert!(is_return, "the search fails at a return");
        let describe = |op: usize, states: &[M::State], more_expected| {
            let operation = self.part.returned[op];
            let mut expected = Vec::new();
            for state in states {
                let text = self.model.expected(state, &operation.op);
                if !expected.contains(&text) {
                    expected.push(text);
                }
            }
            Stuck { op: self.model.describe(operation), expected, more_expected }
        };
        let fits = |state| self.model.step(state, &self.part.returned[culprit].op).is_some();
        assert!(!states.iter().any(fits), "the search gets past a return whose answer is right");
        let mut stuck = vec![describe(culprit, &states, more_states)];
        // Find the other operations that could come next in the longest order if their answers were right.
        let last = order.iter().fold(self.model.initial(), |state, &op_ref| {
            self.model.step(&state, &self.part.at(op_ref).op).expect("the search found this order")
        });
        for (op, operation) in self.part.returned.iter().enumerate() {
            let open = operation.called_at <= at && !order.contains(&OpRef::Returned(op));
            if open && op != culprit && self.model.step(&last, &operation.op).is_none() {
                stuck.push(describe(op, std::slice::from_ref(&last), false));
            }
        }
        let order = order.iter().map(|&op_ref| self.model.describe(self.part.at(op_ref))).collect();
        Violation { partition: None, at, event: self.model.name_of_event(at), stuck, order }
    }
}
