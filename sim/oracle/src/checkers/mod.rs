//! The checkers: each one checks a guarantee of the store against the history of a run.
//!
//! Each file here is one checker and is named after it. `shared/` has what several checkers need: what a checker is and
//! what it can find, the replay of the log on the model, the logs of the members, the current membership. The checkers
//! are grouped by the evidence that they use:
//!
//! - The answers to clients: `key_linearizability`, `strict_serializability`, `serializable_reads`, `leases`, `watch`,
//!   `watch_progress`, `contests`, `answers`, `access`.
//! - What the nodes report of their own logs, disks and elections: `durability`, `state_machine_safety`,
//!   `log_matching`, `election_safety`, `raft_rules`, `quorums`, `preconditions`, `membership`, `own_writes`, `queues`.
//! - The answers to other clients, if the members are real processes: `revisions`.
//! - The experiments that faults run beside the cluster: `trials`, `copies`.
//! - Timing: `bounded_latency`, `quiet_cluster`, `handovers`, `planned_changes`, `timers`, `connections`,
//!   `checkpoints`, `availability`, `recovery`, `failed_calls`. In a scenario that breaks the cluster on purpose,
//!   `expected_outage` runs.
//!
//! The tests show that each checker can fail: they change one event of a correct history and expect a violation.
//!
//! This module may use `describe` and `model`.
mod access;
mod answers;
mod availability;
mod bounded_latency;
mod checkpoints;
mod connections;
mod contests;
mod copies;
mod durability;
pub(crate) mod election_safety;
mod expected_outage;
mod failed_calls;
mod handovers;
mod key_linearizability;
mod leases;
mod log_matching;
mod membership;
mod own_writes;
mod planned_changes;
mod preconditions;
mod queues;
mod quiet_cluster;
mod quorums;
mod raft_rules;
mod recovery;
mod revisions;
mod serializable_reads;
mod shared;
mod state_machine_safety;
mod strict_serializability;
#[cfg(test)]
mod tests;
mod timers;
mod trials;
mod watch;
mod watch_progress;

use std::time::Duration;

use detcd_history::{Stamped, node::Limits, outcome::ExpectedOutcome};

use self::shared::finding::{Counts, Stop};
pub use self::shared::{
    finding::{CHECKED, Checker, Finding, NOTHING, Verdict, Violation},
    log_replay::{AppliedEntry, AppliedWrite, LogReplay},
};
use crate::model::Model;

/// The settings of a run that the checkers need.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CheckerConfig {
    /// The number of initial members. All of them are voters.
    pub nodes: usize,
    /// The cluster must recover within this many simulated milliseconds after the faults end.
    pub recovery_bound_ms: u64,
    /// Without faults, a call must return within this many simulated milliseconds.
    pub latency_bound_ms: u64,
    /// The maximum number of calls that may fail. `None` if there is no limit.
    pub failed_calls_max: Option<u64>,
    pub delays: Delays,
    /// Whether the delays are constant, and calls must take no longer than the delays explain.
    pub is_exact: bool,
    /// The most bytes that the clients' unanswered writes may have together.
    pub load_bytes: u64,
    pub limits: Limits,
    pub election_ms: u64,
    pub heartbeat_ms: u64,
    pub watch_progress_ms: u64,
    /// The amount of history that the leader keeps when it compacts. `None` if it does not compact.
    pub retention: Option<Retention>,
    /// Whether the data may reach the quota.
    pub has_quota: bool,
    /// Whether the scenario makes queues so short that a healthy member rejects requests.
    pub has_short_queues: bool,
    /// Whether the members are complete nodes with gRPC services. This is false in the fast world, which simulates only
    /// each node's core.
    pub has_services: bool,
    /// Whether clients take locks or campaign in elections.
    pub has_locks: bool,
    /// Whether the scenario starts copies of members' disks.
    pub has_copies: bool,
    /// Whether clients turn access control on.
    pub has_users: bool,
    /// Whether tokens are JWTs.
    pub signs_tokens: bool,
    /// Whether members ask for pre-votes before an election.
    pub pre_vote: bool,
    pub learners_max: usize,
    /// Whether each process gets its own random flags. If so, some members may ask for pre-votes although `pre_vote` is
    /// off.
    pub varies_flags: bool,
    /// Whether some processes run an earlier release. Such a process reports fewer events, and does not follow some
    /// rules that were introduced later.
    pub has_earlier_release: bool,
    /// The way in which the scenario expects the run to end.
    pub expected_outcome: ExpectedOutcome,
}

