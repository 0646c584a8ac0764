//! The breadth-first search, for histories with many pending operations.
//!
//! A pass goes through the returns in time order, and keeps all configurations that explain the history so far. An
//! operation is linearized only when that is needed to get past a return (Lowe's just-in-time linearization).
//!
//! There would be far too many configurations if each set of linearized pending operations counted as a separate one.
//! So equal pending operations form a class, and a pass limits the use of only some classes, the *scarce* ones. It may
//! use an operation of any other class any number of times after the operation's call. Using a class more often than it
//! has operations is an *overdraft*. A pass thus allows more orders than the history does, and so:
//! - If no configuration gets past a return, the history is not linearizable.
//! - If a configuration gets to the end without an overdraft, its order is a linearization.
//! - Otherwise a class with an overdraft becomes scarce, and the next pass begins. At first no class is scarce.
//!
//! This is counterexample-guided abstraction refinement (Clarke et al., 2000).
use std::{
    cmp::Reverse,
    collections::{BinaryHeap, HashMap},
    hash::{BuildHasherDefault, DefaultHasher, Hash},
    rc::Rc,
};

use super::{
    Meter, Outcome,
    cache::BitSet,
    part::{Evidence, OpRef, Part, States},
};
use crate::operation::{Effect, Model};

/// A bit set of slots. An operation occupies one slot, a small number, from its call to its return.
type Slots = u128;

/// The cost of making a configuration, in the steps of a [`Meter`].
const STEPS_TO_MAKE: usize = 2;
/// The additional cost of storing a new configuration, in the steps of a [`Meter`].
const STEPS_TO_KEEP: usize = 6;

pub fn search<M: Model>(model: &M, part: &Part<M::Op>, meter: Meter) -> Outcome {
    let mut events = Vec::new();
    for (op, operation) in part.returned.iter().enumerate() {
        events.extend([(operation.called_at, false, op), (operation.returned_at.expect("it returned"), true, op)]);
    }
    events.sort_unstable();
    let scarce = BitSet::new(part.pending.len());
    let mut search = Search { model, part, meter, scarce, open: Vec::new(), trail: Vec::new(), furthest: 0 };
    loop {
        match search.pass(&events) {
            Ok(outcome) => return outcome,
            Err(class) => {
                let class = part.class(class, u64::MAX).expect("it was used");
                assert!(class.iter().all(|&op| search.scarce.insert(op)), "a scarce class has no overdraft");
            }
        }
    }
}

struct Search<'a, M: Model> {
    model: &'a M,
    part: &'a Part<'a, M::Op>,
    meter: Meter,
    /// The pending operations that a pass may use only once, because their class is scarce (see the module comment).
    scarce: BitSet,
    /// The operation in each slot.
    open: Vec<Option<usize>>,
    /// Stores the order of linearized operations for all configurations, as linked lists that share their prefixes.
    /// Each element is `(operation, index of the previous element)`.
    trail: Vec<(OpRef, Option<usize>)>,
    /// The position of the furthest return that a pass has reached.
    furthest: u64,
}

#[derive(Clone)]
struct Configuration<S> {
    state: S,
    /// The slots of the open operations (called, but not yet returned) that are already linearized.
    done: Slots,
    /// `used[0]` holds all linearized pending operations. `used[1]` holds only those of scarce classes.
    used: Rc<[BitSet; 2]>,
    /// The cost of the pending operations that this configuration has used. Between two configurations that are
    /// otherwise alike, the cheaper one is kept.
    price: Price,
    /// The first class of pending operations that this configuration has overdrawn, that is, used more often than the
    /// history allows.
    overdrawn: Option<usize>,
    /// Whether the last linearized operation is a pending one. If so, no overwrite is tried next, because it would only
    /// erase that operation's effect.
    is_after_pending: bool,
    /// The index in `trail` of the last linearized operation.
    last: Option<usize>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Price {
    overdrafts: u32,
    worth: u32,
}

impl<S> Configuration<S> {
    /// Returns whether this configuration makes `other` redundant. The two must have the same state and the same
    /// linearized open operations. A configuration that has overdrawn a class cannot become a linearization, so it
    /// never replaces a configuration that still can.
    fn covers(&self, other: &Self) -> bool {
        let [mine, theirs] = [&self.used[1], &other.used[1]];
        let is_preferred = || self.overdrawn.is_none() || other.overdrawn.is_some();
        mine.is_subset(theirs) && if mine == theirs { self.price <= other.price } else { is_preferred() }
    }
}

/// A set of configurations in which none makes another one redundant.
struct Frontier<S> {
    /// The configurations in the order in which they were added. One that a later one covers is replaced with `None`.
    all: Vec<Option<Configuration<S>>>,
    /// The indices into `all`, grouped by linearized open operations and state. The hasher has no random seed, and the
    /// map is never iterated.
    alike: HashMap<(Slots, S), Vec<usize>, BuildHasherDefault<DefaultHasher>>,
    /// The configurations that the search has not expanded yet, as indices into `all`. The cheapest comes first.
    waiting: BinaryHeap<Reverse<(Price, usize)>>,
}

impl<S: Clone + Eq + Hash> Frontier<S> {
    fn new() -> Self {
        Frontier { all: Vec::new(), alike: HashMap::default(), waiting: BinaryHeap::new() }
    }

