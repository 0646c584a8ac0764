//! Generates `scenarios/schema.json` and the reference pages from the descriptions in the code.
//!
//! Each page begins with an introduction that is written by hand. Everything after [`MARKER`] is generated.
use super::{LINE_COLUMNS_MAX, source::TREE};
use detcd_core::{
    error::RequestError,
    replica::Status,
    state_machine::{
        StateMachine,
        alarms::{Alarm, AlarmKind},
        membership::Member,
    },
    types::MemberId,
};
use detcd_node::{
    config::{Config, Feature},
    metrics::Metrics,
    runtime::host::ProcessStats,
};
use detcd_sim_core::{
    faults::{self, Properties, Targets},
    monitor::trigger::NODE_EVENTS,
    scenario::Scenario,
};
use regex::Regex;
use serde_json::Value;
use std::{
    collections::{BTreeMap, BTreeSet},
    env, fs,
    sync::Arc,
};

const COMMAND: &str = "UPDATE_REFERENCE=1 cargo test --test it tidy::reference";
const MARKER: &str = "<!-- The rest of this page is generated from the code by tests/tidy/reference.rs. -->\n";

#[test]
fn the_schema_is_up_to_date() {
    compare("scenarios/schema.json", &format!("{:#}\n", Scenario::schema()));
}

#[test]
fn the_fields_of_scenarios_are_up_to_date() {
    let mut schema = Scenario::schema();
    schema["properties"].as_object_mut().expect("a table").remove("faults");
    compare_page("scenario-fields", &format!("## The top level\n\n{}", table("", &schema)));
}

#[test]
fn the_faults_are_up_to_date() {
    let schema = Scenario::schema();
    let kinds = variants(&schema["properties"]["faults"]);
    let properties: Vec<_> = faults::kinds().iter().map(|fault| fault.properties()).collect();
    let mut common = "## Fields of every fault\n\n".to_owned();
    let mut shared = "## Fields of several faults\n\n".to_owned();
    let mut harmful = "## Kinds of faults\n\n".to_owned();
    let mut trials = "## Kinds of trials\n\n".to_owned();
    for (index, kind) in kinds.iter().enumerate() {
        let page = if properties[index].is_harmless { &mut trials } else { &mut harmful };
        *page += &format!("{}\n\n{}\n\n", variant_head("", kind), targets(properties[index]));
        for (name, field) in fields(kind).filter(|(name, _)| *name != "kind") {
            let has_it = |other: &&Value| other["properties"][name]["description"] == field["description"];
            let is_first = !kinds[..index].iter().any(|other| has_it(&other));
            match kinds.iter().filter(has_it).count() {
                1 => *page += &item(kind, name),
                count if count == kinds.len() => common.extend(is_first.then(|| entry("", kind, name))),
                _ => {
                    shared.extend(is_first.then(|| format!("### `{name}`\n\n{}\n\n", text(&field["description"]))));
                    *page += &format!("- [`{name}`](#{name}) ({})\n", values(kind, name));
                }
            }
        }
        *page += "\n";
    }
    compare_page("faults", &[common, harmful, shared, trials].concat());
}

#[test]
fn the_events_are_up_to_date() {
    let mut rows: Vec<_> = NODE_EVENTS.iter().map(|(name, meaning)| format!("| `{name}` | {meaning} |\n")).collect();
    rows.sort();
    compare_page("events", &format!("| Event | Meaning |\n|---|---|\n{}", rows.concat()));
}

