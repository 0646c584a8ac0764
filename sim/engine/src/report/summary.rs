//! The summary of a run: its verdict, the reasons for it, and the numbers behind it.
//!
//! A run holds only if it proves something. If a checker had nothing to check, or the scenario's expectations were not
//! met, it is undecided.
use std::{collections::BTreeMap, time::Duration};

use detcd_history::{
    Event, ProgramEvent, Stamped,
    failure::{Failed, Failure},
};
use detcd_oracle::{
    checkers::Verdict,
    describe::{self, names::Names},
};
use detcd_programs::{
    INPUT_LOST, PROGRAMS,
    oracle::{Met, met},
    search::Choice,
};
use detcd_sim_core::{
    injector::FaultStats,
    monitor::coverage::Coverage,
    run::{Ops, Run},
    scenario::{Scenario, programs::MANAGER},
};
use serde::{Deserialize, Serialize};

use super::{
    lost::{self, LostFiles},
    program,
    repro::idle_faults,
    symptom::symptoms,
};
use crate::{
    repetition::{EXT4_TRIES, REPETITION},
    runner::{Fork, Plan},
};

/// The result of a run. The variants are ordered from the most to the least serious.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RunResult {
    Violated,
    /// A checker could not decide, or the run proves nothing.
    Undecided,
    #[default]
    Holds,
}

impl RunResult {
    pub fn exit_code(self) -> u8 {
        match self {
            RunResult::Holds => 0,
            RunResult::Violated => 1,
            RunResult::Undecided => 2,
        }
    }
}

/// The summary of a run, which `--json` prints and a sweep stores.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Summary {
    /// The scenario's file.
    pub scenario: String,
    pub seed: u64,
    /// The injected bug.
    pub bug: Option<String>,
    /// Whether the scenario is a repro file that itself names the injected bug.
    #[serde(default)]
    pub is_bug_of_file: bool,
    /// The other options that change the run, such as ` --interleaving 3`.
    #[serde(default)]
    pub options: String,
    /// The command that repeats the run, if it is not a command of the simulator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
    /// Whether the clients were programs outside of the simulator.
    #[serde(default)]
    pub is_served: bool,
    /// Whether the members were real processes.
    #[serde(skip)]
    pub is_real: bool,
    /// Whether the scenario is a repro file for this seed.
    #[serde(default)]
    pub is_repro: bool,
    pub result: RunResult,
    /// The violations in the order of time, or why the run is undecided. Empty if it holds.
    pub why: Vec<String>,
    /// The same violations as in `why`, without details.
    #[serde(default)]
    pub failures: Vec<Failed>,
    /// The ids of the faults that were planned and not injected.
    #[serde(default)]
    pub idle_faults: Vec<String>,
    pub hash: String,
    pub events: u64,
    pub ops: Ops,
    pub coverage: Coverage,
    pub faults: Vec<FaultStats>,
    /// The faults that the scenario's programs have met.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub met: Vec<Met>,
    /// The number of power losses that have taken something from the disk of a program.
    #[serde(default)]
    pub losses: u64,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub lost_files: LostFiles,
    /// See [`Run::fails_on_ext4`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fails_on_ext4: Option<bool>,
    /// Says which faults a search has chosen for this run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub search: Option<Choice>,
    /// Says which keys are left out of the comparison with the runs without faults, because they change too late.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub skipped: Option<String>,
    /// The programs' assertions that some run must satisfy, and whether this run has.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub assertions: BTreeMap<String, bool>,
    pub checkers: Vec<CheckerRow>,
    pub simulated_ms: u64,
    pub wall_ms: u64,
    /// The name of the folder in which the run was saved.
    #[serde(default)]
    pub saved: Option<String>,
    /// The files of this computer that the programs have used. Only a sweep asks a run for them, and it stores them
    /// apart from the summary.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub host_files: Vec<String>,
    /// The loops of guests that the simulator had to know in advance, as a repro file lists them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub spins: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckerRow {
    pub name: String,
    pub result: RunResult,
    /// The number of facts that the checker has verified.
    pub checked: u64,
    /// The number of facts that the checker could not decide.
    #[serde(default)]
    pub undecided: u64,
}

