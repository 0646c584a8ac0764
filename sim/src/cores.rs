//! Saves the processes of a guest at one moment of a run, so that a debugger can open them.
use std::{fs, path::Path, time::Duration};

use detcd_engine::{
    report,
    runner::{self, Plan},
};
use detcd_history::Nanos;
use detcd_programs::Cores;
use detcd_sim_core::run::Run;

/// # Errors
/// Fails unless a program runs on a machine with this name.
pub fn check_machine(plan: &Plan, machine: &str) -> Result<(), String> {
    let machines = Vec::from_iter(plan.scenario.programs.machines().into_keys());
    match &machines[..] {
        [] => Err("--core saves the processes of a program, and this scenario has no programs".into()),
        _ if machines.iter().any(|name| name == machine) => Ok(()),
        _ => Err(format!("--core {machine}: no program has this machine; expected one of {}", machines.join(", "))),
    }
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
    for text in texts {
        let text = fs::read_to_string(text).map_err(failed)?;
        println!("\n{}", text.trim_end().replace('\n', "\n  "));
    }
    if again.hash != run.hash {
        println!("\nTHIS RUN DOES NOT REPEAT, so the processes may be from a run that went differently.");
    }
    Ok(())
}
