//! The expectations of a scenario: the things that must happen in a run, and the bounds that the run must stay within.
use detcd_history::outcome::ExpectedOutcome;

use super::{
    COUNT_MAX, DAY_MS,
    fault_entry::{FaultEntry, Timing},
};
use crate::{
    fields::{Fields, spelling},
    monitor::coverage::Coverage,
};

/// The default limit on how long a call may take while no fault is active. It is several times what a call takes with
/// the slowest disks and links of the scenarios, and half of the clients' timeout.
const LATENCY_MS: u64 = 500;

const EXACT_DOC: &str = "If true, the checker `quiet_cluster` counts round trips: once no fault has been active for a \
    while, a read or write of keys may take only the time that its messages and the disk explain. The latencies of the \
    network and of the disk must be constant, which means that each mean equals its minimum. A message between \
    members and an fsync may each take at most a 20th of the heartbeat interval. The scenario must have no packet \
    loss, no users and no raised `cluster.turn_us_mean`. Keep the load light, and the limits at their defaults.";

const OUTCOMES: [(&str, ExpectedOutcome); 3] = [
    ("converges", ExpectedOutcome::Converges),
    ("stops", ExpectedOutcome::Stops),
    ("refuses", ExpectedOutcome::Refuses),
];

/// The things that must happen in a run. A run without them proves nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Expect {
    pub outcome: ExpectedOutcome,
    /// The least number of acknowledged operations.
    pub acknowledged_min: u64,
    /// The least number of operations that are acknowledged while a fault is active, or while the cluster recovers from
    /// it.
    pub under_fault_min: u64,
    /// Names of faults that must have had an effect at least once.
    pub must_take_effect: Vec<String>,
    /// Names of node events that must have happened.
    pub must_observe: Vec<String>,
}

/// The bounds that the checkers of recovery, latency and failed calls use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bounds {
    /// The cluster must recover in this time once all faults are over.
    pub recovery_ms: u64,
    /// A call must be answered in this time while no fault is active.
    pub latency_ms: u64,
    /// The maximum number of calls that may fail. `None` allows any number.
    pub failed_calls: Option<u64>,
    /// Whether a call in a quiet cluster may take only the time that the scenario's delays explain.
    pub is_exact: bool,
}

impl Expect {
    /// Reads the expectations. `operations` is the number of calls that clients can make, which is 0 if programs run in
    /// their place.
    pub(super) fn read(
        fields: &mut Fields,
        faults: &[FaultEntry],
        operations: u64,
        run_ms: u64,
        has_members: bool,
    ) -> Expect {
        let outcome = Expect::read_outcome(fields, faults);
        let is_harmed = faults.iter().any(|entry| !entry.fault.properties().is_harmless);
        let under_default = if is_harmed { under_fault_default(faults, operations, run_ms) } else { 0 };
        let faults: Vec<_> = faults.iter().map(|fault| fault.name.clone()).collect();
        let doc = "The cluster must acknowledge at least this many calls in the whole run. The default is a third of \
                   the calls that the clients make, or 1 in a scenario with programs. Only a scenario with programs \
                   can set it to 0, which suits programs that never call the cluster. Without members it is 0.";
        let default = if has_members { (operations / 3).max(1) } else { 0 };
        let acknowledged_min = fields.optional_number("acknowledged_min", doc, 0..=COUNT_MAX, None).unwrap_or(default);
        if !has_members && acknowledged_min > 0 {
            fields.wrong("acknowledged_min", "this scenario has no members that could acknowledge a call; expected 0");
        } else if has_members && operations > 0 && acknowledged_min == 0 {
            fields.wrong("acknowledged_min", "expected at least 1; only a scenario with programs may have 0");
        } else if operations > 0 && acknowledged_min > operations {
            let expected =
                format!("clients make {operations} calls in all; expected less, or more workload.ops_per_second");
            fields.wrong("acknowledged_min", expected);
        }
        let doc = "The cluster must acknowledge at least this many calls while a fault is active or the cluster \
                   recovers from one. After a fault, the cluster counts as recovering until a write succeeds, and then \
                   for one more election timeout.\n\n\
                   The default is a sixtieth of the calls that the clients make. If all faults have `at_ms`, the \
                   default is at most a tenth of the calls made during those faults. It is 0 if the scenario has \
                   programs, has no faults, or has only trials.";
        let under_fault_min =
            fields.optional_number("under_fault_min", doc, 0..=COUNT_MAX, None).unwrap_or(under_default);
        if !is_harmed && under_fault_min > 0 {
            fields.wrong("under_fault_min", "the scenario has no faults; expected 0");
        }
        let doc = "Each fault with one of these names must have an effect at least once. For example, a partition has \
                   an effect if it holds back traffic. By default all faults must have an effect.";
        let must_take_effect = fields.texts("must_take_effect", doc);
        for name in must_take_effect.iter().flatten().filter(|name| !faults.contains(name)) {
            let some = if faults.is_empty() { "expected nothing".into() } else { spelling::advice(name, &faults) };
            fields.wrong("must_take_effect", format!("there is no fault {name:?}; {some}"));
        }
        let name_in_reports = |entry: String| super::schedule::PlannedId::first_of(&entry).name;
        let doc = "Each of these events must happen on some member at least once. You can name any event that `when` \
                   accepts, except `fsync`. You can also name a rare branch, such as `ProposalDropped`, as the report \
                   of a sweep lists them. By default no event is required.";
        let must_observe = fields.texts("must_observe", doc).unwrap_or_default();
        let events = Vec::from_iter(Coverage::names());
        for name in must_observe.iter().filter(|name| !events.contains(name)) {
            let expected = format!("there is no event {name:?}; {}", spelling::advice(name, &events));
            fields.wrong("must_observe", expected);
        }
        Expect {
            outcome,
            acknowledged_min,
            under_fault_min,
            must_take_effect: must_take_effect.unwrap_or(faults).into_iter().map(name_in_reports).collect(),
            must_observe,
        }
    }

