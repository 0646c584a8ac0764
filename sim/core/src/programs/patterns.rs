//! The `checks` of a scenario: patterns that make the lines of a program's own log feed a check.
use detcd_history::Text;
use regex_lite::Regex;

use crate::fields::Fields;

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
    (
        "exclusive",
        "The run fails if two programs hold the same lock or role at once. A paused program still counts as a holder, \
         so use `fenced` in a scenario with pauses. The equivalent marks are `@detcd enter NAME` and `@detcd leave \
         NAME`.",
    ),
    (
        "fenced",
        "The run fails if a write has an older fencing token than an earlier write. The equivalent mark is `@detcd \
         write NAME TOKEN [WRITER]`.",
    ),
    ("applied", "The run fails if the same thing is applied twice. The equivalent mark is `@detcd apply NAME WHAT`."),
    ("never", "The run fails if a program prints a matching line. The equivalent mark is `@detcd fail WHY`."),
    ("printed", "The run fails if no program has printed a matching line by the end."),
    (
        "note",
        "A matching line is copied into the report of a failure, and never fails the run. The equivalent mark is \
         `@detcd note TEXT`.",
    ),
];

impl Pattern {
    /// Reads the scenario's `checks`. `programs` are the names of the scenario's programs and of their instances.
    pub fn read_all(fields: &mut Fields, programs: &[String]) -> Vec<Pattern> {
        let doc = "Each entry uses regular expressions to check the lines that programs print on standard output or \
                   standard error. That way you can check a program by its own log, without changing it. \
                   Alternatively, a program can print marks that start with `@detcd`, which need no entry here.";
        fields.tables("checks", doc, KINDS.len(), |fields| Pattern::read(fields, programs)).concat()
    }

    fn read(fields: &mut Fields, programs: &[String]) -> Option<Vec<Pattern>> {
        let (kind, _) = KINDS[fields.variant("kind", "The kind says what is checked.", &KINDS)?];
        let doc =
            "The check reads only the lines of this program or machine. By default it reads those of all programs.";
        let program = fields.text("program", doc, false);
        if program.as_ref().is_some_and(|program| !programs.contains(program)) {
            fields.wrong("program", format!("there is no such program; expected one of {}", programs.join(", ")));
        }
        let doc = "The name says what the check protects, such as a lock or a file.";
        let mut name = || Text::from(fields.text("name", doc, true).unwrap_or_default());
        let lines = match kind {
            "exclusive" => {
                let name = name();
                vec![
                    (
                        "enter",
                        "A line that matches this pattern means that the program has become a holder.",
                        Meaning::Enter(name.clone()),
                    ),
                    (
                        "leave",
                        "The program stops being a holder when it prints a line that matches this pattern, or when its \
                         process ends.",
                        Meaning::Leave(name),
                    ),
                ]
            }
            "fenced" => vec![(
                "write",
                "This pattern matches a write, and captures the token in its first group.",
                Meaning::Write(name()),
            )],
            "applied" => {
                vec![("apply", "The first group of this pattern captures what was applied.", Meaning::Apply(name()))]
            }
            "never" => vec![("line", "This pattern matches the line that must not appear.", Meaning::Fail)],
            "printed" => vec![("line", "This pattern matches the line that must appear.", Meaning::Expected)],
            _ => vec![("line", "This pattern matches the lines to copy.", Meaning::Note)],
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
