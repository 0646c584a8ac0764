//! The lines that `txn` and `watch --interactive` read from standard input.
use std::{
    ffi::OsString,
    io::{self, BufRead, BufReader, Stdin},
    os::unix::ffi::OsStringExt,
};

use crate::{
    error::{BAD_INPUT, Error, Result, describe},
    go,
};

pub struct Lines(BufReader<Stdin>);

impl Lines {
    pub fn new() -> Lines {
        Lines(BufReader::new(io::stdin()))
    }

    /// Reads the next line, without spaces at its ends. As in etcd, it is an error if the input ends before the line
    /// does, so that a truncated transaction is not executed.
    pub fn read(&mut self) -> Result<Vec<u8>> {
        let mut line = Vec::new();
        self.0.read_until(b'\n', &mut line).map_err(|error| Error::new(BAD_INPUT, describe(&error)))?;
        if !line.ends_with(b"\n") {
            return Err(Error::new(BAD_INPUT, "EOF"));
        }
        Ok(line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&line).trim_ascii().to_vec())
    }

    /// Returns whether more input is available right now. It does not block, because standard input may stay open.
    pub fn has_more(&self) -> bool {
        !self.0.buffer().trim_ascii().is_empty()
    }
}

/// Splits a line into words. A word in double quotes may have Go's escapes, and one in single quotes has none.
pub fn words(line: &[u8]) -> Result<Vec<OsString>> {
    let mut words = Vec::new();
    let mut rest = line.trim_ascii_start();
    while let Some(first) = rest.first() {
        let until = |text: &[u8], is_end: fn(&u8) -> bool| text.iter().position(is_end);
        let word = match first {
            b'"' => go::unquote(rest),
            b'\'' => until(&rest[1..], |byte| *byte == b'\'').map(|end| (rest[1..=end].to_vec(), &rest[end + 2..])),
            _ => {
                let (word, after) = rest.split_at(until(rest, u8::is_ascii_whitespace).unwrap_or(rest.len()));
                Some((word.to_vec(), after))
            }
        };
        let wrong = || format!("a quote is not closed, or an escape is not valid: {}", String::from_utf8_lossy(line));
        let (word, after) = word.ok_or_else(|| Error::new(BAD_INPUT, wrong()))?;
        words.push(OsString::from_vec(word));
        rest = after.trim_ascii_start();
    }
    Ok(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_count_only_at_the_beginning_of_a_word() {
        assert_eq!(words(br#" put  "a \"b\"\n" 'c \n' '' d"e"#).unwrap(), ["put", "a \"b\"\n", r"c \n", "", "d\"e"]);
        for wrong in [r#"put "a"#, "put 'a", r#"put "\q""#] {
            assert_eq!(words(wrong.as_bytes()).unwrap_err().code, BAD_INPUT, "{wrong}");
        }
    }

    #[test]
    fn no_short_line_panics() {
        let bytes = *b"\"'\\ x0u\xff";
        for number in 0..8usize.pow(5) {
            let line = [0, 3, 6, 9, 12].map(|shift| bytes[number >> shift & 7]);
            assert!(words(&line).map_or(0, |words| words.len()) <= 3, "{line:?}");
        }
    }
}