impl Summary {
    pub fn new(file: &str, plan: &Plan, run: &Run, wall: Duration) -> Summary {
        let rows = run.checkers.iter().map(|(name, verdict)| checker_row(name, verdict)).collect();
        let (result, why) = result(&plan.scenario, run);
        let at_ms = |event: Option<&Stamped>| event.map(|event| event.at.0.div_ceil(1_000_000));
        let failures = symptoms(run);
        let failures = failures.iter().map(|it| Failed { failure: it.failure(), at_ms: at_ms(it.event) });
        let (losses, lost_files) = lost::count(&run.history);
        Summary {
            scenario: file.to_owned(),
            seed: plan.given_seed(),
            bug: plan.bug.map(|bug| bug.to_string()),
            is_bug_of_file: plan.bug.is_some() && plan.bug == plan.scenario.bug(),
            options: options(plan),
            command: None,
            is_served: false,
            is_real: false,
            is_repro: plan.scenario.found.as_ref().is_some_and(|found| found.seed == plan.seed),
            result,
            why,
            failures: failures.collect(),
            idle_faults: idle_faults(plan, run),
            hash: format!("{:016x}", run.hash),
            events: run.events,
            ops: run.ops,
            coverage: run.coverage.clone(),
            faults: run.faults.clone(),
            met: faults_met(&plan.scenario, run),
            losses,
            lost_files,
            fails_on_ext4: run.fails_on_ext4,
            search: plan.choice,
            skipped: plan
                .reference
                .iter()
                .zip(&plan.scenario.programs.compare)
                .find_map(|(reference, compare)| reference.unsettled(&compare.ignore)),
            assertions: assertions(run),
            checkers: rows,
            simulated_ms: run.simulated.as_millis() as u64,
            wall_ms: wall.as_millis() as u64,
            saved: None,
            host_files: Vec::new(),
            spins: run.spins.iter().map(ToString::to_string).collect(),
        }
    }

    pub fn failed_with(&self, failure: &Failure) -> Option<&Failed> {
        self.failures.iter().find(|failed| failed.failure == *failure)
    }

    /// If the run has a violation and behaved differently when it was repeated, returns the description of the
    /// difference.
    pub fn difference(&self) -> Option<&String> {
        let differs = self.checkers.iter().any(|row| row.name == REPETITION && row.result == RunResult::Undecided);
        self.why.last().filter(|_| differs && self.result == RunResult::Violated)
    }

    /// Whether the run is undecided only because the faults that a search has chosen have not hit the programs, or have
    /// hit a simulated client.
    pub fn has_missed_its_place(&self) -> bool {
        let is_missed =
            |why: &String| why.starts_with(NO_EFFECT) || why.starts_with(NOT_MET) || why.ends_with(INPUT_LOST);
        self.search.is_some() && self.result == RunResult::Undecided && self.why.iter().all(is_missed)
    }

    /// Says whether a failure under the rules of POSIX also happens on ext4.
    pub fn on_ext4(&self) -> Option<String> {
        let setting = r#"disk.file_system = "ext4""#;
        self.fails_on_ext4.map(|fails| match fails {
            true => format!("these faults also make the run fail with {setting}"),
            false => format!("these faults did not make the run fail in {EXT4_TRIES} tries with {setting}"),
        })
    }

    /// Whether the run ended with a report.
    pub fn is_complete(&self) -> bool {
        !self.hash.is_empty()
    }

    /// The command that repeats the run.
    pub fn replay(&self) -> String {
        if let Some(command) = &self.command {
            return command.clone();
        }
        let bug = self.bug.as_ref().filter(|_| !self.is_bug_of_file);
        let bug = bug.map(|bug| format!(" --inject-bug {bug}")).unwrap_or_default();
        let seed = if self.is_repro { String::new() } else { format!(" --seed {}", self.seed) };
        let command = if self.is_served { "serve" } else { "run" };
        // If `serve` was started without a scenario file, the scenario's name is its `--members` option, which must not
        // be quoted as one word.
        let is_option = self.is_served && self.scenario.starts_with("--members ");
        let scenario = if is_option { self.scenario.clone() } else { program::quote(&self.scenario) };
        format!("{} {command} {scenario}{seed}{bug}{}", program::name(), self.options)
    }
}

