//! Runs a failed seed again, to find out whether the command in the report really reproduces the failure.
//!
//! That command runs one seed in a new process, so this check does the same. A second run in this process would still
//! see the state that earlier seeds have left behind. The new process runs the test up to the same call of `Test`,
//! prints the trace of that run, and ends the test.
use std::{
    cell::Cell,
    env,
    io::{self, Read, Write},
    panic::resume_unwind,
    process::{Command, Stdio},
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

use detcd_engine::report::{event_lines, symptom::symptoms};
use detcd_sim_core::{monitor::recorder::guest_calls::is_same_event, run::Run};

use crate::{environment::Replay, shrink::Attempt};

/// The environment variable that tells a child process to repeat a run. A test may call `Test::run` or `Test::failure`
/// several times, and the value says which of these calls must print its trace.
const RERUN: &str = "DETCD_RERUN";
/// These two lines enclose a trace, because the test may print to standard output, too.
const BEGIN: &str = "\ndetcd-test: a trace begins\n";
const END: &str = "\ndetcd-test: the trace ends\n";
/// The most times that a failed run is repeated. Once is not enough, because a run that depends on a single random
/// choice often comes out the same by luck.
const ROUNDS_MAX: usize = 5;
/// The time limit for repeating a failed run. No further repetition begins once it has passed.
const ROUNDS_TIME: Duration = Duration::from_secs(2);
/// The child process that repeats a run may take as long as the test has taken so far, plus this extra time. It needs a
/// time limit because it may wait for something that its parent holds, such as a file lock.
const EXTRA_TIME: Duration = Duration::from_secs(60);

const CAUSES: &str = "\
The failure is real, but the command below may not show it, because the run depends on something that no seed decides.
These are the usual causes, in your code or in a dependency:
- `tokio::select!` without `biased;`, or several tasks that wait on one `tokio::sync::watch`
- `rand` 0.8 or older, or `fastrand`, without a seed of yours
- state that is kept from one seed to the next: a `static`, a file, or something that the test's closure has captured
- other threads or processes
- addresses in memory, or ids of processes, threads and tasks";

thread_local! {
    /// The latest call of `Test::run` or `Test::failure` in this thread. Each test has a thread of its own.
    static LATEST: Cell<Option<Call>> = const { Cell::new(None) };
}

/// A `Call` identifies one call of `Test::run` or `Test::failure`, because a test may make several.
#[derive(Clone, Copy)]
pub struct Call {
    /// Calls are counted from 1.
    number: u64,
    /// The test made its first call at this time.
    first: Instant,
}

/// A `Rerun` is the result of the attempt to reproduce a failure.
pub struct Rerun {
    pub is_same: bool,
    /// The last line of the failure report.
    pub summary: String,
    /// The report begins with this text if the second run was different.
    pub warning: Option<String>,
}

impl Call {
    pub fn next() -> Call {
        let call = match LATEST.get() {
            Some(latest) => Call { number: latest.number + 1, ..latest },
            None => Call { number: 1, first: Instant::now() },
        };
        LATEST.set(Some(call));
        call
    }

    /// Returns whether another process has started this one to repeat a run.
    pub fn is_repetition(self) -> bool {
        env::var_os(RERUN).is_some()
    }

    /// Prints the trace of `run` and ends the test, if a parent process has started this one to repeat this call. The
    /// test ends by unwinding, so that it can clean up.
    pub fn hand_over(self, run: &Run) {
        if env::var(RERUN).is_ok_and(|number| number == self.number.to_string()) {
            // Write to stdout directly, because libtest would capture `print!`. An error only means that the parent
            // process has stopped waiting.
            let _ = write!(io::stdout().lock(), "{BEGIN}{}{END}", trace(run));
            resume_unwind(Box::new("the run has been repeated"));
        }
    }

    pub fn run_again(self, failed: &Attempt, replay: &Replay) -> Rerun {
        if failed.run.is_thread_lost() {
            let summary = "not tried, because the run could not be stopped".to_owned();
            return Rerun { is_same: false, summary, warning: None };
        }
        let first = trace(&failed.run);
        let begun = Instant::now();
        let limit = EXTRA_TIME + 2 * self.first.elapsed();
        let mut rounds = 0;
        while rounds < ROUNDS_MAX && begun.elapsed() < ROUNDS_TIME {
            match replay.process().and_then(|command| self.trace_of(command, limit)) {
                Ok(second) if first_difference(&first, &second).is_none() => rounds += 1,
                Ok(second) => return Rerun::compare(&first, &second, "alone in a new process"),
                Err(why) => {
                    let second = trace(&Attempt::new(failed.plan.clone()).run);
                    let rerun = Rerun::compare(&first, &second, "in this process");
                    return Rerun { summary: format!("{}; the command is not proven: {why}", rerun.summary), ..rerun };
                }
            }
        }
        let summary = format!("the same run alone in a new process, {rounds} of {rounds} times");
        Rerun { is_same: true, summary, warning: None }
    }

    fn trace_of(self, mut command: Command, limit: Duration) -> Result<String, String> {
        command.env(RERUN, self.number.to_string()).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut process = command.spawn().map_err(|error| format!("the test's program does not start: {error}"))?;
        let mut pipe = process.stdout.take().expect("it was asked for");
        let (sender, receiver) = mpsc::channel();
        thread::spawn(move || {
            let mut bytes = Vec::new();
            let _ = pipe.read_to_end(&mut bytes); // A read error shows later, as a trace without its last line.
            let _ = sender.send(bytes); // The receiver may have stopped waiting.
        });
        let output = receiver.recv_timeout(limit);
        // The process has already ended, unless the time limit was reached.
        let _ = process.kill().and_then(|()| process.wait());
        let output = output.map_err(|_| format!("a new process has not ended after {} s", limit.as_secs()))?;
        let output = String::from_utf8_lossy(&output);
        let trace = output.split_once(BEGIN).and_then(|(_, rest)| rest.split_once(END));
        let (trace, _) = trace.ok_or("with it, the test ends before it comes to this run")?;
        Ok(trace.to_owned())
    }
}

impl Rerun {
    fn compare(first: &str, second: &str, place: &str) -> Rerun {
        let Some((ours, theirs)) = first_difference(first, second) else {
            return Rerun { is_same: true, summary: format!("the same run {place}"), warning: None };
        };
        let result = second.lines().nth_back(1).unwrap_or_default();
        let warning = format!(
            "THIS RUN DOES NOT REPEAT. It was run again {place}, and then {result}\nThe first difference:\n  \
             this run  {ours}\n  again     {theirs}\n{CAUSES}"
        );
        Rerun { is_same: false, summary: format!("ANOTHER RUN {place}, see above"), warning: Some(warning) }
    }
}

fn first_difference<'a>(first: &'a str, second: &'a str) -> Option<(&'a str, &'a str)> {
    first.lines().zip(second.lines()).find(|(ours, theirs)| !is_same_event(ours, theirs))
}

/// Returns the run as text: a line for each event, then a line for the result and one for the hash. Those two final
/// lines ensure that one trace is never a prefix of another.
fn trace(run: &Run) -> String {
    let result = match symptoms(run).first() {
        // Only the first line of the message is used, because the rest is a backtrace.
        Some(symptom) => format!("it fails: {}", symptom.to_string().lines().next().unwrap_or_default()),
        None => "it passes".to_owned(),
    };
    // The system calls of guests (unchanged binaries) come first, because a difference between two runs shows there
    // before it shows in the events.
    let calls = run.guest_calls.kept.iter().map(ToString::to_string);
    let events = event_lines(&run.history).map(|line| line.replace('\n', " "));
    calls.chain(events).chain([result, format!("hash {:016x}", run.hash)]).collect::<Vec<_>>().join("\n")
}
