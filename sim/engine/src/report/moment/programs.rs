//! The programs of a user at one moment of a run.
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use detcd_history::{Nanos, OperationPhase, ProgramEvent, Text};

#[derive(Default)]
pub struct Programs(BTreeMap<Text, Program>);

#[derive(Default)]
struct Program {
    process: String,
    inside: BTreeSet<Text>,
    /// The last token with which the program has written, for each check.
    tokens: BTreeMap<Text, i64>,
    /// Requests without an answer, by the number of their call.
    calls: BTreeMap<u64, String>,
    /// The calls of a printed history that have not ended, by their numbers.
    operations: BTreeMap<u64, String>,
    watches: Vec<Text>,
    last_line: Option<String>,
}

impl Programs {
    pub fn observe(&mut self, at: Nanos, name: &Text, event: &ProgramEvent) {
        if matches!(event, ProgramEvent::Failed { .. }) {
            return;
        }
        let program = self.0.entry(name.clone()).or_default();
        match event {
            ProgramEvent::Started => program.process = format!("runs since {at}"),
            ProgramEvent::Ended { how } => {
                program.process = format!("{how} at {at}");
                program.calls.clear();
                program.operations.clear();
            }
            ProgramEvent::Printed { line } => program.last_line = Some(format!("at {at}: {}", line.escape_debug())),
            ProgramEvent::Call { number, peer, request, .. } => {
                program.calls.insert(*number, format!("{number} to {peer} since {at}: {request}"));
            }
            ProgramEvent::Answer { number, .. } | ProgramEvent::CallFailed { number, .. } => {
                drop(program.calls.remove(number))
            }
            ProgramEvent::Operation { number, phase: OperationPhase::Called, text, .. } => {
                program.operations.insert(*number, format!("#{number} since {at}: {}", text.escape_debug()));
            }
            ProgramEvent::Operation { number, .. } => drop(program.operations.remove(number)),
            ProgramEvent::Entered { check } => drop(program.inside.insert(check.clone())),
            ProgramEvent::Left { check } => drop(program.inside.remove(check)),
            ProgramEvent::Wrote { check, token } => drop(program.tokens.insert(check.clone(), *token)),
            ProgramEvent::Watching { key } => program.watches.push(key.clone()),
            ProgramEvent::WatchEnded { key, .. } => {
                if let Some(at) = program.watches.iter().position(|other| other == key) {
                    program.watches.remove(at);
                }
            }
            ProgramEvent::NotConnected { .. }
            | ProgramEvent::WatchBehind { .. }
            | ProgramEvent::Unaware { .. }
            | ProgramEvent::Denied { .. }
            | ProgramEvent::LeaseExpired { .. }
            | ProgramEvent::Asserted { .. }
            | ProgramEvent::Disconnected { .. }
            | ProgramEvent::Applied { .. }
            | ProgramEvent::Listening { .. }
            | ProgramEvent::FileOp { .. }
            | ProgramEvent::Lost { .. }
            | ProgramEvent::Missed { .. }
            | ProgramEvent::Failed { .. } => {}
        }
    }
}

impl fmt::Display for Programs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, program) in &self.0 {
            writeln!(f, "\n{name}: {}", program.process)?;
            program.inside.iter().try_for_each(|check| writeln!(f, "  inside    {check}"))?;
            program
                .tokens
                .iter()
                .try_for_each(|(check, token)| writeln!(f, "  wrote     to {check} with token {token}"))?;
            program
                .calls
                .values()
                .chain(program.operations.values())
                .try_for_each(|call| writeln!(f, "  open call {call}"))?;
            program.watches.iter().try_for_each(|key| writeln!(f, "  watches   {key}"))?;
            program.last_line.iter().try_for_each(|line| writeln!(f, "  printed   {line}"))?;
        }
        Ok(())
    }
}
