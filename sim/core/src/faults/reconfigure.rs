//! Reconfigures the cluster for faults: adds, removes and replaces members, as an operator does.
//!
//! The member that is asked may be down, may not answer or may know an old configuration. Each change is therefore
//! requested again and again, from one member after another, until the list of members shows it or the time is over.
use std::{mem, sync::Arc, time::Duration};

use detcd_history::{ExitKind, NodeNumber, OperatorRequest, Peer, Text};
use detcd_world::addresses::peer_url;

use super::context::Context;
use crate::monitor::target::Order;

/// The number of times per election timeout that a change is attempted.
const ATTEMPTS: u32 = 5;
/// The time that a removed member gets to learn of its removal and to shut down, in election timeouts. Afterwards its
/// machine is switched off.
const SHUTDOWN: u32 = 5;
/// The minimum time, in election timeouts, that is allowed for the second half of a change, such as adding the
/// replacement of a removed member. Without this minimum the cluster could be left one voter short, and no other fault
/// could be injected.
const REPAIR: u32 = 10;
/// The time limit for restoring the membership once all faults are over, in election timeouts.
const RESTORATION: u32 = 60;
/// The members are restored one machine at a time. This is how many election timeouts one machine gets before the next
/// one has its turn.
const RESTORATION_SLICE: u32 = 5;

/// The ways in which a removed member may exit: it learns of its removal, or finds no member that knows it.
pub const REMOVED: &[ExitKind] = &[ExitKind::Removed, ExitKind::Stranded];

/// The way in which a member is added to a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Arrival {
    /// The member joins as a learner, and stays one.
    Learner,
    /// The member joins as a learner, and is promoted to a voter once it has caught up.
    Promoted,
    /// The member joins as a voter.
    Voter,
}

impl Context {
    /// Removes a member, and returns whether that succeeded in time. If an answer was lost, the removal may still be
    /// committed, so this waits a little longer for it. `first` is the node to ask first, and may be the member's own.
    pub async fn remove(&self, member: u64, mut first: Option<NodeNumber>, order: Order, until: Duration) -> bool {
        let (mut attempt, mut may_follow) = (0usize, false);
        while self.time.now() < until {
            attempt += 1;
            let Some(node) = first.take().or_else(|| self.next_member(order, attempt, Some(member))) else {
                self.wait_before_retry().await;
                continue;
            };
            match self.operator.ask(node, OperatorRequest::Remove { member }).await {
                Ok(_) => return true,
                Err(error) if error.why.contains("member not found") => return true,
                Err(error) => {
                    may_follow |= !error.definite;
                    self.wait_before_retry().await;
                }
            }
        }
        let until = self.end_of_repair(until);
        while may_follow && !self.is_removed(member) && self.time.now() < until {
            self.wait_before_retry().await;
        }
        may_follow && self.is_removed(member)
    }

    /// Whether the newest configuration that any member has applied lacks this member.
    fn is_removed(&self, member: u64) -> bool {
        let members = self.recorder.members();
        !members.voters.is_empty() && !members.voters.contains(&member) && !members.learners.contains(&member)
    }

    /// Requests this change until a member accepts it. Returns that member's node and the members after the change, or
    /// `None` if no member accepted it in time.
    pub async fn reconfigure(
        &self,
        change: OperatorRequest,
        order: Order,
        until: Duration,
    ) -> Option<(NodeNumber, Vec<Peer>)> {
        let mut attempt = 0usize;
        while self.time.now() < until {
            attempt += 1;
            if let Some(node) = self.next_member(order, attempt, None)
                && let Ok(peers) = self.operator.ask(node, change.clone()).await
            {
                return Some((node, peers));
            }
            self.wait_before_retry().await;
        }
        None
    }

    /// Returns the deadline for completing a change that has already begun. This is `end`, extended if necessary to
    /// leave `REPAIR` election timeouts from now, but not past the time at which all faults end.
    pub fn end_of_repair(&self, end: Duration) -> Duration {
        end.max((self.time.now() + REPAIR * self.election).min(self.end))
    }

    /// The time by which a member that is removed now should have exited.
    pub fn end_of_shutdown(&self) -> Duration {
        self.time.now() + SHUTDOWN * self.election
    }

    pub async fn wait_before_retry(&self) {
        self.sleep(self.election / ATTEMPTS).await;
    }

    /// Picks the node to ask in this attempt. Successive attempts rotate through the running members, and skip the
    /// member with the id `except`.
    pub fn next_member(&self, order: Order, attempt: usize, except: Option<u64>) -> Option<NodeNumber> {
        let mut others = self.running_members();
        others.retain(|number| Some(self.cluster.member(*number)) != except);
        let others = order.of(&others);
        others.get(attempt.checked_rem(others.len())?).copied()
    }

