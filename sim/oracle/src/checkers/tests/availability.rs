//! Tests with a cluster that stops although a quorum is healthy.
use detcd_history::{
    Event, ExitKind, Host, Lease, Nanos, NodeNumber, OpId, Outcome, Phase, Request, Stamped,
    node::{Digest, Index, MemberId, Members, NodeEvent, RequestId, Revision, Role, Term},
};

use super::{
    super::Verdict,
    CONFIG, History, breaks_both, check,
    cluster::MS,
    single_events::story::{Story, success},
};

const AVAILABILITY: &str = "availability";

/// Returns the position of the first event at or after `time`.
fn at(history: &History, time: Nanos) -> usize {
    history.events.iter().position(|event| event.at >= time).expect("the run goes on")
}

/// Makes the last leader step down near the end of the history. Returns its node and the time at which it steps down.
fn depose(history: &mut History) -> Option<(NodeNumber, Nanos)> {
    let leads = |event: &NodeEvent| match event {
        NodeEvent::RoleChanged { role: Role::Leader, term, .. } => Some(*term),
        _ => None,
    };
    let (_, node, term) = history.nodes(leads).last()?;
    let late = at(history, Nanos(history.events.last().expect("it is long").at.0 - 100 * MS));
    let event = NodeEvent::RoleChanged { role: Role::Follower, term: Term(term.0 + 1), leader: None };
    history.insert(late, Event::Node { node, event });
    Some((node, history.events[late].at))
}

#[test]
fn a_healthy_leader_that_stops_leading_breaks_availability() {
    breaks_both(AVAILABILITY, &["election_safety"], |history| depose(history).is_some());
}

#[test]
fn lost_packets_excuse_a_leader_only_if_they_keep_it_from_the_quorum_for_an_election_timeout() {
    // Deposes the leader after delaying packets from the given number of followers, and returns whether that is a
    // violation. The delay begins `from` election timeouts before the leader steps down, and ends `to` timeouts before.
    let is_violated = |followers: usize, from: f64, to: f64| {
        let mut history = super::correct(1);
        let (leader, deposed_at) = depose(&mut history).expect("it has a leader");
        let before = |elections: f64| Nanos(deposed_at.0 - (elections * (CONFIG.election_ms * MS) as f64) as u64);
        for follower in (1..=3).map(NodeNumber).filter(|node| *node != leader).take(followers) {
            let event = Event::Delayed { from: Host::Node(follower), to: Host::Node(leader), until: before(to) };
            history.events.insert(at(&history, before(from)), Stamped { at: before(from), sequence: 0, event });
        }
        matches!(check(AVAILABILITY, &history.events), Verdict::Violated(_))
    };
    assert!(!is_violated(2, 1.0, 0.0));
    assert!(is_violated(1, 1.0, 0.0), "the other follower makes a quorum");
    assert!(is_violated(2, 0.5, 0.0), "too short");
    assert!(is_violated(2, 2.5, 1.5), "too long ago");
}

#[test]
fn a_member_that_does_not_catch_up_breaks_availability() {
    // From one second into the run, one member applies nothing more. The checkers that compare what members have
    // applied report that, too.
    breaks_both(
        AVAILABILITY,
        &["answers", "recovery", "serializable_reads", "state_machine_safety", "watch"],
        |history| {
            let from = at(history, Nanos(1_000 * MS));
            let leads =
                |event: &NodeEvent| matches!(event, NodeEvent::RoleChanged { role: Role::Leader, .. }).then_some(());
            let leaders: Vec<_> = history.nodes(leads).map(|(_, node, ())| node).collect();
            let Some(idle) = (1..=3).map(NodeNumber).find(|node| !leaders.contains(node)) else {
                return false;
            };
            let mut place = 0;
            history.events.retain(|event| {
                place += 1;
                let applies =
                    matches!(&event.event, Event::Node { node, event: NodeEvent::Applied { .. } } if *node == idle);
                place < from || !applies
            });
            true
        },
    );
}

