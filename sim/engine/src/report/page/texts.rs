//! Stores many texts in little space. Most texts of a run differ from other texts only in their numbers, and each
//! number is usually close to the one before. So a text is stored as the index of its template, which is the text
//! without its numbers, plus the differences between its numbers and those of the previous text with that template.
use std::collections::BTreeMap;

use serde::Serialize;

/// The placeholder for a number in a template. If a text already contains this character, the character is replaced
/// with U+FFFD before the template is made.
const PLACE: char = '\u{1}';
/// The most digits that a number may have. JavaScript represents integers of 15 digits exactly, and one digit is
/// reserved for marking leading zeros.
const DIGITS_MAX: usize = 14;

#[derive(Default, Serialize)]
pub struct Texts {
    templates: Vec<String>,
    /// For each text, the index of its template in `templates`.
    of: Vec<usize>,
    /// The numbers in the texts, delta-encoded. `numbers[t][p][i]` belongs to template `t`, its placeholder `p`, and
    /// the `i`th text that uses the template. It is that text's number minus the number at the same placeholder in the
    /// template's previous text, or minus 0 for the first text.
    ///
    /// To preserve leading zeros, a number that has them is converted before the difference is taken: a 1 is put before
    /// its digits, and the result is negated. For example, `007` becomes -1007.
    numbers: Vec<Vec<Vec<i64>>>,
    #[serde(skip)]
    places: BTreeMap<String, usize>,
    /// The latest numbers of each template.
    #[serde(skip)]
    latest: Vec<Vec<i64>>,
}

impl Texts {
    pub fn push(&mut self, text: &str) {
        let (template, numbers) = split(&text.replace(PLACE, "\u{fffd}"));
        let place = match self.places.get(&template) {
            Some(place) => *place,
            None => {
                self.templates.push(template.clone());
                self.numbers.push(vec![Vec::new(); numbers.len()]);
                self.latest.push(vec![0; numbers.len()]);
                self.places.insert(template, self.places.len());
                self.places.len() - 1
            }
        };
        self.of.push(place);
        let columns = self.numbers[place].iter_mut().zip(&mut self.latest[place]);
        for (number, (column, latest)) in numbers.into_iter().zip(columns) {
            column.push(number - *latest);
            *latest = number;
        }
    }
}

/// Splits a text into its template and the numbers that fill the template's placeholders.
fn split(text: &str) -> (String, Vec<i64>) {
    let (mut template, mut numbers, mut rest) = (String::with_capacity(text.len()), Vec::new(), text);
    while let Some(start) = rest.find(|char: char| char.is_ascii_digit()) {
        let (before, from) = rest.split_at(start);
        let end = from.find(|char: char| !char.is_ascii_digit()).unwrap_or(from.len());
        let (digits, after) = from.split_at(end);
        template.push_str(before);
        if digits.len() > DIGITS_MAX {
            template.push_str(digits);
        } else {
            template.push(PLACE);
            let has_zeros = digits.len() > 1 && digits.starts_with('0');
            let number = |digits: &str| digits.parse::<i64>().expect("some digits are a number");
            numbers.push(if has_zeros { -number(&format!("1{digits}")) } else { number(digits) });
        }
        rest = after;
    }
    (template + rest, numbers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_share_templates() {
        let mut texts = Texts::default();
        for text in ["n1 sends 7", "n2 sends 9 at 0.050s", "n2 sends 9", "", "123456789012345", "\u{1}"] {
            texts.push(text);
        }
        assert_eq!(
            texts.templates,
            ["n\u{1} sends \u{1}", "n\u{1} sends \u{1} at \u{1}.\u{1}s", "", "123456789012345", "\u{fffd}"]
        );
        assert_eq!(texts.of, [0, 1, 0, 2, 3, 4]);
        assert_eq!(texts.numbers[0], [[1, 1], [7, 2]]);
        assert_eq!(texts.numbers[1], [[2], [9], [0], [-1050]]);
    }
}
