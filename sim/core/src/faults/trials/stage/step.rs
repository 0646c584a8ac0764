//! The steps of a script. In an expected text `…` stands for anything, and ` | ` separates texts that are all right.
use serde::{Deserialize, de::DeserializeOwned};

use super::{flag::Flag, member::Question, restore::Backup};
use crate::{faults::trials::exchange::Exchange, world::seed::Draw};

/// A step has one of `act`, `send`, `steps` and `one_of`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Step {
    pub on: On,
    pub act: Option<Action>,
    /// `$TOKEN` in a header is that of the last log-in.
    #[serde(flatten)]
    pub exchange: Exchange,
    /// The port for the exchange; by default that of clients.
    pub port: Option<u16>,
    /// What the action or the exchange must tell.
    pub answer: String,
    /// In place of an answer: it tells trouble that the seed has chosen, and reports of later steps name that.
    pub note: bool,
    /// In later answers, `$` and this name stand for what it tells.
    pub define: Option<String>,
    /// The script ends here, unless what it tells contains this.
    pub goes_on_if: String,
    /// The least and the most that it may take.
    pub takes_ms: Option<[u64; 2]>,
    /// A group, for `times`, `percent` or `one_of`.
    steps: Vec<Step>,
    /// The seed chooses which of these is played.
    one_of: Vec<Step>,
    /// How often it is played; by default once.
    times: Option<usize>,
    /// The chance that it is played.
    percent: Option<u64>,
    #[serde(flatten)]
    unknown: toml::Table,
}

/// The members that play a step, one after the other.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum On {
    All,
    Voters,
    /// The seed chooses it, once for the whole script.
    OneMember,
    /// Likewise.
    OneVoter,
    /// All voters but that one.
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
    /// Starts it, with these flags from now on. A process that runs is killed.
    Start(Vec<Flag>),
    /// Likewise, with the flags that it has.
    Run,
    /// Starts another member with these flags and an empty disk, which joins the cluster of all members. An earlier
    /// step must have added its peer URL, `http://10.0.0.8:2380`.
    Join(Vec<Flag>),
    Stop,
    Kill,
    PowerOff,
    /// Starts and stops it with a power loss or an error of the disk, which the seed chooses. Tells which.
    Disturb,

    /// Members that stop for a repair meanwhile start again.
    WaitMs(u64),
    /// Waits until it has read its files, which needs no quorum. Tells `starts`, or `refuses:` and its error.
    AwaitRecovery,
    /// Tells `refuses:` and its error, or `goes on`.
    AwaitEnd,
    /// Waits until it serves or ends, also through a repair. Tells `serves` and its keys, or `refuses:` and its error.
    Look,
    /// Waits until it serves or ends. Tells `serves` and the answers with `; ` between them, or `refuses:` and its error.
    Ask(Vec<Question>),
    /// Puts more than a member reads or writes at a time. Tells what the question `keys` must answer, if it had no keys.
    PutLargeValues,
    /// Tells what `detcd check-move` finds on a copy of its disk.
    CheckMove(MoveCheck),

    /// From now on its disk fails all operations on paths that end like this.
    FailPath(String),
    /// Its disk completes nothing for so long.
    StallMs(u64),
    /// Leaves room for half a segment.
    FillDisk,
    FreeDisk,
    /// From its next start on, nine tenths of its memory are used.
    FillMemory,

    /// Flips a bit in the first copy of this text in its `db`.
    Damage(String),
    /// Likewise, in each copy.
    DamageAll(String),
    /// Damages a file in a way that the seed chooses. Tells how. It must not run.
    DamageAnything,
    /// Creates an empty file in `member`. It must not run.
    Create(String),
    /// Copies its disk.
    Copy,
    /// Puts that copy back, and forgets the notes. It must not run.
    PutBack,
    /// Changes its directory as so many short starts would.
    CountStarts(u64),
    /// Writes its directory as `etcdutl snapshot restore` does, for a cluster of all members.
    Restore(Backup),
    /// Gives its `db` the name that a snapshot from a leader has if a crash follows the log's record of it. It must not run.
    InterruptInstall,

    /// Tells the names of the files in `member` and `member/snap`.
    List,
    /// Tells how many segments and `.snap` files it has.
    Count,
    /// Tells whether its `db` has this text.
    FindInDb(String),
    /// Tells the members in the last `.snap` file that it has written, or `leaves` and its files if some should be gone.
    ReadSnap,
}

/// The disk and the memory are without limit by default.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct MoveCheck {
    pub flags: Vec<Flag>,
    pub free_bytes: Option<u64>,
    pub memory_bytes: Option<u64>,
}

/// The array `scripts` of a file in `sim/data`.
pub fn read_scripts<S: DeserializeOwned>(name: &str, text: &str) -> Vec<S> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct File<S> {
        scripts: Vec<S>,
    }
    toml::from_str::<File<S>>(text).unwrap_or_else(|error| panic!("{name}.toml: {error}")).scripts
}

/// Panics at a mistake that would leave something unplayed or unchecked.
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

/// Makes all choices. Returns the actions and exchanges to play, each with its number in the script, such as `2.1`.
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

    use super::*;
    use crate::world::seed::Seed;

    /// The numbers of the played steps, for each way to play them.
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
