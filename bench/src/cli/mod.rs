//! Parses and validates the command line. A mistake becomes a [`Failure::Usage`] with a one-line message.
//!
//! This module may use all other modules except `commands`.
use std::{ffi::OsString, fmt, path::PathBuf, str::FromStr, time::Duration};

use clap::{Args, Parser, Subcommand, ValueEnum, error::ErrorKind};

use crate::{
    Failure,
    attack::{Attack, AttackOptions},
    client::Endpoint,
    floor,
    load::{Plan, Until, default_connections},
    workload::{Data, KEYS_MAX, KeyOrder, Workload},
};

/// A valid command. A new subcommand needs a variant here and in [`Arguments`], and an arm in `dispatch`.
#[derive(Debug)]
pub enum Command {
    Help(String),
    Load(LoadOptions),
    Compare(CompareOptions),
    Turns(CompareOptions),
    Large(LargeOptions),
    Growth(GrowthOptions),
    Hostile(HostileOptions),
    Attack(AttackOptions),
    Burn { cores: Vec<f64> },
    Sim(SimOptions),
}

#[derive(Debug)]
pub struct LoadOptions {
    pub plan: Plan,
    pub json: bool,
}

#[derive(Debug, Clone)]
pub struct CompareOptions {
    pub competitors: Vec<Competitor>,
    pub members: usize,
    pub rounds: usize,
    pub rows: Vec<Row>,
    pub seconds: u64,
    pub warmup_seconds: u64,
    pub value_size: u32,
    pub keys: u64,
    /// Overrides [`default_connections`].
    pub connections: Option<u32>,
    /// Whether the last competitor is the minimal baseline server in [`crate::floor`].
    pub has_floor: bool,
    pub dir: PathBuf,
    pub out: Option<PathBuf>,
}

#[derive(Debug, Clone)]
pub struct LargeOptions {
    pub competitors: Vec<Competitor>,
    pub rounds: usize,
    /// Whether to measure peak memory use (`--peaks`) instead of taking the usual measurements.
    pub peaks: bool,
    /// Whether to measure the bytes written for a put (`--amplification`) instead.
    pub amplification: bool,
    /// The size of all values together, in megabytes.
    pub data_mb: u64,
    pub value_size: u32,
    pub clients: u32,
    pub seconds: u64,
    pub dir: PathBuf,
    pub out: Option<PathBuf>,
}

impl LargeOptions {
    pub fn keys(&self) -> u64 {
        (self.data_mb * 1_000_000 / u64::from(self.value_size)).clamp(1, KEYS_MAX)
    }
}

#[derive(Debug, Clone, Args)]
pub struct GrowthOptions {
    /// A binary that takes etcd's flags; repeat the option to compare the first binary with each of the others
    #[arg(long = "competitor", value_name = "NAME=PATH", required = true)]
    pub competitors: Vec<Competitor>,
    /// Number of rounds; the table shows their medians
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub rounds: u32,
    /// Number of keys in the smaller of the two sizes; there are a tenth as many watches and leases
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1_000..=KEYS_MAX / 10))]
    pub keys: u64,
    /// Directory for the data, on a disk [default: the system's directory for temporary files]
    #[arg(long)]
    pub dir: Option<PathBuf>,
    /// Also write the table to this file
    #[arg(long, value_name = "FILE.md")]
    pub out: Option<PathBuf>,
}

#[derive(Debug, Clone)]
pub struct HostileOptions {
    pub competitors: Vec<Competitor>,
    pub rounds: usize,
    pub attacks: Vec<Attack>,
    pub members: usize,
    pub seconds: u64,
    pub keys: u64,
    pub dir: PathBuf,
    pub out: Option<PathBuf>,
}

#[derive(Debug, Clone)]
pub struct SimOptions {
    pub simulator: PathBuf,
    pub rounds: usize,
    pub out: Option<PathBuf>,
}

/// A server binary to benchmark, and its name in the report. The binary must accept etcd's flags.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Competitor {
    pub name: String,
    pub binary: PathBuf,
}

