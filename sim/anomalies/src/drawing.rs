//! Draws a cycle of transactions as SVG: a column of boxes, with an arrow to each next one and one back to the top.
//!
//! The drawing takes its colours from the variables `--text`, `--panel`, `--border` and `--violated` of its page.
use crate::report::{Anomaly, Dependency};

const BOX_HEIGHT: usize = 28;
/// The distance from the top of one box to the top of the next.
const ROW_HEIGHT: usize = 66;
/// The room on the left for the arrow that closes the cycle.
const MARGIN: usize = 28;
/// An upper bound of the width of a character.
const CHARACTER_WIDTH: usize = 8;
const CHARACTERS_MAX: usize = 110;
const ARROW: &str = r#"fill="none" stroke="var(--violated)" stroke-width="1.5" marker-end="url(#cycle-arrow)""#;

impl Anomaly {
    /// Returns an `svg` element, or `None` if the anomaly is no cycle.
    pub fn drawing(&self) -> Option<String> {
        let last = self.cycle.len().checked_sub(1)?;
        let texts: Vec<_> = self.witnesses.iter().map(|it| cut(&format!("{}: {}", it.label, it.text))).collect();
        let box_width = texts.iter().map(|text| text.chars().count()).fold(44, usize::max) * CHARACTER_WIDTH + 16;
        let width = MARGIN + box_width + 1;
        let height = (last + 1) * ROW_HEIGHT;
        let mut svg = format!(
            r#"<svg class="cycle" role="img" aria-label="{}" width="{width}" viewBox="0 0 {width} {height}" "#,
            self.name
        );
        svg += r#"font-family="ui-monospace, monospace" font-size="13" fill="var(--text)">"#;
        svg += r#"<marker id="cycle-arrow" markerWidth="7" markerHeight="6" refX="6" refY="3" orient="auto">"#;
        svg += r#"<path d="M0 0L7 3L0 6z" fill="var(--violated)"/></marker>"#;
        for (row, (text, dependency)) in texts.iter().zip(&self.cycle).enumerate() {
            let top = row * ROW_HEIGHT + 1;
            let bottom = top + BOX_HEIGHT;
            let left = MARGIN + 18;
            let path = match row == last {
                true => format!("M{left} {bottom}v30H6V{}H{MARGIN}", 1 + BOX_HEIGHT / 2),
                false => format!("M{left} {bottom}V{}", top + ROW_HEIGHT),
            };
            let next = &self.witnesses[(row + 1) % texts.len()].label;
            svg += &format!(r#"<rect x="{MARGIN}" y="{top}" width="{box_width}" height="{BOX_HEIGHT}" rx="4" "#);
            svg += r#"fill="var(--panel)" stroke="var(--border)"/>"#;
            svg += &format!(r#"<text x="{}" y="{}">{}</text>"#, MARGIN + 8, top + 19, escaped(text));
            svg += &format!(r#"<path d="{path}" {ARROW}/>"#);
            svg += &format!(r#"<text x="{}" y="{}" fill="var(--violated)">"#, left + 10, bottom + 23);
            svg += &format!("{}</text>", caption(*dependency, &self.witnesses[row].label, next));
        }
        Some(svg + "</svg>")
    }
}

fn caption(dependency: Dependency, first: &str, second: &str) -> String {
    match dependency {
        Dependency::WriteWrite => format!("{second} appends after {first} (ww)"),
        Dependency::WriteRead => format!("{second} sees an append of {first} (wr)"),
        Dependency::ReadWrite => format!("{first} misses an append of {second} (rw)"),
        Dependency::Session => format!("the same client runs {second} after {first}"),
        Dependency::RealTime => format!("{first} ends before {second} begins"),
    }
}

fn cut(text: &str) -> String {
    match text.char_indices().nth(CHARACTERS_MAX) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text.to_owned(),
    }
}

/// Escapes a text for the content of an element or for a quoted attribute, in HTML or SVG.
pub fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::Witness;

    #[test]
    fn a_cycle_has_a_box_and_an_arrow_for_each_transaction_and_its_values_are_no_markup() {
        let witness = |label: &str| Witness { call: 0, label: label.into(), text: "append x <script>".into() };
        let mut anomaly = Anomaly {
            name: "G-single".into(),
            meaning: "",
            witnesses: vec![witness("T1"), witness("T2")],
            sentences: Vec::new(),
            cycle: vec![Dependency::ReadWrite, Dependency::WriteRead],
        };
        let svg = anomaly.drawing().unwrap();
        assert_eq!([svg.matches("<rect").count(), svg.matches("marker-end").count()], [2, 2]);
        assert!(svg.contains("T1 misses an append of T2") && svg.contains("T1 sees an append of T2"));
        assert!(svg.contains("T2: append x &lt;script&gt;") && !svg.contains("<script"));
        anomaly.cycle.clear();
        assert_eq!(anomaly.drawing(), None);
    }
}
