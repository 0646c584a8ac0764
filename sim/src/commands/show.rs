//! `show`: the state of the whole cluster at chosen moments of a run.
use std::{
    io::{self, BufRead, IsTerminal, Write},
    num::NonZeroUsize,
    path::PathBuf,
    str::FromStr,
    time::Duration,
};

use detcd_engine::{
    report::{moment::Moment, symptom::symptoms},
    runner,
};
use detcd_history::{Nanos, Stamped};
use detcd_oracle::describe::names::Names;

use super::{
    common::{ForkOptions, RUNS, RunOptions, jobs_or_cores, parse_moment, parse_time, usage_error},
    fork,
};
use crate::cores;

/// Show the state of every member, message, call and fault at one moment of a run
///
/// This repeats the run, which takes a few seconds at most. In a terminal it then asks you for further moments.
#[derive(clap::Args)]
#[command(after_help = "The exit code is 0 if the moment was shown, even if the run fails.")]
pub struct Args {
    #[command(flatten)]
    run: RunOptions,
    #[command(flatten)]
    changes: ForkOptions,
    /// The moment to show: a time such as 5.68s, or the number of an event
    ///
    /// The default is the first violation, or else the end of the run. The option can be repeated.
    #[arg(long, value_name = "EVENT|TIME")]
    at: Vec<Place>,
    /// Save the processes of this machine at that moment as core files, for gdb, Delve or py-spy
    ///
    /// The output has the commands that open them. The files of an earlier call are replaced. Of several --at,
    /// the last one counts.
    #[arg(long, value_name = "MACHINE", conflicts_with = "fork")]
    core: Option<String>,
    /// The folder in which --core saves its files, in a folder of their own
    #[arg(long, value_name = "DIR", default_value = RUNS)]
    runs: PathBuf,
    /// Find out which faults the failure needs, by continuing the run from that moment in several ways
    ///
    /// The run is continued without each fault that is active or starts later, without all of them, and with different
    /// latencies. A fault is reported as needed if the failure never occurs without it, in enough runs to rule out
    /// chance.
    #[arg(long)]
    fork: bool,
    /// How many runs of --fork are executed in parallel. The default is one for each core
    #[arg(long, requires = "fork")]
    jobs: Option<NonZeroUsize>,
    /// Start no more runs for --fork after this time, such as 90s or 5m
    #[arg(long, default_value = "100s", value_name = "TIME", value_parser = parse_time)]
    time: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Place {
    Event(u64),
    Time(Nanos),
    /// Moves forward by this many events, or backward if the number is negative.
    Step(i64),
}

impl FromStr for Place {
    type Err = String;

    fn from_str(text: &str) -> Result<Place, String> {
        if text.starts_with(['+', '-'])
            && let Ok(events) = text.parse()
        {
            return Ok(Place::Step(events));
        }
        let time = parse_moment(text).map(|time| Place::Time(Nanos(time.as_nanos() as u64)));
        time.or_else(|_| text.parse().map(Place::Event))
            .map_err(|_| "expected a time such as 5.68s, or the number of an event".to_owned())
    }
}

impl Place {
    /// Returns the number of events up to and including this place in the history. `shown` is that number for the place
    /// that was shown last, and a `Step` is relative to it.
    fn count(self, history: &[Stamped], shown: usize) -> usize {
        match self {
            Place::Event(number) => history.partition_point(|event| event.sequence <= number),
            Place::Time(time) => history.partition_point(|event| event.at <= time),
            Place::Step(events) => shown.saturating_add_signed(events as isize).clamp(1, history.len()),
        }
    }
}

pub fn main(args: &Args) -> u8 {
    let plan = match args.run.plan().and_then(|plan| args.changes.apply(&args.run, plan)) {
        Ok(plan) => plan,
        Err(code) => return code,
    };
    if let Some(Err(error)) = args.core.as_ref().map(|machine| cores::check_machine(&plan, machine)) {
        return usage_error(error);
    }
    let run = runner::run(&plan, &|_| {});
    let Some(last) = run.history.last() else { return usage_error("the run has no events") };
    let violation = symptoms(&run).first().and_then(|first| first.event).unwrap_or(last).sequence;
    let places = if args.at.is_empty() { vec![Place::Event(violation)] } else { args.at.clone() };
    let names = Names::new(&run.history);
    let mut shown = 0;
    let mut show = |place: Place| {
        shown = place.count(&run.history, shown);
        if let Place::Time(time) = place {
            println!("at {time}; this is the last event before it:");
        }
        println!("{}", names.apply(&Moment::after(&run.history[..shown]).to_string()));
        shown
    };
    let mut count = 0;
    places.iter().for_each(|place| count = show(*place));
    if run.is_thread_lost() {
        let code =
            if args.fork { usage_error("--fork cannot continue a run that hangs or needs too much memory") } else { 0 };
        std::process::exit(i32::from(code)); // The simulation's thread cannot be ended in any other way.
    }
    let from = run.history[..count].last().map_or(Nanos(0), |event| event.at);
    if let Some(machine) = &args.core {
        let at = match args.at.last() {
            Some(Place::Time(time)) => *time,
            Some(_) => from,
            None => cores::start_of_panic(&run, machine, from).unwrap_or(from),
        };
        return cores::save(&plan, &run, machine, at, &args.runs).map_or_else(usage_error, |()| 0);
    }
    if args.fork {
        if let Err(error) = fork::compare(&args.run, &plan, &run, from, jobs_or_cores(args.jobs), args.time) {
            return usage_error(error);
        }
    } else if io::stdin().is_terminal() && io::stdout().is_terminal() {
        ask(|place| {
            show(place);
        });
    }
    0
}

/// Repeatedly prompts the user for a moment of the run and passes it to `show`. An empty line ends the loop.
fn ask(mut show: impl FnMut(Place)) {
    let mut lines = io::stdin().lock().lines();
    loop {
        print!("next moment (5.68s, an event, +1 or -100 events; empty to end): ");
        let _ = io::stdout().flush(); // The terminal may be gone.
        match lines.next() {
            Some(Ok(line)) if !line.trim().is_empty() => match line.trim().parse() {
                Ok(place) => show(place),
                Err(error) => println!("{error}"),
            },
            _ => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_moment_is_a_time_or_an_event() {
        assert_eq!("5.68s".parse(), Ok(Place::Time(Nanos(5_680_000_000))));
        assert_eq!("12".parse(), Ok(Place::Event(12)));
        assert_eq!("-7".parse(), Ok(Place::Step(-7)));
        for wrong in ["", "s", "-1s", "5.68", "nans", "x"] {
            assert!(wrong.parse::<Place>().is_err(), "{wrong}");
        }
    }
}
