//! Containers in which a checker keeps one value for each node, or for the member on each node.
use std::ops::{Index, IndexMut};

use detcd_history::NodeNumber;

/// One value for each node. A node whose value was never set has the default value.
#[derive(Debug)]
pub struct PerNode<T> {
    /// The values, with the value of node 1 at position 0.
    values: Vec<T>,
    default: T,
}

impl<T: Default> Default for PerNode<T> {
    fn default() -> PerNode<T> {
        PerNode { values: Vec::new(), default: T::default() }
    }
}

impl<T> PerNode<T> {
    /// Iterates over the nodes and their values, up to the highest node whose value has been set.
    pub fn iter(&self) -> impl Iterator<Item = (NodeNumber, &T)> {
        (1..).map(NodeNumber).zip(&self.values)
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.values.iter_mut()
    }
}

impl<T> Index<NodeNumber> for PerNode<T> {
    type Output = T;

    fn index(&self, node: NodeNumber) -> &T {
        self.values.get(node.0 - 1).unwrap_or(&self.default)
    }
}

impl<T: Default> IndexMut<NodeNumber> for PerNode<T> {
    fn index_mut(&mut self, node: NodeNumber) -> &mut T {
        if self.values.len() < node.0 {
            self.values.resize_with(node.0, T::default);
        }
        &mut self.values[node.0 - 1]
    }
}

/// One value for the member on each node. The value is reset when a different member starts on that node.
#[derive(Debug)]
pub struct PerMember<T>(PerNode<(u64, T)>);

impl<T: Default> Default for PerMember<T> {
    fn default() -> PerMember<T> {
        PerMember(PerNode::default())
    }
}

impl<T: Default> PerMember<T> {
    /// Records that a process of this member starts on the node.
    pub fn started(&mut self, node: NodeNumber, member: u64) {
        if self.0[node].0 != member {
            self.0[node] = (member, T::default());
        }
    }

    /// The id of the member on this node; 0 before one started.
    pub fn id(&self, node: NodeNumber) -> u64 {
        self.0[node].0
    }

    /// Iterates over the nodes, each with its member's id and its value.
    pub fn iter(&self) -> impl Iterator<Item = (NodeNumber, u64, &T)> {
        self.0.iter().map(|(node, (id, value))| (node, *id, value))
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.0.iter_mut().map(|(_, value)| value)
    }
}

impl<T> Index<NodeNumber> for PerMember<T> {
    type Output = T;

    fn index(&self, node: NodeNumber) -> &T {
        &self.0[node].1
    }
}

impl<T: Default> IndexMut<NodeNumber> for PerMember<T> {
    fn index_mut(&mut self, node: NodeNumber) -> &mut T {
        &mut self.0[node].1
    }
}