    pub fn running_members(&self) -> Vec<NodeNumber> {
        let running = self.cluster.numbers().filter(|number| self.works(*number));
        running.filter(|number| self.is_member(*number)).collect()
    }

    pub fn is_member(&self, number: NodeNumber) -> bool {
        let (members, id) = (self.recorder.members(), self.cluster.member(number));
        members.voters.contains(&id) || members.learners.contains(&id)
    }

    /// Takes the steps needed to make this machine run a member, which joins in the way that `arrival` says. Returns
    /// whether that succeeded in time. A process that is not a member any more is killed, and its disk is wiped.
    pub async fn ensure_member(&self, machine: NodeNumber, arrival: Arrival, order: Order, until: Duration) -> bool {
        let url: Text = Arc::from(peer_url(machine));
        let mut attempt = 0usize;
        while self.time.now() < until {
            attempt += 1;
            let Some(asked) = self.next_member(order, attempt, None) else {
                self.wait_before_retry().await;
                continue;
            };
            let Some(peers) = self.list_members(asked, machine).await else {
                self.wait_before_retry().await;
                continue;
            };
            match peers.iter().find(|peer| peer.urls.contains(&url)) {
                None => self.add_member(asked, machine, arrival).await,
                Some(peer) if peer.member != self.cluster.member(machine) => self.start_member(machine, peer, &peers),
                Some(_) if !self.cluster.is_running(machine) => {
                    self.cluster.restart_exited(machine);
                    self.cluster.restart(machine);
                    self.wait_before_retry().await;
                }
                Some(peer) if peer.learner && arrival != Arrival::Learner => {
                    if self.operator.ask(asked, OperatorRequest::Promote { member: peer.member }).await.is_err() {
                        self.wait_before_retry().await;
                    }
                }
                // The member has not caught up yet: it publishes its name only once it has applied the conf change that
                // added it.
                Some(peer) if peer.name.is_empty() => self.wait_before_retry().await,
                Some(_) => return true,
            }
        }
        false
    }

    /// Asks the member `asked` to add a new member on this machine, and starts the new member.
    async fn add_member(&self, asked: NodeNumber, machine: NodeNumber, arrival: Arrival) {
        self.wipe(machine);
        let url: Text = Arc::from(peer_url(machine));
        let learner = arrival != Arrival::Voter;
        self.state.lock().last_added = Some(machine);
        // The new member is started as soon as it is added, because a one-member cluster that has added a voter has no
        // quorum until that voter runs.
        match self.operator.ask(asked, OperatorRequest::Add { url: url.clone(), learner }).await {
            Ok(peers) => {
                if let Some(peer) = peers.iter().find(|peer| peer.urls.contains(&url)) {
                    self.start_member(machine, peer, &peers);
                }
            }
            Err(_) => self.wait_before_retry().await,
        }
    }

    /// Asks the member `asked` for a linearizable list of the members. If that fails and `machine` runs no member,
    /// falls back to the local configuration of `asked`. The reason is that `machine` may belong to a voter that was
    /// added but not started, and without which there is no quorum.
    async fn list_members(&self, asked: NodeNumber, machine: NodeNumber) -> Option<Vec<Peer>> {
        match self.operator.list(asked, true).await {
            None if self.cluster.member(machine) == 0 => self.own_members(asked, machine).await,
            peers => peers,
        }
    }

    /// The members according to the local configuration of the member `asked`. With authentication enabled, listing
    /// them needs a login, and a login needs a quorum. So if `asked` has just become one of two voters, the list is
    /// built as an operator would build it: from the member's log output, and from the URL that the operator asked to
    /// add.
    async fn own_members(&self, asked: NodeNumber, machine: NodeNumber) -> Option<Vec<Peer>> {
        if let Some(peers) = self.operator.list(asked, false).await {
            return Some(peers);
        }
        let members = self.recorder.members();
        let added = match members.voters[..] {
            [one, other] | [other, one] if one == self.cluster.member(asked) && members.learners.is_empty() => other,
            _ => return None,
        };
        let has_started = self.cluster.numbers().any(|number| self.cluster.member(number) == added);
        if has_started || self.state.lock().last_added != Some(machine) {
            return None;
        }
        let peer = |number: NodeNumber, member| Peer {
            member,
            name: number.to_string().into(),
            urls: vec![peer_url(number).into()],
            learner: false,
        };
        Some(vec![peer(asked, self.cluster.member(asked)), peer(machine, added)])
    }

