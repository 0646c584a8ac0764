//! Partitions: which links are cut when the cluster is divided.
use detcd_history::NodeNumber;

use super::{FaultFields, quorum::majority};
use crate::monitor::target::{Order, numbers};

/// The links that a fault cuts, as seen from its target.
#[derive(Debug, Clone, Copy)]
pub struct Cut {
    pub shape: Shape,
    pub links: Links,
}

/// The way in which a partition divides the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shape {
    /// The target is cut off from the rest.
    Isolate,
    /// The target and a minority of the others are cut off from the rest.
    Halves,
    /// Like `Halves`, but an even number of nodes is split exactly in half, so that neither side has a quorum.
    Even,
    /// The target receives nothing. What it sends arrives.
    OneWayIn,
    /// Nothing that the target sends arrives. It receives what the rest sends.
    OneWayOut,
    /// The others are divided into two halves, and only the target is connected to both.
    Bridge,
    /// Each node is connected to a different majority, which consists of its neighbours in a ring.
    Majorities,
}

const SHAPES: [(&str, Shape); 7] = [
    ("isolate", Shape::Isolate),
    ("halves", Shape::Halves),
    ("even", Shape::Even),
    ("one_way_in", Shape::OneWayIn),
    ("one_way_out", Shape::OneWayOut),
    ("bridge", Shape::Bridge),
    ("majorities", Shape::Majorities),
];

/// Selects the links of the target that a network fault affects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Links {
    /// The links to the other nodes.
    Nodes,
    /// The links to the clients.
    Clients,
    All,
}

const LINKS: [(&str, Links); 3] = [("nodes", Links::Nodes), ("clients", Links::Clients), ("all", Links::All)];

impl Cut {
    pub const ISOLATE: Cut = Cut { shape: Shape::Isolate, links: Links::Nodes };

    pub fn fields(&mut self, fields: &mut FaultFields) {
        let doc = "The shape says how the cluster is divided. Only `isolate`, `one_way_in` and `one_way_out` work for \
                   a program or for links to clients.\n\n\
                   - `isolate`: The target is cut off from all others.\n\
                   - `halves`: The largest possible minority, which includes the target, is cut off from the \
                   majority.\n\
                   - `even`: The cluster is split into two equal sides, so that neither has a quorum. With an odd \
                   number of members this is the same as `halves`.\n\
                   - `one_way_in`: The target receives nothing, but what it sends arrives.\n\
                   - `one_way_out`: Nothing that the target sends arrives, but it still receives.\n\
                   - `bridge`: The other members are split into two groups, and only the target reaches both. This \
                   needs at least three members.\n\
                   - `majorities`: The members form a ring in which each reaches only its neighbours, so each sees a \
                   different majority. This needs at least four members.";
        fields.choice("shape", doc, &SHAPES, &mut self.shape);
        self.links.fields(fields);
    }

    /// Returns a `(from, to)` pair for each link to cut between nodes. `order` assigns the nodes other than the target
    /// to the sides of the partition.
    pub fn between_nodes(self, targets: &[NodeNumber], nodes: usize, order: Order) -> Vec<(NodeNumber, NodeNumber)> {
        if !self.links.nodes() {
            return Vec::new();
        }
        let others = |target| numbers(nodes).into_iter().filter(|&other| other != target).collect::<Vec<_>>();
        targets.iter().flat_map(|&target| self.shape.cuts(target, &order.of(&others(target)))).collect()
    }
}

impl Links {
    pub fn fields(&mut self, fields: &mut FaultFields) {
        let doc = "The fault affects the target's links to members (`nodes`), its links to clients (`clients`), or \
                   both (`all`). Programs count as clients. So if the target is a program, `nodes` means its links to \
                   the cluster, and `clients` means its links to other programs. In a scenario without members, \
                   `nodes` means the programs that listen on a TCP port, and `clients` means the others. For a pod, \
                   `nodes` also means the other pods.";
        fields.choice("links", doc, &LINKS, self);
    }

    pub fn nodes(self) -> bool {
        self != Links::Clients
    }

    pub fn clients(self) -> bool {
        self != Links::Nodes
    }
}

impl Shape {
    /// The smallest cluster that can be divided like this.
    pub fn nodes_min(self) -> usize {
        match self {
            Shape::Isolate | Shape::Halves | Shape::Even | Shape::OneWayIn | Shape::OneWayOut => 2,
            Shape::Bridge => 3,
            Shape::Majorities => 4,
        }
    }

    /// Whether the shape treats all other machines alike, so that it can also cut links to clients.
    pub fn is_symmetric(self) -> bool {
        matches!(self, Shape::Isolate | Shape::OneWayIn | Shape::OneWayOut)
    }

