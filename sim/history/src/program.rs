//! The events of programs that run beside the members: guests, and the services of `detcd-test`.
use super::Text;
use crate::NodeNumber;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum ProgramEvent {
    Started,
    /// The program has ended. `how` continues the sentence "it ...", for example with `is killed`.
    Ended {
        how: Text,
    },
    Printed {
        line: Text,
    },
    /// The program sends a request to a member. `number` counts the program's calls from 1. All messages of a stream
    /// have the same number.
    Call {
        number: u64,
        node: NodeNumber,
        request: Text,
    },
    Answer {
        number: u64,
        answer: Text,
    },
    /// A call has failed. `why` continues the sentence "the call ...".
    CallFailed {
        number: u64,
        why: Text,
    },
    NotConnected {
        peer: Text,
        why: Text,
    },
    /// A connection has ended, although the program did not close it.
    Disconnected {
        peer: Text,
        why: Text,
    },
    /// The program enters an exclusive section. The `exclusive` check uses this event and `Left`.
    Entered {
        check: Text,
    },
    Left {
        check: Text,
    },
    /// The program writes with a fencing token. The `fenced` check uses this event. If many writes carry the same
    /// token, only the first is recorded.
    Wrote {
        check: Text,
        token: i64,
    },
    /// The program reports that it has applied something. The `applied` check uses this event.
    Applied {
        check: Text,
        what: Text,
    },
    /// The program has caused the run to fail.
    Failed {
        why: Text,
    },
}

impl ProgramEvent {
    pub fn name(&self) -> &'static str {
        match self {
            ProgramEvent::Started => "program_started",
            ProgramEvent::Ended { .. } => "program_ended",
            ProgramEvent::Printed { .. } => "printed",
            ProgramEvent::Call { .. } => "program_call",
            ProgramEvent::Answer { .. } => "program_answer",
            ProgramEvent::CallFailed { .. } => "program_call_failed",
            ProgramEvent::NotConnected { .. } => "not_connected",
            ProgramEvent::Disconnected { .. } => "disconnected",
            ProgramEvent::Entered { .. } => "entered",
            ProgramEvent::Left { .. } => "left",
            ProgramEvent::Wrote { .. } => "wrote",
            ProgramEvent::Applied { .. } => "program_applied",
            ProgramEvent::Failed { .. } => "program_failed",
        }
    }
}
