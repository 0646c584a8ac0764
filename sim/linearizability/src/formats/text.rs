//! Decodes a file into text. The file may be UTF-8, or UTF-16 with a byte order mark, and may be compressed with gzip.
//!
//! A Java program logs its error messages in the system's encoding. Bytes that are not valid UTF-8 are therefore kept,
//! and a parser rejects them only if they occur in a part of the file that it uses.
use std::io::{self, Read};

use flate2::read::MultiGzDecoder;

use crate::excerpt::{Excerpt, ParseError, char_of_foreign};

const WEB_PAGE: &str = "a history instead of a web page, such as the file history.edn, or the folder of etcd's report";

/// One `(magic bytes, advice for the user)` per unsupported file format.
const OTHERS: [(&[u8], &str); 7] = [
    (b"JEPSEN", "a text instead of Jepsen's own format, such as the file history.edn in the same folder"),
    (b"<!", WEB_PAGE),
    (b"<html", WEB_PAGE),
    (b"PK\x03\x04", "a text instead of a ZIP archive: unpack it first, for example with `unzip -p`"),
    (b"BZh", "a text instead of a file of bzip2: unpack it first, for example with `bzcat`"),
    (b"\xfd7zXZ", "a text instead of a file of xz: unpack it first, for example with `xzcat`"),
    (b"\x28\xb5\x2f\xfd", "a text instead of a file of zstd: unpack it first, for example with `zstdcat`"),
];

/// The maximum size of a history, in bytes. The limit also applies after decompression.
const BYTES_MAX: u64 = 2 << 30;

/// Reads a history's bytes, up to the size limit.
pub fn read_all(source: impl Read) -> io::Result<Vec<u8>> {
    read_up_to(source, BYTES_MAX)
}

fn read_up_to(source: impl Read, bytes_max: u64) -> io::Result<Vec<u8>> {
    let (mut bytes, mut source) = (Vec::new(), source.take(bytes_max));
    source.read_to_end(&mut bytes)?;
    match source.into_inner().read(&mut [0])? {
        0 => Ok(bytes),
        _ => {
            Err(io::Error::other(format!("it has more than {} MiB; check its keys in several files", bytes_max >> 20)))
        }
    }
}

/// Decodes the text of a file. `file` is the file's name in errors.
pub fn decode(file: &str, bytes: Vec<u8>) -> Result<String, ParseError> {
    let text = characters(file, bytes)?;
    // Lines that end with only a carriage return are converted. Otherwise all later events of a history.txt would be
    // read as the error text of its first event.
    Ok(if text.contains('\r') && !text.trim_end().contains('\n') { text.replace('\r', "\n") } else { text })
}

fn characters(file: &str, mut bytes: Vec<u8>) -> Result<String, ParseError> {
    let start = Excerpt { file, line: 1, text: "" };
    if bytes.starts_with(b"\x1f\x8b") {
        let unpacked = read_all(MultiGzDecoder::new(&bytes[..]));
        bytes = unpacked
            .map_err(|error| start.expected(format!("a whole file of gzip, but unpacking failed ({error})")))?;
    }
    if let Some((_, expected)) = OTHERS.iter().find(|(begin, _)| bytes.starts_with(begin)) {
        return Err(start.expected(*expected));
    }
    if bytes.get(257..262) == Some(b"ustar") && bytes[..257].contains(&0) {
        return Err(start.expected("a text instead of an archive of tar: unpack it first, for example with `tar -xf`"));
    }
    let unit: fn([u8; 2]) -> u16 = match bytes[..] {
        [0xff, 0xfe, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] => u16::from_be_bytes,
        _ => return Ok(utf8(bytes)),
    };
    let (pairs, rest) = bytes[2..].as_chunks();
    let units: Vec<u16> = pairs.iter().copied().map(unit).collect();
    let text = String::from_utf16(&units).ok().filter(|_| rest.is_empty());
    text.ok_or_else(|| start.expected("only whole characters, as the file begins as UTF-16 does"))
}

fn utf8(bytes: Vec<u8>) -> String {
    let mut text = String::from_utf8(bytes).unwrap_or_else(|error| {
        let mut text = String::with_capacity(error.as_bytes().len());
        for chunk in error.as_bytes().utf8_chunks() {
            text.push_str(chunk.valid());
            text.extend(chunk.invalid().iter().copied().map(char_of_foreign));
        }
        text
    });
    if text.starts_with('\u{feff}') {
        text.drain(..'\u{feff}'.len_utf8());
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endless_file_is_refused() {
        assert_eq!(read_up_to(io::repeat(b' ').take(1 << 20), 1 << 20).unwrap().len(), 1 << 20);
        assert!(read_up_to(io::repeat(b' '), 1 << 20).unwrap_err().to_string().contains("more than 1 MiB"));
    }
}
