//! Tests with histories in which something happens too late or never.
use detcd_history::{
    Event, Host, NO_ANSWER, Nanos, NodeNumber, Outcome, Phase, Stamped,
    node::{Index, MemberId, NodeEvent, Role},
};

use super::{CONFIG, Done, History, SEEDS, breaks, breaks_both, check, check_all, cluster, traffic::State};
use crate::checkers::{CheckerConfig, Verdict};

const RECOVERY: &str = "recovery";
const LATENCY: &str = "bounded_latency";

fn phase(history: &History, wanted: Phase) -> usize {
    let at = history.events.iter().position(|event| matches!(event.event, Event::Phase(phase) if phase == wanted));
    at.expect("runs have phases")
}

#[test]
fn a_cluster_that_does_not_recover_breaks_recovery() {
    // No member ever becomes leader.
    breaks_both(RECOVERY, &["durability", "quorums", "availability"], |history| {
        for event in &mut history.events {
            if let Event::Node { event: NodeEvent::RoleChanged { role, .. }, .. } = &mut event.event
                && *role == Role::Leader
            {
                *role = Role::Candidate;
            }
        }
        true
    });
    // No write is acknowledged after the faults.
    for checker in [RECOVERY, "availability"] {
        breaks_both(checker, &[RECOVERY, LATENCY, "availability"], |history| {
            let from = phase(history, Phase::Recovery);
            for done in history.done().into_iter().filter(|done| done.at > from && done.request.writes()) {
                let outcome = Outcome::Unknown("no answer in time".into());
                history.events[done.at].event = Event::Return { op: done.op, outcome };
            }
            true
        });
    }
    // One member never applies the last entry. Reads of this entry are wrong, too.
    breaks_both(RECOVERY, &["serializable_reads"], |history| {
        let applied = |event: &NodeEvent| matches!(event, NodeEvent::Applied { .. }).then_some(());
        let (at, ..) = history.nodes(applied).next_back().expect("entries are applied");
        history.events.remove(at);
        true
    });
    // One member restarts at the end and applies nothing.
    breaks(RECOVERY, |history| {
        let at = phase(history, Phase::Over) - 1;
        let started = |event: &Stamped| matches!(event.event, Event::Started { .. });
        let again = history.events.iter().find(|event| started(event)).expect("members start").event.clone();
        history.insert(at, again);
        true
    });
}

/// One of three members stays isolated. A member applies a configuration with five voters, of which three are a quorum.
#[test]
fn recovery_needs_a_quorum_of_the_newest_configuration() {
    let verdict = |index: u64| {
        let mut history = super::correct(1);
        let from = phase(&history, Phase::Recovery);
        let leads =
            |event: &NodeEvent| matches!(event, NodeEvent::RoleChanged { role: Role::Leader, .. }).then_some(());
        let leaders: Vec<_> = history.nodes(leads).map(|(_, node, ())| node).collect();
        let isolated = (1..=3).map(NodeNumber).find(|node| !leaders.contains(node)).expect("one never leads");
        let mut place = 0;
        history.events.retain(|event| {
            place += 1;
            let applies =
                |event| matches!(event, &Event::Node { node, event: NodeEvent::Applied { .. } } if node == isolated);
            place <= from || !applies(&event.event)
        });
        let voters = (1..=5).map(MemberId).collect();
        let event = NodeEvent::ConfChangeApplied { index: Index(index), voters, learners: vec![], valid: true };
        history.insert(from, Event::Node { node: leaders[0], event });
        history.insert(from, Event::Fault { fault: "isolated".into(), on: true, is_harmless: false });
        check(RECOVERY, &history.events)
    };
    assert!(matches!(verdict(1), Verdict::Holds { .. }), "a member that restarts applies an old configuration again");
    assert!(matches!(verdict(1_000_000), Verdict::Violated(_)));
}

#[test]
fn recovery_must_happen_within_its_bound() {
    let (events, _) = cluster::history(1, 3);
    let verdict = |bound: u64, events: &[Stamped]| {
        let verdicts = check_all(&CheckerConfig { recovery_bound_ms: bound, ..CONFIG }, events);
        verdicts.into_iter().find(|(checker, _)| *checker == RECOVERY).expect("every run has this checker").1
    };
    assert!(matches!(verdict(4_000, &events), Verdict::Holds { checked: 4, .. }));
    assert!(matches!(verdict(1, &events), Verdict::Violated(_)));
    let without: Vec<_> = events.iter().filter(|event| event.event != Event::Phase(Phase::Recovery)).cloned().collect();
    assert!(matches!(verdict(4_000, &without), Verdict::Undecided { .. }));
    assert!(matches!(verdict(4_000, &events[..events.len() - 1]), Verdict::Undecided { .. }));
}

/// Returns the position of the return of a linearizable call in the fault-free period at the end of the history.
fn calm_return(history: &History) -> Option<usize> {
    let calm = |at: usize| history.events[at].at >= Nanos(15_000 * cluster::MS);
    history.done().into_iter().find(|done| calm(done.call) && !done.request.is_serializable()).map(|done| done.at)
}

