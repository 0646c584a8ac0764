//! Carries messages and snapshots between members. Lost messages are not retransmitted.
use std::{collections::BTreeMap, time::Duration};

use detcd_core::{
    consensus::Message,
    event::MessageKind,
    replica::{Input, Snapshot},
    types::MemberId,
};
use detcd_history::NodeNumber;
use detcd_sim_core::{monitor::target::NODES_MAX, scenario::Link};
use detcd_world::clock::{Delay, happens};

use super::{Due, Process, World};

/// A duplicate message is late by up to this many election timeouts.
const COPY_ELECTIONS_MAX: u32 = 3;
/// For one in this many lost messages, the sender is told of the loss, as if its connection had been reset.
const NOTICED_ONE_IN: u64 = 4;

/// The effects of the active faults on the links. Nodes are counted from 1.
#[derive(Default)]
pub struct Network {
    /// The number of faults that cut each link, by sender and receiver.
    pub cuts: BTreeMap<(NodeNumber, NodeNumber), u32>,
    pub latency: [Duration; NODES_MAX + 1],
    pub loss_ppm: [u32; NODES_MAX + 1],
    /// For each node, the number of its messages, sent or received, that faults have dropped or delayed.
    pub disturbed: [u64; NODES_MAX + 1],
}

impl World {
    /// Returns the time that a message takes to arrive, or `None` if the message is lost.
    fn travel(&mut self, from: NodeNumber, to: NodeNumber) -> Option<Duration> {
        let Link { latency_us_min, latency_us_mean, .. } = self.scenario.network.nodes;
        let latency = self.draw(Delay::new(latency_us_min, latency_us_mean));
        let network = &mut self.network;
        let (extra, loss_ppm) =
            (network.latency[from.0] + network.latency[to.0], network.loss_ppm[from.0] + network.loss_ppm[to.0]);
        let is_lost = network.cuts.contains_key(&(from, to)) || loss_ppm > 0 && happens(loss_ppm, &mut self.random);
        if is_lost || !extra.is_zero() {
            [from, to].into_iter().for_each(|node| network.disturbed[node.0] += 1);
        }
        (!is_lost).then_some(latency + extra)
    }

    /// Decides at random whether a message is duplicated. If so, returns how much later the duplicate arrives.
    fn draw_copy(&mut self) -> Option<Duration> {
        happens(self.scenario.network.doubled_ppm, &mut self.random)
            .then(|| self.up_to(COPY_ELECTIONS_MAX * self.election))
    }

    pub(super) fn send(&mut self, sender: Process, message: Message) {
        let to = self.node_of(message.to()).filter(|to| self.process(*to).is_some());
        let Some(takes) = to.and_then(|to| self.travel(sender.node, to)) else {
            if to.is_none() || self.below(NOTICED_ONE_IN) == 0 {
                self.after(Duration::ZERO, Due::Input(sender, Box::new(Input::Unreachable(message.to()))));
            }
            return;
        };
        // Proposals are never duplicated, because a duplicated proposal would be applied twice.
        if let Some(late) = self.draw_copy().filter(|_| message.kind() != MessageKind::Propose) {
            self.after(takes + late, Due::Message(Box::new(message.clone())));
        }
        self.after(takes, Due::Message(Box::new(message)));
    }

    fn receiver(&self, message: &Message) -> Option<Process> {
        self.process(self.node_of(message.to())?)
    }

    pub(super) fn deliver(&mut self, message: Message) {
        if let Some(receiver) = self.receiver(&message) {
            self.give(receiver, Input::Message(message));
        }
    }

    pub(super) fn send_snapshot(&mut self, sender: Process, message: Message, snapshot: Snapshot) {
        let to = message.to();
        let Some(takes) = self.node_of(to).and_then(|to| self.travel(sender.node, to)) else {
            return self.report_snapshot(sender, to, false);
        };
        if let Some(late) = self.draw_copy() {
            self.after(takes + late, Due::Snapshot(None, Box::new((message.clone(), snapshot.clone()))));
        }
        self.after(takes, Due::Snapshot(Some(sender), Box::new((message, snapshot))));
    }

    /// Tells the sender whether its snapshot has arrived. If the answer is lost, the sender gives up after an election
    /// timeout.
    fn report_snapshot(&mut self, sender: Process, to: MemberId, has_arrived: bool) {
        let takes = self.node_of(to).and_then(|to| self.travel(to, sender.node));
        let report = Input::SnapshotSent { to, delivered: has_arrived && takes.is_some() };
        self.after(takes.unwrap_or(self.election), Due::Input(sender, Box::new(report)));
    }

    pub(super) fn deliver_snapshot(&mut self, sender: Option<Process>, message: Message, snapshot: Snapshot) {
        let to = message.to();
        let receiver = self.receiver(&message).filter(|receiver| self.machine(receiver.node).disk.receive(&snapshot));
        if let Some(receiver) = receiver {
            self.give(receiver, Input::Snapshot { message, snapshot });
        }
        if let Some(sender) = sender {
            self.report_snapshot(sender, to, receiver.is_some());
        }
    }
}
