//! All members agree on the membership after each conf change, and behave accordingly.
//!
//! How it checks:
//! - After the same log index, all members have the same voters and learners. They may know them from a conf change,
//!   from a snapshot or from their files. Snapshots and files also have the ids of removed members.
//! - A valid conf change adds, removes or changes one member, keeps at least one voter and at most the allowed number
//!   of learners, and never adds a removed member.
//! - A member that stands for election is a voter, according to the entries that it has applied. A member that exits
//!   saying that it was removed has really been removed.
//! - The membership in an operator's answer is one that some member had applied, and includes the requested change. A
//!   leader transfer is acknowledged only if the target became leader.
//! - A change that was definitely rejected never takes effect. It must not have left its member either, unless it was
//!   applied and found invalid.
//!
//! What it does not see: the outcome of a forwarded promotion, if several requests to promote the same learner are
//! open, or if the leader accepts the promotion only after the operator has got an error.
mod outcomes;

use std::collections::{BTreeMap, BTreeSet};

use detcd_history::{
    CHANGE_TRACE, Event, NodeNumber, OperatorRequest, Peer, Stamped,
    node::{MemberId, Members, NodeEvent, Role},
};

use self::outcomes::Outcomes;
use super::{
    CheckerConfig,
    shared::{
        finding::{CHECKED, Checker, Finding, NOTHING, Violation},
        per_node::PerMember,
    },
};

#[derive(Default)]
pub struct Membership {
    learners_max: usize,
    /// The membership after each valid conf change, by its log index.
    configs: BTreeMap<u64, Config>,
    /// The log indexes of conf changes that were not valid.
    invalid: BTreeSet<u64>,
    /// The ids of removed members, and the log index of each removal.
    removed: BTreeMap<u64, u64>,
    members: PerMember<Member>,
    /// Requests of operators that have no answer.
    requests: BTreeMap<u64, PendingRequest>,
    outcomes: Outcomes,
}

struct PendingRequest {
    change: OperatorRequest,
    /// For a leader transfer, whether the target has been leader since the request.
    target_led: bool,
}

#[derive(Default)]
struct Member {
    /// The log index of the last conf change that the member has applied.
    config_index: u64,
    is_leader: bool,
}

/// A cluster membership: the ids of the voters and of the learners.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Config {
    voters: BTreeSet<u64>,
    learners: BTreeSet<u64>,
}

impl Config {
    fn new(voters: &[MemberId], learners: &[MemberId]) -> Config {
        let ids = |members: &[MemberId]| members.iter().map(|id| id.0).collect();
        Config { voters: ids(voters), learners: ids(learners) }
    }

    fn of_answer(peers: &[Peer]) -> Config {
        let ids = |learners| peers.iter().filter(|peer| peer.learner == learners).map(|peer| peer.member).collect();
        Config { voters: ids(false), learners: ids(true) }
    }

    fn all(&self) -> BTreeSet<u64> {
        self.voters.union(&self.learners).copied().collect()
    }

    /// Returns the number of members that differ between the two memberships.
    fn distance(&self, other: &Config) -> usize {
        let is_same = |id: &&u64| {
            self.voters.contains(id) == other.voters.contains(id)
                && self.learners.contains(id) == other.learners.contains(id)
        };
        self.all().union(&other.all()).filter(|id| !is_same(id)).count()
    }

    fn show(&self) -> String {
        format!("voters: {}; learners: {}", show_ids(&self.voters), show_ids(&self.learners))
    }
}

fn show_ids(ids: &BTreeSet<u64>) -> String {
    if ids.is_empty() { "none".into() } else { ids.iter().map(|id| format!("{id:x}")).collect::<Vec<_>>().join(" ") }
}

