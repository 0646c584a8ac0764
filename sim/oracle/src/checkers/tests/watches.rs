//! Tests with watches that have missing, repeated, wrong or late events.
use detcd_history::{
    Event, Host, Keys, NO_ANSWER, Nanos, NodeNumber, Phase, Stamped, Watch, Watched, WatchedEvent, WatcherId,
    node::{Digest, Index, MemberId, NodeEvent, Revision, Role, Term},
};

use super::{History, SEEDS, breaks, breaks_both, check, cluster::MS};
use crate::checkers::Verdict;

const WATCH: &str = "watch";

impl History {
    /// Returns `(position in the history, watcher, events)` for each watch response that has events.
    fn responses(&self) -> Vec<(usize, WatcherId, Vec<WatchedEvent>)> {
        let responses = self.events.iter().enumerate().filter_map(|(at, event)| match &event.event {
            Event::Watch { watcher, what: Watched::Events { events, .. } } => Some((at, *watcher, events.clone())),
            _ => None,
        });
        responses.collect()
    }

    fn watched(&mut self, at: usize) -> (&mut i64, &mut Vec<WatchedEvent>) {
        match &mut self.events[at].event {
            Event::Watch { what: Watched::Events { revision, events }, .. } => (revision, events),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn missing_events_break_watch() {
    // A response is missing.
    breaks(WATCH, |history| {
        let responses = history.responses();
        history.events.remove(responses[responses.len() / 2].0);
        true
    });
    // A response lacks one of its revisions.
    breaks(WATCH, |history| {
        let Some((at, _, events)) = history
            .responses()
            .into_iter()
            .find(|(_, _, events)| events[0].kv.modified != events[events.len() - 1].kv.modified)
        else {
            return false;
        };
        let first = events[0].kv.modified;
        history.watched(at).1.retain(|event| event.kv.modified != first);
        true
    });
    // The last events of a watch are missing.
    breaks(WATCH, |history| {
        let (_, watcher, _) = history.responses().pop().expect("there are some");
        let last_asked = history.events.iter().rposition(
            |event| matches!(&event.event, Event::Watch { watcher: of, what: Watched::Asked { .. } } if *of == watcher),
        );
        let (from, mut place) = (last_asked.expect("it asked"), 0);
        history.events.retain(|event| {
            place += 1;
            let late = place > from + 1 && matches!(&event.event, Event::Watch { watcher: of, .. } if *of == watcher);
            !late || matches!(&event.event, Event::Watch { what: Watched::Created { .. }, .. })
        });
        true
    });
    // The server never creates the watch.
    breaks(WATCH, |history| {
        let created = history
            .events
            .iter()
            .rposition(|event| matches!(&event.event, Event::Watch { what: Watched::Created { .. }, .. }));
        let at = created.expect("watches are made");
        let Event::Watch { watcher, .. } = history.events[at].event else { unreachable!() };
        let mut place = 0;
        history.events.retain(|event| {
            place += 1;
            place <= at || !matches!(&event.event, Event::Watch { watcher: of, .. } if *of == watcher)
        });
        true
    });
}

#[test]
fn events_in_the_wrong_place_break_watch() {
    // A response comes twice.
    breaks(WATCH, |history| {
        let (at, ..) = history.responses()[3];
        let copy = history.events[at].event.clone();
        history.insert(at + 1, copy);
        true
    });
    // Two responses are swapped.
    breaks(WATCH, |history| {
        let responses = history.responses();
        let pair = responses.windows(2).find(|pair| pair[0].1 == pair[1].1).expect("two of one watch");
        let first = history.events[pair[0].0].event.clone();
        history.events[pair[0].0].event = std::mem::replace(&mut history.events[pair[1].0].event, first);
        true
    });
    // The events of one revision are split across two responses.
    breaks(WATCH, |history| {
        let all = history.responses();
        let Some((at, watcher, events)) =
            all.into_iter().find(|(_, _, events)| events.len() == 2 && events[0].kv.modified == events[1].kv.modified)
        else {
            return false;
        };
        let (revision, first) = history.watched(at);
        let (revision, rest) = (*revision, first.split_off(1));
        assert_eq!(rest, events[1..]);
        history.insert(at + 1, Event::Watch { watcher, what: Watched::Events { revision, events: rest } });
        true
    });
    // An event is older than the requested start.
    breaks(WATCH, |history| {
        let (at, watcher, events) = history.responses()[5].clone();
        let asked = history.events[..at].iter().rposition(
            |event| matches!(&event.event, Event::Watch { watcher: of, what: Watched::Asked { .. } } if *of == watcher),
        );
        let Event::Watch { what: Watched::Asked { watch, .. }, .. } =
            &mut history.events[asked.expect("it asked")].event
        else {
            unreachable!()
        };
        watch.start = events[0].kv.modified + 1;
        true
    });
    // An event comes before any member has applied it.
    breaks(WATCH, |history| {
        let (at, _, events) = history.responses()[10].clone();
        let applied = history.nodes(|event| match event {
            detcd_history::node::NodeEvent::Applied { revision, .. } => Some(revision.0),
            _ => None,
        });
        let first = applied.filter(|(.., revision)| *revision == events[0].kv.modified).map(|(at, ..)| at).next();
        let early = history.events.remove(at);
        history.events.insert(first.expect("it is applied"), early);
        true
    });
}

#[test]
fn wrong_events_break_watch() {
    breaks(WATCH, |history| {
        let (at, ..) = history.responses()[7];
        history.watched(at).1[0].kv.value = "other".into();
        true
    });
    breaks(WATCH, |history| {
        let (at, ..) = history.responses()[7];
        history.watched(at).1[0].kv.version += 1;
        true
    });
    breaks(WATCH, |history| {
        let with_previous = |events: &[WatchedEvent]| events[0].previous.is_some();
        let Some((at, ..)) = history.responses().into_iter().find(|(.., events)| with_previous(events)) else {
            return false;
        };
        history.watched(at).1[0].previous = None;
        true
    });
    breaks(WATCH, |history| {
        let (at, ..) = history.responses()[7];
        history.watched(at).1[0].deleted ^= true;
        true
    });
}

#[test]
fn wrong_headers_and_progress_break_watch() {
    breaks(WATCH, |history| {
        let (at, ..) = history.responses()[7];
        *history.watched(at).0 -= 1;
        true
    });
    breaks(WATCH, |history| {
        let (at, ..) = history.responses()[7];
        *history.watched(at).0 += 1_000;
        true
    });
    // A progress notification comes before the events of its revision.
    breaks_both(WATCH, &["watch_progress"], |history| {
        let (at, watcher, events) = history.responses()[9].clone();
        let revision = events[0].kv.modified;
        history.insert(at, Event::Watch { watcher, what: Watched::Progress { revision, is_answer: true } });
        true
    });
    breaks(WATCH, |history| {
        let (at, watcher, _) = history.responses()[9].clone();
        let what = Watched::Ended { reason: "compacted".into(), wanted: false, compacted: 3 };
        history.insert(at, Event::Watch { watcher, what });
        true
    });
}

/// Finds the watches that begin and end in the final fault-free period. Returns `(watcher, asked, ended)` for each,
/// where the last two are positions in the history.
fn calm_watches(history: &History) -> Vec<(WatcherId, usize, usize)> {
    let (mut asked, mut watches) = (std::collections::BTreeMap::new(), Vec::new());
    for (at, event) in history.events.iter().enumerate() {
        match &event.event {
            Event::Watch { watcher, what: Watched::Asked { .. } } => drop(asked.insert(*watcher, at)),
            Event::Watch { watcher, what: Watched::Ended { wanted: true, .. } } => {
                let begun = asked[watcher];
                if history.events[begun].at >= Nanos(12_000 * MS) {
                    watches.push((*watcher, begun, at));
                }
            }
            _ => {}
        }
    }
    watches
}

/// Makes the server end a watch for this reason, in a period without faults. `before` may change the history before the
/// watch begins. Returns the verdict on each history.
fn ended(reason: &str, before: impl Fn(&mut History, WatcherId, NodeNumber, usize)) -> Vec<Verdict> {
    let verdicts = (0..SEEDS).filter_map(|seed| {
        let mut history = super::correct(seed);
        let (watcher, asked, ended) = calm_watches(&history).pop()?;
        let what = Watched::Ended { reason: reason.into(), wanted: false, compacted: 0 };
        history.events[ended].event = Event::Watch { watcher, what };
        let Event::Watch { what: Watched::Asked { node, .. }, .. } = history.events[asked].event else {
            unreachable!()
        };
        before(&mut history, watcher, node, asked);
        Some(check(WATCH, &history.events))
    });
    let verdicts: Vec<_> = verdicts.collect();
    assert!(!verdicts.is_empty(), "the change fits no history");
    verdicts
}

#[test]
fn learners_may_reject_watches() {
    let refused = "FailedPrecondition: etcdserver: rpc not supported for learner";
    let a_learner = |history: &mut History, _: WatcherId, node: NodeNumber, asked: usize| {
        let (learners, voters) = (vec![history.member(node)], vec![MemberId(10), MemberId(11)]);
        let event = NodeEvent::ConfChangeApplied { index: Index(1_000_000), voters, learners, valid: true };
        history.insert(asked, Event::Node { node, event });
    };
    let holds = |verdict: &Verdict| matches!(verdict, Verdict::Holds { .. });
    let verdicts = ended(refused, a_learner);
    assert!(verdicts.iter().all(holds), "{verdicts:?}");
    // It is a violation if a voter ends the watch with a learner's error, or if a learner ends it for any other reason.
    for verdicts in [ended(refused, |_, _, _, _| ()), ended("the stream ended", a_learner)] {
        assert!(!verdicts.iter().any(holds), "{verdicts:?}");
    }
}

#[test]
fn a_watch_may_end_while_the_network_delays_its_connection() {
    let late = |of: u64, until: u64| {
        move |history: &mut History, watcher: WatcherId, node: NodeNumber, asked: usize| {
            let (from, to) = (Host::Node(node), Host::Client(watcher.client() + of));
            history.insert(asked, Event::Delayed { from, to, until: Nanos(until * MS) });
        }
    };
    let holds = |verdict: &Verdict| matches!(verdict, Verdict::Holds { .. });
    let verdicts = ended(NO_ANSWER, late(0, 60_000));
    assert!(verdicts.iter().all(holds), "{verdicts:?}");
    // The end of the watch is not excused if the delay affects another watcher's connection, if the delay is already
    // over, or if the watch ends for a different reason.
    for verdicts in
        [ended(NO_ANSWER, late(1, 60_000)), ended(NO_ANSWER, late(0, 1)), ended("the stream ended", late(0, 60_000))]
    {
        assert!(!verdicts.iter().any(holds), "{verdicts:?}");
    }
}

/// The client opened the stream before the last fault, and asks for the watch after it.
#[test]
fn a_watch_may_end_if_its_stream_is_older_than_the_last_fault() {
    let verdicts = ended("connection reset", |history, _, _, _| {
        for event in &mut history.events {
            if let Event::Watch { what: Watched::Asked { stream, .. }, .. } = &mut event.event {
                *stream = 0;
            }
        }
    });
    assert!(verdicts.iter().all(|verdict| matches!(verdict, Verdict::Holds { .. })), "{verdicts:?}");
}

#[test]
fn a_late_event_in_a_calm_period_breaks_watch() {
    // The server ends a watch that its watcher did not cancel.
    breaks(WATCH, |history| {
        let Some((.., ended)) = calm_watches(history).pop() else { return false };
        let Event::Watch { what: Watched::Ended { wanted, .. }, .. } = &mut history.events[ended].event else {
            unreachable!()
        };
        *wanted = false;
        true
    });
    // A watch is created and delivers nothing, until its watcher cancels it and gets the rest from another member.
    breaks(WATCH, |history| {
        let watches = calm_watches(history);
        let last = |of: &WatcherId| watches.iter().rfind(|(watcher, ..)| watcher == of).expect("just seen").2;
        let time = |at: usize| history.events[at].at.0;
        let is_long = |(of, asked, _): &&(WatcherId, usize, usize)| time(last(of)) - time(*asked) > 1_000 * MS;
        let Some((of, asked, _)) = watches.iter().find(is_long).copied() else { return false };
        let (ended, mut place, mut made) = (last(&of), 0, false);
        history.events.retain(|event| {
            place += 1;
            let Event::Watch { watcher, what } = &event.event else { return true };
            let within = *watcher == of && place > asked + 1 && place <= ended;
            let first = within && !made && matches!(what, Watched::Created { .. });
            made |= first;
            !within || first
        });
        true
    });
}

#[test]
fn only_a_new_member_that_has_known_a_leader_may_create_watches_late() {
    let node = NodeNumber(1);
    let is_late = |term, leader, serves| {
        let recovered = NodeEvent::Recovered {
            term: Term(term),
            vote: None,
            commit: Index(0),
            before: Index(0),
            last: Index(0),
            entries: Box::default(),
            applied: Index(0),
            revision: Revision(1),
            digest: Digest(0),
            members: Box::default(),
        };
        let follows =
            NodeEvent::RoleChanged { role: Role::Follower, term: Term(2), leader: MemberId::unless_zero(leader) };
        let own = [recovered, follows, NodeEvent::Serving].into_iter().take(2 + usize::from(serves));
        let keys = Keys::all();
        let watch = Watch {
            keys,
            start: 0,
            previous: false,
            no_puts: false,
            no_deletes: false,
            progress: false,
            is_slow: false,
            token: None,
        };
        let asked = Event::Watch { watcher: WatcherId(0), what: Watched::Asked { node, stream: 1, watch } };
        let start =
            [Event::Started { node, member: 1 }].into_iter().chain(own.map(|event| Event::Node { node, event }));
        let events = start.chain([asked]).map(|event| (0, event)).chain([(1_000 * MS, Event::Phase(Phase::Recovery))]);
        let history: Vec<_> =
            (0..).zip(events).map(|(sequence, (at, event))| Stamped { at: Nanos(at), sequence, event }).collect();
        matches!(check(WATCH, &history), Verdict::Violated(_))
    };
    assert!(!is_late(1, 2, false));
    assert!(is_late(1, 2, true) && is_late(1, 0, false) && is_late(2, 2, false));
}
