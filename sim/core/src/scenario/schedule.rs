//! The schedule: every fault of a run as a value, made from the scenario and the seed before the run begins.
//!
//! The random numbers of each fault come from a seed of its own, named after its entry in the scenario and its number
//! in that entry. Removing a fault or an entry therefore does not change the other faults.
//!
//! Invariants:
//! - Faults are ordered by their start times, and then by their entries.
//! - Faults of one entry are not planned to overlap.
//! - Each fault is planned to start and end within the time of its entry.
use std::{fmt, time::Duration};

use detcd_history::NodeNumber;
use detcd_world::seed::Seed;

use crate::{
    faults::{self, Fault, Properties},
    fields::Span,
    monitor::target::{Order, Target},
    scenario::{Cue, FaultEntry, Recovers, Scenario, Timing},
};

#[derive(Debug, Clone)]
pub struct Schedule {
    pub faults: Vec<PlannedFault>,
    /// The faults that begin when all others have ended, and last until the run is over. See [`Recovers`].
    pub lasting: Vec<PlannedFault>,
    /// One line of text per scenario entry with random start times, such as `kill: once in every 50s from 0s to 60s, at
    /// a random time`.
    random: Vec<String>,
}

/// One fault, which is injected once.
#[derive(Debug, Clone)]
pub struct PlannedFault {
    pub id: PlannedId,
    pub start: Start,
    pub lasts: Duration,
    /// The fault, with a random number already chosen from each of its ranges.
    pub fault: Box<dyn Fault>,
    pub target: Target,
    /// See [`FaultEntry::program`].
    pub program: Option<String>,
    /// Decides which of several possible targets is chosen, and the sides of a partition.
    pub order: Order,
    /// See [`FaultEntry::keep_quorum`].
    pub keep_quorum: bool,
    /// The seed for random choices while the fault is active, such as the sectors that a power loss keeps.
    pub seed: Seed,
    /// See [`Schedule::drop_faults`].
    pub dropped_at: Duration,
}

/// Identifies a fault in every run with the same scenario and seed, such as `power_loss/3`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PlannedId {
    /// The name of the entry in the scenario.
    pub name: String,
    /// The fault's number within its entry, counted from 1.
    pub number: u64,
}

/// The time or the event at which a fault starts. Times are measured from the beginning of the run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Start {
    At(Duration),
    /// The fault starts at the cue within the time window, but only after the previous fault of the same scenario entry
    /// has ended.
    When {
        cue: Cue,
        from: Duration,
        until: Duration,
    },
}

impl Start {
    pub fn earliest(&self) -> Duration {
        match *self {
            Start::At(at) => at,
            Start::When { from, .. } => from,
        }
    }
}

impl Schedule {
    pub fn new(scenario: &Scenario, seed: Seed) -> Schedule {
        let entries = scenario.faults.iter();
        let own = scenario.programs.fault_seed.map_or(seed, Seed);
        let mut faults: Vec<_> = entries.clone().flat_map(|entry| plan(entry, scenario.cluster.nodes, own)).collect();
        faults.sort_by_key(|planned| planned.start.earliest());
        Schedule {
            faults,
            lasting: plan_lasting(scenario, seed),
            random: entries.filter_map(describe_random).collect(),
        }
    }

    /// Returns the same faults, each delayed by `by`.
    pub fn delayed(mut self, by: Duration) -> Schedule {
        for planned in &mut self.faults {
            match &mut planned.start {
                Start::At(at) => *at += by,
                Start::When { from, until, .. } => (*from, *until) = (*from + by, *until + by),
            }
        }
        self
    }

    pub fn ids(&self) -> impl Iterator<Item = String> {
        self.faults.iter().chain(&self.lasting).map(|planned| planned.id.to_string())
    }

    /// Drops the faults with these ids from this time on. Everything before it stays the same.
    pub fn drop_faults(&mut self, ids: &[String], from: Duration) {
        let all = self.faults.iter_mut().chain(&mut self.lasting);
        for planned in all.filter(|planned| ids.contains(&planned.id.to_string())) {
            planned.dropped_at = from;
        }
    }
}

