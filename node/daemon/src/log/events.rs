//! Logs the node events that matter to an operator. Messages that tools search for have the same wording as in etcd's
//! log.
use std::{collections::BTreeSet, io};

use detcd_node::{
    event::{NodeEvent, Role},
    runtime::host::{BoxFuture, Memory, Probe, ProcessStats, Profile},
};
use detcd_os::{cgroups, memory, process_stats, profile};
use sd_notify::NotifyState;
use tracing::{error, info, warn};

pub struct EventLog {
    quorum: std::sync::Mutex<Quorum>,
    has_profiles: bool,
}

impl EventLog {
    pub fn new(has_profiles: bool) -> EventLog {
        EventLog { quorum: std::sync::Mutex::default(), has_profiles }
    }
}

impl Probe for EventLog {
    fn note(&self, event: NodeEvent) {
        match event {
            NodeEvent::Recovered { term, commit, last, .. } => info!(%term, %commit, %last, "starting member"),
            NodeEvent::RoleChanged { role: Role::Leader, term, .. } => info!(%term, "became leader"),
            NodeEvent::RoleChanged { role: Role::Follower, term, leader: Some(leader) } => {
                info!(%term, %leader, "following a leader");
            }
            NodeEvent::PeerConnected { peer } => {
                info!(%peer, "peer became active");
                info!("remote-peer-id" = %peer, "established TCP streaming connection with remote peer");
            }
            NodeEvent::PeerLost { peer } => warn!(%peer, "peer became inactive"),
            NodeEvent::SegmentStarted { sequence, first } => info!(sequence, %first, "created a new WAL segment"),
            NodeEvent::CheckpointDone { index } => info!(%index, "saved snapshot"),
            NodeEvent::SegmentRemoved { sequence } => info!(sequence, "purged a WAL segment"),
            NodeEvent::SnapshotSent { to, index } => info!(%to, %index, "sending database snapshot"),
            NodeEvent::SnapshotReported { to, delivered: true } => info!(%to, "sent database snapshot"),
            NodeEvent::SnapshotInstalled { index, revision, .. } => info!(%index, %revision, "applied snapshot"),
            NodeEvent::ConfChangeApplied { index, ref voters, ref learners, valid: true } => {
                info!(%index, ?voters, ?learners, "applied a configuration change");
            }
            NodeEvent::LeaderTransferStarted { to } => info!(%to, "leadership transfer starting"),
            NodeEvent::Removed => warn!("the member has been permanently removed from the cluster"),
            NodeEvent::DiskStalled { stalled_ms } => {
                error!(stalled_ms, "the disk does not respond; gave up leadership")
            }
            NodeEvent::Serving => {
                memory::end_huge_pages();
                info!("ready to serve client requests");
                // Tell systemd that the member is ready, so that it starts the dependent units. Outside systemd this
                // does nothing.
                if let Err(error) = sd_notify::notify(&[NotifyState::Ready]) {
                    warn!(%error, "cannot tell systemd that this member is ready");
                }
            }
            // Failures are not logged here, because the process prints the reason just before it exits.
            _ => {}
        }
        // Take the lock only for events that affect the quorum. Other events are frequent, and must not wait for it.
        if Quorum::depends_on(&event) {
            let notices = self.quorum.lock().expect("no holder of the lock panics").observe(&event);
            notices.into_iter().for_each(Notice::log);
        }
    }

    fn process_stats(&self) -> Option<ProcessStats> {
        process_stats::read().ok()
    }

    fn follows_entries(&self) -> bool {
        false
    }

    fn memory(&self) -> Option<Memory> {
        cgroups::memory()
    }

    fn profile(&self, kind: Profile) -> Option<BoxFuture<'static, io::Result<Vec<u8>>>> {
        self.has_profiles.then(|| Box::pin(profile::take(kind)) as BoxFuture<'static, _>)
    }
}

