//! Faults at a program's own calls: its watches, reads, writes and leases. They hit the connections of the program,
//! as `detcd_programs::calls` describes. A compaction belongs here too, because it matters only to programs.
use std::time::Duration;

use tonic::async_trait;

use super::{
    Fault, FaultFields, Properties, Targets,
    fields::{HOUR_MS, REQUIRED},
};
use crate::{
    faults::{
        context::Injection,
        programs::{Action, CallError, CallKind, Failure, Rule},
    },
    fields::Span,
};

pub fn kinds() -> Vec<Box<dyn Fault>> {
    vec![
        Box::new(HoldWatch { key: String::new(), lag_ms: Span::just(HOUR_MS) }),
        Box::new(BatchWatch { key: String::new(), period_ms: REQUIRED }),
        Box::new(BreakWatch { key: String::new() }),
        Box::new(LoseAnswer { key: String::new() }),
        Box::new(FailCall {
            key: String::new(),
            failure: Failure { calls: CallKind::All, error: CallError::Internal, is_executed: false },
        }),
        Box::new(Conflict { key: String::new() }),
        Box::new(ExpireLease),
        Box::new(Compact { writes: Span::just(0) }),
    ]
}

const OF_CALLS: Properties = Properties { targets: Targets::Program, ..Properties::OF_ANY_MACHINE };
const WATCH_DOC: &str = "The fault hits the watches that cover keys which begin with this text. With Kubernetes, a key \
    has the form `pods/default/web-0`, so `pods/` names all pods. By default the fault hits every watch.";

impl Injection<'_> {
    /// Applies an action to the program's calls until the fault ends. Returns how often it has held something back.
    async fn intercept(&self, key: &str, action: Action) -> u64 {
        let program = self.program.expect("the target is a program").to_owned();
        let rule = self.context.calls().add(Rule { program, key: key.to_owned(), action });
        self.wait_for_end().await;
        self.context.calls().remove(rule)
    }
}

#[derive(Debug, Clone)]
pub struct HoldWatch {
    pub key: String,
    pub lag_ms: Span,
}

#[async_trait]
impl Fault for HoldWatch {
    fn kind(&self) -> &'static str {
        "hold_watch"
    }

    fn description(&self) -> &'static str {
        "The events of a watch are held back, so the program's cache is stale. Its other calls and watches go on. No \
         event is lost, and all have arrived when the fault ends."
    }

    fn fields(&mut self, fields: &mut FaultFields) {
        fields.text("key", WATCH_DOC, &mut self.key);
        let doc = "Each event arrives this much later. By default no event arrives until the fault ends.";
        fields.span("lag_ms", doc, 1..=HOUR_MS, &mut self.lag_ms);
    }

    fn properties(&self) -> Properties {
        OF_CALLS
    }

    async fn inject(&self, injection: &Injection<'_>) -> u64 {
        injection.intercept(&self.key, Action::DelayEvents(self.lag_ms.millis())).await
    }
}

#[derive(Debug, Clone)]
pub struct BatchWatch {
    pub key: String,
    pub period_ms: Span,
}

#[async_trait]
impl Fault for BatchWatch {
    fn kind(&self) -> &'static str {
        "batch_watch"
    }

    fn description(&self) -> &'static str {
        "The events of a watch arrive in bursts. A program that works from a cache then never sees the states in \
         between, such as an object that is marked for deletion before it is gone."
    }

    fn fields(&mut self, fields: &mut FaultFields) {
        fields.text("key", WATCH_DOC, &mut self.key);
        fields.span("period_ms", "This is the time between two bursts.", 1..=HOUR_MS, &mut self.period_ms);
    }

    fn properties(&self) -> Properties {
        OF_CALLS
    }

    async fn inject(&self, injection: &Injection<'_>) -> u64 {
        injection.intercept(&self.key, Action::BatchEvents(self.period_ms.millis())).await
    }
}

#[derive(Debug, Clone)]
pub struct BreakWatch {
    pub key: String,
}

#[async_trait]
impl Fault for BreakWatch {
    fn kind(&self) -> &'static str {
        "break_watch"
    }

    fn description(&self) -> &'static str {
        "A watch goes silent, and its connection is reset when the fault ends. The program has to watch again, and to \
         catch up with the events that it has missed."
    }

    fn fields(&mut self, fields: &mut FaultFields) {
        fields.text("key", WATCH_DOC, &mut self.key);
    }

    fn properties(&self) -> Properties {
        OF_CALLS
    }

    async fn inject(&self, injection: &Injection<'_>) -> u64 {
        injection.intercept(&self.key, Action::BreakWatches).await
    }
}

#[derive(Debug, Clone)]
pub struct LoseAnswer {
    pub key: String,
}

#[async_trait]
impl Fault for LoseAnswer {
    fn kind(&self) -> &'static str {
        "lose_answer"
    }

    fn description(&self) -> &'static str {
        "A write is executed, but the program never learns that. Its connection goes silent when the answer is due, \
         and is reset when the fault ends."
    }

    fn fields(&mut self, fields: &mut FaultFields) {
        let doc = "The fault hits the writes to keys that begin with this text. By default it hits every write.";
        fields.text("key", doc, &mut self.key);
    }

    fn properties(&self) -> Properties {
        OF_CALLS
    }

    async fn inject(&self, injection: &Injection<'_>) -> u64 {
        injection.intercept(&self.key, Action::LoseAnswers).await
    }
}