/// One measurement of a comparison: `put-100`, `put-100-watched`, or `memory`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Row {
    Load {
        workload: Workload,
        clients: u32,
        /// Whether many other clients watch unrelated keys during the measurement.
        watched: bool,
    },
    /// The resident memory after a fixed number of puts to a new cluster.
    Memory,
}

#[derive(Parser)]
#[command(name = "detcd-bench", version, about = "Measures etcd-compatible servers and compares them", long_about = None)]
struct Cli {
    #[command(subcommand)]
    arguments: Arguments,
}

#[derive(Subcommand)]
enum Arguments {
    /// Measure running servers with a closed loop of clients. Use it only on test servers: it overwrites keys and
    /// leaves them behind
    Load(LoadArguments),
    /// Start clusters of several binaries, one after the other, and compare them
    Compare(CompareArguments),
    /// Run the clusters at once and load them in short turns, to see differences of a few percent
    #[command(mut_arg("rows", |rows| rows.default_value("put-1,put-100,get-1,get-100")))]
    Turns(CompareArguments),
    /// Compare binaries with much data in one member: restarts, checkpoints, snapshots, memory
    Large(LargeArguments),
    /// Compare the memory that a key, a watch and a lease need, and how a member copes with ten times as many
    Growth(GrowthOptions),
    /// Attack clusters with expensive requests, and measure what ordinary clients notice
    Hostile(HostileArguments),
    /// Attack running servers with the keys that `hostile` has written. Use it only on test servers: it overwrites,
    /// deletes and compacts data
    Attack(AttackArguments),
    /// Keep the given number of cores busy in each tenth of a second
    #[command(hide = true)]
    Burn { cores: Vec<f64> },
    /// Measure the speed of the simulator
    Sim(SimArguments),
}

#[derive(Args)]
struct LoadArguments {
    /// Client addresses of the servers; connections are spread over them
    #[arg(long, value_name = "HOST:PORT,...", value_delimiter = ',', required = true)]
    endpoints: Vec<Endpoint>,
    /// The call that clients repeat
    #[arg(long, value_enum)]
    workload: Workload,
    /// Number of clients, each with one call at a time
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    clients: u32,
    /// Number of connections [default: one for each client up to 100, at least one for each endpoint]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    connections: Option<u32>,
    /// Seconds to measure
    #[arg(
        long,
        default_value_t = 5,
        conflicts_with = "total",
        value_parser = clap::value_parser!(u64).range(1..=86_400)
    )]
    seconds: u64,
    /// Measure this number of calls instead of running for a fixed time
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    total: Option<u64>,
    /// Seconds to run before measuring [default: 1, or 0 with --total]
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(..=3600))]
    warmup_seconds: Option<u64>,
    #[command(flatten)]
    data: DataArguments,
    /// Use all keys in order instead of random ones
    #[arg(long)]
    sequential: bool,
    /// Process ids of the servers, to report their CPU time and memory
    #[arg(long = "pid", num_args = 1.., value_delimiter = ',')]
    pids: Vec<u32>,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
}

#[derive(Args)]
struct CompareArguments {
    /// A binary that takes etcd's flags; repeat the option to compare the first binary with each of the others
    ///
    /// If its name ends in +auth, authentication is enabled, and the clients send a user's token.
    #[arg(long = "competitor", value_name = "NAME=PATH", required = true)]
    competitors: Vec<Competitor>,
    /// Number of members in each cluster
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=9))]
    members: u32,
    /// Number of rounds; the table shows their medians
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,
    /// Measurements to take, each written as WORKLOAD-CLIENTS, WORKLOAD-CLIENTS-watched or memory
    ///
    /// The workloads are those of `detcd-bench load`.
    ///
    /// If a row ends in -watched, 20,000 clients watch other keys during the measurement. Half of them share one
    /// prefix, and the others each have their own.
    #[arg(
        long,
        value_name = "ROW,...",
        value_delimiter = ',',
        default_value = "put-1,put-100,put-1000,get-1,get-100,get-1000,memory"
    )]
    rows: Vec<Row>,
    /// Seconds to measure each row
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    seconds: u64,
    /// Seconds to run each row before measuring it
    #[arg(long, default_value_t = 1, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(..=3600))]
    warmup_seconds: u64,
    #[command(flatten)]
    data: DataArguments,
    /// Number of connections [default: one for each client up to 100, at least one for each member]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    connections: Option<u32>,
    /// Also measure the floor: servers that do only what no store can avoid
    #[arg(long)]
    floor: bool,
    /// Directory for the data, on a disk [default: the system's directory for temporary files]
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Also write the table to this file
    #[arg(long, value_name = "FILE.md")]
    out: Option<PathBuf>,
}

