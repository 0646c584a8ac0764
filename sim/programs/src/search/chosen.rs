//! Holds the faults that a search has chosen for one run.
//!
//! The run gets them as [`FaultEntry`] values. They are also written as TOML, from which repro files are made, and as a
//! line for `--dry-run`. The TOML must read back as the same entries, because a repro file repeats its run.
use std::fmt;

use detcd_sim_core::{
    faults::{self, Cut, Links, Shape, programs::Failure},
    fields::Span,
    monitor::target::{Role, Target},
    scenario::{Cue, FaultEntry, Timing, programs::SearchedKind},
};
use toml::{Table, Value};

/// No fault of a scenario may last longer.
const HOUR_MS: u64 = 3_600_000;

/// The faults of one run.
#[derive(Debug, Clone, Default)]
pub(super) struct Faults(pub Vec<Fault>);

#[derive(Debug, Clone)]
pub(super) struct Fault {
    pub action: Action,
    pub on: On,
    pub start: Start,
    pub duration_ms: u64,
    /// How often a fault with a trigger is injected.
    pub times: u64,
}

/// A kind of fault, with the fields that a search sets. A field that is `None` keeps its default.
#[derive(Debug, Clone)]
pub(super) enum Action {
    HoldWatch {
        key: Option<String>,
        lag_ms: Option<u64>,
    },
    BatchWatch {
        key: String,
        period_ms: u64,
    },
    BreakWatch {
        key: String,
    },
    LoseAnswer {
        key: Option<String>,
    },
    FailCall {
        key: String,
        failure: Failure,
    },
    Conflict {
        key: String,
    },
    ExpireLease,
    Compact {
        writes: u64,
    },
    Kill,
    Stop,
    PowerLoss,
    /// A power loss that keeps nothing which was not synced.
    CleanPowerLoss,
    Pause,
    /// Isolates the target from the members or the other servers and, with `is_total`, from all other machines too.
    Partition {
        is_total: bool,
    },
    /// Cuts only the links to the target or, without `is_inbound`, only those from it.
    OneWayPartition {
        is_inbound: bool,
    },
    StallDisk,
    FsyncError {
        path: String,
    },
    WriteErrors,
    DiskFull,
    Evict,
}

/// The target of a fault.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum On {
    AnyMember,
    /// This target takes the quorum away on purpose.
    AllMembers,
    /// The name is that of a program, or of one of its machines.
    Program(String, Role),
}

#[derive(Debug, Clone)]
pub(super) enum Start {
    At(u64),
    When { trigger: Cue, from_ms: u64 },
}

impl Action {
    pub(super) fn kind(&self) -> SearchedKind {
        match self {
            Action::HoldWatch { .. } => SearchedKind::HoldWatch,
            Action::BatchWatch { .. } => SearchedKind::BatchWatch,
            Action::BreakWatch { .. } => SearchedKind::BreakWatch,
            Action::LoseAnswer { .. } => SearchedKind::LoseAnswer,
            Action::ExpireLease => SearchedKind::ExpireLease,
            Action::Compact { .. } => SearchedKind::Compact,
            Action::Kill => SearchedKind::Kill,
            Action::FailCall { .. } => SearchedKind::FailCall,
            Action::Conflict { .. } => SearchedKind::Conflict,
            Action::Stop => SearchedKind::Stop,
            Action::PowerLoss | Action::CleanPowerLoss => SearchedKind::PowerLoss,
            Action::Pause => SearchedKind::Pause,
            Action::Partition { .. } | Action::OneWayPartition { .. } => SearchedKind::Partition,
            Action::StallDisk => SearchedKind::SlowFsync,
            Action::FsyncError { .. } => SearchedKind::FsyncError,
            Action::WriteErrors => SearchedKind::IoError,
            Action::DiskFull => SearchedKind::DiskFull,
            Action::Evict => SearchedKind::Evict,
        }
    }

