//! Excerpts of a file, and the error that quotes one.

/// How much of a wrong part an error shows, in characters.
const FOUND_MAX: usize = 200;

#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("{file}:{line}: expected {expected}, found {found}")]
pub struct ParseError {
    pub file: String,
    pub line: u64,
    pub expected: String,
    /// The beginning of the wrong part, in backticks.
    pub found: String,
}

/// A part of a file, such as a line or a record.
#[derive(Debug, Clone, Copy)]
pub struct Excerpt<'a> {
    /// The file's name in errors.
    pub file: &'a str,
    /// The line in which `text` begins, from 1.
    pub line: u64,
    pub text: &'a str,
}

impl<'a> Excerpt<'a> {
    pub fn expected(&self, expected: impl Into<String>) -> ParseError {
        let text = self.text.trim();
        // A control character could change what the terminal shows.
        let printable = |char: char| if char.is_control() { ' ' } else { char };
        let shown: String = text.chars().take(FOUND_MAX).map(printable).collect();
        let found = match text.chars().nth(FOUND_MAX) {
            None if text.is_empty() => "nothing".to_owned(),
            None => format!("`{shown}`"),
            Some(_) => format!("`{shown}...`"),
        };
        ParseError { file: self.file.to_owned(), line: self.line, expected: expected.into(), found }
    }

    pub fn line_at(self, number: u64) -> Excerpt<'a> {
        self.lines().find(|line| line.line == number).unwrap_or(Excerpt { line: number, text: "", ..self })
    }

    /// The lines that are not blank, without the blanks around them. Where files were joined, a line may have a byte
    /// order mark.
    pub fn lines(self) -> impl Iterator<Item = Excerpt<'a>> {
        let numbered = (self.line..).zip(self.text.lines().map(|line| line.trim_start_matches('\u{feff}').trim()));
        let filled = numbered.filter(|(_, text)| !text.is_empty());
        filled.map(move |(line, text)| Excerpt { line, text, ..self })
    }
}
