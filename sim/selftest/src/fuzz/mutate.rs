//! Random changes of bytes.
use detcd_core::proto::wire;
use detcd_world::seed::Draw;

const NUMBERS: [u64; 12] = [0, 1, 2, 3, 0x7f, 0xff, 0xffff, 1 << 31, 1 << 32, (1 << 63) - 1, 1 << 63, u64::MAX];
const WORDS: [&str; 20] = [
    "[",
    "]",
    "{",
    "}",
    "\"",
    "'",
    "\\",
    ",",
    "\n",
    ".",
    "=",
    "#",
    "-",
    "é",
    "\u{feff}",
    "null",
    "1e999",
    "0",
    "9223372036854775807",
    "18446744073709551615",
];
/// The longest part that is removed, copied or repeated, in bytes.
const PART_MAX: u64 = 40;

/// Makes up to four changes of any kind.
pub fn bytes(sample: &[u8], draw: &mut Draw) -> Vec<u8> {
    let mut bytes = sample.to_vec();
    for _ in 0..draw.one_of(&[1, 1, 2, 4]) {
        if bytes.is_empty() {
            break;
        }
        let at = draw.below(bytes.len() as u64) as usize;
        let end = bytes.len().min(at + draw.between(1, PART_MAX) as usize);
        match draw.below(20) {
            0 => bytes.truncate(at),
            1..=3 => drop(bytes.drain(at..end)),
            4..=6 => {
                let part = bytes[at..end].repeat(draw.one_of(&[1, 1, 1, 1, 1, 2, 2, 100]));
                let to = if draw.chance(50) { at } else { draw.below(bytes.len() as u64) as usize };
                bytes.splice(to..to, part);
            }
            7..=11 => drop(bytes.splice(at..at + draw.below(2) as usize, draw.one_of(&WORDS).bytes())),
            _ => overwrite(&mut bytes, at, draw),
        }
    }
    bytes
}

/// Makes one change that keeps the length.
pub fn overwrite(bytes: &mut [u8], at: usize, draw: &mut Draw) {
    match draw.below(4) {
        0 => bytes[at] ^= 1 << draw.below(8),
        1 => bytes[at] = bytes[at].wrapping_add(draw.one_of(&[1, 2, 254, 255])),
        2 => bytes[at] = draw.below(256) as u8,
        _ => {
            let (number, width) = (draw.one_of(&NUMBERS), draw.one_of(&[1, 2, 4, 8]));
            let number = if draw.chance(50) { number.to_le_bytes() } else { number.to_be_bytes() };
            bytes[at..].iter_mut().zip(&number[..width]).for_each(|(byte, new)| *byte = *new);
        }
    }
}

enum Value {
    Number(u64),
    Bytes(Vec<u8>),
}

/// Changes one field of a protobuf message, or of a nested one, and keeps all lengths valid. A sample that is not a
/// message is changed as bytes.
pub fn message(sample: &[u8], draw: &mut Draw) -> Vec<u8> {
    let Some(mut fields) = fields(sample).filter(|fields| !fields.is_empty()) else { return bytes(sample, draw) };
    let at = draw.below(fields.len() as u64) as usize;
    match (draw.below(12), &mut fields[at]) {
        (0, _) => drop(fields.remove(at)),
        (1, (tag, _)) => *tag = draw.between(1, 15) as u32,
        (2, (_, Value::Bytes(inner))) => inner.clear(),
        (3..=7, (_, Value::Number(number))) => *number = number.wrapping_add_signed(draw.one_of(&[-2, -1, 1, 2, 9])),
        (_, (_, Value::Number(number))) => *number = draw.one_of(&NUMBERS),
        (_, (_, Value::Bytes(inner))) => *inner = message(inner, draw),
    }
    let mut out = Vec::new();
    for (tag, value) in fields {
        match value {
            Value::Number(number) => wire::put_any_number(tag, number, &mut out),
            Value::Bytes(inner) => wire::put_delimited(tag, &inner, &mut out),
        }
    }
    out
}

/// Changes raw bytes half of the time, and otherwise up to three fields.
pub fn bytes_or_fields(sample: &[u8], draw: &mut Draw) -> Vec<u8> {
    if draw.chance(50) {
        return bytes(sample, draw);
    }
    (0..draw.between(1, 3)).fold(sample.to_vec(), |sample, _| message(&sample, draw))
}

/// Encodes a protobuf field with these bytes.
pub fn field(tag: u32, inner: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    wire::put_delimited(tag, inner, &mut out);
    out
}

/// Parses the fields of a message. Returns `None` unless all of them are numbers or bytes.
fn fields(mut bytes: &[u8]) -> Option<Vec<(u32, Value)>> {
    let mut fields = Vec::new();
    while !bytes.is_empty() {
        fields.push(match wire::take(&mut bytes)? {
            (tag, wire::Value::Number(number)) => (tag, Value::Number(number)),
            (tag, wire::Value::Delimited(inner)) => (tag, Value::Bytes(inner.to_vec())),
            (_, wire::Value::Other) => return None,
        });
    }
    Some(fields)
}
