//! The replicated state of a member, apart from the versions of its keys.
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::{Alarm, Permission, Text};

/// The tables of a member after one log entry. Consecutive values share the tables that have not changed.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Tables {
    /// The revision of the last compaction, or -1 if there was none.
    pub compacted: i64,
    pub leases: Arc<BTreeMap<i64, LeaseRow>>,
    pub alarms: Arc<BTreeSet<Alarm>>,
    pub users: Arc<UserTable>,
    pub members: Arc<MemberTable>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LeaseRow {
    /// The TTL that was granted, in seconds.
    pub ttl: i64,
    pub keys: BTreeSet<Text>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct UserTable {
    pub is_enabled: bool,
    /// The auth revision.
    pub revision: u64,
    /// The roles of each user.
    pub users: BTreeMap<Text, Vec<Text>>,
    /// The permissions of each role, as `RoleGet` lists them.
    pub roles: BTreeMap<Text, Vec<Permission>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct MemberTable {
    pub members: BTreeMap<u64, MemberRow>,
    /// The ids of all members that were ever removed.
    pub removed: BTreeSet<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberRow {
    pub peer_urls: Vec<Text>,
    pub is_learner: bool,
}
