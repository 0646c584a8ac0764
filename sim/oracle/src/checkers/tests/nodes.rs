//! Tests that the checkers detect wrong reports of the nodes about their logs, disks and elections.
use detcd_history::{
    Content, Damage, Event, KeyValue, Keys, Nanos, NodeNumber, Stamped,
    node::{Digest, Index, MemberId, Members, NodeEvent, PersistId, RequestId, Revision, Role, Term},
};

use super::{History, breaks, breaks_both, check, cluster::id};
use crate::checkers::Verdict;

const AVAILABILITY: &str = "availability";
const DURABILITY: &str = "durability";
const STATE: &str = "state_machine_safety";
const ELECTION: &str = "election_safety";
const LOGS: &str = "log_matching";
const MEMBERSHIP: &str = "membership";

impl History {
    pub fn node_event(&mut self, at: usize) -> &mut NodeEvent {
        match &mut self.events[at].event {
            Event::Node { event, .. } => event,
            other => panic!("{other:?}"),
        }
    }

    /// The `Recovered` event of the first restart that `wanted` accepts, if there is one.
    pub fn recovered(&mut self, wanted: impl Fn(&NodeEvent) -> bool) -> Option<&mut NodeEvent> {
        let recovered = |event: &NodeEvent| matches!(event, NodeEvent::Recovered { .. }).then(|| wanted(event));
        let (at, ..) = self.nodes(recovered).skip(3).find(|(.., wanted)| *wanted)?;
        Some(self.node_event(at))
    }

    /// Returns the node and the term of the last leader in the history.
    pub fn last_leader(&self) -> (NodeNumber, Term) {
        let leads = |event: &NodeEvent| match event {
            NodeEvent::RoleChanged { role: Role::Leader, term, .. } => Some(*term),
            _ => None,
        };
        let (_, node, term) = self.nodes(leads).next_back().expect("the cluster has a leader");
        (node, term)
    }
}

fn acknowledged(event: &NodeEvent) -> Option<Index> {
    match event {
        NodeEvent::Acknowledged { index, .. } => Some(*index),
        _ => None,
    }
}

#[test]
fn a_write_that_is_not_on_a_quorum_breaks_durability() {
    // Two of three disks never report anything durable, not even their votes.
    breaks_both(DURABILITY, &["raft_rules"], |history| {
        history.events.retain(|event| {
            let Event::Node { node, event: NodeEvent::Persisted { .. } } = event.event else { return true };
            node == NodeNumber(1)
        });
        true
    });
    // The disks report the entry durable only after its acknowledgement.
    breaks(DURABILITY, |history| {
        let (end, _, index) = history.nodes(acknowledged).nth(5).expect("writes are acknowledged");
        let appended = |event: &NodeEvent| match event {
            NodeEvent::Appended { index: at, .. } => *at == index,
            _ => false,
        };
        let begin = history.nodes(|event| appended(event).then_some(())).next().expect("it was appended").0;
        let is_persisted =
            |at: &usize| matches!(history.events[*at].event, Event::Node { event: NodeEvent::Persisted { .. }, .. });
        let late: Vec<_> = (begin..end).filter(is_persisted).collect();
        for at in late.into_iter().rev() {
            let event = history.events.remove(at);
            history.events.insert(end, event);
        }
        true
    });
    // No member has the acknowledged entry.
    breaks_both(DURABILITY, &["strict_serializability"], |history| {
        let (at, ..) = history.nodes(acknowledged).nth(5).expect("writes are acknowledged");
        let NodeEvent::Acknowledged { index, .. } = history.node_event(at) else { unreachable!() };
        index.0 += 100_000;
        true
    });
}

