//! The calls of a history, and their keys and values.
use std::{fmt, sync::Arc};

/// A report shows only this many elements from the end of a list.
const ELEMENTS_SHOWN: usize = 6;
/// A report shows only this many characters of a key or a value.
const CHARACTERS_SHOWN: usize = 40;

/// One call of one client.
///
/// Positions are event numbers or times, all of one kind. Invariant: a call does not end before it begins.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Call<O> {
    /// The calls of one client form a session. A client may have several open calls.
    pub client: usize,
    /// The request, and the answer if the outcome is [`Outcome::Ok`].
    pub op: O,
    pub called_at: u64,
    pub outcome: Outcome,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The call was acknowledged at this position.
    Ok(u64),
    /// The call certainly had no effect.
    Failed,
    /// The call may take effect at any later time, or never. The position is that at which the client gave up.
    Unknown(Option<u64>),
}

impl<O> Call<O> {
    pub fn acknowledged_at(&self) -> Option<u64> {
        match self.outcome {
            Outcome::Ok(at) => Some(at),
            Outcome::Failed | Outcome::Unknown(_) => None,
        }
    }

    /// Returns whether this call was acknowledged before `other` began. At equal positions the two are concurrent.
    pub fn precedes(&self, other: &Call<O>) -> bool {
        self.acknowledged_at().is_some_and(|at| at < other.called_at)
    }
}

/// A key or a value. The number 5 and the text `5` are the same, because many stores return a number as a text.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Atom(Form);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Form {
    Number(i64),
    Text(Arc<str>),
}

impl From<i64> for Atom {
    fn from(number: i64) -> Atom {
        Atom(Form::Number(number))
    }
}

impl From<&str> for Atom {
    fn from(text: &str) -> Atom {
        let is_plain = text == "0" || !text.trim_start_matches('-').starts_with(['0', '+']);
        Atom(text.parse().ok().filter(|_| is_plain).map_or_else(|| Form::Text(text.into()), Form::Number))
    }
}

impl fmt::Display for Atom {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let text = match &self.0 {
            Form::Number(number) => return write!(f, "{number}"),
            Form::Text(text) => text,
        };
        let shown: String = text.chars().take(CHARACTERS_SHOWN).collect();
        let rest = if shown.len() < text.len() { "..." } else { "" };
        let is_word = !text.is_empty() && shown.chars().all(|char| char.is_alphanumeric() || "-_:/.".contains(char));
        if is_word { write!(f, "{shown}{rest}") } else { write!(f, "{shown:?}{rest}") }
    }
}

/// Describes a list, such as `[1 2]`. Of a long list it shows the end, because that is where reads differ.
pub fn list<T: fmt::Display>(elements: &[T]) -> String {
    let hidden = elements.len().saturating_sub(ELEMENTS_SHOWN);
    let shown = elements[hidden..].iter().map(T::to_string);
    let words: Vec<_> = (hidden > 0).then(|| "...".to_owned()).into_iter().chain(shown).collect();
    format!("[{}]", words.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_equals_a_number_only_if_it_is_written_the_same() {
        for (text, number) in [("5", 5), ("0", 0), ("-12", -12)] {
            assert_eq!(Atom::from(text), Atom::from(number));
        }
        for (text, number) in [("05", 5), ("+5", 5), ("-0", 0), ("5 ", 5)] {
            assert_ne!(Atom::from(text), Atom::from(number));
        }
    }

    #[test]
    fn long_values_and_lists_are_cut_and_control_characters_are_escaped() {
        assert_eq!(Atom::from(&*"é".repeat(41)).to_string(), format!("{}...", "é".repeat(40)));
        assert_eq!(Atom::from("a\x1bb").to_string(), r#""a\u{1b}b""#);
        assert_eq!(list(&[1, 2, 3, 4, 5, 6, 7]), "[... 2 3 4 5 6 7]");
    }
}
