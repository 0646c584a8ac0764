//! Registers that hold values of any kind: read, write, compare-and-set. A history has either a single register or one
//! register for each key.
use std::{fmt, sync::Arc};

use super::{
    Answer,
    impossible::{Access, Write, impossible_read},
    is_right, show_answer, swapped_text,
};
use crate::operation::{Effect, Impossible, Model, Operation};

/// The value of a register, such as `4` or `"a"`; `None` for nil. Equal values have equal texts.
pub type Value = Option<Arc<str>>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegisterOp {
    /// The register's key. `None` if there is only one register.
    pub key: Option<Arc<str>>,
    pub action: RegisterAction,
    /// The version that was read or written.
    pub version: Answer<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RegisterAction {
    Read { result: Answer<Value> },
    Write { value: Value },
    Cas { from: Value, to: Value, swapped: Answer<bool> },
}

impl RegisterOp {
    /// Returns the same operation without its answer.
    pub fn without_answer(&self) -> RegisterOp {
        let mut call = RegisterOp { version: None, ..self.clone() };
        match &mut call.action {
            RegisterAction::Read { result } => *result = None,
            RegisterAction::Write { .. } => {}
            RegisterAction::Cas { swapped, .. } => *swapped = None,
        }
        call
    }
}

impl fmt::Display for RegisterOp {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        if let Some(key) = &self.key {
            write!(f, "key {key}: ")?;
        }
        match &self.action {
            RegisterAction::Read { result } => write!(f, "read -> {}", show_answer(result, nil_or))?,
            RegisterAction::Write { value } => write!(f, "write {}", nil_or(value))?,
            RegisterAction::Cas { from, to, swapped } => {
                write!(f, "cas {} to {} -> {}", nil_or(from), nil_or(to), show_answer(swapped, swapped_text))?;
            }
        }
        self.version.map_or(Ok(()), |version| write!(f, " (version {version})"))
    }
}

/// The model of registers. `initial` is the first value of every register.
#[derive(Debug, Clone, Default)]
pub struct Registers {
    pub initial: Value,
    /// Whether each write makes a new version, counted from 1.
    pub has_versions: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct RegisterState {
    pub value: Value,
    /// The register's version. `None` if the registers have no versions.
    pub version: Option<u64>,
}

impl Model for Registers {
    type State = RegisterState;
    type Op = RegisterOp;

    fn initial(&self) -> RegisterState {
        RegisterState { value: self.initial.clone(), version: self.has_versions.then_some(0) }
    }

    fn step(&self, state: &RegisterState, op: &RegisterOp) -> Option<RegisterState> {
        let written = |value: &Value| {
            let version = state.version.map(|version| version + 1);
            RegisterState { value: value.clone(), version }
        };
        let next = match &op.action {
            RegisterAction::Read { result } => is_right(result.as_ref(), &state.value).then(|| state.clone()),
            RegisterAction::Write { value } => Some(written(value)),
            RegisterAction::Cas { from, to, swapped } => {
                let swaps = state.value == *from;
                let next = if swaps { written(to) } else { state.clone() };
                is_right(swapped.as_ref(), &swaps).then_some(next)
            }
        };
        next.filter(|next| op.version.is_none() || next.version.is_none() || op.version == next.version)
    }

    fn partition<'a>(&self, op: &'a RegisterOp) -> Option<&'a str> {
        op.key.as_deref()
    }

    fn effect(&self, op: &RegisterOp) -> Effect {
        match &op.action {
            RegisterAction::Read { .. } | RegisterAction::Cas { swapped: Some(false), .. } => Effect::None,
            RegisterAction::Write { .. } if !self.has_versions => Effect::Overwrite,
            _ => Effect::Other,
        }
    }

    fn is_too_late(&self, state: &RegisterState, op: &RegisterOp) -> bool {
        op.version.zip(state.version).is_some_and(|(answered, present)| answered < present)
    }

    fn impossible(&self, operations: &[&Operation<RegisterOp>]) -> Option<Impossible> {
        impossible_read(self.initial.as_deref(), operations, |op| match &op.action {
            RegisterAction::Read { result } => Access::read(result.as_ref().map(Option::as_deref)),
            RegisterAction::Write { value } => Access::write(Write::Value(value.as_deref())),
            RegisterAction::Cas { from, to, swapped } => Access::cas(from.as_deref(), to.as_deref(), *swapped),
        })
    }

    fn expected(&self, state: &RegisterState, op: &RegisterOp) -> String {
        let value = nil_or(&state.value);
        let version = state.version.map_or_else(String::new, |version| format!(" in version {version}"));
        match &op.action {
            RegisterAction::Read { .. } => value + &version,
            RegisterAction::Write { .. } => format!("a write after {value}{version}"),
            RegisterAction::Cas { from, .. } => {
                format!("{}, as the value is {value}{version}", swapped_text(&(state.value == *from)))
            }
        }
    }
}