/// The mean times that the simulated world takes while no fault is active, in nanoseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Delays {
    /// The latency from one member to another.
    pub peer_ns: u64,
    /// The latency from a client to a member.
    pub client_ns: u64,
    pub sync_ns: u64,
    /// The time of one turn of a member's event loop, and of one computation on another thread.
    pub processor_ns: u64,
}

impl Delays {
    /// The time that members may spend on one call, beside the time of its messages. A write may wait for the batch
    /// before it, for a new WAL segment and for the installation of a checkpoint, and each of them syncs several times.
    pub fn work_ns(&self) -> u64 {
        /// The time for the writes and the changes of directories between the syncs.
        const OTHER_IO_NS: u64 = 1_500_000;
        10 * (self.sync_ns + self.processor_ns) + OTHER_IO_NS
    }
}

/// The amount of history that the leader keeps when it compacts by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Retention {
    Time(Duration),
    Revisions(i64),
}

impl CheckerConfig {
    /// The longest that a member waits on a silent connection to a peer.
    fn peer_silence_ms(&self) -> u64 {
        self.limits.peer_read_timeout_ms.max(self.limits.peer_connect_timeout_ms + self.election_ms)
    }

    /// Whether a cluster without faults meets every timeout of its members with room to spare, and all members follow
    /// today's rules. The delays of the world vary exponentially, so they must be far below the election timeout. A
    /// round trip must also fit into a heartbeat interval.
    fn is_orderly(&self) -> bool {
        let Delays { peer_ns, sync_ns, processor_ns, .. } = self.delays;
        let is_fast = 25 * peer_ns.max(sync_ns).max(processor_ns) <= self.election_ms * 1_000_000
            && 2 * peer_ns <= self.heartbeat_ms * 1_000_000;
        let has_patience = self.limits.peer_read_timeout_ms >= self.election_ms;
        (self.is_exact || is_fast && has_patience) && self.has_services && !self.has_earlier_release
    }

    /// Whether the scenario has lowered no limit in a way that makes calls queue for each other.
    fn has_full_speed(&self) -> bool {
        let bytes = |it: &Limits| [it.append_bytes_max, it.uncommitted_bytes_max, it.pending_writes_bytes_max];
        let work = |it: &Limits| [it.step_work_max, it.parallel_write_work_max, it.inline_range_keys_max];
        let counts = |it: &Limits| [it.appends_in_flight_max, it.deferred_proposals_max, it.pending_read_index_max];
        let all = |it: &Limits| (bytes(it), work(it), counts(it));
        all(&self.limits) == all(&Limits::DEFAULT) && !self.has_short_queues
    }

    /// The time after a fault in which members replace their silent connections to each other.
    fn reconnection_ms(&self) -> u64 {
        self.peer_silence_ms() + self.limits.peer_redial_ms + 2 * self.election_ms
    }

    fn model(&self) -> Model {
        Model::new(self.heartbeat_ms, self.election_ms)
    }
}

/// A function that creates a checker, or returns `None` if the scenario does not expect that checker's guarantee to
/// hold.
type Make = fn(&CheckerConfig) -> Option<Box<dyn Checker>>;