#[derive(Args)]
struct LargeArguments {
    /// A binary that takes etcd's flags; repeat the option to compare the first binary with each of the others
    #[arg(long = "competitor", value_name = "NAME=PATH", required = true)]
    competitors: Vec<Competitor>,
    /// Number of rounds; the table shows their medians
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,
    /// Measure only the peak memory, with the objects of a Kubernetes cluster
    #[arg(long, conflicts_with_all = ["amplification", "value_size", "clients", "seconds"])]
    peaks: bool,
    /// Measure only the bytes written to the disk for a small put, beside the objects of a Kubernetes cluster
    #[arg(long, conflicts_with_all = ["value_size", "clients", "seconds"])]
    amplification: bool,
    /// Size of all values together, in megabytes
    #[arg(long, default_value_t = 2_000, value_name = "MB", value_parser = clap::value_parser!(u64).range(1..=100_000))]
    data_mb: u64,
    /// Size of a value, in bytes
    #[arg(
        long,
        default_value_t = 1_024,
        value_name = "BYTES",
        value_parser = clap::value_parser!(u32).range(1..=1_048_576)
    )]
    value_size: u32,
    /// Number of clients that write during the measurements
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    clients: u32,
    /// Seconds to write in those measurements that do not end by themselves
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    seconds: u64,
    /// Directory for the data, on a disk [default: the system's directory for temporary files]
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Also write the table to this file
    #[arg(long, value_name = "FILE.md")]
    out: Option<PathBuf>,
}

#[derive(Args)]
struct HostileArguments {
    /// A binary that takes etcd's flags; repeat the option to compare the first binary with each of the others
    ///
    /// If its name ends in +auth, authentication is enabled. Attacks that need the root role then fail.
    #[arg(long = "competitor", value_name = "NAME=PATH", required = true)]
    competitors: Vec<Competitor>,
    /// Number of rounds; the table shows their medians
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,
    /// The attacks [default: all]
    #[arg(long, value_enum, value_name = "ATTACK,...", value_delimiter = ',')]
    attacks: Vec<Attack>,
    /// Number of members
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=7))]
    members: u8,
    /// Seconds for each attack
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: u64,
    /// Number of keys that the attacks read
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1..=KEYS_MAX))]
    keys: u64,
    /// Directory for the data, on a disk [default: the system's directory for temporary files]
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Also write the table to this file
    #[arg(long, value_name = "FILE.md")]
    out: Option<PathBuf>,
}

#[derive(Args)]
struct AttackArguments {
    #[arg(value_enum)]
    attack: Attack,
    /// Client addresses of the servers
    #[arg(long, value_name = "HOST:PORT,...", value_delimiter = ',', required = true)]
    endpoints: Vec<Endpoint>,
    /// Seconds to attack
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    seconds: u64,
    /// The token of a user, if authentication is on
    #[arg(long)]
    token: Option<http::HeaderValue>,
}

#[derive(Args)]
struct SimArguments {
    /// The simulator's binary, which `cargo sim-release` builds
    #[arg(long, default_value = "target/sim-release/detcd-sim")]
    simulator: PathBuf,
    /// Number of rounds; the table shows their medians
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,
    /// Also write the table to this file
    #[arg(long, value_name = "FILE.md")]
    out: Option<PathBuf>,
}

