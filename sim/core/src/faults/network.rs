//! Faults of the network.
use std::{net::IpAddr, time::Duration};

use detcd_world::{addresses::node_ip, net::LinkStats};
use tonic::async_trait;

use super::{
    Effect, Fault, FaultFields, Properties,
    context::{Context, change_count},
    effect::millis,
    fields::{HOUR_MS, REQUIRED},
    partition::{Cut, Links, Shape},
    programs::ProgramMachine,
};
use crate::{faults::context::Injection, fields::Span};

pub fn kinds() -> Vec<Box<dyn Fault>> {
    vec![
        Box::new(Partition { cut: Cut::ISOLATE }),
        Box::new(Flapping { cut: Cut::ISOLATE, down_ms: REQUIRED, up_ms: REQUIRED }),
        Box::new(ResetConnections { links: Links::Nodes, period_ms: REQUIRED }),
        Box::new(HalfOpen { links: Links::Nodes, period_ms: REQUIRED }),
        Box::new(Latency { links: Links::Nodes, extra_ms: REQUIRED }),
        Box::new(Loss { links: Links::Nodes, ppm: REQUIRED }),
        Box::new(SnapshotCorruption),
    ]
}

pub fn lasting() -> Vec<Box<dyn Fault>> {
    let partition = |shape| -> Box<dyn Fault> { Box::new(Partition { cut: Cut { shape, links: Links::Nodes } }) };
    [Shape::Isolate, Shape::OneWayIn, Shape::OneWayOut].map(partition).into()
}

/// One direction between two machines: (from, to).
type Link = (IpAddr, IpAddr);

#[derive(Debug, Clone)]
pub struct Partition {
    pub cut: Cut,
}

#[async_trait]
impl Fault for Partition {
    fn kind(&self) -> &'static str {
        "partition"
    }

    fn description(&self) -> &'static str {
        "Network links are cut until the fault ends."
    }

    fn fields(&mut self, fields: &mut FaultFields) {
        self.cut.fields(fields);
    }

    fn properties(&self) -> Properties {
        Properties::OF_ANY_MACHINE
    }

    fn cut(&self) -> Option<Cut> {
        Some(self.cut)
    }

    fn effect(&self) -> Option<Effect> {
        (!self.cut.links.clients()).then_some(Effect::Cut)
    }

    /// Cuts the links until the fault ends. Returns how many bytes, acknowledgements and connection attempts were held
    /// back.
    async fn inject(&self, injection: &Injection<'_>) -> u64 {
        let links = injection.links_of(self.cut);
        let before = injection.sum(&links, |stats| stats.held_back);
        injection.context.cut(&links);
        injection.wait_for_end().await;
        injection.context.reconnect(&links);
        injection.sum(&links, |stats| stats.held_back) - before
    }
}

#[derive(Debug, Clone)]
struct Flapping {
    cut: Cut,
    down_ms: Span,
    up_ms: Span,
}

#[async_trait]
impl Fault for Flapping {
    fn kind(&self) -> &'static str {
        "flapping"
    }

    fn description(&self) -> &'static str {
        "Network links are cut and restored repeatedly until the fault ends."
    }

    fn fields(&mut self, fields: &mut FaultFields) {
        self.cut.fields(fields);
        let doc = "The links stay cut for this long each time.";
        fields.span("down_ms", doc, 1..=HOUR_MS, &mut self.down_ms);
        let doc = "The links work for this long between two cuts.";
        fields.span("up_ms", doc, 1..=HOUR_MS, &mut self.up_ms);
    }

    fn properties(&self) -> Properties {
        Properties::OF_ANY_MACHINE
    }

    fn cut(&self) -> Option<Cut> {
        Some(self.cut)
    }

    fn is_steady(&self) -> bool {
        false
    }

    /// Alternately cuts and restores the links. Returns how many bytes, acknowledgements and connection attempts were
    /// held back.
    async fn inject(&self, injection: &Injection<'_>) -> u64 {
        let (links, time) = (injection.links_of(self.cut), &injection.context.time);
        let before = injection.sum(&links, |stats| stats.held_back);
        let end = injection.end.min(injection.dropped_at);
        while !injection.time_left().is_zero() {
            injection.context.cut(&links);
            injection.sleep_until((time.now() + self.down_ms.millis()).min(end)).await;
            injection.context.reconnect(&links);
            injection.sleep_until((time.now() + self.up_ms.millis()).min(end)).await;
        }
        injection.sum(&links, |stats| stats.held_back) - before
    }
}

#[derive(Debug, Clone)]
struct ResetConnections {
    links: Links,
    period_ms: Span,
}

