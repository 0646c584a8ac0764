//! Changes of the membership and of the leader, as an operator makes them while other faults are active.
use std::time::Duration;

use detcd_history::{Event, ExitKind, NodeNumber, OperatorRequest, Text};
use detcd_world::addresses::{node_ip, peer_url};
use futures::future::join_all;
use tonic::async_trait;

use super::{
    Effect, Fault, FaultFields, Properties, Targets,
    context::Context,
    effect::millis,
    fields::{HOUR_MS, REQUIRED},
    quorum::majority,
    reconfigure::{Arrival, REMOVED},
};
use crate::{faults::context::Injection, fields::Span};

pub fn kinds() -> Vec<Box<dyn Fault>> {
    vec![
        Box::new(ReplaceMember { arrival: Arrival::Promoted, keep_data: false, asks_target: false }),
        Box::new(AddMember { arrival: Arrival::Promoted }),
        Box::new(AddWithoutStart { learner: false }),
        Box::new(AddWithFlagsOfNewCluster),
        Box::new(UpdatePeerUrls { moves: false }),
        Box::new(UnknownAddress),
        Box::new(RivalOperators),
        Box::new(TransferLeadership),
        Box::new(RefusedRemoval),
        Box::new(RandomOperators { period_ms: REQUIRED }),
    ]
}

const ARRIVALS: [(&str, Arrival); 3] =
    [("promoted", Arrival::Promoted), ("voter", Arrival::Voter), ("learner", Arrival::Learner)];

fn visit_arrival(fields: &mut FaultFields, arrival: &mut Arrival) {
    let doc = "The new member joins as a `voter` or as a `learner`. With `promoted`, it joins as a learner and is \
               promoted once it has caught up.";
    fields.choice("as", doc, &ARRIVALS, arrival);
}

#[derive(Debug, Clone)]
struct ReplaceMember {
    arrival: Arrival,
    keep_data: bool,
    asks_target: bool,
}

#[async_trait]
impl Fault for ReplaceMember {
    fn kind(&self) -> &'static str {
        "replace_member"
    }

    fn description(&self) -> &'static str {
        "The member is removed from the cluster. Halfway through the fault, a new member is added on the same \
         machine, with an empty disk."
    }

    fn fields(&mut self, fields: &mut FaultFields) {
        visit_arrival(fields, &mut self.arrival);
        let doc = "If true, the removed member is started once more on its old data before the new one is added. The \
                   removed member must refuse to run.";
        fields.flag("keep_data", doc, &mut self.keep_data);
        let doc = "If true, the target itself is the first member that is asked for the removal.";
        fields.flag("asks_target", doc, &mut self.asks_target);
    }

    fn properties(&self) -> Properties {
        Properties {
            targets: Targets::OneNode,
            disables_target: true,
            moves_members: true,
            changes_membership: true,
            reconfigures: true,
            ..Properties::NONE
        }
    }

    fn effect(&self) -> Option<Effect> {
        let is_learner = matches!(self.arrival, Arrival::Promoted);
        let is_plain = !self.keep_data && !self.asks_target && !matches!(self.arrival, Arrival::Learner);
        is_plain.then_some(Effect::Replace { is_learner })
    }

    /// Removes the target's member, and adds a new one on the same machine. Returns the number of effects. The
    /// replacement counts as one effect. With `keep_data`, the removed member is first restarted on its old data, and
    /// its refusal to run counts as another.
    async fn inject(&self, injection: &Injection<'_>) -> u64 {
        let (context, target) = (injection.context, injection.target());
        let Context { cluster, time, .. } = context;
        cluster.allow_exit(target, REMOVED);
        let (mut effects, mut is_replaced) = (0, false);
        let first = self.asks_target.then_some(target);
        if context.remove(cluster.member(target), first, injection.order, injection.end).await {
            let return_time = time.now() + injection.time_left() / 2;
            let has_exited = context.wait_for_exit(target, return_time.min(context.end_of_shutdown())).await;
            if self.keep_data && has_exited {
                cluster.restart_exited(target);
                context.wait_for_exit(target, return_time).await;
                effects += u64::from(cluster.exit(target).is_some_and(|exit| exit.kind == ExitKind::Removed));
            }
            injection.sleep_until(return_time).await;
            is_replaced = context
                .ensure_member(target, self.arrival, injection.order, context.end_of_repair(injection.end))
                .await;
            effects += u64::from(is_replaced);
        }
        // Once the member has been replaced, an exit because of its removal is no longer allowed. If the replacement
        // did not succeed, the old member may still learn of its removal and exit.
        if is_replaced {
            cluster.forbid_exit(target, REMOVED);
        }
        effects
    }
}

