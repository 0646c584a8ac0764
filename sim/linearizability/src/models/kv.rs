//! Keys with text values: get, put, append, compare-and-set, delete.
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    hash::{Hash, Hasher},
};

use super::{
    Answer,
    impossible::{Access, Write, impossible_read},
    is_right, show_answer, swapped_text,
};
use crate::operation::{Effect, Impossible, Model, Operation};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KvOp {
    pub key: String,
    pub action: KvAction,
}

/// An operation on one key. A value of `None` means that the key does not exist.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KvAction {
    Get {
        result: Answer<Option<String>>,
    },
    Put {
        value: String,
    },
    /// Creates the key if it does not exist.
    Append {
        value: String,
    },
    /// Compare-and-set. If `from` is `None`, it creates the key. If `to` is `None`, it deletes the key.
    Cas {
        from: Option<String>,
        to: Option<String>,
        swapped: Answer<bool>,
    },
    Delete,
}

impl KvOp {
    /// Returns the same operation without its answer.
    pub fn without_answer(&self) -> KvOp {
        let mut call = self.clone();
        match &mut call.action {
            KvAction::Get { result } => *result = None,
            KvAction::Cas { swapped, .. } => *swapped = None,
            KvAction::Put { .. } | KvAction::Append { .. } | KvAction::Delete => {}
        }
        call
    }
}

impl fmt::Display for KvOp {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let key = &self.key;
        match &self.action {
            KvAction::Get { result } => write!(f, "get {key} -> {}", show_answer(result, quoted)),
            KvAction::Put { value } => write!(f, "put {key} {value:?}"),
            KvAction::Append { value } => write!(f, "append {key} {value:?}"),
            KvAction::Cas { from, to, swapped } => {
                let (from, to) = (quoted(from), quoted(to));
                write!(f, "cas {key} {from} to {to} -> {}", show_answer(swapped, swapped_text))
            }
            KvAction::Delete => write!(f, "delete {key}"),
        }
    }
}

/// Keys with text values. `initial` is the first value of every key.
#[derive(Debug, Clone, Default)]
pub struct Kv {
    pub initial: Option<String>,
}

impl Model for Kv {
    type State = Option<String>;
    type Op = KvOp;

    fn initial(&self) -> Option<String> {
        self.initial.clone()
    }

    fn step(&self, state: &Option<String>, op: &KvOp) -> Option<Option<String>> {
        match &op.action {
            KvAction::Get { result } => is_right(result.as_ref(), state).then(|| state.clone()),
            KvAction::Put { value } => Some(Some(value.clone())),
            KvAction::Append { value } => Some(Some(state.clone().unwrap_or_default() + value)),
            KvAction::Cas { from, to, swapped } => {
                let swaps = state == from;
                let next = if swaps { to } else { state };
                is_right(swapped.as_ref(), &swaps).then(|| next.clone())
            }
            KvAction::Delete => Some(None),
        }
    }

    fn partition<'a>(&self, op: &'a KvOp) -> Option<&'a str> {
        Some(&op.key)
    }

    fn effect(&self, op: &KvOp) -> Effect {
        match op.action {
            KvAction::Get { .. } | KvAction::Cas { swapped: Some(false), .. } => Effect::None,
            KvAction::Put { .. } | KvAction::Delete => Effect::Overwrite,
            KvAction::Append { .. } | KvAction::Cas { .. } => Effect::Other,
        }
    }

    fn impossible(&self, operations: &[&Operation<KvOp>]) -> Option<Impossible> {
        impossible_read(self.initial.as_deref(), operations, |op| match &op.action {
            KvAction::Get { result } => Access::read(result.as_ref().map(Option::as_deref)),
            KvAction::Put { value } => Access::write(Write::Value(Some(value))),
            KvAction::Append { value } => Access::write(Write::Suffix(value)),
            KvAction::Cas { from, to, swapped } => Access::cas(from.as_deref(), to.as_deref(), *swapped),
            KvAction::Delete => Access::write(Write::Value(None)),
        })
    }

    fn bytes(&self, state: &Option<String>) -> usize {
        state.as_ref().map_or(0, String::len)
    }

    fn expected(&self, state: &Option<String>, op: &KvOp) -> String {
        match &op.action {
            KvAction::Cas { from, .. } => {
                format!("{}, as the value is {}", swapped_text(&(state == from)), quoted(state))
            }
            _ => quoted(state),
        }
    }
}

/// [`Kv`], specialised for one history. Values that result from appends count as a single state if no operation in the
/// history can tell them apart. Without this merging, the search would have a separate state for each order of the
/// appends.
pub struct KvAsRead<'a> {
    kv: Kv,
    /// For each key, the values that gets have returned and that compare-and-sets expect.
    asked: BTreeMap<&'a str, BTreeSet<&'a str>>,
}

