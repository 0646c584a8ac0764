//! The lanes in which the page's timeline shows a user's programs. Events are identified by their positions in the
//! timeline. If the end of a span is 0, the span does not end.
use std::collections::BTreeMap;

use detcd_history::{Event, OperationPhase, ProgramEvent, Stamped, Text};
use serde::Serialize;

use crate::report::story::{Loss, losses};

#[derive(Default, Serialize)]
pub struct Lane {
    name: Text,
    /// One `[start, end]` per process. Both are indexes into the list of events.
    processes: Vec<[usize; 2]>,
    /// One `[request, answer, outcome]` per call. The first two are indexes into the list of events. The outcome is 0
    /// if the call was answered, 1 if it failed, and 2 otherwise. Each further answer on a stream gets its own element,
    /// in which both indexes point to that answer.
    calls: Vec<[usize; 3]>,
    holds: Vec<Hold>,
    printed: Vec<usize>,
    disconnected: Vec<usize>,
    /// One `[loss, request]` for each thing that a power loss has taken, the most important first. The request is the
    /// event in which the program asks for it, or 0.
    losses: Vec<[usize; 2]>,
    /// Maps each call that is waiting for an answer to its index in `calls`.
    #[serde(skip)]
    open: BTreeMap<CallId, usize>,
}

/// The calls that the simulator observes and those that a program prints are numbered separately.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum CallId {
    Observed(u64),
    Printed(u64),
}

/// A period in which the program is inside an exclusive section, or holds the newest fencing token of a check.
#[derive(Serialize)]
struct Hold {
    check: Text,
    token: Option<i64>,
    begin: usize,
    end: usize,
}

/// Returns the programs' lanes, sorted by name. Members that run as guests are left out, because they have their own
/// lanes.
pub fn of_programs(events: &[&Stamped]) -> Vec<Lane> {
    let mut lanes: BTreeMap<Text, Lane> = BTreeMap::new();
    let mut members = Vec::new();
    for (at, stamped) in events.iter().enumerate() {
        match &stamped.event {
            Event::Started { node, .. } => members.push(node.to_string()),
            Event::Program { what: ProgramEvent::Failed { .. }, .. } => {}
            Event::Program { program, what } => {
                if let ProgramEvent::Wrote { check, token } = what {
                    let holds = lanes.values_mut().flat_map(|lane| &mut lane.holds);
                    let is_older = |hold: &&mut Hold| {
                        hold.end == 0 && hold.check == *check && hold.token.is_some_and(|it| it < *token)
                    };
                    holds.filter(is_older).for_each(|hold| hold.end = at);
                }
                lanes
                    .entry(program.clone())
                    .or_insert_with(|| Lane { name: program.clone(), ..Lane::default() })
                    .add(at, what);
            }
            _ => {}
        }
    }
    let place = |stamped: &Stamped| events.partition_point(|other| other.sequence < stamped.sequence);
    for Loss { lost, missed } in losses(events.iter().copied()) {
        if let Event::Program { program, .. } = &lost.event {
            lanes.entry(program.clone()).and_modify(|lane| lane.losses.push([place(lost), missed.map_or(0, place)]));
        }
    }
    lanes.into_values().filter(|lane| !members.iter().any(|member| **member == *lane.name)).collect()
}

impl Lane {
    fn add(&mut self, at: usize, event: &ProgramEvent) {
        match event {
            ProgramEvent::Started => self.processes.push([at, 0]),
            ProgramEvent::Ended { .. } => {
                self.processes.last_mut().into_iter().for_each(|process| process[1] = at);
                std::mem::take(&mut self.open).into_values().for_each(|call| self.calls[call][1] = at);
            }
            ProgramEvent::Printed { .. } => self.printed.push(at),
            ProgramEvent::Call { number, .. } => self.begin_call(CallId::Observed(*number), at),
            ProgramEvent::Answer { number, .. } => self.end_call(CallId::Observed(*number), at, 0),
            ProgramEvent::CallFailed { number, .. } => self.end_call(CallId::Observed(*number), at, 1),
            ProgramEvent::Operation { number, phase, .. } => match phase {
                OperationPhase::Called => self.begin_call(CallId::Printed(*number), at),
                OperationPhase::Succeeded => self.end_call(CallId::Printed(*number), at, 0),
                OperationPhase::Failed => self.end_call(CallId::Printed(*number), at, 1),
                OperationPhase::Unknown => self.end_call(CallId::Printed(*number), at, 2),
            },
            ProgramEvent::NotConnected { .. } | ProgramEvent::Disconnected { .. } => self.disconnected.push(at),
            ProgramEvent::Entered { check } => {
                self.holds.push(Hold { check: check.clone(), token: None, begin: at, end: 0 })
            }
            ProgramEvent::Left { check } => {
                let hold =
                    self.holds.iter_mut().find(|hold| hold.end == 0 && hold.token.is_none() && hold.check == *check);
                hold.into_iter().for_each(|hold| hold.end = at);
            }
            ProgramEvent::Wrote { check, token } => {
                self.holds.push(Hold { check: check.clone(), token: Some(*token), begin: at, end: 0 });
            }
            ProgramEvent::Watching { .. }
            | ProgramEvent::WatchBehind { .. }
            | ProgramEvent::Unaware { .. }
            | ProgramEvent::Denied { .. }
            | ProgramEvent::WatchEnded { .. }
            | ProgramEvent::LeaseExpired { .. }
            | ProgramEvent::Asserted { .. }
            | ProgramEvent::Applied { .. }
            | ProgramEvent::Listening { .. }
            | ProgramEvent::FileOp { .. }
            | ProgramEvent::Lost { .. }
            | ProgramEvent::Missed { .. }
            | ProgramEvent::Failed { .. } => {}
        }
    }

    fn begin_call(&mut self, id: CallId, at: usize) {
        self.open.entry(id).or_insert_with(|| {
            self.calls.push([at, 0, 2]);
            self.calls.len() - 1
        });
    }

    fn end_call(&mut self, id: CallId, at: usize, outcome: usize) {
        match self.open.remove(&id) {
            Some(call) => self.calls[call][1..].copy_from_slice(&[at, outcome]),
            None => self.calls.push([at, at, outcome]),
        }
    }
}
