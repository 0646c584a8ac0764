//! The steps of a script. In an expected text `…` stands for anything, and ` | ` separates alternatives that are all
//! accepted.
use detcd_world::seed::Draw;
use serde::{Deserialize, de::DeserializeOwned};

use super::{flag::Flag, member::Question, restore::Backup};
use crate::trials::exchange::Exchange;

/// One step of a script. It has exactly one of `act`, `send`, `steps` and `one_of`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Step {
    pub on: On,
    pub act: Option<Action>,
    /// The request to send. `$TOKEN` in a header stands for the token of the last login.
    #[serde(flatten)]
    pub exchange: Exchange,
    /// The port to which the request goes. The default is the client port.
    pub port: Option<u16>,
    /// The result that the action or the exchange must have.
    pub answer: String,
    /// Whether the step's result only describes a random fault. Such a result is not compared with `answer`, but is
    /// mentioned in the reports of later steps.
    pub note: bool,
    /// A name for the step's result. In later answers, `$` followed by this name stands for the result.
    pub define: Option<String>,
    /// The script ends here, unless the step's result contains this text.
    pub goes_on_if: String,
    /// The shortest and the longest time that the step may take.
    pub takes_ms: Option<[u64; 2]>,
    /// A group of steps, for use with `times`, `percent` or `one_of`.
    steps: Vec<Step>,
    /// A list of steps, of which a random one is played.
    one_of: Vec<Step>,
    /// The number of times that the step is played. The default is once.
    times: Option<usize>,
    /// The probability that the step is played.
    percent: Option<u64>,
    #[serde(flatten)]
    unknown: toml::Table,
}

/// Selects the members on which a step is played. If there are several, they take turns.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum On {
    All,
    Voters,
    /// One random member, which is the same for the whole script.
    OneMember,
    /// One random voter, which is the same for the whole script.
    OneVoter,
    /// All voters except the one that `OneVoter` selects.
    OtherVoters,
    /// The member that the action `join` has started.
    Newcomer,
    #[serde(untagged)]
    Number(usize),
}

impl Default for On {
    fn default() -> On {
        On::Number(1)
    }
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// Starts the member, which keeps these flags from now on. A running process is killed first.
    Start(Vec<Flag>),
    /// Like `Start`, but with the flags that the member already has.
    Run,
    /// Starts another member with these flags and an empty disk, which joins the cluster of all members. An earlier
    /// step must have added its peer URL, `http://10.0.0.8:2380`.
    Join(Vec<Flag>),
    Stop,
    Kill,
    PowerOff,
    /// Starts and stops the member with a random power loss or disk error. The step's result describes the fault that
    /// was chosen.
    Disturb,

    /// Waits this long. Members that stop for a repair in that time are restarted.
    WaitMs(u64),
    /// Waits until the member has read its files, which needs no quorum. The result is `starts`, or `refuses:` and the
    /// error.
    AwaitRecovery,
    /// Waits for the member to exit. The result is `refuses:` and the error, or `goes on`.
    AwaitEnd,
    /// Waits until the member serves or exits, even across a repair. The result is `serves` and its keys, or `refuses:`
    /// and the error.
    Look,
    /// Waits until the member serves or exits. The result is `serves` and the answers separated by `; `, or `refuses:`
    /// and the error.
    Ask(Vec<Question>),
    /// Puts more data than a member reads or writes at a time. The step's result is the answer that the question `keys`
    /// must give afterwards, provided that the member had no keys before.
    PutLargeValues,
    /// Reports what `detcd check-move` finds on a copy of the member's disk.
    CheckMove(MoveCheck),

    /// From now on the member's disk fails all operations on paths with this suffix.
    FailPath(String),
    /// The member's disk completes no operation for this long.
    StallMs(u64),
    /// Fills the disk, leaving room for half a WAL segment.
    FillDisk,
    FreeDisk,
    /// From the member's next start on, nine tenths of its memory are in use.
    FillMemory,

    /// Flips a bit in the first occurrence of this text in the member's `db`.
    Damage(String),
    /// Flips a bit in each occurrence of this text in the member's `db`.
    DamageAll(String),
    /// Damages a file in a random way, and reports how. The member must not be running.
    DamageAnything,
    /// Creates an empty file in the directory `member`. The member must not be running.
    Create(String),
    /// Copies the member's disk.
    Copy,
    /// Restores the disk from the last `Copy`, and forgets the results of earlier `note` steps. The member must not be
    /// running.
    PutBack,
    /// Changes the member's directory as if the member had started this many times, and had exited each time before any
    /// peer accepted it.
    CountStarts(u64),
    /// Writes the member's directory as `etcdutl snapshot restore` does, for a cluster of all members.
    Restore(Backup),
    /// Renames the member's `db` to simulate a crash during the installation of a leader's snapshot, after the snapshot
    /// was recorded in the WAL. The member must not be running.
    InterruptInstall,