#[derive(Debug, Clone)]
pub struct KvState {
    value: Option<String>,
    /// True if the history never observes this value: no get returns it and no compare-and-set expects it, even as a
    /// prefix.
    is_unread: bool,
}

impl KvState {
    fn identity(&self) -> Option<&Option<String>> {
        (!self.is_unread).then_some(&self.value)
    }
}

impl PartialEq for KvState {
    fn eq(&self, other: &KvState) -> bool {
        self.identity() == other.identity()
    }
}

impl Eq for KvState {}

impl Hash for KvState {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.identity().hash(hasher);
    }
}

impl<'a> KvAsRead<'a> {
    pub fn new(kv: Kv, history: impl Iterator<Item = &'a KvOp>) -> Self {
        let mut asked = BTreeMap::<_, BTreeSet<_>>::new();
        for op in history {
            if let KvAction::Get { result: Some(Some(value)) } | KvAction::Cas { from: Some(value), .. } = &op.action {
                asked.entry(&*op.key).or_default().insert(&**value);
            }
        }
        KvAsRead { kv, asked }
    }

    fn is_unread(&self, key: &str, value: &str) -> bool {
        let next = self.asked.get(key).and_then(|asked| asked.range(value..).next());
        !next.is_some_and(|asked| asked.starts_with(value))
    }
}

impl Model for KvAsRead<'_> {
    type State = KvState;
    type Op = KvOp;

    fn initial(&self) -> KvState {
        KvState { value: self.kv.initial(), is_unread: false }
    }

    fn step(&self, state: &KvState, op: &KvOp) -> Option<KvState> {
        let value = self.kv.step(&state.value, op)?;
        let is_unread = match (&op.action, &value) {
            (KvAction::Append { .. }, Some(value)) => self.is_unread(&op.key, value),
            _ => state.is_unread && self.effect(op) != Effect::Overwrite,
        };
        Some(KvState { value, is_unread })
    }

    fn partition<'a>(&self, op: &'a KvOp) -> Option<&'a str> {
        self.kv.partition(op)
    }

    fn effect(&self, op: &KvOp) -> Effect {
        self.kv.effect(op)
    }

    fn impossible(&self, operations: &[&Operation<KvOp>]) -> Option<Impossible> {
        self.kv.impossible(operations)
    }

    fn bytes(&self, state: &KvState) -> usize {
        self.kv.bytes(&state.value)
    }

    fn expected(&self, state: &KvState, op: &KvOp) -> String {
        self.kv.expected(&state.value, op) + if state.is_unread { " or another value that was never read" } else { "" }
    }
}

fn quoted(value: &Option<String>) -> String {
    value.as_ref().map_or_else(|| "nil".to_owned(), |value| format!("{value:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_accepts_only_right_answers() {
        #[track_caller]
        fn check(state: Option<&str>, action: KvAction, next: Option<Option<&str>>) {
            let op = KvOp { key: "a".into(), action };
            let model = Kv::default();
            let got = model.step(&state.map(Into::into), &op);
            assert_eq!(got.as_ref().map(|value| value.as_deref()), next, "{op}");
            assert!(model.step(&state.map(Into::into), &op.without_answer()).is_some(), "{op}");
        }
        use KvAction::{Append, Cas, Delete, Get, Put};
        let text = |value: &str| Some(value.to_owned());
        check(None, Get { result: Some(None) }, Some(None));
        check(None, Get { result: Some(text("")) }, None); // a missing key is not an empty value
        check(Some("x"), Get { result: Some(text("x")) }, Some(Some("x")));
        check(Some("x"), Put { value: "y".into() }, Some(Some("y")));
        check(Some("x"), Append { value: "y".into() }, Some(Some("xy")));
        check(None, Append { value: "y".into() }, Some(Some("y")));
        check(Some("x"), Delete, Some(None));
        check(None, Cas { from: None, to: text("y"), swapped: Some(true) }, Some(Some("y")));
        check(Some("x"), Cas { from: None, to: text("y"), swapped: Some(true) }, None);
        check(Some("x"), Cas { from: text("x"), to: None, swapped: Some(true) }, Some(None));
        check(Some("x"), Cas { from: text("y"), to: None, swapped: Some(false) }, Some(Some("x")));
    }

    #[test]
    fn operations_and_right_answers_are_readable() {
        let get = KvOp { key: "a".into(), action: KvAction::Get { result: Some(Some("x".into())) } };
        assert_eq!(get.to_string(), r#"get a -> "x""#);
        assert_eq!(Kv::default().expected(&None, &get), "nil");
    }
}