#[test]
fn a_removed_member_that_goes_on_breaks_availability() {
    let nodes: Vec<_> = [1, 2, 3, 4].map(NodeNumber).to_vec();
    let voters = |count: u64| (1..=count).map(MemberId).collect();
    let change = |index, count| {
        let event =
            NodeEvent::ConfChangeApplied { index: Index(index), voters: voters(count), learners: vec![], valid: true };
        Event::Node { node: NodeNumber(1), event }
    };
    let run = |last: Option<Event>, healthy: &[NodeNumber]| {
        let mut events: Vec<_> =
            nodes.iter().map(|node| Event::Started { node: *node, member: node.0 as u64 }).collect();
        let healthy = Event::Healthy { nodes: healthy.into(), unaffected: healthy.into(), is_changing: true };
        let (term, request, revision, digest) = (Term(1), RequestId(0), Revision(1), Digest(0));
        let applied = NodeEvent::Applied { index: Index(4), term, request, revision, digest };
        events.extend([change(4, 4), Event::Node { node: NodeNumber(4), event: applied }, healthy, change(5, 3)]);
        events.extend(last);
        let interval = (CONFIG.election_ms + 1) * MS;
        let later = (1..11).map(|number| Stamped {
            at: Nanos(number * interval),
            sequence: 0,
            event: Event::Phase(Phase::Safety),
        });
        let first = events.into_iter().map(|event| Stamped { at: Nanos(0), sequence: 0, event });
        check(AVAILABILITY, &first.chain(later).collect::<Vec<_>>())
    };
    let ends = Event::Exited { node: NodeNumber(4), kind: ExitKind::Removed };
    assert!(matches!(run(Some(ends), &nodes), Verdict::Holds { .. }));
    assert!(
        matches!(run(None, &nodes[1..]), Verdict::Holds { .. }),
        "only n1 knows of the removal, and it has a fault"
    );
    let Verdict::Violated(violation) = run(None, &nodes) else { panic!("n4 runs on") };
    assert_eq!(violation.subject, "n4");
    let members = Members { voters: voters(3), learners: vec![], removed: vec![MemberId(4)] }.into();
    let event = NodeEvent::SnapshotInstalled {
        index: Index(6),
        term: Term(1),
        revision: Revision(1),
        digest: Digest(0),
        members,
    };
    let verdict = run(Some(Event::Node { node: NodeNumber(2), event }), &nodes[1..]);
    assert!(matches!(verdict, Verdict::Violated(_)), "n2 knows of the removal from a snapshot");
}

#[test]
fn only_the_first_writes_of_a_client_may_find_their_connection_broken() {
    let node = NodeNumber(1);
    let is_violated = |clients: u64, error: &str, took_ns: u64| {
        let voters = vec![MemberId(1)];
        let change = NodeEvent::ConfChangeApplied { index: Index(1), voters, learners: vec![], valid: true };
        let leads = NodeEvent::RoleChanged { role: Role::Leader, term: Term(2), leader: Some(MemberId(1)) };
        let mut events = vec![
            (0, Event::Started { node, member: 1 }),
            (0, Event::Node { node, event: change }),
            (0, Event::Node { node, event: leads }),
            (0, Event::Healthy { nodes: [node].into(), unaffected: [node].into(), is_changing: false }),
        ];
        for number in 1..=6 {
            let client = number % clients;
            let op = OpId::new(client, number);
            let ns = 3 * number * CONFIG.election_ms * MS;
            events.push((
                ns,
                Event::Call {
                    op,
                    client,
                    node,
                    request: Request::Revoke(Lease { lease: 1 }),
                    token: None,
                    requires_leader: false,
                },
            ));
            events.push((ns + took_ns, Event::Return { op, outcome: Outcome::Unknown(error.into()) }));
        }
        let events = events.into_iter().map(|(ns, event)| Stamped { at: Nanos(ns), sequence: 0, event });
        matches!(check(AVAILABILITY, &events.collect::<Vec<_>>()), Verdict::Violated(_))
    };
    assert!(!is_violated(6, "Unknown: connection error", MS));
    assert!(is_violated(1, "Unknown: connection error", MS));
    assert!(!is_violated(1, "no connection: operation was canceled", 300), "these were never sent");
    assert!(is_violated(6, "Unavailable: etcdserver: request timed out", MS));
}

#[test]
fn a_write_may_be_lost_only_while_the_connection_to_the_leader_is_silent() {
    let timed_out = Outcome::Unknown("Unavailable: etcdserver: request timed out".into());
    let served = Story::of_voters(3).healthy([1, 2, 3]).writes(2, 1, success());
    let failed = (0..4).fold(served, |story, _| story.writes(2, 1, timed_out.clone()));
    let failed = failed.after_ms(7 * CONFIG.election_ms);
    let follows = NodeEvent::RoleChanged { role: Role::Follower, term: Term(2), leader: Some(MemberId(1)) };
    let silent = |peer| {
        let silent = Event::Silent { nodes: [NodeNumber(2), NodeNumber(peer)], until: Nanos(u64::MAX) };
        failed.clone().at(2, follows.clone()).then(silent)
    };
    let fails_again = |story: Story| story.writes(2, 2 * CONFIG.election_ms, timed_out.clone());
    let connected = |peer| NodeEvent::PeerConnected { peer: MemberId(peer) };
    fails_again(silent(1)).holds(AVAILABILITY);
    fails_again(silent(1).at(2, connected(1))).holds(AVAILABILITY);
    fails_again(silent(1).at(2, connected(1)).at(1, connected(2))).breaks(AVAILABILITY, "a successful write");
    fails_again(silent(1).after_ms(CONFIG.limits.peer_read_timeout_ms)).breaks(AVAILABILITY, "a successful write");
    fails_again(silent(3)).breaks(AVAILABILITY, "a successful write");
}

#[test]
fn writes_that_a_learner_rejects_are_no_outage() {
    let rejected = Outcome::Failed("FailedPrecondition: etcdserver: rpc not supported for learner".into());
    let writes_to = |member| {
        let served = Story::of_voters(1).healthy([1, 2]).writes(1, 1, success());
        (0..4).fold(served, |story, _| story.writes(member, 1, rejected.clone()).after_ms(10_000))
    };
    writes_to(2).writes(2, 1, rejected.clone()).holds("availability");
    writes_to(1).writes(1, 1, rejected.clone()).breaks("availability", "a successful write");
}
