//! Says which of detcd's goals each row misses. The competitors are detcd, etcd and the floor, in this order.
use crate::{
    compare::{CPU, OPS, P99},
    report::{Report, table_head, table_line},
};

/// The rate must be so many times etcd's, or the floor's must be at most [`FLOOR_RATE_MAX`] times ours.
const RATE_MIN: f64 = 3.0;
const FLOOR_RATE_MAX: f64 = 1.3;
/// Shares of etcd's.
const CPU_MAX: f64 = 0.25;
const P99_MAX: f64 = 0.5;

pub fn table(report: &Report) -> String {
    let (own, rival) = (&report.competitors[0], &report.competitors[1]);
    let columns = vec![
        format!("rate / {rival}'s (goal: {RATE_MIN})"),
        format!("floor's rate / {own}'s (or: {FLOOR_RATE_MAX})"),
        format!("CPU / {rival}'s ({CPU_MAX})"),
        format!("floor's CPU / {rival}'s"),
        format!("p99 / {rival}'s ({P99_MAX})"),
    ];
    let mut table = table_head(&["row", "misses"], columns);
    for row in &report.rows {
        let rate = row.ratio(OPS, 1);
        let floor_rate = 1.0 / row.ratio(OPS, 2);
        let cpu = row.ratio(CPU, 1);
        let p99 = row.ratio(P99, 1);
        let ratios = [rate, floor_rate, cpu, cpu / row.ratio(CPU, 2), p99].map(|ratio| format!("{ratio:.2}"));
        table += &table_line([row.name.clone(), misses(rate, floor_rate, cpu, p99)].into_iter().chain(ratios));
    }
    table + "\n"
}

fn misses(rate: f64, floor_rate: f64, cpu: f64, p99: f64) -> String {
    let goals =
        [("rate", rate >= RATE_MIN || floor_rate <= FLOOR_RATE_MAX), ("CPU", cpu <= CPU_MAX), ("p99", p99 <= P99_MAX)];
    let missed: Vec<_> = goals.iter().filter(|(_, holds)| !holds).map(|(name, _)| *name).collect();
    if missed.is_empty() { "nothing".into() } else { missed.join(", ") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_may_reach_either_of_its_goals() {
        assert_eq!(misses(3.0, 2.0, 0.25, 0.5), "nothing");
        assert_eq!(misses(2.0, 1.3, 0.26, 0.5), "CPU");
        assert_eq!(misses(2.9, 1.31, 0.2, f64::NAN), "rate, p99");
    }
}
