//! Metrics with one series for each member and each alarm. As in etcd, the series of a removed member or a disarmed
//! alarm stays, with the value 0.
use std::{collections::BTreeMap, fmt::Write, sync::Arc};

use detcd_core::{
    state_machine::{
        StateMachine,
        alarms::{Alarm, Alarms},
        membership::Membership,
    },
    types::MemberId,
};

/// If there are more alarm series than this, those of disarmed alarms are dropped. The limit is needed because a client
/// may raise alarms for any member id.
const ALARMS_MAX: usize = 64;

#[derive(Default)]
pub struct Cluster {
    membership: Arc<Membership>,
    /// Whether each alarm is still raised.
    alarms: BTreeMap<Alarm, bool>,
}

impl Cluster {
    pub fn follow(&mut self, state_machine: &StateMachine) {
        if !Arc::ptr_eq(&self.membership, &state_machine.membership) {
            self.membership = state_machine.membership.clone();
        }
        self.follow_alarms(&state_machine.alarms);
    }

    fn follow_alarms(&mut self, alarms: &Alarms) {
        let raised = self.alarms.iter().filter(|(_, is_raised)| **is_raised).map(|(alarm, _)| *alarm);
        if raised.eq(alarms.iter()) {
            return;
        }
        if self.alarms.len() > ALARMS_MAX {
            self.alarms.clear();
        }
        self.alarms.values_mut().for_each(|is_raised| *is_raised = false);
        self.alarms.extend(alarms.iter().map(|alarm| (alarm, true)));
    }

    pub fn render(&self, own: MemberId, out: &mut String) {
        let name = "etcd_network_known_peers";
        let help = "Is 1 for each member of the cluster, including this one, and 0 for each removed member.";
        let _ = write!(out, "# HELP {name} {help}\n# TYPE {name} gauge\n");
        let members = self.membership.members().map(|member| (member.id, 1));
        for (id, value) in members.chain(self.membership.removed().map(|id| (id, 0))) {
            let _ = writeln!(out, "{name}{{Local=\"{own}\",Remote=\"{id}\"}} {value}");
        }
        if self.alarms.is_empty() {
            return;
        }
        let name = "etcd_debugging_server_alarms";
        let help = "Is 1 for each active alarm, and 0 for each alarm that was disarmed since this member started.";
        let _ = write!(out, "# HELP {name} {help}\n# TYPE {name} gauge\n");
        for (Alarm { kind, member }, is_raised) in &self.alarms {
            let labels = format!("alarm_type=\"{}\",server_id=\"{member}\"", kind.name());
            let _ = writeln!(out, "{name}{{{labels}}} {}", u8::from(*is_raised));
        }
    }
}

#[cfg(test)]
mod tests {
    use detcd_core::state_machine::alarms::AlarmKind;

    use super::*;

    #[test]
    fn disarmed_alarms_do_not_pile_up() {
        let mut cluster = Cluster::default();
        for id in 1..1_000 {
            let mut alarms = Alarms::default();
            let alarm = Alarm { kind: AlarmKind::NO_SPACE, member: MemberId(id) };
            alarms.raise(alarm);
            cluster.follow_alarms(&alarms);
            assert!(cluster.alarms[&alarm] && cluster.alarms.values().filter(|is_raised| **is_raised).count() == 1);
            assert!(cluster.alarms.len() <= ALARMS_MAX + 1);
        }
    }
}