#[test]
fn the_metrics_are_up_to_date() {
    let scrape = scrape_with_every_metric();
    let label = Regex::new(r#"[{,](\w+)=""#).expect("a valid pattern");
    let mut entries = BTreeMap::new();
    for family in scrape.split("# HELP ").skip(1) {
        let [help, kind, series @ ..] = &Vec::from_iter(family.lines())[..] else { panic!("no type: {family}") };
        let (name, help) = help.split_once(' ').expect("a name and a text");
        let kind = kind.rsplit(' ').next().expect("a type");
        assert!(!series.is_empty(), "{name} has no series, so its labels are unknown");
        let labels = label.captures_iter(series[0]).filter(|label| &label[1] != "le");
        let labels = Vec::from_iter(labels.map(|label| format!("`{}`", &label[1]))).join(", ");
        let by = if labels.is_empty() { "" } else { " by " };
        entries.insert(name, format!("### `{name}`\n\n*{kind}{by}{labels}*\n\n{help}\n\n"));
    }
    let name = Regex::new(r#""((?:d?etcd|grpc|os|process|promhttp)_\w+)""#).expect("a valid pattern");
    let in_code = TREE.below("node/src/metrics/", ".rs").flat_map(|file| name.captures_iter(&file.text));
    let missing: BTreeSet<_> = in_code.map(|it| it[1].to_owned()).filter(|it| !entries.contains_key(&**it)).collect();
    assert!(missing.is_empty(), "give these metrics a series in `scrape_with_every_metric`: {missing:?}");
    compare_page("metrics", &format!("## All metrics\n\n{}", String::from_iter(entries.into_values())));
}

/// Returns a `/metrics` page with every metric. Some metrics are exported only once they have a series, so this first
/// creates a series for each of them.
fn scrape_with_every_metric() -> String {
    let member = MemberId(1);
    let features = vec![Feature { name: "LeaseCheckpoint", stage: "ALPHA", is_enabled: true }];
    let metrics = Metrics::new(&Config { extensive_metrics: true, features, ..Config::new("n1", "data") });
    let mut state = StateMachine::default();
    Arc::make_mut(&mut state.membership).add(Member::undescribed(member));
    state.alarms.raise(Alarm { kind: AlarmKind::NO_SPACE, member });
    metrics.status(&Status::default(), &state, 0, 0);
    metrics.peer(MemberId(2));
    metrics.requests.count(&http::HeaderMap::new(), true);
    metrics.promotion_answered(Some(RequestError::Timeout));
    metrics.stream_failed("watch", &tonic::Status::internal(""));
    metrics.checked("readyz", "data_corruption", true);
    metrics.render(member, Some("3.6.0"), Some(ProcessStats::default()))
}

/// Renders the plain fields of a table, followed by a section for each nested table. `path` is empty or ends with a
/// dot.
fn table(path: &str, schema: &Value) -> String {
    let mut plain = String::new();
    let mut sections = String::new();
    for (name, field) in fields(schema) {
        let head = |open, close| format!("## `{open}{path}{name}{close}`\n\n{}\n\n", text(&field["description"]));
        let inner = format!("{path}{name}.");
        match variants(field) {
            [] if field["properties"].is_null() => plain += &entry(path, schema, name),
            [] => sections += &(head("[", "]") + &table(&inner, field)),
            [only] => sections += &(head("[[", "]]") + &table(&inner, only)),
            kinds => {
                sections += &head("[[", "]]");
                for kind in kinds {
                    let items = fields(kind).filter(|(name, _)| *name != "kind").map(|(name, _)| item(kind, name));
                    sections += &format!("{}\n\n{}\n", variant_head("kind = ", kind), String::from_iter(items));
                }
            }
        }
    }
    plain + &sections
}

fn fields(table: &Value) -> impl Iterator<Item = (&String, &Value)> {
    table["properties"].as_object().expect("a table").iter()
}

/// If the field is a list that may contain several kinds of tables, returns the schema of each kind. For any other
/// field, the result is empty.
fn variants(field: &Value) -> &[Value] {
    field["items"]["oneOf"].as_array().map_or(&[], Vec::as_slice)
}

fn text(value: &Value) -> &str {
    value.as_str().expect("a string")
}

fn variant_head(prefix: &str, variant: &Value) -> String {
    let kind = &variant["properties"]["kind"];
    let name = if prefix.is_empty() { text(&kind["const"]).to_owned() } else { kind["const"].to_string() };
    format!("### `{prefix}{name}`\n\n{}", text(&kind["description"]))
}

fn targets(properties: Properties) -> &'static str {
    match properties.targets {
        Targets::OneNodeOrAll if properties.hits_programs => "`on` can be one member, `all`, or a program.",
        Targets::OneNodeOrAll => "`on` can be one member or `all`.",
        Targets::OneNode if properties.hits_programs => "`on` must be one member, or a program.",
        Targets::OneNode => "`on` must be one member.",
        Targets::OneSpare => "`on` must be `spare`.",
        Targets::Pods => "`on` must be a program with `for_image`, or one of its pods.",
        Targets::Program => "`on` must be a program, or one of its machines.",
    }
}

/// Renders a field under a heading of its own.
fn entry(path: &str, table: &Value, name: &str) -> String {
    let description = text(&table["properties"][name]["description"]);
    // Also show the field's name without its path. The book's search does not split words at dots, so it would not find
    // the name otherwise.
    let short = if path.is_empty() { String::new() } else { format!("`{name}`: ") };
    format!("### `{path}{name}`\n\n*{short}{}*\n\n{description}\n\n", values(table, name))
}

/// Renders a field as a list item.
fn item(table: &Value, name: &str) -> String {
    format!("- `{name}` ({}): {}\n", values(table, name), text(&table["properties"][name]["description"]))
}

/// Describes the values that a field may have, and its default.
fn values(table: &Value, name: &str) -> String {
    let field = &table["properties"][name];
    let is_required = table["required"].as_array().expect("a list").contains(&name.into());
    match &field["default"] {
        Value::Null if is_required => format!("{}; required", form(field)),
        Value::Null => form(field),
        default => format!("{}; default {}", form(field), literal(default)),
    }
}

fn form(field: &Value) -> String {
    if let Some(choices) = field["enum"].as_array() {
        return format!("one of {}", Vec::from_iter(choices.iter().map(literal)).join(", "));
    }
    let range = || format!("from {} to {}", literal(&field["minimum"]), literal(&field["maximum"]));
    match field["type"].as_str() {
        None => format!("{}, or a pair `[least, most]`", form(&field["anyOf"][0])),
        Some("integer") => format!("integer {}", range()),
        Some("number") => format!("number {}", range()),
        Some("array") => format!("list of {}s", field["items"]["type"].as_str().unwrap_or("table")),
        Some("object") => "table of strings".to_owned(),
        Some(other) => other.to_owned(),
    }
}

/// Formats a value as TOML, with underscores in large numbers.
fn literal(value: &Value) -> String {
    let mut text = value.to_string();
    if let Some(digits) = value.as_i64().and_then(|number| number.unsigned_abs().checked_ilog10()) {
        let end = text.len();
        (1..=digits as usize / 3).for_each(|group| text.insert(end - 3 * group, '_'));
    }
    format!("`{text}`")
}

/// Wraps a paragraph or an item of a list, but never inside of a code span.
fn wrap(line: &str) -> String {
    let indent = if line.starts_with("- ") { "  " } else { "" };
    let mut is_code = false;
    let mut words = line.split(|char| {
        is_code ^= char == '`';
        char == ' ' && !is_code
    });
    let mut lines = vec![words.next().unwrap_or_default().to_owned()];
    for word in words {
        let last = lines.last_mut().expect("there is a first line");
        if last.len() + 1 + word.len() <= LINE_COLUMNS_MAX || line.starts_with('|') {
            *last += &format!(" {word}");
        } else {
            lines.push(format!("{indent}{word}"));
        }
    }
    lines.join("\n") + "\n"
}

#[track_caller]
fn compare_page(name: &str, generated: &str) {
    let path = format!("docs/reference/{name}.md");
    let stored = fs::read_to_string(TREE.root.join(&path)).expect("the page exists");
    let (introduction, _) = stored.split_once(MARKER).unwrap_or_else(|| panic!("{path} lacks the line {MARKER}"));
    let generated: String = generated.trim_end().replace("\n\n\n", "\n\n").lines().map(wrap).collect();
    compare(&path, &format!("{introduction}{MARKER}\n{generated}"));
}

#[track_caller]
fn compare(path: &str, fresh: &str) {
    let file = TREE.root.join(path);
    if env::var_os("UPDATE_REFERENCE").is_some() {
        fs::write(&file, fresh).expect("the tree can be written");
    }
    let is_fresh = fs::read_to_string(&file).is_ok_and(|stored| stored == fresh);
    assert!(is_fresh, "{path} is out of date. This command rewrites it: {COMMAND}");
}