const ADDS_MEMBER: Properties = Properties {
    targets: Targets::OneSpare,
    moves_members: true,
    changes_membership: true,
    reconfigures: true,
    ..Properties::NONE
};

#[derive(Debug, Clone)]
struct AddMember {
    arrival: Arrival,
}

#[async_trait]
impl Fault for AddMember {
    fn kind(&self) -> &'static str {
        "add_member"
    }

    fn description(&self) -> &'static str {
        "A member is added on a spare machine. The member is removed again three quarters of the way through the fault."
    }

    fn fields(&mut self, fields: &mut FaultFields) {
        visit_arrival(fields, &mut self.arrival);
    }

    fn properties(&self) -> Properties {
        ADDS_MEMBER
    }

    /// Adds a member on a spare machine, and later removes it again. Returns 1 if the member was added.
    async fn inject(&self, injection: &Injection<'_>) -> u64 {
        let (context, target) = (injection.context, injection.target());
        let Context { cluster, time, .. } = context;
        cluster.allow_exit(target, REMOVED);
        let removal_time = time.now() + injection.time_left() * 3 / 4;
        let is_added = context.ensure_member(target, self.arrival, injection.order, removal_time).await;
        injection.sleep_until(removal_time).await;
        if context.remove_and_wipe(target, injection.order, context.end_of_repair(injection.end)).await {
            cluster.forbid_exit(target, REMOVED);
        }
        u64::from(is_added)
    }
}

/// The operator adds a member, but forgets to start it. The other members must keep working without it.
#[derive(Debug, Clone)]
struct AddWithoutStart {
    learner: bool,
}

#[async_trait]
impl Fault for AddWithoutStart {
    fn kind(&self) -> &'static str {
        "add_without_start"
    }

    fn description(&self) -> &'static str {
        "A member is added for a spare machine, but its process is never started. The member is removed again three \
         quarters of the way through the fault."
    }

    fn fields(&mut self, fields: &mut FaultFields) {
        let doc = "If true, the member is added as a learner instead of a voter.";
        fields.flag("learner", doc, &mut self.learner);
    }

    fn properties(&self) -> Properties {
        ADDS_MEMBER
    }

    /// Adds a member without starting it, and later removes it again. Returns 1 if the member was added.
    async fn inject(&self, injection: &Injection<'_>) -> u64 {
        let (context, target) = (injection.context, injection.target());
        let removal_time = context.time.now() + injection.time_left() * 3 / 4;
        let add = OperatorRequest::Add { url: Text::from(peer_url(target)), learner: self.learner };
        let is_added = context.reconfigure(add, injection.order, removal_time).await;
        injection.sleep_until(removal_time).await;
        context.remove_and_wipe(target, injection.order, context.end_of_repair(injection.end)).await;
        u64::from(is_added.is_some())
    }
}

/// The interval at which a new process is polled.
const POLL: Duration = Duration::from_millis(20);

/// The operator forgets `--initial-cluster-state existing`. The new member must notice that the cluster already exists,
/// and must not create a second one.
#[derive(Debug, Clone)]
struct AddWithFlagsOfNewCluster;