    fn start_member(&self, machine: NodeNumber, peer: &Peer, peers: &[Peer]) {
        self.wipe(machine);
        self.cluster.join(machine, peer.member, peers);
    }

    /// Kills the process and gives the machine an empty disk.
    pub fn wipe(&self, machine: NodeNumber) {
        self.cluster.kill(machine, self.seed.child("wipe", machine.0 as u64));
        self.cluster.wipe(machine);
        self.forget_damage(machine);
    }

    /// Removes the member on this machine and empties the machine. Returns whether that was done in time.
    pub async fn remove_and_wipe(&self, machine: NodeNumber, order: Order, until: Duration) -> bool {
        let url: Text = Arc::from(peer_url(machine));
        let mut attempt = 0usize;
        while self.time.now() < until {
            attempt += 1;
            let Some(asked) = self.next_member(order, attempt, Some(self.cluster.member(machine))) else {
                self.wait_before_retry().await;
                continue;
            };
            let Some(peers) = self.operator.list(asked, true).await else {
                self.start_missing_half(asked, machine).await;
                self.wait_before_retry().await;
                continue;
            };
            match peers.iter().find(|peer| peer.urls.contains(&url)) {
                Some(peer) => {
                    if self.operator.ask(asked, OperatorRequest::Remove { member: peer.member }).await.is_err() {
                        self.wait_before_retry().await;
                    }
                }
                None => {
                    self.wait_for_exit(machine, self.end_of_shutdown()).await;
                    self.wipe(machine);
                    return true;
                }
            }
        }
        false
    }

    /// Starts the member on this machine if it was added to a one-member cluster but never started. That happens if the
    /// original member loses power before it answers the add request. Until the new member runs, the cluster has no
    /// quorum, so it cannot even remove the new member again.
    async fn start_missing_half(&self, asked: NodeNumber, machine: NodeNumber) {
        let url: Text = Arc::from(peer_url(machine));
        if self.cluster.member(machine) == 0
            && let Some(peers) = self.own_members(asked, machine).await
            && peers.len() == 2
            && let Some(peer) = peers.iter().find(|peer| peer.urls.contains(&url) && !peer.learner)
        {
            self.start_member(machine, peer, &peers);
        }
    }

    /// Removes members that run on none of the machines. Only clients outside of the simulation add such members.
    pub async fn remove_strangers(&self, order: Order) {
        let (until, mut attempt) = (self.time.now() + RESTORATION * self.election, 0usize);
        let is_ours = |url: &Text| self.cluster.numbers().any(|number| **url == *peer_url(number));
        while self.time.now() < until {
            attempt += 1;
            if let Some(asked) = self.next_member(order, attempt, None)
                && let Some(peers) = self.operator.list(asked, true).await
            {
                let Some(stranger) = peers.iter().find(|peer| !peer.urls.iter().any(is_ours)) else { return };
                // If the request fails, the loop tries again.
                let _ = self.operator.ask(asked, OperatorRequest::Remove { member: stranger.member }).await;
            }
            self.wait_before_retry().await;
        }
    }

    /// Restores the membership once all faults are over, so that every initial machine runs a member and no spare
    /// machine does. Returns the machines for which that failed.
    ///
    /// One machine may have to wait for another, because a cluster takes one learner at a time and rejects changes
    /// while too many members are down. The machines therefore take turns, and each turn is short.
    pub async fn restore_membership(&self, order: Order) -> Vec<NodeNumber> {
        let until = self.time.now() + RESTORATION * self.election;
        let mut left: Vec<_> = self.cluster.numbers().collect();
        left.iter().for_each(|number| self.cluster.allow_exit(*number, REMOVED));
        // Members with an unusable disk and members on spare machines come first, because the others may wait for them.
        left.sort_by_key(|number| (!self.is_unusable(*number), self.is_initial(*number), number.0));
        while !left.is_empty() && self.time.now() < until {
            for number in mem::take(&mut left) {
                let until = (self.time.now() + RESTORATION_SLICE * self.election).min(until);
                if !self.restore_machine(number, order, until).await {
                    left.push(number);
                }
            }
        }
        left
    }

    async fn restore_machine(&self, number: NodeNumber, order: Order, until: Duration) -> bool {
        if self.is_unusable(number) {
            self.replace_unusable(number, order, until).await
        } else if self.is_initial(number) {
            self.ensure_member(number, Arrival::Promoted, order, until).await
        } else {
            self.remove_and_wipe(number, order, until).await
        }
    }

    fn is_unusable(&self, number: NodeNumber) -> bool {
        self.state.lock().unusable.contains(&number)
    }

    fn is_initial(&self, number: NodeNumber) -> bool {
        number.0 <= self.initial_members
    }
}