impl Checker for Membership {
    fn observe(&mut self, event: &Stamped) -> Finding {
        match &event.event {
            Event::Started { node, member } => {
                self.members.started(*node, *member);
                self.members[*node].is_leader = false;
            }
            Event::Killed { node, .. } | Event::Exited { node, .. } => {
                self.members[*node].is_leader = false;
            }
            Event::Node { node, event } => return self.node_event(*node, event),
            Event::OperatorCall { change: number, what, .. } => {
                let leads = |id: u64| self.members.iter().any(|(_, member, it)| member == id && it.is_leader);
                let target_led = matches!(what, OperatorRequest::MoveLeader { to } if leads(*to));
                self.requests.insert(*number, PendingRequest { change: what.clone(), target_led });
                self.outcomes.called(*number, what);
            }
            Event::Accepted { request, change: OperatorRequest::Promote { member }, .. } => {
                self.outcomes.promotion_accepted(*request, *member);
            }
            Event::PassedOn { request, .. } => return self.outcomes.passed_on(*request),
            Event::OperatorReturn { change: number, outcome } => {
                let Some(request) = self.requests.remove(number) else { return Ok(NOTHING) };
                let counts = self.outcomes.returned(*number, outcome.as_ref().err())?;
                let Ok(peers) = outcome else { return Ok(counts) };
                return self.acknowledged(&request, peers);
            }
            _ => {}
        }
        Ok(NOTHING)
    }
}

/// Counts one checked fact if `is_right`, and reports the violation otherwise.
fn check(is_right: bool, violation: impl FnOnce() -> Violation) -> Finding {
    if is_right { Ok(CHECKED) } else { violation().report() }
}

impl Membership {
    pub fn new(config: &CheckerConfig) -> Membership {
        Membership { learners_max: config.learners_max, ..Membership::default() }
    }

    fn node_event(&mut self, node: NodeNumber, event: &NodeEvent) -> Finding {
        match event {
            NodeEvent::Proposed { trace, request } if trace.0 & CHANGE_TRACE != 0 => {
                self.outcomes.proposed(request.0, trace.0 & !CHANGE_TRACE);
                Ok(NOTHING)
            }
            NodeEvent::Applied { index, request, .. } => {
                self.outcomes.entry_applied(index.0, request.0);
                Ok(NOTHING)
            }
            NodeEvent::ConfChangeApplied { index, voters, learners, valid } => {
                let counts = self.conf_change_applied(node, index.0, Config::new(voters, learners), *valid)?;
                Ok(if *valid { counts + self.outcomes.took_effect(index.0)? } else { counts })
            }
            NodeEvent::SnapshotInstalled { index, members, .. } => self.continued(node, "installs", index.0, members),
            NodeEvent::Recovered { applied, members, .. } => self.continued(node, "starts from", applied.0, members),
            NodeEvent::RoleChanged { role, .. } => self.role_changed(node, *role),
            NodeEvent::Removed => {
                let id = self.members.id(node);
                check(self.removed.contains_key(&id), || {
                    let expected = format!("a conf change that removes {id:x}");
                    Violation::new(format!("{node} stops because it was removed"), expected, "it is still a member")
                })
            }
            _ => Ok(NOTHING),
        }
    }

    /// The membership before the conf change at this index.
    fn config_before(&self, index: u64) -> Config {
        self.configs.range(..index).next_back().map(|(_, config)| config.clone()).unwrap_or_default()
    }

