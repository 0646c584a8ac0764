//! Generates random requests of operators and their monitoring.
use detcd_history::{Alarm, AlarmKind, Maintenance, Page};

use super::Drawing;

/// The share of all calls that try to disarm an alarm while one is raised.
const DISARMING_PERCENT: u64 = 25;

impl Drawing<'_> {
    pub(super) fn maintenance(&mut self) -> Maintenance {
        match self.draw.below(24) {
            0..5 => Maintenance::Status,
            5..7 => Maintenance::Members { linearizable: self.draw.chance(50) },
            7 => Maintenance::Alarms {
                kind: self.draw.one_of(&[None, Some(AlarmKind::NoSpace), Some(AlarmKind::Corrupt)]),
            },
            8..15 => Maintenance::HashKv { revision: self.edge_revision() },
            15 => Maintenance::Hash,
            16 => Maintenance::Defragment,
            17 => Maintenance::Snapshot,
            18 => Maintenance::Serving,
            _ => Maintenance::Page(self.draw.one_of(&Page::ALL)),
        }
    }

    /// Generates an alarm request. It may name any member, even one that does not exist.
    pub(super) fn alarm(&mut self) -> Maintenance {
        let kind = self.draw.one_of(&[AlarmKind::NoSpace, AlarmKind::NoSpace, AlarmKind::Corrupt]);
        let alarm = Alarm { kind, member: self.draw.one_of(&[1, -2]) };
        let percent = if self.known.is_alarmed { 20 } else { 80 };
        if self.draw.chance(percent) { Maintenance::Raise(alarm) } else { Maintenance::Disarm(alarm) }
    }

    /// While an alarm is raised, decides at random whether this call tries to disarm it. If so, returns the operator's
    /// next request, which lists the alarms or disarms one of them.
    pub(super) fn disarming(&mut self) -> Option<Maintenance> {
        if !self.known.is_alarmed || !self.draw.chance(DISARMING_PERCENT) {
            return None;
        }
        Some(match &self.known.alarms[..] {
            [] => Maintenance::Alarms { kind: None },
            alarms => Maintenance::Disarm(self.draw.one_of(alarms)),
        })
    }
}