/// Every checker by its name. Reports, rows of sweeps and `docs/reference/guarantees.md` use these names, so they do
/// not change.
///
/// Reports show violations in the order of this list. The list begins with the most convincing evidence: a value that a
/// client read and that no correct store returns. Contradictions in the log, which only an expert can judge, come
/// later.
pub const CHECKERS: [(&str, Make); 32] = [
    ("strict_serializability", |config| make(strict_serializability::StrictSerializability::new(config))),
    ("key_linearizability", |_| make(key_linearizability::KeyLinearizability::default())),
    ("serializable_reads", |config| make(serializable_reads::SerializableReads::new(config.has_services))),
    ("leases", |config| make(leases::Leases::new(config))),
    ("watch", |config| make(watch::Watch::new(config))),
    ("watch_progress", |config| make(watch_progress::WatchProgress::new(config))),
    ("contests", |config| make(contests::Contests::new(config.has_quota)).filter(|_| config.has_locks)),
    ("answers", |config| make(answers::Answers::new(config))),
    ("access", |config| make(access::Access::new(config)).filter(|_| config.has_users)),
    ("own_writes", |config| make(own_writes::OwnWrites::new(config))),
    ("trials", |_| make(trials::Trials)),
    ("copies", |config| make(copies::Copies::new(config)).filter(|_| config.has_copies)),
    ("durability", |_| make(durability::Durability::default())),
    ("state_machine_safety", |config| make(state_machine_safety::StateMachineSafety::new(config))),
    ("log_matching", |_| make(log_matching::LogMatching::default())),
    ("election_safety", |_| make(election_safety::ElectionSafety::default())),
    ("raft_rules", |config| make(raft_rules::RaftRules::new(config))),
    ("quorums", |config| make(quorums::Quorums::new(config))),
    ("preconditions", |config| make(preconditions::Preconditions::default()).filter(|_| !config.has_earlier_release)),
    ("membership", |config| make(membership::Membership::new(config))),
    ("queues", |config| make(queues::Queues(config.limits))),
    ("bounded_latency", |config| make(bounded_latency::BoundedLatency::new(config))),
    ("quiet_cluster", |config| make(quiet_cluster::QuietCluster::new(config)).filter(|_| config.is_orderly())),
    ("handovers", |config| make(handovers::Handovers::new(config)).filter(|_| config.is_orderly())),
    ("planned_changes", |config| {
        let applies = config.is_orderly() && config.has_full_speed() && config.pre_vote;
        make(planned_changes::PlannedChanges::new(config)).filter(|_| applies)
    }),
    ("timers", |config| make(timers::Timers::new(config)).filter(|_| !config.has_earlier_release)),
    ("connections", |config| make(connections::Connections::new(config)).filter(|_| config.is_orderly())),
    ("checkpoints", |config| make(checkpoints::Checkpoints::new(config))),
    ("availability", |config| match config.expected_outcome {
        ExpectedOutcome::Converges => make(availability::Availability::new(config)),
        _ => None,
    }),
    ("recovery", |config| match config.expected_outcome {
        ExpectedOutcome::Refuses => None,
        _ => make(recovery::Recovery::new(config.nodes, config.recovery_bound_ms)),
    }),
    ("failed_calls", |config| make(failed_calls::FailedCalls::new(config.failed_calls_max?))),
    ("expected_outage", |config| match config.expected_outcome {
        ExpectedOutcome::Converges => None,
        outcome => make(expected_outage::ExpectedOutage::new(outcome, config.election_ms)),
    }),
];

/// The checkers that are left out of the results if they had nothing to check. These checkers look only at events that
/// certain faults record, at messages that a member need not send, or at times without faults. A scenario that needs
/// those events must require them itself.
const OPTIONAL: [&str; 11] = [
    "watch_progress",
    "queues",
    "trials",
    "copies",
    "preconditions",
    "quiet_cluster",
    "handovers",
    "planned_changes",
    "timers",
    "connections",
    "checkpoints",
];

