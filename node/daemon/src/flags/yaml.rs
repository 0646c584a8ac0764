//! Reads YAML as etcd's library does: version 1.1, in UTF-8 or UTF-16, with aliases and merges. Of two equal keys the
//! last one counts.
use std::{collections::BTreeMap, rc::Rc};

use detcd_node::config::parse_integer;
use granit_parser::{Event, Parser, ScalarStyle};

use super::Result;

/// The deepest nesting that is accepted. A configuration file needs only three levels.
const DEPTH_MAX: usize = 32;

/// A node of the YAML document. An alias shares the node that it refers to instead of copying it, so aliases cannot
/// make a small file take a lot of memory.
#[derive(Debug, Clone, PartialEq)]
pub enum Node {
    Null,
    /// A scalar without quotes. It may stand for a number or a boolean.
    Plain(Rc<str>),
    Text(Rc<str>),
    List(Rc<[Node]>),
    Map(Rc<BTreeMap<Rc<str>, Node>>),
}

impl Node {
    /// Returns the text of a scalar, as it was written.
    pub fn text(&self) -> Option<&str> {
        match self {
            Node::Plain(text) | Node::Text(text) => Some(text),
            Node::Null | Node::List(_) | Node::Map(_) => None,
        }
    }

    pub fn switch(&self) -> Option<bool> {
        let Node::Plain(text) = self else { return None };
        match &**text {
            "y" | "Y" | "yes" | "Yes" | "YES" | "true" | "True" | "TRUE" | "on" | "On" | "ON" => Some(true),
            "n" | "N" | "no" | "No" | "NO" | "false" | "False" | "FALSE" | "off" | "Off" | "OFF" => Some(false),
            _ => None,
        }
    }

    /// Returns the node as an integer. Whole floats count too, because Helm writes large numbers as `8.589934592e+09`.
    pub fn integer(&self) -> Option<i128> {
        let Node::Plain(text) = self else { return None };
        let text = text.replace('_', "");
        let whole = text.parse::<f64>().ok().filter(|number| number.fract() == 0.0);
        parse_integer(&text).or(whole.map(|number| number as i128))
    }
}

/// Parses the first YAML document in the file. An empty file gives [`Node::Null`].
pub fn parse(bytes: &[u8]) -> Result<Node> {
    let text = decode(bytes).ok_or("it is neither UTF-8 nor UTF-16")?;
    let events = Parser::new_from_str(text.trim_start_matches('\u{feff}')).map(|parsed| match parsed {
        Ok((event, _)) => Ok(event),
        Err(error) => Err(format!("line {}: {}", error.marker().line(), error.info())),
    });
    let mut reader = Reader { events, anchors: BTreeMap::new() };
    Ok(reader.node(0)?.unwrap_or(Node::Null))
}

fn decode(bytes: &[u8]) -> Option<String> {
    let unit = match bytes {
        [0xff, 0xfe, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] => u16::from_be_bytes,
        _ => return String::from_utf8(bytes.to_vec()).ok(),
    };
    let (pairs, []) = bytes.as_chunks() else { return None };
    char::decode_utf16(pairs.iter().copied().map(unit)).map(std::result::Result::ok).collect()
}

struct Reader<E> {
    events: E,
    anchors: BTreeMap<usize, Node>,
}

impl<'a, E: Iterator<Item = Result<Event<'a>>>> Reader<E> {
    /// Reads the next node. Returns `None` at the end of a list, a map or the file.
    fn node(&mut self, depth: usize) -> Result<Option<Node>> {
        if depth > DEPTH_MAX {
            return Err(format!("it has more than {DEPTH_MAX} levels"));
        }
        let (node, anchor) = loop {
            break match self.events.next().transpose()? {
                None | Some(Event::SequenceEnd { .. } | Event::MappingEnd { .. }) => return Ok(None),
                Some(Event::Alias { anchor_id, .. }) => {
                    return self
                        .anchors
                        .get(&anchor_id)
                        .cloned()
                        .map(Some)
                        .ok_or("a node has an alias of itself".into());
                }
                Some(Event::Scalar { value, style, anchor_id, tag, .. }) => {
                    let is_text = tag.map_or(!matches!(style, ScalarStyle::Plain { .. }), |tag| tag.suffix() == "str");
                    match &*value {
                        text if is_text => (Node::Text(text.into()), anchor_id),
                        "" | "~" | "null" | "Null" | "NULL" => (Node::Null, anchor_id),
                        text => (Node::Plain(text.into()), anchor_id),
                    }
                }
                Some(Event::SequenceStart { anchor_id, .. }) => (Node::List(self.items(depth)?.into()), anchor_id),
                Some(Event::MappingStart { anchor_id, .. }) => (map_of(&self.items(depth)?)?, anchor_id),
                Some(_) => continue,
            };
        };
        self.anchors.insert(anchor, node.clone());
        Ok(Some(node))
    }

    fn items(&mut self, depth: usize) -> Result<Vec<Node>> {
        std::iter::from_fn(|| self.node(depth + 1).transpose()).collect()
    }
}

/// Builds a map from `items`, in which keys and values alternate.
fn map_of(items: &[Node]) -> Result<Node> {
    let mut map = BTreeMap::new();
    for [key, value] in items.as_chunks().0 {
        if *key != Node::Plain("<<".into()) {
            map.insert(key.text().ok_or("a key is no text")?.into(), value.clone());
            continue;
        }
        let merged = if let Node::List(maps) = value { &maps[..] } else { std::slice::from_ref(value) };
        // Earlier maps in the list take precedence.
        for other in merged.iter().rev() {
            let Node::Map(other) = other else { return Err("only maps can be merged with <<".into()) };
            map.extend(other.iter().map(|(key, value)| (key.clone(), value.clone())));
        }
    }
    Ok(Node::Map(map.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn same(one: &[u8], other: &str) {
        assert_eq!(parse(one).unwrap(), parse(other.as_bytes()).unwrap(), "{other}");
    }

    #[test]
    fn merges_repeated_keys_and_encodings_are_read() {
        same(b"a: &x {b: 1, c: 2}\nd: {<<: [*x, {b: 4}], c: 3}", "a: {b: 1, c: 2}\nd: {b: 1, c: 3}");
        same(b"a: 1\na: 2\n---\na: 3", "a: 2");
        same(b"\xef\xbb\xbfa: !!str 1\r\n", "a: '1'");
        same(b"\xff\xfea\0:\0 \0\xe9\0", "a: é");
        same(b"\xfe\xff\0a\0:", "a: ~");
    }

    #[test]
    fn damaged_files_are_an_error_or_a_node() {
        let whole = b"a: &x {b: [1, '2'], c: !!str y}\nd:\n  <<: *x\n  ? e\n  : |\n    f\n";
        for (at, byte) in (0..whole.len()).flat_map(|at| b"\0\n\t !\"#&'*,-:<[]{}\xff".map(|byte| (at, byte))) {
            let mut bytes = *whole;
            bytes[at] = byte;
            assert!(!parse(&bytes).is_err_and(|error| error.is_empty() || error.contains('\n')), "{bytes:?}");
        }
        assert!(parse(&[b'['; 10_000]).is_err() && parse(b"&a [*a]").is_err());
    }
}