#[derive(Args)]
struct DataArguments {
    /// Size of a value, in bytes
    #[arg(
        long,
        default_value_t = 256,
        value_name = "BYTES",
        value_parser = clap::value_parser!(u32).range(1..=1_048_576)
    )]
    value_size: u32,
    /// Number of keys
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..=KEYS_MAX))]
    keys: u64,
}

pub fn parse(arguments: impl IntoIterator<Item = OsString>) -> Result<Command, Failure> {
    match Cli::try_parse_from(arguments) {
        Ok(Cli { arguments: Arguments::Load(arguments) }) => Ok(Command::Load(arguments.into())),
        Ok(Cli { arguments: Arguments::Compare(arguments) }) => Ok(Command::Compare(arguments.try_into()?)),
        Ok(Cli { arguments: Arguments::Turns(arguments) }) => Ok(Command::Turns(arguments.try_into()?)),
        Ok(Cli { arguments: Arguments::Large(arguments) }) => Ok(Command::Large(arguments.try_into()?)),
        Ok(Cli { arguments: Arguments::Growth(options) }) => {
            check_names(&options.competitors).map(|()| Command::Growth(options))
        }
        Ok(Cli { arguments: Arguments::Hostile(arguments) }) => Ok(Command::Hostile(arguments.try_into()?)),
        Ok(Cli { arguments: Arguments::Attack(AttackArguments { attack, endpoints, seconds, token }) }) => {
            let endpoints = endpoints.into_iter().map(|endpoint| endpoint.with_token(token.clone())).collect();
            Ok(Command::Attack(AttackOptions { attack, endpoints, seconds }))
        }
        Ok(Cli { arguments: Arguments::Burn { cores } }) => Ok(Command::Burn { cores }),
        Ok(Cli { arguments: Arguments::Sim(SimArguments { simulator, rounds, out }) }) => {
            Ok(Command::Sim(SimOptions { simulator, rounds: rounds as usize, out }))
        }
        Err(error) => match error.kind() {
            ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => Ok(Command::Help(error.to_string())),
            ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand | ErrorKind::MissingSubcommand => {
                Err(Failure::Usage("no subcommand; see 'detcd-bench --help'".into()))
            }
            _ => Err(Failure::Usage(one_line(&error.to_string()))),
        },
    }
}

/// Reduces clap's error to its first paragraph, leaving out the usage and hints that follow it.
fn one_line(error: &str) -> String {
    let paragraph = error.split("\n\n").next().unwrap_or(error);
    let words: Vec<_> = paragraph.strip_prefix("error: ").unwrap_or(paragraph).split_whitespace().collect();
    format!("{}; see 'detcd-bench --help'", words.join(" "))
}

impl From<LoadArguments> for LoadOptions {
    fn from(arguments: LoadArguments) -> LoadOptions {
        let endpoints = arguments.endpoints.len();
        let order = if arguments.sequential { KeyOrder::Sequential } else { KeyOrder::Scattered };
        let until = match arguments.total {
            Some(total) => Until::Total(total),
            None => Until::Elapsed(Duration::from_secs(arguments.seconds)),
        };
        let warmup = arguments.warmup_seconds.unwrap_or(if arguments.total.is_some() { 0 } else { 1 });
        let plan = Plan {
            endpoints: arguments.endpoints,
            workload: arguments.workload,
            clients: arguments.clients,
            connections: arguments.connections.unwrap_or_else(|| default_connections(arguments.clients, endpoints)),
            until,
            warmup: Duration::from_secs(warmup),
            data: Data::new(arguments.data.keys, order, arguments.data.value_size as usize),
            pids: arguments.pids,
        };
        LoadOptions { plan, json: arguments.json }
    }
}

impl TryFrom<CompareArguments> for CompareOptions {
    type Error = Failure;

