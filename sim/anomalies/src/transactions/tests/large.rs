//! Long histories of a model of a database with ten clients.
use std::time::{Duration, Instant};

use fastrand::Rng;

use super::super::{Isolation, Step, Transaction, check_transactions};
use crate::call::{Atom, Call, Outcome};

const CLIENTS: usize = 10;
const ACTIVE_KEYS: usize = 10;
/// A key is replaced with a new one after so many appends, as in Elle's workload.
const APPENDS_PER_KEY: usize = 32;

#[derive(Clone, Copy, PartialEq)]
enum Database {
    Serial,
    /// Reads from the snapshot of the call, and refuses a commit if a key that it writes has changed since.
    Snapshots,
    /// Reads each key at any moment since the call, unless the transaction appends to it.
    ReadCommitted,
}

fn run(database: Database, transactions: usize) -> Vec<Call<Transaction>> {
    let mut rng = Rng::with_seed(1);
    let mut lists: Vec<Vec<(u64, Atom)>> = vec![Vec::new(); ACTIVE_KEYS];
    let mut active = Vec::from_iter(0..ACTIVE_KEYS);
    let mut open = [0; CLIENTS];
    let mut history = Vec::new();
    for now in (1..=transactions as u64).map(|tick| 2 * tick) {
        let client = rng.usize(0..CLIENTS);
        let called_at = std::mem::replace(&mut open[client], now + 1);
        let plan = Vec::from_iter((0..rng.usize(1..=4)).map(|_| (active[rng.usize(0..ACTIVE_KEYS)], rng.bool())));
        let has_changed = |key: usize| lists[key].last().is_some_and(|(at, _)| *at > called_at);
        let fails = database == Database::Snapshots && plan.iter().any(|&(key, appends)| appends && has_changed(key));
        let mut steps = Vec::new();
        for (index, &(key, appends)) in plan.iter().enumerate() {
            let seen_at = match database {
                _ if plan.contains(&(key, true)) => now,
                Database::Serial => now,
                Database::Snapshots => called_at,
                Database::ReadCommitted => rng.u64(called_at..=now),
            };
            let value = Atom::from(4 * now as i64 + index as i64);
            lists[key].extend((appends && !fails).then(|| (now, value.clone())));
            let seen = lists[key].iter().filter(|(at, _)| *at <= seen_at).map(|(_, value)| value.clone());
            let key = Atom::from(key as i64);
            steps.push(if appends {
                Step::Append { key, value }
            } else {
                Step::Read { key, list: Some(seen.collect()) }
            });
        }
        for key in &mut active {
            if lists[*key].len() >= APPENDS_PER_KEY {
                *key = lists.len();
                lists.push(Vec::new());
            }
        }
        let outcome = if fails { Outcome::Failed } else { Outcome::Ok(now) };
        history.push(Call { client, op: Transaction(steps), called_at, outcome });
    }
    history
}

/// Returns the name of the first anomaly and the time of the check.
fn timed(history: &[Call<Transaction>], level: Isolation) -> (Option<String>, Duration) {
    let start = Instant::now();
    let report = check_transactions(history, level).unwrap();
    let elapsed = start.elapsed();
    println!("{} transactions as {level}: {elapsed:.2?}", history.len());
    let mut sentences = report.anomalies.iter().flat_map(|anomaly| &anomaly.sentences);
    assert!(!sentences.any(|sentence| sentence.contains("cut short")), "{report:?}");
    (report.anomalies.into_iter().next().map(|anomaly| anomaly.name), elapsed)
}

#[test]
fn each_database_has_its_level_and_no_higher_one() {
    for (database, level, higher, anomaly) in [
        (Database::Snapshots, Isolation::StrongSnapshotIsolation, Isolation::Serializable, "G2-item"),
        (Database::ReadCommitted, Isolation::StrongReadCommitted, Isolation::SnapshotIsolation, "G-single"),
    ] {
        let history = run(database, 5_000);
        assert_eq!(timed(&history, level).0, None);
        assert_eq!(timed(&history, higher).0.as_deref(), Some(anomaly));
    }
}

/// A busy machine gets more time, in proportion to the time that it has taken to make the history.
#[test]
fn a_hundred_thousand_transactions_take_at_most_ten_seconds() {
    for database in [Database::Serial, Database::Snapshots, Database::ReadCommitted] {
        let start = Instant::now();
        let history = run(database, 100_000);
        let bound = Duration::from_secs(10).max(50 * start.elapsed());
        let (anomaly, elapsed) = timed(&history, Isolation::StrictSerializable);
        assert_eq!(anomaly.is_none(), database == Database::Serial);
        assert!(elapsed < bound, "{elapsed:?}");
    }
}
