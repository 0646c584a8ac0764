//! The programs of a scenario, and the further rules for a scenario that has programs. This module only reads
//! them, and `detcd-programs` runs them.
mod checks;
mod history;
mod kubernetes;
mod launch;
mod options;
mod search;
mod spins;
mod steps;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    path::{Path, PathBuf},
};

pub use detcd_anomalies::Claims;
pub use detcd_guest::{User, cpu_features, hash_file, hash_with_mode};

pub use self::{
    checks::{KeyCheck, Meaning, Pattern},
    kubernetes::{API_SERVER, Binaries, KubernetesOptions, MANAGER},
    launch::absolute,
    options::{OnExit, ProgramOptions, is_host_name},
    search::{Compare, Search, SearchedKind},
    spins::MachineSpin,
    steps::Step,
};
use crate::{
    fields::{ANY_POD, Fields, spelling},
    monitor::target::{Role, TARGETS},
};

/// The maximum number of machines for the programs of a run. The client numbers of these machines are below this value.
pub const PROGRAMS_MAX: u64 = 200;
/// The names that programs may not have, because reports use them for other things.
const SUBJECTS: [&str; 6] = ["run", "fault", "network", "check", "test", "localhost"];

fn is_reserved(name: &str) -> bool {
    TARGETS.iter().map(|(name, _)| name).chain(&SUBJECTS).any(|reserved| *reserved == name)
}

/// Whether a program may have this name.
pub fn is_free_name(name: &str) -> bool {
    is_host_name(name) && !is_reserved(name)
}

/// Maps the name of each machine whose program is under test to the name of that program. A program that runs in
/// pods has one entry for all of them, so look machines up with [`program_of`].
pub type Machines = BTreeMap<String, String>;

/// The machine of a pod has a name like `db:shop-0`. Returns the name of its program, and any other name as it is.
pub fn without_pod(machine: &str) -> &str {
    machine.split_once(':').map_or(machine, |(program, _)| program)
}

pub fn program_of<'a>(machines: &'a Machines, machine: &str) -> Option<&'a String> {
    machines.get(without_pod(machine))
}

#[derive(Debug, Clone, Default)]
pub struct ProgramList {
    /// The user's programs.
    pub all: Vec<ProgramOptions>,
    pub kubernetes: Option<KubernetesOptions>,
    pub patterns: Vec<Pattern>,
    pub key_checks: Vec<KeyCheck>,
    /// What the history that the programs print must satisfy.
    pub claims: Claims,
    pub search: Option<Search>,
    pub compare: Option<Compare>,
    /// Whether the simulator's own clients run beside the programs.
    pub has_clients: bool,
    /// The longest time that the programs may take to become ready.
    pub setup_ms: u64,
    pub spins: Vec<MachineSpin>,
    /// The seed for the random choices of the faults, if that is not the run's.
    pub fault_seed: Option<u64>,
    /// Whether the run ends as soon as it has recovered from its faults.
    pub ends_early: bool,
    /// The folder against which relative paths are resolved, if the scenario sets one.
    folder: Option<PathBuf>,
    /// The folder of the scenario's file. `None` if it has no file.
    pub(crate) own_folder: Option<PathBuf>,
}

