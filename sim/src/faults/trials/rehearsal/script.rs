//! The scripts in `sim/data/rehearsals`. In an expected text `…` stands for anything, and ` | ` separates texts that are all right.
use std::{sync::LazyLock, time::Duration};

use detcd_node::config::{Config, Tokens};
use serde::Deserialize;

use super::directory::Changes;
use crate::faults::trials::exchange::Exchange;

/// The time between two comparisons of the members' data.
const COMPARE: Duration = Duration::from_millis(50);

macro_rules! files {
    ($($name:literal),*) => {
        [$(($name, include_str!(concat!("../../../../data/rehearsals/", $name, ".toml")))),*]
    };
}

const FILES: [(&str, &str); 7] = files!["backend", "log", "members", "requests", "upkeep", "repair", "move"];

pub static SCRIPTS: LazyLock<Vec<Script>> = LazyLock::new(|| {
    #[derive(Deserialize)]
    struct File {
        scripts: Vec<Script>,
    }
    let read = |(name, text)| toml::from_str::<File>(text).unwrap_or_else(|error| panic!("{name}.toml: {error}"));
    FILES.into_iter().flat_map(|file| read(file).scripts).collect()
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
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    Stop,
    PowerOff,
    /// Starts it, with these flags from now on.
    Start(Vec<Flag>),
    /// Starts and stops it with a power loss or an error of the disk, which the seed chooses.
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

#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Flag {
    AutoRepair,
    CheckAtStart,
    CheckPeriodically,
    CheckCompactions,
    ForceNewCluster,
    /// Plain HTTP is served on port 2381 only.
    HttpPort,
    NoTokens,
    /// Tokens expire after 100 ms.
    ShortTokens,
    /// A checkpoint after 8 KiB of log; two of each kind of file are kept, and 8 KiB of entries in memory.
    SmallFiles,
    KeepAllFiles,
    /// A checkpoint after 10 entries.
    CountEntries,
    /// Each second.
    LeaseCheckpoints,
    /// 300 ms for a request, with two elections, and 600 ms for a conf change.
    ShortTimeouts,
    NoStrictReconfig,
    OtherDirectory,
    OtherPeerUrl,
}

impl Flag {
    pub fn set(self, config: &mut Config) {
        match self {
            Flag::AutoRepair => config.auto_repair = true,
            Flag::CheckAtStart => config.corruption_checks.at_start = true,
            Flag::CheckPeriodically => config.corruption_checks.interval = Some(COMPARE),
            Flag::CheckCompactions => config.corruption_checks.compactions_interval = Some(COMPARE),
            Flag::ForceNewCluster => config.force_new_cluster = true,
            Flag::HttpPort => {
                config.listen_client_http_urls = vec![config.listen_client_urls[0].replace(":2379", ":2381")]
            }
            Flag::NoTokens => config.auth.tokens = Tokens::Never,
            Flag::ShortTokens => config.auth.tokens = Tokens::Simple { ttl: Duration::from_millis(100) },
            Flag::SmallFiles => {
                (config.checkpoint_bytes, config.segments_kept, config.snapshots_kept) = (8 << 10, 2, 2);
                (config.limits.log_tail_bytes, config.limits.log_bytes_max) = (2 << 10, 8 << 10);
            }
            Flag::KeepAllFiles => (config.segments_kept, config.snapshots_kept) = (0, 0),
            Flag::CountEntries => config.checkpoint_entries = Some(10),
            Flag::LeaseCheckpoints => config.lease_checkpoint_ms = Some(1_000),
            Flag::ShortTimeouts => {
                (config.limits.request_timeout_ms, config.limits.conf_change_timeout_ms) = (200, 600)
            }
            Flag::NoStrictReconfig => config.strict_reconfig_check = false,
            Flag::OtherDirectory => config.data_dir = "/other".into(),
            Flag::OtherPeerUrl => config.advertise_peer_urls = vec!["http://10.0.0.99:2380".into()],
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::SCRIPTS;

    #[test]
    fn each_script_has_a_name_of_its_own() {
        let mut names = BTreeSet::new();
        for script in &*SCRIPTS {
            assert!(names.insert(&script.name), "{}", script.name);
        }
    }
}