    fn conf_change_applied(&mut self, node: NodeNumber, index: u64, now: Config, is_valid: bool) -> Finding {
        self.members[node].config_index = index;
        let before = self.config_before(index);
        let violation = |expected: String, now: &Config| {
            Violation::new(format!("{node} applies a conf change"), expected, now.show()).at_index(index)
        };
        if let Some(known) = self.configs.get(&index) {
            let expected = || format!("the same as on the first member: {}", known.show());
            return check(*known == now && is_valid, || violation(expected(), &now));
        }
        if is_valid && self.invalid.contains(&index) {
            return violation("that it is not valid, as on the first member".into(), &now).report();
        }
        if !is_valid {
            self.invalid.insert(index);
            let expected = || format!("no change, as it is not valid: {}", before.show());
            return check(before == now, || violation(expected(), &now));
        }
        if now.voters.is_empty() || !now.voters.is_disjoint(&now.learners) || before.distance(&now) > 1 {
            let expected = format!("a change of one member that keeps a voter, from {}", before.show());
            return violation(expected, &now).report();
        }
        if now.learners.len() > self.learners_max {
            return violation(format!("at most {} learners", self.learners_max), &now).report();
        }
        if let Some(id) = now.all().into_iter().find(|id| self.removed.contains_key(id)) {
            return violation(format!("that {id:x} does not return, as it was removed"), &now).report();
        }
        self.removed.extend(before.all().difference(&now.all()).map(|id| (*id, index)));
        self.configs.insert(index, now);
        Ok(CHECKED)
    }

    /// Checks the membership that a node has loaded from a snapshot at this index.
    fn continued(&mut self, node: NodeNumber, how: &str, index: u64, members: &Members) -> Finding {
        let Members { voters, learners, removed } = members;
        let now = Config::new(voters, learners);
        self.members[node].config_index = index;
        let expected = self.config_before(index + 1);
        let expected_removed = self.removed.iter().filter(|(_, at)| **at <= index).map(|(id, _)| *id).collect();
        let removed: BTreeSet<_> = removed.iter().map(|id| id.0).collect();
        check(expected == now && expected_removed == removed, || {
            let show = |config: &Config, removed| format!("{}; removed: {}", config.show(), show_ids(removed));
            let subject = format!("{node} {how} a snapshot at index {index}");
            Violation::new(subject, show(&expected, &expected_removed), show(&now, &removed)).at_index(index)
        })
    }

    fn role_changed(&mut self, node: NodeNumber, role: Role) -> Finding {
        let id = self.members.id(node);
        let member = &mut self.members[node];
        member.is_leader = role == Role::Leader;
        let config_index = member.config_index;
        if role == Role::Leader {
            let transfer = OperatorRequest::MoveLeader { to: id };
            let is_target = |request: &&mut PendingRequest| request.change == transfer;
            self.requests.values_mut().filter(is_target).for_each(|request| request.target_led = true);
        }
        if !matches!(role, Role::Candidate | Role::Leader) {
            return Ok(NOTHING);
        }
        let config = self.config_before(config_index + 1);
        check(config.voters.contains(&id), || {
            let expected = format!("a voter, as far as it has applied its log: {}", config.show());
            Violation::new(format!("{node} stands for election"), expected, format!("{id:x}")).at_index(config_index)
        })
    }

    /// Checks the members in the answer to an operator's successful request.
    fn acknowledged(&self, request: &PendingRequest, peers: &[Peer]) -> Finding {
        let PendingRequest { change, target_led } = request;
        let subject = format!("the operator's request {change:?}");
        if let OperatorRequest::MoveLeader { to } = change {
            return check(*target_led, || {
                Violation::new(subject, format!("{to:x} to become leader before the answer"), "it did not lead")
            });
        }
        let config = Config::of_answer(peers);
        let Some((&index, _)) = self.configs.iter().rev().find(|(_, known)| **known == config) else {
            return Violation::new(subject, "a membership that some member has applied", config.show()).report();
        };
        let is_done = match change {
            OperatorRequest::Add { url, learner } => {
                peers.iter().any(|peer| peer.urls == [url.clone()] && peer.learner == *learner)
            }
            OperatorRequest::Remove { member } => !config.all().contains(member),
            OperatorRequest::Promote { member } => config.voters.contains(member),
            OperatorRequest::Update { member, urls } => {
                peers.iter().any(|peer| peer.member == *member && peer.urls == *urls)
            }
            OperatorRequest::MoveLeader { .. } => true,
        };
        check(is_done, || {
            let got = format!("an answer without it: {}: {peers:?}", config.show());
            Violation::new(subject, "a membership that includes the change", got).at_index(index)
        })
    }
}