#[test]
fn a_loss_in_a_restart_breaks_durability() {
    // The member recovers only three entries. Its later appends then leave a gap, which `log_matching` may report, too.
    breaks_both(DURABILITY, &[LOGS], |history| {
        let Some(NodeEvent::Recovered { last, entries, .. }) = history.recovered(|_| true) else { return false };
        *last = Index(3);
        *entries = entries[..3].into();
        true
    });
    // The log has the same length, but a different entry.
    breaks_both(DURABILITY, &[LOGS], |history| {
        let Some(NodeEvent::Recovered { entries, .. }) = history.recovered(|_| true) else { return false };
        let middle = entries.len() / 2;
        entries[middle].0.0 += 1_000;
        true
    });
    breaks(DURABILITY, |history| {
        let voted = |event: &NodeEvent| matches!(event, NodeEvent::Recovered { vote, .. } if vote.is_some());
        let Some(NodeEvent::Recovered { vote, .. }) = history.recovered(voted) else { return false };
        *vote = None;
        true
    });
    breaks(DURABILITY, |history| {
        let Some(NodeEvent::Recovered { term, .. }) = history.recovered(|_| true) else { return false };
        term.0 -= 1;
        true
    });
    // The commit index is after the end of the log.
    breaks_both(DURABILITY, &[LOGS], |history| {
        let Some(NodeEvent::Recovered { commit, last, .. }) = history.recovered(|_| true) else { return false };
        *commit = Index(last.0 + 1);
        true
    });
    // A later leader has a different entry at the index of an acknowledged write.
    breaks_both(DURABILITY, &[LOGS], |history| {
        let leads =
            |event: &NodeEvent| matches!(event, NodeEvent::RoleChanged { role: Role::Leader, .. }).then_some(());
        let changes: Vec<_> = history.nodes(leads).map(|(at, node, ())| (at, node)).collect();
        for (elected, leader) in changes.into_iter().skip(1) {
            let told = history.nodes(acknowledged).rfind(|(at, node, _)| *at < elected && *node != leader);
            let Some((_, _, index)) = told else { continue };
            let appended = |event: &NodeEvent| matches!(event, NodeEvent::Appended { index: at, .. } if *at == index);
            let of_leader = |(at, node, ()): &(usize, NodeNumber, ())| *at < elected && *node == leader;
            let found = history.nodes(|event| appended(event).then_some(())).rfind(of_leader);
            let Some((at, ..)) = found else {
                continue;
            };
            let NodeEvent::Appended { hash, .. } = history.node_event(at) else { unreachable!() };
            *hash += 1;
            return true;
        }
        false
    });
}

/// The last revision of the store, and the hash of all versions.
fn content(history: &History) -> (i64, Content) {
    let (mut content, everything) = (Content::default(), Keys { start: "".into(), end: Some("z".into()) });
    for (before, after) in history.states.iter().zip(&history.states[1..]) {
        for event in before.events(after, &everything, false) {
            let KeyValue { key, value, created, modified, version, lease } = &event.kv;
            let alive = (!event.deleted).then_some((value.as_bytes(), *created, *version, *lease));
            content.add(key.as_bytes(), *modified, alive);
        }
    }
    (history.states.last().expect("there are some").revision, content)
}

/// The digest that the member reports is right, but the content of its store is not.
#[test]
fn a_store_without_some_version_breaks_state_machine_safety() {
    let holds = |history: &mut History, revision: i64, content: Content| {
        let end = history.events.len() - 1;
        history.insert(end, Event::Store { node: NodeNumber(2), revision, compacted: -1, content });
    };
    breaks(STATE, |history| {
        let (revision, content) = self::content(history);
        holds(history, revision, content);
        holds(history, revision, Content(content.0 - 1));
        true
    });
    breaks(STATE, |history| {
        let (revision, content) = self::content(history);
        holds(history, revision + 1, content);
        true
    });
    let mut history = super::correct(1);
    let (revision, content) = self::content(&history);
    holds(&mut history, revision, content);
    let verdict = check(STATE, &history.events);
    assert!(matches!(verdict, Verdict::Holds { .. }), "{verdict:?}");
}

