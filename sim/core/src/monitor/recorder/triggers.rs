//! Triggers that wait for a node's event, so that a fault can start at exactly that moment.
use std::collections::BTreeMap;

use detcd_history::NodeNumber;
use futures::channel::oneshot;

use super::cluster_view::ClusterView;
use crate::monitor::{
    target::Target,
    trigger::{Point, Trigger},
};

#[derive(Default)]
pub struct Triggers(Vec<Waiter>);

struct Waiter {
    trigger: Trigger,
    target: Target,
    /// The number of times that each node has reported the event that the trigger waits for. If the trigger has an
    /// `after` event, a node has no count until it has reported that event.
    counts: BTreeMap<NodeNumber, u64>,
    sender: oneshot::Sender<NodeNumber>,
}

impl Triggers {
    /// See [`super::Recorder::wait_for`].
    pub fn wait_for(&mut self, trigger: Trigger, target: Target) -> oneshot::Receiver<NodeNumber> {
        let (sender, receiver) = oneshot::channel();
        self.0.push(Waiter { trigger, target, counts: BTreeMap::new(), sender });
        receiver
    }

    /// Resets a node's counts, because its process has started.
    pub fn started(&mut self, node: NodeNumber) {
        self.0.iter_mut().for_each(|waiter| {
            waiter.counts.remove(&node);
        });
    }

    /// Records that a node has reached a point, and resolves the waiters whose trigger this completes.
    pub fn reached(&mut self, node: NodeNumber, point: Point, cluster_view: &ClusterView) {
        if self.0.is_empty() {
            return;
        }
        let (leader, is_learner) = (cluster_view.leader(), cluster_view.is_learner(node));
        self.0.retain(|waiter| !waiter.sender.is_canceled());
        let completes = |waiter: &mut Waiter| {
            waiter.target.matches(node, leader, is_learner) && waiter.reached(node, point) == Some(waiter.trigger.count)
        };
        for waiter in Vec::from_iter(self.0.extract_if(.., completes)) {
            let _ = waiter.sender.send(node); // The receiver may have been dropped just now.
        }
    }
}

impl Waiter {
    /// Records that a node has reported the event `point`. Returns the node's new count, or `None` if the node has not
    /// reported the trigger's `after` event yet.
    fn reached(&mut self, node: NodeNumber, point: Point) -> Option<u64> {
        let counts = u64::from(self.trigger.point == point);
        match self.counts.get_mut(&node) {
            Some(count) => *count += counts,
            None => {
                let first = match self.trigger.after {
                    Some(after) if after != point => return None,
                    Some(_) => 0,
                    None => counts,
                };
                self.counts.insert(node, first);
            }
        }
        self.counts.get(&node).copied()
    }
}