/// Writes a line for each entry with random times, and a line for each fault.
impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.random.iter().try_for_each(|random| writeln!(f, "# {random}"))?;
        self.faults.iter().try_for_each(|planned| writeln!(f, "{planned}"))?;
        self.lasting.iter().try_for_each(|planned| writeln!(f, "{planned}"))
    }
}

fn describe_random(entry: &FaultEntry) -> Option<String> {
    let Timing::Every { every_ms, from_ms, until_ms } = entry.timing else { return None };
    let [every, from, until] = [every_ms, from_ms, until_ms].map(|ms| ms as f64 / 1e3);
    Some(format!("{}: once in every {every}s from {from}s to {until}s, at a random time", entry.name))
}

fn plan(entry: &FaultEntry, nodes: usize, seed: Seed) -> Vec<PlannedFault> {
    let first = PlannedId::first_of(&entry.name);
    let seed = seed.child(&format!("faults {}", first.name), 0);
    let first_of_rolling = Span { min: 0, max: nodes.saturating_sub(1) as i64 }.draw(seed.child("rolling", 0)) as usize;
    let plan = |(number, interval): (u64, Span)| {
        let seed = seed.child("planned", number);
        let lasts_ms = entry.duration_ms.draw(seed.child("duration", 0));
        let starts = Span { min: interval.min, max: interval.max.max(interval.min + lasts_ms) - lasts_ms };
        let start = match entry.timing {
            Timing::When { ref cue, from_ms, until_ms, .. } => {
                let [from, until] = [from_ms, until_ms].map(Duration::from_millis);
                Start::When { cue: cue.clone(), from, until }
            }
            _ => Start::At(Duration::from_millis(starts.draw(seed.child("start", 0)) as u64)),
        };
        let target = match entry.target {
            Target::Rolling => Target::Node(NodeNumber((first_of_rolling + number as usize) % nodes + 1)),
            target => target,
        };
        PlannedFault {
            id: PlannedId { name: first.name.clone(), number },
            start,
            lasts: Duration::from_millis(lasts_ms as u64),
            fault: entry.fault.draw(seed),
            target,
            program: entry.program.clone(),
            order: Order(Span { min: 0, max: Order::COUNT as i64 - 1 }.draw(seed.child("order", 0)) as u16),
            keep_quorum: entry.keep_quorum,
            seed: seed.child("injection", 0),
            dropped_at: Duration::MAX,
        }
    };
    (first.number..).zip(intervals(&entry.timing)).map(plan).collect()
}

/// Plans one lasting fault for each member of a random minority.
fn plan_lasting(scenario: &Scenario, seed: Seed) -> Vec<PlannedFault> {
    if scenario.recovers == Recovers::All {
        return Vec::new();
    }
    let seed = seed.child("lasting faults", 0);
    let minority = (scenario.cluster.nodes - 1) / 2;
    let plan = |number| {
        let mut draws = seed.child("planned", number).draws();
        PlannedFault {
            id: PlannedId { name: "lasting".into(), number },
            start: Start::At(Duration::from_millis(scenario.run_ms)),
            lasts: Duration::from_millis(scenario.recovery_phase_ms),
            fault: draws.one_of(&faults::lasting()),
            target: Target::Any,
            program: None,
            order: Order(draws.below(Order::COUNT) as u16),
            keep_quorum: true,
            seed: seed.child("injection", number),
            dropped_at: Duration::MAX,
        }
    };
    (1..=seed.draws().between(1, minority as u64)).map(plan).collect()
}

