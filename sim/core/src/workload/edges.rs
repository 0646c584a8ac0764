//! Edge cases of data, for `workload.edges`. Bugs in comparisons of bytes or numbers usually show only when the
//! operands are equal or nearly equal.
use detcd_history::{Keys, NO_END, Text};
use detcd_world::seed::Draw;

/// Edge-case keys, in ascending order. Some are about 8 or 16 bytes long, because stores compare whole words first.
pub const KEYS: [&str; 16] = [
    "k",
    "k\0",
    "k\0\0",
    "k\x01",
    "k0",
    "k00",
    "k1",
    "kkkkkkk",
    "kkkkkkkk",
    "kkkkkkkk\0",
    "kkkkkkkkk",
    "kkkkkkkkkkkkkkkk",
    "kkkkkkkkkkkkkkkk\0",
    "kkkkkkkkkkkkkkkkk",
    "kÿ",
    "k\u{10ffff}",
];

pub const VALUES: [&str; 8] = ["", "u", "v", "v\0", "vv", "vvv", "vvvvvvvv", "vvvvvvvvv"];

/// Picks a random key range. It usually ends at a later key, but it may also be unbounded, cover only its start key, or
/// be empty. `key` maps each number below `keys` to a key.
pub fn span(draw: &mut Draw, keys: u64, key: impl Fn(u64) -> Text) -> Keys {
    let first = draw.below(keys);
    let start = key(first);
    let end = match draw.below(8) {
        0 => NO_END.into(),
        1 => Text::from(format!("{start}\0")),
        2 => key(draw.below(keys)),
        3..6 => key(first + draw.between(1, 3)),
        _ => key(draw.between(first + 1, keys)),
    };
    Keys { start, end: Some(end) }
}

/// Returns this number or a neighbouring one.
pub fn near(draw: &mut Draw, number: i64) -> i64 {
    number + draw.one_of(&[-1, 0, 0, 1])
}
