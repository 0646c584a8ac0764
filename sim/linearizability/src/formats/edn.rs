//! Reads EDN, the notation of Clojure's data, in which Jepsen writes histories.
//!
//! A form (one EDN value) is not parsed into a tree, but kept as an [`Excerpt`] of the text. [`Forms`] finds where each
//! form ends, and the caller parses only the forms that it needs. So unknown fields cost little, even large ones.
//!
//! Invariant: every bracket in a form that [`Forms`] returned is closed, and at most [`DEPTH_MAX`] of them are open at
//! once.
use crate::excerpt::{Excerpt, ParseError};

/// The deepest nesting that is allowed, because [`canonical`] calls itself for each level.
const DEPTH_MAX: usize = 100;

/// The forms of a text, one after another. Blanks, comments and forms that `#_` discards are skipped.
pub struct Forms<'a> {
    rest: Excerpt<'a>,
}

impl<'a> Forms<'a> {
    pub fn new(text: Excerpt<'a>) -> Self {
        Forms { rest: text }
    }
}

impl<'a> Iterator for Forms<'a> {
    type Item = Result<Excerpt<'a>, ParseError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            self.rest = self.rest.after(blank_len(self.rest.text));
            if self.rest.text.is_empty() {
                return None;
            }
            let len = match form_len(self.rest) {
                Ok(len) => len,
                Err(error) => {
                    self.rest.text = "";
                    return Some(Err(error));
                }
            };
            let form = Excerpt { text: &self.rest.text[..len], ..self.rest };
            self.rest = self.rest.after(len);
            if !form.text.starts_with("#_") {
                return Some(Ok(form));
            }
        }
    }
}

enum Token {
    /// An opening bracket, with the bracket that closes it.
    Open(char),
    Close(char),
    /// A tag such as `#inst`, which belongs to the form after it.
    Tag,
    /// The mark `#_`, which discards the next form.
    Discard,
    /// A number, string, keyword or symbol.
    Atom,
    OpenText,
}

/// Returns the first token of `text` and the token's length in bytes. `text` must not begin with blanks.
fn token(text: &str) -> (Token, usize) {
    let mut chars = text.chars();
    match (chars.next(), chars.next()) {
        (Some('('), _) => (Token::Open(')'), 1),
        (Some('['), _) => (Token::Open(']'), 1),
        (Some('{'), _) => (Token::Open('}'), 1),
        (Some('#'), Some('{')) => (Token::Open('}'), 2),
        (Some(closer @ (')' | ']' | '}')), _) => (Token::Close(closer), 1),
        (Some('#'), Some('_')) => (Token::Discard, 2),
        (Some('"'), _) => text_len(text).map_or((Token::OpenText, text.len()), |len| (Token::Atom, len)),
        (Some('\\'), Some(char)) => {
            let start = 1 + char.len_utf8();
            (Token::Atom, start + atom_len(&text[start..]))
        }
        (Some('#'), Some(next)) if next != '#' => (Token::Tag, atom_len(text)),
        _ => (Token::Atom, atom_len(text)),
    }
}

/// Returns the length of the leading whitespace and comments. In EDN, a comma counts as whitespace.
fn blank_len(text: &str) -> usize {
    // Nearly all tokens follow at most one space.
    let spaces = usize::from(text.as_bytes().first() == Some(&b' '));
    if matches!(text.as_bytes().get(spaces), Some(b'-'..=b':' | b'A'..=b'~')) {
        return spaces;
    }
    let is_blank = |char: char| char == ',' || char.is_whitespace();
    let mut rest = text.trim_start_matches(is_blank);
    while rest.starts_with(';') {
        let end = rest.find('\n').unwrap_or(rest.len());
        rest = rest[end..].trim_start_matches(is_blank);
    }
    text.len() - rest.len()
}

fn atom_len(text: &str) -> usize {
    let ends = |char| matches!(char, ',' | ';' | '"' | '(' | ')' | '[' | ']' | '{' | '}') || char.is_whitespace();
    // Bytes are much faster to scan than characters.
    let bytes = text.as_bytes();
    let mut len = 0;
    while len < bytes.len() && matches!(bytes[len], b'-'..=b':' | b'a'..=b'z') {
        len += 1;
    }
    match bytes.get(len) {
        None | Some(b' ' | b',' | b']') => len,
        Some(_) => text[len..].find(ends).map_or(text.len(), |more| len + more),
    }
}

