//! The scenarios that the program contains, by names such as `crash/leader-power-loss`.
//!
//! A file on disk takes precedence over the built-in scenario with its name.
use std::{collections::BTreeSet, fs, path::Path};

use super::Scenario;
use crate::fields::spelling::{self, distance};

/// The name and the text of each scenario, sorted by name.
pub const ALL: &[(&str, &str)] = include!(concat!(env!("OUT_DIR"), "/scenarios.rs"));
/// The maximum number of similar names that an error message suggests.
const SIMILAR_MAX: usize = 3;

/// Returns the text of a scenario. `file` is either its name or its path from the root of the repository.
pub fn read(file: &str) -> Option<String> {
    let name = name(file);
    let on_disk = fs::read_to_string(Path::new("scenarios").join(name).with_extension("toml")).ok();
    on_disk.or_else(|| ALL.iter().find(|(known, _)| *known == name).map(|(_, text)| (*text).to_owned()))
}

fn name(file: &str) -> &str {
    let name = file.strip_prefix("scenarios/").unwrap_or(file);
    name.strip_suffix(".toml").unwrap_or(name)
}

/// Lists the name and the claim of each scenario, one on each line. New files in `scenarios` are included.
pub fn list() -> String {
    let names = names();
    let width = names.iter().map(String::len).max().unwrap_or(0);
    let line = |name: &String| {
        let scenario = read(name).map(|text| Scenario::parse(name, &text));
        let claim = scenario.map(|scenario| scenario.map_or_else(|error| error.to_string(), |scenario| scenario.claim));
        format!("{name:width$}  {}\n", claim.unwrap_or_default())
    };
    names.iter().map(line).collect()
}

fn names() -> BTreeSet<String> {
    ALL.iter().map(|(name, _)| (*name).to_owned()).chain(on_disk()).collect()
}

/// The files of a family, such as `crash` or `scenarios/crash/`. Empty if there is no such family.
pub fn family(family: &str) -> Vec<String> {
    let prefix = format!("{}/", name(family).trim_end_matches('/'));
    names().iter().filter(|name| name.starts_with(&prefix)).map(|name| format!("scenarios/{name}.toml")).collect()
}

/// Returns the scenario family whose name is most similar to `file`, as a suggestion for a misspelled name.
pub(crate) fn similar_family(file: &str) -> Option<&'static str> {
    spelling::nearest(name(file), ALL.iter().filter_map(|(name, _)| Some(name.split_once('/')?.0)))
}

fn on_disk() -> impl Iterator<Item = String> {
    let list =
        |dir: &Path| fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()).collect::<Vec<_>>();
    let files = list(Path::new("scenarios")).into_iter().flat_map(move |family| list(&family));
    let scenarios = files.filter(|file| file.extension().is_some_and(|extension| extension == "toml"));
    scenarios.map(|file| name(&file.display().to_string()).to_owned())
}

/// Returns the names of the built-in scenarios that resemble `file`, with the best match first.
pub fn similar(file: &str) -> Vec<&'static str> {
    let wanted = name(file);
    let last =
        |name: &str| name.rsplit('/').next().map_or(0, |last| distance(last, wanted.rsplit('/').next().unwrap_or("")));
    let mut names: Vec<_> = ALL.iter().map(|(name, _)| (distance(name, wanted).min(last(name)), *name)).collect();
    names.retain(|(distance, name)| *distance <= name.len() / 4);
    names.sort();
    names.into_iter().map(|(_, name)| name).take(SIMILAR_MAX).collect()
}
