//! Checks the history of a file, and words the verdict with that file's client names and line numbers.
use std::{collections::BTreeMap, fmt::Display};

use detcd_anomalies::Claims;

use crate::{
    excerpt::{Excerpt, ParseError},
    history::{Counts, History, Order, Timeline},
    models::set::{SetOp, WrongRead, first_wrong_read},
    operation::{Effect, Impossible, Model, Operation},
    order,
    order::Choice,
    page,
    search::{Budget, check_history},
    verdict::{Stuck, Verdict, Violation},
};

#[derive(Debug, Clone, Copy, Default)]
pub struct Options<'a> {
    /// The initial value of every key or register, in the notation of the history file.
    pub initial: Option<&'a str>,
    /// The search budget. By default it grows with the history.
    pub budget: Option<Budget>,
    /// Whether lines or times order the history. If this is not set, the file must make it clear.
    pub order: Option<Order>,
    pub claims: Claims,
    /// Whether to keep the calls that [`Judgement::page`] shows.
    pub wants_page: bool,
}

#[derive(Debug)]
pub struct Judgement {
    pub verdict: Verdict,
    /// What was checked, such as `serializable`. `None` stands for linearizability.
    pub claim: Option<String>,
    pub counts: Counts,
    pub order: Order,
    /// Notes for the user about how the file was interpreted.
    pub notes: Vec<String>,
    /// For a violation, the lines of the calls that contradict each other. The call with the wrong answer comes last.
    /// For anomalies, these are the witnesses of the first one.
    pub contradiction: Vec<u64>,
    /// The line of the last call whose answer could be wrong, or 0 if there is none.
    pub last_checked: u64,
    pub(crate) rows: Vec<page::Row>,
}

impl Judgement {
    /// Renders a web page with this title and report, the cycle if there is one, and a timeline of the calls.
    pub fn page(&self, title: &str, report: &str) -> String {
        page::render(title, report, &self.verdict, &self.rows, self.counts.operations)
    }
}

/// Checks a history. `has_answer` says whether an operation has an answer that could be wrong.
pub fn judge<M: Model<Op: Clone>>(
    text: Excerpt,
    model: &M,
    history: &History<M::Op>,
    has_answer: fn(&M::Op) -> bool,
    options: Options,
) -> Result<Judgement, ParseError> {
    let decide = |order, operations: &[Operation<M::Op>]| {
        let verdict = InFile::new(model, history, order, operations).search(operations, options);
        let Verdict::Violation(Violation { at, .. }) = verdict else { return Ok(Decision::new(verdict)) };
        let wrong = operations.iter().position(|operation| operation.returned_at == Some(at));
        let write = wrong.and_then(|wrong| last_write_before(model, operations, &operations[wrong]));
        Ok(Decision::between(verdict, operations, write.into_iter().chain(wrong)))
    };
    judge_with(text, history, |op| model.partition(op), has_answer, options, decide)
}

/// Returns the index of the last write to the same key that was acknowledged before `wrong` was called.
fn last_write_before<M: Model>(model: &M, operations: &[Operation<M::Op>], wrong: &Operation<M::Op>) -> Option<usize> {
    let is_earlier_write = |index: &usize| {
        let Operation { op, returned_at, .. } = &operations[*index];
        let is_write = model.partition(op) == model.partition(&wrong.op) && model.effect(op) != Effect::None;
        is_write && returned_at.is_some_and(|at| at < wrong.called_at)
    };
    (0..operations.len()).filter(is_earlier_write).max_by_key(|index| operations[*index].returned_at)
}

/// Checks a history of sets.
pub fn judge_sets(text: Excerpt, history: &History<SetOp>, options: Options) -> Result<Judgement, ParseError> {
    if options.initial.is_some() {
        return Err(text.line_at(text.line).expected("no `--initial` for a set, which is empty at first"));
    }
    let decide = |order, operations: &[Operation<SetOp>]| {
        let Some(WrongRead { read, witness, expected }) = first_wrong_read(operations) else {
            return Ok(Decision::new(Verdict::Linearizable));
        };
        let wrong = &operations[read];
        let returned = history.calls[wrong.client as usize].returned().expect("it has an answer");
        let violation = Violation {
            partition: wrong.op.key.clone(),
            at: wrong.returned_at.expect("it has an answer"),
            is_first: false,
            event: format!("line {}", returned.line),
            stuck: vec![Stuck { op: history.describe(wrong, order), expected: vec![expected], more_expected: false }],
            order: Vec::new(),
        };
        Ok(Decision::between(Verdict::Violation(violation), operations, witness.into_iter().chain([read])))
    };
    judge_with(text, history, |op| op.key.as_deref(), SetOp::has_answer, options, decide)
}

/// The verdict on a history in one order.
pub struct Decision {
    pub verdict: Verdict,
    /// The indexes in [`History::calls`] of the calls that contradict each other.
    pub suspects: Vec<usize>,
    pub notes: Vec<String>,
}

impl Decision {
    fn new(verdict: Verdict) -> Decision {
        Decision { verdict, suspects: Vec::new(), notes: Vec::new() }
    }

    /// `suspects` are indexes in `operations`.
    fn between<O>(verdict: Verdict, operations: &[Operation<O>], suspects: impl Iterator<Item = usize>) -> Decision {
        Decision {
            suspects: suspects.map(|index| operations[index].client as usize).collect(),
            ..Decision::new(verdict)
        }
    }
}

/// Orders a history, and calls `decide` for its verdict.
pub fn judge_with<O: Clone + Display>(
    text: Excerpt,
    history: &History<O>,
    key: impl Fn(&O) -> Option<&str>,
    has_answer: fn(&O) -> bool,
    options: Options,
    decide: impl Fn(Order, &[Operation<O>]) -> Result<Decision, ParseError>,
) -> Result<Judgement, ParseError> {
    let counts = history.counts(key, has_answer);
    let last_checked = history.calls.iter().rfind(|call| has_answer(&call.op)).map_or(0, |call| call.called.line);
    let choice = order::choose(text, history, options.order)?;
    let in_order = |order, note: Option<String>| {
        let Timeline { operations, ties } = history.timeline(order);
        let Decision { verdict, suspects, mut notes } = match counts.nothing_to_decide() {
            Some(why) => Decision::new(Verdict::Undecided { why: why.to_owned() }),
            None => decide(order, &operations)?,
        };
        let contradiction = suspects.iter().map(|call| history.calls[*call].called.line).collect();
        let rows = if options.wants_page { page::rows(history, order, &operations, &suspects) } else { Vec::new() };
        notes.extend(note);
        notes.extend((ties > 0).then(|| {
            format!(
                "calls at the very time of another's return count as concurrent with it: {ties}; finer times show more"
            )
        }));
        Ok(Judgement { verdict, claim: None, counts, order, notes, contradiction, last_checked, rows })
    };
    let back = |line, then: &str| Some(format!("the time goes back in line {line}, {then}"));
    match choice {
        Choice::Only(order) => in_order(order, None),
        Choice::Joined(line) => {
            in_order(Order::Time, back(line, "and the numbers of calls repeat, so these are logs that were joined"))
        }
        Choice::LinesDespite(line) => in_order(Order::Lines, back(line, "but the times do not order all events")),
        Choice::Either(line) => {
            let by_lines = in_order(Order::Lines, back(line, "but the verdict by the times is the same"))?;
            let [lines, times] = [by_lines.verdict.name(), in_order(Order::Time, None)?.verdict.name()];
            if lines == times {
                return Ok(by_lines);
            }
            let [lines, times] = [lines, times].map(|name| if name == "holds" { "as claimed" } else { name });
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