/// Returns the length of the leading whole numbers that a space follows. Long lists mostly consist of those.
fn numbers_len(bytes: &[u8]) -> usize {
    let mut len = 0;
    for (at, byte) in bytes.iter().enumerate() {
        match byte {
            b' ' => len = at + 1,
            b'0'..=b'9' => {}
            _ => break,
        }
    }
    len
}

/// Returns the length of a string with its quotation marks; `None` if it does not end.
pub fn text_len(text: &str) -> Option<usize> {
    let mut escaped = false;
    let end = text.bytes().skip(1).position(|byte| {
        let ends = byte == b'"' && !escaped;
        escaped = byte == b'\\' && !escaped;
        ends
    });
    end.map(|end| end + 2)
}

/// Returns the length of the first form. For a discarded form, this includes its `#_`.
fn form_len(from: Excerpt) -> Result<usize, ParseError> {
    let (mut at, mut closers) = (0, Vec::new());
    let mut missing_forms = usize::from(!from.text.starts_with("#_"));
    loop {
        if !closers.is_empty() {
            at += numbers_len(&from.text.as_bytes()[at..]);
        }
        at += blank_len(&from.text[at..]);
        let rest = &from.text[at..];
        let here = || from.after(at);
        if rest.is_empty() {
            let closer = closers.last().map_or("another form".to_owned(), |closer| format!("`{closer}`"));
            return Err(from.expected(format!("{closer} at the end of this, which may have been cut off")));
        }
        let (token, len) = token(rest);
        match token {
            Token::Open(_) if closers.len() == DEPTH_MAX => {
                return Err(here().expected(format!("at most {DEPTH_MAX} brackets in each other")));
            }
            Token::Open(closer) => closers.push(closer),
            Token::Close(found) => match closers.pop() {
                Some(closer) if closer == found => {}
                Some(closer) => return Err(here().expected(format!("`{closer}`"))),
                None => return Err(here().expected("no closing bracket, as none is open")),
            },
            Token::Discard if closers.is_empty() => missing_forms += 1,
            Token::OpenText => return Err(here().expected("a quotation mark at the end of a text")),
            Token::Tag | Token::Discard | Token::Atom => {}
        }
        at += len;
        if closers.is_empty() && matches!(token, Token::Close(_) | Token::Atom) {
            missing_forms -= 1;
            if missing_forms == 0 {
                return Ok(at);
            }
        }
    }
}

/// Returns whether the text begins with an EDN map. The map may be nested in vectors or lists.
pub fn begins_with_map(mut text: &str) -> bool {
    loop {
        text = &text[blank_len(text)..];
        let len = match text.chars().next() {
            Some('[' | '(') => 1,
            Some('#') => atom_len(text),
            first => return first == Some('{'),
        };
        text = &text[len..];
    }
}

/// Returns the form without its tags: `{:process 0}` for `#jepsen.history.Op{:process 0}`.
fn untagged(mut form: Excerpt) -> Excerpt {
    while let (Token::Tag, len) = token(form.text) {
        form = form.after(len);
        form = form.after(blank_len(form.text));
    }
    form
}

/// Returns the forms between the brackets of `form`, or `None` if `form` does not begin with the bracket `open`.
fn inside<'a>(form: Excerpt<'a>, open: &str) -> Option<Forms<'a>> {
    let text = form.text.strip_prefix(open)?;
    Some(Forms::new(Excerpt { text: &text[..text.len() - 1], ..form }))
}

/// Returns the elements of a vector or list.
pub fn elements(form: Excerpt) -> Option<Forms> {
    let form = untagged(form);
    inside(form, "[").or_else(|| inside(form, "("))
}

/// Returns the two elements of a pair such as `[1 2]`.
pub fn pair(form: Excerpt) -> Option<[Excerpt; 2]> {
    let mut elements = elements(form)?;
    let pair = [elements.next()?.ok()?, elements.next()?.ok()?];
    elements.next().is_none().then_some(pair)
}

