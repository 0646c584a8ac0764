//! Everything that defines a run, before it begins.
use std::{path::PathBuf, sync::Arc, time::Duration};

use detcd_programs::{Debugging, Programs, oracle::Reference, search::Choice};
use detcd_sim_core::{
    injected_bugs::InjectedBug,
    injector::Injector,
    monitor::{
        recorder::{
            Recorder,
            guest_calls::{Fingerprints, Refusals},
        },
        replay_check::ProvenRecorder,
    },
    scenario::{FaultEntry, Scenario, programs::MachineSpin, schedule::Schedule},
};
use detcd_world::{
    cluster::{Cluster, Wrap},
    preview_check::PreviewCheck,
    seed::Seed,
};
use futures::future::LocalBoxFuture;

#[derive(Clone)]
pub struct Plan {
    pub scenario: Arc<Scenario>,
    pub seed: u64,
    /// A seed that decides only the order of tasks that are ready at the same time.
    pub interleaving: u64,
    /// A bug to inject into the nodes.
    pub bug: Option<InjectedBug>,
    /// A file that gets a line for every event in the run's hash.
    pub trace: Option<PathBuf>,
    /// Set if this run repeats an earlier run. Holds the fingerprints of the earlier run's system calls, with which
    /// this run's system calls are compared.
    pub repeats: Option<Fingerprints>,
    /// The refusals that a run without faults has survived, once that is known.
    pub harmless_refusals: Option<Refusals>,
    pub debugging: Debugging,
    pub fork: Option<Fork>,
    pub recording: Recording,
    /// A program that runs in place of the scenario's clients. The run is over when it ends.
    pub program: Option<Program>,
    /// The runs without faults that this run is compared with, or the reason why there are none.
    pub reference: Result<Arc<Reference>, String>,
    /// Set if a search has chosen the faults.
    pub choice: Option<Choice>,
    /// Set if a search cannot work. It gives the reason, and makes the run undecided.
    pub search_failure: Option<String>,
}

/// Creates the future that runs in place of the scenario's clients.
pub type Program = Arc<dyn Fn(Inside) -> LocalBoxFuture<'static, ()> + Send + Sync>;

/// The parts of a run that a program can access.
#[derive(Clone)]
pub struct Inside {
    pub cluster: Cluster,
    pub recorder: Recorder,
    pub injector: Injector,
    pub programs: Programs,
    pub scenario: Arc<Scenario>,
    pub seed: Seed,
}

/// What is done with the events of a run. This changes nothing in the run itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Recording {
    /// The events are kept and checked
    Checked,
    /// The events are kept, but not checked
    Kept,
    /// The events are neither kept nor checked
    None,
}

/// A point in time at which a run diverges from the original run. The original run has the same plan, but without the
/// fork.
#[derive(Debug, Clone)]
pub struct Fork {
    pub at: Duration,
    /// The ids of the faults that the forked run leaves out. An active fault ends at the fork, and a later one is never
    /// injected.
    pub without: Vec<String>,
    /// The seed for message latencies after the fork. With 0, the latencies are those of the original run, until
    /// leaving out a fault changes them.
    pub latencies: u64,
}

impl Plan {
    /// Creates a plan with the interleaving and the injected bug that the scenario file sets.
    pub fn new(scenario: Scenario, seed: u64) -> Plan {
        let interleaving = scenario.interleaving();
        let bug = scenario.bug();
        let scenario = Arc::new(scenario.of_seed(seed));
        let spins = scenario.programs.spins.clone();
        Plan {
            debugging: Debugging { spins, is_repetition: scenario.found.is_some(), cores: None },
            scenario,
            seed,
            interleaving,
            bug,
            trace: None,
            repeats: None,
            harmless_refusals: None,
            fork: None,
            recording: Recording::Checked,
            program: None,
            reference: Err("this command makes no runs without faults; use `run` or `sweep`".into()),
            choice: None,
            search_failure: None,
        }
    }

    /// Returns the plan that repeats a run of this plan, which has had these spins.
    pub fn repeating(&self, spins: &[MachineSpin]) -> Plan {
        Plan { debugging: Debugging { spins: spins.to_vec(), is_repetition: true, cores: None }, ..self.clone() }
    }

    /// Returns the seed that a command takes to repeat this run. In a search, it also chooses the faults.
    pub fn given_seed(&self) -> u64 {
        self.seed + self.choice.map_or(0, Choice::offset)
    }

    /// Describes all that defines the run except for its faults and the latencies after its fork. Plans with the same
    /// world are the same run until these differ. Returns `None` if the run cannot branch.
    pub fn world(&self) -> Option<String> {
        let scenario = &self.scenario;
        // These faults already change the checkers, or how the faults end.
        let changes_world =
            |entry: &FaultEntry| entry.fault.properties().changes_membership || entry.fault.kind() == "recovery_drill";
        if scenario.programs.is_empty() || self.program.is_some() || scenario.faults.iter().any(changes_world) {
            return None;
        }
        let mut table: toml::Table = scenario.text.parse().ok()?;
        table.retain(|name, _| !["claim", "found", "faults", "fault_seed"].contains(&name));
        let fork = self.fork.as_ref().map(|fork| (fork.at, &fork.without, fork.latencies > 0));
        let Plan { seed, interleaving, bug, debugging, .. } = self;
        Some(format!("{table} {:?}", (scenario.programs.folder(), seed, interleaving, bug, debugging, fork)))
    }

    /// Whether programs of a user run.
    pub fn has_programs(&self) -> bool {
        self.program.is_some() || !self.scenario.programs.is_empty()
    }

    /// Returns a function that wraps a node's replica in a `PreviewCheck`. It also adds a flight recorder and an
    /// injected bug, if the plan has them.
    pub fn wrap(&self) -> Wrap {
        let bug = self.bug;
        let seed = Seed(self.seed);
        let recorded_bytes = self.scenario.cluster.recorded_bytes;
        Arc::new(move |node, replica| match recorded_bytes {
            0 => InjectedBug::wrap(bug, PreviewCheck::new(replica), node, seed),
            bytes => InjectedBug::wrap(bug, PreviewCheck::new(ProvenRecorder::new(replica, bytes, node)), node, seed),
        })
    }

    /// Returns the faults of a run whose set-up has taken this long.
    pub(super) fn schedule(&self, set_up: Duration) -> Schedule {
        let mut schedule = Schedule::new(&self.scenario, Seed(self.seed)).delayed(set_up);
        if let Some(fork) = &self.fork {
            schedule.drop_faults(&fork.without, fork.at);
        }
        schedule
    }

    pub(super) fn executor_seed(&self) -> u64 {
        match self.interleaving {
            0 => self.seed,
            number => Seed(self.seed).child("interleaving", number).0,
        }
    }
}
