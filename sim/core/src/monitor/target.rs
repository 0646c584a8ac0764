//! Targets: which nodes, or which machines of a program, a fault is injected into.
//!
//! A scenario names a role, such as `leader`. The role is resolved to nodes when the fault is injected.
use std::fmt;

use detcd_history::NodeNumber;

/// The most nodes that a scenario's cluster may have.
pub const NODES_MAX: usize = 7;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    Leader,
    /// A random node that does not lead.
    Follower,
    /// A random node.
    Any,
    /// A random node that is a learner.
    Learner,
    /// A random machine on which no member runs.
    Spare,
    Node(NodeNumber),
    /// Every node at once.
    All,
    /// One node after another. The schedule replaces this target with each node in turn.
    Rolling,
}

/// The targets, with their names in scenario files and reports.
pub const TARGETS: [(&str, Target); 14] = [
    ("leader", Target::Leader),
    ("follower", Target::Follower),
    ("any", Target::Any),
    ("all", Target::All),
    ("rolling", Target::Rolling),
    ("learner", Target::Learner),
    ("spare", Target::Spare),
    ("n1", Target::Node(NodeNumber(1))),
    ("n2", Target::Node(NodeNumber(2))),
    ("n3", Target::Node(NodeNumber(3))),
    ("n4", Target::Node(NodeNumber(4))),
    ("n5", Target::Node(NodeNumber(5))),
    ("n6", Target::Node(NodeNumber(6))),
    ("n7", Target::Node(NodeNumber(7))),
];

/// The nodes among which a target is chosen.
#[derive(Debug, Clone, Default)]
pub struct Candidates {
    /// The nodes whose members are running.
    pub running: Vec<NodeNumber>,
    pub leader: Option<NodeNumber>,
    pub learners: Vec<NodeNumber>,
    /// The machines on which no member runs or is meant to run.
    pub spares: Vec<NodeNumber>,
}

impl Target {
    /// Whether this running node may be the target.
    pub fn matches(self, number: NodeNumber, leader: Option<NodeNumber>, is_learner: bool) -> bool {
        match self {
            Target::Leader => leader == Some(number),
            Target::Follower => leader.is_some_and(|leader| leader != number),
            Target::Learner => is_learner,
            Target::Node(node) => node == number,
            Target::Any | Target::All => true,
            Target::Spare | Target::Rolling => false,
        }
    }

    /// The nodes that are the target now. If there are several candidates, the first in `order` is chosen. Empty if
    /// there is none.
    pub fn choose(self, candidates: &Candidates, order: Order) -> Vec<NodeNumber> {
        let Candidates { running, leader, learners, spares } = candidates;
        let first = |nodes: &[NodeNumber]| order.of(nodes).into_iter().take(1).collect();
        let leader = leader.filter(|leader| running.contains(leader));
        let matches = |number: &NodeNumber| self.matches(*number, leader, learners.contains(number));
        match self {
            Target::All => running.clone(),
            Target::Spare => first(spares),
            _ => first(&running.iter().copied().filter(matches).collect::<Vec<_>>()),
        }
    }

    /// Whether the random [`Order`] decides which node is the target.
    pub fn is_random(self) -> bool {
        matches!(self, Target::Follower | Target::Any | Target::Learner | Target::Spare)
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, _) = TARGETS.iter().find(|(_, target)| target == self).expect("every target has a name");
        f.write_str(name)
    }
}

/// The numbers of the first `nodes` nodes.
pub fn numbers(nodes: usize) -> Vec<NodeNumber> {
    (1..=nodes).map(NodeNumber).collect()
}

/// A random order of up to seven items, encoded as a number below 7!. Every smaller factorial divides 7!, so the orders
/// of fewer items are equally likely, too.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Order(pub u16);

impl Order {
    pub const COUNT: u64 = 5_040;

    pub fn of<T: Copy>(self, things: &[T]) -> Vec<T> {
        assert!(things.len() <= NODES_MAX);
        let (mut left, mut draw) = (things.to_vec(), usize::from(self.0));
        let mut ordered = Vec::new();
        while !left.is_empty() {
            let choice = draw % left.len();
            draw /= left.len();
            ordered.push(left.remove(choice));
        }
        ordered
    }
}

const _: () = assert!(Order::COUNT == 7 * 6 * 5 * 4 * 3 * 2 && NODES_MAX == 7);

/// The part that a fault chooses among a program's machines, as in `on = "db/leader"`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Any,
    All,
    Leader,
    Follower,
}

const ROLES: [(&str, Role); 3] = [("all", Role::All), ("leader", Role::Leader), ("follower", Role::Follower)];

impl Role {
    /// Splits a fault's target into the name of a program or machine, and a role.
    pub fn split(target: &str) -> (&str, Role) {
        let with_role = |(word, role): (&str, Role)| Some((target.strip_suffix(word)?.strip_suffix('/')?, role));
        ROLES.into_iter().find_map(with_role).unwrap_or((target, Role::Any))
    }

    /// Makes a fault's target from the name of a program or machine. This is the inverse of [`Role::split`].
    pub fn join(self, name: &str) -> String {
        let word = ROLES.into_iter().find(|(_, role)| *role == self);
        word.map_or(name.to_owned(), |(word, _)| format!("{name}/{word}"))
    }

    /// Returns the targets with a role that this program has. `has_leader` says whether its leader can be told.
    pub fn targets(program: &str, has_leader: bool) -> impl Iterator<Item = String> {
        let roles = ROLES.into_iter().filter(move |(_, role)| *role == Role::All || has_leader);
        roles.map(move |(_, role)| role.join(program))
    }
}
