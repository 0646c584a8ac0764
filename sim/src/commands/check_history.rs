//! `check-history`: is a recorded history linearizable?
use std::{
    fs::File,
    io,
    path::{Path, PathBuf},
};

use detcd_linearizability::{Budget, Format, Judgement, Options, Order, Verdict, read_all};
use serde_json::json;

use super::common::usage_error;

/// Check recorded histories for linearizability.
///
/// It reads Jepsen's history.edn, history.txt and jepsen.log with reads, writes and compare-and-sets of registers,
/// Porcupine's histories of a key-value store, and JSON lines, such as the file history.jsonl in a run under reports/runs.
/// A file may be compressed with gzip.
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
  2  undecided: a history has no answer to check, or a search reached its limit; and no other history has a violation"#
)]
pub struct Args {
    /// The files with the histories; - is standard input
    #[arg(required = true)]
    files: Vec<PathBuf>,
    /// The value of every register or key at first, as the file writes it, such as 0 [default: nil, in Porcupine's
    /// histories an empty text]
    #[arg(long, value_name = "VALUE", allow_hyphen_values = true)]
    initial: Option<String>,
    /// How many configurations the search may try for each register or key. A million take a few seconds and a few
    /// hundred megabytes [default: 1000000, and 20 for each operation]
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
    let is_input = path == Path::new("-");
    let name = if is_input { "standard input".to_owned() } else { path.display().to_string() };
    let bytes = if is_input { read_all(io::stdin().lock()) } else { File::open(path).and_then(read_all) };
    let bytes = bytes.map_err(|error| match error.kind() {
        io::ErrorKind::IsADirectory => format!("{name}: this is a folder; name a file, such as the history.edn in it"),
        _ => format!("{name}: cannot read the file: {error}"),
    })?;
    let checked = detcd_linearizability::decode(&name, bytes)
        .and_then(|text| detcd_linearizability::check_file(&name, &text, options));
    let (format, judgement) = checked.map_err(|error| error.to_string())?;
    let print = if as_json { print_json } else { print_text };
    print(&name, format, &judgement);
    Ok(match judgement.verdict {
        Verdict::Linearizable => 0,
        Verdict::Violation(_) => 1,
        Verdict::Undecided { .. } => 2,
    })
}

fn print_text(name: &str, format: Format, Judgement { verdict, counts, order, notes }: &Judgement) {
    let format = if format == Format::Empty { "empty".to_owned() } else { format!("{format:?} format") };
    match verdict {
        Verdict::Linearizable => println!("{name}: linearizable ({format})"),
        Verdict::Violation(violation) => println!("{name}: NOT LINEARIZABLE ({format}): {violation}"),
        Verdict::Undecided { why } => println!("{name}: UNDECIDED ({format}): {why}"),
    }
    println!("  {counts}, in the order of the {}", if *order == Order::Time { "times" } else { "lines" });
    notes.iter().for_each(|note| println!("  note: {note}"));
}

fn print_json(name: &str, format: Format, Judgement { verdict, counts, order, notes }: &Judgement) {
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
