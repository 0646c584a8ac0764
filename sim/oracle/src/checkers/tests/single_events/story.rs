//! Short histories that are written by hand, for rules about single events.
use std::sync::Arc;

use detcd_history::{
    Answer, Body, Event, Lease, Nanos, NodeNumber, OpId, Outcome, Request, Stamped,
    node::{Index, MemberId, MessageKind, NodeEvent, Role, Term},
};

use crate::checkers::{CheckerConfig, Checkers, Delays, Verdict, Violation, all, tests::CONFIG};

pub const TERM: Term = Term(2);

/// A hand-written history, in which the member on node n has the id n.
#[derive(Clone)]
pub struct Story {
    config: CheckerConfig,
    events: Vec<Stamped>,
    now: Nanos,
}

impl Default for Story {
    fn default() -> Story {
        Story { config: CONFIG, events: Vec::new(), now: Nanos(0) }
    }
}

impl Story {
    /// A history in which `count` voters have started, and the first one leads. There is also a learner, with the next
    /// number.
    pub fn of_voters(count: u64) -> Story {
        let mut story = Story::default();
        let voters: Vec<_> = (1..=count).map(MemberId).collect();
        for member in 1..=count + 1 {
            let learners = vec![MemberId(count + 1)];
            let applied =
                NodeEvent::ConfChangeApplied { index: Index(1), voters: voters.clone(), learners, valid: true };
            story = story.then(Event::Started { node: node(member), member }).at(member, applied);
        }
        story.at(1, NodeEvent::RoleChanged { role: Role::Leader, term: TERM, leader: Some(MemberId(1)) })
    }

    /// Three voters that have applied the conf changes of a new cluster one by one.
    pub fn of_founders() -> Story {
        let applies = |story: Story, member| {
            (1..=3).fold(story.then(Event::Started { node: node(member), member }), |story, index| {
                let voters = (1..=index).map(MemberId).collect();
                let index = Index(index);
                story.at(member, NodeEvent::ConfChangeApplied { index, voters, learners: Vec::new(), valid: true })
            })
        };
        (1..=3).fold(Story::default(), applies)
    }

    /// Like [`Story::of_voters`], in a world in which each message takes 10 ms, and after a long time without a fault.
    pub fn of_quiet_voters(count: u64) -> Story {
        let delays = Delays { peer_ns: 10_000_000, client_ns: 1_000_000, sync_ns: 100_000, processor_ns: 0 };
        let story = Story { config: CheckerConfig { delays, is_exact: true, ..CONFIG }, ..Story::of_voters(count) };
        story.healthy(1..=count + 1).after_ms(10_000)
    }

    pub fn with(mut self, change: impl FnOnce(&mut CheckerConfig)) -> Story {
        change(&mut self.config);
        self
    }

    /// Adds the event which says that no fault affects these members.
    pub fn healthy(self, members: impl IntoIterator<Item = u64>) -> Story {
        let nodes: Arc<[_]> = members.into_iter().map(node).collect();
        self.then(Event::Healthy { nodes: nodes.clone(), unaffected: nodes, is_changing: false })
    }

    pub fn then(mut self, event: Event) -> Story {
        self.events.push(Stamped { at: self.now, sequence: self.events.len() as u64, event });
        self
    }

    pub fn at(self, member: u64, event: NodeEvent) -> Story {
        self.then(Event::Node { node: node(member), event })
    }

    pub fn after_ms(self, ms: u64) -> Story {
        Story { now: Nanos(self.now.0 + ms * 1_000_000), ..self }
    }

    /// Adds this many ticks of the member, each after one heartbeat interval.
    pub fn ticks(self, member: u64, count: u64) -> Story {
        (0..count).fold(self, |story, _| {
            let heartbeat_ms = story.config.heartbeat_ms;
            story.after_ms(heartbeat_ms).tick(member)
        })
    }

    pub fn tick(self, member: u64) -> Story {
        let clock_ms = self.now.0 / 1_000_000;
        self.then(Event::Tick { node: node(member), clock_ms })
    }

    /// Adds a write of client 1 at this member, which returns with this outcome after this time.
    pub fn writes(self, member: u64, ms: u64, outcome: Outcome) -> Story {
        let request = Request::Revoke(Lease { lease: 1 });
        let op = OpId::new(1, self.events.len() as u64);
        let called =
            self.then(Event::Call { op, client: 1, node: node(member), request, token: None, requires_leader: false });
        called.after_ms(ms).then(Event::Return { op, outcome })
    }

    /// Gives the last call etcd's require-leader option.
    pub fn requiring_leader(mut self) -> Story {
        let option = self.events.iter_mut().rev().find_map(|stamped| match &mut stamped.event {
            Event::Call { requires_leader, .. } => Some(requires_leader),
            _ => None,
        });
        *option.expect("the story has a call") = true;
        self
    }

    pub fn now(&self) -> Nanos {
        self.now
    }

    /// Adds the events for sending and receiving one message from each member in `from` to the member `to`.
    pub fn messages(self, from: &[u64], to: u64, kind: MessageKind, index: u64) -> Story {
        let index = Index(index);
        from.iter().fold(self, |story, from| {
            let sent = NodeEvent::Sent {
                to: MemberId(to),
                kind,
                term: TERM,
                index,
                commit: Index(0),
                entries: 0,
                rejects: false,
            };
            let received = NodeEvent::Received { from: MemberId(*from), kind, term: TERM, index, rejects: false };
            story.at(*from, sent).at(to, received)
        })
    }

    #[track_caller]
    pub fn holds(&self, checker: &str) {
        let verdict = self.verdict(checker);
        assert!(matches!(verdict, Some(Verdict::Holds { checked: 1.., .. })), "{verdict:?}");
    }

    /// Asserts that the last event is a violation whose `expected` contains this text.
    #[track_caller]
    pub fn breaks(&self, checker: &str, expected: &str) {
        let violation = self.violation(checker);
        assert!(violation.expected.contains(expected), "{violation:?}");
        assert_eq!(violation.event, Some(self.events.len() as u64 - 1));
    }

    #[track_caller]
    pub fn violation(&self, checker: &str) -> Violation {
        match self.verdict(checker) {
            Some(Verdict::Violated(violation)) => violation,
            verdict => panic!("{verdict:?}"),
        }
    }

    fn verdict(&self, checker: &str) -> Option<Verdict> {
        let mut checkers = Checkers::new(all(&self.config).into_iter().filter(|(name, _)| *name == checker).collect());
        self.events.iter().for_each(|event| checkers.observe(event));
        checkers.finish().pop().map(|(_, verdict)| verdict)
    }
}

pub fn success() -> Outcome {
    Outcome::Ok(Answer { member: 0, revision: 0, term: 0, body: Body::Done })
}

pub fn node(member: u64) -> NodeNumber {
    NodeNumber(member as usize)
}
