//! The checkers for real processes see only the clients' events. These tests show that this is enough to find bugs.
use std::time::Duration;

use detcd_engine::runner::{self, Plan};
use detcd_history::{Answer, Body, Event, Outcome, Stamped, Watched};
use detcd_oracle::checkers::{self, Checkers, Verdict};
use detcd_sim_core::{injected_bugs::InjectedBug, scenario::Scenario};

const SCENARIO: &str = "claim = 'Nothing.'
    world = 'fast'
    run_ms = 20_000
    workload.mix = { lease = 0 }
    faults = [{ kind = 'partition', on = 'leader', every_ms = 6_000, duration_ms = 3_000 }]";

fn history(bug: Option<InjectedBug>) -> Vec<Stamped> {
    let plan = Plan { bug, ..Plan::new(Scenario::parse("test", SCENARIO).unwrap(), 2) };
    runner::run(&plan, &|_: Duration| {}).history
}

/// Runs the checkers that are meant for real processes on a simulated run, giving them only the clients' events.
/// Returns the names of those that report a violation.
fn violated(history: &[Stamped]) -> Vec<&'static str> {
    let mut checkers = Checkers::new(checkers::of_clients());
    history.iter().filter(|it| !matches!(it.event, Event::Node { .. })).for_each(|event| checkers.observe(event));
    let is_wrong = |(_, verdict): &(&str, Verdict)| !matches!(verdict, Verdict::Holds { checked: 1.., .. });
    checkers.finish().into_iter().filter(is_wrong).map(|(name, _)| name).collect()
}

#[test]
fn clients_alone_show_nothing_without_a_bug() {
    assert_eq!(violated(&history(None)), [""; 0]);
}

#[test]
fn clients_alone_show_stale_read() {
    assert_eq!(violated(&history(Some(InjectedBug::StaleRead))), ["key_linearizability", "revisions"]);
}

#[test]
fn clients_alone_show_wrong_revision() {
    assert!(violated(&history(Some(InjectedBug::WrongRevision))).contains(&"revisions"));
}

#[test]
fn clients_alone_show_lost_watch_update() {
    assert!(violated(&history(Some(InjectedBug::LostWatchUpdate))).contains(&"revisions"));
}

#[test]
fn clients_alone_show_duplicate_watch_update() {
    assert!(violated(&history(Some(InjectedBug::DuplicateWatchUpdate))).contains(&"revisions"));
}

#[test]
fn clients_alone_show_altered_entry() {
    assert!(violated(&history(Some(InjectedBug::AlteredEntry))).contains(&"revisions"));
}

#[test]
fn a_watch_must_not_miss_deletions_or_the_puts_of_transactions() {
    let good = history(None);
    let of_txn = |it: &Stamped| match &it.event {
        Event::Return { outcome: Outcome::Ok(Answer { revision, body: Body::Txn { responses, .. }, .. }), .. } => {
            responses.iter().any(|answer| matches!(answer.body, Body::Put { .. })).then_some(*revision)
        }
        _ => None,
    };
    let of_txns: Vec<_> = good.iter().filter_map(of_txn).collect();
    for misses_deletions in [true, false] {
        let mut history = good.clone();
        for it in &mut history {
            let Event::Watch { what: Watched::Events { events, .. }, .. } = &mut it.event else { continue };
            events.retain(|event| match misses_deletions {
                true => !event.deleted,
                false => event.deleted || !of_txns.contains(&event.kv.modified),
            });
        }
        assert_eq!(violated(&history), ["revisions"], "{misses_deletions}");
    }
}
