//! The maintenance requests of operators and their monitoring, and the answers to them.
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Maintenance {
    Status,
    Members {
        linearizable: bool,
    },
    /// Lists the alarms of this kind, or all alarms if `kind` is `None`.
    Alarms {
        kind: Option<AlarmKind>,
    },
    Raise(Alarm),
    Disarm(Alarm),
    /// Asks for the hash of the history up to a revision. Revision 0 means the current one.
    HashKv {
        revision: i64,
    },
    /// Asks for the hash of the whole backend.
    Hash,
    Defragment,
    /// Downloads a backup.
    Snapshot,
    /// Asks gRPC's health service.
    Serving,
    Page(Page),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Alarm {
    pub kind: AlarmKind,
    /// The member's id, cast to a signed number because TOML has no unsigned ones.
    pub member: i64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AlarmKind {
    NoSpace = 1,
    Corrupt = 2,
}

/// A page that a member serves over plain HTTP.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Page {
    Health,
    /// The health check of kubeadm's probe, which needs no leader and ignores the NOSPACE alarm.
    OwnHealth,
    Alive,
    Ready,
    NonLearner,
    /// The metrics page, of which only the line of [`REVISION_METRIC`] is kept.
    Metrics,
}

pub const REVISION_METRIC: &str = "etcd_debugging_mvcc_current_revision";

/// A member's Raft status.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RaftStatus {
    pub term: u64,
    pub leader: Option<u64>,
    pub committed: u64,
    pub applied: u64,
}

impl Maintenance {
    /// Whether a member can answer without contacting the leader.
    pub(super) fn is_serializable(self) -> bool {
        match self {
            Maintenance::Members { linearizable } => !linearizable,
            Maintenance::Page(page) => !matches!(page, Page::Health | Page::Ready),
            Maintenance::Alarms { .. } | Maintenance::Raise(_) | Maintenance::Disarm(_) => false,
            Maintenance::Status | Maintenance::Serving | Maintenance::Defragment => true,
            Maintenance::HashKv { .. } | Maintenance::Hash | Maintenance::Snapshot => true,
        }
    }
}

impl Alarm {
    /// Builds an alarm from the numbers on the wire. Returns `None` if the kind is unknown.
    pub fn new(kind: i32, member: u64) -> Option<Alarm> {
        let kind = [AlarmKind::NoSpace, AlarmKind::Corrupt].into_iter().find(|known| *known as i32 == kind)?;
        Some(Alarm { kind, member: member as i64 })
    }
}

impl AlarmKind {
    pub fn name(self) -> &'static str {
        match self {
            AlarmKind::NoSpace => "NOSPACE",
            AlarmKind::Corrupt => "CORRUPT",
        }
    }
}

impl Page {
    pub const ALL: [Page; 6] =
        [Page::Health, Page::OwnHealth, Page::Alive, Page::Ready, Page::NonLearner, Page::Metrics];

    pub fn path(self) -> &'static str {
        match self {
            Page::Health => "/health",
            Page::OwnHealth => "/health?exclude=NOSPACE&serializable=true",
            Page::Alive => "/livez",
            Page::Ready => "/readyz?verbose&exclude=non_learner",
            Page::NonLearner => "/readyz/non_learner",
            Page::Metrics => "/metrics",
        }
    }
}
