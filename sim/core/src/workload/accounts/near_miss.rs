//! Makes wrong credentials from right ones.
//!
//! Any version of a check refuses nonsense. A check that compares only a prefix, forgets the length, or accepts an
//! empty part is found only by input that is almost right.
use detcd_world::seed::Draw;

/// The characters that are inserted or substituted. A parser of numbers may skip the first two.
const CHARACTERS: [char; 8] = ['0', '+', '1', 'a', 'f', 'Z', '.', '-'];

/// Returns a text that differs only slightly from `right`: it is shorter, longer or empty, has one character changed,
/// or is joined from `right` and `other`. If `right` has several parts between dots, the change may concern only one of
/// them. The result equals neither of the two texts, which must be ASCII.
pub fn near_miss(draw: &mut Draw, right: &str, other: &str) -> String {
    loop {
        let wrong = if draw.chance(50) { change(draw, right, other) } else { change_part(draw, right, other) };
        if wrong != right && wrong != other {
            return wrong;
        }
    }
}

fn change_part(draw: &mut Draw, right: &str, other: &str) -> String {
    let mut parts: Vec<_> = right.split('.').map(str::to_owned).collect();
    let number = draw.below(parts.len() as u64) as usize;
    parts[number] = change(draw, &parts[number], other.split('.').nth(number).unwrap_or(other));
    parts.join(".")
}

fn change(draw: &mut Draw, right: &str, other: &str) -> String {
    let anywhere = draw.between(0, right.len() as u64) as usize;
    let at = draw.one_of(&[0, right.len().saturating_sub(1), right.len(), anywhere]);
    let (head, tail) = right.split_at(at);
    let rest = tail.get(1..).unwrap_or_default();
    let character = draw.one_of(&CHARACTERS);
    match draw.below(8) {
        0 => String::new(),
        1 => head.to_owned(),
        2 => format!("{head}{rest}"),
        3 => format!("{head}{character}{tail}"),
        4 => format!("{head}{character}{rest}"),
        5 => format!("{head}{}", tail.to_ascii_uppercase()),
        6 => format!("{head}{}", other.get(at..).unwrap_or_default()),
        _ => format!("{right}{other}"),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use detcd_world::seed::Seed;

    use super::*;

    #[test]
    fn a_token_is_missed_in_every_way_and_never_hit() {
        let draw = |seed| near_miss(&mut Seed(seed).draws(), "abcd.17", "wxyz.29");
        let all: BTreeSet<_> = (0..5_000).map(draw).collect();
        for wrong in ["", ".17", "abcd.", "abc.17", "abcda.17", "abcZ.17", "abcd.017", "abcd.29", "abcd.17wxyz.29"] {
            assert!(all.contains(wrong), "{wrong:?}");
        }
        assert!(!all.contains("abcd.17") && !all.contains("wxyz.29"));
    }
}
