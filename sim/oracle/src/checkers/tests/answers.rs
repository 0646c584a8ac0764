//! Tests that the checkers detect wrong answers to clients.
use detcd_history::{
    Answer, Body, Event, KeyValue, Keys, Maintenance, Nanos, NodeNumber, OpId, Outcome, Put, Range, Request, Stamped,
    node::{Digest, Index, NodeEvent, RequestId, Revision, Term, TraceId},
};

use super::{Done, History, breaks, breaks_both, check, cluster, is_single, reads_now};
use crate::checkers::Verdict;

const STRICT: &str = "strict_serializability";
const KEYS: &str = "key_linearizability";
const SERIALIZABLE: &str = "serializable_reads";

/// Finds the first single-key read that returned a value.
fn found(history: &mut History, serializable: bool) -> Option<Done> {
    let done = history.done().into_iter();
    let mut done = done.filter(|done| reads_now(&done.request, serializable) && is_single(&done.request));
    done.find(|done| matches!(&history.answer(done.at).body, Body::Range { kvs, .. } if !kvs.is_empty()))
}

/// Makes a linearizable read miss a write that had returned before the read was called.
fn stale_read(history: &mut History) -> bool {
    let all = history.done();
    for read in all.iter().filter(|done| reads_now(&done.request, false) && is_single(&done.request)) {
        let Body::Range { kvs, .. } = &history.answer(read.at).body else { unreachable!() };
        let Some(modified) = kvs.first().map(|kv| kv.modified) else { continue };
        let is_write = |done: &&Done| done.request.writes() && done.at < read.call;
        if all.iter().filter(is_write).any(|write| history.revision(write.at) == modified) {
            history.answer_then(read, modified - 1);
            return true;
        }
    }
    false
}

fn change_value(history: &mut History, serializable: bool) -> bool {
    let Some(read) = found(history, serializable) else { return false };
    let Body::Range { kvs, .. } = &mut history.answer(read.at).body else { unreachable!() };
    kvs[0].value = "other".into();
    true
}

fn swap_reads(history: &mut History) -> bool {
    let reads = history.done().into_iter().filter(|done| reads_now(&done.request, false) && is_single(&done.request));
    let reads: Vec<_> = reads.collect();
    for pair in reads.windows(2).filter(|pair| pair[0].request == pair[1].request) {
        let bodies = [0, 1].map(|n| history.answer(pair[n].at).body.clone());
        if bodies[0] != bodies[1] {
            let [first, second] = bodies;
            history.answer(pair[0].at).body = second;
            history.answer(pair[1].at).body = first;
            return true;
        }
    }
    false
}

fn flip_comparison(history: &mut History) -> bool {
    for done in history.done() {
        if let Body::Txn { succeeded, responses } = &mut history.answer(done.at).body {
            *succeeded = !*succeeded;
            responses.clear();
            return true;
        }
    }
    false
}

fn miscount_versions(history: &mut History) -> bool {
    for done in history.done() {
        if let Body::Put { previous: Some(previous) } = &mut history.answer(done.at).body {
            previous.version += 1;
            return true;
        }
    }
    false
}

fn deny_deletion(history: &mut History) -> bool {
    for done in history.done() {
        let Request::Delete(delete) = &done.request else { continue };
        let single = delete.keys.end.is_none();
        match &mut history.answer(done.at).body {
            Body::Delete { deleted: deleted @ 1, previous } if single => {
                (*deleted, *previous) = (0, Vec::new());
                return true;
            }
            _ => {}
        }
    }
    false
}

/// Turns an acknowledged write into one that definitely failed.
fn fail_what_happened(history: &mut History) -> bool {
    let Some(put) = history.done().into_iter().find(|done| matches!(done.request, Request::Put(_))) else {
        return false;
    };
    history.events[put.at].event = Event::Return { op: put.op, outcome: Outcome::Failed("too many requests".into()) };
    true
}