    /// Returns a `(from, to)` pair for each link that this shape cuts. `others` are assigned to the sides of the
    /// partition in the order given.
    pub fn cuts<T: Copy>(self, target: T, others: &[T]) -> Vec<(T, T)> {
        let nodes = others.len() + 1;
        match self {
            Shape::Isolate => both_ways(&[target], others),
            Shape::OneWayIn => others.iter().map(|&other| (other, target)).collect(),
            Shape::OneWayOut => others.iter().map(|&other| (target, other)).collect(),
            Shape::Halves | Shape::Even => {
                let minority = if self == Shape::Even { nodes / 2 } else { (nodes - majority(nodes)).max(1) };
                let (few, many) = others.split_at(minority - 1);
                both_ways(&[&[target], few].concat(), many)
            }
            Shape::Bridge => {
                let (left, right) = others.split_at(others.len() / 2);
                both_ways(left, right)
            }
            Shape::Majorities => {
                let ring = [&[target], others].concat();
                let reach = majority(nodes) / 2;
                let far = |a: usize, b: usize| a.abs_diff(b).min(nodes - a.abs_diff(b)) > reach;
                let pairs = (0..nodes).flat_map(|a| (0..nodes).map(move |b| (a, b)));
                pairs.filter(|&(a, b)| far(a, b)).map(|(a, b)| (ring[a], ring[b])).collect()
            }
        }
    }
}

/// Returns the links between each machine in `left` and each machine in `right`, in both directions.
fn both_ways<T: Copy>(left: &[T], right: &[T]) -> Vec<(T, T)> {
    left.iter().flat_map(|&a| right.iter().flat_map(move |&b| [(a, b), (b, a)])).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::{faults::quorum::quorum_remains, monitor::target::NODES_MAX};

    #[test]
    fn each_shape_cuts_its_links() {
        #[track_caller]
        fn check(shape: Shape, nodes: usize, cut: &str) {
            let numbers: Vec<_> = (1..=nodes).collect();
            let mut cuts = shape.cuts(1, &numbers[1..]);
            cuts.sort();
            let text: Vec<_> = cuts.iter().map(|(from, to)| format!("{from}{to}")).collect();
            assert_eq!(text.join(" "), cut);
        }
        check(Shape::Isolate, 3, "12 13 21 31");
        check(Shape::OneWayIn, 3, "21 31");
        check(Shape::OneWayOut, 3, "12 13");
        check(Shape::Halves, 2, "12 21"); // Neither side has a majority.
        check(Shape::Halves, 4, "12 13 14 21 31 41");
        check(Shape::Halves, 5, "13 14 15 23 24 25 31 32 41 42 51 52");
        check(Shape::Even, 4, "13 14 23 24 31 32 41 42");
        check(Shape::Bridge, 3, "23 32");
        check(Shape::Bridge, 5, "24 25 34 35 42 43 52 53");
        check(Shape::Majorities, 4, "13 24 31 42");
        check(Shape::Majorities, 5, "13 14 24 25 31 35 41 42 52 53");
    }

    #[test]
    fn links_to_clients_are_not_between_nodes() {
        #[track_caller]
        fn check(shape: Shape, links: Links, expected: &[(usize, usize)]) {
            let mut cuts = Cut { shape, links }.between_nodes(&[NodeNumber(2)], 3, Order(0));
            cuts.sort();
            assert_eq!(cuts.iter().map(|(from, to)| (from.0, to.0)).collect::<Vec<_>>(), expected);
        }
        check(Shape::OneWayIn, Links::Nodes, &[(1, 2), (3, 2)]);
        check(Shape::OneWayIn, Links::All, &[(1, 2), (3, 2)]);
        check(Shape::OneWayIn, Links::Clients, &[]);
        check(Shape::Bridge, Links::Nodes, &[(1, 3), (3, 1)]);
    }

    /// The test begins with three nodes, because with two nodes neither side of a partition has a majority.
    #[test]
    fn every_uneven_shape_leaves_a_quorum_and_majorities_leave_one_to_each_node() {
        for (name, shape) in SHAPES.into_iter().filter(|(_, shape)| *shape != Shape::Even) {
            for nodes in shape.nodes_min().max(3)..=NODES_MAX {
                let others: Vec<_> = (2..=nodes).map(NodeNumber).collect();
                let cuts: BTreeSet<_> = shape.cuts(NodeNumber(1), &others).into_iter().collect();
                let is_cut = |from, to| cuts.contains(&(from, to));
                assert!(quorum_remains(&numbers(nodes), |_| true, is_cut), "{name} of {nodes}");
                for a in (1..=nodes).map(NodeNumber).filter(|_| shape == Shape::Majorities) {
                    let connected = (1..=nodes).filter(|&b| !is_cut(NodeNumber(b), a)).count();
                    assert!(connected >= majority(nodes), "{a} of {nodes}");
                }
            }
        }
    }
}
