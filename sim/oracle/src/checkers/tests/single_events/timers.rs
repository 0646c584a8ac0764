//! Tests with members whose timers run out too early, too late or never. An election timeout has 10 ticks, and the
//! request timeout 145.
use detcd_history::{
    Awaited, Event, NO_ANSWER, OpId, Outcome,
    node::{Index, MemberId, MessageKind, NodeEvent, PersistId},
};

use super::story::{Story, TERM, node, success};

const TIMERS: &str = "timers";

/// Adds ticks of the leader, in which a follower answers it.
fn leads(story: Story, ticks: u64) -> Story {
    (0..ticks).fold(story, |story, _| story.messages(&[2], 1, MessageKind::HeartbeatResponse, 0).ticks(1, 1))
}

#[test]
fn a_request_times_out_neither_early_nor_late() {
    let waited = |request, ticks, has_timed_out| {
        Story::of_voters(3).then(Event::Waited { node: node(2), request, call: None, ticks, has_timed_out })
    };
    waited(Awaited::Read, 145, true).holds(TIMERS);
    waited(Awaited::Read, 146, false).breaks(TIMERS, "within 145 ticks");
    waited(Awaited::Lease, 144, true).breaks(TIMERS, "to wait for 145 ticks");
    waited(Awaited::ConfChange, 750, true).holds(TIMERS);
    waited(Awaited::Transfer, 10, true).holds(TIMERS);
}

#[test]
fn a_report_names_the_write_that_has_waited_too_long() {
    let call = Some(OpId::new(1, 7));
    let waited = Event::Waited { node: node(2), request: Awaited::Write, call, ticks: 146, has_timed_out: false };
    assert_eq!(Story::of_voters(3).then(waited).violation(TIMERS).call, call);
}

#[test]
fn the_request_timeout_covers_the_whole_call() {
    let connected = Story::of_quiet_voters(3).writes(2, 1, success()).then(Event::Healthy {
        nodes: [1, 3].map(node).into(),
        unaffected: [1, 2, 3].map(node).into(),
        is_changing: false,
    });
    let timed_out = Outcome::Unknown("Unavailable: etcdserver: request timed out".into());
    connected.clone().writes(2, 5_800, timed_out.clone()).holds("bounded_latency");
    connected.writes(2, 7_000, timed_out).breaks("bounded_latency", "an answer or an error within");
}

#[test]
fn a_leader_steps_down_without_a_quorum() {
    leads(Story::of_voters(3), 50).holds(TIMERS);
    Story::of_voters(3).ticks(1, 24).breaks(TIMERS, "no quorum");
    Story::of_voters(1).ticks(1, 50).holds(TIMERS);
}

#[test]
fn a_leader_gives_up_on_its_disk_in_time() {
    let persist = PersistId(1);
    let last = Some((Index(2), TERM));
    let batch = NodeEvent::PersistStarted { persist, term: TERM, vote: None, commit: Index(1), last, snapshot: None };
    let writes = Story::of_voters(3).at(1, batch);
    let stalls = |ticks| leads(writes.clone(), ticks).at(1, NodeEvent::DiskStalled { stalled_ms: 0 });
    stalls(11).holds(TIMERS);
    stalls(5).breaks(TIMERS, "to wait for 10 ticks");
    leads(writes.clone(), 24).breaks(TIMERS, "its disk has hung");
    leads(writes.at(1, NodeEvent::Persisted { persist }), 50).holds(TIMERS);
}

#[test]
fn a_stop_has_a_time_limit() {
    let asked = Story::of_voters(3).then(Event::AskedToStop { node: node(2) });
    asked.clone().ticks(2, 170).holds(TIMERS);
    asked.ticks(2, 171).breaks(TIMERS, "it to stop");
}

#[test]
fn a_removed_member_stays_until_another_knows_of_its_removal() {
    let index = Index(2);
    let voters = vec![MemberId(1), MemberId(3)];
    let applied = NodeEvent::ConfChangeApplied { index, voters, learners: Vec::new(), valid: true };
    let removed = Story::of_voters(3).ticks(2, 1).at(2, applied);
    removed.clone().at(3, NodeEvent::Committed { index }).at(2, NodeEvent::Removed).holds(TIMERS);
    removed.clone().ticks(2, 10).at(2, NodeEvent::Removed).breaks(TIMERS, "to stay");
    removed.clone().ticks(2, 1_500).at(2, NodeEvent::Removed).holds(TIMERS);
    removed.ticks(2, 1_504).breaks(TIMERS, "it to end");
}

#[test]
fn ticks_are_not_made_up_for() {
    let resumes = |ticks| (0..ticks).fold(Story::of_voters(3).ticks(2, 5).after_ms(900), |story, _| story.tick(2));
    resumes(4).holds(TIMERS);
    resumes(5).breaks(TIMERS, "one tick in each heartbeat interval");
}

#[test]
fn a_member_that_has_just_started_answers_in_time() {
    let started = Story::of_quiet_voters(3).then(Event::Started { node: node(2), member: 2 });
    let serves = started.at(2, NodeEvent::Serving).after_ms(1);
    serves.writes(2, 60_000, Outcome::Unknown(NO_ANSWER.into())).breaks("bounded_latency", "an answer or an error");
}
