//! Finds the shortest cycle of a class in the graph of dependencies.
//!
//! Both searches walk over *states*. A state is a node together with a flag that says whether a read-write dependency
//! has led there, so that a second one in a row can be refused. Its number is twice the node, plus the flag.
//!
//! Whether there is a cycle follows from the strongly connected components, in linear time. To find the shortest takes
//! quadratic time at worst, so that search has a budget. The verdict never depends on the budget.
use std::collections::HashMap;

use super::{
    graph::{Edge, Graph},
    isolation::{Cycles, Shape, Timing},
};
use crate::report::Dependency;

const NONE: usize = usize::MAX;

/// A transaction of a cycle, and why it comes before the next one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Link {
    pub call: usize,
    pub dependency: Dependency,
    pub list: usize,
}

pub struct Cycle {
    pub links: Vec<Link>,
    /// Whether the search has shown that the class has no shorter cycle.
    pub is_shortest: bool,
}

/// The strongly connected components of the states, with only the edges that a class of cycles may have.
pub struct Components<'a> {
    graph: &'a Graph,
    class: Cycles,
    /// The component of each state, or `NONE` if the state is in no cycle.
    component: Vec<usize>,
}

impl<'a> Components<'a> {
    /// This is Tarjan's algorithm, with a stack of its own, because a path can be as long as the history.
    pub fn new(graph: &'a Graph, class: Cycles) -> Components<'a> {
        let states = 2 * graph.edges.len();
        let mut found = Components { graph, class, component: vec![NONE; states] };
        // The lowest height on `open` that a state reaches, from 1. It is 0 before the visit, and `NONE` after it.
        let mut low = vec![0; states];
        let mut open = Vec::new();
        let mut path = Vec::new();
        for root in (0..2 * graph.transactions).step_by(2) {
            let mut entered = Some(root).filter(|root| low[*root] == 0);
            loop {
                if let Some(state) = entered.take() {
                    open.push(state);
                    low[state] = open.len();
                    path.push((state, open.len(), graph.edges[state / 2].iter()));
                }
                let Some((state, height, edges)) = path.last_mut() else { break };
                let state = *state;
                if let Some(next) = edges.find_map(|edge| found.follow(state, edge)) {
                    match low[next] {
                        0 => entered = Some(next),
                        reached => low[state] = low[state].min(reached),
                    }
                    continue;
                }
                if low[state] == *height {
                    let component = if open.len() > *height { state } else { NONE };
                    for member in open.drain(*height - 1..) {
                        low[member] = NONE;
                        found.component[member] = component;
                    }
                }
                path.pop();
                if let Some((parent, ..)) = path.last() {
                    low[*parent] = low[*parent].min(low[state]);
                }
            }
        }
        found
    }

    /// Returns the state to which an edge leads, or `None` if the class does not allow the edge in this state.
    fn follow(&self, state: usize, edge: &Edge) -> Option<usize> {
        let Cycles { shape, timing } = self.class;
        let (is_allowed, flag) = match edge.dependency {
            None => (true, state % 2),
            Some(Dependency::WriteWrite) => (true, 0),
            Some(Dependency::WriteRead) => (shape >= Shape::Flow, 0),
            Some(Dependency::ReadWrite) if shape == Shape::Nonadjacent => (state.is_multiple_of(2), 1),
            Some(Dependency::ReadWrite) => (shape == Shape::Any, 0),
            Some(Dependency::Session) => (timing == Timing::Session, 0),
            Some(Dependency::RealTime) => (timing == Timing::RealTime, 0),
        };
        is_allowed.then_some(2 * edge.to + flag)
    }

    fn states_in_cycles(&self) -> impl Iterator<Item = usize> {
        (0..2 * self.graph.transactions).filter(|state| self.component[*state] != NONE)
    }

    pub fn has_cycle(&self) -> bool {
        self.states_in_cycles().next().is_some()
    }

    /// Returns the shortest cycle that a search finds by following about `budget` edges.
    ///
    /// Each cycle has a transaction that began last, so a search from a transaction can leave out all later ones. Most
    /// dependencies lead forward in time, and so each search stays small.
    pub fn shortest(&self, budget: usize) -> Option<Cycle> {
        let first = self.states_in_cycles().next()?;
        let states = self.component.len();
        let mut search = Search { of: self, visits: vec![0; states], parents: vec![None; states], round: 0, work: 0 };
        let mut best = search.cycle_through(first, u64::MAX, usize::MAX).expect("the state is in a cycle");
        for start in self.states_in_cycles() {
            if best.len() == 2 {
                break;
            }
            if search.work > budget {
                return Some(Cycle { links: without_detours(best), is_shortest: false });
            }
            best = search.cycle_through(start, self.graph.positions[start / 2], best.len() - 1).unwrap_or(best);
        }
        Some(Cycle { links: best, is_shortest: true })
    }
}

/// A breadth-first search that counts only transactions, and passes through junctions at no cost.
struct Search<'a> {
    of: &'a Components<'a>,
    /// The last round that has reached each state.
    visits: Vec<usize>,
    /// The state of the previous transaction, and the edge that leaves it.
    parents: Vec<Option<(usize, &'a Edge)>>,
    round: usize,
    work: usize,
}

impl Search<'_> {
    /// Returns the shortest cycle through `start` that has no transaction which began after `position_max`.
    fn cycle_through(&mut self, start: usize, position_max: u64, length_max: usize) -> Option<Vec<Link>> {
        let Components { graph, component, .. } = self.of;
        self.round += 1;
        let mut frontier = vec![start];
        let mut pending = Vec::new();
        for _ in 0..length_max {
            for from in std::mem::take(&mut frontier) {
                for first_edge in &graph.edges[from / 2] {
                    pending.push((from, first_edge));
                    while let Some((state, edge)) = pending.pop() {
                        self.work += 1;
                        let Some(next) = self.of.follow(state, edge) else { continue };
                        let is_outside = component[next] != component[start] || graph.positions[edge.to] > position_max;
                        if is_outside || self.visits[next] == self.round {
                            continue;
                        }
                        self.visits[next] = self.round;
                        self.parents[next] = Some((from, first_edge));
                        if next == start {
                            return Some(self.links_to(start));
                        } else if edge.to < graph.transactions {
                            frontier.push(next);
                        } else {
                            pending.extend(graph.edges[edge.to].iter().map(|edge| (next, edge)));
                        }
                    }
                }
            }
            if frontier.is_empty() {
                break;
            }
        }
        None
    }

