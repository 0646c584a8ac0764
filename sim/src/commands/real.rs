//! `real`: one scenario against real processes.
use std::{
    env, fs,
    os::unix::{fs::PermissionsExt, process::CommandExt},
    path::{Path, PathBuf},
    process::{self, Command},
    time::Instant,
};

use detcd_engine::{
    report::{RunResult, Summary, program},
    runner::Plan,
};

use super::{
    common::{load_scenario, usage_error},
    run::Results,
};
use crate::real;

/// Run one scenario against real detcd or etcd processes, in real time
///
/// Each member runs in its own network namespace. That needs the programs ip, unshare, nsenter and prlimit, but not
/// root. The data and logs go to $TMPDIR, and are kept unless the run passes. The supported faults are kill, stop,
/// pause, partition, disk_full, io_error on writes, and power_loss, which only kills the process.
///
/// With --guests, the same binary runs on the simulated network and clocks instead, so a seed repeats its run. A
/// power loss then also takes a part of what the member has not synced.
#[derive(clap::Args)]
#[command(after_help = "Exit codes:\n  \
    0  the run holds: no checker found a violation\n  \
    1  a checker found a violation, or a member exited by itself\n  \
    2  undecided: a checker could not decide, or too little happened to prove anything")]
pub struct Args {
    /// The scenario file, or the name of a built-in scenario
    scenario: PathBuf,
    /// The server binary that each member runs. It must accept the flags of etcd 3.4 or later
    #[arg(long, value_name = "PATH")]
    binary: PathBuf,
    /// Run the binary inside the simulation. This needs Linux on x86-64 instead of namespaces
    #[arg(long)]
    guests: bool,
    /// The seed, which decides the faults and the calls. Without --guests, the members' timing still differs from run
    /// to run
    #[arg(long, default_value_t = 1)]
    seed: u64,
    #[command(flatten)]
    results: Results,
    /// This process has its namespaces already
    #[arg(long, hide = true)]
    inside: bool,
}

pub fn main(args: &Args) -> u8 {
    let mut scenario = match load_scenario(&args.scenario) {
        Ok(scenario) => scenario,
        Err(code) => return code,
    };
    // Real members report no events.
    scenario.expect.must_observe.clear();
    run(args, &Plan { bug: None, ..Plan::new(scenario, args.seed) }).unwrap_or_else(usage_error)
}

fn run(args: &Args, plan: &Plan) -> Result<u8, String> {
    let file = args.scenario.display().to_string();
    let lacking = real::lacking(&plan.scenario);
    if !lacking.is_empty() {
        return Err(format!(
            "{file}: only simulated members have {}; remove that from a copy of the scenario",
            lacking.join(", ")
        ));
    }
    let binary = fs::canonicalize(&args.binary).ok().filter(|path| is_program(path));
    let binary = binary.ok_or_else(|| format!("--binary {}: expected an executable file", args.binary.display()))?;
    let binary = real::Binary::new(binary);
    let words = format!("{} --binary {}", program::quote(&file), program::quote(args.binary.display()));
    let command = format!("{} real {words} --seed {}", program::name(), args.seed);
    if args.guests {
        let began = Instant::now();
        let run = real::run_guests(plan, &binary);
        let mut summary = Summary {
            command: Some(command + " --guests"),
            options: " --real --guests".into(),
            ..Summary::new(&file, plan, &run, began.elapsed())
        };
        args.results.print_and_save(plan, &run, &mut summary);
        return Ok(summary.result.exit_code());
    }
    if !args.inside {
        return Err(enter_namespaces());
    }
    let dir = env::temp_dir().join(format!("detcd-real-{}", process::id()));
    fs::create_dir(&dir).map_err(|error| format!("cannot create {}: {error}; set TMPDIR", dir.display()))?;
    let began = Instant::now();
    let run = real::run_processes(plan, &binary, &dir).map_err(|error| format!("cannot run the members: {error}"))?;
    let mut summary = Summary {
        command: Some(command),
        options: " --real".into(),
        is_real: true,
        ..Summary::new(&file, plan, &run, began.elapsed())
    };
    args.results.print_and_save(plan, &run, &mut summary);
    if summary.result == RunResult::Holds {
        let _ = fs::remove_dir_all(dir); // It is only a temporary directory, so an error does not matter.
    } else {
        eprintln!("the members' data and logs are in {}", dir.display());
    }
    Ok(summary.result.exit_code())
}

fn is_program(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
}

/// Replaces this process with one that runs as root in its own network namespace. Returns only if that fails.
fn enter_namespaces() -> String {
    let unshare = || {
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--net"]);
        command
    };
    let advice = "it needs unshare, and a kernel that allows user namespaces";
    match (unshare().arg("true").output(), env::current_exe()) {
        (Ok(trial), Ok(program)) if trial.status.success() => {
            let error = unshare().arg(program).args(env::args_os().skip(1)).arg("--inside").exec();
            format!("cannot start in a network namespace: {error}")
        }
        (Ok(trial), Ok(_)) => {
            format!("cannot create a network namespace: {}; {advice}", String::from_utf8_lossy(&trial.stderr).trim())
        }
        (Err(error), _) | (_, Err(error)) => format!("cannot create a network namespace: {error}; {advice}"),
    }
}