impl ProgramList {
    pub(super) fn read(fields: &mut Fields, run_ms: u64, has_members: bool) -> ProgramList {
        let doc = "With this table, which can be empty, a Kubernetes control plane runs on the cluster. Your programs \
                   find it through the variable `KUBECONFIG`. Its parts are the programs `apiserver` and \
                   `controller-manager`, which faults and checks can name. The defaults of `run_ms` and \
                   `recovery_phase_ms` become 30 seconds each.";
        let kubernetes = fields.table("kubernetes", doc, |fields| KubernetesOptions::read(fields, run_ms));
        let kubernetes = Some(kubernetes).filter(|_| fields.is_set("kubernetes"));
        let mut list = ProgramList { kubernetes, ..ProgramList::default() };
        list.all = list.read_programs(fields, run_ms, has_members);
        list.check_order(fields);
        let doc = "The run is undecided if the programs that have `ready`, or are named in `after`, are not all ready \
                   within this time. If a program has `for_image`, the steps of the set-up must also be done by then.";
        list.setup_ms = fields.number("setup_ms", doc, 1..=super::DAY_MS, 120_000);
        let doc = "If true, the recovery phase begins as soon as all faults are over, all checks hold and the programs \
                   have no work left. This needs `[compare]` or a printed history. With `[compare]`, that phase also ends early once the programs work as they do \
                   without faults. The default is true in a scenario with `[search]`.";
        list.ends_early =
            fields.flag("ends_early", doc, false) || (fields.is_set("search") && !fields.is_set("ends_early"));
        list.spins = MachineSpin::read_all(fields);
        let doc = "If this is set, the faults take their random choices from this seed instead of the run's. The runs \
                   of a search share one seed, so their repro files have this field.";
        let fault_seed = fields.number("fault_seed", doc, 0..=i64::MAX as u64, 0);
        list.fault_seed = fields.is_set("fault_seed").then_some(fault_seed);
        if list.machines().len() as u64 > PROGRAMS_MAX {
            fields.wrong("programs", format!("expected at most {PROGRAMS_MAX} machines in all"));
        }
        if !list.is_empty() && fields.is_set("bounds") {
            fields.wrong("bounds", "these bounds are not checked in a scenario with programs; remove them");
        }
        list.has_clients = fields.is_set("workload") || fields.is_set("calls");
        (list.patterns, list.key_checks) = Pattern::read_all(fields, &list.names());
        list.claims = history::read_claims(fields, !list.is_empty());
        let own: Vec<_> = list.all.iter().map(|program| program.name.clone()).collect();
        let manager = Vec::from_iter(list.kubernetes.iter().filter(|it| it.has_manager).map(|_| MANAGER.to_owned()));
        list.search =
            Search::read(fields, &[&own[..], &manager].concat(), if own.is_empty() { &manager } else { &own });
        list.compare = Compare::read(fields).filter(|_| has_members);
        if !has_members {
            list.check_without_members(fields);
        }
        if list.is_empty() && fields.is_set("compare") {
            fields.wrong("compare", "there is no program to compare; add `[[programs]]`");
        }
        let folder_doc = "The relative paths in `programs` and `kubernetes` start at this folder, which is itself \
            relative to the working directory. By default they start at the folder of the scenario file. A repro file \
            sets this field, because the file is not saved next to its scenario.";
        list.folder = fields.text("folder", folder_doc, false).map(PathBuf::from);
        list
    }

    /// Checks that each program can start at some time.
    fn check_order(&self, fields: &Fields) {
        let own = Vec::from_iter(self.all.iter().map(|program| &program.name));
        for program in &self.all {
            if let Some(unknown) = program.after.iter().find(|name| !own.contains(name)) {
                let advice = spelling::advice(unknown, &own);
                return fields.wrong(
                    "programs",
                    format!("{} has after = {unknown:?}, which is no program; {advice}", program.name),
                );
            }
        }
        let mut waiting = Vec::from_iter(&self.all);
        while let Some(free) = waiting.iter().position(|it| waiting.iter().all(|other| !it.after.contains(&other.name)))
        {
            waiting.remove(free);
        }
        if !waiting.is_empty() {
            let names = Vec::from_iter(waiting.iter().map(|program| &*program.name)).join(", ");
            fields.wrong("programs", format!("{names} would wait for ever; remove a name from `after`"));
        }
    }

    /// The programs that must be ready before the faults begin.
    pub fn awaited(&self) -> impl Iterator<Item = &ProgramOptions> {
        self.all.iter().filter(|it| it.ready.is_some() || self.all.iter().any(|other| other.after.contains(&it.name)))
    }

    /// Whether the faults wait for the [first steps](KubernetesOptions::setup_steps) of Kubernetes.
    pub fn has_setup_steps(&self) -> bool {
        self.in_pods().next().is_some()
    }

    fn check_without_members(&self, fields: &Fields) {
        if self.is_empty() {
            fields.wrong("cluster", "a scenario with cluster.nodes = 0 needs programs; add `[[programs]]`");
        }
        for name in ["kubernetes", "workload", "calls", "compare"].into_iter().filter(|name| fields.is_set(name)) {
            fields.wrong(name, "this needs members; remove it, or set cluster.nodes to at least 1");
        }
        if !self.key_checks.is_empty() {
            fields.wrong("checks", "`always` and `finally` check the keys of members, and this scenario has none");
        }
    }

