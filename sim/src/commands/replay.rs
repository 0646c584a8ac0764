//! `replay`: the flight recordings of real members.
use std::{
    fs::{self, DirBuilder, File},
    io::{self, Write},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::{Path, PathBuf},
    time::Duration,
};

use detcd_engine::report::{self, RunResult, Summary, moment::Moment, program, symptom::symptoms};
use detcd_history::Nanos;
use detcd_oracle::describe::names::Names;

use super::common::{RUNS, parse_moment, usage_error};
use crate::{
    replay,
    replay::{End, Replay},
};

const CLAIM: &str = "The recorded members agree, and none of them stops.";

/// Replay what `detcd --flight-recorder` has recorded, and save it as a page for the browser
///
/// The recordings of several members are merged into one timeline, whose times count from the earliest recorded input.
#[derive(clap::Args)]
#[command(after_help = "Exit codes:\n  \
    0  each replay ends in the same state as its member, and no checker found a violation\n  \
    1  a replay panics or halts as its member did, or a checker found a violation\n  \
    2  a replay differs from its member, because detcd's code has changed or because a transaction compares\n     \
    values that were not recorded")]
pub struct Args {
    /// The recording files, one for each member
    #[arg(required = true, value_name = "RECORDING")]
    recordings: Vec<PathBuf>,
    /// Show and check the events from this time on, such as 5.68s
    ///
    /// The default is the last events of the first recording that ends in a failure. All inputs are always replayed,
    /// but at most 240,000 events of each member are kept.
    #[arg(long, value_name = "TIME", value_parser = parse_moment)]
    from: Option<Duration>,
    /// Print the state of every member and the messages in flight at this time. The option can be repeated
    #[arg(long, value_name = "TIME", value_parser = parse_moment)]
    at: Vec<Duration>,
    /// Write a scenario with the calls and faults of the last 20 election timeouts to this new file
    #[arg(long, value_name = "FILE")]
    scenario: Option<PathBuf>,
    /// Save the page below this folder, in a subfolder named after the first recording
    #[arg(long, value_name = "DIR", default_value = RUNS)]
    runs: PathBuf,
}

pub fn main(args: &Args) -> u8 {
    run(args).unwrap_or_else(usage_error)
}

fn run(args: &Args) -> Result<u8, String> {
    let read = |path: &PathBuf| {
        let bytes = fs::read(path).map_err(|error| format!("{}: cannot be read: {error}", path.display()))?;
        Ok((path.display().to_string(), bytes))
    };
    if let Some(path) = args.scenario.as_ref().filter(|path| path.exists()) {
        return Err(format!("--scenario {}: the file exists; remove it, or name a new one", path.display()));
    }
    let files = args.recordings.iter().map(read).collect::<Result<Vec<_>, String>>()?;
    let replay = replay::replay(&files, args.from)?;
    let text = replay.report();
    print!("{text}");
    if replay.run.history.is_empty() {
        return Err("there is no event from that moment on; expected --from within the times above".into());
    }
    let has_failed = !symptoms(&replay.run).is_empty();
    println!("saved     {}", save(args, &replay, &text, has_failed)?.join("page.html").display());
    if let Some(path) = &args.scenario {
        let written = write_private(path, &replay.scenario());
        written.map_err(|error| format!("--scenario {}: cannot write the file: {error}", path.display()))?;
        println!("scenario  {} sweep {}", program::name(), program::quote(path.display()));
    }
    args.at.iter().try_for_each(|at| show(&replay, Nanos(at.as_nanos() as u64)))?;
    let differs = replay.members.iter().any(|member| matches!(member.end, End::Differs(_)));
    Ok(if has_failed { 1 } else { 2 * u8::from(differs) })
}

/// Writes a file that only its owner can read, because it contains values from the recordings.
fn write_private(path: &Path, text: &str) -> io::Result<()> {
    File::options().write(true).create_new(true).mode(0o600).open(path)?.write_all(text.as_bytes())
}

fn save(args: &Args, replay: &Replay, text: &str, has_failed: bool) -> Result<PathBuf, String> {
    let files: Vec<_> = args.recordings.iter().map(|path| path.display().to_string()).collect();
    let words: Vec<_> = files.iter().map(program::quote).collect();
    let from = args.from.map(|from| format!(" --from {}s", from.as_secs_f64())).unwrap_or_default();
    let summary = Summary {
        scenario: files.join(" "),
        command: Some(format!("{} replay {}{from}", program::name(), words.join(" "))),
        result: if has_failed { RunResult::Violated } else { RunResult::Holds },
        events: replay.run.events,
        simulated_ms: replay.run.simulated.as_millis() as u64,
        ..Summary::default()
    };
    let name = args.recordings[0].file_stem().unwrap_or_default().to_string_lossy();
    let dir = args.runs.join(format!("replay-{name}"));
    let created =
        fs::create_dir_all(&args.runs).and_then(|()| DirBuilder::new().recursive(true).mode(0o700).create(&dir));
    let saved = created.and_then(|()| report::save_events(&dir, &summary, text, CLAIM, &replay.run));
    saved.map_err(|error| {
        format!("cannot save the page in {}: {error}; name another folder with --runs", dir.display())
    })?;
    Ok(dir)
}

fn show(replay: &Replay, at: Nanos) -> Result<(), String> {
    let history = &replay.run.history;
    let count = history.partition_point(|event| event.at <= at);
    if count == 0 {
        return Err(format!("--at {at} is before the events that were kept; add --from with an earlier time"));
    }
    if let Some(last) = history.last().filter(|last| last.at < at) {
        println!("\n--at {at} is after the last event that was kept, so this shows {}", last.at);
    }
    println!("\n{}", Names::new(history).apply(&Moment::after(&history[..count]).to_string()));
    Ok(())
}
