//! The machines' own clocks. Members measure time on these, so a checker needs no tolerance for their drift.
use detcd_history::{Event, Nanos, NodeNumber, Stamped};

const MILLION: i128 = 1_000_000;
/// The resolution of a member's clock, in nanoseconds. Members read their clocks in whole milliseconds.
pub const RESOLUTION_NS: u64 = 1_000_000;

pub struct Clocks {
    /// One `(start time, drifts)` for each period in which the drifts stay the same. The drifts are in microseconds per
    /// second, one per machine, with node 1 at position 0.
    periods: Vec<(Nanos, Vec<i64>)>,
}

impl Default for Clocks {
    fn default() -> Clocks {
        Clocks { periods: vec![(Nanos(0), Vec::new())] }
    }
}

impl Clocks {
    pub fn observe(&mut self, event: &Stamped) {
        let Event::Drift { node, ppm } = event.event else { return };
        let mut drifts = self.periods.last().expect("there is a first period").1.clone();
        drifts.resize(drifts.len().max(node.0), 0);
        drifts[node.0 - 1] = ppm;
        self.periods.push((event.at, drifts));
    }

    /// Returns how far this machine's clock advances between two simulated times, in nanoseconds. Returns 0 if `to` is
    /// before `from`.
    pub fn own(&self, node: NodeNumber, from: Nanos, to: Nanos) -> u64 {
        self.count(from, to, |drifts| drifts.get(node.0 - 1).copied())
    }

    /// Returns an upper bound on the time that members measure between `from` and `to`, in nanoseconds. The bound
    /// assumes that at each moment the member with the fastest clock is the leader.
    pub fn longest(&self, from: Nanos, to: Nanos) -> u64 {
        self.count(from, to, |drifts| drifts.iter().copied().max())
    }

    /// Returns the shortest duration that members can measure between two times, in nanoseconds.
    pub fn shortest(&self, from: Nanos, to: Nanos) -> u64 {
        self.count(from, to, |drifts| drifts.iter().copied().min())
    }

    fn count(&self, from: Nanos, to: Nanos, pick: impl Fn(&[i64]) -> Option<i64>) -> u64 {
        let mut end = to;
        let mut sum = 0;
        for (begin, drifts) in self.periods.iter().rev() {
            let time = end.0.saturating_sub(from.max(*begin).0);
            sum += i128::from(time) * (MILLION + i128::from(pick(drifts).unwrap_or(0)));
            end = end.min(*begin);
            if end <= from {
                break;
            }
        }
        (sum / MILLION) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drift_counts_only_while_it_lasts() {
        let mut clocks = Clocks::default();
        for (at, node, ppm) in [(0, 1, 0), (1_000, 2, 500_000), (2_000, 2, -100_000), (3_000, 2, 0)] {
            clocks.observe(&Stamped {
                at: Nanos(at),
                sequence: 0,
                event: Event::Drift { node: NodeNumber(node), ppm },
            });
        }
        let all = |from, to| {
            let [from, to] = [from, to].map(Nanos);
            [clocks.shortest(from, to), clocks.own(NodeNumber(2), from, to), clocks.longest(from, to)]
        };
        assert_eq!(all(0, 4_000), [3_900, 4_400, 4_500]);
        assert_eq!(all(1_200, 1_400), [200, 300, 300]);
        assert_eq!(all(3_000, 9_000), [6_000; 3]);
        assert_eq!(all(1_400, 1_200), [0; 3]);
    }
}