#[async_trait]
impl Fault for AddWithFlagsOfNewCluster {
    fn kind(&self) -> &'static str {
        "add_with_flags_of_new_cluster"
    }

    fn description(&self) -> &'static str {
        "A member is added on a spare machine, and first started without `--initial-cluster-state existing`. It must \
         refuse to create a new cluster. It is then started with the right flags, and removed again three quarters of \
         the way through the fault."
    }

    fn properties(&self) -> Properties {
        ADDS_MEMBER
    }

    /// Adds a member, and starts it with the flags for bootstrapping a new cluster. Returns 1 if it refuses to
    /// bootstrap. Bootstrapping is a violation if the member that handled the addition was reachable, because the new
    /// member could then have learned of the existing cluster.
    async fn inject(&self, injection: &Injection<'_>) -> u64 {
        let (context, target) = (injection.context, injection.target());
        let Context { cluster, time, .. } = context;
        let removal_time = time.now() + injection.time_left() * 3 / 4;
        let url = Text::from(peer_url(target));
        let add = OperatorRequest::Add { url: url.clone(), learner: true };
        let mut has_refused = false;
        if let Some((adder, peers)) = context.reconfigure(add, injection.order, removal_time).await
            && let Some(own) = peers.iter().find(|peer| peer.urls.contains(&url))
        {
            cluster.allow_exit(target, &[ExitKind::Foreign]);
            cluster.start_new_cluster(target, own.member, &peers);
            has_refused = context.wait_for_refusal(target, adder, removal_time).await;
            context.wipe(target);
            cluster.forbid_exit(target, &[ExitKind::Foreign]);
        }
        cluster.allow_exit(target, REMOVED);
        context.ensure_member(target, Arrival::Learner, injection.order, removal_time).await;
        injection.sleep_until(removal_time).await;
        if context.remove_and_wipe(target, injection.order, context.end_of_repair(injection.end)).await {
            cluster.forbid_exit(target, REMOVED);
        }
        u64::from(has_refused)
    }
}

impl Context {
    /// Waits until `target`, which was started with the flags of a new cluster, has exited, or at most until `until`.
    /// Returns whether it has exited. `adder` is a running member of the existing cluster.
    async fn wait_for_refusal(&self, target: NodeNumber, adder: NodeNumber, until: Duration) -> bool {
        let incarnation = self.cluster.incarnation(adder);
        let mut could_ask = true;
        while !self.wait_for_exit(target, (self.time.now() + POLL).min(until)).await && self.time.now() < until {
            could_ask &= self.cluster.incarnation(adder) == incarnation && self.is_undisturbed(target, adder);
            if could_ask && self.cluster.has_created_cluster(target) {
                panic!("{target} created a cluster, although {adder} was there to tell it of the one that exists");
            }
        }
        self.cluster.exit(target).is_some()
    }

    /// Whether these processes work and no fault affects them or the links between them.
    fn is_undisturbed(&self, a: NodeNumber, b: NodeNumber) -> bool {
        let state = self.state.lock();
        let is_affected = |node| state.affected.contains_key(&node) || state.disabled.contains_key(&node);
        let is_cut = |from: NodeNumber, to: NodeNumber| {
            state.divided.contains_key(&(from, to)) || state.cuts.contains_key(&(node_ip(from.0), node_ip(to.0)))
        };
        [a, b].into_iter().all(|node| self.works(node) && !is_affected(node)) && !is_cut(a, b) && !is_cut(b, a)
    }
}

#[derive(Debug, Clone)]
struct UpdatePeerUrls {
    moves: bool,
}

#[async_trait]
impl Fault for UpdatePeerUrls {
    fn kind(&self) -> &'static str {
        "update_peer_urls"
    }

    fn description(&self) -> &'static str {
        "The member gets a second peer URL, which is removed again halfway through the fault."
    }

    fn fields(&mut self, fields: &mut FaultFields) {
        let doc = "If true, the member restarts and listens only on the second URL. It moves back to the first URL \
                   before the second is removed.";
        fields.flag("moves", doc, &mut self.moves);
    }

    fn properties(&self) -> Properties {
        Properties {
            targets: Targets::OneNode,
            disables_target: self.moves,
            moves_members: self.moves,
            changes_membership: true,
            reconfigures: true,
            ..Properties::NONE
        }
    }

    /// Adds a second peer URL to the member, and later removes it again. Returns how many of these two changes were
    /// made.
    async fn inject(&self, injection: &Injection<'_>) -> u64 {
        let (context, target) = (injection.context, injection.target());
        let (member, own) = (context.cluster.member(target), peer_url(target));
        let second = second_peer_url(target);
        let update = |urls: &[&str]| {
            let urls = urls.iter().map(|url| Text::from(*url)).collect();
            OperatorRequest::Update { member, urls }
        };
        let half = context.time.now() + injection.time_left() / 2;
        let is_added = context.reconfigure(update(&[&own, &second]), injection.order, half).await.is_some();
        // Without data, a member finds itself in `--initial-cluster` only by its URL, so it cannot move yet.
        let moves = self.moves && is_added && injection.wait_for_data().await;
        if moves {
            injection.restart_at(&second);
        }
        injection.sleep_until(half).await;
        if moves {
            injection.restart_at(&own);
        }
        let is_removed = context.reconfigure(update(&[&own]), injection.order, injection.end).await.is_some();
        u64::from(is_added) + u64::from(is_removed)
    }
}

