//! How the target of a fault is chosen among the nodes.
use std::collections::{BTreeMap, BTreeSet};

use detcd_history::NodeNumber;
use detcd_sim_core::monitor::target::{Candidates, NODES_MAX, Order, Target};

fn text(nodes: impl IntoIterator<Item = NodeNumber>) -> String {
    nodes.into_iter().map(|node| node.to_string()).collect::<Vec<_>>().join(" ")
}

fn candidates(running: &[usize], leader: Option<usize>) -> Candidates {
    let running = running.iter().copied().map(NodeNumber).collect();
    Candidates { running, leader: leader.map(NodeNumber), ..Candidates::default() }
}

#[test]
fn only_running_nodes_are_targets() {
    #[track_caller]
    fn check(target: Target, running: &[usize], leader: Option<usize>, chosen: &str) {
        assert_eq!(text(target.choose(&candidates(running, leader), Order(3))), chosen);
    }
    check(Target::Leader, &[1, 2, 4], Some(2), "n2");
    check(Target::Leader, &[1, 2, 4], Some(3), ""); // The last leader is down.
    check(Target::Leader, &[1, 2, 4], None, "");
    check(Target::Follower, &[2, 4], Some(2), "n4");
    check(Target::Follower, &[2, 4], None, "");
    check(Target::Any, &[4], None, "n4");
    check(Target::Node(NodeNumber(4)), &[1, 2, 4], Some(2), "n4");
    check(Target::Node(NodeNumber(3)), &[1, 2, 4], Some(2), "");
    check(Target::All, &[1, 2, 4], Some(2), "n1 n2 n4");
    check(Target::All, &[], None, "");
}

#[test]
fn every_candidate_can_be_chosen() {
    let candidates = candidates(&[1, 2, 3], Some(2));
    for (target, all) in [(Target::Any, "n1 n2 n3"), (Target::Follower, "n1 n3")] {
        let chosen = (0..Order::COUNT as u16).flat_map(|draw| target.choose(&candidates, Order(draw)));
        assert_eq!(text(chosen.collect::<BTreeSet<_>>()), all, "{target}");
    }
}

#[test]
fn every_order_comes_equally_often() {
    for count in 0..=NODES_MAX {
        let things: Vec<_> = (0..count).collect();
        let mut seen: BTreeMap<Vec<usize>, u64> = BTreeMap::new();
        for draw in 0..Order::COUNT as u16 {
            *seen.entry(Order(draw).of(&things)).or_default() += 1;
        }
        let orders: u64 = (1..=count as u64).product();
        assert_eq!(seen.len() as u64, orders);
        assert!(seen.values().all(|&times| times == Order::COUNT / orders));
    }
}