#[test]
fn a_late_answer_breaks_bounded_latency() {
    // The answer comes 100 ms later.
    breaks(LATENCY, |history| {
        let Some(at) = calm_return(history) else { return false };
        let late = Nanos(history.events[at].at.0 + 100 * cluster::MS);
        let mut event = history.events.remove(at);
        event.at = late;
        let to = history.events.iter().position(|event| event.at >= late).expect("the run goes on");
        history.events.insert(to, event);
        true
    });
    // The answer never comes.
    breaks(LATENCY, |history| {
        let Some(at) = calm_return(history) else { return false };
        history.events.remove(at);
        true
    });
    // The answer is an error.
    breaks(LATENCY, |history| {
        let Some(at) = calm_return(history) else { return false };
        let Event::Return { outcome, .. } = &mut history.events[at].event else { unreachable!() };
        *outcome = Outcome::Unknown("Unavailable: try another one".into());
        true
    });
    // The answer does not come before the next fault.
    breaks_both(LATENCY, &["durability"], |history| {
        let Some(at) = calm_return(history) else { return false };
        let late = Nanos(history.events[at].at.0 + 100 * cluster::MS);
        history.events.remove(at);
        history.events.retain(|event| event.at < Nanos(15_000 * cluster::MS) || event.at >= late || !is_tick(event));
        let to = history.events.iter().position(|event| event.at >= late).expect("the run goes on");
        history.insert(to, Event::Fault { fault: "late".into(), on: true, is_harmless: false });
        true
    });
}

/// Makes an answer come 100 ms late, in a period without faults. The network delays the given connections for
/// `duration_ms` from the start of the call. Returns the verdict on each history.
fn late_with_delays(duration_ms: u64, connections: impl Fn(&Parties) -> Vec<(Host, Host)>) -> Vec<Verdict> {
    let verdicts = (0..SEEDS).filter_map(|seed| {
        let mut history = super::correct(seed);
        let at = calm_return(&history)?;
        let done = history.done().into_iter().find(|done| done.at == at).expect("it is one of them");
        let late = Nanos(history.events[at].at.0 + 100 * cluster::MS);
        let event = Stamped { at: late, ..history.events.remove(at) };
        let to = history.events.iter().position(|event| event.at >= late).expect("the run goes on");
        history.events.insert(to, event);
        let until = Nanos(history.events[done.call].at.0 + duration_ms * cluster::MS);
        for (from, to) in connections(&Parties::of(&history, &done)) {
            history.insert(done.call, Event::Delayed { from, to, until });
        }
        Some(check(LATENCY, &history.events))
    });
    let verdicts: Vec<_> = verdicts.collect();
    assert!(!verdicts.is_empty(), "the change fits no history");
    verdicts
}

/// The hosts that take part in a call.
struct Parties {
    client: Host,
    member: Host,
    leader: Host,
    followers: Vec<Host>,
}

impl Parties {
    fn of(history: &History, done: &Done) -> Parties {
        let Event::Call { client, node, .. } = history.events[done.call].event else { unreachable!() };
        let leads =
            |event: &NodeEvent| matches!(event, NodeEvent::RoleChanged { role: Role::Leader, .. }).then_some(());
        let (_, leader, ()) = history.nodes(leads).rfind(|(at, ..)| *at < done.call).expect("the cluster has a leader");
        let followers = (1..=3).map(NodeNumber).filter(|number| *number != leader);
        Parties {
            client: Host::Client(client),
            member: Host::Node(node),
            leader: Host::Node(leader),
            followers: followers.map(Host::Node).collect(),
        }
    }
}

#[test]
fn delays_of_the_network_do_not_count() {
    let holds = |verdict: &Verdict| matches!(verdict, Verdict::Holds { checked: 1.., undecided: 0 });
    let violated = |verdict: &Verdict| matches!(verdict, Verdict::Violated(_));
    // A delay excuses the call if it is from the client, to the client, or between the leader and every quorum.
    let verdicts = late_with_delays(100, |hosts| vec![(hosts.client, hosts.member)]);
    assert!(verdicts.iter().all(holds), "{verdicts:?}");
    let verdicts = late_with_delays(100, |hosts| vec![(hosts.member, hosts.client)]);
    assert!(verdicts.iter().all(holds), "{verdicts:?}");
    let verdicts = late_with_delays(100, |hosts| hosts.followers.iter().map(|other| (*other, hosts.leader)).collect());
    assert!(verdicts.iter().all(holds), "{verdicts:?}");
    // A delay is no excuse if it is too short, affects another client, or affects a follower that the quorum does not
    // need.
    let verdicts = late_with_delays(20, |hosts| vec![(hosts.client, hosts.member)]);
    assert!(verdicts.iter().all(violated), "{verdicts:?}");
    let verdicts = late_with_delays(100, |hosts| vec![(Host::Client(99), hosts.member)]);
    assert!(verdicts.iter().all(violated), "{verdicts:?}");
    let verdicts = late_with_delays(100, |hosts| {
        let idle = hosts.followers.iter().find(|follower| **follower != hosts.member);
        vec![(hosts.leader, *idle.expect("there are two"))]
    });
    assert!(verdicts.iter().all(violated), "{verdicts:?}");
}

