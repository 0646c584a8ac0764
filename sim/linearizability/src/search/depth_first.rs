//! The depth-first search: Wing and Gong's algorithm with Lowe's cache of configurations.
//!
//! The calls and returns of a history form a list in time order. The next operation of a linearization must have its
//! call before the first return in the list. The search linearizes such an operation if its answer is right, and lifts
//! its two events out of the list. If it reaches a return instead, the returning operation can no longer be linearized,
//! so the search backtracks. The history is linearizable once the list is empty. A read whose answer is right is
//! linearized at once, and no alternative is tried, because a read does not change the state for any other operation.
//!
//! The search does not keep pending operations in the list. It tries them only when no operation that returned can come
//! next, and may leave them out. Two refinements keep this cheap:
//! - A configuration that differs from a cached one only by more pending operations is not tried, because it leads to
//!   nothing new.
//! - The search continues with as few pending operations as possible, so that the cheaper configurations are cached
//!   first.
use super::{
    Meter, Outcome,
    cache::{BitSet, Cache},
    event_list::{Event, EventList},
    part::{Evidence, OpRef, Part, States},
};
use crate::operation::{Effect, Model};

pub fn search<M: Model>(model: &M, part: &Part<M::Op>, meter: Meter) -> Outcome {
    Search::new(model, part, meter).run()
}

/// A depth-first search. `linearized` and `current` are the current configuration. `steps` is the path from the initial
/// configuration to the current one.
struct Search<'a, M: Model> {
    model: &'a M,
    part: &'a Part<'a, M::Op>,
    meter: Meter,
    has_reads: bool,
    events: EventList,
    /// The operations that have a return and are linearized so far.
    linearized: BitSet,
    current: Current<M::State>,
    steps: Vec<Step<M::State>>,
    dead_ends: Vec<DeadEnd<M::State>>,
    cache: Cache<M::State>,
    furthest: Furthest<M::State>,
}

/// The part of a configuration that changes when a pending operation is linearized.
#[derive(Clone)]
struct Current<S> {
    state: S,
    /// The linearized pending operations.
    pending: BitSet,
}

/// One step of the search. It linearizes either one operation that returned, or several pending operations.
struct Step<S> {
    ops: Vec<OpRef>,
    /// The number of operations that all earlier steps have linearized.
    ops_before: usize,
    before: Current<S>,
    /// The alternative that the search tries after it has undone this step.
    resume: Cursor,
}

/// The alternative that the search tries next in the current configuration.
#[derive(Clone, Copy)]
enum Cursor {
    /// The configuration is new. Try a read whose answer is right, or else the first call in the event list.
    Start,
    /// Try the operation whose call is at this slot of the event list.
    Event(usize),
    /// The search is at a dead end: no operation that returned can come next. Try the next pending operation.
    Pending,
    /// Nothing is left to try.
    Done,
}

/// A configuration in which no operation that returned can come next, so the search must try pending operations. The
/// search tries small sets of pending operations first, and a larger set only after the smaller ones have failed.
struct DeadEnd<S> {
    /// The return event that the search could not get past. Operations that were called after it cannot help.
    until: Event,
    /// The configurations reached from this dead end. Each is paired with the pending operations that were linearized
    /// to reach it. The first element is the dead end itself.
    reached: Vec<(Current<S>, Vec<OpRef>)>,
    /// The index in `reached` of the configuration from which the next attempt starts.
    from: usize,
    /// The number of the class (group of equal pending operations) that the next attempt takes its operation from.
    next: usize,
}

/// Records the furthest return event at which the search got stuck, for the report of a violation.
struct Furthest<S> {
    /// The slot of the furthest return in the event list. It is 0 before the first dead end.
    event: usize,
    /// The model's states in which the search reached the furthest return.
    states: States<S>,
    /// The longest order of operations with which the search reached the furthest return.
    order: Vec<OpRef>,
    /// The number of search steps that `order` consists of.
    steps: usize,
    /// The number of steps that `order` has in common with the search's current path. Only later steps are copied when
    /// `order` is updated, because a path can be very long.
    shared_steps: usize,
}

impl<'a, M: Model> Search<'a, M> {
    fn new(model: &'a M, part: &'a Part<'a, M::Op>, mut meter: Meter) -> Self {
        let linearized = BitSet::new(part.returned.len());
        let current = Current { state: model.initial(), pending: BitSet::new(part.pending.len()) };
        let mut cache = Cache::default();
        assert!(cache.insert(&linearized, &current.pending, &current.state, &mut meter));
        Search {
            model,
            part,
            meter,
            has_reads: part.returned.iter().any(|operation| model.effect(&operation.op) == Effect::None),
            events: EventList::new(&part.returned),
            linearized,
            current,
            steps: Vec::new(),
            dead_ends: Vec::new(),
            cache,
            furthest: Furthest { event: 0, states: States::default(), order: Vec::new(), steps: 0, shared_steps: 0 },
        }
    }