    fn build(&self) -> Box<dyn faults::Fault> {
        match self.clone() {
            Action::HoldWatch { key, lag_ms } => {
                Box::new(faults::HoldWatch { key: key.unwrap_or_default(), lag_ms: span(lag_ms.unwrap_or(HOUR_MS)) })
            }
            Action::BatchWatch { key, period_ms } => Box::new(faults::BatchWatch { key, period_ms: span(period_ms) }),
            Action::BreakWatch { key } => Box::new(faults::BreakWatch { key }),
            Action::LoseAnswer { key } => Box::new(faults::LoseAnswer { key: key.unwrap_or_default() }),
            Action::ExpireLease => Box::new(faults::ExpireLease),
            Action::Compact { writes } => Box::new(faults::Compact { writes: span(writes) }),
            Action::Kill => Box::new(faults::Kill::default()),
            Action::PowerLoss => Box::new(faults::PowerLoss { torn: true }),
            Action::CleanPowerLoss => Box::new(faults::PowerLoss { torn: false }),
            Action::FailCall { key, failure } => Box::new(faults::FailCall { key, failure }),
            Action::Conflict { key } => Box::new(faults::Conflict { key }),
            Action::Stop => Box::new(faults::Stop::default()),
            Action::StallDisk => Box::new(faults::SlowFsync::STALLED),
            Action::FsyncError { path } => Box::new(faults::FsyncError::of_program(path)),
            Action::WriteErrors => Box::new(faults::IoError::of_program()),
            Action::DiskFull => Box::new(faults::DiskFull::of_program()),
            Action::OneWayPartition { is_inbound } => {
                let shape = if is_inbound { Shape::OneWayIn } else { Shape::OneWayOut };
                Box::new(faults::Partition { cut: Cut { shape, ..Cut::ISOLATE } })
            }
            Action::Evict => Box::new(faults::Evict),
            Action::Pause => Box::new(faults::Pause::default()),
            Action::Partition { is_total } => {
                let links = if is_total { Links::All } else { Links::Nodes };
                Box::new(faults::Partition { cut: Cut { links, ..Cut::ISOLATE } })
            }
        }
    }

    /// Selects from the fields that the fault itself lists.
    fn listed_fields(&self, is_set: impl Fn(&(&'static str, Value)) -> bool) -> Vec<(&'static str, Value)> {
        self.build().to_toml().into_iter().filter(is_set).collect()
    }

    /// The fields that are set, as a scenario file has them.
    fn fields(&self) -> Vec<(&'static str, Value)> {
        let key_field = |key: &String| ("key", Value::from(key.as_str()));
        match self {
            Action::HoldWatch { key, lag_ms } => {
                key.iter().map(key_field).chain(lag_ms.map(|lag_ms| ("lag_ms", number(lag_ms)))).collect()
            }
            Action::BatchWatch { key, period_ms } => vec![key_field(key), ("period_ms", number(*period_ms))],
            Action::BreakWatch { key } => Vec::from_iter((!key.is_empty()).then(|| key_field(key))),
            Action::LoseAnswer { key } => key.iter().map(key_field).collect(),
            Action::Compact { writes } => vec![("writes", number(*writes))],
            Action::Partition { is_total } => Vec::from_iter(is_total.then(|| ("links", "all".into()))),
            Action::OneWayPartition { .. } => self.listed_fields(|(name, _)| *name == "shape"),
            Action::FailCall { .. } => self.listed_fields(|(_, value)| *value != Value::Boolean(false)),
            Action::Conflict { .. }
            | Action::CleanPowerLoss
            | Action::StallDisk
            | Action::FsyncError { .. }
            | Action::WriteErrors => self.listed_fields(|_| true),
            Action::ExpireLease
            | Action::Kill
            | Action::Stop
            | Action::PowerLoss
            | Action::Pause
            | Action::Evict
            | Action::DiskFull => Vec::new(),
        }
    }
}

impl On {
    /// The target is this machine, or a random machine of this program.
    pub(super) fn named(name: &str) -> On {
        On::Program(name.to_owned(), Role::Any)
    }
}

/// Formats the value of the field `on`.
impl fmt::Display for On {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            On::AnyMember => Target::Any.fmt(f),
            On::AllMembers => Target::All.fmt(f),
            On::Program(name, role) => f.write_str(&role.join(name)),
        }
    }
}

impl Fault {
    pub(super) fn new(action: Action, on: On, start: Start, duration_ms: u64) -> Fault {
        Fault { action, on, start, duration_ms: duration_ms.min(HOUR_MS), times: 1 }
    }

    fn keeps_quorum(&self) -> bool {
        self.on != On::AllMembers
    }

