//! Runs a failure again, to see whether the command that is printed repeats it.
//!
//! That command runs one seed in a new process. So the check does the same: a second run in this process would still have the
//! state that earlier seeds have left. The new process runs the test up to the same call of `Test`, prints the trace of its run,
//! and ends the test.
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

use detcd_sim_core::{
    engine::runner::Run,
    report::{event_lines, symptom::symptoms},
};

use crate::{environment::Replay, shrink::Tried};

/// Is set in the new process. It has the number of the call that must print its trace.
const AGAIN: &str = "DETCD_AGAIN";
/// Before and after a trace, because the test may print, too.
const BEGIN: &str = "\ndetcd-test: a trace begins\n";
const END: &str = "\ndetcd-test: the trace ends\n";
/// One toss of a coin often repeats by luck. So a short run is repeated several times.
const ROUNDS_MAX: usize = 5;
/// No further round begins after this time.
const ROUNDS_TIME: Duration = Duration::from_secs(2);
/// The new process gets this time beyond that of the test so far. It may wait for something that this process holds.
const PATIENCE: Duration = Duration::from_secs(60);

const CAUSES: &str = "\
The failure is real, but the command below may not show it. Something that no seed decides has a part in the run. The usual causes,
in your code or in a dependency:
- `tokio::select!` without `biased;`, or several tasks that wait on one `tokio::sync::watch`
- `rand` 0.8 or older, or `fastrand`, without a seed of yours
- state that is kept from one seed to the next: a `static`, a file, or something that the test's closure has captured
- other threads or processes
- addresses in memory, or ids of processes, threads and tasks";

thread_local! {
    /// The latest call in this thread, which is that of one test.
    static LATEST: Cell<Option<Call>> = const { Cell::new(None) };
}

/// One call of `Test::run` or `Test::failure`. A test may make several.
#[derive(Clone, Copy)]
pub struct Call {
    /// From 1.
    number: u64,
    /// When the test made its first call.
    first: Instant,
}

/// What became of the attempt to repeat a failure.
pub struct Again {
    pub is_same: bool,
    /// For the end of the report.
    pub summary: String,
    /// For its top, if the second run was another one.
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

    /// Whether another process has started this one to repeat a run.
    pub fn is_repetition(self) -> bool {
        env::var_os(AGAIN).is_some()
    }

    /// Ends the test if another process waits for the run of this call. It unwinds, so that the test can clean up.
    pub fn hand_over(self, run: &Run) {
        if env::var(AGAIN).is_ok_and(|number| number == self.number.to_string()) {
            // `print!` would be captured. An error means that the other process has stopped waiting.
            let _ = write!(io::stdout().lock(), "{BEGIN}{}{END}", trace(run));
            resume_unwind(Box::new("the run has been repeated"));
        }
    }

    pub fn run_again(self, failed: &Tried, replay: &Replay) -> Again {
        if failed.run.is_thread_lost() {
            let summary = "not tried, because the run could not be stopped".to_owned();
            return Again { is_same: false, summary, warning: None };
        }
        let first = trace(&failed.run);
        let begun = Instant::now();
        let limit = PATIENCE + 2 * self.first.elapsed();
        let mut rounds = 0;
        while rounds < ROUNDS_MAX && begun.elapsed() < ROUNDS_TIME {
            match replay.process().and_then(|command| self.trace_of(command, limit)) {
                Ok(second) if second == first => rounds += 1,
                Ok(second) => return Again::compare(&first, &second, "alone in a new process"),
                Err(why) => {
                    let second = trace(&Tried::new(failed.plan.clone()).run);
                    let again = Again::compare(&first, &second, "in this process");
                    return Again { summary: format!("{}; the command is not proven: {why}", again.summary), ..again };
                }
            }
        }
        let summary = format!("the same run alone in a new process, {rounds} of {rounds} times");
        Again { is_same: true, summary, warning: None }
    }

    fn trace_of(self, mut command: Command, limit: Duration) -> Result<String, String> {
        command.env(AGAIN, self.number.to_string()).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut process = command.spawn().map_err(|error| format!("the test's program does not start: {error}"))?;
        let mut pipe = process.stdout.take().expect("it was asked for");
        let (sender, receiver) = mpsc::channel();
        thread::spawn(move || {
            let mut bytes = Vec::new();
            let _ = pipe.read_to_end(&mut bytes); // after an error the trace has no end
            let _ = sender.send(bytes); // the time may be over
        });
        let output = receiver.recv_timeout(limit);
        // It has ended already, unless the time is over.
        let _ = process.kill().and_then(|()| process.wait());
        let output = output.map_err(|_| format!("a new process has not ended after {} s", limit.as_secs()))?;
        let output = String::from_utf8_lossy(&output);
        let trace = output.split_once(BEGIN).and_then(|(_, rest)| rest.split_once(END));
        let (trace, _) = trace.ok_or("with it, the test ends before it comes to this run")?;
        Ok(trace.to_owned())
    }
}

impl Again {
    fn compare(first: &str, second: &str, place: &str) -> Again {
        let Some((ours, theirs)) = first.lines().zip(second.lines()).find(|(ours, theirs)| ours != theirs) else {
            return Again { is_same: true, summary: format!("the same run {place}"), warning: None };
        };
        let result = second.lines().nth_back(1).unwrap_or_default();
        let warning = format!(
            "THIS RUN DOES NOT REPEAT. It was run again {place}, and then {result}\nThe first difference:\n  \
             this run  {ours}\n  again     {theirs}\n{CAUSES}"
        );
        Again { is_same: false, summary: format!("ANOTHER RUN {place}, see above"), warning: Some(warning) }
    }
}

/// A line for each event, one for the result, and one for the hash. So a trace is never the beginning of another one.
fn trace(run: &Run) -> String {
    let result = match symptoms(run).first() {
        // The further lines are a backtrace.
        Some(symptom) => format!("it fails: {}", symptom.to_string().lines().next().unwrap_or_default()),
        None => "it passes".to_owned(),
    };
    // What a guest does differently shows first in its system calls.
    let calls = run.guest_calls.iter().map(ToString::to_string);
    let events = event_lines(&run.history).map(|line| line.replace('\n', " "));
    calls.chain(events).chain([result, format!("hash {:016x}", run.hash)]).collect::<Vec<_>>().join("\n")
}
