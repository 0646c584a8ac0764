//! Logs the limits that peers have hit. The core does no logging, and only counts how often it has reached each limit.
use std::time::Duration;

use detcd_core::rare::{self, Rare};

/// How often the limit counters are checked. Each limit is logged at most once per interval.
const INTERVAL: Duration = Duration::from_secs(5);

const LIMITS: [(Rare, &str); 8] = [
    (
        Rare::AppendDropped,
        "dropped entries of the leader, because too many wait for this member's disk; check the disk",
    ),
    (
        Rare::ProposalDropped,
        "dropped writes, because too many wait or no leader takes them; their clients get a timeout",
    ),
    (
        Rare::ReadIndexDropped,
        "dropped reads of peers, because too many wait for this leader's first commit; the peers repeat them",
    ),
    (
        Rare::PeerMessageRefused,
        "dropped raft messages that are too large or of an unknown kind; a member that runs etcd may have \
         accepted a write above 64 MiB",
    ),
    (Rare::PeerQueueFull, "dropped raft messages, because too many wait for a peer; check that peer and the network"),
    (Rare::PeerStreamStuck, "closed the stream to a peer that takes nothing; check that peer and the network"),
    (
        Rare::PeerRequestRefused,
        "refused requests of peers about leases, because too many requests wait; the peers repeat them",
    ),
    (
        Rare::RemoteIgnored,
        "ignored peers that are no members, because there are too many; stop what is left of older clusters",
    ),
];

/// Periodically logs the limits that were hit since the previous check, for as long as the process runs.
pub async fn run() {
    let mut logged = [0; LIMITS.len()];
    loop {
        tokio::time::sleep(INTERVAL).await;
        for ((limit, text), logged) in LIMITS.iter().zip(&mut logged) {
            let times = rare::count(*limit) - *logged;
            if times > 0 {
                *logged += times;
                tracing::warn!(times, "{text}");
            }
        }
    }
}