#[derive(Debug, Clone)]
pub struct FailCall {
    pub key: String,
    pub failure: Failure,
}

const CALL_KINDS: [(&str, CallKind); 3] =
    [("all", CallKind::All), ("reads", CallKind::Reads), ("writes", CallKind::Writes)];
const CALL_ERRORS: [(&str, CallError); 4] = [
    ("overloaded", CallError::Overloaded),
    ("unavailable", CallError::Unavailable),
    ("internal", CallError::Internal),
    ("timeout", CallError::Timeout),
];

#[async_trait]
impl Fault for FailCall {
    fn kind(&self) -> &'static str {
        "fail_call"
    }

    fn description(&self) -> &'static str {
        "Each read or write of keys or objects gets an error, in the words of etcd or of the API server. Watches and \
         the calls for leases of etcd go on."
    }

    fn fields(&mut self, fields: &mut FaultFields) {
        let Failure { calls, error, is_executed } = &mut self.failure;
        let doc = "The fault hits the calls for keys that begin with this text. By default it hits those for any key.";
        fields.text("key", doc, &mut self.key);
        fields.choice("calls", "The fault hits calls of this kind.", &CALL_KINDS, calls);
        let doc = "The calls get this error. Kubernetes answers `overloaded` with the status 429, `unavailable` with \
                   503, `internal` with 500 and `timeout` with 504. etcd says that it has too many requests, that its \
                   leader has changed or failed, or that the request has timed out.";
        fields.choice("error", doc, &CALL_ERRORS, error);
        let doc = "If true, the server executes the call, and the error takes the place of its answer. This needs the \
                   error `internal` or `timeout`.";
        fields.flag("executed", doc, is_executed);
        if matches!(error, CallError::Overloaded | CallError::Unavailable) {
            fields
                .exclude("executed", "a server refuses a call with this error; expected the error internal or timeout");
        }
    }

    fn properties(&self) -> Properties {
        OF_CALLS
    }

    async fn inject(&self, injection: &Injection<'_>) -> u64 {
        injection.intercept(&self.key, Action::Fail(self.failure)).await
    }
}

#[derive(Debug, Clone)]
pub struct Conflict {
    pub key: String,
}

#[async_trait]
impl Fault for Conflict {
    fn kind(&self) -> &'static str {
        "conflict"
    }

    fn description(&self) -> &'static str {
        "Another client changes an object of Kubernetes just before the program's write of that object arrives. The \
         API server then refuses the write with the status 409 if it names a `resourceVersion`. The other client \
         only adds an entry to the object's `managedFields`."
    }

    fn fields(&mut self, fields: &mut FaultFields) {
        let doc = "The fault hits the writes to objects whose keys begin with this text. By default it hits all.";
        fields.text("key", doc, &mut self.key);
    }

    fn properties(&self) -> Properties {
        OF_CALLS
    }

    async fn inject(&self, injection: &Injection<'_>) -> u64 {
        injection.intercept(&self.key, Action::Conflict).await
    }
}

#[derive(Debug, Clone)]
pub struct ExpireLease;

#[async_trait]
impl Fault for ExpireLease {
    fn kind(&self) -> &'static str {
        "expire_lease"
    }

    fn description(&self) -> &'static str {
        "The program's renewals of etcd leases are held back, while its other calls go on. Each lease whose TTL is \
         shorter than the fault then expires, and its keys are deleted."
    }

    fn properties(&self) -> Properties {
        OF_CALLS
    }

    async fn inject(&self, injection: &Injection<'_>) -> u64 {
        injection.intercept("", Action::HoldRenewals).await
    }
}

#[derive(Debug, Clone)]
pub struct Compact {
    pub writes: Span,
}

#[async_trait]
impl Fault for Compact {
    fn kind(&self) -> &'static str {
        "compact"
    }

    fn description(&self) -> &'static str {
        "An operator compacts the store at its current revision. A watch that resumes from an older revision then \
         fails, and so does a read of one. This fault needs a scenario with programs."
    }

    fn fields(&mut self, fields: &mut FaultFields) {
        let doc = "Before the compaction, the key `detcd/compact` is put and deleted this many times. That makes the \
                   revision of an idle program old, as the writes of other programs would.";
        fields.span("writes", doc, 0..=1_000, &mut self.writes);
    }

    fn properties(&self) -> Properties {
        Properties { targets: Targets::OneNode, needs_programs: true, ..Properties::NONE }
    }

    /// Returns 1 if the store was compacted.
    async fn inject(&self, injection: &Injection<'_>) -> u64 {
        const RETRY: Duration = Duration::from_millis(100);
        let operator = &injection.context.operator;
        while !operator.compact(injection.target(), self.writes.number() as u64).await {
            if injection.time_left() <= RETRY {
                return 0;
            }
            injection.context.sleep(RETRY).await;
        }
        1
    }
}