    fn links_to(&self, start: usize) -> Vec<Link> {
        let mut links = Vec::new();
        let mut state = start;
        while links.is_empty() || state != start {
            let (parent, edge) = self.parents[state].expect("the search has reached the state");
            let dependency = edge.dependency.expect("the edge leaves a transaction");
            links.push(Link { call: parent / 2, dependency, list: edge.list });
            state = parent;
        }
        links.reverse();
        links
    }
}

/// A cycle of states may pass a transaction twice, once with each flag. It then consists of two shorter cycles, and at
/// least one of them has no two read-write dependencies in a row.
fn without_detours(mut links: Vec<Link>) -> Vec<Link> {
    loop {
        let mut seen = HashMap::new();
        let repeat =
            links.iter().enumerate().find_map(|(second, link)| Some((seen.insert(link.call, second)?, second)));
        let Some((first, second)) = repeat else { return links };
        let inner: Vec<_> = links.drain(first..second).collect();
        if [inner[0], inner[inner.len() - 1]].iter().any(|link| link.dependency != Dependency::ReadWrite) {
            links = inner;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::Dependency::{ReadWrite, WriteRead};

    #[test]
    fn of_two_joined_cycles_one_without_adjacent_read_write_dependencies_is_kept() {
        let calls = |links: &[(usize, Dependency)]| {
            let links = links.iter().map(|&(call, dependency)| Link { call, dependency, list: 0 }).collect();
            Vec::from_iter(without_detours(links).iter().map(|link| link.call))
        };
        assert_eq!(calls(&[(0, ReadWrite), (1, WriteRead), (2, WriteRead), (1, ReadWrite), (3, WriteRead)]), [1, 2]);
        assert_eq!(calls(&[(0, WriteRead), (1, ReadWrite), (2, WriteRead), (3, ReadWrite), (1, WriteRead)]), [0, 1]);
    }
}
