//! Checks the history of a file, and words the verdict with that file's client names and line numbers.
use std::collections::BTreeMap;

use crate::{
    excerpt::{Excerpt, ParseError},
    history::{Counts, History, Order},
    operation::{Effect, Impossible, Model, Operation},
    order,
    order::Choice,
    search::{Budget, check_history},
    verdict::Verdict,
};

#[derive(Debug, Clone, Copy, Default)]
pub struct Options<'a> {
    /// The initial value of every key or register, in the notation of the history file.
    pub initial: Option<&'a str>,
    /// The search budget. By default it grows with the history.
    pub budget: Option<Budget>,
    /// Whether lines or times order the history. If this is not set, the file must make it clear.
    pub order: Option<Order>,
}

#[derive(Debug)]
pub struct Judgement {
    pub verdict: Verdict,
    pub counts: Counts,
    pub order: Order,
    /// Notes for the user about how the file was interpreted.
    pub notes: Vec<String>,
}

/// Checks a history. `has_answer` says whether an operation has an answer that could be wrong.
pub fn judge<M: Model<Op: Clone>>(
    text: Excerpt,
    model: &M,
    history: &History<M::Op>,
    has_answer: fn(&M::Op) -> bool,
    options: Options,
) -> Result<Judgement, ParseError> {
    let counts = history.counts(model, has_answer);
    let choice = order::choose(text, history, options.order)?;
    let in_order = |order, note: Option<String>| {
        let timeline = history.timeline(order);
        let verdict = match counts.nothing_to_decide() {
            Some(why) => Verdict::Undecided { why: why.to_owned() },
            None => InFile::new(model, history, order, &timeline.operations).search(&timeline.operations, options),
        };
        let ties = (timeline.ties > 0).then(|| {
            let ties = timeline.ties;
            format!(
                "calls at the very time of another's return count as concurrent with it: {ties}; finer times show more"
            )
        });
        Judgement { verdict, counts, order, notes: note.into_iter().chain(ties).collect() }
    };
    let back = |line, then: &str| Some(format!("the time goes back in line {line}, {then}"));
    match choice {
        Choice::Only(order) => Ok(in_order(order, None)),
        Choice::Joined(line) => {
            Ok(in_order(Order::Time, back(line, "and the numbers of calls repeat, so these are logs that were joined")))
        }
        Choice::LinesDespite(line) => Ok(in_order(Order::Lines, back(line, "but the times do not order all events"))),
        Choice::Either(line) => {
            let by_lines = in_order(Order::Lines, back(line, "but the verdict by the times is the same"));
            let [lines, times] = [by_lines.verdict.name(), in_order(Order::Time, None).verdict.name()];
            if lines == times {
                return Ok(by_lines);
            }
            Err(text.line_at(line).expected(format!(
                "no time that goes back, as the history is {lines} by its lines and {times} by its times (give \
                 `--order time` if the times are those of one clock, or `--order lines`)"
            )))
        }
    }
}

/// Wraps a model so that its reports use the client names and line numbers of the history's file.
struct InFile<'a, M: Model> {
    model: &'a M,
    history: &'a History<M::Op>,
    order: Order,
    /// Maps the position of each return to its line number. It is empty if reports show positions instead of lines.
    lines: BTreeMap<u64, u64>,
}

impl<'a, M: Model<Op: Clone>> InFile<'a, M> {
    fn new(model: &'a M, history: &'a History<M::Op>, order: Order, operations: &[Operation<M::Op>]) -> Self {
        let line = |operation: &Operation<M::Op>| {
            Some((operation.returned_at?, history.calls[operation.client as usize].returned()?.line))
        };
        let lines = operations.iter().filter(|_| history.shows_lines(order)).filter_map(line).collect();
        InFile { model, history, order, lines }
    }

    fn search(&self, operations: &[Operation<M::Op>], options: Options) -> Verdict {
        let budget = options.budget.unwrap_or_else(|| Budget::of(operations.len()));
        match check_history(self, operations, budget) {
            Verdict::Undecided { why } => {
                let more = budget.0.saturating_mul(10).max(Budget::of(0).0);
                Verdict::Undecided { why: format!("{why}; raise it, for example with `--limit {more}`") }
            }
            decided => decided,
        }
    }
}

impl<M: Model<Op: Clone>> Model for InFile<'_, M> {
    type State = M::State;
    type Op = M::Op;

    fn initial(&self) -> M::State {
        self.model.initial()
    }

    fn step(&self, state: &M::State, op: &M::Op) -> Option<M::State> {
        self.model.step(state, op)
    }

    fn partition<'a>(&self, op: &'a M::Op) -> Option<&'a str> {
        self.model.partition(op)
    }

    fn effect(&self, op: &M::Op) -> Effect {
        self.model.effect(op)
    }

    fn is_too_late(&self, state: &M::State, op: &M::Op) -> bool {
        self.model.is_too_late(state, op)
    }

    fn impossible(&self, operations: &[&Operation<M::Op>]) -> Option<Impossible> {
        self.model.impossible(operations)
    }

    fn bytes(&self, state: &M::State) -> usize {
        self.model.bytes(state)
    }

    fn expected(&self, state: &M::State, op: &M::Op) -> String {
        self.model.expected(state, op)
    }

    fn describe(&self, operation: &Operation<M::Op>) -> String {
        self.history.describe(operation, self.order)
    }

    fn name_of_event(&self, position: u64) -> String {
        self.lines.get(&position).map_or_else(|| self.model.name_of_event(position), |line| format!("line {line}"))
    }
}
