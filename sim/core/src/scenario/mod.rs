//! Scenarios: a cluster, its load, its faults, and the claim that must hold. A scenario is only data, and is read from
//! TOML.
//!
//! Each file `scenarios/FAMILY/NAME.toml` has one claim. Fields that are not set have defaults. All mistakes of a file
//! are reported together, each with its line. A [`Scenario`] is valid, because all checks of its fields are here.
//!
//! `fault_entry.rs` reads when and where a fault is injected; the kinds of faults are in [`crate::faults`]. `limits.rs`
//! reads the limits of a node, `built_in.rs` has the scenarios of the program, `network.rs` the network. `swarm`
//! generates a random scenario from a seed.
//!
//! This module may use `faults`, `fields`, `history`, `injected_bugs`, `monitor`, `programs`, `workload` and `world`.
pub mod built_in;
mod expect;
mod fault_entry;
mod file;
mod lacking;
mod limits;
mod network;
mod programs;
pub mod schedule;
mod swarm;
#[cfg(test)]
pub(crate) mod tests;
mod upkeep;
mod world;

use std::{collections::BTreeSet, io, path::Path};

use clap::ValueEnum;
use detcd_core::limits::{
    CHECKPOINT_BYTES, LEARNERS_MAX, LONG_READS_DEFAULT, Limits, REQUEST_BYTES_MAX, SEGMENTS_KEPT, WATCH_PROGRESS_MS,
};
use toml::de::DeTable;

use self::file::{read_text, too_large};
pub use self::{
    expect::{Bounds, Expect},
    fault_entry::{FaultEntry, Timing},
    file::FILE_BYTES_MAX,
    network::{Link, Network},
    programs::ProgramList,
    world::World,
};
use crate::{
    fields::{Fields, Mistake, Source},
    history::failure::Failure,
    injected_bugs::InjectedBug,
    monitor::target::NODES_MAX,
    workload::{CLIENTS_MAX, PlannedCall, WorkloadOptions},
    world::{cluster::Upkeep, host::EPOCH},
};

#[derive(Debug, Clone)]
pub struct Scenario {
    /// The text of the file, or the text that was generated from a seed.
    pub text: String,
    /// What holds in every run, in one sentence.
    pub claim: String,
    /// The failure that the file repeats, if it was made from a run.
    pub found: Option<Found>,
    /// Whether everything except the claim is generated from the seed. See [`Scenario::of_seed`].
    pub swarm: bool,
    pub world: World,
    /// How long faults are injected.
    pub run_ms: u64,
    /// How long the cluster has afterwards to recover, without faults.
    pub recovery_phase_ms: u64,
    pub recovers: Recovers,
    pub cluster: Cluster,
    pub network: Network,
    pub disk: Disk,
    pub clock: Clock,
    pub workload: WorkloadOptions,
    /// If set, clients make these calls instead of random ones.
    pub calls: Option<Vec<PlannedCall>>,
    /// The programs that run in place of the clients.
    pub programs: ProgramList,
    pub faults: Vec<FaultEntry>,
    pub expect: Expect,
    pub bounds: Bounds,
}

/// A failure and the run that had it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    pub seed: u64,
    /// See [`Plan::interleaving`](crate::engine::runner::Plan::interleaving).
    pub interleaving: u64,
    /// The bug that was injected into the run.
    pub bug: Option<InjectedBug>,
    pub failure: Failure,
    /// Faults that were planned and not injected.
    pub idle: Vec<String>,
    /// The command that repeats the run, if it is not a command of the simulator.
    pub command: Option<String>,
}

/// Which members recover once the faults have ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Recovers {
    All,
    /// A random quorum recovers. Each of the other members has a permanent fault.
    Quorum,
}

