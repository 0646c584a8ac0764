//! `check-history`: is a recorded history linearizable?
use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use detcd_linearizability::{Budget, EtcdReport, Format, Judgement, Options, Order, Verdict, read_all};
use serde_json::json;

use super::common::usage_error;

/// Check recorded histories for linearizability.
///
/// It reads Jepsen's histories of registers, locks and sets (history.edn, history.txt, jepsen.log, or the same records
/// as JSON), Porcupine's histories of a key-value store, the folder of a report of etcd's robustness tests, and JSON
/// lines, such as the file history.jsonl in a run under reports/runs. A file may be compressed with gzip.
#[derive(clap::Args)]
#[command(
    after_help = r#"JSON lines have a line for each call and for each end, in the order of time or each with a "time":
  {"client":"a","call":1,"op":"put","key":"k","value":"v"}
  {"return":1,"outcome":"ok"}
Or they have a line for each operation, with the times of its call and return:
  {"client":"b","call":10.5,"return":10.7,"op":"get","key":"k","value":"v","outcome":"ok"}

Exit codes:
  0  every history is linearizable
  1  a history is not linearizable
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
    /// Print a line of JSON for each history
    #[arg(long)]
    json: bool,
}

pub fn main(args: &Args) -> u8 {
    let options = Options { initial: args.initial.as_deref(), budget: args.limit.map(Budget), order: args.order };
    let codes: Vec<_> =
        args.files.iter().map(|path| check(path, options, args.json).unwrap_or_else(usage_error)).collect();
    let worst = codes.iter().copied().max().unwrap_or(0);
    // A violation takes precedence over an undecided history.
    if worst == 2 && codes.contains(&1) { 1 } else { worst }
}

/// Prints the verdict of one file, and returns its exit code.
fn check(path: &Path, options: Options, as_json: bool) -> Result<u8, String> {
    let (format, judgement) = if path.is_dir() { check_report(path, options)? } else { check_file(path, options)? };
    let name = name(path);
    let print = if as_json { print_json } else { print_text };
    print(&name, format, &judgement);
    Ok(match judgement.verdict {
        Verdict::Linearizable => 0,
        Verdict::Violation(_) => 1,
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

fn print_text(name: &str, format: Format, Judgement { verdict, counts, order, notes, .. }: &Judgement) {
    let format = match format {
        Format::Empty => "empty".to_owned(),
        Format::EtcdReport => "report of etcd's robustness tests".to_owned(),
        Format::Jepsen | Format::Porcupine | Format::JsonLines => format!("{format:?} format"),
    };
    match verdict {
        Verdict::Linearizable => println!("{name}: linearizable ({format})"),
        Verdict::Violation(violation) => println!("{name}: NOT LINEARIZABLE ({format}): {violation}"),
        Verdict::Undecided { why } => println!("{name}: UNDECIDED ({format}): {why}"),
    }
    println!("  {counts}, in the order of the {}", if *order == Order::Time { "times" } else { "lines" });
    notes.iter().for_each(|note| println!("  note: {note}"));
}

fn print_json(name: &str, format: Format, Judgement { verdict, counts, order, notes, .. }: &Judgement) {
    let (result, why) = match verdict {
        Verdict::Linearizable => ("linearizable", None),
        Verdict::Violation(violation) => ("violation", Some(violation.to_string())),
        Verdict::Undecided { why } => ("undecided", Some(why.clone())),
    };
    let line = json!({
        "file": name, "format": format, "result": result, "why": why, "counts": counts, "order": order, "notes": notes,
    });
    println!("{line}");
}
