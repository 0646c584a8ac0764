//! Formats and parses values in the same way as Go and the libraries that etcd's tools use, because scripts depend on
//! these formats.
use std::{fmt::Write, num::IntErrorKind, time::Duration};

use detcd_node::config::parse_integer;

/// Go's single-character escapes. For example, `('n', '\n')` means that a backslash followed by `n` is a newline.
const ESCAPES: [(char, char); 9] = [
    ('a', '\x07'),
    ('b', '\x08'),
    ('f', '\x0c'),
    ('n', '\n'),
    ('r', '\r'),
    ('t', '\t'),
    ('v', '\x0b'),
    ('\\', '\\'),
    ('"', '"'),
];

/// Quotes bytes as Go's `%q` does.
pub(crate) fn quote(bytes: &[u8]) -> String {
    let mut quoted = String::from('"');
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            let written = match (ESCAPES.iter().find(|(_, plain)| *plain == c), u32::from(c)) {
                (Some((letter, _)), _) => write!(quoted, "\\{letter}"),
                _ if is_printable(c) => quoted.write_char(c),
                (_, code @ ..0x80) => write!(quoted, "\\x{code:02x}"),
                (_, code @ ..0x1_0000) => write!(quoted, "\\u{code:04x}"),
                (_, code) => write!(quoted, "\\U{code:08x}"),
            };
            written.expect("a String grows");
        }
        quoted.extend(chunk.invalid().iter().map(|byte| format!("\\x{byte:02x}")));
    }
    quoted + "\""
}

fn is_printable(c: char) -> bool {
    // Rust's `escape_debug` has the same idea of printable as Go, except that it also escapes a combining accent at the
    // beginning of a text. The leading `a` prevents that.
    c.is_ascii_graphic() || c == ' ' || !c.is_ascii() && format!("a{c}").escape_debug().count() == 2
}

/// Parses the Go string literal, in double quotes or backquotes, at the start of `text`. Returns its content and the
/// rest of `text`.
pub(crate) fn unquote(text: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    if let Some(raw) = text.strip_prefix(b"`") {
        let end = raw.iter().position(|byte| *byte == b'`')?;
        return Some((raw[..end].to_vec(), &raw[end + 1..]));
    }
    let mut rest = text.strip_prefix(b"\"")?;
    let mut bytes = Vec::new();
    loop {
        rest = match rest {
            [] => return None,
            [b'"', after @ ..] => return Some((bytes, after)),
            [b'\\', escape @ ..] => unescape(escape, &mut bytes)?,
            [byte, after @ ..] => {
                bytes.push(*byte);
                after
            }
        };
    }
}

/// Decodes one escape sequence and appends the result to `bytes`. `text` begins after the backslash. Returns the rest
/// of `text`.
fn unescape<'a>(text: &'a [u8], bytes: &mut Vec<u8>) -> Option<&'a [u8]> {
    let letter = char::from(*text.first()?);
    let (digits, radix) = match letter {
        'x' => (1..3, 16),
        'u' => (1..5, 16),
        'U' => (1..9, 16),
        '0'..='7' => (0..3, 8),
        _ => {
            bytes.push(ESCAPES.iter().find(|(known, _)| *known == letter)?.1 as u8);
            return Some(&text[1..]);
        }
    };
    let add = |code: u32, digit: &u8| Some(code * radix + char::from(*digit).to_digit(radix)?);
    let code = text.get(digits.clone())?.iter().try_fold(0, add)?;
    match letter {
        'u' | 'U' => bytes.extend(char::from_u32(code)?.to_string().bytes()),
        _ => bytes.push(u8::try_from(code).ok()?),
    }
    Some(&text[digits.end..])
}

/// Parses an integer. With radix 0, the prefix of the text decides the base, as it does for flags.
pub(crate) fn parse_int(text: &str, radix: u32) -> Result<i64, String> {
    let parsed = match radix {
        0 => parse_integer(text).ok_or(IntErrorKind::InvalidDigit),
        _ => i128::from_str_radix(text, radix).map_err(|error| *error.kind()),
    };
    let number = parsed.and_then(|number| i64::try_from(number).map_err(|_| IntErrorKind::PosOverflow));
    number.map_err(|kind| not_a_number("ParseInt", text, &kind))
}

/// Reads a list as the flags of etcd's tools do: as a line of CSV, whose fields may be quoted.
pub(crate) fn parse_list(text: &str) -> Vec<String> {
    let mut fields = Vec::new();
    let mut field = String::new();
    let mut is_quoted = false;
    let mut chars = text.chars().peekable();
    while let Some(char) = chars.next() {
        match char {
            '"' if is_quoted && chars.next_if_eq(&'"').is_some() => field.push('"'),
            '"' if is_quoted || field.trim().is_empty() => is_quoted = !is_quoted,
            // Split at a comma even inside quotes, so that a whole list may be quoted too. This is safe because no URL
            // has a comma.
            ',' => fields.push(std::mem::take(&mut field)),
            _ => field.push(char),
        }
    }
    fields.push(field);
    fields.iter().map(|field| field.trim().to_owned()).filter(|field| !field.is_empty()).collect()
}

