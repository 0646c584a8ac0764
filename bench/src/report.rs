//! Writes a comparison as Markdown: a table of medians, followed by a table of all rounds.
//!
//! A ratio is the median of each round's ratio, because the speed of a machine can change between two rounds.
//!
//! The first competitor's first round determines which measures a row has. All other rounds and competitors must have
//! the same ones.
//!
//! `cargo xtask bench-tables` reads this output by the names of its columns and measures.
use std::{fs, path::Path};

use crate::{Failure, measure::stats::median};

/// A quantity that is measured once in each round of a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Measure {
    pub name: &'static str,
    pub decimals: usize,
    /// Whether the measure appears in the table of medians. The table of rounds has all measures.
    pub headline: bool,
}

pub type Reading = (Measure, f64);

#[derive(Debug)]
pub struct Report {
    /// The conditions of the measurement, each printed on a line.
    pub facts: Vec<String>,
    /// Markdown that is printed before the table of medians.
    pub summary: String,
    pub competitors: Vec<String>,
    pub rows: Vec<ReportRow>,
}

#[derive(Debug)]
pub struct ReportRow {
    pub name: String,
    /// The readings of this row, indexed as `rounds[competitor][round][measure]`.
    pub rounds: Vec<Vec<Vec<Reading>>>,
}

impl Report {
    /// Prints the report, and writes it to the file `out` if there is one.
    pub fn publish(&self, out: Option<&Path>) -> Result<(), Failure> {
        let text = self.render();
        print!("{text}");
        let failed =
            |path: &Path, error| Failure::Run(format!("cannot write {}: {error}; the table is above", path.display()));
        out.map_or(Ok(()), |path| fs::write(path, text).map_err(|error| failed(path, error)))
    }

    pub fn render(&self) -> String {
        let facts: String = self.facts.iter().map(|fact| format!("- {fact}\n")).collect();
        format!("{facts}\n{}{}\n{}", self.summary, self.render_medians(), self.render_rounds())
    }

    /// Renders a table that shows each competitor's worst round for each row. The worst round has the highest value of
    /// `measures[0]`. Rows that lack one of `measures` are left out.
    pub fn render_worst_rounds(&self, measures: &[Measure]) -> String {
        let names = measures.iter().map(|measure| measure.name.into()).collect();
        let mut table = table_head(&["worst round of", "competitor"], names);
        for row in &self.rows {
            let places: Option<Vec<_>> = measures.iter().map(|measure| row.place_of(*measure)).collect();
            let Some(places) = places else { continue };
            for (competitor, rounds) in self.competitors.iter().zip(&row.rounds) {
                let worst = rounds.iter().max_by(|a, b| a[places[0]].1.total_cmp(&b[places[0]].1));
                let worst = worst.expect("there is a round");
                let shown = places.iter().map(|at| worst[*at]).map(|(measure, value)| number(value, measure.decimals));
                table += &table_line([row.name.clone(), competitor.clone()].into_iter().chain(shown));
            }
        }
        table + "\n"
    }

    fn render_medians(&self) -> String {
        let (first, others) = self.competitors.split_first().expect("a comparison has a competitor");
        let ratios = others.iter().map(|other| format!("{first} / {other}"));
        let numbers = self.competitors.iter().cloned().chain(ratios).collect();
        let mut table = table_head(&["row", "median of"], numbers);
        for row in &self.rows {
            let mut name = row.name.as_str();
            for (i, measure) in row.measures().filter(|(_, measure)| measure.headline) {
                let values: Vec<_> = (0..self.competitors.len()).map(|c| row.values(c, i)).collect();
                let shown = values.iter().map(|values| number(median(values), measure.decimals));
                let ratios = values[1..].iter().map(|other| ratio(&values[0], other));
                let cells = [name.into(), measure.name.into()].into_iter().chain(shown).chain(ratios);
                table += &table_line(cells);
                name = "";
            }
        }
        table
    }

    fn render_rounds(&self) -> String {
        let rounds = self.rows.first().map_or(0, |row| row.rounds[0].len());
        let numbers = (1..=rounds).map(|round| format!("round {round}")).collect();
        let mut table = table_head(&["row", "measure", "competitor"], numbers);
        for row in &self.rows {
            for (i, measure) in row.measures() {
                for (c, competitor) in self.competitors.iter().enumerate() {
                    let shown = row.values(c, i).into_iter().map(|value| number(value, measure.decimals));
                    let cells = [row.name.as_str(), measure.name, competitor].map(String::from);
                    table += &table_line(cells.into_iter().chain(shown));
                }
            }
        }
        format!("<details>\n<summary>Every round</summary>\n\n{table}\n</details>\n")
    }
}

impl ReportRow {
    fn place_of(&self, measure: Measure) -> Option<usize> {
        self.measures().position(|(_, own)| own == measure)
    }

    fn measures(&self) -> impl Iterator<Item = (usize, Measure)> {
        self.rounds[0][0].iter().map(|(measure, _)| *measure).enumerate()
    }

    /// Returns the values of one measure and one competitor, one for each round.
    fn values(&self, competitor: usize, measure: usize) -> Vec<f64> {
        self.rounds[competitor].iter().map(|readings| readings[measure].1).collect()
    }
}

