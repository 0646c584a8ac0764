//! Tests with members whose leases, alarms, users or members differ from the model's, although no call reads them.
use std::sync::Arc;

use detcd_history::{
    Alarm, AlarmKind, Event, Grant, LeaseRow, MemberRow, OperatorRequest, Put, Request, Tables, UserTable,
    node::{Digest, Index, NodeEvent, RequestId, Revision},
};

use super::story::{Story, TERM, node};

const SAFETY: &str = "state_machine_safety";

fn started() -> Story {
    let recovered = NodeEvent::Recovered {
        term: TERM,
        vote: None,
        commit: Index(0),
        before: Index(0),
        last: Index(0),
        entries: [].into(),
        applied: Index(0),
        revision: Revision(1),
        digest: Digest(0),
        members: Box::default(),
    };
    Story::default().then(Event::Started { node: node(1), member: 1 }).at(1, recovered)
}

/// Applies the entry at `index`. The index is also the id of its request.
fn applies(story: Story, index: u64, revision: i64) -> Story {
    let request = RequestId(index);
    let revision = Revision(revision);
    story.at(1, NodeEvent::Applied { index: Index(index), term: TERM, request, revision, digest: Digest(0) })
}

fn writes(story: Story, index: u64, revision: i64, write: Request) -> Story {
    applies(story.then(Event::OwnWrite { node: node(1), request: index, write }), index, revision)
}

/// Lets the member show the tables of a new cluster, after `change` has changed them.
fn shows(story: &Story, index: u64, change: impl FnOnce(&mut Tables)) -> Story {
    let users = Arc::new(UserTable { revision: 1, ..UserTable::default() });
    let mut tables = Tables { compacted: -1, users, ..Tables::default() };
    change(&mut tables);
    story.clone().then(Event::Tables { node: node(1), index, tables })
}

#[test]
fn a_lease_has_the_keys_that_the_model_has_attached() {
    let put = |lease| {
        Request::Put(Put { key: "k".into(), value: Some("v".into()), lease, keeps_lease: false, previous: false })
    };
    let lease = |keys: &'static [&str]| {
        |tables: &mut Tables| {
            let row = LeaseRow { ttl: 60, keys: keys.iter().map(|key| (*key).into()).collect() };
            tables.leases = Arc::new([(7, row)].into());
        }
    };
    let granted = writes(started(), 1, 1, Request::Grant(Grant { lease: 7, ttl: 60 }));
    let attached = writes(granted, 2, 2, put(7));
    shows(&attached, 2, lease(&["k"])).holds(SAFETY);
    shows(&attached, 1, lease(&[])).holds(SAFETY);
    // This put fails, because there is no such lease.
    let refused = writes(attached, 3, 2, put(8));
    shows(&refused, 3, lease(&[])).breaks(SAFETY, r#"keys: {"k"}"#);
    shows(&writes(refused, 4, 3, put(0)), 4, lease(&["k"])).breaks(SAFETY, "keys: {}");
}

#[test]
fn a_member_has_no_alarm_or_user_that_the_model_lacks() {
    let story = applies(started(), 1, 1);
    shows(&story, 1, |_| {}).holds(SAFETY);
    let alarm = Alarm { kind: AlarmKind::NoSpace, member: 1 };
    shows(&story, 1, |tables| tables.alarms = Arc::new([alarm].into())).breaks(SAFETY, "{}");
    let add_user = |tables: &mut Tables| drop(Arc::make_mut(&mut tables.users).users.insert("u".into(), Vec::new()));
    shows(&story, 1, add_user).breaks(SAFETY, "nothing");
}

#[test]
fn a_conf_change_does_what_was_asked_and_nothing_if_it_is_invalid() {
    let adds = |story: Story, index, member, url: &str, valid| {
        let change = OperatorRequest::Add { url: url.into(), learner: false };
        let accepted =
            story.then(Event::Accepted { node: node(1), request: index, change, member, connected: [].into() });
        let applied = NodeEvent::ConfChangeApplied { index: Index(index), voters: vec![], learners: vec![], valid };
        applies(accepted, index, 1).at(1, applied)
    };
    let member = |url: &'static str| {
        move |tables: &mut Tables| {
            let row = MemberRow { peer_urls: vec![url.into()], is_learner: false };
            Arc::make_mut(&mut tables.members).members.insert(1, row);
        }
    };
    let added = adds(started(), 1, 1, "http://a", true);
    shows(&added, 1, member("http://a")).holds(SAFETY);
    shows(&added, 1, member("http://b")).breaks(SAFETY, "http://a");
    shows(&adds(added.clone(), 2, 2, "http://a", false), 2, member("http://a")).holds(SAFETY);
    adds(added.clone(), 2, 2, "http://a", true).breaks(SAFETY, "that it is refused");
    adds(added, 2, 2, "http://b", false).breaks(SAFETY, "that it is made");
}
