//! Gives the parts of the control plane and the steps their commands.
use std::path::Path;

use detcd_kubernetes::launch::{self, Launch};
use detcd_sim_core::scenario::programs::{Binaries, KubernetesOptions, ProgramOptions, absolute};

/// Returns [`KubernetesOptions::programs`] with their commands. Fails if a binary or a manifest does not exist.
pub fn of(options: &KubernetesOptions, has_pods: bool, folder: &Path) -> Result<Vec<ProgramOptions>, String> {
    let Binaries { api_server, kubectl, manager } = options.binaries(folder)?;
    let api_server = launch::api_server(&api_server, &kubectl, has_pods, &options.api_server_flags);
    let manager = manager.map(|manager| launch::controller_manager(&manager, has_pods, &options.manager_flags));
    let complete = |(Launch { command, texts }, program)| ProgramOptions { command, texts, ..program };
    let mut programs = options.programs().into_iter();
    let mut all = Vec::from_iter([api_server].into_iter().chain(manager).zip(programs.by_ref()).map(complete));
    for (step, program) in options.steps.iter().zip(programs) {
        let words = step.words(folder)?;
        all.push(match step.is_test() {
            true => of_test(ProgramOptions { command: words, ..program }, &kubectl, folder),
            false => complete((launch::kubectl(&kubectl, &words), program)),
        });
    }
    Ok(all)
}

fn of_test(mut test: ProgramOptions, kubectl: &str, folder: &Path) -> ProgramOptions {
    if test.command[0] == "kubectl" {
        test.command[0] = kubectl.into();
    }
    test.env.entry("PATH".into()).or_insert(path_with(kubectl.as_ref()));
    // A guest sees a temporary folder of the host only if its command or one of its variables names that.
    test.env.insert("PWD".into(), absolute(folder));
    ProgramOptions { directory: Some(absolute(folder)), ..test }
}

/// Returns a `PATH` that begins with the folder of this program.
pub fn path_with(program: &Path) -> String {
    format!("{}:/usr/local/bin:/usr/bin:/bin", program.parent().unwrap_or(program).display())
}