/// Makes all members apply a different entry at this index.
fn reapply(history: &mut History, index: u64, change: impl Fn(&mut RequestId, &mut Revision)) {
    for event in &mut history.events {
        if let Event::Node { event: NodeEvent::Applied { index: at, request, revision, .. }, .. } = &mut event.event
            && at.0 == index
        {
            change(request, revision);
        }
    }
}

fn first_request(history: &History) -> (u64, RequestId) {
    let applied = |event: &NodeEvent| match event {
        NodeEvent::Applied { index, request, .. } if request.0 != 0 => Some((index.0, *request)),
        _ => None,
    };
    history.nodes(applied).next().expect("clients write").2
}

#[test]
fn a_wrong_answer_breaks_strict_serializability() {
    breaks_both(STRICT, &[KEYS], |history| change_value(history, false));
    breaks_both(STRICT, &[KEYS], swap_reads);
    breaks_both(STRICT, &[KEYS], flip_comparison);
    breaks_both(STRICT, &[KEYS], miscount_versions);
    breaks_both(STRICT, &[KEYS], deny_deletion);
    breaks_both(STRICT, &["answers"], |history| {
        let Some(read) = history.done().into_iter().find(|done| reads_now(&done.request, false)) else { return false };
        history.answer(read.at).member += 1;
        true
    });
    breaks(STRICT, |history| {
        let done = history.done();
        let put = done.iter().find(|done| matches!(done.request, Request::Put(_))).expect("there are puts");
        history.answer(put.at).revision += 1;
        true
    });
}

#[test]
fn a_stale_read_breaks_strict_serializability() {
    breaks_both(STRICT, &[KEYS, "quorums"], stale_read);
    // The read has an old revision. Its value may still be the right one.
    breaks_both(STRICT, &[KEYS, "quorums"], |history| {
        let reads = history.done().into_iter().filter(|done| reads_now(&done.request, false)).collect::<Vec<_>>();
        let pairs = reads.iter().flat_map(|a| reads.iter().map(move |b| (a, b)));
        let mut pairs = pairs.filter(|(a, b)| a.at < b.call);
        let Some((first, second)) = pairs.find(|(a, b)| history.revision(a.at) == history.revision(b.at)) else {
            return false;
        };
        let revision = history.revision(first.at) - 1;
        history.answer_then(second, revision);
        true
    });
}

#[test]
fn a_lost_or_repeated_write_breaks_strict_serializability() {
    // The entry is in the log, but belongs to no client.
    breaks(STRICT, |history| {
        let (index, _) = first_request(history);
        reapply(history, index, |request, _| *request = RequestId(0));
        true
    });
    // No member applies the write, but it is acknowledged.
    let also = &[KEYS, SERIALIZABLE, "answers", "watch", "state_machine_safety", "availability", "recovery"];
    breaks_both(STRICT, also, |history| {
        let (first, _) = first_request(history);
        history.events.retain(|event| {
            !matches!(&event.event, Event::Node { event: NodeEvent::Applied { index, .. }, .. } if index.0 >= first)
        });
        true
    });
    // The write is applied again, in place of a leader's first entry.
    breaks(STRICT, |history| {
        let (first, again) = first_request(history);
        let bare = |event: &NodeEvent| match event {
            NodeEvent::Applied { index, request: RequestId(0), .. } if index.0 > first => Some(index.0),
            _ => None,
        };
        let Some((.., index)) = history.nodes(bare).next() else { return false };
        reapply(history, index, |request, _| *request = again);
        true
    });
    breaks_both(STRICT, &[KEYS], fail_what_happened);
}

