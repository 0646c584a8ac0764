//! The `checks` of a scenario: patterns that make the lines of a program's own log feed a check, and checks of keys.
use detcd_history::Text;
use regex_lite::Regex;
use std::ops::RangeInclusive;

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
    /// One of the program's threads or holders enters. Only a mark has this meaning.
    EnterAs(Text),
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

/// What must be true of some keys always, or in the end.
#[derive(Debug, Clone)]
pub struct KeyCheck {
    /// Whether the check must hold after every revision, and not only at the end of the run.
    pub is_always: bool,
    /// The pattern with which the checked keys begin.
    pub key: String,
    /// The allowed numbers of such keys.
    pub count: RangeInclusive<u64>,
    /// The field that `value` must match. It is empty for a value that is not a JSON object.
    pub field: String,
    pub value: Option<Regex>,
}

const KINDS: [(&str, &str); 8] = [
    (
        "exclusive",
        "The run fails if two programs hold the same lock or role at once. A paused program still counts as a holder, \
         so use `fenced` in a scenario with pauses. The equivalent marks are `@detcd enter NAME` and `@detcd leave \
         NAME`.",
    ),
    (
        "fenced",
        "The run fails if a write has an older fencing token than an earlier write, or if two writers have the same \
         token. The equivalent mark is `@detcd write NAME TOKEN [WRITER]`.",
    ),
    ("applied", "The run fails if the same thing is applied twice. The equivalent mark is `@detcd apply NAME WHAT`."),
    ("never", "The run fails if a program prints a matching line. The equivalent mark is `@detcd fail WHY`."),
    ("printed", "The run fails if no program has printed a matching line by the end."),
    (
        "note",
        "A matching line is copied into the report of a failure, and never fails the run. The equivalent mark is \
         `@detcd note TEXT`.",
    ),
    (
        "always",
        "The run fails if the keys break this rule after any revision of the store. The store starts empty, so \
         `count_min` applies only once it has been reached, and at the end of the run.",
    ),
    ("finally", "The run fails if the keys break this rule at the end of the run."),
];

impl Pattern {
    /// Reads the scenario's `checks`. `programs` are the names of the scenario's programs and of their instances.
    pub fn read_all(fields: &mut Fields, programs: &[String]) -> (Vec<Pattern>, Vec<KeyCheck>) {
        let doc = "Each entry checks the keys of the store, or the lines that programs print on standard output or \
                   standard error. That way you can check a program without changing it. Alternatively, a program \
                   can print marks that start with `@detcd`, which need no entry here.";
        let mut keys = Vec::new();
        let patterns = fields.tables("checks", doc, KINDS.len(), |fields| {
            let (kind, _) = KINDS[fields.variant("kind", "The kind says what is checked.", &KINDS)?];
            if !matches!(kind, "always" | "finally") {
                return Pattern::read(fields, kind, programs);
            }
            keys.push(read_key_check(fields, kind == "always"));
            None
        });
        (patterns.concat(), keys)
    }

    fn read(fields: &mut Fields, kind: &str, programs: &[String]) -> Option<Vec<Pattern>> {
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

fn read_key_check(fields: &mut Fields, is_always: bool) -> KeyCheck {
    const COUNT_MAX: u64 = 1_000_000_000;
    let doc = "The check covers the keys that begin with this text, in which `*` stands for any characters other than \
               `/`. With Kubernetes, a key has the form `pods/default/web-0`.";
    let key = fields.text("key", doc, true).unwrap_or_default();
    let count_min = fields.number("count_min", "There must be at least this many such keys.", 0..=COUNT_MAX, 0);
    let doc = "There must be at most this many such keys. By default there is no limit.";
    let count_max = fields.optional_number("count_max", doc, 0..=COUNT_MAX, None).unwrap_or(u64::MAX);
    if count_max < count_min {
        fields.wrong("count_max", format!("expected at least count_min = {count_min}"));
    }
    let doc = "If the values are JSON objects, `value` applies to the field with this path, such as `status.phase` or \
               `spec.containers[0].image`. A field that is missing counts as empty.";
    let field = fields.text("field", doc, false);
    let value = fields.text("value", "The value of each such key must match this regular expression.", false);
    if value.is_none() && (field.is_some() || !(fields.is_set("count_min") || fields.is_set("count_max"))) {
        fields.wrong("value", "missing; expected a regular expression, or else count_min or count_max without field");
    }
    let value = value.and_then(|value| {
        Regex::new(&value)
            .inspect_err(|error| fields.wrong("value", format!("{error}; expected a regular expression")))
            .ok()
    });
    KeyCheck { is_always, key, count: count_min..=count_max, field: field.unwrap_or_default(), value }
}
