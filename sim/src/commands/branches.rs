//! Makes runs that differ only in their faults in one child process, which branches where they part.
//!
//! The child is the hidden command `branches`. It reads the arguments of one `run` from each line of its input, and
//! answers with lines that have the number of a run and its summary. If the child gives no answer for a run, the
//! parent makes that run from the start. Both ways give the same result.
use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, BufRead, BufReader, Write},
    mem,
    num::NonZeroUsize,
    process::{Child, Stdio},
    sync::Arc,
    time::Instant,
};

use clap::Parser;
use detcd_engine::{
    branches,
    report::{Summary, program},
};
use detcd_programs::search;

use super::{
    common::{COMMAND, Job},
    interruption::end_with_parent,
    run,
};

#[derive(Parser)]
struct Line {
    #[command(flatten)]
    args: run::Args,
}

/// How a run was made.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    Branch,
    Start,
}

pub fn main() -> u8 {
    let mut runs = BTreeMap::new();
    let mut worlds: BTreeMap<String, Vec<_>> = BTreeMap::new();
    for (number, line) in io::stdin().lines().map_while(Result::ok).enumerate() {
        let words: Vec<String> = serde_json::from_str(&line).unwrap_or_default();
        let Ok(Line { args }) = Line::try_parse_from(words) else { continue };
        let Some((world, plan)) = args.plan().ok().and_then(|plan| Some((plan.world()?, plan))) else { continue };
        worlds.entry(world).or_default().push((number, plan.clone()));
        runs.insert(number, (args, plan));
    }
    let repeats = runs.values().any(|(args, _)| args.repeats());
    let report: branches::Report = Arc::new(move |number, run| {
        let (args, plan) = &runs[&number];
        print!("{number} ");
        args.report(plan, run);
    });
    worlds.into_values().filter(|plans| plans.len() > 1).for_each(|plans| branches::run(plans, &report, repeats));
    0
}

/// Makes the runs one after another, and gives `done` the number of each with its result. No further run begins once
/// `done` has returned false, and the result then is false too.
pub fn run_all(jobs: &[Job], mut done: impl FnMut(usize, Result<Summary, String>, Origin) -> bool) -> bool {
    let mut left: BTreeSet<_> = (0..jobs.len()).collect();
    if let Some(mut child) = (jobs.len() > 1).then(|| start(jobs)).flatten() {
        let lines = BufReader::new(child.stdout.take().expect("it is piped")).lines().map_while(Result::ok);
        let mut previous = Instant::now();
        let read = |line: String| {
            let (number, summary) = line.split_once(' ')?;
            // The runs share parts, so each is given the real time since the one before it.
            let wall_ms = mem::replace(&mut previous, Instant::now()).elapsed().as_millis() as u64;
            Some((number.parse().ok()?, Summary { wall_ms, ..serde_json::from_str(summary).ok()? }))
        };
        let mut results = lines.filter_map(read).filter(|(number, _)| left.remove(number));
        let goes_on = results.all(|(number, summary)| done(number, Ok(summary), Origin::Branch));
        // Its branches and their guests end with it.
        let _ = child.kill().and_then(|()| child.wait());
        if !goes_on {
            return false;
        }
    }
    left.into_iter().all(|number| done(number, jobs[number].run(), Origin::Start))
}

fn start(jobs: &[Job]) -> Option<Child> {
    let mut lines = String::new();
    for job in jobs {
        let command = job.command().ok()?;
        let words: Option<Vec<_>> = command.get_args().map(|word| word.to_str()).collect();
        lines += &(serde_json::to_string(&words?).ok()? + "\n");
    }
    let mut command = program::again().ok()?;
    end_with_parent(&mut command);
    command.arg("branches").env(search::COMMAND, &*COMMAND);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().ok()?;
    // If the child has not got all lines, it leaves these runs out.
    let _ = child.stdin.take().expect("it is piped").write_all(lines.as_bytes());
    Some(child)
}

/// Returns how many of `count` runs each of the parallel jobs is to take at a time. Only runs with guests can branch.
pub fn share(count: usize, jobs: NonZeroUsize, has_programs: bool) -> usize {
    if has_programs { count.div_ceil(jobs.get()).max(1) } else { 1 }
}