const RECOVERS: [(&str, Recovers); 2] = [("all", Recovers::All), ("quorum", Recovers::Quorum)];

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cluster {
    pub nodes: usize,
    /// The number of machines on which no member runs at first.
    pub spares: usize,
    pub heartbeat_ms: u64,
    pub election_ms: u64,
    pub segment_bytes: u64,
    /// See [`detcd_node::config::Config::checkpoint_bytes`].
    pub checkpoint_bytes: u64,
    pub limits: Limits,
    pub request_bytes_max: usize,
    /// How many obsolete WAL segments stay on disk, and how many obsolete snapshots.
    pub files_kept: usize,
    /// How many ranges a node reads concurrently, outside of its steps. Further ranges wait.
    pub long_reads: usize,
    pub watch_progress_ms: u64,
    /// How long a node is busy with one turn of its event loop.
    pub turn_us_mean: u32,
    /// How long a long command or a long read takes.
    pub computation_us: u64,
    pub upkeep: Upkeep,
    /// See [`ClusterOptions::is_monitored`](crate::world::cluster::ClusterOptions::is_monitored).
    pub is_monitored: bool,
    /// Whether tokens are JWTs.
    pub signs_tokens: bool,
    pub pre_vote: bool,
    pub learners_max: usize,
    /// The size limit of each member's flight recorder. 0 means that there is no recorder.
    pub recorded_bytes: usize,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Disk {
    pub sync_us_min: u32,
    pub sync_us_mean: u32,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Clock {
    /// The most microseconds that each node's clock gains or loses in a second.
    pub drift_ppm_max: u32,
    /// What the wall clocks of programs show at the start, in seconds since the Unix epoch.
    pub epoch_s: u64,
}

/// Why a file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ScenarioError {
    #[error("{file}: cannot be read: {error}")]
    Unreadable { file: String, error: io::Error },
    /// All mistakes, in the order of the file.
    #[error("{}", lines(file, mistakes))]
    Mistakes { file: String, mistakes: Vec<Mistake> },
}

fn lines(file: &str, mistakes: &[Mistake]) -> String {
    mistakes.iter().map(|mistake| format!("{file}:{}: {mistake}", mistake.line)).collect::<Vec<_>>().join("\n")
}

/// Adds the built-in scenarios that may have been meant.
fn with_similar(file: &str, error: &io::Error) -> io::Error {
    let help = match built_in::similar(file).join(", ") {
        _ if !built_in::family(file).is_empty() => {
            "that is a family, which only `sweep` takes; `list-scenarios` lists its scenarios".to_owned()
        }
        _ if let Some(family) = built_in::similar_family(file) => format!("did you mean the family {family}?"),
        names if names.is_empty() => "expected a file, or a name from `list-scenarios`".to_owned(),
        names => format!("did you mean {names}?"),
    };
    io::Error::new(error.kind(), format!("{error}; {help}"))
}

/// Describes a syntax error. A missing value needs a message of its own, because the parser mistakes it for a string
/// without quotes.
fn syntax_error(error: &toml::de::Error) -> String {
    let is_missing = error.span().is_some_and(|span| span.is_empty()) && error.message().starts_with("string values");
    match error.message() {
        _ if is_missing => "missing value; expected one after `=`".to_owned(),
        text if text.starts_with("missing escaped value") => {
            format!("{text}; in single quotes a backslash stays as it is")
        }
        text => text.to_owned(),
    }
}

const MONITORED_DOC: &str = "whether members have a port for metrics and more of these, limit what browsers may do, and write a \
                             checkpoint after 200 entries at the latest";

const RECORDED_DOC: &str =
    "the memory of each member's flight recorder, whose recordings must replay exactly; 0 for none";

/// The fields that a swarm generates at random.
const DRAWN: [&str; 13] = [
    "programs",
    "checks",
    "run_ms",
    "recovery_phase_ms",
    "recovers",
    "cluster",
    "network",
    "disk",
    "clock",
    "workload",
    "faults",
    "expect",
    "bounds",
];

/// How many TOML syntax errors are reported. In a file of another format, every line may be an error.
const SYNTAX_ERRORS_MAX: usize = 5;
const COUNT_MAX: u64 = 1_000_000_000;
const DAY_MS: u64 = 86_400_000;
/// A correct cluster recovers within this many election timeouts.
pub const RECOVERY_ELECTIONS_MIN: u64 = 5;
/// The least time that a cluster has to recover.
pub const RECOVERY_PHASE_MS_MIN: u64 = 1_000;
/// The default election timeout.
pub const ELECTION_MS: u64 = 1_000;
/// A leader must not lose its leadership when one or two heartbeats are lost.
const HEARTBEATS_PER_ELECTION_MIN: u64 = 5;

impl Scenario {
    pub fn load(path: &Path) -> Result<Scenario, ScenarioError> {
        let file = path.display().to_string();
        if path.is_dir() {
            let error = io::Error::other("it is a folder; expected a scenario file");
            return Err(ScenarioError::Unreadable { file, error });
        }
        match read_text(path) {
            Ok(text) => Scenario::parse(&file, &text).map(|scenario| scenario.beside(path)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => match built_in::read(&file) {
                Some(text) => Scenario::parse(&file, &text),
                None => Err(ScenarioError::Unreadable { error: with_similar(&file, &error), file }),
            },
            Err(error) => Err(ScenarioError::Unreadable { file, error }),
        }
    }

    /// Makes the paths of the scenario's programs relative to this file, unless the scenario names another folder.
    fn beside(mut self, file: &Path) -> Scenario {
        let folder = file.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
        self.programs.own_folder = Some(folder.to_owned());
        self
    }

    /// The scenario to run with this seed. It is the file's own, or for a swarm one that is generated from the seed.
    pub fn of_seed(self, seed: u64) -> Scenario {
        if !self.swarm {
            return self;
        }
        let text = format!("claim = {:?}\n{}", self.claim, swarm::draw_for(self.world, seed));
        let drawn = Scenario::parse("swarm", &text).expect("a drawn scenario is valid");
        Scenario { swarm: true, ..drawn }
    }

    /// The seed with which the file's failure was found, or 1.
    pub fn seed(&self) -> u64 {
        self.found.as_ref().map_or(1, |found| found.seed)
    }

    /// The interleaving with which the file's failure was found. See
    /// [`Plan::interleaving`](crate::engine::runner::Plan).
    pub fn interleaving(&self) -> u64 {
        self.found.as_ref().map_or(0, |found| found.interleaving)
    }

    /// The bug that was injected into the run that the file repeats.
    pub fn bug(&self) -> Option<InjectedBug> {
        self.found.as_ref().and_then(|found| found.bug)
    }

    /// Parses a scenario. `file` is the name of the file in error messages.
    pub fn parse(file: &str, text: &str) -> Result<Scenario, ScenarioError> {
        let failed =
            |source: Source| ScenarioError::Mistakes { file: file.to_owned(), mistakes: source.into_mistakes() };
        if text.len() > FILE_BYTES_MAX {
            return Err(ScenarioError::Unreadable { file: file.to_owned(), error: too_large() });
        }
        let source = Source::new(text);
        let (document, errors) = DeTable::parse_recoverable(text);
        let note = |error: &toml::de::Error, text| source.note(error.span().unwrap_or(0..0), String::new(), None, text);
        errors.iter().take(SYNTAX_ERRORS_MAX).for_each(|error| note(error, syntax_error(error)));
        if let Some(error) = errors.get(SYNTAX_ERRORS_MAX) {
            note(error, format!("and more, {} errors in all; expected a scenario in TOML", errors.len()));
        }
        // After a syntax error, other mistakes may be mere consequences.
        if !errors.is_empty() {
            return Err(failed(source));
        }
        let mut fields = Fields::root(&source, document.get_ref());
        let scenario = Scenario { text: text.to_owned(), ..Scenario::read(&mut fields) };
        fields.finish();
        if source.is_clean() { Ok(scenario) } else { Err(failed(source)) }
    }

    /// The JSON Schema of the format, for editors. A test compares it with `scenarios/schema.json`.
    #[cfg(test)]
    pub fn schema() -> serde_json::Value {
        let (source, empty) = (Source::new(""), DeTable::new());
        let mut fields = Fields::root(&source, &empty).describing();
        Scenario::read(&mut fields);
        let mut schema = fields.finish();
        schema["$schema"] = "http://json-schema.org/draft-07/schema#".into();
        schema["title"] = "A scenario of the simulator".into();
        schema
    }

    fn read(fields: &mut Fields) -> Scenario {
        let claim = fields.text("claim", "what holds in every run, in one sentence", true);
        let is_sentence =
            |claim: &str| claim.ends_with('.') && !claim.contains(['\n', '!', '?']) && !claim.contains(". ");
        if !claim.as_deref().is_none_or(is_sentence) {
            fields.wrong("claim", "expected one sentence that ends with a full stop");
        }
        let found_doc = "the failure that the file repeats, if `cargo sim` has made it from a run";
        let has_found = fields.is_set("found");
        let found = fields.table("found", found_doc, |fields| Found::read(fields, has_found));
        let swarm = fields.flag("swarm", "whether everything else is drawn from the seed", false);
        let world = World::read(fields);
        let run_ms = fields.number("run_ms", "how long faults are injected, in milliseconds", 1_000..=DAY_MS, 60_000);
        let recovery_doc = "how long the cluster has to recover afterwards, without faults, in milliseconds";
        let recovery_phase_ms =
            fields.number("recovery_phase_ms", recovery_doc, RECOVERY_PHASE_MS_MIN..=DAY_MS, 15_000);
        let recovers_doc = "which members recover then: all, or only a random quorum, while the others stay broken";
        let recovers = fields.choice("recovers", recovers_doc, &RECOVERS, Recovers::All);
        let cluster = fields.table("cluster", "the nodes", Cluster::read);
        if recovers == Recovers::Quorum && cluster.nodes < 3 {
            fields.wrong("recovers", "a cluster of fewer than 3 nodes needs them all; expected all");
        }
        let recovery_ms_min = RECOVERY_ELECTIONS_MIN * cluster.election_ms;
        if recovery_phase_ms < recovery_ms_min {
            let expected =
                format!("expected at least {recovery_ms_min}, {RECOVERY_ELECTIONS_MIN} times cluster.election_ms");
            fields.wrong("recovery_phase_ms", expected);
        }
        let network = fields.table("network", "the links between nodes", Network::read);
        let disk = fields.table("disk", "how long operations of disks take", Disk::read);
        let clock = fields.table("clock", "the nodes' clocks", Clock::read);
        let workload = fields.table("workload", "what clients do", WorkloadOptions::read);
        let calls = Scenario::read_calls(fields, cluster.nodes + cluster.spares);
        let programs = ProgramList::read(fields, run_ms);
        let faults = FaultEntry::read_all(fields, world, &cluster, run_ms, &programs.names());
        let random = if programs.is_empty() { run_ms * workload.ops_per_second / 1_000 } else { 0 };
        let operations = calls.as_ref().map_or(random, |calls| calls.len().max(1) as u64);
        let expect_doc = "what must happen in a run; otherwise the run has shown nothing";
        let expect = fields.table("expect", expect_doc, |fields| Expect::read(fields, &faults, operations, run_ms));
        let bounds_doc = "the bounds for recovery, latency and failed calls";
        let bounds = fields.table("bounds", bounds_doc, |fields| Bounds::read(fields, recovery_phase_ms));
        for name in DRAWN.into_iter().filter(|name| swarm && fields.is_set(name)) {
            fields.wrong(name, "it is drawn from the seed because swarm = true; expected nothing");
        }
        let scenario = Scenario {
            text: String::new(),
            claim: claim.unwrap_or_default(),
            found: Some(found).filter(|_| has_found),
            swarm,
            world,
            run_ms,
            recovery_phase_ms,
            recovers,
            cluster,
            network,
            disk,
            clock,
            workload,
            calls,
            programs,
            faults,
            expect,
            bounds,
        };
        lacking::check(&scenario, fields);
        scenario
    }
}

impl Scenario {
    /// `machines` is the number of machines that calls may go to.
    fn read_calls(fields: &mut Fields, machines: usize) -> Option<Vec<PlannedCall>> {
        let doc = "the clients' calls, in the order of their times; by default clients make random calls";
        let calls: Vec<PlannedCall> = fields.list("calls", doc);
        let ops: BTreeSet<_> = calls.iter().map(PlannedCall::op).collect();
        if ops.len() < calls.len() {
            fields.wrong("calls", "two calls of a client have the same number");
        }
        if !calls.is_sorted_by_key(|call| call.at_us) {
            fields.wrong("calls", "a call is before one with an earlier time");
        }
        if calls.iter().any(|call| call.client >= CLIENTS_MAX || !(1..=machines).contains(&call.node)) {
            let expected = format!("expected clients below {CLIENTS_MAX}, and nodes from 1 to {machines}");
            fields.wrong("calls", expected);
        }
        if let Some((op, mistake)) = calls.iter().find_map(|call| Some((call.op(), call.mistake()?))) {
            fields.wrong("calls", format!("call {op}: {mistake}"));
        }
        Some(calls).filter(|_| fields.is_set("calls"))
    }
}

impl Found {
    /// Reads the table `found`. Some of its fields are required if `has_found`, which says that the file has this
    /// table.
    fn read(fields: &mut Fields, has_found: bool) -> Found {
        let seed = fields.number("seed", "the seed of the run", 0..=i64::MAX as u64, 1);
        let interleaving_doc = "which order the run's tasks had, as for --interleaving";
        let interleaving = fields.number("interleaving", interleaving_doc, 0..=COUNT_MAX, 0);
        let bug =
            fields.text("bug", "the bug that was injected into the run (`cargo sim list-bugs` lists them)", false);
        let known = bug.as_ref().map(|name| InjectedBug::from_str(name, false));
        if let Some(Err(_)) = known {
            fields.wrong("bug", "there is no such bug; expected one of `cargo sim list-bugs`");
        }
        let checker =
            fields.text("checker", "the checker that reported the failure, or panic, hang or exit", has_found);
        let cause = fields.text("cause", "what the checker expected, without details", has_found);
        let failure = Failure { checker: checker.unwrap_or_default(), cause: cause.unwrap_or_default() };
        let idle = fields.texts("idle", "the faults that were planned and not injected").unwrap_or_default();
        let command = fields.text("command", "what repeats the run, if it was part of a test", false);
        Found { seed, interleaving, bug: known.and_then(Result::ok), failure, idle, command }
    }
}

impl Cluster {
    fn read(fields: &mut Fields) -> Cluster {
        let nodes = fields.number("nodes", "how many nodes the cluster has at first", 1..=NODES_MAX, 3);
        let spares_max = NODES_MAX - nodes.min(NODES_MAX);
        let spares = fields.number("spares", "machines on which no member runs at first", 0..=NODES_MAX, 0);
        if spares > spares_max {
            let expected = format!("expected at most {spares_max}, because there are at most {NODES_MAX} machines");
            fields.wrong("spares", expected);
        }
        let heartbeat_doc = "the interval of the leader's heartbeats, in milliseconds";
        let heartbeat_ms = fields.number("heartbeat_ms", heartbeat_doc, 10..=10_000, 100);
        let election_doc = "the least time without a leader before an election, in milliseconds";
        let election_ms = fields.number("election_ms", election_doc, 50..=50_000, ELECTION_MS);
        let election_ms_min = HEARTBEATS_PER_ELECTION_MIN * heartbeat_ms;
        if election_ms < election_ms_min {
            let expected =
                format!("expected at least {election_ms_min}, {HEARTBEATS_PER_ELECTION_MIN} times heartbeat_ms");
            fields.wrong("election_ms", expected);
        }
        let segment_doc = "the size at which the log begins a new segment, in bytes";
        let segment_bytes = fields.number("segment_bytes", segment_doc, 4_096..=64_000_000, 64_000_000);
        let checkpoint_doc = "a checkpoint is due when the log since the last one is larger than this and than a \
                              quarter of the snapshot, in bytes";
        let checkpoint_bytes =
            fields.number("checkpoint_bytes", checkpoint_doc, 512..=CHECKPOINT_BYTES, CHECKPOINT_BYTES);
        let limits_doc = "limits of a node, which are small if little data is to reach them";
        let limits = fields.table("limits", limits_doc, limits::read);
        let request_doc = "the largest write of a client, in bytes";
        let request_bytes_max =
            fields.number("request_bytes_max", request_doc, 200..=REQUEST_BYTES_MAX, REQUEST_BYTES_MAX);
        let kept_doc = "obsolete log segments, and as many snapshots, that stay on disk";
        let files_kept = fields.number("files_kept", kept_doc, 1..=SEGMENTS_KEPT, SEGMENTS_KEPT);
        let long_doc = "ranges that a node reads beside its steps at the same time; others wait";
        let long_reads = fields.number("long_reads", long_doc, 1..=64, LONG_READS_DEFAULT);
        let progress_doc = "the interval of progress notifications to watches that ask for them, in milliseconds";
        let watch_progress_ms =
            fields.number("watch_progress_ms", progress_doc, 100..=WATCH_PROGRESS_MS, WATCH_PROGRESS_MS);
        let turn_doc = "the mean time for which a node is busy with what has arrived, in microseconds; what arrives \
                        meanwhile waits, and is handled together";
        let turn_us_mean = fields.number("turn_us_mean", turn_doc, 0..=100_000, 50);
        let computation_doc = "how long a long command or a long read takes, in microseconds; the node does everything else \
                               meanwhile";
        let computation_us = fields.number("computation_us", computation_doc, 0..=10_000_000, 200);
        Cluster {
            nodes,
            spares,
            heartbeat_ms,
            election_ms,
            segment_bytes,
            checkpoint_bytes,
            limits,
            request_bytes_max,
            files_kept,
            long_reads,
            watch_progress_ms,
            turn_us_mean,
            computation_us,
            upkeep: fields.table("upkeep", "what members do for their store by themselves", upkeep::read),
            is_monitored: fields.flag("monitored", MONITORED_DOC, false),
            signs_tokens: fields.flag("jwt", "whether members give out JWTs, and not simple tokens", false),
            pre_vote: fields.flag("pre_vote", "whether members ask for pre-votes before an election", true),
            learners_max: fields.number("learners_max", "the most learners at a time", 1..=6, LEARNERS_MAX),
            recorded_bytes: fields.number("recorded_bytes", RECORDED_DOC, 0..=1 << 30, 0),
        }
    }
}

impl Disk {
    fn read(fields: &mut Fields) -> Disk {
        let sync_us_min = fields.number("sync_us_min", "the least time of a sync, in microseconds", 0..=1_000_000, 150);
        let sync_us_mean =
            fields.number("sync_us_mean", "the mean time of a sync, in microseconds", 0..=1_000_000, 400);
        if sync_us_mean < sync_us_min {
            fields.wrong("sync_us_mean", format!("expected at least sync_us_min = {sync_us_min}"));
        }
        Disk { sync_us_min, sync_us_mean }
    }
}

impl Clock {
    fn read(fields: &mut Fields) -> Clock {
        let doc = "how many microseconds a second the clock of each node gains or loses at most";
        let drift_ppm_max = fields.number("drift_ppm_max", doc, 0..=100_000, 100);
        let doc = "what the wall clocks of programs show at the start, in seconds since 1970; certificates must be valid then";
        Clock { drift_ppm_max, epoch_s: fields.number("epoch_s", doc, 0..=4_000_000_000, EPOCH.as_secs()) }
    }
}
