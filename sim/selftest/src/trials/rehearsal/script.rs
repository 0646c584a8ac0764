//! The scripts in `sim/data/rehearsals`.
use std::{collections::BTreeSet, sync::LazyLock};

use serde::Deserialize;

use super::directory::Changes;
use crate::trials::stage::{
    flag::Flag,
    step::{self, Step},
};

macro_rules! files {
    ($($name:literal),*) => {
        [$(($name, include_str!(concat!("../../../../data/rehearsals/", $name, ".toml")))),*]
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

/// The script of a rehearsal. All members start, the first one must either serve or refuse to start, and then the steps
/// are played.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Script {
    pub name: String,
    /// The number of times that the script is played. This is for scripts whose steps choose random faults.
    pub rounds: Option<u64>,
    /// The flags of all members.
    #[serde(default)]
    pub flags: Vec<Flag>,
    /// Whether the members' directories record that all members once had the same data. Without that record, a data
    /// check does not repair a member.
    #[serde(default)]
    pub confirmed: bool,
    /// The files of the first member.
    #[serde(default)]
    pub files: Changes,
    /// The files of the other members.
    #[serde(default)]
    pub others: Vec<Changes>,
    /// If the first member must refuse to start, a substring of the error with which it exits.
    pub refusal: Option<String>,
    /// The keys and values that the first member must serve, unless it refuses to start. The default is `a=1`.
    pub serves: Option<String>,
    /// The steps to play. If there are none, a member that serves is stopped and restarted, and must serve the same
    /// data.
    #[serde(default)]
    pub steps: Vec<Step>,
}