/// Returns the keys and values of a map.
pub fn fields(form: Excerpt) -> Option<Result<Vec<[Excerpt; 2]>, ParseError>> {
    let mut forms = inside(untagged(form), "{")?;
    let mut fields = Vec::new();
    while let Some(key) = forms.next() {
        let value = forms.next().unwrap_or_else(|| Err(form.expected("a value after each key")));
        match (key, value) {
            (Ok(key), Ok(value)) => fields.push([key, value]),
            (Err(error), _) | (_, Err(error)) => return Some(Err(error)),
        }
    }
    Some(Ok(fields))
}

/// Returns the name of a keyword without its namespace: `read` for `:register/read`.
pub fn name(keyword: &str) -> Option<&str> {
    let name = keyword.strip_prefix(':')?;
    Some(name.rsplit_once('/').map_or(name, |(_, name)| name))
}

/// Decodes a string literal such as `"a\n"`, resolving its escape sequences.
pub fn text(form: Excerpt) -> Result<String, ParseError> {
    let quoted = form.text.strip_prefix('"').and_then(|text| text.strip_suffix('"'));
    let quoted = quoted.ok_or_else(|| form.expected("a text in quotation marks"))?;
    if !quoted.contains('\\') {
        return Ok(quoted.to_owned());
    }
    // Java's strings are UTF-16, so an escape sequence can be one half of a surrogate pair.
    let (mut units, mut rest) = (Vec::new(), quoted);
    while let Some((plain, escape)) = rest.split_once('\\') {
        units.extend(plain.encode_utf16());
        let (unit, len) = unescaped(escape).ok_or_else(|| form.expected("only escapes that EDN has, such as `\\n`"))?;
        units.push(unit);
        rest = &escape[len..];
    }
    units.extend(rest.encode_utf16());
    String::from_utf16(&units).map_err(|_| form.expected("only whole characters"))
}

/// Decodes the escape sequence after a backslash. Returns its UTF-16 code unit and the length of the sequence.
fn unescaped(escape: &str) -> Option<(u16, usize)> {
    let plain = match escape.chars().next()? {
        'n' => '\n',
        't' => '\t',
        'r' => '\r',
        'b' => '\u{8}',
        'f' => '\u{c}',
        same @ ('"' | '\\' | '/') => same,
        'u' => {
            let digits = escape.get(1..5).filter(|digits| digits.bytes().all(|digit| digit.is_ascii_hexdigit()))?;
            return Some((u16::from_str_radix(digits, 16).ok()?, 5));
        }
        _ => return None,
    };
    Some((plain as u16, 1))
}

/// Returns a canonical text that is the same for all ways to write one value, such as `[1 "a"]` for `( 1N, "\u0061" )`.
pub fn canonical(form: Excerpt) -> Result<String, ParseError> {
    let body = untagged(form);
    let tags = &form.text[..form.text.len() - body.text.len()];
    let tags: String = tags.split_whitespace().map(|tag| format!("{tag} ")).collect();
    let all = |forms: Forms| forms.map(|form| canonical(form?)).collect::<Result<Vec<_>, _>>();
    let value = if let Some(elements) = elements(body) {
        format!("[{}]", all(elements)?.join(" "))
    } else if let Some(fields) = fields(body) {
        let field = |[key, value]: [Excerpt; 2]| Ok(format!("{} {}", canonical(key)?, canonical(value)?));
        let mut fields = fields?.into_iter().map(field).collect::<Result<Vec<_>, _>>()?;
        fields.sort();
        format!("{{{}}}", fields.join(", "))
    } else if let Some(elements) = inside(body, "#{") {
        let mut elements = all(elements)?;
        elements.sort();
        format!("#{{{}}}", elements.join(" "))
    } else if body.text.starts_with('"') {
        serde_json::to_string(&text(body)?).expect("a text is valid JSON")
    } else {
        integer(body.text).map_or_else(|| body.text.to_owned(), |number| number.to_string())
    };
    Ok(tags + &value)
}

/// Parses an integer such as `4`, `+4` or `4N`.
pub fn integer(text: &str) -> Option<i128> {
    text.strip_suffix('N').unwrap_or(text).parse().ok()
}
