//! The checkers: each one checks a guarantee of the store against the history of a run.
//!
//! Each module here is one checker, named after it. `shared/` has what several checkers need: what a checker is and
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

use detcd_history::{Stamped, outcome::ExpectedOutcome};

use self::shared::finding::{Counts, Stop};
pub use self::shared::{
    config::{CheckerConfig, Delays, Retention},
    finding::{CHECKED, Checker, Finding, NOTHING, Verdict, Violation},
    log_replay::{AppliedEntry, AppliedWrite, LogReplay},
};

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
