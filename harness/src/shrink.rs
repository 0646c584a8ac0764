//! Leaves faults out of a run that failed, as long as it fails in the same way.
use std::time::{Duration, Instant};

use detcd_sim_core::{
    engine::{
        runner,
        runner::{Plan, Run},
    },
    history::failure::Failure,
    report::{delta_debugging::minimise, repro::Repro, symptom::symptoms},
};

/// How long this may take. The failure is already there.
const TIME: Duration = Duration::from_secs(15);

/// In place of tokio's advice to enable input and output, which is wrong here.
const REAL_SOCKET: &str = "the program opens a real socket, as `Client::connect` and `TcpListener::bind` do. A closure of \
                           `World::start` has none: give its client `network.default_channel()`. Or run the program's binary as it \
                           is, with `World::start_command`";

/// A run, and how long it took.
pub struct Tried {
    pub plan: Plan,
    pub run: Run,
    pub wall: Duration,
}

impl Tried {
    pub fn new(plan: Plan) -> Tried {
        let begun = Instant::now();
        let mut run = runner::run(&plan, &|_| {});
        if let Some(abort) = run.abort.as_mut().filter(|abort| abort.text.contains("IO is disabled")) {
            let backtrace = abort.text.find('\n').unwrap_or(abort.text.len());
            abort.text.replace_range(..backtrace, REAL_SOCKET);
        }
        Tried { plan, run, wall: begun.elapsed() }
    }

    fn failure(&self) -> Option<Failure> {
        symptoms(&self.run).first().map(|symptom| symptom.failure())
    }
}

pub struct Shrunk {
    pub smallest: Tried,
    /// How many of the scenario's faults the failure does without.
    pub left_out: usize,
}

pub fn leave_out_faults(failed: Tried) -> Shrunk {
    let repro = Repro::of_run(&failed.plan, &failed.run).filter(|_| !failed.run.is_thread_lost());
    let Some(repro) = repro else { return Shrunk { smallest: failed, left_out: 0 } };
    let (failure, program, ends) = (failed.failure(), failed.plan.program.clone(), Instant::now() + TIME);
    let mut smallest = failed;
    let mut fails = |repro: &Repro| {
        let Some(scenario) = repro.scenario().ok().filter(|_| Instant::now() < ends) else { return false };
        let plan = Plan::new(scenario, repro.found.seed);
        let tried = Tried::new(Plan { program: program.clone(), ..plan });
        let fails = tried.failure() == failure;
        if fails {
            smallest = tried;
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
