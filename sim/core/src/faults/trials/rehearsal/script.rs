//! The scripts in `sim/data/rehearsals`. In an expected text `…` stands for anything, and ` | ` separates texts that are all right.
use std::{collections::BTreeSet, sync::LazyLock};

use serde::Deserialize;

use super::{directory::Changes, flag::Flag};
use crate::faults::trials::exchange::Exchange;

macro_rules! files {
    ($($name:literal),*) => {
        [$(($name, include_str!(concat!("../../../../../data/rehearsals/", $name, ".toml")))),*]
    };
}

const FILES: [(&str, &str); 8] = files!["backend", "log", "members", "peers", "requests", "upkeep", "repair", "move"];

pub static SCRIPTS: LazyLock<Vec<Script>> = LazyLock::new(|| {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct File {
        scripts: Vec<Script>,
    }
    let read = |(name, text)| toml::from_str::<File>(text).unwrap_or_else(|error| panic!("{name}.toml: {error}"));
    let scripts: Vec<_> = FILES.into_iter().flat_map(|file| read(file).scripts).collect();
    let mut names = BTreeSet::new();
    for Script { name, steps, .. } in &scripts {
        assert!(names.insert(name), "two rehearsals are called {name:?}");
        for step in steps {
            assert!(step.unknown.is_empty(), "a step of {name:?} has unknown fields: {}", step.unknown);
            assert!(step.act.is_some() == step.exchange.send.is_empty(), "each step of {name:?} needs act or send");
        }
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

#[derive(Debug, Deserialize)]
pub struct Step {
    /// The number of the member; by default 1.
    pub on: Option<usize>,
    /// Without an action, the exchange is made. `$TOKEN` in a header is that of the last log-in.
    pub act: Option<Action>,
    #[serde(flatten)]
    pub exchange: Exchange,
    /// The port for the exchange; by default that of clients.
    pub port: Option<u16>,
    /// What the action or the exchange must tell.
    #[serde(default)]
    pub answer: String,
    /// The least and the most that it may take.
    pub takes_ms: Option<[u64; 2]>,
    /// How often it is played; by default once.
    pub times: Option<usize>,
    #[serde(flatten)]
    unknown: toml::Table,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    Stop,
    PowerOff,
    /// Starts it, with these flags from now on.
    Start(Vec<Flag>),
    /// Starts and stops it with a power loss or an error of the disk, which the seed chooses. Tells which.
    Disturb,
    /// Waits until it serves or ends. Tells `serves` and its keys, or `refuses:` and its error.
    Look,
    /// Members that stop for a repair meanwhile start again.
    WaitMs(u64),
    /// Flips a bit in the first copy of this text in its `db`.
    Damage(String),
    /// From now on its disk fails all operations on paths that end like this.
    FailPath(String),
    /// Its disk completes nothing for so long.
    StallMs(u64),
    /// Creates an empty file in `member`. It must not run.
    Create(String),
    /// Copies its disk. It must not run.
    Copy,
    /// Puts that copy back.
    PutBack,
    /// Changes its directory as so many short starts would.
    CountStarts(u64),
    /// Tells the names of the files in `member` and `member/snap`.
    List,
    /// Tells how many segments and `.snap` files it has.
    Count,
    /// Tells whether its `db` has this text.
    FindInDb(String),
    /// Tells what `detcd check-move` finds on a copy of its disk.
    CheckMove(MoveCheck),
}

/// The disk and the memory are without limit by default.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct MoveCheck {
    pub flags: Vec<Flag>,
    pub free_bytes: Option<u64>,
    pub memory_bytes: Option<u64>,
}