/// Passes `change` the `Applied` event of the second member to apply entry 20, which is well after the bootstrap.
/// Returns false if there is no such event.
pub fn change_second_apply(history: &mut History, change: impl Fn(&mut NodeEvent)) -> bool {
    let applied = |event: &NodeEvent| match event {
        NodeEvent::Applied { index, .. } if index.0 == 20 => Some(()),
        _ => None,
    };
    let Some((at, ..)) = history.nodes(applied).nth(1) else { return false };
    change(history.node_event(at));
    true
}

#[test]
fn members_that_differ_break_state_machine_safety() {
    breaks(STATE, |history| {
        change_second_apply(history, |event| {
            let NodeEvent::Applied { digest, .. } = event else { unreachable!() };
            *digest = Digest(digest.0 + 1);
        })
    });
    breaks(STATE, |history| {
        change_second_apply(history, |event| {
            let NodeEvent::Applied { request, .. } = event else { unreachable!() };
            *request = RequestId(request.0 + 1);
        })
    });
    breaks(STATE, |history| {
        change_second_apply(history, |event| {
            let NodeEvent::Applied { term, .. } = event else { unreachable!() };
            term.0 += 1;
        })
    });
    // A snapshot has a different state than the members had at its index.
    breaks(STATE, |history| {
        change_second_apply(history, |event| {
            let NodeEvent::Applied { index, term, revision, digest, .. } = *event else { unreachable!() };
            let digest = Digest(digest.0 + 1);
            let voters = [0, 1, 2].map(|at| MemberId(id(at))).to_vec();
            let members = Box::new(Members { voters, ..Members::default() });
            *event = NodeEvent::SnapshotInstalled { index, term, revision, digest, members };
        })
    });
    // A member skips an entry, or applies one twice.
    breaks_both(STATE, &["serializable_reads"], |history| {
        change_second_apply(history, |event| *event = NodeEvent::Serving)
    });
    breaks(STATE, |history| {
        let applied = |event: &NodeEvent| matches!(event, NodeEvent::Applied { .. }).then_some(());
        let (at, ..) = history.nodes(applied).nth(200).expect("there are more");
        let copy = history.events[at].event.clone();
        history.insert(at + 1, copy);
        true
    });
    // After a restart, a member does not apply its log from the beginning.
    breaks(STATE, |history| {
        let start = history.last_start();
        let Event::Started { node, .. } = history.events[start].event else { unreachable!() };
        let first = |event: &NodeEvent| matches!(event, NodeEvent::Applied { index: Index(1), .. }).then_some(());
        let Some((at, ..)) = history.nodes(first).find(|(at, of, ())| *at > start && *of == node) else { return false };
        history.events.remove(at);
        true
    });
}

#[test]
fn two_leaders_in_a_term_break_election_safety() {
    let end = |history: &History| history.events.len() - 1;
    breaks_both(ELECTION, &["raft_rules"], |history| {
        let (node, term) = history.last_leader();
        let other = node.0 % 3;
        let event = NodeEvent::RoleChanged { role: Role::Leader, term, leader: Some(MemberId(id(other))) };
        history.insert(end(history), Event::Node { node: NodeNumber(other + 1), event });
        true
    });
    // A member follows a different leader.
    breaks(ELECTION, |history| {
        let (node, term) = history.last_leader();
        let other = node.0 % 3;
        let event = NodeEvent::RoleChanged { role: Role::Follower, term, leader: Some(MemberId(id(other))) };
        history.insert(end(history), Event::Node { node: NodeNumber(other + 1), event });
        true
    });
    breaks(ELECTION, |history| {
        let (node, term) = history.last_leader();
        let event = NodeEvent::RoleChanged { role: Role::Follower, term: Term(term.0 - 1), leader: None };
        history.insert(end(history), Event::Node { node, event });
        true
    });
}

