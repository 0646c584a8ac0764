//! The moment of a program's operation on a file, at which a fault can strike.
use std::fmt;

use detcd_guest::{DiskOp, DiskOpKind, HOME};
use detcd_history::FileOperation;

use super::Moment;

/// The operations for which a trigger can wait, as a guest and as a history name them.
const OPERATIONS: [(DiskOpKind, FileOperation); 6] = [
    (DiskOpKind::Sync, FileOperation::Sync),
    (DiskOpKind::Write, FileOperation::Write),
    (DiskOpKind::Truncate, FileOperation::Truncate),
    (DiskOpKind::Create, FileOperation::Create),
    (DiskOpKind::Rename, FileOperation::Rename),
    (DiskOpKind::Remove, FileOperation::Remove),
];

/// Its text has the form `before|after OPERATION [COUNT] [of PATH]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileTrigger {
    pub moment: Moment,
    pub kind: DiskOpKind,
    pub count: u64,
    /// Only the operations on matching paths count. See [`matches_path`].
    pub path: String,
}

/// Returns `None` if no trigger can wait for this kind of operation.
pub fn operation_of(kind: DiskOpKind) -> Option<FileOperation> {
    OPERATIONS.into_iter().find(|(other, _)| *other == kind).map(|(_, operation)| operation)
}

/// Returns the word for an operation, or `None` if no trigger can wait for it.
pub fn word_of(kind: DiskOpKind) -> Option<&'static str> {
    operation_of(kind).map(FileOperation::word)
}

/// Whether the text begins with this pattern, in which `*` stands for any characters other than `/`.
pub fn begins_with(text: &str, pattern: &str) -> bool {
    let Some((before, after)) = pattern.split_once('*') else { return text.starts_with(pattern) };
    let Some(rest) = text.strip_prefix(before) else { return false };
    let end = rest.find('/').unwrap_or(rest.len());
    (0..=end).filter_map(|skipped| rest.get(skipped..)).any(|rest| begins_with(rest, after))
}

/// Whether the pattern matches the whole path. `*` stands for any characters other than `/`. A pattern that ends with
/// `/` matches everything below that directory, and an empty one matches all paths.
pub fn matches_path(path: &str, pattern: &str) -> bool {
    let relative = pattern.strip_prefix(HOME).and_then(|rest| rest.strip_prefix('/')).or(pattern.strip_prefix("./"));
    match relative.unwrap_or(pattern) {
        pattern if pattern.is_empty() || pattern.ends_with('/') => begins_with(path, pattern),
        pattern => begins_with(&format!("{path}\0"), &format!("{pattern}\0")),
    }
}

impl FileTrigger {
    pub fn new(moment: Moment, operation: FileOperation, count: u64, path: &str) -> FileTrigger {
        let (kind, _) = OPERATIONS.into_iter().find(|(_, it)| *it == operation).expect("each operation is listed");
        FileTrigger { moment, kind, count, path: path.to_owned() }
    }

    /// Returns `None` if the text is not about an operation on a file.
    ///
    /// # Errors
    /// The result is an error if the text is about such an operation, but has a mistake.
    pub fn parse(text: &str) -> Option<Result<FileTrigger, String>> {
        let (kind, word) = text
            .split_whitespace()
            .take(2)
            .find_map(|word| OPERATIONS.into_iter().find(|(_, it)| it.word() == word))?;
        let (head, path) = text.split_once(" of ").unwrap_or((text, ""));
        let trigger = Moment::read(head).map(|(moment, count)| FileTrigger { moment, kind, count, path: path.into() });
        let expected =
            format!("expected before|after {word} [COUNT] [of PATH], such as `before {word} 2 of data/*.log`");
        Some(trigger.ok_or(expected))
    }

    pub fn selects(&self, moment: Moment, op: &DiskOp) -> bool {
        self.moment == moment && self.kind == op.kind && matches_path(op.path, &self.path)
    }
}

/// Formats the trigger as in scenario files.
impl fmt::Display for FileTrigger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.moment, word_of(self.kind).expect("it was parsed from its word"))?;
        if self.count > 1 {
            write!(f, " {}", self.count)?;
        }
        if self.path.is_empty() { Ok(()) } else { write!(f, " of {}", self.path) }
    }
}
