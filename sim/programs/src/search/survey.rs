//! Runs a scenario twice without faults, and keeps what a search and a comparison need of these runs.
use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    env,
    path::PathBuf,
    time::Duration,
};

use detcd_history::{Ending, Event, ProgramEvent, Remark, Stamped};
use detcd_oracle::{checkers::Verdict, describe};
use detcd_sim_core::{
    monitor::watchdog::Abort,
    scenario::{
        Scenario,
        programs::{program_of, without_pod},
    },
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use toml::Table;

use crate::{
    PROGRAMS,
    guest::cache::Entry,
    oracle::{Activity, Outcome, Places, Reference},
};

/// The environment variable that names another folder for surveys than the user's cache.
const CACHE: &str = "DETCD_SURVEYS";
/// The environment variable by which the processes of one command know each other.
pub const COMMAND: &str = "DETCD_COMMAND";
/// The seeds of the two runs. In a search, both stand for a run without faults.
const SEEDS: [u64; 2] = [0, 1_000_000];
/// The second run's wall clock is later by a day, an hour, a minute and a second, so that its timestamps differ.
const LATER_S: u64 = 90_061;
/// These fields of a scenario make no difference to a run without faults.
const UNUSED: [&str; 10] =
    ["claim", "found", "environment", "spins", "ends_early", "faults", "fault_seed", "expect", "search", "compare"];

static KNOWN: Mutex<BTreeMap<String, Result<Survey, String>>> = Mutex::new(BTreeMap::new());

/// Runs a scenario with a seed.
pub type Runner<'a> = &'a dyn Fn(&Scenario, u64) -> CalmRun;

/// What a survey needs of the results of a run without faults.
#[derive(Default)]
pub struct CalmRun {
    pub history: Vec<Stamped>,
    pub checkers: Vec<(&'static str, Verdict)>,
    pub abort: Option<Abort>,
    pub host_files: Vec<PathBuf>,
    /// The real time that the run has taken.
    pub time: Duration,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Survey {
    /// The real time of the quicker run.
    pub time: Duration,
    pub reference: Reference,
    pub places: Places,
    /// The programs of which a machine has been the leader.
    pub with_leader: BTreeSet<String>,
    /// What the searched programs have done in the first run.
    pub activity: Activity,
}

impl Survey {
    /// Makes the survey, or reads it from the cache.
    ///
    /// # Errors
    /// Fails if a run without faults does not hold.
    pub fn of(scenario: &Scenario, run: Runner) -> Result<Survey, String> {
        let mut table: Table = scenario.text.parse().expect("a scenario is valid TOML");
        table.retain(|name, _| !UNUSED.contains(&name));
        // Only the survey of a search records the operations on files.
        let searched = scenario.programs.search.as_ref().map(|search| &search.on);
        let key = format!("{table}{}{searched:?}", scenario.programs.folder().display());
        let path = Entry::path(env::var_os(CACHE).map(PathBuf::from), "surveys", &key);
        // A process that makes many runs needs each survey only once, even if it cannot use the cache.
        let mut known = KNOWN.lock();
        known.entry(key).or_insert_with(|| Survey::cached(scenario, run, path)).clone()
    }

    fn cached(scenario: &Scenario, run: Runner, path: Option<PathBuf>) -> Result<Survey, String> {
        let mut entry = path.and_then(|path| Entry::open(&path));
        let command = env::var(COMMAND).ok();
        // A failure may be due to a limit of the computer, so it counts only for the command that has met it.
        match entry.as_mut().and_then(Entry::read::<(Option<String>, Result<Survey, String>)>) {
            Some((by, survey)) if survey.is_ok() || (by.is_some() && by == command) => return survey,
            _ => {}
        }
        let files = RefCell::new(BTreeSet::new());
        let survey = Survey::make(scenario, &|scenario, seed| {
            let calm = run(scenario, seed);
            files.borrow_mut().extend(calm.host_files.iter().cloned());
            calm
        });
        entry.iter_mut().for_each(|entry| entry.write(files.take(), &(&command, &survey)));
        survey
    }

    pub(super) fn make(scenario: &Scenario, run: Runner) -> Result<Survey, String> {
        let mut calm = Scenario { faults: Vec::new(), found: None, ..scenario.clone() };
        calm.programs.compare = None;
        calm.programs.ends_early = false;
        let machines = calm.programs.tested_machines();
        let mut with_leader = BTreeSet::new();
        let mut activity = None;
        let mut time = Duration::MAX;
        let mut observe = |seed| {
            let run = run(&calm, seed);
            time = time.min(run.time);
            activity.get_or_insert_with(|| Activity::of(&run.history, &calm.programs));
            with_leader.extend(leaders(&run).filter_map(|machine| program_of(&machines, machine).cloned()));
            let date =
                if seed == SEEDS[0] { String::new() } else { format!(" and clock.epoch_s = {}", calm.clock.epoch_s) };
            calm.clock.epoch_s += LATER_S;
            match trouble(&run).or_else(|| crash_loop(&run, &calm)) {
                Some(why) => Err(format!("the run without faults with seed {seed}{date} does not hold: {why}")),
                None => Ok((Outcome::of(&run.history, &machines), Places::of(&run.history, &machines, calm.run_ms))),
            }
        };
        let (first, mut places) = observe(SEEDS[0])?;
        let (second, other_places) = observe(SEEDS[1])?;
        places.keep_common(&other_places);
        Ok(Survey {
            time,
            reference: Reference([first, second]),
            places,
            with_leader,
            activity: activity.unwrap_or_default(),
        })
    }
}

fn leaders(run: &CalmRun) -> impl Iterator<Item = &str> {
    run.history.iter().filter_map(|stamped| match &stamped.event {
        Event::Note { program, text: Remark::Leads } => Some(&**program),
        _ => None,
    })
}

/// Returns the reason why a run has failed or has not come to its end.
fn trouble(run: &CalmRun) -> Option<String> {
    let violated = run.checkers.iter().find(|(_, verdict)| matches!(verdict, Verdict::Violated(_)));
    let aborted = run.abort.as_ref().map(|abort| abort.text.clone());
    let undecided = run.checkers.iter().find_map(|(checker, verdict)| match verdict {
        Verdict::Undecided { why } if *checker == PROGRAMS => Some(why.clone()),
        _ => None,
    });
    aborted.or(undecided).or(violated.map(|(checker, _)| format!("{checker} is violated")))
}

/// Returns the reason if a program keeps crashing. Kubernetes restarts a program that exits with an error, so such an
/// exit fails no run. But without faults it must not happen again and again.
fn crash_loop(run: &CalmRun, scenario: &Scenario) -> Option<String> {
    const CRASHES_MAX: usize = 2;
    scenario.programs.kubernetes.as_ref()?;
    let known = scenario.programs.machines();
    let ended = run.history.iter().filter_map(|stamped| match &stamped.event {
        Event::Program { program, what: ProgramEvent::Ended { .. } } => Some(program.to_string()),
        _ => None,
    });
    let mut machines = BTreeSet::from_iter(ended).into_iter().filter(|it| known.contains_key(without_pod(it)));
    machines.find_map(|machine| {
        let is_crash = |event: &Event| match event {
            Event::Program { program, what: ProgramEvent::Ended { how } } => {
                **program == machine && matches!(how, Ending::Failed { .. })
            }
            _ => false,
        };
        let crashes = run.history.iter().filter(|stamped| is_crash(&stamped.event)).count();
        (crashes > CRASHES_MAX)
            .then(|| format!("{machine} exits with an error {crashes} times{}", last_lines(run, &machine)))
    })
}

/// Quotes the lines that a machine has printed last before its first exit.
fn last_lines(run: &CalmRun, machine: &str) -> String {
    const LINES_SHOWN: usize = 5;
    let own = run.history.iter().filter_map(|stamped| match &stamped.event {
        Event::Program { program, what } if **program == *machine => Some((what, &stamped.event)),
        _ => None,
    });
    let first_life = own.take_while(|(what, _)| !matches!(what, ProgramEvent::Ended { .. }));
    let lines: Vec<_> = first_life.filter(|(what, _)| matches!(what, ProgramEvent::Printed { .. })).collect();
    let last = &lines[lines.len().saturating_sub(LINES_SHOWN)..];
    last.iter().map(|(_, event)| format!("\n  {machine} {}", describe::event(event).1)).collect()
}
