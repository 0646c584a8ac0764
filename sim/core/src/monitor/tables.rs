//! Reads a node's leases, alarms, users and members, so that the checkers can compare them with the model.
use std::{collections::BTreeMap, sync::Arc};

use detcd_core::{
    lease::Leases,
    proto::authpb::{self, permission::Type},
    state_machine::{StateMachine, auth::Auth, membership::Membership},
};
use detcd_history::{Alarm, Keys, LeaseRow, MemberRow, MemberTable, Permission, Tables, Text, UserTable};

/// Reads the tables of one process again and again. It converts only those that have changed since the last time.
#[derive(Default)]
pub struct TableReader {
    /// The parts of the state machine that `tables` was read from.
    last: Option<(Leases, Arc<Auth>, Arc<Membership>)>,
    tables: Tables,
}

impl TableReader {
    pub fn read(&mut self, state: &StateMachine) -> Tables {
        let last = self.last.replace((state.leases.clone(), state.auth.clone(), state.membership.clone()));
        if last.as_ref().is_none_or(|(leases, ..)| leases.iter().ne(state.leases.iter())) {
            self.tables.leases = Arc::new(leases(&state.leases));
        }
        if last.as_ref().is_none_or(|(_, auth, _)| !Arc::ptr_eq(auth, &state.auth)) {
            self.tables.users = Arc::new(users(&state.auth));
        }
        if last.as_ref().is_none_or(|(.., membership)| !Arc::ptr_eq(membership, &state.membership)) {
            self.tables.members = Arc::new(members(&state.membership));
        }
        let alarms = state.alarms.iter().filter_map(|alarm| Alarm::new(alarm.kind.0, alarm.member.0)).collect();
        if *self.tables.alarms != alarms {
            self.tables.alarms = Arc::new(alarms);
        }
        self.tables.compacted = state.store.compacted().0;
        self.tables.clone()
    }
}

fn leases(leases: &Leases) -> BTreeMap<i64, LeaseRow> {
    let rows = leases.iter().map(|(id, lease)| {
        let keys = lease.keys.iter().map(|key| text(key)).collect();
        (id.0, LeaseRow { ttl: lease.ttl, keys })
    });
    rows.collect()
}

fn users(auth: &Auth) -> UserTable {
    let user = |name: String| {
        let roles = auth.roles_of(&name).expect("the user is listed");
        (name.into(), roles.into_iter().map(Text::from).collect())
    };
    let role = |name: String| {
        let granted = auth.permissions_of(&name).expect("the role is listed");
        (name.into(), granted.iter().map(permission).collect())
    };
    UserTable {
        is_enabled: auth.is_enabled(),
        revision: auth.revision(),
        users: auth.user_names().into_iter().map(user).collect(),
        roles: auth.role_names().into_iter().map(role).collect(),
    }
}

pub fn permission(permission: &authpb::Permission) -> Permission {
    let end = (!permission.range_end.is_empty()).then(|| text(&permission.range_end));
    let kind = permission.perm_type();
    Permission {
        keys: Keys { start: text(&permission.key), end },
        reads: kind != Type::Write,
        writes: kind != Type::Read,
    }
}

fn members(membership: &Membership) -> MemberTable {
    let rows = membership.members().map(|member| {
        let peer_urls = member.peer_urls.iter().map(|url| Text::from(&**url)).collect();
        (member.id.0, MemberRow { peer_urls, is_learner: member.is_learner })
    });
    MemberTable { members: rows.collect(), removed: membership.removed().map(|id| id.0).collect() }
}

fn text(bytes: &[u8]) -> Text {
    String::from_utf8_lossy(bytes).into()
}