    fn read_programs(&self, fields: &mut Fields, run_ms: u64, has_members: bool) -> Vec<ProgramOptions> {
        let mut names = self.names();
        let mut images = BTreeSet::new();
        let doc = "Each entry runs an unchanged binary of yours on simulated machines beside the cluster. The program \
                   reaches the members at `n1:2379`, `n2:2379` and so on. The simulator's own clients then run only \
                   if the scenario has `workload` or `calls`.";
        fields.tables("programs", doc, 1, |fields| {
            let program = ProgramOptions::read(fields, self.kubernetes.is_some(), has_members);
            if is_reserved(&program.name) {
                fields.wrong("name", "this name is reserved for a target of faults or for reports; choose another one");
            } else if let Some(taken) = program.names().iter().find(|name| names.contains(name)) {
                fields
                    .wrong("name", format!("another program has the name {taken:?} already; expected one of its own"));
            }
            if program.start_ms.max as u64 >= run_ms && program.for_image.is_none() {
                fields.wrong("start_ms", format!("expected less than run_ms = {run_ms}"));
            }
            if let Some(image) = &program.for_image {
                if self.kubernetes.as_ref().is_some_and(|kubernetes| !kubernetes.has_manager) {
                    fields.wrong("for_image", "pods need the controller manager; remove controller_manager = false");
                } else if !images.insert(image.clone()) {
                    fields.wrong("for_image", "another program stands for this image already; add a tag to each");
                }
            }
            names.extend(program.names());
            Some(program)
        })
    }

    /// The programs that run in pods.
    pub fn in_pods(&self) -> impl Iterator<Item = &ProgramOptions> {
        self.all.iter().filter(|program| program.for_image.is_some())
    }

    pub fn is_empty(&self) -> bool {
        self.all.is_empty() && self.kubernetes.is_none()
    }

    /// The user's programs, and the parts of the control plane.
    fn with_control_plane(&self) -> impl Iterator<Item = ProgramOptions> {
        self.all.iter().cloned().chain(self.kubernetes.iter().flat_map(KubernetesOptions::programs))
    }

    /// The names of the programs and of their machines.
    pub fn names(&self) -> Vec<String> {
        self.with_control_plane().flat_map(|program| program.names()).collect()
    }

    /// The names that a fault's `on` can have: those of the programs and of their machines, and those with a role.
    pub fn targets(&self) -> Vec<String> {
        let with_roles = self
            .with_control_plane()
            .flat_map(|program| Role::targets(&program.name, program.leader.is_some()).collect::<Vec<_>>());
        let pods = self.in_pods().map(|program| format!("{}{ANY_POD}", program.name));
        self.names().into_iter().chain(with_roles).chain(pods).collect()
    }

    /// The names of the control plane's programs and of their machines.
    pub fn control_plane_names(&self) -> Vec<String> {
        self.with_control_plane().filter(|it| it.is_infrastructure).flat_map(|it| it.names()).collect()
    }

    /// Maps the name of each machine to the name of its program.
    pub fn machines(&self) -> Machines {
        let machines = |it: ProgramOptions| (1..=it.count).map(move |number| (it.instance(number), it.name.clone()));
        self.with_control_plane().flat_map(machines).collect()
    }

    /// The machines of the programs whose work is judged: the user's programs, and the controller manager.
    pub fn tested_machines(&self) -> Machines {
        let mut machines = self.machines();
        machines.retain(|_, name| name == MANAGER || self.all.iter().any(|program| program.name == *name));
        machines
    }

    pub fn folder(&self) -> &Path {
        self.folder.as_deref().or(self.own_folder.as_deref()).unwrap_or(Path::new("."))
    }

    /// # Errors
    /// Fails if a program or one of its files does not exist, if no guest can run on this machine, or
    /// if there are checks of keys but no programs.
    pub fn check_launch(&self) -> Result<(), String> {
        if self.is_empty() && !self.key_checks.is_empty() {
            return Err("the checks `always` and `finally` need programs; add `[[programs]]`, or remove them".into());
        }
        let advice = self.folder.as_ref().map_or(String::new(), |folder| {
            format!(
                ". Its paths start at folder = {folder:?}, relative to the working directory; change either of them"
            )
        });
        for program in &self.all {
            let files =
                (1..=program.count).try_for_each(|number| program.installation(number, self.folder()).map(drop));
            // The image of a pod needs no command, because the manifest may have one.
            let found = match program.for_image.is_some() && program.image.is_some() {
                true => files,
                false => program.command(1, Ipv4Addr::UNSPECIFIED.into(), "", self.folder()).and(files),
            };
            found.map_err(|why| format!("{} does not start: {why}{advice}", program.name))?;
        }
        if let Some(kubernetes) = &self.kubernetes {
            kubernetes.check_files(self.folder()).map_err(|why| format!("Kubernetes does not start: {why}{advice}"))?;
        }
        let Some(first) = self.with_control_plane().next() else { return Ok(()) };
        detcd_guest::check_host().map_err(|error| format!("{} {error}", first.name))
    }
}
