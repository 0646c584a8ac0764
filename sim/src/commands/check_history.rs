//! `check-history`: does a recorded history show what its store promises?
use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use detcd_linearizability::{
    Budget, Claims, Delivery, EtcdReport, Format, Isolation, Judgement, Located, MessageOrder, Options, Order, Verdict,
    read_all,
};
use serde_json::json;

use super::common::usage_error;

/// Check recorded histories of keys, transactions, queues and logs.
///
/// It reads Jepsen's and Maelstrom's histories of registers, locks, sets, transactions on lists, queues and logs
/// (history.edn, history.txt, jepsen.log, or the same records as JSON), Porcupine's histories of a key-value store, the
/// folder of a report of etcd's robustness tests, and JSON lines, such as the file history.jsonl in a run under
/// reports/runs. A file may be compressed with gzip. Keys, registers and locks are checked for linearizability.
#[derive(clap::Args)]
#[command(
    after_help = r#"JSON lines have a line for each call and for each end, in the order of time or each with a "time":
  {"client":"a","call":1,"op":"put","key":"k","value":"v"}
  {"return":1,"outcome":"ok"}
Or they have a line for each operation, with the times of its call and return:
  {"client":"b","call":10.5,"return":10.7,"op":"get","key":"k","value":"v","outcome":"ok"}

Exit codes:
  0  every history is linearizable, or satisfies what is claimed
  1  a history has a violation
  2  undecided: a history has no answer to check, or a search reached --limit; and no other history has a violation"#
)]
pub struct Args {
    /// The files with the histories, or the folders of etcd's reports; - is standard input
    #[arg(required = true)]
    files: Vec<PathBuf>,
    /// The value of every register or key at first, as the file writes it, such as 0 [default: nil, in Porcupine's
    /// histories an empty text]
    #[arg(long, value_name = "VALUE", allow_hyphen_values = true)]
    initial: Option<String>,
    /// How many configurations each method of the search may try for each register, key or lock. A million take a few
    /// seconds and a few hundred megabytes [default: 1000000, and 20 for each operation]
    #[arg(long, value_name = "NUMBER")]
    limit: Option<u64>,
    /// What tells which event came first. It is needed only where a file leaves that open
    #[arg(long, value_enum)]
    order: Option<Order>,
    /// The isolation level that transactions must have [default: strict-serializable]
    #[arg(long, value_name = "LEVEL", value_parser = one_of(&Isolation::ALL))]
    isolation: Option<Isolation>,
    /// How often a queue or a log must deliver a message [default: at-least-once]
    #[arg(long, value_name = "PROMISE", value_parser = one_of(&Delivery::ALL))]
    delivery: Option<Delivery>,
    /// The order that the messages of a queue or a log must keep [default: any]
    #[arg(long, value_name = "PROMISE", value_parser = one_of(&MessageOrder::ALL))]
    message_order: Option<MessageOrder>,
    /// Save a web page with the verdict and a timeline of the calls, for a single history
    #[arg(long, value_name = "FILE.html")]
    page: Option<PathBuf>,
    /// Print a line of JSON for each history
    #[arg(long)]
    json: bool,
}

/// Parses one of these values, each of which has its name and its description.
fn one_of<T: Copy + Send + Sync>(all: &'static [(T, &str, &str)]) -> impl TypedValueParser<Value = T> {
    let names = all.iter().map(|(_, name, help)| PossibleValue::new(*name).help(*help));
    PossibleValuesParser::new(names).map(|name| all.iter().find(|it| it.1 == name).expect("it is one of them").0)
}

pub fn main(args: &Args) -> u8 {
    if args.page.is_some() && args.files.len() > 1 {
        return usage_error("--page saves the page of one history; name only one file".to_owned());
    }
    // A page must not replace a history that was meant as the next argument.
    if let Some(page) = args.page.as_ref().filter(|page| page.extension().is_none_or(|it| it != "html")) {
        return usage_error(format!("--page {}: expected a name that ends with .html", page.display()));
    }
    let options = Options {
        initial: args.initial.as_deref(),
        budget: args.limit.map(Budget),
        order: args.order,
        claims: Claims { isolation: args.isolation, delivery: args.delivery, message_order: args.message_order },
        wants_page: args.page.is_some(),
    };
    let codes: Vec<_> = args.files.iter().map(|path| check(path, options, args).unwrap_or_else(usage_error)).collect();
    let worst = codes.iter().copied().max().unwrap_or(0);
    // A violation takes precedence over an undecided history.
    if worst == 2 && codes.contains(&1) { 1 } else { worst }
}

/// Prints the verdict of one file, and returns its exit code.
fn check(path: &Path, options: Options, args: &Args) -> Result<u8, String> {
    let (format, judgement) = if path.is_dir() { check_report(path, options)? } else { check_file(path, options)? };
    let name = name(path);
    let title = title(&name, format, &judgement);
    let report = report(&title, &judgement);
    if args.json {
        print_json(&name, format, &judgement);
    } else {
        println!("{report}");
    }
    if let Some(page) = &args.page {
        let written = fs::write(page, judgement.page(&title, &report));
        written.map_err(|error| format!("--page {}: cannot write the file: {error}", page.display()))?;
    }
    Ok(match judgement.verdict {
        Verdict::Linearizable | Verdict::Holds { .. } => 0,
        Verdict::Violation(_) | Verdict::Anomalies(_) => 1,
        Verdict::Undecided { .. } => 2,
    })
}

fn name(path: &Path) -> String {
    if path == Path::new("-") { "standard input".to_owned() } else { path.display().to_string() }
}

