//! Removes faults from a failed run for as long as the run still fails in the same way.
use std::time::{Duration, Instant};

use detcd_engine::{
    report::{delta_debugging::minimise, repro::Repro, symptom::symptoms},
    runner::{self, Plan},
};
use detcd_history::failure::Failure;
use detcd_sim_core::run::Run;

/// Shrinking stops after this time, because the user is waiting for a failure that has already been found.
const TIME: Duration = Duration::from_secs(15);

/// This text replaces tokio's advice to enable I/O, which would be wrong here.
const REAL_SOCKET: &str = "the program opens a real socket, as `Client::connect` and `TcpListener::bind` do. A closure \
                           of `World::start` has none: give its client `network.default_channel()`. Or run the \
                           program's binary as it is, with `World::start_command`";

/// An `Attempt` is a finished run, together with its plan and the real time that it took.
pub struct Attempt {
    pub plan: Plan,
    pub run: Run,
    pub wall: Duration,
}

impl Attempt {
    pub fn new(plan: Plan) -> Attempt {
        let begun = Instant::now();
        let mut run = runner::run(&plan, &|_| {});
        if let Some(abort) = run.abort.as_mut().filter(|abort| abort.text.contains("IO is disabled")) {
            let backtrace = abort.text.find('\n').unwrap_or(abort.text.len());
            abort.text.replace_range(..backtrace, REAL_SOCKET);
        }
        Attempt { plan, run, wall: begun.elapsed() }
    }

    fn failure(&self) -> Option<Failure> {
        symptoms(&self.run).first().map(|symptom| symptom.failure())
    }
}

pub struct Shrunk {
    pub smallest: Attempt,
    /// The number of the scenario's faults that were removed because the failure occurs without them.
    pub left_out: usize,
}

pub fn leave_out_faults(failed: Attempt) -> Shrunk {
    let repro = Repro::of_run(&failed.plan, &failed.run).filter(|_| !failed.run.is_thread_lost());
    let Some(repro) = repro else { return Shrunk { smallest: failed, left_out: 0 } };
    let failure = failed.failure();
    let program = failed.plan.program.clone();
    let ends = Instant::now() + TIME;
    let mut smallest = failed;
    let mut fails = |repro: &Repro| {
        let Some(scenario) = repro.scenario().ok().filter(|_| Instant::now() < ends) else { return false };
        let plan = Plan::new(scenario, repro.found.seed);
        let attempt = Attempt::new(Plan { program: program.clone(), ..plan });
        let fails = attempt.failure() == failure;
        if fails {
            smallest = attempt;
        }
        fails
    };
    let mut injected = repro.clone();
    injected.faults.retain(|planned| !repro.found.idle.contains(&planned.id.to_string()));
    let all = repro.faults.len();
    let begin = if injected.faults.len() < all && fails(&injected) { injected } else { repro };
    let left = minimise(begin.faults.clone(), ends, |candidates| {
        candidates.iter().position(|faults| fails(&Repro { faults: faults.clone(), ..begin.clone() }))
    });
    Shrunk { smallest, left_out: all - left.len() }
}
