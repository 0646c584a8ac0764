//! Runs in which the leader fails just after a member that has missed writes comes back. The remaining members are only
//! just a quorum, so the election needs the vote of the lagging member, which cannot win the election itself. Random
//! faults rarely produce this, because they give such a member time to catch up.
use detcd_world::seed::Seed;

use super::{Election, bursts::frame, fault_list};

const ROUNDS: u64 = 4;

pub fn draw(seed: u64) -> String {
    let mut draw = Seed(seed).child("bare quorum", 0).draws();
    let election = Election(100);
    let Election(ms) = election;
    let away_ms = draw.between(ms / 2, 3 * ms);
    // The leader stays away for longer than the checkers allow an election to take.
    let leaderless_ms = 12 * ms;
    let round_ms = away_ms + leaderless_ms + 4 * ms;
    let starts = Vec::from_iter((0..ROUNDS).map(|round| 5 * ms + round * round_ms));
    let returns = Vec::from_iter(starts.iter().map(|start| start + away_ms + draw.between(1, 3)));
    let [first, second] = [(); 2].map(|()| draw.one_of(&["kill", "power_loss"]));
    let lines = [
        frame(&mut draw, election, 5 * ms + ROUNDS * round_ms, &[3, 3, 4], false),
        "workload = { ops_per_second = 80, timeout_ms = 1_200, edges = true }".into(),
        fault_list(&[
            format!("kind = '{first}', on = 'follower', at_ms = {starts:?}, duration_ms = {away_ms}"),
            format!("kind = '{second}', on = 'leader', at_ms = {returns:?}, duration_ms = {leaderless_ms}"),
        ]),
        "expect = { acknowledged_min = 100, under_fault_min = 1 }\n".into(),
    ];
    lines.join("\n")
}
