//! `detcd-bench` measures etcd-compatible servers and compares several of them.
//!
//! ```text
//! detcd-bench load     measures running servers with a closed loop of clients
//! detcd-bench compare  starts clusters of several binaries, one after the other, and compares them in a table
//! detcd-bench turns    runs the clusters at once and loads them in short turns, which shows small differences
//! detcd-bench large    compares binaries with much data in a single member
//! detcd-bench growth   compares the memory of a key, a watch and a lease, at two sizes
//! detcd-bench hostile  attacks clusters, and measures what ordinary clients notice
//! detcd-bench sim      measures the speed of the simulator
//! ```
//!
//! Each module may use only the modules that are listed before it:
//!
//! - `measure` reads `/proc` and keeps latencies, and `report` writes the table.
//! - `client` connects to servers, and `cluster` runs them.
//! - `workload` defines ordinary calls, `load` repeats them, and `attack` makes expensive ones.
//! - `floor` is a server that does only what no store can avoid.
//! - `cli` reads the command line, and `commands` compares binaries.
//!
//! The exit code is 0 for success, 1 for a failure and 64 for a wrong command line. An error is one line on stderr.
mod attack;
mod cli;
mod client;
mod cluster;
mod commands;
mod floor;
mod load;
mod measure;
mod report;
mod workload;

use std::{io, process::ExitCode};

use tokio::signal::unix::{SignalKind, signal};

use crate::{
    attack::burn,
    cli::Command,
    commands::{amplification, compare, growth, hostile, large, peaks, simulation, turns},
};

// Use a fast allocator, because the benchmark's clients compete with the servers for this machine's CPUs.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum Failure {
    #[error("{0}")]
    Usage(String),
    #[error("{0}")]
    Run(String),
}

impl Failure {
    /// Prefixes the message with the place where the failure happened.
    fn at(self, place: impl std::fmt::Display) -> Failure {
        match self {
            Failure::Usage(what) => Failure::Usage(format!("{place}: {what}")),
            Failure::Run(what) => Failure::Run(format!("{place}: {what}")),
        }
    }
}

fn main() -> ExitCode {
    let result = match cli::parse(std::env::args_os()) {
        _ if floor::is_member() => run(floor::serve()),
        Ok(Command::Help(text)) => {
            print!("{text}");
            Ok(())
        }
        Ok(command) => run(dispatch(command)),
        Err(failure) => Err(failure),
    };
    let Err(failure) = result else { return ExitCode::SUCCESS };
    eprintln!("detcd-bench: {failure}");
    match failure {
        Failure::Usage(_) => ExitCode::from(64),
        Failure::Run(_) => ExitCode::FAILURE,
    }
}

/// Runs everything in one thread, because a second one would take a core from the servers.
fn run(work: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Failure::Run(format!("cannot start the runtime: {error}")))?;
    runtime.block_on(async {
        tokio::select! {
            biased;
            stopped = stop_signal() => {
                stopped.map_err(|error| Failure::Run(format!("cannot listen for signals: {error}")))?;
                // Dropping the benchmark's future kills the members and removes their directories.
                Err(Failure::Run("stopped by a signal; no report was written".into()))
            }
            result = work => result,
        }
    })
}

async fn dispatch(command: Command) -> Result<(), Failure> {
    match command {
        Command::Help(_) => unreachable!("answered by main"),
        Command::Load(options) => load::command(&options.plan, options.json).await,
        Command::Compare(options) => compare::command(&options).await,
        Command::Turns(options) => turns::command(&options).await,
        Command::Large(options) if options.peaks => peaks::command(&options).await,
        Command::Large(options) if options.amplification => amplification::command(&options).await,
        Command::Large(options) => large::command(&options).await,
        Command::Growth(options) => growth::command(&options).await,
        Command::Hostile(options) => hostile::command(&options).await,
        Command::Attack(options) => attack::command(&options).await,
        Command::Burn { cores } => burn::command(&cores),
        Command::Sim(options) => simulation::command(&options),
    }
}

async fn stop_signal() -> io::Result<()> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        biased;
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
    }
    Ok(())
}