fn faults_met(scenario: &Scenario, run: &Run) -> Vec<Met> {
    // A call that comes within two election timeouts still meets a cluster that recovers.
    let aftermath_ns = 2 * scenario.cluster.election_ms * 1_000_000;
    let mut machines = scenario.programs.tested_machines();
    // The controller manager is always at work, and would meet every fault in place of the user's programs.
    let is_hit = scenario.faults.iter().any(|entry| entry.program.as_deref() == Some(MANAGER));
    if scenario.programs.kubernetes.is_some() && !scenario.programs.all.is_empty() && !is_hit {
        machines.remove(MANAGER);
    }
    if machines.is_empty() {
        Vec::new()
    } else {
        met(&run.history, &machines, aftermath_ns, scenario.expect.acknowledged_min > 0)
    }
}

fn assertions(run: &Run) -> BTreeMap<String, bool> {
    let asserted = run.history.iter().filter_map(|stamped| match &stamped.event {
        Event::Program { what: ProgramEvent::Asserted { assertion, is_satisfied }, .. } => {
            Some((assertion.to_string(), *is_satisfied))
        }
        _ => None,
    });
    asserted.collect()
}

fn options(plan: &Plan) -> String {
    let other = Some(plan.interleaving).filter(|number| *number != plan.scenario.interleaving());
    let latencies = plan.fork.as_ref().map(|fork| fork.latencies).filter(|number| *number > 0);
    let interleaving = latencies.or(other).map(|number| format!(" --interleaving {number}"));
    let without_bug = plan.bug.is_none() && plan.scenario.bug().is_some();
    let without_bug = without_bug.then(|| " --inject-bug none".to_owned());
    let mut options: String = without_bug.into_iter().chain(interleaving).collect();
    if let Some(Fork { at, without, latencies }) = &plan.fork {
        let is_default = at.is_zero() && *latencies == 0;
        options += &if is_default { String::new() } else { format!(" --from {}s", at.as_secs_f64()) };
        options.extend(without.iter().map(|id| format!(" --without {}", program::quote(id))));
    }
    options
}

fn checker_row(name: &str, verdict: &Verdict) -> CheckerRow {
    let (result, checked, undecided) = match verdict {
        Verdict::Holds { checked, undecided } => (RunResult::Holds, *checked, *undecided),
        Verdict::Violated(_) => (RunResult::Violated, 0, 0),
        Verdict::Undecided { .. } => (RunResult::Undecided, 0, 0),
    };
    CheckerRow { name: name.to_owned(), result, checked, undecided }
}

/// The result of the run, and the reasons for it. A violation takes precedence over anything that is undecided.
fn result(scenario: &Scenario, run: &Run) -> (RunResult, Vec<String>) {
    let symptoms = symptoms(run);
    if !symptoms.is_empty() {
        let names = Names::new(&run.history);
        let why = symptoms.iter().map(|symptom| names.apply(&symptom.to_string()));
        return (RunResult::Violated, why.chain(run.undecided(REPETITION)).collect());
    }
    // If the programs could not be run to the end, that is the only reason given. Everything else that the run lacks
    // follows from its early end.
    if let Some(why) = run.undecided(PROGRAMS) {
        return (RunResult::Undecided, vec![why]);
    }
    let missing = missing(scenario, run);
    if missing.is_empty() { (RunResult::Holds, missing) } else { (RunResult::Undecided, missing) }
}

/// The reasons why the run proves nothing.
fn missing(scenario: &Scenario, run: &Run) -> Vec<String> {
    let mut missing = Vec::new();
    for (name, verdict) in &run.checkers {
        match verdict {
            Verdict::Undecided { why } if *name == "checks" => missing.push(why.clone()),
            Verdict::Undecided { why } => missing.push(format!("{name} is undecided: {why}")),
            Verdict::Holds { checked: 0, .. } if is_asked_for(scenario, name) => {
                missing.push(format!("{name} had nothing to check{}", to_give_work(name)))
            }
            _ => {}
        }
    }
    missing.extend(missing_faults(scenario, run));
    missing.extend(missing_calls(scenario, run));
    missing
}

