//! Repro files: scenarios that repeat one run.
//!
//! A repro file has every fault of the run as an entry of its own, under the name that reports give it, such as `f2/3`.
//! With the run's seed all other random choices are the same as in the run, too. `found` says how the run failed, so
//! that `detcd-sim run` can tell whether it fails again.
pub mod environment;

use std::{collections::BTreeSet, fmt, time::Duration};

use detcd_history::{Event, Stamped};
use detcd_oracle::describe;
use detcd_sim_core::{
    run::Run,
    scenario::{
        ELECTION_MS, Found, RECOVERY_ELECTIONS_MIN, RECOVERY_PHASE_MS_MIN, Scenario, ScenarioError,
        schedule::{PlannedFault, Schedule, Start},
    },
    workload::PlannedCall,
};
use detcd_world::seed::Seed;
use toml::{Table, Value};

use super::symptom::symptoms;
use crate::runner::Plan;

/// Fields that are written by [`Repro`] itself, or that only a swarm has.
const OWN_FIELDS: [&str; 6] = ["claim", "found", "swarm", "calls", "faults", "expect"];

#[derive(Debug, Clone)]
pub struct Repro {
    pub claim: String,
    pub found: Found,
    pub faults: Vec<PlannedFault>,
    /// See [`Scenario::calls`].
    pub calls: Option<Vec<PlannedCall>>,
    /// The outcome that the scenario expects, if it is not the default.
    pub outcome: Option<Value>,
    /// The least number of acknowledged calls. It is 1, or 0 if the scenario's programs need not call a member.
    pub acknowledged_min: u64,
    /// All other fields that the scenario sets.
    pub settings: Table,
}

impl Repro {
    pub fn new(scenario: &Scenario, found: Found) -> Repro {
        let mut settings: Table = scenario.text.parse().expect("a scenario is valid TOML");
        let outcome = settings.get("expect").and_then(|expect| expect.get("outcome")).cloned();
        settings.retain(|name, _| !OWN_FIELDS.contains(&name));
        settings.insert("run_ms".into(), Value::Integer(scenario.run_ms as i64));
        // The repro file is saved in a different folder than the scenario, so it must name the folder against which the
        // programs' paths are resolved.
        if !scenario.programs.is_empty() {
            settings.insert("folder".into(), scenario.programs.folder().display().to_string().into());
        }
        let faults = Schedule::new(scenario, Seed(found.seed)).faults;
        let acknowledged_min = scenario.expect.acknowledged_min.min(1);
        let calls = scenario.calls.clone();
        Repro { claim: scenario.claim.clone(), found, faults, calls, outcome, acknowledged_min, settings }
    }

    /// Returns the repro file for this run, or `None` if the run has not failed or is a fork of another run.
    pub fn of_run(plan: &Plan, run: &Run) -> Option<Repro> {
        let first = *symptoms(run).first().filter(|_| plan.fork.is_none())?;
        let Plan { seed, interleaving, bug, .. } = *plan;
        let found =
            Found { seed, interleaving, bug, failure: first.failure(), idle: idle_faults(plan, run), command: None };
        let mut repro = Repro::new(&plan.scenario, found);
        if !plan.scenario.programs.is_empty() {
            let environment = environment::describe(&plan.scenario.programs, &run.host_files);
            repro.settings.insert("environment".into(), Value::try_from(environment).expect("it has only texts"));
        }
        if !run.spins.is_empty() {
            repro.settings.insert("spins".into(), Vec::from_iter(run.spins.iter().map(ToString::to_string)).into());
        }
        Some(repro)
    }

    pub fn scenario(&self) -> Result<Scenario, ScenarioError> {
        Scenario::parse("repro.toml", &self.to_string())
    }

    pub fn has_programs(&self) -> bool {
        self.settings.get("programs").and_then(Value::as_array).is_some_and(|programs| !programs.is_empty())
            || self.settings.contains_key("kubernetes")
    }

    pub fn with_interleaving(&self, interleaving: u64) -> Repro {
        Repro { found: Found { interleaving, ..self.found.clone() }, ..self.clone() }
    }

    /// Returns a variant of the run with different random choices. An odd `luck` changes the order of tasks, and an
    /// even `luck` changes the seed. A `luck` of 0 gives the run itself.
    pub fn with_luck(&self, luck: u64) -> Repro {
        let Found { seed, interleaving, .. } = self.found;
        let by = luck.div_ceil(2);
        let (seed, interleaving) = if luck % 2 == 1 { (seed, interleaving + by) } else { (seed + by, interleaving) };
        Repro { found: Found { seed, interleaving, ..self.found.clone() }, ..self.clone() }
    }