#[test]
fn a_client_that_gives_up_because_of_the_network_leaves_its_call_undecided() {
    let verdict = |delayed_ms: u64| {
        let (mut events, states) = cluster::history(0, 3);
        let history = History { events: std::mem::take(&mut events), states };
        let at = calm_return(&history).expect("there is a calm");
        let call = history.done().into_iter().find(|done| done.at == at).expect("just seen").call;
        let mut history = history;
        let Event::Call { op, client, node, .. } = history.events[call].event else { unreachable!() };
        let gives_up_at = Nanos(history.events[call].at.0 + 100 * cluster::MS);
        history.events.remove(at);
        let to = history.events.iter().position(|event| event.at >= gives_up_at).expect("the run goes on");
        history.insert(to, Event::Return { op, outcome: Outcome::Unknown(NO_ANSWER.into()) });
        history.events[to].at = gives_up_at;
        let (from, to) = (Host::Node(node), Host::Client(client));
        let until = Nanos(history.events[call].at.0 + delayed_ms * cluster::MS);
        history.insert(call, Event::Delayed { from, to, until });
        check(LATENCY, &history.events)
    };
    assert!(matches!(verdict(30), Verdict::Violated(_)));
    assert!(matches!(verdict(50), Verdict::Holds { undecided: 1, .. }));
}

/// In a calm period, a member rejects a call. The member is a learner, or was promoted some time before.
#[test]
fn learners_may_reject_what_only_voters_answer() {
    let verdict = |promoted_ms_before: Option<u64>, why: &str| {
        let mut history = super::correct(0);
        let at = calm_return(&history).expect("there is a calm");
        let done = history.done().into_iter().find(|done| done.at == at).expect("just seen");
        let Event::Return { outcome, .. } = &mut history.events[at].event else { unreachable!() };
        *outcome = Outcome::Failed(why.into());
        let member = history.member(done.node);
        let others = (1..=3).map(NodeNumber).filter(|node| *node != done.node);
        let others: Vec<_> = others.map(|node| history.member(node)).collect();
        let called = history.events[done.call].at.0;
        let mut configure = |index: u64, before_ms: u64, voters: Vec<MemberId>, learners: Vec<MemberId>| {
            let at = Nanos(called - before_ms * cluster::MS);
            let event = NodeEvent::ConfChangeApplied { index: Index(index), voters, learners, valid: true };
            let place = history.events.iter().position(|event| event.at >= at).expect("the run goes on");
            history.insert(place, Event::Node { node: done.node, event });
            history.events[place].at = at;
        };
        configure(1_000_000, 3_000, others.clone(), vec![member]);
        if let Some(before_ms) = promoted_ms_before {
            configure(1_000_001, before_ms, [others, vec![member]].concat(), vec![]);
        }
        check(LATENCY, &history.events)
    };
    let refused = "FailedPrecondition: etcdserver: rpc not supported for learner";
    assert!(matches!(verdict(None, refused), Verdict::Holds { .. }));
    assert!(matches!(verdict(Some(30), refused), Verdict::Holds { .. }));
    assert!(matches!(verdict(Some(1_000), refused), Verdict::Violated(_)));
    assert!(matches!(verdict(None, "Unavailable: etcdserver: no leader"), Verdict::Violated(_)));
}

fn is_tick(event: &Stamped) -> bool {
    matches!(&event.event, Event::Node { event: NodeEvent::Committed { .. }, .. })
}

#[test]
fn latency_is_not_checked_while_no_quorum_is_healthy() {
    let (mut events, states): (_, Vec<State>) = cluster::history(2, 3);
    assert!(states.len() > 100);
    events.retain(|event| !matches!(event.event, Event::Healthy { .. }));
    let verdicts = check_all(&CONFIG, &events);
    assert!(verdicts.contains(&(LATENCY, Verdict::Holds { checked: 0, undecided: 0 })), "{verdicts:?}");
}

#[test]
fn one_failed_call_too_many_breaks_failed_calls() {
    let mut history = super::correct(1);
    let holds = |allowed: u64, events: &[Stamped]| {
        let config = CheckerConfig { failed_calls_max: Some(allowed), ..CONFIG };
        matches!(super::check_with(&config, "failed_calls", events), Verdict::Holds { .. })
    };
    let failed = (0..1_000).find(|allowed| holds(*allowed, &history.events)).expect("few calls fail");
    let answered: Vec<_> = history.done().into_iter().map(|done| (done.at, done.op, done.request.writes())).collect();
    for (error, counts_for_reads) in [("no answer in time", true), ("Unavailable: leader changed", false)] {
        for writes in [true, false] {
            let (at, op, _) = answered.iter().find(|(.., other)| *other == writes).expect("there are reads and writes");
            let outcome = Outcome::Unknown(error.into());
            let before = std::mem::replace(&mut history.events[*at].event, Event::Return { op: *op, outcome });
            assert_eq!(holds(failed, &history.events), !writes && !counts_for_reads, "{error}, writes: {writes}");
            history.events[*at].event = before;
        }
    }
}
