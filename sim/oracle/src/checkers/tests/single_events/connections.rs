//! Tests with two members that could reach each other, and do not.
use std::sync::Arc;

use detcd_history::{
    Event, MemberRow, MemberTable, Tables,
    node::{Digest, Index, MemberId, MessageKind, NodeEvent, Revision},
};

use super::story::{Story, TERM, node};

const CONNECTIONS: &str = "connections";

/// Members 1 and 2 have long known each other, and no fault keeps them apart. Only the first has a stream.
fn linked() -> Story {
    let row = |member| (member, MemberRow { peer_urls: vec![format!("http://n{member}").into()], is_learner: false });
    let members = Arc::new(MemberTable { members: [1, 2].map(row).into(), ..MemberTable::default() });
    let tables = Tables { members, ..Tables::default() };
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
    let starts = |story: Story, member| {
        story.at(member, recovered.clone()).then(Event::Tables { node: node(member), index: 0, tables: tables.clone() })
    };
    let started = [1, 2].into_iter().fold(Story::of_quiet_voters(2), starts);
    let linked = started.then(Event::Linked { pairs: [[node(1), node(2)]].into() });
    linked.at(1, NodeEvent::PeerConnected { peer: MemberId(2) }).after_ms(6_000).tick(1)
}

#[test]
fn a_member_has_a_stream_from_each_peer_that_it_can_dial() {
    linked().tick(2).breaks(CONNECTIONS, "a stream from n1");
    linked().at(1, NodeEvent::PeerLost { peer: MemberId(2) }).tick(1).breaks(CONNECTIONS, "a stream from n2");
    linked().then(Event::Linked { pairs: [].into() }).tick(2).holds(CONNECTIONS);
    linked().then(Event::Moved { node: node(1), peer_url: "http://elsewhere".into() }).tick(2).holds(CONNECTIONS);
}

#[test]
fn messages_arrive() {
    let kind = MessageKind::Heartbeat;
    let index = Index(0);
    let sent = NodeEvent::Sent { to: MemberId(2), kind, term: TERM, index, commit: index, entries: 0, rejects: false };
    let loses = |story: Story, count| (0..count).fold(story, |story, _| story.after_ms(400).at(1, sent.clone()));
    loses(linked(), 5).breaks(CONNECTIONS, "them to arrive");
    loses(loses(linked(), 3).messages(&[1], 2, kind, 0), 3).holds(CONNECTIONS);
}

#[test]
fn snapshots_do_not_keep_failing() {
    let reports =
        |story: Story, delivered| story.after_ms(700).at(1, NodeEvent::SnapshotReported { to: MemberId(2), delivered });
    [false; 3].into_iter().fold(linked(), reports).breaks(CONNECTIONS, "one to arrive");
    [false, true, false, false].into_iter().fold(linked(), reports).holds(CONNECTIONS);
}

#[test]
fn a_snapshot_that_a_fault_has_interrupted_is_given_up() {
    let sent = linked().at(1, NodeEvent::SnapshotSent { to: MemberId(2), index: Index(9) }).after_ms(1);
    let healed =
        sent.then(Event::Linked { pairs: [].into() }).then(Event::Linked { pairs: [[node(1), node(2)]].into() });
    healed.clone().after_ms(6_400).tick(1).holds(CONNECTIONS);
    healed.after_ms(6_401).tick(1).breaks(CONNECTIONS, "to be given up");
}
