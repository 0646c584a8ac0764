//! Saves the processes of a guest at one moment of a run, so that a debugger can open them.
use std::{fs, path::Path, time::Duration};

use detcd_engine::{
    report,
    runner::{self, Plan},
};
use detcd_history::{Event, Nanos, ProgramEvent};
use detcd_programs::{Cores, is_panic};
use detcd_sim_core::{run::Run, scenario::programs::without_pod};

/// # Errors
/// Fails unless a program runs on a machine with this name.
pub fn check_machine(plan: &Plan, machine: &str) -> Result<(), String> {
    let machines = Vec::from_iter(plan.scenario.programs.machines().into_keys());
    match &machines[..] {
        [] => Err("--core saves the processes of a program, and this scenario has no programs".into()),
        _ if machines.iter().any(|name| name == without_pod(machine)) => Ok(()),
        _ => Err(format!("--core {machine}: no program has this machine; expected one of {}", machines.join(", "))),
    }
}

/// Returns the time at which a panic of this machine has begun just before a failure. Its stack is gone afterwards.
pub fn start_of_panic(run: &Run, machine: &str, failure: Nanos) -> Option<Nanos> {
    const PANIC_NS_MAX: u64 = 100_000_000;
    let recent = run.history.iter().filter(|it| it.at <= failure && failure.0 - it.at.0 < PANIC_NS_MAX);
    let mut lines = recent.filter_map(|it| match &it.event {
        Event::Program { program, what: ProgramEvent::Printed { line } } if **program == *machine => {
            Some((it.at, line))
        }
        _ => None,
    });
    lines.find(|(_, line)| is_panic(line)).map(|(at, _)| at)
}

/// Repeats the run, saves the processes of the machine below `runs`, and prints how to open them.
///
/// # Errors
/// Fails if nothing was saved.
pub fn save(plan: &Plan, run: &Run, machine: &str, at: Nanos, runs: &Path) -> Result<(), String> {
    let folder = runs.join(format!("cores-{machine}"));
    let failed = |error| format!("--core: cannot write {}: {error}", folder.display());
    if folder.exists() {
        fs::remove_dir_all(&folder).map_err(failed)?;
    }
    // A core file has all the secrets of its process, so it must not get into a commit.
    report::create_ignored(&folder).map_err(failed)?;
    let mut plan = plan.repeating(&run.spins);
    plan.debugging.cores =
        Some(Cores { machine: machine.into(), at: Duration::from_nanos(at.0), folder: folder.clone() });
    let again = runner::run(&plan, &|_| {});
    let files = fs::read_dir(&folder).map_err(failed)?.flatten().map(|entry| entry.path());
    let mut texts: Vec<_> = files.filter(|path| path.extension().is_some_and(|it| it == "txt")).collect();
    texts.sort_by_key(|path| (path.as_os_str().len(), path.clone()));
    if texts.is_empty() {
        return Err(format!("--core {machine}: no process runs there at {at}; choose another moment with --at"));
    }
    println!("These commands open the processes of {machine} as they are at {at}:");
    for path in texts {
        let text = fs::read_to_string(&path).map_err(failed)?;
        fs::remove_file(path).map_err(failed)?;
        println!("\n{}", text.trim_end().replace('\n', "\n  "));
    }
    if again.hash != run.hash {
        println!("\nTHIS RUN DOES NOT REPEAT, so the processes may be from a run that went differently.");
    }
    Ok(())
}
