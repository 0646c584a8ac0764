//! `bench`: a run for measuring the speed of the simulation.
use std::time::Instant;

use detcd_engine::{
    report::Summary,
    runner::{self, Plan, Recording},
};
use detcd_sim_core::scenario::Scenario;

/// Measure the simulator's speed on a cluster without faults
///
/// The result is one line of JSON. To compare two builds, measure the CPU time of this process.
#[derive(clap::Args)]
#[command(after_help = "Exit codes:\n  \
    0  the run finished\n  \
    1  the run was aborted\n\n\
    With the load `calls` and `--recording checked`, the exit codes are those of `run`.")]
pub struct Args {
    /// The load on the cluster
    #[arg(value_enum)]
    load: Load,
    /// How long the run is, in simulated seconds
    #[arg(long, default_value_t = 600, value_parser = clap::value_parser!(u64).range(60..=86_000))]
    seconds: u64,
    /// The seed of the run
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Whether the run's events are kept and checked. Compare the values to see what each step costs
    #[arg(long, value_enum, default_value = "checked")]
    recording: Recording,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Load {
    /// Three members without clients
    Idle,
    /// Three members and clients that make 100 calls per second, with all checkers
    Calls,
}

pub fn main(args: &Args) -> u8 {
    let plan = Plan { recording: args.recording, ..Plan::new(scenario(args), args.seed) };
    let started = Instant::now();
    let run = runner::run(&plan, &|_| {});
    let summary = Summary::new(&format!("{:?}", args.load).to_lowercase(), &plan, &run, started.elapsed());
    println!("{}", serde_json::to_string(&summary).expect("a summary can be written as JSON"));
    let code = match args.load {
        Load::Calls if args.recording == Recording::Checked => summary.result.exit_code(),
        // Without calls or checkers, nothing is checked and the result is always undecided.
        _ => u8::from(run.abort.is_some()),
    };
    std::mem::forget(run); // The process is about to exit, so freeing the memory piece by piece would only take time.
    code
}

fn scenario(args: &Args) -> Scenario {
    let text = format!("claim = \"It runs.\"\nrun_ms = {}\nrecovery_phase_ms = 5_000", args.seconds * 1_000);
    let mut scenario = Scenario::parse("bench", &text).expect("this scenario is valid");
    if args.load == Load::Idle {
        (scenario.workload.clients, scenario.workload.watchers) = (0, 0);
    }
    scenario
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The published benchmark figures were measured with this load, so it must not change unnoticed.
    #[test]
    fn the_load_of_calls_is_100_calls_per_second_on_three_members() {
        let scenario = scenario(&Args { load: Load::Calls, seconds: 60, seed: 1, recording: Recording::Checked });
        let (cluster, workload) = (scenario.cluster, scenario.workload);
        assert_eq!((cluster.nodes, workload.ops_per_second, workload.watchers), (3, 100, 2));
        assert!(scenario.faults.is_empty());
    }
}