    /// Adds a configuration. Returns false, without adding it, if a known configuration covers it.
    fn insert(&mut self, new: Configuration<S>, meter: &mut Meter) -> bool {
        let alike = self.alike.entry((new.done, new.state.clone())).or_default();
        meter.add_steps(STEPS_TO_MAKE + alike.len() * new.used[1].bytes().div_ceil(32) / 4);
        if alike.iter().any(|&place| self.all[place].as_ref().is_some_and(|known| known.covers(&new))) {
            return false;
        }
        meter.add_steps(STEPS_TO_KEEP);
        alike.retain(|&place| self.all[place].take_if(|known| new.covers(known)).is_none());
        alike.push(self.all.len());
        self.waiting.push(Reverse((new.price, self.all.len())));
        self.all.push(Some(new));
        true
    }
}

impl<M: Model> Search<'_, M> {
    /// Makes one pass through `events`, which are `(position, is_return, operation)`. If the pass reaches the end only
    /// by overdrawing a class, returns that class as the error, so that the next pass can limit its use.
    fn pass(&mut self, events: &[(u64, bool, usize)]) -> Result<Outcome, usize> {
        self.open.clear();
        self.trail.clear();
        let none = BitSet::new(self.part.pending.len());
        let mut configurations = vec![Configuration {
            state: self.model.initial(),
            done: 0,
            used: Rc::new([none.clone(), none]),
            price: Price::default(),
            overdrawn: None,
            is_after_pending: false,
            last: None,
        }];
        for &(at, is_return, op) in events {
            if !is_return {
                match self.open.iter().position(Option::is_none) {
                    Some(slot) => self.open[slot] = Some(op),
                    None if self.open.len() < Slots::BITS as usize => self.open.push(Some(op)),
                    None => return Ok(Outcome::Exhausted { at }),
                }
                continue;
            }
            self.furthest = self.furthest.max(at);
            let slot = self.open.iter().position(|open| *open == Some(op)).expect("it was called");
            let Some(reached) = self.reach(configurations, slot, at) else {
                return Ok(Outcome::Exhausted { at: self.furthest });
            };
            if reached.iter().all(|configuration| configuration.done >> slot & 1 == 0) {
                return Ok(self.explain(op, &reached));
            }
            configurations = reached;
            configurations.retain(|configuration| configuration.done >> slot & 1 == 1);
            configurations.iter_mut().for_each(|configuration| configuration.done &= !(1 << slot));
            self.open[slot] = None;
        }
        let best = configurations.iter().min_by_key(|configuration| configuration.price).expect("one got here");
        best.overdrawn.map_or_else(|| Ok(Outcome::Linearized(self.order(best))), Err)
    }

    /// Extends the configurations in `from` until they have linearized the operation in `slot`, which returns at
    /// position `at`. Returns all configurations that were reached on the way, or `None` if the budget runs out.
    fn reach(
        &mut self,
        from: Vec<Configuration<M::State>>,
        slot: usize,
        at: u64,
    ) -> Option<Vec<Configuration<M::State>>> {
        let returning = &self.part.returned[self.open[slot].expect("it is open")].op;
        let mut frontier = Frontier::new();
        for configuration in from {
            self.add(&mut frontier, Configuration { is_after_pending: false, ..configuration }, None);
        }
        while let Some(Reverse((_, place))) = frontier.waiting.pop() {
            if self.meter.is_over() {
                return None;
            }
            let goes_on = |from: &&Configuration<M::State>| {
                from.done >> slot & 1 == 0 && !self.model.is_too_late(&from.state, returning)
            };
            if let Some(from) = frontier.all[place].as_ref().filter(goes_on).cloned() {
                self.add_open(&mut frontier, &from);
                self.add_pending(&mut frontier, &from, at);
            }
        }
        Some(frontier.all.into_iter().flatten().collect())
    }

