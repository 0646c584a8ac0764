//! Excerpts of a file, and the error that quotes one.

/// The most characters of the invalid text that an error message quotes.
const FOUND_MAX: usize = 200;

/// A byte that is not valid UTF-8 is kept as the character whose code point is this number plus the byte. These code
/// points are in a private use area of Unicode.
const FOREIGN_BYTES: u32 = 0x10_fe00;

pub fn char_of_foreign(byte: u8) -> char {
    char::from_u32(FOREIGN_BYTES + u32::from(byte)).expect("these are characters")
}

fn foreign_byte(char: char) -> Option<u8> {
    u32::from(char).checked_sub(FOREIGN_BYTES)?.try_into().ok()
}

#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("{file}:{line}: expected {expected}, found {found}")]
pub struct ParseError {
    pub file: String,
    pub line: u64,
    pub expected: String,
    /// The beginning of the invalid text, in backticks.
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
        // Control characters are replaced, because they could change what the terminal shows.
        let printable = |char: char| match foreign_byte(char) {
            Some(_) => char::REPLACEMENT_CHARACTER,
            None if char.is_control() => ' ',
            None => char,
        };
        let shown: String = text.chars().take(FOUND_MAX).map(printable).collect();
        let found = match text.chars().nth(FOUND_MAX) {
            None if text.is_empty() => "nothing".to_owned(),
            None => format!("`{shown}`"),
            Some(_) => format!("`{shown}...`"),
        };
        ParseError { file: self.file.to_owned(), line: self.line, expected: expected.into(), found }
    }

    /// Fails if the excerpt has bytes that are not valid UTF-8. Call this for parts that the verdict depends on,
    /// because in an unknown encoding there is no telling which values are equal.
    pub fn refuse_foreign_bytes(&self) -> Result<(), ParseError> {
        self.refuse_foreign_bytes_in(self.text)
    }

    pub fn refuse_foreign_bytes_in(&self, part: &str) -> Result<(), ParseError> {
        let foreign = if part.is_ascii() { None } else { part.chars().find_map(foreign_byte) };
        foreign.map_or(Ok(()), |byte| {
            Err(self.expected(format!(
                "UTF-8 instead of the byte 0x{byte:02x}: convert the file, for example with `iconv`"
            )))
        })
    }

    /// Returns the rest of the excerpt after its first `len` bytes.
    pub fn after(self, len: usize) -> Excerpt<'a> {
        let (skipped, text) = self.text.split_at(len);
        let lines = skipped.bytes().filter(|byte| *byte == b'\n').count() as u64;
        Excerpt { line: self.line + lines, text, ..self }
    }

    pub fn line_at(self, number: u64) -> Excerpt<'a> {
        self.lines().find(|line| line.line == number).unwrap_or(Excerpt { line: number, text: "", ..self })
    }

    /// Returns the lines that are not blank, trimmed. A byte order mark is removed from every line, because the text
    /// may consist of several concatenated files.
    pub fn lines(self) -> impl Iterator<Item = Excerpt<'a>> {
        let numbered = (self.line..).zip(self.text.lines().map(|line| line.trim_start_matches('\u{feff}').trim()));
        let filled = numbered.filter(|(_, text)| !text.is_empty());
        filled.map(move |(line, text)| Excerpt { line, text, ..self })
    }
}
