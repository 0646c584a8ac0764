//! The programs of a scenario, and the further rules for a scenario that has programs.
use std::path::{Path, PathBuf};

use crate::{
    fields::Fields,
    monitor::target::TARGETS,
    programs::{PROGRAMS_MAX, Pattern, ProgramOptions},
};

/// The scenario fields that configure the simulator's own clients. Those clients do not run in a scenario with
/// programs.
const OF_CLIENTS: [&str; 3] = ["workload", "calls", "bounds"];
/// The names that programs may not have, because reports use them for other things.
const SUBJECTS: [&str; 7] = ["run", "fault", "operator", "network", "check", "test", "localhost"];

#[derive(Debug, Clone, Default)]
pub struct ProgramList {
    pub all: Vec<ProgramOptions>,
    pub patterns: Vec<Pattern>,
    /// The folder against which relative paths are resolved, if the scenario sets one.
    folder: Option<PathBuf>,
    /// The folder of the scenario's file. `None` if it has no file.
    pub(super) own_folder: Option<PathBuf>,
}

impl ProgramList {
    pub(super) fn read(fields: &mut Fields, run_ms: u64) -> ProgramList {
        let mut names: Vec<String> = Vec::new();
        let doc = "Each entry runs an unchanged binary of yours on simulated machines beside the cluster. The program \
                   reaches the members at `n1:2379`, `n2:2379` and so on. Programs take the place of the simulator's \
                   own clients.";
        let all = fields.tables("programs", doc, 1, |fields| {
            let program = ProgramOptions::read(fields);
            let is_reserved = TARGETS.iter().map(|(name, _)| name).chain(&SUBJECTS).any(|name| *name == program.name);
            if is_reserved {
                fields.wrong("name", "this name is reserved for a target of faults or for reports; choose another one");
            } else if let Some(taken) = program.names().iter().find(|name| names.contains(name)) {
                fields
                    .wrong("name", format!("another program has the name {taken:?} already; expected one of its own"));
            }
            if program.start_ms.max as u64 >= run_ms {
                fields.wrong("start_ms", format!("expected less than run_ms = {run_ms}"));
            }
            names.extend(program.names());
            Some(program)
        });
        if all.iter().map(|program| program.count).sum::<u64>() > PROGRAMS_MAX {
            fields.wrong("programs", format!("expected at most {PROGRAMS_MAX} machines in all"));
        }
        for name in OF_CLIENTS.into_iter().filter(|name| !all.is_empty() && fields.is_set(name)) {
            fields.wrong(name, "programs replace the simulator's own clients, which this field is for; remove it");
        }
        let patterns = Pattern::read_all(fields, &names);
        let folder_doc = "The relative paths in `programs.command` and `programs.files` start at this folder, which is \
            itself relative to the working directory. By default they start at the folder of the scenario file. A \
            repro file sets this field, because the file is not saved next to its scenario.";
        let folder = fields.text("folder", folder_doc, false).map(PathBuf::from);
        ProgramList { all, patterns, folder, own_folder: None }
    }

    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// The names of the programs and of their machines.
    pub fn names(&self) -> Vec<String> {
        self.all.iter().flat_map(ProgramOptions::names).collect()
    }

    pub fn folder(&self) -> &Path {
        self.folder.as_deref().or(self.own_folder.as_deref()).unwrap_or(Path::new("."))
    }

    /// # Errors
    /// Fails if a program or one of its files does not exist, or if no guest can run on this machine.
    pub fn check_launch(&self) -> Result<(), String> {
        let advice = self.folder.as_ref().map_or(String::new(), |folder| {
            format!(
                ". Its paths start at folder = {folder:?}, relative to the working directory; change either of them"
            )
        });
        for program in &self.all {
            let files = (1..=program.count).try_for_each(|number| program.files(number, self.folder()).map(drop));
            let found = program.program(self.folder()).and(files);
            found.map_err(|why| format!("{} does not start: {why}{advice}", program.name))?;
        }
        let Some(first) = self.all.first() else { return Ok(()) };
        detcd_guest::check_host().map_err(|error| format!("{} {error}", first.name))
    }
}