/// The reasons why the run's faults prove nothing.
fn missing_faults(scenario: &Scenario, run: &Run) -> Vec<String> {
    let mut missing = Vec::new();
    let expect = &scenario.expect;
    for name in &expect.must_take_effect {
        let mut stats = run.faults.iter().filter(|stats| stats.name == *name);
        if !stats.clone().any(|stats| stats.effective > 0) {
            let why = stats.next().map_or(String::new(), |stats| why_idle(stats, &run.history));
            missing.push(format!(
                "no fault of {name} took effect{why}. {}, or leave it out of expect.must_take_effect",
                to_take_effect(scenario, run, name)
            ));
        }
    }
    let is_told = |stats: &FaultStats| expect.must_take_effect.contains(&stats.name);
    let is_trial = |stats: &FaultStats| {
        scenario.faults.iter().any(|entry| entry.name == stats.name && entry.fault.properties().is_harmless)
    };
    let only_trials = run.faults.iter().all(is_trial);
    let counts = |stats: &FaultStats| stats.effective > 0 && (only_trials || !is_trial(stats));
    if !run.faults.iter().any(counts) && !run.faults.iter().all(is_told) {
        let why = run.faults.iter().map(|stats| stats.name.clone() + &why_idle(stats, &run.history));
        missing.push(format!("{NO_EFFECT}: {}", why.collect::<Vec<_>>().join(", ")));
    }
    let has_faults = run.faults.iter().any(|stats| stats.effective > 0 && !is_trial(stats));
    if has_faults && !scenario.programs.tested_machines().is_empty() && faults_met(scenario, run).is_empty() {
        missing.push(format!(
            "{NOT_MET}, because none made a call while a fault was active or soon after it. Keep the programs at work \
             for the whole run, or move the faults"
        ));
    }
    missing
}

/// The calls and events that the scenario expects, and that the run lacks.
fn missing_calls(scenario: &Scenario, run: &Run) -> Vec<String> {
    let mut missing = Vec::new();
    let expect = &scenario.expect;
    let mut at_least = |what: &str, got: u64, field: &str, min: u64, advice: &str| {
        if got < min {
            missing.push(format!(
                "only {got} calls were {what}; expected at least {min} (expect.{field}). {advice}, or expect fewer"
            ));
        }
    };
    let acknowledged = if scenario.programs.is_empty() { "acknowledged" } else { "answered by a member" };
    let is_unreached = !scenario.programs.is_empty() && run.ops.acknowledged == 0;
    let advice = if is_unreached { NO_CALLS } else { MORE_CALLS };
    at_least(acknowledged, run.ops.acknowledged, "acknowledged_min", expect.acknowledged_min, advice);
    let disturbed = run.ops.under_fault + run.ops.recovering;
    let advice = if run.ops.acknowledged < expect.acknowledged_min { MORE_CALLS } else { MORE_FAULTS };
    at_least(
        "acknowledged during a fault or the recovery from it",
        disturbed,
        "under_fault_min",
        expect.under_fault_min,
        advice,
    );
    for name in expect.must_observe.iter().filter(|name| !run.coverage.reached.contains(*name)) {
        missing.push(format!(
            "no node reported the event {name}, which the scenario expects. Add a fault or a limit that causes \
             it, or leave it out of expect.must_observe"
        ));
    }
    missing
}

const NO_EFFECT: &str = "no fault took effect";
const NOT_MET: &str = "no program met a fault";
const MORE_CALLS: &str = "Leave the cluster more time between faults (every_ms)";
const MORE_FAULTS: &str = "Let faults come more often (every_ms) or last longer (duration_ms)";
const NO_CALLS: &str = "Pass `{endpoints}` to the programs, set cluster.nodes = 0 if they need no etcd";