    /// Reads the expected outcome, and checks it against the faults. An outcome other than `converges` needs a fault
    /// with `keep_quorum = false`. If such a fault may destroy data, the outcome must be `refuses`.
    fn read_outcome(fields: &mut Fields, faults: &[FaultEntry]) -> ExpectedOutcome {
        let doc = "This is how the run must end. `stops` and `refuses` need a fault with `keep_quorum = false`.\n\n\
                   - `converges`: The cluster recovers.\n\
                   - `stops`: The cluster loses its quorum because disks fail, and recovers once the disks work \
                   again.\n\
                   - `refuses`: The cluster loses its quorum for good, because members refuse to start from damaged \
                   disks.";
        let outcome = fields.choice("outcome", doc, &OUTCOMES, ExpectedOutcome::Converges);
        let mut costly = faults.iter().filter(|fault| !fault.keep_quorum && fault.program.is_none());
        if outcome != ExpectedOutcome::Converges && costly.clone().next().is_none() {
            fields.wrong("outcome", "a quorum always remains; expected converges, or a fault with keep_quorum = false");
        }
        let may_destroy = |entry: &&FaultEntry| entry.fault.properties().may_destroy_data;
        if let Some(fault) = costly.find(may_destroy).filter(|_| outcome != ExpectedOutcome::Refuses) {
            let expected = format!("{} may destroy the data of a quorum; expected refuses", fault.name);
            fields.wrong("outcome", expected);
        }
        outcome
    }
}

/// The default for `under_fault_min`. It is a share of all calls of the run, but lower if the scenario has only a few
/// short faults at fixed times, because few calls overlap with those.
fn under_fault_default(faults: &[FaultEntry], operations: u64, run_ms: u64) -> u64 {
    let planned_ms = |entry: &FaultEntry| match &entry.timing {
        Timing::At(times) => times.len() as u64 * entry.duration_ms.min as u64,
        Timing::Every { .. } | Timing::When { .. } => run_ms,
    };
    let faulty_ms = faults.iter().map(planned_ms).sum::<u64>().min(run_ms);
    let meanwhile = operations.saturating_mul(faulty_ms) / run_ms;
    (operations / 60).min(meanwhile / 10).max(1).min(operations)
}

impl Bounds {
    pub(super) fn read(fields: &mut Fields, recovery_phase_ms: u64) -> Bounds {
        let doc = "The cluster must recover within this time after the last fault has ended. The default is the value \
                   of `recovery_phase_ms`, which is also the maximum.";
        let recovery_ms = fields.optional_number("recovery_ms", doc, 1..=DAY_MS, None).unwrap_or(recovery_phase_ms);
        if recovery_ms > recovery_phase_ms {
            fields.wrong("recovery_ms", format!("expected at most recovery_phase_ms = {recovery_phase_ms}"));
        }
        let doc = "While no fault is active, each call must be answered within this time. Time spent on resending \
                   lost TCP segments does not count.";
        Bounds {
            recovery_ms,
            latency_ms: fields.number("latency_ms", doc, 1..=DAY_MS, LATENCY_MS),
            failed_calls: {
                let doc = "The run fails if more than this many calls fail or get no answer. By default there is no \
                           limit. Correct refusals, such as `key not found`, do not count. Neither do errors after \
                           which etcd's clients retry by themselves: the call was not sent for lack of a connection, \
                           a read got `Unavailable`, or the client must log in again.";
                fields.optional_number("failed_calls", doc, 0..=COUNT_MAX, None)
            },
            is_exact: fields.flag("exact", EXACT_DOC, false),
        }
    }
}