fn make(checker: impl Checker + 'static) -> Option<Box<dyn Checker>> {
    Some(Box::new(checker))
}

/// Creates the checkers for a run with this configuration.
pub fn all(config: &CheckerConfig) -> Vec<(&'static str, Box<dyn Checker>)> {
    CHECKERS.iter().filter_map(|(name, make)| Some((*name, make(config)?))).collect()
}

/// The checkers that work without knowing the clients' calls.
pub const OF_MEMBERS: [&str; 9] = [
    "trials",
    "durability",
    "state_machine_safety",
    "log_matching",
    "election_safety",
    "raft_rules",
    "quorums",
    "preconditions",
    "membership",
];

pub fn of_members(config: &CheckerConfig) -> Vec<(&'static str, Box<dyn Checker>)> {
    all(config).into_iter().filter(|(name, _)| OF_MEMBERS.contains(name)).collect()
}

/// Creates the checkers that need only what clients see.
pub fn of_clients() -> Vec<(&'static str, Box<dyn Checker>)> {
    vec![
        ("key_linearizability", Box::new(key_linearizability::KeyLinearizability::blind())),
        ("revisions", Box::<revisions::Revisions>::default()),
    ]
}

/// Creates `election_safety`, the only checker that works on a history that does not begin with the first log entry.
pub fn election_safety() -> (&'static str, Box<dyn Checker>) {
    ("election_safety", Box::<election_safety::ElectionSafety>::default())
}

/// Passes the events of a run to its checkers and keeps what they find.
pub struct Checkers {
    checkers: Vec<Running>,
}

struct Running {
    name: &'static str,
    checker: Box<dyn Checker>,
    counts: Counts,
    /// The reason why the checker has stopped. A checker that has stopped is not called again.
    stopped: Option<Stop>,
}

impl Checkers {
    pub fn new(checkers: Vec<(&'static str, Box<dyn Checker>)>) -> Checkers {
        let running = |(name, checker)| Running { name, checker, counts: NOTHING, stopped: None };
        Checkers { checkers: checkers.into_iter().map(running).collect() }
    }

    pub fn observe(&mut self, event: &Stamped) {
        self.checkers.iter_mut().for_each(|running| running.run(Some(event.sequence), |it| it.observe(event)));
    }

    /// Returns each checker's name and its verdict so far.
    pub fn so_far(&self) -> Vec<(&'static str, Verdict)> {
        let is_idle = |(name, verdict): &(&str, Verdict)| {
            OPTIONAL.contains(name) && matches!(verdict, Verdict::Holds { checked: 0, .. })
        };
        self.checkers.iter().map(|running| (running.name, running.verdict())).filter(|row| !is_idle(row)).collect()
    }

    /// Ends the run. Returns what each checker found, by its name.
    pub fn finish(&mut self) -> Vec<(&'static str, Verdict)> {
        self.checkers.iter_mut().for_each(|running| running.run(None, |checker| checker.finish()));
        self.so_far()
    }
}

impl Running {
    /// Calls the checker, unless it has stopped. `event` is the number of the current event.
    fn run(&mut self, event: Option<u64>, call: impl FnOnce(&mut dyn Checker) -> Finding) {
        if self.stopped.is_some() {
            return;
        }
        match call(&mut *self.checker) {
            Ok(counts) => self.counts += counts,
            Err(Stop::Violation(violation)) => {
                let event = violation.event.or(event);
                self.stopped = Some(Stop::Violation(Box::new(Violation { event, ..*violation })));
            }
            Err(undecided) => self.stopped = Some(undecided),
        }
    }

    fn verdict(&self) -> Verdict {
        match self.stopped.clone() {
            None => Verdict::Holds { checked: self.counts.checked, undecided: self.counts.undecided },
            Some(Stop::Violation(violation)) => Verdict::Violated(*violation),
            Some(Stop::Undecided(why)) => Verdict::Undecided { why },
        }
    }
}
