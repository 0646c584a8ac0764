//! Short histories that are written by hand, for rules about single events.
use detcd_history::{
    Event, Nanos, NodeNumber, Stamped,
    node::{Index, MemberId, NodeEvent, Role, Term},
};

use crate::checkers::{Checkers, Verdict, all, tests::CONFIG};

pub const TERM: Term = Term(2);

/// A hand-written history, in which the member on node n has the id n.
#[derive(Clone, Default)]
pub struct Story {
    events: Vec<Stamped>,
    now: Nanos,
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
        story.at(1, NodeEvent::RoleChanged { role: Role::Leader, term: TERM, leader: MemberId(1) })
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

    pub fn now(&self) -> Nanos {
        self.now
    }

    /// Adds the events for sending and receiving one message from each member in `from` to the member `to`.
    pub fn messages(self, from: &[u64], to: u64, kind: &'static str, index: u64) -> Story {
        let index = Index(index);
        from.iter().fold(self, |story, from| {
            let sent = NodeEvent::Sent { to: MemberId(to), kind, term: TERM, index, commit: Index(0), rejects: false };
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
        let verdict = self.verdict(checker);
        let Some(Verdict::Violated(violation)) = &verdict else { panic!("{verdict:?}") };
        assert!(violation.expected.contains(expected), "{violation:?}");
        assert_eq!(violation.event, Some(self.events.len() as u64 - 1));
    }

    fn verdict(&self, checker: &str) -> Option<Verdict> {
        let mut checkers = Checkers::new(all(&CONFIG).into_iter().filter(|(name, _)| *name == checker).collect());
        self.events.iter().for_each(|event| checkers.observe(event));
        checkers.finish().pop().map(|(_, verdict)| verdict)
    }
}

pub fn node(member: u64) -> NodeNumber {
    NodeNumber(member as usize)
}