    fn try_from(mut arguments: CompareArguments) -> Result<CompareOptions, Failure> {
        if arguments.floor {
            let binary = std::env::current_exe();
            let binary = binary.map_err(|error| Failure::Run(format!("cannot find this program: {error}")))?;
            arguments.competitors.push(Competitor { name: floor::NAME.into(), binary });
        }
        check_names(&arguments.competitors)?;
        if let Some(row) = repeated(arguments.rows.iter().map(Row::to_string)) {
            return Err(Failure::Usage(format!("--rows has '{row}' twice; leave one out")));
        }
        Ok(CompareOptions {
            competitors: arguments.competitors,
            members: arguments.members as usize,
            rounds: arguments.rounds as usize,
            rows: arguments.rows,
            seconds: arguments.seconds,
            warmup_seconds: arguments.warmup_seconds,
            value_size: arguments.data.value_size,
            keys: arguments.data.keys,
            connections: arguments.connections,
            has_floor: arguments.floor,
            dir: arguments.dir.unwrap_or_else(std::env::temp_dir),
            out: arguments.out,
        })
    }
}

impl TryFrom<LargeArguments> for LargeOptions {
    type Error = Failure;

    fn try_from(arguments: LargeArguments) -> Result<LargeOptions, Failure> {
        check_names(&arguments.competitors)?;
        let LargeArguments {
            competitors,
            rounds,
            peaks,
            amplification,
            data_mb,
            value_size,
            clients,
            seconds,
            dir,
            out,
        } = arguments;
        let (rounds, dir) = (rounds as usize, dir.unwrap_or_else(std::env::temp_dir));
        Ok(LargeOptions { competitors, rounds, peaks, amplification, data_mb, value_size, clients, seconds, dir, out })
    }
}

impl TryFrom<HostileArguments> for HostileOptions {
    type Error = Failure;

    fn try_from(arguments: HostileArguments) -> Result<HostileOptions, Failure> {
        check_names(&arguments.competitors)?;
        let HostileArguments { competitors, rounds, mut attacks, members, seconds, keys, dir, out } = arguments;
        if attacks.is_empty() {
            attacks = Attack::ALL.to_vec();
        }
        let (rounds, dir) = (rounds as usize, dir.unwrap_or_else(std::env::temp_dir));
        Ok(HostileOptions { competitors, rounds, attacks, members: members.into(), seconds, keys, dir, out })
    }
}

fn check_names(competitors: &[Competitor]) -> Result<(), Failure> {
    match repeated(competitors.iter().map(|competitor| competitor.name.clone())) {
        Some(name) => {
            Err(Failure::Usage(format!("two competitors have the name '{name}'; give each --competitor its own name")))
        }
        None => Ok(()),
    }
}

fn repeated(names: impl Iterator<Item = String>) -> Option<String> {
    let mut names: Vec<_> = names.collect();
    names.sort();
    names.windows(2).find(|pair| pair[0] == pair[1]).map(|pair| pair[0].clone())
}

impl FromStr for Competitor {
    type Err = String;

    fn from_str(text: &str) -> Result<Competitor, String> {
        match text.split_once('=') {
            // The name becomes a cell of a Markdown table, which these characters would break.
            Some((name, path)) if !name.is_empty() && !path.is_empty() && !name.contains(['|', '\n']) => {
                Ok(Competitor { name: name.into(), binary: path.into() })
            }
            _ => Err("expected NAME=PATH".into()),
        }
    }
}

impl FromStr for Row {
    type Err = String;

    fn from_str(text: &str) -> Result<Row, String> {
        if text == "memory" {
            return Ok(Row::Memory);
        }
        let (calls, watched) = text.strip_suffix("-watched").map_or((text, false), |calls| (calls, true));
        let (workload, clients) = calls.rsplit_once('-').ok_or("expected WORKLOAD-CLIENTS or memory")?;
        let workload = Workload::from_str(workload, false).map_err(|_| format!("there is no workload '{workload}'"))?;
        match clients.parse() {
            Ok(clients @ 1..=100_000) => Ok(Row::Load { workload, clients, watched }),
            _ => Err(format!("'{clients}' is not a number of clients")),
        }
    }
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        match self {
            Row::Load { workload, clients, watched } => {
                write!(f, "{}-{clients}{}", workload.name(), if *watched { "-watched" } else { "" })
            }
            Row::Memory => f.write_str("memory"),
        }
    }
}

#[cfg(test)]
mod tests;
