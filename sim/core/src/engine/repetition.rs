//! Runs a plan with guests a second time, because a real process may depend on things that the seed does not control.
use std::time::Duration;

use detcd_oracle::checkers::Verdict;
use detcd_world::seed::Seed;

use super::runner::{self, Plan, Run};
use crate::monitor::recorder::GuestCall;

/// The name of the report row that shows whether the second run matched the first.
pub const REPETITION: &str = "repetition";
/// One in this many passing runs is repeated.
const SHARE: u64 = 10;

const CAUSES: &str =
    "The usual causes are files outside of /machine that change, the instruction rdrand, and inode numbers";

/// Like [`runner::run`], but repeats a run with guests if it fails, and now and then if it passes. The result of the
/// comparison becomes a row of the report.
pub fn run(plan: &Plan, progress: &dyn Fn(Duration)) -> Run {
    let mut run = runner::run(plan, progress);
    confirm(&mut run, plan, |plan| runner::run(plan, progress));
    run
}

/// Repeats a run with guests if it has failed, or at random if it has passed, and compares the two runs. `execute` must
/// be the function that produced `run` from `plan`.
pub fn confirm(run: &mut Run, plan: &Plan, execute: impl FnOnce(&Plan) -> Run) {
    let has_failed = run.abort.is_some() || run.checkers.iter().any(|(_, it)| matches!(it, Verdict::Violated(_)));
    let is_drawn = Seed(plan.seed).child("repetition", 0).draws().below(SHARE) == 0;
    if run.guest_calls.is_empty() || run.is_thread_lost() || !(has_failed || is_drawn) {
        return;
    }
    let again = execute(&Plan { trace: None, ..plan.clone() });
    let verdict = match difference(run, &again) {
        None => Verdict::Holds { checked: run.guest_calls.len() as u64, undecided: 0 },
        Some(difference) => Verdict::Undecided { why: format!("THIS RUN DOES NOT REPEAT. {difference}. {CAUSES}") },
    };
    run.checkers.push((REPETITION, verdict));
}

fn difference(first: &Run, second: &Run) -> Option<String> {
    let same = first.guest_calls.iter().zip(&second.guest_calls).take_while(|(one, other)| one == other).count();
    let say = |call: Option<&GuestCall>| call.map_or("no further call".into(), GuestCall::to_string);
    match (first.guest_calls.get(same), second.guest_calls.get(same)) {
        (None, None) if first.hash == second.hash => None,
        (None, None) => Some("All system calls are the same, but the hashes are not".into()),
        (one, other) => {
            Some(format!("System call {} is the first that differs: {}; again: {}", same + 1, say(one), say(other)))
        }
    }
}
