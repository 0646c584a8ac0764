//! These tests take the history of a real run, and alter either one field of a response or one write of a member. The
//! checkers must notice the change.
use std::{sync::LazyLock, time::Duration};

use detcd_engine::runner::{self, Plan};
use detcd_history::{Alarm, AlarmKind, Answer, Body, Event, Maintenance, Outcome, Request, Stamped};
use detcd_oracle::checkers::{self, CheckerConfig, Checkers, Retention, Verdict};
use detcd_sim_core::{run::options::checker_config, scenario::Scenario};

const SCENARIO: &str = "claim = 'Clients use the whole API.'
run_ms = 8_000
recovery_phase_ms = 6_000
cluster = { heartbeat_ms = 20, election_ms = 200, upkeep.retention_ms = 1_000 }
workload = { watchers = 0, timeout_ms = 1_000, mix = { lease = 25, contest = 60, maintenance = 60, rare = 30 } }";
/// An alarm that no client raises.
const ALARM: Alarm = Alarm { kind: AlarmKind::NoSpace, member: 9 };

static RUN: LazyLock<(CheckerConfig, Vec<Stamped>)> = LazyLock::new(|| {
    let plan = Plan::new(Scenario::parse("the scenario", SCENARIO).unwrap(), 1);
    let run = runner::run(&plan, &|_| {});
    assert!(run.checkers.iter().all(|(_, verdict)| matches!(verdict, Verdict::Holds { .. })), "{:#?}", run.checkers);
    (checker_config(&plan.scenario), run.history)
});

#[track_caller]
fn assert_violated(checker: &str, config: &CheckerConfig, history: &[Stamped]) {
    let mut checkers = Checkers::new(checkers::all(config).into_iter().filter(|(name, _)| *name == checker).collect());
    history.iter().for_each(|event| checkers.observe(event));
    let verdicts = checkers.finish();
    assert!(matches!(verdicts[..], [(_, Verdict::Violated(_))]), "{verdicts:#?}");
}

/// Applies `$change` to the first event of the recorded run that matches `$event`, and asserts that `$checker` then
/// reports a violation.
macro_rules! event_breaks {
    ($checker:literal, $event:pat $(if $guard:expr)? => $change:expr) => {{
        let (config, mut history) = RUN.clone();
        let is_changed = history.iter_mut().any(|stamped| match &mut stamped.event {
            $event $(if $guard)? => {
                $change;
                true
            }
            _ => false,
        });
        assert!(is_changed, "the run has no such event");
        assert_violated($checker, &config, &history);
    }};
}

macro_rules! body_breaks {
    ($checker:literal, $body:pat => $change:expr) => {
        event_breaks!($checker, Event::Return { outcome: Outcome::Ok(Answer { body: $body, .. }), .. } => $change)
    };
}

#[test]
fn wrong_headers_and_errors_are_found() {
    event_breaks!("answers", Event::Return { outcome: Outcome::Ok(it), .. } if it.term > 0 => it.term += 9);
    event_breaks!("answers", Event::Return { outcome: Outcome::Ok(it), .. } if it.term > 0 => it.member ^= 1);
    event_breaks!("answers", Event::Return { outcome: Outcome::Failed(error), .. } if error.starts_with("OutOfRange") =>
        *error = error.replace("OutOfRange", "NotFound"));
    event_breaks!("answers", Event::Return { outcome: it @ Outcome::Ok(Answer { body: Body::Leases(_), .. }), .. } =>
        *it = Outcome::Failed("NotFound: etcdserver: requested lease not found".into()));
}