#[test]
fn a_log_that_contradicts_itself_breaks_strict_serializability() {
    // The store skips a revision.
    breaks_both(STRICT, &["quorums"], |history| {
        let (first, _) = first_request(history);
        for index in first..first + 1_000 {
            reapply(history, index, |_, revision| revision.0 += 1);
        }
        true
    });
    // A write is acknowledged with the index of a different write.
    breaks(STRICT, |history| {
        let acknowledged = |event: &NodeEvent| matches!(event, NodeEvent::Acknowledged { .. }).then_some(());
        let (at, ..) = history.nodes(acknowledged).next().expect("there are some");
        let Event::Node { event: NodeEvent::Acknowledged { index, .. }, .. } = &mut history.events[at].event else {
            unreachable!()
        };
        *index = Index(index.0 - 1);
        true
    });
    // A write is applied although its member rejected it.
    breaks(STRICT, |history| {
        let proposed = |event: &NodeEvent| match event {
            NodeEvent::Proposed { request, .. } => Some(*request),
            _ => None,
        };
        let (_, wanted) = first_request(history);
        let (at, node, request) = history.nodes(proposed).find(|(.., request)| *request == wanted).expect("proposed");
        history.insert(at + 1, Event::Node { node, event: NodeEvent::Rejected { request, definite: true } });
        true
    });
}

#[test]
fn a_wrong_answer_breaks_serializable_reads() {
    breaks(SERIALIZABLE, |history| change_value(history, true));
    breaks(SERIALIZABLE, |history| {
        let reads = history.done().into_iter().find(|done| reads_now(&done.request, true)).expect("there are some");
        let Body::Range { count, .. } = &mut history.answer(reads.at).body else { unreachable!() };
        *count += 1;
        true
    });
    // A read goes back in time, at a member that did not restart.
    breaks(SERIALIZABLE, |history| {
        let done = history.done();
        for read in done.iter().filter(|done| reads_now(&done.request, true)) {
            let started = |event: &Stamped| matches!(event.event, Event::Started { node, .. } if node == read.node);
            let begins = history.events[..read.at].iter().rposition(started).expect("it runs");
            let earlier = |done: &&Done| done.node == read.node && done.call > begins && done.at < read.call;
            let floor = done.iter().filter(earlier).map(|done| history.revision(done.at)).max().unwrap_or(0);
            if floor > 1 {
                history.answer_then(read, floor - 1);
                return true;
            }
        }
        false
    });
    // The member has not applied the revision of the answer.
    breaks(SERIALIZABLE, |history| {
        let done = history.done();
        for read in done.iter().filter(|done| reads_now(&done.request, true)) {
            let of_node = |event: &Stamped| match &event.event {
                Event::Node { node, event: NodeEvent::Applied { revision, .. } } if *node == read.node => {
                    Some(revision.0)
                }
                _ => None,
            };
            let applied = history.events[..read.at].iter().filter_map(of_node).max().unwrap_or(1);
            if applied + 1 < history.states.len() as i64 {
                history.answer_then(read, applied + 1);
                return true;
            }
        }
        false
    });
    // The member says that a revision is in the future, but it has returned this revision before.
    breaks_both(SERIALIZABLE, &["answers"], |history| {
        let asks = |request: &Request| request.latest_revision() > 0 && request.is_serializable();
        let Some(read) = history.done().into_iter().rfind(|done| asks(&done.request)) else { return false };
        let why = "etcdserver: mvcc: required revision is a future revision".into();
        history.events[read.at].event = Event::Return { op: read.op, outcome: Outcome::Failed(why) };
        true
    });
}

/// Takes a correct history, inserts `before` ahead of its first call, and applies `change`. Returns the verdict of
/// `key_linearizability` on the result.
fn key_linearizability_after(before: Vec<Event>, change: impl Fn(&mut History) -> bool) -> Verdict {
    let (mut events, states) = cluster::history(0, 3);
    let first = events.iter().position(|event| matches!(event.event, Event::Call { .. })).expect("clients call");
    let at = events[first].at;
    events.splice(first..first, before.into_iter().map(|event| Stamped { at, sequence: 0, event }));
    let mut history = History { events, states };
    assert!(change(&mut history));
    history.events.iter_mut().zip(0..).for_each(|(event, number)| event.sequence = number);
    check(KEYS, &history.events)
}

