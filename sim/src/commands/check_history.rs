//! `check-history`: is a recorded history linearizable?
use std::{
    fs::File,
    io,
    path::{Path, PathBuf},
};

use super::common::usage_error;
use crate::linearizability::{self, Budget, Verdict, read_all};

/// Check recorded histories for linearizability.
///
/// It reads Jepsen's history.edn, history.txt and jepsen.log with reads, writes and compare-and-sets of registers,
/// Porcupine's histories of a key-value store, and the file history.jsonl in a run under reports/runs. A file may be
/// compressed with gzip.
#[derive(clap::Args)]
#[command(after_help = "Exit codes:\n  \
    0  every history is linearizable\n  \
    1  a history is not linearizable\n  \
    2  undecided: a search reached its limit, and no other history has a violation")]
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
}

pub fn main(args: &Args) -> u8 {
    let mut codes = Vec::new();
    for path in &args.files {
        let is_input = path == Path::new("-");
        let name = if is_input { "standard input".to_owned() } else { path.display().to_string() };
        let bytes = match if is_input { read_all(io::stdin().lock()) } else { File::open(path).and_then(read_all) } {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::IsADirectory => {
                return usage_error(format!("{name}: this is a folder; name a file, such as the history.edn in it"));
            }
            Err(error) => return usage_error(format!("{name}: cannot read the file: {error}")),
        };
        let text = linearizability::decode(&name, bytes);
        let initial = args.initial.as_deref();
        let checked = text.and_then(|text| linearizability::check_text(&name, &text, initial, args.limit.map(Budget)));
        let (format, verdict) = match checked {
            Ok(checked) => checked,
            Err(error) => return usage_error(error),
        };
        codes.push(match verdict {
            Verdict::Linearizable => {
                println!("{name}: linearizable ({format:?} format)");
                0
            }
            Verdict::Violation(violation) => {
                println!("{name}: NOT LINEARIZABLE ({format:?} format): {violation}");
                1
            }
            Verdict::Undecided { why } => {
                println!("{name}: UNDECIDED ({format:?} format): {why}");
                2
            }
        });
    }
    // A violation counts more than an undecided history.
    if codes.contains(&1) { 1 } else { codes.into_iter().max().unwrap_or(0) }
}