    fn run(mut self) -> Outcome {
        let mut cursor = Cursor::Start;
        while !self.events.is_empty() {
            if self.meter.is_over() {
                let at = self.events.event(self.furthest.event.max(1)).at;
                return Outcome::Exhausted { at };
            }
            let next = match cursor {
                Cursor::Start => self.try_reads(),
                Cursor::Event(slot) => self.try_event(slot),
                Cursor::Pending => self.try_pending(),
                Cursor::Done => self.undo(),
            };
            match next {
                Some(next) => cursor = next,
                None => return self.explain(),
            }
        }
        Outcome::Linearized(self.order())
    }

    /// Linearizes the first read whose answer is right. Like the other `try_` methods, it returns what to try next, or
    /// `None` when everything has been tried.
    fn try_reads(&mut self) -> Option<Cursor> {
        let mut slot = self.events.first();
        while self.has_reads
            && let Event { op, is_return: false, next, .. } = self.events.event(slot)
        {
            let read = &self.part.returned[op].op;
            if self.model.effect(read) == Effect::None
                && let Some(state) = self.model.step(&self.current.state, read)
            {
                if self.is_after_pending() {
                    // A pending operation has just made this read possible, and the search will continue after the
                    // read. Remove the configuration before the read from the dead end's list, since there is no need
                    // to continue from it as well.
                    self.dead_ends.last_mut().expect("pending operations are tried at dead ends").reached.pop();
                }
                return Some(self.linearize(op, state, Cursor::Done));
            }
            slot = next;
        }
        Some(Cursor::Event(self.events.first()))
    }

    fn is_after_pending(&self) -> bool {
        self.steps.last().is_some_and(|step| matches!(step.resume, Cursor::Pending))
    }

    /// Linearizes the operation that is called at this slot, if its answer is right.
    fn try_event(&mut self, slot: usize) -> Option<Cursor> {
        let event = self.events.event(slot);
        if event.is_return {
            self.note_dead_end(slot);
            if self.is_after_pending() {
                // The search got here by linearizing pending operations at a dead end. That dead end lists this
                // configuration in `reached` and will continue from it later, so backtrack for now.
                return self.undo();
            }
            let reached = vec![(self.current.clone(), Vec::new())];
            self.dead_ends.push(DeadEnd { until: event, reached, from: 0, next: 0 });
            return Some(Cursor::Pending);
        }
        let resume = Cursor::Event(event.next);
        let state = self.model.step(&self.current.state, &self.part.returned[event.op].op);
        Some(state.map_or(resume, |state| self.linearize(event.op, state, resume)))
    }

    /// Linearizes an operation that returned, unless the resulting configuration has already been tried.
    fn linearize(&mut self, op: usize, state: M::State, resume: Cursor) -> Cursor {
        assert!(self.linearized.insert(op));
        self.meter.add_bytes(self.model.bytes(&state));
        if !self.cache.insert(&self.linearized, &self.current.pending, &state, &mut self.meter) {
            self.linearized.remove(op);
            return resume;
        }
        self.events.lift(op);
        let pending = self.current.pending.clone();
        self.enter(vec![OpRef::Returned(op)], Current { state, pending }, resume)
    }

    /// Linearizes one more pending operation after the latest dead end.
    fn try_pending(&mut self) -> Option<Cursor> {
        let dead_end = self.dead_ends.last_mut().expect("pending operations are tried at dead ends");
        let Some((from, ops)) = dead_end.reached.get(dead_end.from) else {
            self.dead_ends.pop();
            return self.undo();
        };
        let is_too_late = self.model.is_too_late(&from.state, &self.part.returned[dead_end.until.op].op);
        let Some(class) = self.part.class(dead_end.next, dead_end.until.at).filter(|_| !is_too_late) else {
            dead_end.from += 1;
            dead_end.next = 0;
            return Some(Cursor::Pending);
        };
        dead_end.next += 1;
        self.meter.add_steps(1 + class.len() / 16);
        let Some(op) = self.part.unused(class, &from.pending, dead_end.until.at) else { return Some(Cursor::Pending) };
        let pending_op = &self.part.pending[op].op;
        if !ops.is_empty() && self.model.effect(pending_op) == Effect::Overwrite {
            return Some(Cursor::Pending);
        }
        let Some(state) = self.model.step(&from.state, pending_op).filter(|state| *state != from.state) else {
            return Some(Cursor::Pending);
        };
        let mut pending = from.pending.clone();
        assert!(pending.insert(op));
        self.meter.add_bytes(self.model.bytes(&state) + 2 * size_of_val(&ops[..]));
        if !self.cache.insert(&self.linearized, &pending, &state, &mut self.meter) {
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
        Cursor::Start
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
            furthest.states = States::default();
            furthest.steps = 0;
        }
        if furthest.steps < self.steps.len() {
            furthest.steps = self.steps.len();
            let new = &self.steps[furthest.shared_steps..];
            furthest.order.truncate(new.first().map_or(furthest.order.len(), |step| step.ops_before));
            furthest.order.extend(new.iter().flat_map(|step| &step.ops));
            furthest.shared_steps = self.steps.len();
        }
        furthest.states.add(&self.current.state);
    }

    fn explain(self) -> Outcome {
        let Furthest { event, states, order, .. } = self.furthest;
        let Event { op: culprit, is_return, .. } = self.events.event(event);
        assert!(is_return, "the search fails at a return");
        Outcome::Refuted(self.part.explain(self.model, Evidence { culprit, states, order: Some(order) }))
    }
}