fn put(number: u64, key: &str) -> Event {
    let request = Request::Put(Put { key: key.into(), value: Some(format!("x{number}").into()), ..Put::default() });
    Event::Call {
        op: OpId(1_000_000 + number),
        client: 1_000 + number,
        node: NodeNumber(1),
        request,
        token: None,
        requires_leader: false,
    }
}

fn answer(number: u64, body: Body) -> Event {
    let answer = Answer { member: 1, revision: 2, term: 2, body };
    Event::Return { op: OpId(1_000_000 + number), outcome: Outcome::Ok(answer) }
}

/// On each key, one call never returns, so there is no moment at which the key has no open call.
#[test]
fn key_linearizability_needs_no_moment_without_calls() {
    let puts = || ["k0", "k1", "k2"].into_iter().zip(0..).map(|(key, number)| put(number, key)).collect();
    let verdict = key_linearizability_after(puts(), |_| true);
    assert!(matches!(verdict, Verdict::Holds { checked: 500.., undecided: 0 }), "{verdict:?}");
    let verdict = key_linearizability_after(puts(), stale_read);
    assert!(matches!(verdict, Verdict::Violated(_)), "{verdict:?}");
}

/// One key has so many concurrent calls that the search exceeds its budget. All other keys are correct.
#[test]
fn key_linearizability_is_undecided_if_one_key_is() {
    let puts = 25;
    let mut before: Vec<_> = (0..puts).map(|number| put(number, "z")).collect();
    let keys = Keys { start: "z".into(), end: None };
    let request = Request::Range(Range::new(keys));
    before.push(Event::Call {
        op: OpId(1_000_000 + puts),
        client: 1_000 + puts,
        node: NodeNumber(1),
        request,
        token: None,
        requires_leader: false,
    });
    // No call wrote the value that this read returns.
    let kv = KeyValue { key: "z".into(), value: "y".into(), created: 2, modified: 3, version: 100, lease: 0 };
    before.push(answer(puts, Body::Range { kvs: vec![kv], count: 1, more: false }));
    before.extend((0..puts).map(|number| answer(number, Body::Put { previous: None })));
    let verdict = key_linearizability_after(before, |_| true);
    assert!(matches!(&verdict, Verdict::Undecided { why } if why.starts_with("key z: ")), "{verdict:?}");
}

/// Returns the verdict on a history with 40 writes of unknown outcome. A node applies write 0, then a client reads the
/// value of write number `seen`, and then the node applies the other writes.
fn read_amid_writes(seen: u64) -> Verdict {
    let puts = 40;
    let node = |event| Event::Node { node: NodeNumber(1), event };
    let applied = |number: u64| {
        node(NodeEvent::Applied {
            index: Index(1),
            term: Term(1),
            request: RequestId(2_000_000 + number),
            revision: Revision(1),
            digest: Digest(0),
        })
    };
    let mut before: Vec<_> = (0..puts).map(|number| put(number, "z")).collect();
    for number in 0..puts {
        let (trace, request) = (TraceId(1_000_000 + number), RequestId(2_000_000 + number));
        before.push(node(NodeEvent::Proposed { trace, request }));
        before.push(Event::Return { op: OpId(1_000_000 + number), outcome: Outcome::Unknown("no answer".into()) });
    }
    before.push(applied(0));
    let keys = Keys { start: "z".into(), end: None };
    let request = Request::Range(Range::new(keys));
    before.push(Event::Call {
        op: OpId(1_000_000 + puts),
        client: 1_000 + puts,
        node: NodeNumber(1),
        request,
        token: None,
        requires_leader: false,
    });
    let kv =
        KeyValue { key: "z".into(), value: format!("x{seen}").into(), created: 2, modified: 2, version: 1, lease: 0 };
    before.push(answer(puts, Body::Range { kvs: vec![kv], count: 1, more: false }));
    before.extend((1..puts).map(applied));
    key_linearizability_after(before, |_| true)
}