#[async_trait]
impl Fault for ResetConnections {
    fn kind(&self) -> &'static str {
        "reset_connections"
    }

    fn description(&self) -> &'static str {
        "The target's TCP connections are reset when the fault begins, and again at the interval set in `period_ms`."
    }

    fn fields(&mut self, fields: &mut FaultFields) {
        self.links.fields(fields);
        fields.span("period_ms", PERIOD_DOC, 1..=HOUR_MS, &mut self.period_ms);
    }

    fn properties(&self) -> Properties {
        Properties::OF_ANY_MACHINE
    }

    /// Periodically resets the targets' connections. Returns how many were reset.
    async fn inject(&self, injection: &Injection<'_>) -> u64 {
        let net = &injection.context.cluster.net;
        injection.repeat(self.links, self.period_ms.millis(), |a, b| net.reset_connections(a, b)).await
    }
}

const PERIOD_DOC: &str = "The connections are broken again at this interval.";

#[derive(Debug, Clone)]
struct HalfOpen {
    links: Links,
    period_ms: Span,
}

#[async_trait]
impl Fault for HalfOpen {
    fn kind(&self) -> &'static str {
        "half_open"
    }

    fn description(&self) -> &'static str {
        "The target's TCP connections fail on the target's side, and the other side is not told. This happens when the \
         fault begins, and again at the interval set in `period_ms`."
    }

    fn fields(&mut self, fields: &mut FaultFields) {
        self.links.fields(fields);
        fields.span("period_ms", PERIOD_DOC, 1..=HOUR_MS, &mut self.period_ms);
    }

    fn properties(&self) -> Properties {
        Properties::OF_ANY_MACHINE
    }

    /// Periodically makes the targets' connections half-open. Returns how many connections failed.
    async fn inject(&self, injection: &Injection<'_>) -> u64 {
        let net = &injection.context.cluster.net;
        injection.repeat(self.links, self.period_ms.millis(), |a, b| net.half_open(a, b)).await
    }
}

#[derive(Debug, Clone)]
struct Latency {
    links: Links,
    extra_ms: Span,
}

#[async_trait]
impl Fault for Latency {
    fn kind(&self) -> &'static str {
        "latency"
    }

    fn description(&self) -> &'static str {
        "Everything that the target sends or receives is delayed."
    }

    fn fields(&mut self, fields: &mut FaultFields) {
        self.links.fields(fields);
        let doc = "Each link adds this much latency in each direction.";
        fields.span("extra_ms", doc, 1..=60_000, &mut self.extra_ms);
    }

    fn properties(&self) -> Properties {
        Properties::OF_ANY_MACHINE
    }

    fn effect(&self) -> Option<Effect> {
        (!self.links.clients()).then_some(Effect::Latency(millis(self.extra_ms)))
    }

    /// Adds latency to the targets' links. Returns how many TCP segments were delayed.
    async fn inject(&self, injection: &Injection<'_>) -> u64 {
        let (net, links) = (&injection.context.cluster.net, in_both_directions(injection.pairs(self.links)));
        let (extra, before) = (self.extra_ms.millis(), injection.sum(&links, |stats| stats.delayed));
        links.iter().for_each(|(from, to)| net.add_latency(*from, *to, extra));
        injection.wait_for_end().await;
        links.iter().for_each(|(from, to)| net.remove_latency(*from, *to, extra));
        injection.sum(&links, |stats| stats.delayed) - before
    }
}

#[derive(Debug, Clone)]
struct Loss {
    links: Links,
    ppm: Span,
}

#[async_trait]
impl Fault for Loss {
    fn kind(&self) -> &'static str {
        "loss"
    }

    fn description(&self) -> &'static str {
        "Some of the TCP segments that the target sends or receives are lost, and have to be sent again. The same \
         share of UDP datagrams is lost for good. This packet loss is in addition to the loss set in \
         `network.loss_percent`."
    }

    fn fields(&mut self, fields: &mut FaultFields) {
        fields.percent("percent", "This share of the segments is lost.", 90, &mut self.ppm);
        self.links.fields(fields);
    }

    fn properties(&self) -> Properties {
        Properties::OF_ANY_MACHINE
    }

    fn effect(&self) -> Option<Effect> {
        (!self.links.clients()).then_some(Effect::Loss { ppm: self.ppm.min as u32 })
    }

    /// Adds packet loss to the targets' links. Returns how many TCP segments were lost.
    async fn inject(&self, injection: &Injection<'_>) -> u64 {
        let (net, links) = (&injection.context.cluster.net, in_both_directions(injection.pairs(self.links)));
        let (ppm, before) = (self.ppm.number() as u32, injection.sum(&links, |stats| stats.lost));
        links.iter().for_each(|(from, to)| net.add_loss(*from, *to, ppm));
        injection.wait_for_end().await;
        links.iter().for_each(|(from, to)| net.remove_loss(*from, *to, ppm));
        injection.sum(&links, |stats| stats.lost) - before
    }
}

#[derive(Debug, Clone)]
struct SnapshotCorruption;