/// Parses a hexadecimal number, such as a member id.
pub(crate) fn parse_hex(text: &str) -> Result<u64, String> {
    u64::from_str_radix(text, 16).map_err(|error| not_a_number("ParseUint", text, error.kind()))
}

fn not_a_number(function: &str, text: &str, kind: &IntErrorKind) -> String {
    let why = match kind {
        IntErrorKind::PosOverflow | IntErrorKind::NegOverflow => "value out of range",
        _ => "invalid syntax",
    };
    format!("strconv.{function}: parsing {text:?}: {why}")
}

/// Formats a duration as Go does, such as `1.5ms` or `2m3.25s`.
pub fn duration(time: Duration) -> String {
    let nanos = time.as_nanos();
    let decimal = |nanos: u128, digits: usize| {
        let unit = 10u128.pow(digits as u32);
        let text = format!("{}.{:0digits$}", nanos / unit, nanos % unit);
        text.trim_end_matches('0').trim_end_matches('.').to_owned()
    };
    let seconds = decimal(nanos % 60_000_000_000, 9);
    match (nanos, time.as_secs() / 60) {
        (1..1_000, _) => format!("{nanos}ns"),
        (1_000..1_000_000, _) => format!("{}µs", decimal(nanos, 3)),
        (1_000_000..1_000_000_000, _) => format!("{}ms", decimal(nanos, 6)),
        (_, 0) => format!("{seconds}s"),
        (_, minutes @ ..60) => format!("{minutes}m{seconds}s"),
        (_, minutes) => format!("{}h{}m{seconds}s", minutes / 60, minutes % 60),
    }
}

/// Formats a size, such as `25 kB` or `2.1 GB`.
pub fn size(bytes: u64) -> String {
    if bytes < 10 {
        return format!("{bytes} B");
    }
    let power = bytes.ilog(1_000);
    let value = (bytes as f64 / 1_000f64.powi(power as i32) * 10.0 + 0.5).floor() / 10.0;
    let unit = ["B", "kB", "MB", "GB", "TB", "PB", "EB"][power as usize];
    format!("{value:.digits$} {unit}", digits = usize::from(value < 10.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_cannot_be_printed_is_escaped() {
        assert_eq!(
            quote("a \"é'\u{301}\\\n\x7f\u{a0}\u{e0001}".as_bytes()),
            "\"a \\\"é'\u{301}\\\\\\n\\x7f\\u00a0\\U000e0001\""
        );
        assert_eq!(quote(b"\0\xff\xc3"), r#""\x00\xff\xc3""#);
    }

    #[test]
    fn any_two_bytes_are_read_as_they_were_written() {
        for bytes in (0..=u16::MAX).map(u16::to_be_bytes) {
            assert_eq!(unquote((quote(&bytes) + ")").as_bytes()), Some((bytes.to_vec(), &b")"[..])));
        }
        assert_eq!(unquote(br#""\101\u00e9""#).unwrap().0, "Aé".as_bytes());
        assert_eq!(unquote(br"`a\n` b"), Some((br"a\n".to_vec(), &b" b"[..])));
        for wrong in [r#""a"#, r#""\q""#, r#""\x1""#, r#""\400""#, r#""\ud800""#, r#""\Uffffffff""#, "a", "`a", "\"\\"]
        {
            assert_eq!(unquote(wrong.as_bytes()), None, "{wrong}");
        }
    }

    #[test]
    fn a_list_may_have_quotes() {
        for text in [r#"a,b"#, r#""a","b""#, r#""a,b""#, r#"a, "b","#] {
            assert_eq!(parse_list(text), ["a", "b"], "{text}");
        }
        assert_eq!(parse_list(r#""a""b",c"d"#), [r#"a"b"#, r#"c"d"#]);
    }

    #[test]
    fn times_and_sizes_have_the_largest_unit() {
        let times = [0, 7, 1_500, 20_000_000, 10_000_000_000, 123_250_000_000, 3_600_000_000_000];
        assert_eq!(
            times.map(|nanos| duration(Duration::from_nanos(nanos))).join(" "),
            "0s 7ns 1.5µs 20ms 10s 2m3.25s 1h0m0s"
        );
        assert_eq!([0, 999, 4_096, 24_576, 2 << 30].map(size).join(", "), "0 B, 999 B, 4.1 kB, 25 kB, 2.1 GB");
    }
}