/// Whether the scenario's workload includes the kind of calls that this checker verifies.
fn is_asked_for(Scenario { workload, .. }: &Scenario, checker: &str) -> bool {
    match checker {
        "leases" => workload.mix.lease > 0,
        "watch" => workload.watchers > 0,
        "serializable_reads" => workload.serializable_percent > 0 && workload.mix.get + workload.mix.range > 0,
        _ => true,
    }
}

/// Advice on how to change a scenario so that this checker has something to check.
fn to_give_work(checker: &str) -> &'static str {
    match checker {
        "leases" => ". Raise workload.mix.lease, or set it to 0",
        "watch" => ". Raise workload.watchers or workload.ops_per_second, or set workload.watchers = 0",
        "serializable_reads" => ". Raise workload.serializable_percent, or set it to 0",
        "comparison" => ". Without faults, the programs write no key and do not keep calling",
        "contests" => ". Raise workload.mix.contest, or set it to 0",
        "bounded_latency" | "availability" => ". Raise recovery_phase_ms, so that members are healthy for long enough",
        "expected_outage" => ". Let the faults last longer (duration_ms), or expect another outcome",
        _ => ". Raise run_ms or workload.ops_per_second",
    }
}

/// Advice on how to change a scenario so that a fault of this entry takes effect.
fn to_take_effect(scenario: &Scenario, run: &Run, name: &str) -> &'static str {
    let obstacles = || run.faults.iter().filter(|stats| stats.name == name).flat_map(|stats| stats.obstacles.keys());
    let faults = || scenario.faults.iter().filter(|entry| entry.name == name).map(|entry| &entry.fault);
    match obstacles().next().map(String::as_str) {
        Some(why) if why.contains("quorum") => "Add nodes, set keep_quorum = false",
        Some(why) if why.contains("waits for") => "Change its `when`, add a fault that causes the event",
        Some(why) if why.contains("/leader") || why.contains("/follower") => {
            "Let the program's pattern `leader` match a line before that time (a group in it must capture a host name or \
             an address)"
        }
        Some(_) => "Change its `on` or its time",
        None if faults().any(|fault| fault.process().is_some()) => {
            "Let `process` match a command line at that time, let the fault last longer (duration_ms)"
        }
        None if faults().any(|fault| fault.to_toml().iter().any(|(field, _)| *field == "path")) => {
            "Let `path` match a file that the program uses, let the fault last longer (duration_ms)"
        }
        None if faults().any(|fault| fault.kind() == "slow_threads") => {
            "Make writes count as large (cluster.limits.step_work_max = 3), let the fault last longer (duration_ms)"
        }
        None if faults().any(|fault| fault.details().contains("snapshots")) => {
            "Let members write more snapshots (cluster.checkpoint_bytes = 512), let the fault last longer (duration_ms)"
        }
        None => "Let it last longer (duration_ms)",
    }
}

/// Explains why no fault of an entry took effect, as far as the run shows. An example is
/// ` (3 planned; 2 not injected, because ...)`.
fn why_idle(stats: &FaultStats, history: &[Stamped]) -> String {
    let FaultStats { name, planned, injected, obstacles, .. } = stats;
    let mut parts = vec![format!("{planned} planned")];
    parts.extend(obstacles.iter().map(|(why, count)| format!("{count} not injected, because {why}")));
    if *injected > 0 {
        let why =
            refused_change(name, history).map_or(String::new(), |why| format!(", because the cluster answered: {why}"));
        parts.push(format!("{injected} injected without an effect{why}"));
    }
    format!(" ({})", parts.join("; "))
}

/// Looks at the changes that the operator requested while a fault of this scenario entry was active. Returns the error
/// of the last change that a member refused.
fn refused_change<'a>(name: &str, history: &'a [Stamped]) -> Option<&'a str> {
    let is_own = |fault: &str| describe::id_of_fault(fault).rsplit_once('/').is_some_and(|(entry, _)| entry == name);
    let (mut is_on, mut last) = (false, None);
    for Stamped { event, .. } in history {
        match event {
            Event::Fault { fault, on, .. } if is_own(fault) => is_on = *on,
            Event::OperatorReturn { outcome: Err(error), .. } if is_on => last = Some(&*error.why),
            _ => {}
        }
    }
    last
}
