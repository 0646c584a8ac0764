//! The events of programs that run beside the members: guests, and the services of `detcd-test`.
mod phrases;

pub use self::phrases::{Ending, FileOperation, Remark};
use super::Text;

/// What a program's call does to the store. The keys of Kubernetes objects have the form `pods/default/web-0`.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Access {
    /// The call may write these keys, or keys that begin with them.
    Write(Box<[Text]>),
    /// The call watches this key, or the keys that begin with it.
    Watch(Text),
    Grant {
        ttl_s: i64,
    },
    Renew,
    Other,
    /// The call reads this key, or the keys that begin with it.
    Read(Text),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum OperationPhase {
    Called,
    Succeeded,
    /// The call has certainly had no effect.
    Failed,
    Unknown,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum ProgramEvent {
    Started,
    Ended {
        how: Ending,
    },
    Printed {
        line: Text,
    },
    /// The program sends a request to a member or to Kubernetes. `number` counts the program's calls from 1. All
    /// messages of a stream have the same number.
    Call {
        number: u64,
        peer: Text,
        request: Text,
        access: Access,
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
    /// The program has learned that its watch is created.
    Watching {
        key: Text,
    },
    /// A fault begins to hold back the events of a watch.
    WatchBehind {
        key: Text,
    },
    WatchEnded {
        key: Text,
        /// Whether the member has canceled the watch with an error, such as a compacted revision.
        has_failed: bool,
    },
    /// A lease to which the program has attached a key has expired.
    LeaseExpired {
        lease: i64,
    },
    /// The program has an assertion of Antithesis's SDK that some run must satisfy. The event is recorded when the
    /// program declares the assertion, and when it first satisfies it.
    Asserted {
        assertion: Text,
        is_satisfied: bool,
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
    /// The program accepts TCP connections from other machines.
    Listening {
        port: u16,
    },
    /// The program is about to change or sync a file. Only the runs that a search makes without faults have this event.
    FileOp {
        operation: FileOperation,
        path: Text,
    },
    /// A power loss has taken something from the program's disk. `what` continues the sentence "it loses ...".
    Lost {
        path: Text,
        what: Text,
    },
    /// After a power loss, the program asks for a path at which the loss `what` shows.
    Missed {
        path: Text,
        what: Text,
    },
    /// The program has printed a line of a history: it begins a call to a store, or tells how that call has ended.
    Operation {
        /// Identifies the call among those of all programs.
        number: u64,
        phase: OperationPhase,
        /// Whether the call changes nothing in the store.
        is_read: bool,
        /// What a report shows, such as `put k 5`.
        text: Text,
        /// The line for `check-history`.
        line: Text,
    },
    /// The program has caused the run to fail.
    Failed {
        why: Text,
        /// If the failure is about a key, its [`Change::name`](crate::Change::name).
        key: Option<Text>,
    },
    /// The program sends the write `number` while a fault keeps a change of this key from its watch.
    Unaware {
        number: u64,
        key: Text,
        /// The revision of the last change before those that are held back. `None` if there is no such change.
        seen: Option<i64>,
        /// The revision of the key's latest change.
        current: i64,
    },
    /// Kubernetes has refused a call, because no RBAC rule allows it.
    Denied {
        /// The description of the call.
        request: Text,
        /// The API server's words for what is missing, such as `delete resource "pods" in API group ""`.
        permission: Text,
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
            ProgramEvent::Watching { .. } => "watching",
            ProgramEvent::WatchBehind { .. } => "watch_behind",
            ProgramEvent::WatchEnded { .. } => "watch_ended",
            ProgramEvent::LeaseExpired { .. } => "program_lease_expired",
            ProgramEvent::Asserted { .. } => "asserted",
            ProgramEvent::Entered { .. } => "entered",
            ProgramEvent::Left { .. } => "left",
            ProgramEvent::Wrote { .. } => "wrote",
            ProgramEvent::Applied { .. } => "program_applied",
            ProgramEvent::Listening { .. } => "listening",
            ProgramEvent::FileOp { .. } => "file_op",
            ProgramEvent::Lost { .. } => "lost",
            ProgramEvent::Missed { .. } => "missed",
            ProgramEvent::Operation { .. } => "operation",
            ProgramEvent::Failed { .. } => "program_failed",
            ProgramEvent::Unaware { .. } => "unaware",
            ProgramEvent::Denied { .. } => "denied",
        }
    }
}