#[test]
fn two_votes_in_a_term_break_election_safety() {
    let started = |event: &NodeEvent| match event {
        NodeEvent::PersistStarted { vote, .. } if vote.is_some() => Some(()),
        _ => None,
    };
    breaks(ELECTION, move |history| {
        let from = history.last_start();
        let Some((at, ..)) = history.nodes(started).rfind(|(at, ..)| *at > from) else { return false };
        let NodeEvent::PersistStarted { vote, .. } = history.node_event(at) else { unreachable!() };
        *vote = vote.map(|vote| MemberId(vote.0 + 1));
        true
    });
    breaks(ELECTION, move |history| {
        let from = history.last_start();
        let Some((at, ..)) = history.nodes(started).rfind(|(at, ..)| *at > from) else { return false };
        let NodeEvent::PersistStarted { term, .. } = history.node_event(at) else { unreachable!() };
        term.0 -= 1;
        true
    });
    // A member forgets its durable vote in a restart, and votes again.
    breaks_both(ELECTION, &[DURABILITY], |history| {
        let voted = |event: &NodeEvent| match event {
            NodeEvent::Recovered { term, vote, .. } if vote.is_some() => Some((*term, *vote)),
            _ => None,
        };
        let Some((at, node, (term, vote))) = history.nodes(voted).next() else { return false };
        if let NodeEvent::Recovered { vote, .. } = history.node_event(at) {
            *vote = None;
        }
        let (persist, vote) = (PersistId(1), vote.map(|vote| MemberId(vote.0 + 1)));
        let commit = Index(0);
        let event = NodeEvent::PersistStarted { persist, term, vote, commit, last: None, snapshot: None };
        history.insert(at + 1, Event::Node { node, event });
        true
    });
}

#[test]
fn logs_that_differ_break_log_matching() {
    // The test changes the empty entry with which a leader begins its term, because no member acknowledges that entry
    // to a client.
    let leaders_entry = |history: &History| {
        let bare = |event: &NodeEvent| match event {
            NodeEvent::Applied { index, request: RequestId(0), .. } if index.0 > 3 => Some(*index),
            _ => None,
        };
        let (_, _, index) = history.nodes(bare).next().expect("leaders begin with one");
        let appended = move |event: &NodeEvent| matches!(event, NodeEvent::Appended { index: at, .. } if *at == index);
        history.nodes(move |event| appended(event).then_some(())).nth(1).expect("it is replicated").0
    };
    breaks_both(LOGS, &[DURABILITY], move |history| {
        let at = leaders_entry(history);
        let NodeEvent::Appended { hash, .. } = history.node_event(at) else { unreachable!() };
        *hash += 1;
        true
    });
    // Two members have the same later entries, but the entry before those differs.
    breaks_both(LOGS, &[DURABILITY], move |history| {
        let at = leaders_entry(history);
        let NodeEvent::Appended { term, .. } = history.node_event(at) else { unreachable!() };
        term.0 += 1_000;
        true
    });
    breaks_both(LOGS, &[DURABILITY], move |history| {
        let at = leaders_entry(history);
        history.events.remove(at);
        true
    });
}

/// Makes a member overwrite its last log entry with a different entry at the end of the run.
fn append_at_end(history: &mut History, node: NodeNumber, change: impl Fn(&mut Term, &mut u64)) -> bool {
    let appended = |event: &NodeEvent| match event {
        NodeEvent::Appended { index, term, hash } => Some((*index, *term, *hash)),
        _ => None,
    };
    let last = history.nodes(appended).rfind(|(_, of, _)| *of == node);
    let Some((_, _, (index, mut term, mut hash))) = last else { return false };
    change(&mut term, &mut hash);
    let end = history.events.len() - 1;
    history.insert(end, Event::Node { node, event: NodeEvent::Appended { index, term, hash } });
    true
}

