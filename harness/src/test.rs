//! Runs a test with many seeds, and reports the first one that fails.
use std::{
    collections::BTreeSet,
    fmt::Write as _,
    future::{Future, poll_fn},
    io::{self, Write as _},
    ops::RangeInclusive,
    panic::panic_any,
    pin::pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use detcd_sim_core::{
    engine::{
        repetition::{self, REPETITION},
        runner::{self, Plan, Program},
    },
    monitor::watchdog::{Abort, FailedCheck},
    programs::Stop,
    report::{repro::idle_faults, symptom::symptoms},
    scenario::{Scenario, schedule::Schedule},
    world::seed::Seed,
};
use tokio::runtime::Handle;

use crate::{
    again::Call,
    environment,
    report::{self, Failure},
    runtime::on_tokio,
    shrink::{Tried, leave_out_faults},
    tally::{Expected, Tally},
    threads,
    world::World,
};

/// Runs a test with three members and 20 seeds. See [`Test`] for other numbers, and for faults that come by themselves.
///
/// # Panics
/// As [`Test::run`].
pub fn run<F>(program: impl Fn(World) -> F + Send + Sync + 'static)
where
    F: Future<Output = ()> + 'static,
{
    Test::default().run(program);
}

/// A cluster, what goes wrong in it, and how often it is tried.
#[derive(Debug, Clone)]
pub struct Test {
    members: usize,
    seeds: RangeInclusive<u64>,
    scenario: String,
    time_limit: Duration,
    checks: Expected,
    allows_threads: bool,
}

impl Default for Test {
    fn default() -> Test {
        Test {
            members: 3,
            seeds: 1..=20,
            scenario: String::new(),
            time_limit: Duration::from_secs(600),
            checks: Expected::default(),
            allows_threads: false,
        }
    }
}

impl Test {
    pub fn members(self, members: usize) -> Test {
        Test { members, ..self }
    }

    /// # Panics
    /// If the range is empty.
    pub fn seeds(self, seeds: RangeInclusive<u64>) -> Test {
        assert!(!seeds.is_empty(), "Test::seeds({seeds:?}): expected the first and the last seed, such as 1..=20");
        Test { seeds, ..self }
    }

    /// A run fails if it takes longer, in simulated time. The default is ten minutes.
    pub fn time_limit(self, time_limit: Duration) -> Test {
        Test { time_limit, ..self }
    }

    /// Faults that come by themselves, and anything else that a scenario of detcd can have, as TOML:
    ///
    /// ```toml
    /// [[faults]]
    /// kind = "power_loss"
    /// on = "leader"
    /// every_ms = 7_000
    /// duration_ms = [500, 3_000]
    /// ```
    ///
    /// They are injected for a minute, or as long as `run_ms` says. If not one of them comes, whatever the seed, [`Test::run`] panics,
    /// because the test would not show what it seems to.
    pub fn scenario(self, toml: &str) -> Test {
        Test { scenario: toml.to_owned(), ..self }
    }

    /// A check with this name must run with at least one seed. Every check that the test makes must do so anyway. Name those that the
    /// service makes on its way, such as [`World::holds`] and [`World::in_time`], because a service that ends early never makes them.
    pub fn must_run(mut self, check: &str) -> Test {
        self.checks.must_run.insert(check.to_owned());
        self
    }

    /// The test may pass although the check with this name never runs.
    pub fn need_not_run(mut self, check: &str) -> Test {
        self.checks.need_not_run.insert(check.to_owned());
        self
    }

    /// Programs may start threads and call `spawn_blocking`. Simulated time does not wait for that work, no fault affects it, and it
    /// differs from run to run. So this is only for work on which no check depends, such as the writing of a log.
    pub fn allow_threads(self) -> Test {
        Test { allows_threads: true, ..self }
    }

    /// Runs the test with one seed after the other. With `DETCD_SEED=7` in the environment it runs with this seed only, and with
    /// `DETCD_SEEDS=1..200` with these. `DETCD_REPRO` names the file of a run that failed, and repeats it.
    ///
    /// # Panics
    /// If a run fails, if the scenario has mistakes, or if the test proves nothing: a check runs with no seed, or no fault of the
    /// scenario comes. If the environment picks a single run, the latter is only a warning.
    pub fn run<F>(self, program: impl Fn(World) -> F + Send + Sync + 'static)
    where
        F: Future<Output = ()> + 'static,
    {
        if let Some(failure) = self.failure(program) {
            panic!("{failure}");
        }
    }

    /// As [`Test::run`], but returns the first failure. So a test can show that a service without its mending fails.
    ///
    /// # Panics
    /// If the scenario has mistakes, or if the test proves nothing.
    pub fn failure<F>(self, program: impl Fn(World) -> F + Send + Sync + 'static) -> Option<Failure>
    where
        F: Future<Output = ()> + 'static,
    {
        let call = Call::next();
        let tally = Tally::default();
        let program = self.program(program, tally.clone());
        let repro = environment::repro_file().map(|file| environment::read_repro(&file));
        let is_repro = repro.is_some();
        let (scenario, seeds) =
            repro.unwrap_or_else(|| (self.parse(), environment::seeds().unwrap_or(self.seeds.clone())));
        let mut unseen = Some(UnseenFaults::default());
        let mut first = None;
        for seed in seeds.clone() {
            let plan = Plan { program: Some(program.clone()), ..Plan::new(scenario.clone(), seed) };
            let mut tried = Tried::new(plan);
            call.hand_over(&tried.run);
            if let Some(why) = tally.obstacle() {
                panic!("seed {seed} proves nothing: {why}");
            }
            if !symptoms(&tried.run).is_empty() {
                return Some(report::failure(call, leave_out_faults(tried)));
            }
            repetition::confirm(&mut tried.run, &tried.plan, |plan| runner::run(plan, &|_| {}));
            if let Some(why) = tried.run.undecided(REPETITION) {
                panic!("seed {seed} passes, but {why}");
            }
            unseen = unseen.and_then(|unseen| unseen.after(&tried));
            first.get_or_insert(tried);
        }
        let problems = [idle_checks(&tally.idle(&self.checks), &seeds), unseen.and_then(UnseenFaults::problem)];
        let problem = problems.into_iter().flatten().reduce(|checks, faults| format!("{checks}\n{faults}"))?;
        // One run that was picked from the test's own may well lack a check or a fault that the others have.
        if is_repro || (seeds.start() == seeds.end() && seeds != self.seeds) {
            let name = environment::test_name().unwrap_or("the test".to_owned());
            // `eprintln!` is not shown for a test that passes.
            let _ = writeln!(io::stderr(), "warning: {name} passes, but this run alone proves little: {problem}");
            return None;
        }
        panic!("{problem}\n{}", report::last_steps(&first.expect("a test has seeds"), &problem));
    }

    fn program<F>(&self, program: impl Fn(World) -> F + Send + Sync + 'static, tally: Tally) -> Program
    where
        F: Future<Output = ()> + 'static,
    {
        let program = Arc::new(program);
        let Test { time_limit, allows_threads, .. } = *self;
        Arc::new(move |inside| {
            if !allows_threads {
                threads::refuse();
            }
            let world = World::new(inside, tally.clone());
            world.end_at(time_limit);
            let program = program.clone();
            let tally = tally.clone();
            Box::pin(on_tokio(async move {
                tally.begin_run();
                until_failure(world.clone(), &tally, program(world)).await;
                tally.end_run();
            }))
        })
    }

    fn parse(&self) -> Scenario {
        let mut table = self.scenario.parse::<toml::Table>().unwrap_or_else(|error| panic!("Test::scenario: {error}"));
        table.entry("claim").or_insert("The test passes.".into());
        let cluster = table.entry("cluster").or_insert(toml::Table::new().into());
        if let toml::Value::Table(cluster) = cluster {
            cluster.entry("nodes").or_insert(toml::Value::Integer(self.members as i64));
        }
        let text = table.to_string();
        Scenario::parse("Test::scenario", &text).unwrap_or_else(|error| panic!("{error}"))
    }
}

/// What is wrong, if any check never ran.
fn idle_checks(idle: &[String], seeds: &RangeInclusive<u64>) -> Option<String> {
    if idle.is_empty() {
        return None;
    }
    let seeds = match (seeds.start(), seeds.end()) {
        (first, last) if first == last => format!("seed {first}"),
        (first, last) => format!("seeds {first} to {last}"),
    };
    Some(format!(
        "these checks never ran with {seeds}, so they could not fail:\n  {}\nSee whether the service ends early, as on its first \
         error, or whether the test must run longer. If a check may stay idle, name it in `Test::need_not_run`.",
        idle.join("\n  ")
    ))
}

/// The faults that a scenario plans, as long as no run has had one.
#[derive(Default)]
struct UnseenFaults {
    /// When the first one is due, and what it is.
    first: Option<(Duration, String)>,
    /// How long the longest run took.
    longest: Duration,
    /// Why some were not injected although they were due.
    obstacles: BTreeSet<String>,
}

impl UnseenFaults {
    /// `None` if a fault came in this run.
    fn after(mut self, Tried { plan, run, .. }: &Tried) -> Option<UnseenFaults> {
        let planned = Schedule::new(&plan.scenario, Seed(plan.seed)).faults;
        if idle_faults(plan, run).len() < planned.len() {
            return None;
        }
        let first = planned.first().map(|planned| (planned.start.earliest(), planned.to_string()));
        self.first = self.first.into_iter().chain(first).min();
        self.longest = self.longest.max(run.simulated);
        self.obstacles.extend(run.faults.iter().flat_map(|stats| stats.obstacles.keys().cloned()));
        Some(self)
    }

    /// What is wrong, if any fault was planned.
    fn problem(self) -> Option<String> {
        let (_, first) = self.first?;
        let longest = self.longest.as_secs_f64();
        let mut text = format!(
            "no fault of the scenario was injected, whatever the seed. The longest run ended after {longest:.3}s, and the first \
             fault was planned as\n  {first}\nLet the test run longer, or let the faults come sooner"
        );
        for obstacle in self.obstacles {
            write!(text, "\nSome were not injected, because {obstacle}").expect("writing to a String cannot fail");
        }
        Some(text)
    }
}

/// Ends as the program does, or panics as soon as a check has failed in any task.
async fn until_failure(world: World, tally: &Tally, program: impl Future<Output = ()>) {
    world.runs_on(Handle::current());
    let mut program = pin!(program);
    let check = |cx: &mut Context<'_>| match world.log().poll_stop(cx) {
        Poll::Pending => {}
        Poll::Ready(Stop::Failed(Abort { text, .. })) => panic_any(FailedCheck(text)),
        Poll::Ready(Stop::Undecided(why)) => {
            tally.give_up(why.clone());
            panic_any(FailedCheck(why));
        }
    };
    poll_fn(|cx| {
        check(cx);
        let result = program.as_mut().poll(cx);
        if result.is_ready() {
            world.finish();
        }
        check(cx); // it may have failed in its last step
        result
    })
    .await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic = "Test::seeds(2..=1): expected the first and the last seed"]
    fn a_test_has_seeds() {
        Test::default().seeds(RangeInclusive::new(2, 1));
    }
}
