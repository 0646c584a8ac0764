//! Environment variables choose the runs of a test. This module reads them, and builds the command that repeats a run.
use std::{
    env, fmt, fs,
    ops::RangeInclusive,
    path::{Path, PathBuf},
    process::Command,
    thread,
};

use detcd_engine::report::program;
use detcd_sim_core::scenario::Scenario;

/// This variable names the only seed to run.
const SEED: &str = "DETCD_SEED";
/// This variable names the first and the last seed to run.
const SEEDS: &str = "DETCD_SEEDS";
/// This variable names a repro file to run.
const REPRO: &str = "DETCD_REPRO";

/// Returns the repro file that the environment names.
pub fn repro_file() -> Option<PathBuf> {
    env::var_os(REPRO).map(PathBuf::from)
}

/// Returns the scenario and the seed of a repro file.
pub fn read_repro(file: &Path) -> (Scenario, RangeInclusive<u64>) {
    let name = file.display();
    let text = fs::read_to_string(file).unwrap_or_else(|error| panic!("{REPRO}={name}: cannot read the file: {error}"));
    let scenario = Scenario::parse(&name.to_string(), &text).unwrap_or_else(|error| panic!("{REPRO}: {error}"));
    let Some(found) = &scenario.found else { panic!("{REPRO}={name}: the file names no seed, so it repeats no run") };
    let seed = found.seed;
    (scenario, seed..=seed)
}

/// Returns the seeds that the environment asks for.
pub fn seeds() -> Option<RangeInclusive<u64>> {
    if let Ok(text) = env::var(SEED) {
        let seed = text.parse().unwrap_or_else(|_| panic!("{SEED}={text}: expected the number of a seed, such as 7"));
        return Some(seed..=seed);
    }
    let text = env::var(SEEDS).ok()?;
    let seeds = parse_seeds(&text);
    Some(seeds.unwrap_or_else(|| panic!("{SEEDS}={text}: expected the first and the last seed, such as 1..200")))
}

fn parse_seeds(text: &str) -> Option<RangeInclusive<u64>> {
    let (first, last) = text.split_once("..")?;
    Some(first.parse().ok()?..=last.parse().ok()?).filter(|seeds| !seeds.is_empty())
}

/// Returns the full path of the running test, which libtest uses as the name of the test's thread. Returns `None` for a
/// test without libtest's harness, which runs in the thread `main`.
pub fn test_name() -> Option<String> {
    thread::current().name().filter(|name| *name != "main").map(str::to_owned)
}

/// A `Replay` is the command that repeats one run of this test, and runs no other test.
pub struct Replay {
    variable: &'static str,
    value: String,
    test: Option<String>,
}

impl Replay {
    pub fn of_seed(seed: u64) -> Replay {
        Replay { variable: SEED, value: seed.to_string(), test: test_name() }
    }

    pub fn of_file(file: &Path) -> Replay {
        Replay { variable: REPRO, value: file.display().to_string(), test: test_name() }
    }

    /// Builds a command that runs the test binary directly, in the way that cargo would for this replay.
    pub fn process(&self) -> Result<Command, String> {
        let test = self.test.as_ref().ok_or("this thread does not have the name of a test")?;
        let program = env::current_exe().map_err(|error| format!("the test's program is not found: {error}"))?;
        let mut command = Command::new(program);
        command.arg(test).args(options());
        command.env_remove(SEED).env_remove(SEEDS).env_remove(REPRO).env(self.variable, &self.value);
        Ok(command)
    }
}

impl fmt::Display for Replay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={} cargo test", self.variable, program::quote(&self.value))?;
        self.test.iter().try_for_each(|test| write!(f, " {test} -- {}", options().join(" ")))
    }
}

/// Returns the libtest options for the replay command. If this process runs ignored tests, they include
/// `--include-ignored`. Otherwise the command would skip a test with `#[ignore]` and pass.
fn options() -> &'static [&'static str] {
    let runs_ignored = env::args_os().any(|argument| argument == "--ignored" || argument == "--include-ignored");
    if runs_ignored { &["--exact", "--include-ignored"] } else { &["--exact"] }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_file_is_one_word_of_the_command() {
        let command = Replay::of_file(Path::new("my runs/repro.toml")).to_string();
        assert!(command.starts_with("DETCD_REPRO='my runs/repro.toml' cargo test"), "{command}");
    }

    #[test]
    fn a_range_without_seeds_is_a_mistake() {
        assert_eq!(parse_seeds("1..200"), Some(1..=200));
        assert!(["200..1", "7", "a..b"].into_iter().all(|text| parse_seeds(text).is_none()));
    }

    #[test]
    fn a_repeated_test_runs_alone() {
        let command = Replay::of_seed(7).to_string();
        let expected = "DETCD_SEED=7 cargo test environment::tests::a_repeated_test_runs_alone -- --exact";
        assert!(command.starts_with(expected), "{command}");
        let unnamed = thread::spawn(|| Replay::of_seed(7).to_string());
        assert_eq!(unnamed.join().unwrap(), "DETCD_SEED=7 cargo test");
    }
}
