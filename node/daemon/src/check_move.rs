//! `detcd check-move FLAGS`: prints what would go wrong if detcd took the place of the running etcd with these flags.
use std::{
    fs,
    io::{self, Write},
    process::ExitCode,
    sync::Arc,
};

use detcd_node::upkeep::{move_check, move_check::Finding};
use detcd_os::{cgroups, threads::SystemThreads, tls::Tls};

use crate::{flags::Flags, host};

/// The limit on open files to assume. Its value hardly matters, because this command accepts no connections.
const FILES_MAX: u64 = 1_024;

/// Runs the check and prints its findings. A problem that the check finds gives a failing exit code. An `Err` means
/// that the check could not be run or printed.
pub fn run(flags: Flags) -> Result<ExitCode, String> {
    let tls = Tls::load(&flags.tls)?;
    let no_runtime = |error| format!("cannot start the runtime: {error}; check the limits on threads and files");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(no_runtime)?;
    let threads = SystemThreads::start(0).map_err(no_runtime)?;
    let found = runtime.block_on(async {
        let host = host::real(tls, FILES_MAX, threads, Arc::default(), &flags.config, false);
        move_check::check(&flags.config, &host, memory_bytes()).await
    });
    let findings: Vec<_> = flags.warnings.into_iter().map(Finding::Warning).chain(found).collect();
    let is_safe = !findings.iter().any(|finding| matches!(finding, Finding::Problem(_)));
    let verdict = if is_safe { "detcd can take this member's place" } else { "do not move this member yet" };
    let lines: String = findings.iter().map(line).collect();
    writeln!(io::stdout(), "{lines}{verdict}").map_err(|error| format!("cannot write to standard output: {error}"))?;
    Ok(if is_safe { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn line(finding: &Finding) -> String {
    match finding {
        Finding::Fine(text) => format!("ok       {text}\n"),
        Finding::Warning(text) => format!("warning  {text}\n"),
        Finding::Problem(text) => format!("PROBLEM  {text}\n"),
    }
}

/// Returns the machine's memory, or less if a cgroup limits this process.
fn memory_bytes() -> Option<u64> {
    let text = fs::read_to_string("/proc/meminfo").ok()?;
    let kibibytes = text.lines().find_map(|line| line.strip_prefix("MemTotal:")?.trim().strip_suffix(" kB"))?;
    let machine = kibibytes.parse::<u64>().ok()? << 10;
    Some(cgroups::memory().map_or(machine, |limited| limited.max.min(machine)))
}
