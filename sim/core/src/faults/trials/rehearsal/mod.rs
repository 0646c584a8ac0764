//! Scripts for what random faults and clients do not bring about: files with right checksums and wrong content, members whose data
//! differs, and requests that the model does not know.
//!
//! | file | what it does |
//! |---|---|
//! | `script.rs`, `flag.rs` | read the scripts in `sim/data/rehearsals`; the fields of a request are in `../exchange.rs` |
//! | `directory.rs`, `data.rs` | make the files from which the members start |
//! | `stage.rs` | plays the steps |
mod data;
mod directory;
mod flag;
mod script;
mod stage;

use tonic::async_trait;

use self::{
    script::{Action, SCRIPTS, Script},
    stage::Stage,
};
use super::HARMLESS;
use crate::{
    faults::{Fault, FaultFields, Injection, Properties},
    fields::Span,
    history::NodeNumber,
};

const FIRST: NodeNumber = NodeNumber(1);

#[derive(Debug, Clone)]
pub struct Rehearsal {
    pub scripts: Span,
}

#[async_trait]
impl Fault for Rehearsal {
    fn kind(&self) -> &'static str {
        "rehearsal"
    }

    fn description(&self) -> &'static str {
        "nothing; on other machines, members play scripts: wrong files with right checksums, repairs, and checks before a move"
    }

    fn fields(&mut self, fields: &mut FaultFields) {
        fields.span(
            "scripts",
            "how many scripts are played at most; the seed chooses them",
            1..=1_000,
            &mut self.scripts,
        );
    }

    fn properties(&self) -> Properties {
        HARMLESS
    }

    /// Returns how many scripts were played, or 0 if the time was too short for them.
    async fn inject(&self, injection: &Injection<'_>) -> u64 {
        let mut left: Vec<_> = SCRIPTS.iter().collect();
        let mut draw = injection.seed.child("rehearsal", 0).draws();
        let mut played = 0;
        while played < self.scripts.number() as u64 && !left.is_empty() {
            if injection.time_left().is_zero() {
                return 0;
            }
            let script = left.swap_remove(draw.below(left.len() as u64) as usize);
            for round in 0..script.rounds.unwrap_or(1) {
                play(injection, script, round).await;
            }
            played += 1;
        }
        played
    }
}

async fn play(injection: &Injection<'_>, script: &Script, round: u64) {
    let record = |when: &str, expected: &str, got: &str| {
        let expected: Vec<_> = expected.split(" | ").collect();
        injection.record_trial(
            &format!("the rehearsal \"{}\", round {}, {when}", script.name, round + 1),
            &expected,
            got,
        );
    };
    let outcome = match (&script.refusal, &script.serves) {
        (Some(refusal), _) => format!("refuses: …{refusal}…"),
        (None, serves) => format!("serves {}", serves.as_deref().unwrap_or("a=1")).trim_end().to_owned(),
    };
    let mut stage = Stage::new(script, injection.seed.child(&script.name, round)).await;
    record("at the start", &outcome, &stage.act(FIRST, &Action::Look).await);
    if script.steps.is_empty() && script.refusal.is_none() {
        stage.act(FIRST, &Action::Stop).await;
        stage.act(FIRST, &Action::Start(script.flags.clone())).await;
        record("after a restart", &outcome, &stage.act(FIRST, &Action::Look).await);
    }
    for (number, step) in (1..).zip(&script.steps) {
        for _ in 0..step.times.unwrap_or(1) {
            record(&format!("step {number}"), &step.answer, &stage.play(step).await);
        }
    }
}