/// Renders the header of a Markdown table. The columns titled `texts` come first, followed by the right-aligned columns
/// titled `numbers`.
fn table_head(texts: &[&str], numbers: Vec<String>) -> String {
    let alignment = vec!["---"; texts.len()].into_iter().chain(vec!["---:"; numbers.len()]);
    let alignment = table_line(alignment.map(String::from));
    table_line(texts.iter().map(|name| name.to_string()).chain(numbers)) + &alignment
}

fn table_line(cells: impl Iterator<Item = String>) -> String {
    let cells: Vec<_> = cells.collect();
    format!("| {} |\n", cells.join(" | "))
}

/// Returns the median of the per-round ratios between two competitors. `first` and `other` have one value for each
/// round.
fn ratio(first: &[f64], other: &[f64]) -> String {
    let ratios: Vec<_> = first.iter().zip(other).map(|(first, other)| first / other).collect();
    // A change in memory can be negative, and then a ratio is meaningless.
    if ratios.iter().all(|ratio| ratio.is_finite() && *ratio >= 0.0) {
        format!("{:.2}", median(&ratios))
    } else {
        "-".into()
    }
}

/// Formats a number with commas between thousands. NaN, which means that nothing was measured, becomes a dash.
fn number(value: f64, decimals: usize) -> String {
    if value.is_nan() {
        return "-".into();
    }
    if value < 0.0 {
        return format!("-{}", number(-value, decimals));
    }
    let text = format!("{value:.decimals$}");
    let (whole, fraction) = text.split_at(text.find('.').unwrap_or(text.len()));
    let mut grouped = String::new();
    for (i, digit) in whole.chars().enumerate() {
        if i > 0 && (whole.len() - i).is_multiple_of(3) {
            grouped.push(',');
        }
        grouped.push(digit);
    }
    grouped + fraction
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_grouped_by_thousands() {
        #[track_caller]
        fn check(value: f64, decimals: usize, expected: &str) {
            assert_eq!(number(value, decimals), expected);
        }
        check(0.0, 0, "0");
        check(f64::NAN, 0, "-");
        check(-123.0, 0, "-123");
        check(999.6, 0, "1,000");
        check(12.345, 2, "12.35");
        check(123_456.7, 0, "123,457");
        check(1_234_567.89, 1, "1,234,567.9");
    }

    #[test]
    fn a_report_shows_worst_rounds_medians_and_all_rounds() {
        let ops = Measure { name: "ops/s", decimals: 0, headline: true };
        let p50 = Measure { name: "p50, ms", decimals: 2, headline: true };
        let failed = Measure { name: "failed calls", decimals: 0, headline: false };
        let round = |a, b, c| vec![(ops, a), (p50, b), (failed, c)];
        let new = vec![round(9_000.0, 3.5, 0.0), round(12_000.0, 2.5, 0.0), round(10_000.0, 3.0, 0.0)];
        let old = vec![round(5_000.0, 7.0, 0.0), round(4_000.0, 6.0, 2.0), round(6_000.0, 5.0, 0.0)];
        let resident = Measure { name: "resident, MB", decimals: 1, headline: true };
        let memory = |values: [f64; 3]| values.map(|value| vec![(resident, value)]).to_vec();
        let report = Report {
            facts: vec!["2 cores".into(), "3 members".into()],
            summary: String::new(),
            competitors: vec!["new".into(), "old".into()],
            rows: vec![
                ReportRow { name: "put-100".into(), rounds: vec![new, old] },
                ReportRow { name: "memory".into(), rounds: vec![memory([90.0, 80.0, 85.0]), memory([0.0; 3])] },
            ],
        };
        insta::assert_snapshot!(report.render_worst_rounds(&[ops, p50]), @r"
        | worst round of | competitor | ops/s | p50, ms |
        | --- | --- | ---: | ---: |
        | put-100 | new | 12,000 | 2.50 |
        | put-100 | old | 6,000 | 5.00 |
        ");
        insta::assert_snapshot!(report.render(), @r"
        - 2 cores
        - 3 members

        | row | median of | new | old | new / old |
        | --- | --- | ---: | ---: | ---: |
        | put-100 | ops/s | 10,000 | 5,000 | 1.80 |
        |  | p50, ms | 3.00 | 6.00 | 0.50 |
        | memory | resident, MB | 85.0 | 0.0 | - |

        <details>
        <summary>Every round</summary>

        | row | measure | competitor | round 1 | round 2 | round 3 |
        | --- | --- | --- | ---: | ---: | ---: |
        | put-100 | ops/s | new | 9,000 | 12,000 | 10,000 |
        | put-100 | ops/s | old | 5,000 | 4,000 | 6,000 |
        | put-100 | p50, ms | new | 3.50 | 2.50 | 3.00 |
        | put-100 | p50, ms | old | 7.00 | 6.00 | 5.00 |
        | put-100 | failed calls | new | 0 | 0 | 0 |
        | put-100 | failed calls | old | 0 | 2 | 0 |
        | memory | resident, MB | new | 90.0 | 80.0 | 85.0 |
        | memory | resident, MB | old | 0.0 | 0.0 | 0.0 |

        </details>
        ");
    }

    #[test]
    fn growth_has_no_ratio_to_shrinking() {
        assert_eq!(ratio(&[881.0], &[-47.0]), "-");
        assert_eq!(ratio(&[0.0], &[47.0]), "0.00");
    }
}