/// This member's knowledge of the leader and the voters, which is used to report a missing quorum.
#[derive(Default)]
struct Quorum {
    voters: BTreeSet<u64>,
    /// Peers from which this member receives a stream.
    peers: BTreeSet<u64>,
    has_leader: bool,
    /// Whether `NoQuorum` has been reported since this member last had a leader.
    is_reported: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Notice {
    LostLeader,
    /// An election timeout has passed without a leader, and too few voters are connected. `connected` includes this
    /// member.
    NoQuorum {
        voters: usize,
        connected: usize,
        quorum: usize,
    },
}

impl Notice {
    fn log(self) {
        match self {
            Notice::LostLeader => info!("lost the leader"),
            Notice::NoQuorum { voters, connected, quorum } => {
                let text = "no leader can be elected, because a quorum of the voters must be running and connected";
                warn!(voters, connected, quorum, "{text}");
            }
        }
    }
}

impl Quorum {
    fn depends_on(event: &NodeEvent) -> bool {
        use NodeEvent::*;
        matches!(
            event,
            Recovered { .. }
                | RoleChanged { .. }
                | ConfChangeApplied { .. }
                | SnapshotInstalled { .. }
                | PeerConnected { .. }
                | PeerLost { .. }
        )
    }

    fn observe(&mut self, event: &NodeEvent) -> Vec<Notice> {
        match event {
            NodeEvent::Recovered { members, .. } | NodeEvent::SnapshotInstalled { members, .. } => {
                self.voters = members.voters.iter().map(|id| id.0).collect();
            }
            NodeEvent::ConfChangeApplied { voters, .. } => self.voters = voters.iter().map(|id| id.0).collect(),
            NodeEvent::PeerConnected { peer } => drop(self.peers.insert(peer.0)),
            NodeEvent::PeerLost { peer } => drop(self.peers.remove(&peer.0)),
            NodeEvent::RoleChanged { role, leader, .. } => return self.role_changed(*role, leader.is_some()),
            _ => {}
        }
        Vec::new()
    }

    fn role_changed(&mut self, role: Role, has_leader: bool) -> Vec<Notice> {
        let had_leader = std::mem::replace(&mut self.has_leader, has_leader);
        if has_leader {
            self.is_reported = false;
            return Vec::new();
        }
        let mut notices = if had_leader { vec![Notice::LostLeader] } else { Vec::new() };
        let (voters, quorum) = (self.voters.len(), self.voters.len() / 2 + 1);
        let connected = 1 + self.peers.intersection(&self.voters).count();
        // A member becomes a pre-candidate when it has heard of no leader for an election timeout.
        if role == Role::PreCandidate && connected < quorum && !self.is_reported {
            self.is_reported = true;
            notices.push(Notice::NoQuorum { voters, connected, quorum });
        }
        notices
    }
}

#[cfg(test)]
mod tests {
    use detcd_core::types::{Index, MemberId, Term};

    use super::*;

    #[test]
    fn a_missing_quorum_is_reported_once_until_there_is_a_leader() {
        let role = |role, leader| NodeEvent::RoleChanged { role, term: Term(1), leader: MemberId::unless_zero(leader) };
        let voters = [1, 2, 3].map(MemberId).to_vec();
        let members = NodeEvent::ConfChangeApplied { index: Index(3), voters, learners: Vec::new(), valid: true };
        let (connected, lost) =
            (NodeEvent::PeerConnected { peer: MemberId(2) }, NodeEvent::PeerLost { peer: MemberId(2) });
        let no_quorum = Notice::NoQuorum { voters: 3, connected: 1, quorum: 2 };
        let mut quorum = Quorum::default();
        for (event, expected) in [
            (members, vec![]),
            (role(Role::Follower, 0), vec![]), // A new cluster has not lost a leader.
            (role(Role::PreCandidate, 0), vec![no_quorum]),
            (role(Role::PreCandidate, 0), vec![]),
            (connected, vec![]),
            (role(Role::Follower, 2), vec![]),
            (role(Role::PreCandidate, 0), vec![Notice::LostLeader]),
            (role(Role::Follower, 2), vec![]),
            (lost, vec![]),
            (role(Role::PreCandidate, 0), vec![Notice::LostLeader, no_quorum]),
        ] {
            assert_eq!(quorum.observe(&event), expected, "{event:?}");
        }
    }
}
