//! The knowledge that clients have gathered from answers. All clients share it, and base their random requests on it.
use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use detcd_history::{Alarm, Body, Concurrency, Contender, KeyValue, Maintenance, Outcome, Put, Request, Text};
use detcd_oracle::model::Refusal;
use parking_lot::Mutex;

use super::accounts::Accounts;

/// The number of leases that are in use at the same time.
const LEASES: usize = 6;
/// Clients reuse a lease only if its TTL is at most this many seconds. With a longer lease, a lock whose answer was
/// lost would never become free.
const EXPIRING_TTL_MAX: i64 = 1_000;

/// The clients' shared knowledge of the store. Any of it may be outdated.
#[derive(Default)]
pub struct Known {
    pub(super) revision: i64,
    pub(super) compacted: i64,
    pub(super) values: BTreeMap<Text, Text>,
    /// The version of each key that was last read.
    pub(super) versions: BTreeMap<Text, KeyValue>,
    /// The last leases that were granted.
    pub(super) leases: VecDeque<i64>,
    /// Maps the name of each lock or election to `(holder, revision)`. The revision is the create revision of the
    /// leader's key for an election, and 0 for a lock.
    pub(super) turns: BTreeMap<Text, (Contender, i64)>,
    pub(super) alarms: Vec<Alarm>,
    /// Whether an alarm is raised. This is also set if an error shows that there is an alarm, but not which.
    pub(super) is_alarmed: bool,
    pub accounts: Accounts,
}

pub type SharedKnown = Arc<Mutex<Known>>;

impl Known {
    pub fn learn(&mut self, request: &Request, outcome: &Outcome) {
        match outcome {
            Outcome::Ok(answer) => {
                self.revision = self.revision.max(answer.revision);
                self.learn_body(request, &answer.body);
            }
            Outcome::Failed(error) => {
                self.is_alarmed |= matches!(Refusal::of(error), Some(Refusal::NoSpace | Refusal::Corrupt))
            }
            Outcome::Unknown(_) => {}
        }
    }

    fn learn_body(&mut self, request: &Request, body: &Body) {
        match (request, body) {
            (Request::Put(Put { key, value: Some(value), .. }), _) => {
                self.values.insert(key.clone(), value.clone());
            }
            (Request::Range(range), Body::Range { kvs, .. }) if range.revision == 0 && !range.keys_only => {
                self.values.extend(kvs.iter().map(|kv| (kv.key.clone(), kv.value.clone())));
                self.versions.extend(kvs.iter().map(|kv| (kv.key.clone(), kv.clone())));
            }
            (Request::Txn(txn), Body::Txn { succeeded, responses }) => {
                let operations = if *succeeded { &txn.success } else { &txn.failure };
                operations.iter().zip(responses).for_each(|(request, answer)| self.learn_body(request, &answer.body));
            }
            (_, Body::Grant { lease, ttl: ..=EXPIRING_TTL_MAX }) => {
                self.leases.push_front(*lease);
                self.leases.truncate(LEASES);
            }
            (Request::Compact(compact), _) => self.compacted = self.compacted.max(compact.revision),
            (_, Body::HashKv { compacted, .. }) => self.compacted = self.compacted.max(*compacted),
            (Request::Concurrency(Concurrency::Lock { contender, .. }), _) => {
                self.turns.insert(contender.name.clone(), (contender.clone(), 0));
            }
            (_, Body::Campaign { contender, created, .. }) => {
                self.turns.insert(contender.name.clone(), (contender.clone(), *created));
            }
            (Request::Concurrency(Concurrency::Unlock { contender } | Concurrency::Resign { contender, .. }), _) => {
                self.turns.retain(|_, (other, _)| other != contender);
            }
            (Request::Maintenance(request), Body::Alarms(alarms)) => {
                match request {
                    Maintenance::Disarm(alarm) => self.alarms.retain(|other| other != alarm),
                    _ => self.alarms.extend(alarms),
                }
                self.is_alarmed = !self.alarms.is_empty();
            }
            _ => {}
        }
    }
}