    /// Returns the state after `op`. Returns `None` if the answer of `op` is wrong here, if `op` is a read, or if it is
    /// an overwrite right after a pending operation.
    fn step(&mut self, from: &Configuration<M::State>, op: &M::Op) -> Option<M::State> {
        let is_useful = match self.model.effect(op) {
            Effect::None => false,
            Effect::Overwrite => !from.is_after_pending,
            Effect::Other => true,
        };
        self.meter.add_steps(1);
        is_useful.then(|| self.model.step(&from.state, op)).flatten()
    }

    fn add_open(&mut self, frontier: &mut Frontier<M::State>, from: &Configuration<M::State>) {
        for slot in 0..self.open.len() {
            if let Some(op) = self.open[slot].filter(|_| from.done >> slot & 1 == 0)
                && let Some(state) = self.step(from, &self.part.returned[op].op)
            {
                let done = from.done | 1 << slot;
                let next = Configuration { state, done, used: from.used.clone(), is_after_pending: false, ..*from };
                self.add(frontier, next, Some(OpRef::Returned(op)));
            }
        }
    }

    fn add_pending(&mut self, frontier: &mut Frontier<M::State>, from: &Configuration<M::State>, until: u64) {
        let part = self.part;
        for (number, class) in (0..).map_while(|number| part.class(number, until)).enumerate() {
            let op = &part.pending[class[0]].op;
            let Some(state) = self.step(from, op).filter(|state| *state != from.state) else { continue };
            let mut next = Configuration { state, used: from.used.clone(), is_after_pending: true, ..*from };
            let is_scarce = self.scarce.contains(class[0]);
            let unused = part.unused(class, &from.used[0], until);
            if let Some(unused) = unused {
                let used = Rc::make_mut(&mut next.used);
                used[0].insert(unused);
                if is_scarce {
                    used[1].insert(unused);
                }
                self.meter.add_bytes(2 * used[0].bytes());
            } else if is_scarce {
                continue;
            } else {
                next.price.overdrafts += 1;
                next.overdrawn.get_or_insert(number);
            }
            // A pending overwrite costs 3 and any other pending operation costs 2. An overwrite is valid in every
            // state, so it is more useful to save for later.
            next.price.worth += if self.model.effect(op) == Effect::Overwrite { 3 } else { 2 };
            self.add(frontier, next, unused.map(OpRef::Pending));
        }
    }

    /// Adds `new`, the configuration after `op`, to the frontier. Before that, linearizes all open reads whose answers
    /// are right in the state of `new`.
    fn add(&mut self, frontier: &mut Frontier<M::State>, mut new: Configuration<M::State>, op: Option<OpRef>) {
        let trail_len = self.trail.len();
        let mut append = |op, last: &mut Option<usize>| {
            self.trail.push((op, *last));
            *last = Some(self.trail.len() - 1);
        };
        op.into_iter().for_each(|op| append(op, &mut new.last));
        for (slot, op) in self.open.iter().enumerate() {
            let Some(op) = op.filter(|_| new.done >> slot & 1 == 0) else { continue };
            let read = &self.part.returned[op].op;
            if self.model.effect(read) == Effect::None && self.model.step(&new.state, read).is_some() {
                new.done |= 1 << slot;
                new.is_after_pending = false;
                append(OpRef::Returned(op), &mut new.last);
            }
        }
        self.meter.add_steps(self.open.len() / 4);
        self.meter.add_bytes(2 * self.model.bytes(&new.state));
        if !frontier.insert(new, &mut self.meter) {
            self.trail.truncate(trail_len);
        }
    }

    fn order(&self, configuration: &Configuration<M::State>) -> Vec<OpRef> {
        let places = std::iter::successors(configuration.last, |&place| self.trail[place].1);
        let mut order: Vec<_> = places.map(|place| self.trail[place].0).collect();
        order.reverse();
        order
    }

    fn explain(&self, culprit: usize, reached: &[Configuration<M::State>]) -> Outcome {
        let is_real = |configuration: &&Configuration<M::State>| configuration.overdrawn.is_none();
        let longest = reached.iter().filter(is_real).max_by_key(|it| (it.done.count_ones(), Reverse(it.price)));
        let mut states = States::default();
        reached.iter().filter(|it| longest.is_none() || is_real(it)).for_each(|it| states.add(&it.state));
        let order = longest.map(|longest| self.order(longest));
        Outcome::Refuted(self.part.explain(self.model, Evidence { culprit, states, order }))
    }
}