#[derive(Debug, Clone)]
struct UnknownAddress;

#[async_trait]
impl Fault for UnknownAddress {
    fn kind(&self) -> &'static str {
        "unknown_address"
    }

    fn description(&self) -> &'static str {
        "The member restarts with a peer URL that the cluster does not know. When the fault ends, it restarts with \
         its usual URL."
    }

    fn properties(&self) -> Properties {
        Properties { targets: Targets::OneNode, moves_members: true, ..Properties::NONE }
    }

    /// Restarts the member at a peer URL that the cluster does not know, and moves it back when the fault ends. Returns
    /// 1 if the member was still running at that point.
    async fn inject(&self, injection: &Injection<'_>) -> u64 {
        let (cluster, target) = (&injection.context.cluster, injection.target());
        if !injection.wait_for_data().await {
            return 0;
        }
        injection.restart_at(&second_peer_url(target));
        injection.context.state.lock().misplaced.insert(target);
        injection.context.record_links();
        injection.wait_for_end().await;
        injection.context.state.lock().misplaced.remove(&target);
        let was_running = cluster.is_running(target);
        injection.restart_at(&peer_url(target));
        u64::from(was_running)
    }
}

fn second_peer_url(number: NodeNumber) -> String {
    peer_url(number).replace(":2380", ":2390")
}

impl Injection<'_> {
    /// Restarts the target's process, which then listens at this URL for its peers.
    fn restart_at(&self, peer_url: &str) {
        let (cluster, target) = (&self.context.cluster, self.target());
        let was_running = cluster.kill(target, self.seed);
        cluster.set_peer_url(target, peer_url);
        self.context.recorder.record(Event::Moved { node: target, peer_url: peer_url.into() });
        if was_running {
            cluster.restart(target);
        }
    }
}

/// Several operators make changes at once, unaware of each other. The cluster must apply their changes one after
/// another.
#[derive(Debug, Clone)]
struct RivalOperators;

#[async_trait]
impl Fault for RivalOperators {
    fn kind(&self) -> &'static str {
        "rival_operators"
    }

    fn description(&self) -> &'static str {
        "All members are asked at the same time to change their own peer URLs. This repeats until the fault ends. The \
         cluster must make these changes one after another. It does not matter which member `on` names."
    }

    fn properties(&self) -> Properties {
        Properties { targets: Targets::OneNode, changes_membership: true, reconfigures: true, ..Properties::NONE }
    }

    /// Repeatedly asks all running members at once to update their own peer URLs. Returns how many updates succeeded.
    async fn inject(&self, injection: &Injection<'_>) -> u64 {
        let (context, mut round, mut changes) = (injection.context, 0, 0);
        while !injection.time_left().is_zero() {
            round += 1;
            let ask = |node: NodeNumber| {
                let mut urls = vec![Text::from(peer_url(node))];
                urls.extend((round % 2 == 1).then(|| Text::from(second_peer_url(node))));
                let update = OperatorRequest::Update { member: context.cluster.member(node), urls };
                context.operator.ask(node, update)
            };
            let answers = join_all(context.running_members().into_iter().map(ask)).await;
            changes += answers.iter().filter(|answer| answer.is_ok()).count() as u64;
            context.wait_before_retry().await;
        }
        changes
    }
}

#[derive(Debug, Clone)]
struct RandomOperators {
    period_ms: Span,
}

#[async_trait]
impl Fault for RandomOperators {
    fn kind(&self) -> &'static str {
        "random_operators"
    }

    fn description(&self) -> &'static str {
        "Random members are asked for random membership changes and leader transfers, repeatedly until the fault \
         ends. Only the fast world has this fault."
    }

    fn fields(&mut self, fields: &mut FaultFields) {
        let doc = "On average, this much time passes between two requests.";
        fields.span("period_ms", doc, 1..=HOUR_MS, &mut self.period_ms);
    }

    fn properties(&self) -> Properties {
        Properties { targets: Targets::OneNode, reconfigures: true, ..Properties::NONE }
    }

    fn effect(&self) -> Option<Effect> {
        Some(Effect::RandomRequests { period: millis(self.period_ms) })
    }

    async fn inject(&self, _: &Injection<'_>) -> u64 {
        unreachable!("the full world refuses this fault")
    }
}

