//! The scripts in `sim/data/rehearsals`.
use std::{collections::BTreeSet, sync::LazyLock};

use serde::Deserialize;

use super::directory::Changes;
use crate::faults::trials::stage::{
    flag::Flag,
    step::{self, Step},
};

macro_rules! files {
    ($($name:literal),*) => {
        [$(($name, include_str!(concat!("../../../../../data/rehearsals/", $name, ".toml")))),*]
    };
}

const FILES: [(&str, &str); 8] = files!["backend", "log", "members", "peers", "requests", "upkeep", "repair", "move"];

pub static SCRIPTS: LazyLock<Vec<Script>> = LazyLock::new(|| {
    let scripts: Vec<Script> = FILES.into_iter().flat_map(|(name, text)| step::read_scripts(name, text)).collect();
    let mut names = BTreeSet::new();
    for Script { name, steps, .. } in &scripts {
        assert!(names.insert(name), "two rehearsals are called {name:?}");
        step::validate(name, steps);
    }
    scripts
});

/// All members start. Then the first one must serve or refuse, and then come the steps.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Script {
    pub name: String,
    /// How often it is played, for one whose steps draw their trouble.
    pub rounds: Option<u64>,
    /// Of all members.
    #[serde(default)]
    pub flags: Vec<Flag>,
    /// Whether the members once had the same data, and have noted that. Only then a check repairs one of them.
    #[serde(default)]
    pub confirmed: bool,
    /// Of the first member.
    #[serde(default)]
    pub files: Changes,
    /// The files of the other members.
    #[serde(default)]
    pub others: Vec<Changes>,
    /// A part of the error with which the first member ends.
    pub refusal: Option<String>,
    /// Without a refusal: its keys and values; by default `a=1`.
    pub serves: Option<String>,
    /// Without any, a member that serves is stopped and started, and must serve the same.
    #[serde(default)]
    pub steps: Vec<Step>,
}
