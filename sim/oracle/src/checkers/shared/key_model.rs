//! The sequential model of one key, for the search in `detcd_linearizability`.
//!
//! A key has no value, or a value and its version. The model has no revisions, so that a wrong revision cannot mislead
//! the checker that uses it.
use std::fmt;

use detcd_history::Text;
use detcd_linearizability::Model;

use crate::describe;

/// The value of a key and its version; `None` if the key does not exist.
pub type Value = Option<(Text, i64)>;

/// The effect of a call on the key. If the call got no answer, there are several alternatives.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyOp {
    /// The sequences of steps that the call may have taken. There is at least one.
    pub alternatives: Vec<Vec<Step>>,
}

/// One read or write of the key. A field is `None` if the client did not learn it from the answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    Read(Value),
    /// A compare found that the key has this value or, for `None`, that it does not exist.
    Is(Option<Text>),
    /// A compare found that the key does not have this value or, for `None`, that it exists.
    IsNot(Option<Text>),
    Put {
        /// The new value. `None` keeps the key's current value.
        value: Option<Text>,
        previous: Option<Value>,
    },
    Delete {
        existed: Option<bool>,
        previous: Option<Value>,
    },
}

impl Step {
    /// Applies this step to `state` and returns the key's new state, or `None` if the step is impossible there.
    fn take(&self, state: &Value) -> Option<Value> {
        let fits_previous = |previous: &Option<Value>| previous.as_ref().is_none_or(|value| value == state);
        let has = |text: &Option<Text>| state.as_ref().map(|(value, _)| value) == text.as_ref();
        match self {
            Step::Read(read) => (read == state).then(|| state.clone()),
            Step::Is(expected) => has(expected).then(|| state.clone()),
            Step::IsNot(expected) => (!has(expected)).then(|| state.clone()),
            Step::Put { value, previous } => {
                let kept = state.as_ref().map(|(value, _)| value);
                let value = value.as_ref().or(kept)?.clone();
                fits_previous(previous).then(|| Some((value, state.as_ref().map_or(0, |(_, version)| *version) + 1)))
            }
            Step::Delete { existed, previous } => {
                let fits = existed.is_none_or(|existed| existed == state.is_some());
                (fits && fits_previous(previous)).then_some(None)
            }
        }
    }
}

/// The model of one key, which does not exist at first.
pub struct KeyModel;

impl Model for KeyModel {
    /// All states that the key may be in. There are several after a call without an answer.
    type State = Vec<Value>;
    type Op = KeyOp;

    fn initial(&self) -> Vec<Value> {
        vec![None]
    }

    fn step(&self, states: &Vec<Value>, op: &KeyOp) -> Option<Vec<Value>> {
        let mut next = Vec::with_capacity(1);
        for state in states {
            for steps in &op.alternatives {
                let after = steps.iter().try_fold(state.clone(), |state, step| step.take(&state));
                next.extend(after.filter(|after| !next.contains(after)));
            }
        }
        next.sort();
        (!next.is_empty()).then_some(next)
    }

    fn expected(&self, states: &Vec<Value>, _: &KeyOp) -> String {
        states.iter().map(show).collect::<Vec<_>>().join(" or ")
    }
}

impl fmt::Display for KeyOp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (number, steps) in self.alternatives.iter().enumerate() {
            if number > 0 {
                f.write_str(" or ")?;
            }
            let steps: Vec<_> = steps.iter().map(Step::to_string).collect();
            f.write_str(if steps.is_empty() { "nothing" } else { "" })?;
            f.write_str(&steps.join(", "))?;
        }
        Ok(())
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let show_text = |text: &Option<Text>| text.as_ref().map_or("no value".into(), describe::value);
        match self {
            Step::Read(read) => write!(f, "get -> {}", show(read)),
            Step::Is(expected) => write!(f, "it holds {}", show_text(expected)),
            Step::IsNot(expected) => write!(f, "it does not hold {}", show_text(expected)),
            Step::Put { value, previous } => {
                match value {
                    Some(value) => write!(f, "put {}", describe::value(value))?,
                    None => f.write_str("put the same value")?,
                }
                previous.as_ref().map_or(Ok(()), |value| write!(f, " -> done, before it {}", show(value)))
            }
            Step::Delete { existed, previous } => {
                write!(f, "delete")?;
                existed.map_or(Ok(()), |existed| write!(f, " -> {}", if existed { "deleted" } else { "not found" }))?;
                previous.as_ref().map_or(Ok(()), |value| write!(f, ", before it {}", show(value)))
            }
        }
    }
}

fn show(value: &Value) -> String {
    value
        .as_ref()
        .map_or("no value".into(), |(value, version)| format!("{} (version {version})", describe::value(value)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(text: &str, version: i64) -> Value {
        Some((text.into(), version))
    }

    fn put(previous: Option<Value>) -> Step {
        Step::Put { value: Some("n".into()), previous }
    }

    #[test]
    fn only_right_answers_fit_a_state() {
        #[track_caller]
        fn check(state: Value, step: Step, next: Option<Value>) {
            assert_eq!(step.take(&state), next, "{step} in {state:?}");
        }
        let delete = |existed, previous| Step::Delete { existed, previous };
        let keep = Step::Put { value: None, previous: None };
        check(None, Step::Read(None), Some(None));
        check(None, Step::Read(value("a", 1)), None);
        check(value("a", 2), Step::Read(value("a", 2)), Some(value("a", 2)));
        check(value("a", 2), Step::Read(value("a", 3)), None);
        check(value("a", 2), Step::Read(None), None);
        check(None, put(None), Some(value("n", 1)));
        check(value("a", 2), put(None), Some(value("n", 3)));
        check(value("a", 2), put(Some(value("a", 2))), Some(value("n", 3)));
        check(value("a", 2), put(Some(None)), None);
        check(value("a", 2), keep.clone(), Some(value("a", 3)));
        check(None, keep, None);
        check(value("a", 2), delete(Some(true), None), Some(None));
        check(None, delete(Some(true), None), None);
        check(value("a", 2), delete(None, Some(value("b", 2))), None);
        check(None, Step::Is(None), Some(None));
        check(value("a", 2), Step::Is(Some("a".into())), Some(value("a", 2)));
        check(value("a", 2), Step::Is(None), None);
        check(value("a", 2), Step::IsNot(Some("a".into())), None);
        check(None, Step::IsNot(Some("a".into())), Some(None));
    }

    #[test]
    fn a_call_without_an_answer_leaves_several_states() {
        let unanswered = KeyOp { alternatives: vec![vec![Step::IsNot(None), put(None)], vec![]] };
        let after = KeyModel.step(&vec![value("a", 1)], &unanswered).unwrap();
        assert_eq!(after, [value("a", 1), value("n", 2)]);
        assert_eq!(KeyModel.step(&vec![None], &unanswered), Some(vec![None]));
        let read = |value| KeyOp { alternatives: vec![vec![Step::Read(value)]] };
        assert_eq!(KeyModel.step(&after, &read(value("n", 2))), Some(vec![value("n", 2)]));
        assert_eq!(KeyModel.step(&after, &read(None)), None);
    }
}