#[test]
fn wrong_answers_to_operators_are_found() {
    body_breaks!("answers", Body::Status { raft, .. } => raft.committed += 100);
    body_breaks!("answers", Body::Status { raft, .. } => raft.leader = Some(1));
    body_breaks!("answers", Body::Status { is_learner, .. } => *is_learner = true);
    body_breaks!("answers", Body::Status { errors, .. } => errors.push("trouble".into()));
    body_breaks!("answers", Body::Members { learners, .. } => learners.push(1));
    body_breaks!("answers", Body::Alarms(alarms) => alarms.push(ALARM));
    body_breaks!("answers", Body::HashKv { hash, .. } => *hash ^= 1);
    body_breaks!("answers", Body::Snapshot { content, .. } => content.0 ^= 1);
    body_breaks!("answers", Body::Snapshot { leases, .. } => leases.push((1, 1)));
    body_breaks!("answers", Body::Page { status, .. } => *status = 503);
}

#[test]
fn wrong_answers_about_leases_are_found() {
    body_breaks!("strict_serializability", Body::Grant { ttl, .. } => *ttl += 1);
    body_breaks!("answers", Body::Renew { ttl } => *ttl += 9);
    body_breaks!("answers", Body::Leases(leases) => leases.push(1));
    body_breaks!("answers", Body::TimeToLive { granted: 1.., keys, .. } => keys.push("x".into()));
    body_breaks!("leases", Body::TimeToLive { granted: 1..=5, left, .. } => *left = 7);
    body_breaks!("leases", Body::TimeToLive { granted: 3..=5, left: left @ 2.., .. } => *left = 0);
}

#[test]
fn wrong_holders_and_leaders_are_found() {
    body_breaks!("contests", Body::Lock { key } => *key = "job/1".into());
    body_breaks!("contests", Body::Campaign { created, .. } => *created -= 1);
    body_breaks!("contests", Body::Observed(leaders) => leaders[0].1.value = "x".into());
    body_breaks!("answers", Body::Leader(leader) => leader.value = "x".into());
    event_breaks!("contests", Event::Return { outcome: it @ Outcome::Ok(Answer { body: Body::Lock { .. }, .. }), .. } =>
        *it = Outcome::Failed("Unknown: mutex: session is expired".into()));
}

#[test]
fn writes_without_a_reason_are_found() {
    event_breaks!("own_writes", Event::OwnWrite { write: Request::Compact(compact), .. } => compact.revision += 40);
    event_breaks!("own_writes", Event::OwnWrite { write: Request::Txn(txn), .. } => txn.success.clear());
    event_breaks!("own_writes", Event::OwnWrite { write, .. } => *write = Request::Maintenance(Maintenance::Raise(ALARM)));
}

#[test]
fn a_leader_that_does_not_keep_to_its_retention_is_found() {
    let (config, history) = &*RUN;
    let longer = Retention::Time(Duration::from_secs(2));
    for retention in [None, Some(longer), Some(Retention::Revisions(1_000))] {
        assert_violated("own_writes", &CheckerConfig { retention, ..*config }, history);
    }
    // Cut the history off at the first compaction, and keep only the changes of phase after it. The checker must notice
    // that the compaction is missing.
    let compacts = |event: &Event| {
        matches!(
            event,
            Event::OwnWrite { write: Request::Compact(_), .. } | Event::Call { request: Request::Compact(_), .. }
        )
    };
    let first = history.iter().position(|stamped| compacts(&stamped.event)).unwrap();
    let is_kept = |stamped: &&Stamped| stamped.sequence < first as u64 || matches!(stamped.event, Event::Phase(_));
    assert_violated("own_writes", config, &Vec::from_iter(history.iter().filter(is_kept).cloned()));
}

#[test]
#[cfg_attr(quick, ignore = "takes long: run cargo xtask test")]
fn answers_of_another_cluster_are_found_unless_the_history_explains_them() {
    let text = include_str!("../../scenarios/membership/added-with-flags-of-new-cluster-alone.toml");
    let plan = Plan::new(Scenario::parse("the scenario", text).unwrap(), 1);
    let mut run = runner::run(&plan, &|_| {});
    assert!(run.checkers.iter().all(|(_, verdict)| matches!(verdict, Verdict::Holds { .. })), "{:#?}", run.checkers);
    run.history.retain(|stamped| !matches!(stamped.event, Event::OwnCluster { .. }));
    assert_violated("answers", &checker_config(&plan.scenario), &run.history);
}
