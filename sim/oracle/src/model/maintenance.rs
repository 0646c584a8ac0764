//! The answers that a member gives to operators and their monitoring.
use std::sync::Arc;

use detcd_history::{Alarm, AlarmKind, Body, Maintenance, Page, REVISION_METRIC, RaftStatus};

use super::{Refusal, State, Store, hash};

const OK: u16 = 200;
const UNAVAILABLE: u16 = 503;

/// The facts that a member knows in addition to the [`State`].
#[derive(Debug, Clone, Default)]
pub struct Member {
    pub id: u64,
    pub raft: RaftStatus,
    /// The ids of the voters. This list and `learners` are in ascending order.
    pub voters: Arc<[u64]>,
    pub learners: Arc<[u64]>,
}

impl Member {
    fn is_learner(&self) -> bool {
        self.learners.contains(&self.id)
    }
}

pub fn read(store: &Store, request: Maintenance, state: &State, member: &Member) -> Result<Body, Refusal> {
    Ok(match request {
        Maintenance::Status => status(state, member),
        Maintenance::Members { .. } => {
            Body::Members { voters: member.voters.to_vec(), learners: member.learners.to_vec() }
        }
        Maintenance::Alarms { kind } => {
            let is_wanted = |alarm: &Alarm| kind.is_none_or(|kind| alarm.kind == kind);
            Body::Alarms(state.alarms.iter().copied().filter(is_wanted).collect())
        }
        Maintenance::HashKv { revision } => hash::of_history(store, revision, state)?,
        Maintenance::Hash | Maintenance::Defragment | Maintenance::Serving => Body::Done,
        Maintenance::Snapshot => Body::Snapshot {
            revision: state.revision,
            content: store.content(state.revision, state.compacted),
            leases: state.leases.iter().map(|(lease, ttl)| (*lease, *ttl)).collect(),
            alarms: state.alarms.iter().copied().collect(),
        },
        Maintenance::Page(request) => page(request, state, member),
        Maintenance::Raise(_) | Maintenance::Disarm(_) => unreachable!("{request:?} writes"),
    })
}

fn status(state: &State, member: &Member) -> Body {
    let text = |alarm: &Alarm| format!("memberID:{} alarm:{} ", alarm.member as u64, alarm.kind.name());
    let mut errors: Vec<_> = state.alarms.iter().map(text).collect();
    if member.raft.leader.is_none() {
        errors.push("etcdserver: no leader".into());
    }
    errors.sort();
    Body::Status { raft: member.raft, is_learner: member.is_learner(), errors }
}

/// The content of an HTTP page. If the page needs a quorum, the member is assumed to reach one.
fn page(page: Page, state: &State, member: &Member) -> Body {
    const READS: &str = "[+]linearizable_read ok\n[+]serializable_read ok";
    match page {
        Page::Health | Page::OwnHealth => {
            alarm_pages(page, state).pop().unwrap_or_else(|| Body::page(OK, r#"{"health":"true","reason":""}"#))
        }
        Page::Ready if state.has_alarm(AlarmKind::Corrupt) => {
            Body::page(UNAVAILABLE, &format!("[-]data_corruption failed: alarm activated: CORRUPT\n{READS}"))
        }
        Page::Ready => Body::page(OK, &format!("[+]data_corruption ok\n{READS}\nok")),
        Page::NonLearner if member.is_learner() => {
            Body::page(UNAVAILABLE, "[-]non_learner failed: not supported for learner")
        }
        Page::NonLearner | Page::Alive => Body::page(OK, "ok"),
        Page::Metrics => Body::page(OK, &format!("{REVISION_METRIC} {}", state.revision)),
    }
}

/// Returns one possible "unhealthy" response for each active alarm that makes this health page fail.
pub fn alarm_pages(page: Page, state: &State) -> Vec<Body> {
    let counts = |alarm: &&Alarm| page == Page::Health || page == Page::OwnHealth && alarm.kind != AlarmKind::NoSpace;
    let text = |alarm: &Alarm| format!(r#"{{"health":"false","reason":"ALARM {}"}}"#, alarm.kind.name());
    state.alarms.iter().filter(counts).map(|alarm| Body::page(UNAVAILABLE, &text(alarm))).collect()
}
