//! Alarms: a member reports that it has no space left, or that its data differs from the others'. From then on all
//! members reject some requests, until an operator disarms the alarm. etcd keeps alarms in
//! `server/etcdserver/api/v3alarm/alarms.go`.
use std::{collections::BTreeSet, sync::Arc};

use crate::{image, types::MemberId};

/// The number that etcd gives to a kind of alarm. A member also keeps alarms of kinds that it does not know.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct AlarmKind(pub i32);

image!(AlarmKind(number));

impl AlarmKind {
    /// A placeholder kind that no real alarm has. In a request to list alarms it selects all kinds.
    pub const NONE: AlarmKind = AlarmKind(0);
    pub const NO_SPACE: AlarmKind = AlarmKind(1);
    pub const CORRUPT: AlarmKind = AlarmKind(2);

    pub fn name(self) -> &'static str {
        match self {
            AlarmKind::NO_SPACE => "NOSPACE",
            AlarmKind::CORRUPT => "CORRUPT",
            _ => "UNKNOWN",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Alarm {
    pub kind: AlarmKind,
    /// The member that the alarm is about.
    pub member: MemberId,
}

image!(Alarm { kind, member });

/// The alarms that are raised.
#[derive(Debug, Clone, Default)]
pub struct Alarms(Arc<BTreeSet<Alarm>>);

image!(Alarms(alarms));

impl Alarms {
    /// The alarms, sorted by kind and then by member.
    pub fn iter(&self) -> impl Iterator<Item = Alarm> {
        self.0.iter().copied()
    }

    pub fn is_raised(&self, kind: AlarmKind) -> bool {
        let first = Alarm { kind, member: MemberId(0) };
        self.0.range(first..).next().is_some_and(|alarm| alarm.kind == kind)
    }

    /// Raises an alarm. Returns the list that etcd answers with: this alarm, even if it was already raised.
    pub fn raise(&mut self, alarm: Alarm) -> Vec<Alarm> {
        if alarm.kind == AlarmKind::NONE {
            return Vec::new();
        }
        Arc::make_mut(&mut self.0).insert(alarm);
        vec![alarm]
    }

    /// Disarms an alarm. Returns the list that etcd answers with: this alarm if it was raised, and otherwise nothing.
    pub fn disarm(&mut self, alarm: Alarm) -> Vec<Alarm> {
        if Arc::make_mut(&mut self.0).remove(&alarm) { vec![alarm] } else { Vec::new() }
    }
}