    fn entry(&self, name: String, run_ms: u64) -> FaultEntry {
        let (target, program) = match &self.on {
            On::AnyMember => (Target::Any, None),
            On::AllMembers => (Target::All, None),
            On::Program(program, role) => (Target::Any, Some(role.join(program))),
        };
        let timing = match self.start.clone() {
            Start::At(at_ms) => Timing::At(vec![at_ms]),
            Start::When { trigger, from_ms } => {
                Timing::When { cue: trigger, times: self.times, from_ms, until_ms: run_ms }
            }
        };
        let fault = self.action.build();
        let duration_ms = span(self.duration_ms);
        FaultEntry { name, fault, target, program, timing, duration_ms, keep_quorum: self.keeps_quorum() }
    }

    /// The fields that both the TOML and the line list at their end.
    fn details(&self) -> Vec<(&'static str, Value)> {
        let mut fields = self.action.fields();
        fields.extend((self.times > 1).then(|| ("times", number(self.times))));
        fields.extend((!self.keeps_quorum()).then_some(("keep_quorum", Value::Boolean(false))));
        fields
    }

    fn table(&self, name: String) -> Table {
        let on = self.on.to_string();
        let kind = self.action.build().kind();
        let mut fields: Vec<(_, Value)> =
            vec![("name", name.into()), ("kind", kind.into()), ("on", on.as_str().into())];
        match &self.start {
            Start::At(at_ms) => fields.push(("at_ms", Value::Array(vec![number(*at_ms)]))),
            Start::When { trigger, from_ms } => {
                fields.extend([("when", trigger.to_string().into()), ("from_ms", number(*from_ms))]);
            }
        }
        fields.push(("duration_ms", number(self.duration_ms)));
        fields.extend(self.details());
        if let Start::When { trigger, .. } = &self.start {
            fields.extend(trigger.by(&on).map(|by| ("by", by.into())));
        }
        fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
    }
}

/// Formats the fault like `kill on operator after write to secrets/default/db, for 1.0 s`.
impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = |ms: u64| ms as f64 / 1e3;
        write!(f, "{} on {} ", self.action.build().kind(), self.on)?;
        match &self.start {
            Start::At(at_ms) => write!(f, "at {:.1} s", seconds(*at_ms))?,
            Start::When { trigger, from_ms: 0 } => write!(f, "{trigger}")?,
            Start::When { trigger, from_ms } => write!(f, "{trigger}, from {:.1} s on", seconds(*from_ms))?,
        }
        match self.duration_ms {
            ..100 => write!(f, ", for {} ms", self.duration_ms)?,
            _ => write!(f, ", for {:.1} s", seconds(self.duration_ms))?,
        }
        let mut fields = self.details();
        if let Start::When { trigger, .. } = &self.start {
            let repeats_target = |by: &String| matches!(&self.on, On::Program(name, _) if name == by);
            fields
                .extend(trigger.by(&self.on.to_string()).filter(|by| !repeats_target(by)).map(|by| ("by", by.into())));
        }
        fields.iter().try_for_each(|(name, value)| write!(f, ", {name} = {value}"))
    }
}

impl From<Fault> for Faults {
    fn from(fault: Fault) -> Faults {
        Faults(vec![fault])
    }
}

impl Faults {
    /// Returns the faults of a scenario whose phase of faults lasts `run_ms`.
    pub(super) fn entries(&self, run_ms: u64) -> Vec<FaultEntry> {
        self.with_names().map(|(name, fault)| fault.entry(name, run_ms)).collect()
    }

    /// Returns the value of a scenario's field `faults`.
    pub(super) fn to_toml(&self) -> Value {
        Value::Array(self.with_names().map(|(name, fault)| Value::Table(fault.table(name))).collect())
    }

    /// Names each fault after its kind. A kind that comes again gets a number, because names must be unique.
    fn with_names(&self) -> impl Iterator<Item = (String, &Fault)> {
        self.0.iter().enumerate().map(|(index, fault)| {
            let kind = fault.action.build().kind();
            match self.0[..index].iter().filter(|earlier| earlier.action.kind() == fault.action.kind()).count() {
                0 => (kind.to_owned(), fault),
                earlier => (format!("{kind}-{}", earlier + 1), fault),
            }
        })
    }
}

/// Formats the faults on one line.
impl fmt::Display for Faults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.iter().map(Fault::to_string).collect::<Vec<_>>().join("; and "))
    }
}

fn span(number: u64) -> Span {
    Span::just(number as i64)
}

fn number(number: u64) -> Value {
    Value::Integer(number as i64)
}
