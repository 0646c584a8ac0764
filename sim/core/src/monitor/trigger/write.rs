//! The moment of a program's write to etcd or Kubernetes, or of its read, at which a fault can strike.
use std::fmt;

use serde::{Deserialize, Serialize};

/// The moment of a program's write. Its text has the form `before|after write [COUNT] [to KEY]` or
/// `before|after create|delete|read [COUNT] [of KEY]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WriteTrigger {
    /// The name of the program that writes, or of one of its machines.
    pub program: String,
    pub moment: Moment,
    pub verb: Verb,
    pub count: u64,
    /// Only writes to keys that begin with this text count.
    pub key: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Moment {
    /// The program has sent the request, but the request has not left its machine.
    Before,
    /// The answer has reached the program's machine, but the program has not read it.
    After,
}

/// Selects calls. The number of a program's updates often depends on timing, so a call that creates or deletes is
/// easier to find again among its like than among all writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Verb {
    /// Any call that writes.
    Write,
    Create,
    Delete,
    Read,
}

impl Verb {
    /// Returns the narrowest verb that selects a write with this description.
    pub fn of(request: &str) -> Verb {
        match request.split(' ').next() {
            Some("create") => Verb::Create,
            Some("delete") => Verb::Delete,
            _ => Verb::Write,
        }
    }

    pub fn selects(self, call: Verb) -> bool {
        self == call || (self == Verb::Write && call != Verb::Read)
    }
}

/// Each verb with its word, and with the word that comes before the key.
const VERBS: [(Verb, &str, &str); 4] = [
    (Verb::Write, "write", " to "),
    (Verb::Create, "create", " of "),
    (Verb::Delete, "delete", " of "),
    (Verb::Read, "read", " of "),
];

impl Moment {
    /// Reads a text of the form `before|after WORD [COUNT]`, and returns its moment and its count.
    pub(super) fn read(text: &str) -> Option<(Moment, u64)> {
        let (word, count) = match text.split_whitespace().collect::<Vec<_>>()[..] {
            [word, _] => (word, 1),
            [word, _, count] => (word, count.parse().ok().filter(|count| *count > 0)?),
            _ => return None,
        };
        [Moment::Before, Moment::After].into_iter().find(|moment| moment.to_string() == word).zip(Some(count))
    }
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Moment::Before { "before" } else { "after" })
    }
}

impl WriteTrigger {
    /// Returns `None` if the text is not about a write.
    ///
    /// # Errors
    /// The result is an error if the text is about a write, but has a mistake.
    pub fn parse(text: &str, program: &str) -> Option<Result<WriteTrigger, String>> {
        let (verb, word, before_key) =
            text.split_whitespace().take(2).find_map(|word| VERBS.into_iter().find(|verb| verb.1 == word))?;
        let (head, key) = text.split_once(before_key).unwrap_or((text, ""));
        let trigger = Moment::read(head).map(|(moment, count)| WriteTrigger {
            program: program.into(),
            moment,
            verb,
            count,
            key: key.into(),
        });
        let preposition = before_key.trim();
        let expected = format!(
            "expected before|after {word} [COUNT] [{preposition} KEY], such as `after {word} 2 {preposition} jobs/`"
        );
        Some(trigger.ok_or(expected))
    }
}

/// Formats the trigger as in scenario files, without its program.
impl fmt::Display for WriteTrigger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (_, word, before_key) = VERBS.into_iter().find(|verb| verb.0 == self.verb).expect("each verb has a word");
        write!(f, "{} {word}", self.moment)?;
        if self.count > 1 {
            write!(f, " {}", self.count)?;
        }
        if self.key.is_empty() { Ok(()) } else { write!(f, "{before_key}{}", self.key) }
    }
}