#[async_trait]
impl Fault for SnapshotCorruption {
    fn kind(&self) -> &'static str {
        "snapshot_corruption"
    }

    fn description(&self) -> &'static str {
        "The network flips a bit in most of the snapshots that are sent to the target, provided that they are larger \
         than 16 KiB."
    }

    /// Corrupts snapshots on their way to the targets. Returns how many bits were flipped.
    async fn inject(&self, injection: &Injection<'_>) -> u64 {
        let (net, pairs) = (&injection.context.cluster.net, injection.pairs(Links::Nodes));
        let links: Vec<_> = pairs.into_iter().map(|(target, other)| (other, target)).collect();
        let before = injection.sum(&links, |stats| stats.corrupted);
        links.iter().for_each(|(from, to)| net.corrupt_snapshots(*from, *to));
        injection.wait_for_end().await;
        links.iter().for_each(|(from, to)| net.stop_corrupting_snapshots(*from, *to));
        injection.sum(&links, |stats| stats.corrupted) - before
    }
}

impl Context {
    /// Cuts these links. A link stays cut until every fault that cuts it has reconnected it.
    pub fn cut(&self, links: &[Link]) {
        let mut state = self.state.lock();
        for link in links {
            change_count(&mut state.cuts, *link, 1);
            if state.cuts[link] == 1 {
                self.cluster.net.cut_link(link.0, link.1);
            }
        }
    }

    pub fn reconnect(&self, links: &[Link]) {
        let mut state = self.state.lock();
        for link in links {
            change_count(&mut state.cuts, *link, -1);
            if !state.cuts.contains_key(link) {
                self.cluster.net.restore_link(link.0, link.1);
            }
        }
    }
}

impl Injection<'_> {
    /// Returns the links that `cut` severs when it is applied to this fault's targets.
    fn links_of(&self, cut: Cut) -> Vec<Link> {
        let between_nodes = cut.between_nodes(self.targets, self.context.cluster.nodes.len(), self.order);
        let mut links: Vec<_> = between_nodes.iter().map(|(from, to)| (node_ip(from.0), node_ip(to.0))).collect();
        if cut.links.clients() {
            for target in self.targets {
                links.extend(cut.shape.cuts(node_ip(target.0), &self.context.clients));
            }
        }
        if let Some(guest) = self.guest {
            links.extend(cut.shape.cuts(guest.address(), &self.others_than(guest.address(), cut.links)));
        }
        links
    }

    /// The addresses of the machines that `links` selects (nodes, clients or both), except for `own`.
    fn others_than(&self, own: IpAddr, links: Links) -> Vec<IpAddr> {
        let Context { cluster, clients, guests, .. } = self.context;
        let nodes = cluster.numbers().map(|number| node_ip(number.0)).filter(|_| links.nodes());
        let guests = guests.all();
        let pods = Vec::from_iter(guests.iter().filter(|guest| guest.is_pod()).map(|guest| guest.address()));
        // Without members, the programs that are servers take their place. For a pod, the other pods do.
        let is_node = |address: &IpAddr| {
            let is_server = guests.iter().any(|guest| guest.address() == *address && guest.is_server());
            (cluster.nodes.is_empty() && is_server) || (pods.contains(&own) && pods.contains(address))
        };
        let others = clients.iter().chain(&pods).copied();
        let others = others.filter(|it| if is_node(it) { links.nodes() } else { links.clients() });
        nodes.chain(others).filter(|other| *other != own).collect()
    }

    /// Calls `inject` for each pair of a target and a machine that it is linked to, first immediately and then every
    /// `period`. Returns the total number of effects.
    async fn repeat(&self, links: Links, period: Duration, inject: impl Fn(IpAddr, IpAddr) -> u64) -> u64 {
        let (mut effects, time) = (0, &self.context.time);
        while !self.time_left().is_zero() {
            effects += self.pairs(links).into_iter().map(|(a, b)| inject(a, b)).sum::<u64>();
            self.sleep_until((time.now() + period).min(self.end)).await;
        }
        effects
    }

    /// Pairs each target with each machine at the other end of its links.
    fn pairs(&self, links: Links) -> Vec<(IpAddr, IpAddr)> {
        let targets =
            self.targets.iter().map(|target| node_ip(target.0)).chain(self.guest.map(ProgramMachine::address));
        targets.flat_map(|own| self.others_than(own, links).into_iter().map(move |other| (own, other))).collect()
    }

    fn sum(&self, links: &[Link], of: impl Fn(LinkStats) -> u64) -> u64 {
        links.iter().map(|(from, to)| of(self.context.cluster.net.link_stats(*from, *to))).sum()
    }
}

/// Returns both directions of each pair, without duplicates.
fn in_both_directions(pairs: Vec<(IpAddr, IpAddr)>) -> Vec<Link> {
    let mut links: Vec<_> = pairs.into_iter().flat_map(|(a, b)| [(a, b), (b, a)]).collect();
    links.sort();
    links.dedup();
    links
}
