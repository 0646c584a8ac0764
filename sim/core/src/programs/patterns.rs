//! The `checks` of a scenario: patterns that make the lines of a program's own log feed a check.
use regex_lite::Regex;

use crate::{fields::Fields, history::Text};

#[derive(Debug, Clone)]
pub struct Pattern {
    pub regex: Regex,
    pub meaning: Meaning,
    /// If set, only the lines of this program or instance count.
    pub program: Option<String>,
}

/// The meaning of a matching line. The texts are the names of checks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Meaning {
    Enter(Text),
    Leave(Text),
    /// A fenced write. The first capture group is the token.
    Write(Text),
    /// Something is applied, and the first capture group says what.
    Apply(Text),
    Fail,
    Note,
    /// The run fails unless such a line is printed.
    Expected,
}

const KINDS: [(&str, &str); 6] = [
    ("exclusive", "one program at a time is between the lines `enter` and `leave`"),
    ("fenced", "no program prints the line `write` with an older token than one before"),
    ("applied", "the line `apply` names nothing twice"),
    ("never", "no program prints such a line"),
    ("printed", "a program prints such a line before the run ends"),
    ("note", "such a line is shown among the causes of a failure"),
];

impl Pattern {
    /// `programs` are the names of the scenario's programs and of their instances.
    pub fn read_all(fields: &mut Fields, programs: &[String]) -> Vec<Pattern> {
        let doc = "checks that are fed by the lines that programs print; patterns are regular expressions";
        fields.tables("checks", doc, KINDS.len(), |fields| Pattern::read(fields, programs)).concat()
    }

    fn read(fields: &mut Fields, programs: &[String]) -> Option<Vec<Pattern>> {
        let (kind, _) = KINDS[fields.variant("kind", "what is checked", &KINDS)?];
        let program = fields.text("program", "only the lines of this program count; by default those of all", false);
        if program.as_ref().is_some_and(|program| !programs.contains(program)) {
            fields.wrong("program", format!("there is no such program; expected one of {}", programs.join(", ")));
        }
        let mut name = || Text::from(fields.text("name", "what is guarded, such as a lock", true).unwrap_or_default());
        let lines = match kind {
            "exclusive" => {
                let name = name();
                vec![
                    ("enter", "the line with which a program begins to hold it", Meaning::Enter(name.clone())),
                    (
                        "leave",
                        "the line with which it ceases to; the end of its process counts, too",
                        Meaning::Leave(name),
                    ),
                ]
            }
            "fenced" => vec![("write", "the line of a write; its first group is the token", Meaning::Write(name()))],
            "applied" => vec![("apply", "the line of an effect; its first group names it", Meaning::Apply(name()))],
            "never" => vec![("line", "the line that fails the run", Meaning::Fail)],
            "printed" => vec![("line", "the line that must come", Meaning::Expected)],
            _ => vec![("line", "the line that is noted", Meaning::Note)],
        };
        let pattern = |(field, doc, meaning): (&'static str, &str, Meaning)| {
            let text = fields.text(field, doc, !matches!(meaning, Meaning::Leave(_)))?;
            let regex = Regex::new(&text)
                .inspect_err(|error| fields.wrong(field, format!("{error}; expected a regular expression")))
                .ok()?;
            if matches!(meaning, Meaning::Write(_) | Meaning::Apply(_)) && regex.captures_len() < 2 {
                fields.wrong(field, r"expected a group in parentheses, as in 'writes with token (\d+)'");
            }
            Some(Pattern { regex, meaning, program: program.clone() })
        };
        Some(lines.into_iter().filter_map(pattern).collect())
    }
}