    /// Reports the names of the files in `member` and `member/snap`.
    List,
    /// Reports how many WAL segments and `.snap` files the member has.
    Count,
    /// Reports whether the member's `db` contains this text.
    FindInDb(String),
    /// Reports the members in the last `.snap` file that the member wrote. If the member has left files that it should
    /// have removed, the result is `leaves` and a list of files instead.
    ReadSnap,
}

/// The settings for `detcd check-move`. By default, disk space and memory are unlimited.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct MoveCheck {
    pub flags: Vec<Flag>,
    pub free_bytes: Option<u64>,
    pub memory_bytes: Option<u64>,
}

/// Reads the array `scripts` from a file in `sim/data`.
pub fn read_scripts<S: DeserializeOwned>(name: &str, text: &str) -> Vec<S> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct File<S> {
        scripts: Vec<S>,
    }
    toml::from_str::<File<S>>(text).unwrap_or_else(|error| panic!("{name}.toml: {error}")).scripts
}

/// Panics if a step has a mistake that would cause part of the script to be skipped or an answer to go unchecked.
pub fn validate(script: &str, steps: &[Step]) {
    for step in steps {
        assert!(step.unknown.is_empty(), "a step of {script:?} has unknown fields: {}", step.unknown);
        let lacks = [step.act.is_none(), step.exchange.send.is_empty(), step.steps.is_empty(), step.one_of.is_empty()];
        let kinds = lacks.into_iter().filter(|lacks| !lacks).count();
        assert!(kinds == 1, "each step of {script:?} needs one of act, send, steps and one_of");
        let is_checked = !step.note && step.steps.is_empty() && step.one_of.is_empty();
        assert!(is_checked || step.answer.is_empty(), "a note or a group of {script:?} has an answer");
        validate(script, &step.steps);
        validate(script, &step.one_of);
    }
}

/// Flattens a script into the actions and requests to play, making all its random choices. Returns `(step number,
/// step)` pairs. A nested step has a number such as `2.1`.
pub fn unfold<'a>(steps: &'a [Step], draw: &mut Draw) -> Vec<(String, &'a Step)> {
    let mut played = Vec::new();
    for (number, step) in (1..).zip(steps) {
        step.unfold(&format!("{number}"), draw, &mut played);
    }
    played
}

impl Step {
    fn unfold<'a>(&'a self, number: &str, draw: &mut Draw, played: &mut Vec<(String, &'a Step)>) {
        if self.percent.is_some_and(|percent| !draw.chance(percent)) {
            return;
        }
        for _ in 0..self.times.unwrap_or(1) {
            let parts = match self.one_of.is_empty() {
                true => Vec::from_iter((1..).zip(&self.steps)),
                false => vec![draw.one_of(&Vec::from_iter((1..).zip(&self.one_of)))],
            };
            if parts.is_empty() {
                played.push((number.to_owned(), self));
            }
            for (part, step) in parts {
                step.unfold(&format!("{number}.{part}"), draw, played);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use detcd_world::seed::Seed;

    use super::*;

    /// Unfolds the script with 50 seeds, and returns the distinct sequences of step numbers, such as `1 2.1`.
    fn ways(steps: &str) -> Vec<String> {
        let steps: Vec<Step> = read_scripts("test", &format!("scripts = [{steps}]"));
        validate("test", &steps);
        let numbers = |seed| unfold(&steps, &mut Seed(seed).draws()).into_iter().map(|(number, _)| number);
        let ways: BTreeSet<_> = (0..50).map(|seed| Vec::from_iter(numbers(seed)).join(" ")).collect();
        ways.into_iter().collect()
    }

    #[test]
    fn groups_are_repeated_chosen_and_left_out() {
        assert_eq!(ways("{ times = 2, steps = [{ act = 'run' }, { act = 'stop' }] }"), ["1.1 1.2 1.1 1.2"]);
        assert_eq!(ways("{ one_of = [{ act = 'run' }, { steps = [{ act = 'stop' }] }] }"), ["1.1", "1.2.1"]);
        assert_eq!(ways("{ act = 'run', percent = 50 }, { act = 'stop' }"), ["1 2", "2"]);
    }

    #[test]
    #[should_panic(expected = "unknown fields")]
    fn a_mistyped_field_in_a_group_is_rejected() {
        ways("{ one_of = [{ act = 'look', anwser = 'serves' }] }");
    }

    #[test]
    #[should_panic(expected = "has an answer")]
    fn an_answer_that_nothing_compares_is_rejected() {
        ways("{ steps = [{ act = 'look' }], answer = 'serves' }");
    }
}