#[derive(Debug, Clone)]
struct TransferLeadership;

#[async_trait]
impl Fault for TransferLeadership {
    fn kind(&self) -> &'static str {
        "transfer_leadership"
    }

    fn description(&self) -> &'static str {
        "The leader is asked to transfer its leadership to the target, as by `etcdctl move-leader`."
    }

    fn properties(&self) -> Properties {
        Properties { targets: Targets::OneNode, reconfigures: true, ..Properties::NONE }
    }

    fn effect(&self) -> Option<Effect> {
        Some(Effect::Transfer)
    }

    /// Asks the leader to transfer its leadership to the target, and retries until the fault ends. Returns 1 if the
    /// leader reports success.
    async fn inject(&self, injection: &Injection<'_>) -> u64 {
        let (context, target) = (injection.context, injection.target());
        let to = context.cluster.member(target);
        while !injection.time_left().is_zero() {
            if let Some(leader) = context.recorder.leader().filter(|leader| *leader != target)
                && context.operator.ask(leader, OperatorRequest::MoveLeader { to }).await.is_ok()
            {
                return 1;
            }
            context.wait_before_retry().await;
        }
        0
    }
}

/// The operator removes a working member while so many others are down that no quorum would be left.
#[derive(Debug, Clone)]
struct RefusedRemoval;

/// The errors with which a cluster rejects a change that would leave no quorum.
const QUORUM_ERRORS: [&str; 2] = ["unhealthy cluster", "not enough started members"];
/// The number of election timeouts after which a member's peers have noticed that it stopped.
const PEERS_NOTICE: u32 = 8;

#[async_trait]
impl Fault for RefusedRemoval {
    fn kind(&self) -> &'static str {
        "refused_removal"
    }

    fn description(&self) -> &'static str {
        "Other members are stopped until only a quorum is left running. The cluster is then asked to remove the \
         target, and must refuse because the removal would break the quorum."
    }

    fn properties(&self) -> Properties {
        Properties {
            targets: Targets::OneNode,
            moves_members: true,
            changes_membership: true,
            reconfigures: true,
            ..Properties::NONE
        }
    }

    /// Stops as many other voters as the quorum allows, and then repeatedly asks to remove the target. Returns how
    /// often the removal was rejected because it would leave no quorum. If such a removal is accepted, the run ends
    /// with a violation.
    async fn inject(&self, injection: &Injection<'_>) -> u64 {
        let (context, target) = (injection.context, injection.target());
        let member = context.cluster.member(target);
        let stopped = context.beyond_quorum(target, injection.order);
        context.stop(&stopped);
        context.cluster.allow_exit(target, REMOVED);
        let (mut attempt, mut rejections, mut may_be_removed) = (0, 0, false);
        let mut safe_at = context.time.now();
        while !injection.time_left().is_zero() {
            attempt += 1;
            if !context.needs(target) {
                safe_at = context.time.now();
            } else if context.time.now() >= safe_at + PEERS_NOTICE * context.election
                && let Some(node) = context.next_member(injection.order, attempt, None)
            {
                match context.operator.ask(node, OperatorRequest::Remove { member }).await {
                    Ok(peers) if context.needs(target) => {
                        panic!("{target} was removed, although no quorum is left then: {peers:?}")
                    }
                    // The removal was safe, because the stopped members have come back in the meantime.
                    Ok(_) => {
                        may_be_removed = true;
                        break;
                    }
                    Err(error) => {
                        rejections += u64::from(QUORUM_ERRORS.iter().any(|text| error.why.contains(text)));
                        may_be_removed |= !error.definite;
                    }
                }
            }
            context.wait_before_retry().await;
        }
        context.start(&stopped);
        if !may_be_removed {
            context.cluster.forbid_exit(target, REMOVED);
        }
        rejections
    }
}

impl Context {
    /// Whether removing this member would leave too few working voters for a quorum.
    fn needs(&self, target: NodeNumber) -> bool {
        let others = self.voters().into_iter().filter(|voter| *voter != target);
        let (working, all) = (others.clone().filter(|voter| self.is_working_machine(*voter)).count(), others.count());
        working < majority(all)
    }
}
