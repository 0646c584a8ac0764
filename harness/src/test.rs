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

use detcd_engine::{
    repetition::{self, REPETITION},
    report::{repro::idle_faults, symptom::symptoms},
    runner::{self, Plan, Program},
};
use detcd_programs::{PROGRAMS, Stop};
use detcd_sim_core::{
    monitor::watchdog::{Abort, FailedCheck},
    scenario::{Scenario, schedule::Schedule},
};
use detcd_world::seed::Seed;
use tokio::runtime::Handle;

use crate::{
    coverage::{Coverage, Expected},
    environment,
    report::{self, Failure},
    rerun::Call,
    runtime::on_tokio,
    shrink::{Attempt, leave_out_faults},
    threads,
    world::World,
};

/// Runs a test against three members with 20 seeds. Use [`Test`] to change these numbers, or to add faults that occur
/// at random times.
///
/// # Panics
/// It panics in the same cases as [`Test::run`].
pub fn run<F>(program: impl Fn(World) -> F + Send + Sync + 'static)
where
    F: Future<Output = ()> + 'static,
{
    Test::default().run(program);
}

/// A `Test` describes the cluster, the faults that occur in it, and the seeds to try.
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
    /// Sets the number of members. The default is three.
    pub fn members(self, members: usize) -> Test {
        Test { members, ..self }
    }

    /// Sets the seeds to try. The default is `1..=20`.
    ///
    /// # Panics
    /// It panics if the range is empty.
    pub fn seeds(self, seeds: RangeInclusive<u64>) -> Test {
        assert!(!seeds.is_empty(), "Test::seeds({seeds:?}): expected the first and the last seed, such as 1..=20");
        Test { seeds, ..self }
    }

    /// Sets the simulated time after which a run fails. The default is ten minutes.
    pub fn time_limit(self, time_limit: Duration) -> Test {
        Test { time_limit, ..self }
    }

    /// Adds faults that occur without the test's doing, or any other field of a detcd scenario, written as TOML:
    ///
    /// ```
    /// # use std::time::Duration;
    /// let faults = r#"
    ///     [[faults]]
    ///     kind = "power_loss"
    ///     on = "leader"
    ///     every_ms = 7_000
    ///     duration_ms = [500, 3_000]
    /// "#;
    /// detcd_test::Test::default().seeds(1..=2).scenario(faults).run(|world| async move {
    ///     detcd_test::sleep(Duration::from_secs(15)).await;
    ///     world.in_time("a compaction", Duration::from_secs(30), world.compact()).await;
    /// });
    /// ```
    ///
    /// The faults are injected for one minute, or for `run_ms` if the scenario sets it. If no seed sees any of them,
    /// [`Test::run`] panics, because the test would prove less than it appears to.
    pub fn scenario(self, toml: &str) -> Test {
        Test { scenario: toml.to_owned(), ..self }
    }

    /// Requires that a check with this name runs with at least one seed.
    ///
    /// That is required anyway of every check that has been created. Use this method for checks that the service
    /// creates while it works, such as [`World::holds`] and [`World::in_time`], because a service that exits early
    /// never creates them.
    pub fn must_run(mut self, check: &str) -> Test {
        self.checks.must_run.insert(check.to_owned());
        self
    }

    /// Lets the test pass even if the check with this name never runs.
    pub fn need_not_run(mut self, check: &str) -> Test {
        self.checks.need_not_run.insert(check.to_owned());
        self
    }

    /// Allows programs to start threads and to call `spawn_blocking`.
    ///
    /// Simulated time does not wait for such work, no fault affects it, and it differs from run to run. Allow it only
    /// for work that no check depends on, such as writing a log.
    pub fn allow_threads(self) -> Test {
        Test { allows_threads: true, ..self }
    }

    /// Runs the test with one seed after another.
    ///
    /// Environment variables override the seeds: `DETCD_SEED=7` runs only that seed, and `DETCD_SEEDS=1..200` runs a
    /// range. `DETCD_REPRO=FILE` repeats the run that a failure has saved in that file.
    ///
    /// # Panics
    /// It panics if a run fails or if the scenario is invalid. It also panics if the test proves nothing, because one
    /// of its checks never ran or no fault of its scenario was injected. When the environment selects a single run,
    /// these last two cases only print a warning.
    pub fn run<F>(self, program: impl Fn(World) -> F + Send + Sync + 'static)
    where
        F: Future<Output = ()> + 'static,
    {
        if let Some(failure) = self.failure(program) {
            panic!("{failure}");
        }
    }

    /// Works like [`Test::run`], but returns the first failure instead of panicking. A test can use this to show that a
    /// service fails without its fix.
    ///
    /// # Panics
    /// It panics if the scenario is invalid, or if the test proves nothing.
    pub fn failure<F>(self, program: impl Fn(World) -> F + Send + Sync + 'static) -> Option<Failure>
    where
        F: Future<Output = ()> + 'static,
    {
        let call = Call::next();
        let coverage = Coverage::default();
        let program = self.program(program, coverage.clone());
        let repro = environment::repro_file().map(|file| environment::read_repro(&file));
        let is_repro = repro.is_some();
        let (scenario, seeds) =
            repro.unwrap_or_else(|| (self.parse(), environment::seeds().unwrap_or(self.seeds.clone())));
        let mut unseen = Some(UnseenFaults::default());
        let mut first = None;
        for seed in seeds.clone() {
            let plan = Plan { program: Some(program.clone()), ..Plan::new(scenario.clone(), seed) };
            let mut attempt = Attempt::new(plan);
            call.hand_over(&attempt.run);
            if let Some(why) = coverage.obstacle().or_else(|| attempt.run.undecided(PROGRAMS))
                && !attempt.run.has_violation()
            {
                panic!("seed {seed} proves nothing: {why}");
            }
            if !symptoms(&attempt.run).is_empty() {
                return Some(report::failure(call, leave_out_faults(attempt)));
            }
            repetition::confirm(&mut attempt.run, &attempt.plan, |plan| runner::run(plan, &|_| {}));
            if let Some(why) = attempt.run.undecided(REPETITION) {
                panic!("seed {seed} passes, but {why}");
            }
            unseen = unseen.and_then(|unseen| unseen.after(&attempt));
            first.get_or_insert(attempt);
        }
        let problems = [idle_checks(&coverage.idle(&self.checks), &seeds), unseen.and_then(UnseenFaults::problem)];
        let problem = problems.into_iter().flatten().reduce(|checks, faults| format!("{checks}\n{faults}"))?;
        // Only warn if an environment variable has selected a single run. The missing check or fault may well occur
        // with the test's other seeds.
        if is_repro || (seeds.start() == seeds.end() && seeds != self.seeds) {
            let name = environment::test_name().unwrap_or("the test".to_owned());
            // Write to stderr directly, because libtest hides the output of `eprintln!` if the test passes.
            let _ = writeln!(io::stderr(), "warning: {name} passes, but this run alone proves little: {problem}");
            return None;
        }
        panic!("{problem}\n{}", report::last_steps(&first.expect("a test has seeds"), &problem));
    }

    fn program<F>(&self, program: impl Fn(World) -> F + Send + Sync + 'static, coverage: Coverage) -> Program
    where
        F: Future<Output = ()> + 'static,
    {
        let program = Arc::new(program);
        let Test { time_limit, allows_threads, .. } = *self;
        Arc::new(move |inside| {
            if !allows_threads {
                threads::refuse();
            }
            let world = World::new(inside, coverage.clone());
            world.end_at(time_limit);
            let program = program.clone();
            let coverage = coverage.clone();
            Box::pin(on_tokio(async move {
                coverage.begin_run();
                until_failure(world.clone(), &coverage, program(world)).await;
                coverage.end_run();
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

/// Builds an error message that lists the checks that never ran (`idle`). Returns `None` if there are none.
fn idle_checks(idle: &[String], seeds: &RangeInclusive<u64>) -> Option<String> {
    if idle.is_empty() {
        return None;
    }
    let seeds = match (seeds.start(), seeds.end()) {
        (first, last) if first == last => format!("seed {first}"),
        (first, last) => format!("seeds {first} to {last}"),
    };
    Some(format!(
        "these checks never ran with {seeds}, so they could not fail:\n  {}\nSee whether the service ends early, as \
         on its first error, or whether the test must run longer. If a check may stay idle, name it in \
         `Test::need_not_run`.",
        idle.join("\n  ")
    ))
}

/// The faults that a scenario plans, kept for the error message in case no run injects any of them.
#[derive(Default)]
struct UnseenFaults {
    /// The time and the description of the earliest planned fault.
    first: Option<(Duration, String)>,
    /// The longest run took this much simulated time.
    longest: Duration,
    /// The reasons why faults were not injected when they were due.
    obstacles: BTreeSet<String>,
}

impl UnseenFaults {
    /// Adds the planned faults of a finished run, and the reasons why they were not injected. Returns `None` if the run
    /// did inject a fault.
    fn after(mut self, Attempt { plan, run, .. }: &Attempt) -> Option<UnseenFaults> {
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

    /// Builds an error message that says that no planned fault was injected. Returns `None` if no fault was planned.
    fn problem(self) -> Option<String> {
        let (_, first) = self.first?;
        let longest = self.longest.as_secs_f64();
        let mut text = format!(
            "no fault of the scenario was injected, whatever the seed. The longest run ended after {longest:.3}s, and \
             the first fault was planned as\n  {first}\nLet the test run longer, or let the faults come sooner"
        );
        for obstacle in self.obstacles {
            write!(text, "\nSome were not injected, because {obstacle}").expect("writing to a String cannot fail");
        }
        Some(text)
    }
}

/// Runs `program` to its end, but panics as soon as a check has failed in any task.
async fn until_failure(world: World, coverage: &Coverage, program: impl Future<Output = ()>) {
    world.runs_on(Handle::current());
    let mut program = pin!(program);
    let check = |cx: &mut Context<'_>| match world.log().poll_stop(cx) {
        Poll::Pending => {}
        Poll::Ready(Stop::Failed(Abort { text, .. })) => panic_any(FailedCheck(text)),
        Poll::Ready(Stop::Undecided(why)) => {
            // A run that has found a spin begins again, so this attempt is no obstacle.
            if world.log().recorder().with(|record| record.new_spin.is_none()) {
                coverage.give_up(why.clone());
            }
            panic_any(FailedCheck(why));
        }
    };
    poll_fn(|cx| {
        check(cx);
        let result = program.as_mut().poll(cx);
        if result.is_ready() {
            world.finish();
        }
        check(cx); // A check may have failed in the program's last step.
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