fn nil_or(value: &Value) -> String {
    value.as_deref().unwrap_or("nil").to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(value: &str) -> Value {
        (value != "nil").then(|| value.into())
    }

    fn cas(from: &str, to: &str, swapped: bool) -> RegisterAction {
        RegisterAction::Cas { from: value(from), to: value(to), swapped: Some(swapped) }
    }

    #[test]
    fn a_register_accepts_only_right_answers() {
        #[track_caller]
        fn check(state: &str, action: RegisterAction, next: Option<&str>) {
            let op = RegisterOp { key: None, action, version: None };
            let state = RegisterState { value: value(state), version: None };
            let after = Registers::default().step(&state, &op).map(|state| state.value);
            assert_eq!(after, next.map(value), "{op}");
            let after_without = Registers::default().step(&state, &op.without_answer()).map(|state| state.value);
            assert!(after_without.is_some(), "{op}: an operation without an answer fits every state");
            assert!(after.is_none() || after_without == after, "{op}: the answer does not change the effect");
        }
        let read = |result| RegisterAction::Read { result: Some(value(result)) };
        let write = |written| RegisterAction::Write { value: value(written) };
        check("nil", read("nil"), Some("nil"));
        check("nil", read("1"), None);
        check("1", read("1"), Some("1"));
        check("1", read("\"1\""), None); // A text does not equal a number.
        check("1", write("2"), Some("2"));
        check("1", write("nil"), Some("nil"));
        check("1", cas("1", "2", true), Some("2"));
        check("1", cas("1", "2", false), None);
        check("3", cas("1", "2", false), Some("3"));
        check("nil", cas("1", "2", true), None);
        check("nil", cas("nil", "2", true), Some("2"));
    }

    #[test]
    fn each_write_makes_a_new_version() {
        let versioned = Registers { has_versions: true, ..Registers::default() };
        let write = |version| RegisterOp { key: None, action: RegisterAction::Write { value: value("1") }, version };
        let first = versioned.step(&versioned.initial(), &write(None)).expect("any version is right");
        assert_eq!(first.version, Some(1));
        assert!(versioned.step(&first, &write(Some(2))).is_some());
        assert!(versioned.step(&first, &write(Some(3))).is_none());
        let read = |version| RegisterOp { action: RegisterAction::Read { result: Some(value("1")) }, ..write(version) };
        assert!(versioned.step(&first, &read(Some(1))).is_some());
        assert!(versioned.step(&first, &read(Some(2))).is_none());
        assert_eq!(read(Some(2)).to_string(), "read -> 1 (version 2)");
        assert_eq!(versioned.expected(&first, &read(Some(2))), "1 in version 1");
    }

    #[test]
    fn operations_and_right_answers_are_readable() {
        let cas = RegisterOp { key: None, action: cas("1", "2", true), version: None };
        assert_eq!(cas.to_string(), "cas 1 to 2 -> swapped");
        assert_eq!(cas.without_answer().to_string(), "cas 1 to 2 -> unknown");
        assert_eq!(RegisterOp { key: Some("7".into()), ..cas.clone() }.to_string(), "key 7: cas 1 to 2 -> swapped");
        let registers = Registers::default();
        assert_eq!(registers.expected(&registers.initial(), &cas), "not swapped, as the value is nil");
    }
}