/// Returns one interval for each fault, in milliseconds. The fault starts within that interval. An interval of length
/// zero stands for an exact start time.
fn intervals(timing: &Timing) -> Vec<Span> {
    match timing {
        Timing::Every { every_ms, from_ms, until_ms } => {
            let starts = (0..(until_ms - from_ms) / every_ms).map(|number| (from_ms + number * every_ms) as i64);
            starts.map(|start| Span { min: start, max: start + *every_ms as i64 }).collect()
        }
        Timing::At(times) => times.iter().map(|&time| Span::just(time as i64)).collect(),
        Timing::When { times, from_ms, .. } => (0..*times).map(|_| Span::just(*from_ms as i64)).collect(),
    }
}

/// Formats a fault, such as `12.345s for 3.1s: power_loss on leader (torn = true)`. The random order is shown where it
/// matters, as in `any#17`.
impl fmt::Display for PlannedFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.start {
            Start::At(at) => write!(f, "{:.3}s", at.as_secs_f64())?,
            Start::When { cue, from, until } => {
                write!(f, "{:.3}s to {:.3}s, when {cue}", from.as_secs_f64(), until.as_secs_f64())?;
                cue.by(&self.on()).map_or(Ok(()), |by| write!(f, " by {by}"))?;
                f.write_str(",")?;
            }
        }
        let kind = self.fault.kind();
        let details = self.fault.details();
        write!(f, " for {:?}: {kind} on {}", self.lasts, self.on())?;
        let has_sides = self.fault.cut().is_some_and(|cut| !cut.shape.is_symmetric());
        if self.program.is_none() && (has_sides || self.target.is_random()) {
            write!(f, "#{}", self.order.0)?;
        }
        if !details.is_empty() {
            write!(f, " ({details})")?;
        }
        if self.id.name != kind { write!(f, ", as {}", self.id.name) } else { Ok(()) }
    }
}

impl PlannedFault {
    /// Returns the fault's properties. If the target is a program, those that concern members are left out.
    pub fn properties(&self) -> Properties {
        let own = self.fault.properties();
        let on_program =
            Properties { targets: own.targets, is_harmless: own.is_harmless, ..Properties::OF_ANY_MACHINE };
        if self.program.is_some() { on_program } else { own }
    }

    /// The target, as the scenario names it.
    pub fn on(&self) -> String {
        self.program.clone().unwrap_or_else(|| self.target.to_string())
    }

    /// Formats the fault as an entry of a scenario's `faults`. With the same seed, that entry reproduces the fault,
    /// including all its random choices.
    pub fn to_toml(&self) -> String {
        // A TOML literal string has no escapes, so it cannot be used for a text with a single quote or a control
        // character.
        let quoted = |text: String| match text.contains(|char: char| char == '\'' || char.is_control()) {
            true => toml::Value::from(text).to_string(),
            false => format!("'{text}'"),
        };
        let name = quoted(self.id.to_string());
        let mut text = format!("{{ name = {name}, kind = '{}', on = '{}'", self.fault.kind(), self.on());
        match &self.start {
            Start::At(at) => text += &format!(", at_ms = [{}]", at.as_millis()),
            Start::When { cue, from, until } => {
                text += &format!(", when = {}", quoted(cue.to_string()));
                text.extend(cue.by(&self.on()).map(|by| format!(", by = '{by}'")));
                text += &format!(", from_ms = {}, until_ms = {}", from.as_millis(), until.as_millis());
            }
        }
        text += &format!(", duration_ms = {}", self.lasts.as_millis());
        text.extend(self.fault.to_toml().iter().map(|(name, value)| format!(", {name} = {value}")));
        text + if self.keep_quorum { " }" } else { ", keep_quorum = false }" }
    }
}

impl PlannedId {
    /// Returns the id of a scenario entry's first fault, such as `power_loss/1` for the entry `power_loss`. If the
    /// entry's name is already an id, such as `power_loss/3` in a repro file, returns that id.
    pub(super) fn first_of(entry: &str) -> PlannedId {
        let parts = entry.rsplit_once('/').and_then(|(name, number)| Some((name, number.parse().ok()?)));
        let (name, number) = parts.unwrap_or((entry, 1));
        PlannedId { name: name.to_owned(), number }
    }
}

impl fmt::Display for PlannedId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.name, self.number)
    }
}