fn read(path: &Path) -> Result<String, String> {
    let bytes = if path == Path::new("-") { read_all(io::stdin().lock()) } else { File::open(path).and_then(read_all) };
    let bytes = bytes.map_err(|error| format!("{}: cannot read the file: {error}", name(path)))?;
    detcd_linearizability::decode(&name(path), bytes).map_err(|error| error.to_string())
}

fn check_file(path: &Path, options: Options) -> Result<(Format, Judgement), String> {
    let text = read(path)?;
    let checked = detcd_linearizability::check_file(&name(path), &text, options).map_err(|error| error.to_string())?;
    // Refuse a file that is only one client's part of etcd's report, because without the other clients' writes, correct
    // answers would seem wrong.
    let folder = path.canonicalize().ok().and_then(|path| Some(path.parent()?.to_owned()));
    if checked.0 == Format::EtcdReport
        && let Some(report) = folder.as_deref().filter(|folder| client_of(folder).is_some()).and_then(Path::parent)
    {
        return Err(format!("{}: this is only one client's part of a report; name {}", name(path), report.display()));
    }
    Ok(checked)
}

/// Returns the client that a folder of etcd's report belongs to.
fn client_of(folder: &Path) -> Option<&str> {
    folder.file_name()?.to_str()?.strip_prefix("client-")
}

fn check_report(folder: &Path, options: Options) -> Result<(Format, Judgement), String> {
    let entries = fs::read_dir(folder).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let mut clients: Vec<PathBuf> = entries.map_err(|error| format!("{}: cannot read it: {error}", name(folder)))?;
    clients.retain(|path| path.is_dir() && client_of(path).is_some());
    clients.sort();
    if clients.is_empty() {
        return Err(format!(
            "{}: this is a folder; name a file, such as the history.edn in it, or a report of etcd's robustness tests, \
             which has the folders client-1, client-2 and so on",
            name(folder)
        ));
    }
    let mut report = EtcdReport::default();
    for client in &clients {
        // Either file may be missing, because a client writes a file only if it has something to put in it.
        let file = |name: &str| [name, &format!("{name}.gz")].iter().map(|it| client.join(it)).find(|it| it.exists());
        if let Some(path) = file("operations.json") {
            report.add_operations(&name(&path), &read(&path)?, client_of(client)).map_err(|error| error.to_string())?;
        }
        if let Some(path) = file("watch.json") {
            report.add_watches(&name(&path), &read(&path)?).map_err(|error| error.to_string())?;
        }
    }
    Ok((Format::EtcdReport, report.check(&name(folder), options).map_err(|error| error.to_string())?))
}

/// Returns the first line of the report without the details, such as `h.edn: NOT LINEARIZABLE (Jepsen format)`.
fn title(name: &str, format: Format, Judgement { verdict, claim, .. }: &Judgement) -> String {
    let format = match format {
        Format::Empty => "empty".to_owned(),
        Format::EtcdReport => "report of etcd's robustness tests".to_owned(),
        Format::Jepsen | Format::Porcupine | Format::JsonLines => format!("{format:?} format"),
    };
    let claim = claim.as_deref().unwrap_or_default();
    let result = match verdict {
        Verdict::Linearizable => "linearizable".into(),
        Verdict::Violation(_) => "NOT LINEARIZABLE".into(),
        Verdict::Holds { .. } => format!("satisfies {claim}"),
        Verdict::Anomalies(_) => format!("VIOLATES {claim}"),
        Verdict::Undecided { .. } => "UNDECIDED".into(),
    };
    format!("{name}: {result} ({format})")
}

fn why(verdict: &Verdict) -> Option<String> {
    match verdict {
        Verdict::Linearizable | Verdict::Holds { .. } => None,
        Verdict::Violation(violation) => Some(violation.to_string()),
        Verdict::Anomalies(all) => Some(all[0].to_string()),
        Verdict::Undecided { why } => Some(why.clone()),
    }
}

fn anomalies(verdict: &Verdict) -> &[Located] {
    if let Verdict::Anomalies(all) = verdict { all } else { &[] }
}

fn report(title: &str, Judgement { verdict, counts, order, notes, .. }: &Judgement) -> String {
    let mut lines = vec![why(verdict).map_or_else(|| title.to_owned(), |why| format!("{title}: {why}"))];
    let others = Vec::from_iter(anomalies(verdict).iter().skip(1).map(|other| &*other.anomaly.name));
    lines.extend((!others.is_empty()).then(|| format!("also found: {}; --json has their examples", others.join(", "))));
    lines.push(format!("{counts}, in the order of the {}", if *order == Order::Time { "times" } else { "lines" }));
    lines.extend(notes.iter().map(|note| format!("note: {note}")));
    lines.join("\n  ")
}

fn print_json(name: &str, format: Format, Judgement { verdict, claim, counts, order, notes, .. }: &Judgement) {
    let result = match verdict {
        Verdict::Linearizable => "linearizable",
        Verdict::Holds { .. } => "holds",
        Verdict::Violation(_) | Verdict::Anomalies(_) => "violation",
        Verdict::Undecided { .. } => "undecided",
    };
    let mut line = json!({
        "file": name, "format": format, "result": result, "why": why(verdict), "counts": counts, "order": order,
        "notes": notes,
    });
    if let Some(claim) = claim {
        let example = |found: &Located| json!({ "name": found.anomaly.name, "why": found.to_string() });
        line["claim"] = json!(claim);
        line["anomalies"] = anomalies(verdict).iter().map(example).collect();
    }
    println!("{line}");
}