/// Returns the verdict of `log_matching` on this history: a sole voter leads in term 2, appends an entry and crashes.
/// It restarts in the term `known`, leads in term 2 again and appends a different entry at the same index. If
/// `second_appends` is set, a second node has also appended the first entry.
fn led_twice(known: u64, second_appends: bool) -> Verdict {
    let (one, two) = (NodeNumber(1), NodeNumber(2));
    let recovered = |term: u64| NodeEvent::Recovered {
        term: Term(term),
        vote: Some(MemberId(1)),
        commit: Index(0),
        before: Index(0),
        last: Index(0),
        entries: Box::default(),
        applied: Index(0),
        revision: Revision(1),
        digest: Digest(0),
        members: Box::default(),
    };
    let leads = || NodeEvent::RoleChanged { role: Role::Leader, term: Term(2), leader: Some(MemberId(1)) };
    let appended = |hash: u64| NodeEvent::Appended { index: Index(1), term: Term(2), hash };
    let mut events = vec![Event::Started { node: one, member: 1 }];
    events.extend([recovered(1), leads(), appended(7)].map(|event| Event::Node { node: one, event }));
    if second_appends {
        events.push(Event::Started { node: two, member: 2 });
        events.push(Event::Node { node: two, event: appended(7) });
    }
    events.extend([Event::Killed { node: one, power_loss: false }, Event::Started { node: one, member: 1 }]);
    events.extend([recovered(known), leads(), appended(9)].map(|event| Event::Node { node: one, event }));
    let stamped = (0..).zip(events).map(|(sequence, event)| Stamped { at: Nanos(sequence), sequence, event });
    check(LOGS, &stamped.collect::<Vec<_>>())
}

#[test]
fn a_member_may_use_a_forgotten_term_again() {
    assert!(matches!(led_twice(1, false), Verdict::Holds { .. }));
    assert!(matches!(led_twice(2, false), Verdict::Violated(_)), "it recovered the term");
    assert!(matches!(led_twice(1, true), Verdict::Violated(_)), "another node has an entry of the term");
}

#[test]
fn logs_that_change_break_log_matching() {
    // A leader replaces an entry of its own.
    breaks(LOGS, |history| {
        let (leader, _) = history.last_leader();
        append_at_end(history, leader, |_, _| {})
    });
    // A follower replaces a committed entry.
    breaks(LOGS, |history| {
        let (leader, _) = history.last_leader();
        append_at_end(history, NodeNumber(leader.0 % 3 + 1), |term, _| term.0 += 1)
    });
    // A member commits an entry that it does not have, or its commit index decreases.
    breaks_both(LOGS, &[DURABILITY], |history| {
        let end = history.events.len() - 1;
        let event = NodeEvent::Committed { index: Index(1_000_000) };
        history.insert(end, Event::Node { node: NodeNumber(1), event });
        true
    });
    breaks(LOGS, |history| {
        let end = history.events.len() - 1;
        history.insert(end, Event::Node { node: NodeNumber(1), event: NodeEvent::Committed { index: Index(5) } });
        true
    });
}

/// Inserts an event in which the leader applies a conf change that sets the voters to `voters`.
fn change_voters(history: &mut History, voters: impl IntoIterator<Item = u64>) -> bool {
    let applied = |event: &NodeEvent| match event {
        NodeEvent::Applied { index, .. } if index.0 == 20 => Some(*index),
        _ => None,
    };
    let Some((at, node, index)) = history.nodes(applied).next() else { return false };
    let (voters, learners) = (voters.into_iter().map(MemberId).collect(), Vec::new());
    let event = NodeEvent::ConfChangeApplied { index, voters, learners, valid: true };
    history.insert(at + 1, Event::Node { node, event });
    true
}

#[test]
fn a_quorum_is_one_of_the_current_voters() {
    // The entry is on two of three members, but there are five voters.
    breaks_both(DURABILITY, &[MEMBERSHIP, AVAILABILITY, "raft_rules", "quorums"], |history| {
        change_voters(history, [1, 2, 3, 4, 5].map(|id| id << 32))
    });
    // A fourth voter joins, so that two are no longer a quorum.
    breaks_both(DURABILITY, &["raft_rules", "quorums"], |history| {
        change_voters(history, [id(0), id(1), id(2), 1 << 32])
    });
}