    /// Returns the run without the faults that begin at this time or later. What happens before that stays the same.
    pub fn without_faults_from(&self, time: Duration) -> Repro {
        let faults = self.faults.iter().filter(|planned| planned.start.earliest() < time);
        Repro { faults: faults.cloned().collect(), ..self.clone() }
    }

    /// Returns the length of the phase in which faults are injected, in milliseconds.
    pub fn run_ms(&self) -> u64 {
        self.settings["run_ms"].as_integer().and_then(|ms| ms.try_into().ok()).expect("it was written by this type")
    }

    /// Returns this run with the shortest possible recovery phase. Such a run proves nothing about recovery after the
    /// faults.
    pub fn with_short_recovery(&self) -> Repro {
        let mut repro = self.clone();
        let election_ms = self.settings.get("cluster").and_then(|cluster| cluster.get("election_ms")?.as_integer());
        let least_ms = RECOVERY_ELECTIONS_MIN as i64 * election_ms.unwrap_or(ELECTION_MS as i64);
        repro.settings.insert("recovery_phase_ms".into(), Value::Integer(least_ms.max(RECOVERY_PHASE_MS_MIN as i64)));
        if let Some(bounds) = repro.settings.get_mut("bounds").and_then(Value::as_table_mut) {
            bounds.remove("recovery_ms"); // The bound must not exceed the recovery phase.
        }
        repro
    }

    /// Shortens the fault phase to `run_ms`. Later faults are dropped, and faults that would still be active are cut
    /// short.
    pub fn end_at(&mut self, run_ms: u64) {
        let end = Duration::from_millis(run_ms);
        self.settings.insert("run_ms".into(), Value::Integer(run_ms as i64));
        *self = self.without_faults_from(end);
        for planned in &mut self.faults {
            match &mut planned.start {
                Start::At(at) => planned.lasts = planned.lasts.min(end - *at),
                Start::When { until, .. } => *until = end.min(*until),
            }
        }
    }
}

/// The ids of the faults that were planned and not injected.
pub fn idle_faults(plan: &Plan, run: &Run) -> Vec<String> {
    let injected: BTreeSet<_> = run.history.iter().filter_map(injected_fault).collect();
    let planned = Schedule::new(&plan.scenario, Seed(plan.seed)).faults.into_iter();
    planned.map(|planned| planned.id.to_string()).filter(|id| !injected.contains(&**id)).collect()
}

/// If this event is the start of a fault, returns the fault's id.
pub fn injected_fault(event: &Stamped) -> Option<&str> {
    match &event.event {
        Event::Fault { fault, on: true, .. } => Some(describe::id_of_fault(fault)),
        _ => None,
    }
}

/// Writes the text of the repro file.
impl fmt::Display for Repro {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = |text: &str| Value::from(text);
        let Found { seed, interleaving, bug, failure, idle, command } = &self.found;
        writeln!(f, "#:schema ../schema.json\nclaim = {}", text(&self.claim))?;
        write!(f, "found = {{ seed = {seed}, interleaving = {interleaving}, ")?;
        write!(f, "checker = {}, cause = {}", text(&failure.checker), text(&failure.cause))?;
        if let Some(bug) = bug {
            write!(f, ", bug = {}", text(&bug.to_string()))?;
        }
        if !idle.is_empty() {
            write!(f, ", idle = {}", Value::from(idle.clone()))?;
        }
        if let Some(command) = command {
            write!(f, ", command = {}", text(command))?;
        }
        writeln!(f, " }}")?;
        let outcome = self.outcome.iter().map(|outcome| format!("outcome = {outcome}, ")).collect::<String>();
        let calls = format!("acknowledged_min = {}, under_fault_min = 0, ", self.acknowledged_min);
        writeln!(f, "expect = {{ {outcome}{calls}must_take_effect = [] }}")?;
        writeln!(f, "faults = [")?;
        self.faults.iter().try_for_each(|planned| writeln!(f, "  {},", planned.to_toml()))?;
        if let Some(calls) = &self.calls {
            writeln!(f, "]\ncalls = [")?;
            let call = |call: &PlannedCall| Value::try_from(call).map_err(|_| fmt::Error);
            calls.iter().try_for_each(|planned| writeln!(f, "  {},", call(planned)?))?;
        }
        // The environment comes last, because it can have hundreds of lines.
        let mut settings = self.settings.clone();
        let environment = Table::from_iter(settings.remove_entry("environment"));
        let [settings, environment] =
            [settings, environment].map(|table| toml::to_string(&table).map_err(|_| fmt::Error));
        writeln!(f, "]\n{}", [settings?, environment?].join("\n").trim_end())
    }
}
