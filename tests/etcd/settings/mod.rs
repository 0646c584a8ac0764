//! Gives the same settings to etcd and to detcd, and compares whether they start, and with which name, directory,
//! addresses and limits.
//!
//! `DETCD_SETTINGS=1..2000` chooses other seeds.
mod draw;
mod spellings;
mod start;

use detcd_tests::support::{Kind, ReferenceEtcd, binaries::detcd, process, wait};
use std::{
    collections::BTreeSet,
    env,
    ops::RangeInclusive,
    process::Command,
    sync::Mutex,
    thread::{scope, sleep},
    time::Duration,
};

use self::{
    draw::Case,
    spellings::{FLAGS, Mark, OWN_CLUSTER, TEXTS, YAML},
    start::{Place, Server},
};

const COMPATIBILITY: &str = include_str!("../../../docs/reference/compatibility.md");
/// The number of cases that run in parallel, which helps because a start is mostly waiting.
const THREADS: usize = 4;
/// The maximum number of attempts to inspect a member. Retries are needed because a member may serve before it has
/// published its name.
const LOOKS: usize = 50;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    BothStart,
    NeitherStarts,
    ListedDifference,
}

fn seeds() -> RangeInclusive<u64> {
    let text = env::var("DETCD_SETTINGS").unwrap_or_else(|_| "1..100".into());
    let range = text.split_once("..").and_then(|(first, last)| Some(first.parse().ok()?..=last.parse().ok()?));
    range.expect("DETCD_SETTINGS is FIRST..LAST")
}

fn start<'a>(place: &'a Place, reference: &ReferenceEtcd, kind: Kind, case: &Case) -> Result<Server<'a>, String> {
    let binary = reference.server(kind);
    place.clear();
    if let Some(settings) = &case.earlier {
        place.start(&binary, settings).expect("the usual settings are right");
    }
    place.start(&binary, &case.settings)
}

fn compare(reference: &ReferenceEtcd, case: &Case) -> Result<Outcome, String> {
    let place = Place::new(case.name);
    let etcd = start(&place, reference, Kind::Etcd36, case).map(|server| server.observe());
    let has = |is_such: fn(&Mark) -> bool| case.marks.iter().any(is_such);
    match (etcd, start(&place, reference, Kind::Detcd, case)) {
        (Err(_), Err(line)) if line.starts_with("detcd: ") => Ok(Outcome::NeitherStarts),
        (Ok(_), Err(_)) if has(|mark| matches!(mark, Mark::Refused(_))) => Ok(Outcome::ListedDifference),
        (Err(_), Ok(_)) if has(|mark| matches!(mark, Mark::Accepted(_))) => Ok(Outcome::ListedDifference),
        (_, Err(line)) => Err(format!("detcd ends: {line}")),
        (Err(line), Ok(_)) => Err(format!("only etcd ends: {line}")),
        (Ok(expected), Ok(server)) => {
            let mut seen = server.observe();
            for _ in 1..LOOKS {
                if seen != expected {
                    sleep(Duration::from_millis(100));
                    seen = server.observe();
                }
            }
            let names = BTreeSet::from_iter(expected.keys().chain(seen.keys()));
            let differ = names.into_iter().filter(|name| expected.get(*name) != seen.get(*name));
            let lines =
                differ.map(|name| format!("{name}: etcd has {:?}, detcd {:?}", expected.get(name), seen.get(name)));
            lines.reduce(|all, line| all + "\n" + &line).map_or(Ok(Outcome::BothStart), Err)
        }
    }
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn drawn_settings_mean_the_same_to_both() {
    let reference = ReferenceEtcd::find();
    let seeds = Mutex::new(seeds());
    let results = Mutex::new(Vec::new());
    let next_seed = || seeds.lock().expect("no thread panics with it").next();
    let work = || {
        while let Some(seed) = next_seed() {
            let case = draw::draw(seed);
            let result = compare(&reference, &case).map_err(|how| format!("seed {seed}: {how}\n{case:?}"));
            results.lock().expect("no thread panics with it").push(result);
        }
    };
    scope(|scope| (0..THREADS).for_each(|_| drop(scope.spawn(work))));
    let results = results.into_inner().expect("no thread has panicked");
    let wrong = Vec::from_iter(results.iter().filter_map(|result| result.clone().err()));
    assert!(wrong.is_empty(), "{} of {} differ:\n\n{}", wrong.len(), results.len(), wrong.join("\n\n"));
    let count = |outcome| results.iter().filter(|result| **result == Ok(outcome)).count();
    let [both, neither, listed] = [Outcome::BothStart, Outcome::NeitherStarts, Outcome::ListedDifference].map(count);
    println!("both start with {both}, neither with {neither}, and {listed} are listed differences");
    assert!(results.len() < 100 || 2 * both > results.len() && 10 * neither > results.len());
}

/// Returns the section of the compatibility page that has this title.
fn section(title: &str) -> &'static str {
    let (_, rest) = COMPATIBILITY.split_once(&format!("\n## {title}\n")).expect("the page has this section");
    rest.split("\n## ").next().unwrap_or(rest)
}

#[test]
fn the_manual_lists_each_difference() {
    let marks = [TEXTS, FLAGS, YAML].concat().into_iter().map(|(_, mark, _)| mark);
    for mark in marks.chain([OWN_CLUSTER]) {
        let (Mark::Refused(words) | Mark::Accepted(words)) = mark else { continue };
        assert!(section("Settings").contains(words) || section("What is missing").contains(words), "{words}");
    }
}

/// This test covers the server. `tests/daemon/tools` checks the flags and commands of `etcdctl` and `etcdutl`.
#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn each_flag_and_command_of_etcd_is_there_or_listed_as_missing() {
    let reference = ReferenceEtcd::find();
    let help = |binary, words: &str| {
        let mut command = Command::new(binary);
        command.args(words.split_whitespace()).arg("--help");
        let output = process::run(command, "", wait::BOUND);
        (output.code == Some(0)).then(|| output.stdout + &output.stderr)
    };
    let flags = |text: &str| -> Vec<String> {
        let names = text.lines().filter_map(|line| line.trim_start().strip_prefix("--")?.split([' ', '=']).next());
        names.map(|name| format!("--{name}")).collect()
    };
    let is_listed = |name: &str| section("What is missing").contains(&format!("`{name}`"));
    let theirs = help(reference.etcd(), "").expect("etcd has a help");
    assert!(flags(&theirs).len() > 100, "{theirs}");
    for flag in flags(&theirs) {
        // With `--help` at the end, only an unknown flag causes an error.
        assert!(help(detcd(), &format!("{flag}=1")).is_some(), "detcd does not know {flag}");
    }
    let commands = Vec::from_iter(
        theirs.lines().filter_map(|line| line.strip_prefix("  etcd ")).filter(|rest| !rest.starts_with(['-', '['])),
    );
    assert!(!commands.is_empty());
    for command in commands.into_iter().filter(|command| !is_listed(&format!("etcd {command}"))) {
        let [theirs, ours] =
            [reference.etcd(), detcd()].map(|binary| help(binary, &format!("{command} start")).expect(command));
        assert!(flags(&theirs).iter().all(|flag| flags(&ours).contains(flag)), "{theirs}{ours}");
    }
}