#[test]
fn a_changed_entry_after_a_restart_breaks_log_matching() {
    // A changed entry is a violation even if the scenario has tampered with the disk. If the member becomes leader, it
    // also lacks an acknowledged write, which `durability` reports.
    breaks_both(LOGS, &[DURABILITY], |history| {
        let Some(NodeEvent::Recovered { entries, .. }) = history.recovered(|_| true) else { return false };
        let middle = entries.len() / 2;
        entries[middle].1 += 1;
        let recovered = |event: &NodeEvent| matches!(event, NodeEvent::Recovered { .. }).then_some(());
        let (at, node, ()) = history.nodes(recovered).nth(3).expect("just seen");
        history.insert(at, Event::Tampered { node, damage: Damage::Replaced });
        true
    });
}

/// Returns the verdict of `durability` on this history: a leader in term 5 commits a write that the third member lacks,
/// and the `(node, event)` pairs in `then` follow.
fn after_a_commit(then: &[(usize, NodeEvent)]) -> Verdict {
    let voters: Vec<_> = (1..=3).map(MemberId).collect();
    let configured = NodeEvent::ConfChangeApplied { index: Index(0), voters, learners: Vec::new(), valid: true };

    let appended = NodeEvent::Appended { index: Index(1), term: Term(5), hash: 7 };
    let persist = PersistId(1);
    let started = |term: u64| NodeEvent::PersistStarted {
        persist,
        term: Term(term),
        vote: Some(MemberId(1)),
        commit: Index(0),
        last: Some((Index(1), Term(term))),
        snapshot: None,
    };
    let mut events: Vec<_> =
        (1..=3).map(|node| Event::Started { node: NodeNumber(node), member: node as u64 }).collect();
    let mut note = |node: usize, event: NodeEvent| events.push(Event::Node { node: NodeNumber(node), event });
    (1..=3).for_each(|node| note(node, configured.clone()));
    note(1, leads(1, 5));
    for node in [1, 2] {
        [appended.clone(), started(5), NodeEvent::Persisted { persist }]
            .into_iter()
            .for_each(|event| note(node, event));
    }
    note(1, NodeEvent::Committed { index: Index(1) });
    then.iter().for_each(|(node, event)| note(*node, event.clone()));
    let stamped = (0..).zip(events).map(|(sequence, event)| Stamped { at: Nanos(sequence), sequence, event });
    check(DURABILITY, &stamped.collect::<Vec<_>>())
}

fn leads(node: u64, term: u64) -> NodeEvent {
    NodeEvent::RoleChanged { role: Role::Leader, term: Term(term), leader: Some(MemberId(node)) }
}

fn elected_late(term: u64) -> Verdict {
    after_a_commit(&[(1, NodeEvent::Acknowledged { request: RequestId(1), index: Index(1) }), (3, leads(3, term))])
}

#[test]
fn a_committed_entry_counts_without_an_acknowledgement_and_without_a_leader() {
    assert!(matches!(after_a_commit(&[(3, leads(3, 6))]), Verdict::Violated(_)));
    let appended = NodeEvent::Appended { index: Index(2), term: Term(5), hash: 7 };
    let committed = NodeEvent::Committed { index: Index(2) };
    assert!(matches!(after_a_commit(&[(2, appended), (2, committed)]), Verdict::Violated(_)));
}

/// Votes may arrive late, and elect a leader of a term that is already over. That leader cannot commit anything.
#[test]
fn a_leader_of_a_past_term_may_lack_later_writes() {
    assert!(matches!(elected_late(4), Verdict::Holds { .. }), "{:?}", elected_late(4));
    assert!(matches!(elected_late(6), Verdict::Violated(_)), "{:?}", elected_late(6));
}
