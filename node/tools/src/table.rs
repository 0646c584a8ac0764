//! Draws the tables of `--write-out=table`.

/// A text that is wider than this is wrapped between words.
const COLUMN_WIDTH: usize = 30;
/// The penalty that the word-wrapping algorithm adds for a line that exceeds the width.
const TOO_LONG: usize = 100_000;

pub fn draw(titles: &[&str], rows: &[Vec<String>]) -> String {
    let titles: Vec<_> = titles.iter().map(|title| title.to_uppercase()).collect();
    let mut widths: Vec<_> = titles.iter().map(|title| width(title)).collect();
    let mut lines = Vec::new();
    for row in rows {
        let cells: Vec<_> = row.iter().map(|text| wrap(text)).collect();
        for ((column, cell), text) in widths.iter_mut().zip(&cells).zip(row) {
            *column = cell.iter().map(|line| width(line)).fold(width(text).min(COLUMN_WIDTH), usize::max).max(*column);
        }
        let height = cells.iter().map(Vec::len).max().unwrap_or(0);
        let line = |number: usize| cells.iter().map(|cell| cell.get(number).cloned().unwrap_or_default()).collect();
        lines.extend((0..height).map(line));
    }
    let border: String =
        widths.iter().map(|width| format!("+{}", "-".repeat(width + 2))).chain(["+\n".into()]).collect();
    let line = |cells: &Vec<String>, align: fn(&str, usize) -> String| -> String {
        let cells = cells.iter().zip(&widths).map(|(cell, width)| format!("| {} ", align(cell, *width)));
        cells.chain(["|\n".into()]).collect()
    };
    let head = line(&titles, |text, width| format!("{text:^width$}"));
    let body: String = lines.iter().map(|cells| line(cells, |text, width| format!("{text:>width$}"))).collect();
    format!("{border}{head}{border}{body}{border}")
}

fn width(text: &str) -> usize {
    text.chars().count()
}

/// Wraps a text into lines of similar length. It minimises the sum of the squared unused widths of the lines.
fn wrap(text: &str) -> Vec<String> {
    let words: Vec<_> = text.split([' ', '\n']).collect();
    let limit = words.iter().map(|word| width(word)).fold(COLUMN_WIDTH, usize::max);
    let length = |from: usize, to: usize| words[from..to].iter().map(|word| width(word) + 1).sum::<usize>() - 1;
    // `best[i]` is the best layout for the text from word `i` on: its total cost, and the index of the word that begins
    // its second line.
    let mut best = vec![(0, words.len()); words.len()];
    for from in (0..words.len()).rev().filter(|from| length(*from, words.len()) > limit) {
        let cost = |to: usize| {
            let length = length(from, to);
            length.abs_diff(limit).pow(2) + best[to].0 + if length > limit { TOO_LONG } else { 0 }
        };
        best[from] = (from + 1..words.len()).map(|to| (cost(to), to)).min().expect("one word alone fits");
    }
    let starts = std::iter::successors(Some(0), |from| Some(best[*from].1).filter(|next| *next < words.len()));
    starts.map(|from| words[from..best[from].1].join(" ")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn titles_are_centred_and_long_texts_are_broken() {
        let rows = [vec!["12345".into(), "memberID:10276657743932975437 alarm:NOSPACE ".into()]];
        let expected = "\
+-------+--------------------------------+
|  ID   |             ERRORS             |
+-------+--------------------------------+
| 12345 |  memberID:10276657743932975437 |
|       |                 alarm:NOSPACE  |
+-------+--------------------------------+
";
        assert_eq!(draw(&["id", "errors"], &rows), expected);
    }
}
