//! The graph of the dependencies between committed transactions.
//!
//! The longest read of a key gives the order of its appends. A committed append that no read has must come after all
//! that were read. A transaction with an unknown outcome counts as committed if a read has one of its appends, and is
//! left out otherwise.
//!
//! Some dependencies lead from each of many transactions to each of many others. To keep the graph linear in size, they
//! pass through *junctions*, which are nodes that stand for no transaction.
use std::collections::{BTreeMap, BTreeSet};

use super::{lists::List, transaction::Transaction};
use crate::{call::Call, report::Dependency};

pub struct Graph {
    /// The edges from each node. The first nodes are the calls of the history, and the others are junctions.
    pub edges: Vec<Vec<Edge>>,
    /// For a transaction, the position of its call. For a junction, a position that is not after the call of any
    /// transaction to which it leads.
    pub positions: Vec<u64>,
    pub transactions: usize,
    /// The number of acknowledged appends that no read has.
    pub unread: usize,
}

#[derive(Debug, Clone, Copy)]
pub struct Edge {
    pub to: usize,
    /// `None` for an edge from a junction, which continues the dependency that has led there.
    pub dependency: Option<Dependency>,
    /// The index of the list that shows the dependency. It means nothing for a dependency through time.
    pub list: usize,
}

impl Graph {
    /// The history must have no wrong read.
    pub fn new(history: &[Call<Transaction>], lists: &[List]) -> Graph {
        let positions = history.iter().map(|call| call.called_at).collect();
        let edges = vec![Vec::new(); history.len()];
        let mut graph = Graph { edges, positions, transactions: history.len(), unread: 0 };
        let orders: Vec<_> = lists.iter().map(order_of).collect();
        let mut is_committed: Vec<_> = history.iter().map(|call| call.acknowledged_at().is_some()).collect();
        for (list, order) in lists.iter().zip(&orders) {
            order.iter().for_each(|index| is_committed[list.appends[*index].call] = true);
        }
        for (number, (list, order)) in lists.iter().zip(&orders).enumerate() {
            let mut is_read = vec![false; list.appends.len()];
            order.iter().for_each(|index| is_read[*index] = true);
            let unread = list.appends.iter().zip(is_read).filter(|(_, is_read)| !is_read).map(|(it, _)| it.call);
            let unread: Vec<_> = unread.filter(|call| is_committed[*call]).collect();
            graph.unread += unread.iter().filter(|call| history[**call].acknowledged_at().is_some()).count();
            let writers: Vec<_> = order.iter().map(|index| list.appends[*index].call).collect();
            graph.add_list(number, list, &writers, &unread.into_iter().collect());
        }
        let committed: Vec<_> = (0..history.len()).filter(|call| is_committed[*call]).collect();
        let mut sessions: BTreeMap<_, Vec<_>> = BTreeMap::new();
        committed.iter().for_each(|call| sessions.entry(history[*call].client).or_default().push(*call));
        sessions.values().for_each(|session| graph.add_time(history, session, Dependency::Session));
        graph.add_time(history, &committed, Dependency::RealTime);
        // A search takes the first edge that fits. A read-write dependency says less than another one between the same
        // transactions, so it comes later.
        graph.edges.iter_mut().for_each(|edges| edges.sort_by_key(|edge| edge.dependency));
        graph
    }

    /// `writers` has the writer of each element of the longest read, and `late` the writers of unread appends.
    fn add_list(&mut self, number: usize, list: &List, writers: &[usize], late: &BTreeSet<usize>) {
        let junction = self.add_junction(0);
        let mut link = |from: usize, to: usize, dependency| {
            if from != to {
                self.edges[from].push(Edge { to, dependency, list: number });
            }
        };
        writers.windows(2).for_each(|pair| link(pair[0], pair[1], Some(Dependency::WriteWrite)));
        for &writer in late {
            link(junction, writer, None);
            writers.last().into_iter().for_each(|last| link(*last, writer, Some(Dependency::WriteWrite)));
        }
        let mut first_late_reader = None;
        for read in &list.reads {
            let length = read.elements.len();
            if length > 0 {
                link(writers[length - 1], read.call, Some(Dependency::WriteRead));
            }
            let mut misses = |writer| link(read.call, writer, Some(Dependency::ReadWrite));
            match (writers.get(length), first_late_reader) {
                (Some(next), _) => misses(*next),
                (None, _) if !late.contains(&read.call) => misses(junction),
                // The junction would lead such a reader back to itself.
                (None, None) => {
                    first_late_reader = Some(read.call);
                    late.iter().copied().for_each(misses);
                }
                // The two readers are a lost update, so no cycle is shorter than theirs.
                (None, Some(first)) => misses(first),
            }
        }
    }

    /// Leads from each of these calls to all of them that began after its acknowledgement, along a chain that has a
    /// junction for each acknowledgement.
    fn add_time(&mut self, history: &[Call<Transaction>], calls: &[usize], dependency: Dependency) {
        let mut ends: Vec<_> =
            calls.iter().filter_map(|&call| Some((history[call].acknowledged_at()?, call))).collect();
        ends.sort_unstable();
        let first = self.edges.len();
        for &(position, call) in &ends {
            let junction = self.add_junction(position);
            self.edges[call].push(Edge { to: junction, dependency: Some(dependency), list: 0 });
            if junction > first {
                self.edges[junction - 1].push(Edge { to: junction, dependency: None, list: 0 });
            }
        }
        for &call in calls {
            let earlier = ends.partition_point(|(position, _)| *position < history[call].called_at);
            if earlier > 0 {
                self.edges[first + earlier - 1].push(Edge { to: call, dependency: None, list: 0 });
            }
        }
    }

    fn add_junction(&mut self, position: u64) -> usize {
        self.edges.push(Vec::new());
        self.positions.push(position);
        self.edges.len() - 1
    }
}

/// Returns the index of the append of each element of the longest read.
fn order_of(list: &List) -> Vec<usize> {
    let elements = list.longest().map_or(&[][..], |read| read.elements);
    elements.iter().map(|value| list.index_of(value).expect("no read has garbage")).collect()
}