#[test]
fn key_linearizability_tries_the_order_of_the_log_first() {
    assert!(matches!(read_amid_writes(0), Verdict::Holds { undecided: 0, .. }), "{:?}", read_amid_writes(0));
    assert!(!matches!(read_amid_writes(99), Verdict::Holds { .. }), "{:?}", read_amid_writes(99));
}

/// The test keeps only the calls, their answers, and the events that show which writes were applied. In those events it
/// sets all indexes and revisions to 1.
#[test]
fn key_linearizability_needs_no_index_and_no_revision() {
    type Change = fn(&mut History) -> bool;
    let changes: [(&str, Change); 7] = [
        ("nothing", |_| true),
        ("a value", |history| change_value(history, false)),
        ("swapped reads", swap_reads),
        ("a stale read", stale_read),
        ("a comparison", flip_comparison),
        ("a version", miscount_versions),
        ("a deletion", deny_deletion),
    ];
    for (what, change) in changes {
        let (mut violations, mut applicable) = (0, 0);
        for seed in 0..super::SEEDS {
            let mut history = super::correct(seed);
            applicable += u64::from(change(&mut history));
            history.events.retain_mut(|event| match &mut event.event {
                Event::Call { .. } | Event::Return { .. } => true,
                Event::Node { event: NodeEvent::Proposed { .. }, .. } => true,
                Event::Node { event: NodeEvent::Applied { index, revision, .. }, .. } => {
                    (*index, *revision) = (Index(1), Revision(1));
                    true
                }
                _ => false,
            });
            match check(KEYS, &history.events) {
                Verdict::Holds { checked, .. } => {
                    assert!(what == "nothing" && checked > 500, "{what}, seed {seed}: {checked}")
                }
                Verdict::Violated(_) => violations += 1,
                Verdict::Undecided { why } => panic!("{what}, seed {seed}: {why}"),
            }
        }
        assert!(applicable > 0, "{what} fits no history");
        assert_eq!(violations, if what == "nothing" { 0 } else { applicable }, "{what}");
    }
}

#[test]
fn a_process_in_a_cluster_of_its_own_answers_only_about_its_empty_store() {
    let op = OpId::new(1, 1);
    let node = NodeNumber(2);
    let holds = |apart, request: &Request, outcome| {
        let events = [
            Event::Started { node, member: 2 },
            Event::OwnCluster { node: apart },
            Event::Call { op, client: 1, node, request: request.clone(), token: None, requires_leader: false },
            Event::Return { op, outcome },
        ];
        let history: Vec<_> =
            (0..).zip(events).map(|(sequence, event)| Stamped { at: Nanos(0), sequence, event }).collect();
        !matches!(check("answers", &history), Verdict::Violated(_))
    };
    let hash = Request::Maintenance(Maintenance::HashKv { revision: 9 });
    let refused = |why| Outcome::Failed(format!("OutOfRange: etcdserver: mvcc: required revision {why}"));
    assert!(holds(node, &hash, refused("is a future revision")));
    assert!(!holds(node, &hash, refused("has been compacted")));
    assert!(!holds(NodeNumber(1), &hash, refused("is a future revision")));

    let status = Request::Maintenance(Maintenance::Status);
    let get = Request::Range(Range { serializable: true, ..Range::new(Keys::all()) });
    let answered = |revision| Outcome::Ok(Answer { member: 7, term: 1, revision, body: Body::Done });
    assert!(holds(node, &status, answered(1)));
    assert!(!holds(node, &status, answered(2)));
    assert!(!holds(NodeNumber(1), &status, answered(1)));
    assert!(!holds(node, &get, answered(1)));
}
