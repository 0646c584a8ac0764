//! The calls of a repro file. Clients make them instead of random ones, so that a repro file still makes the same calls
//! after the generator of random calls has changed.
use detcd_history::{Concurrency, Event, NodeNumber, OpId, Request, Stamped, Token};
use serde::{Deserialize, Serialize};

/// The longest that a client waits for any answer.
const WAIT_MS_MAX: u64 = 60_000;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PlannedCall {
    /// The time at which the call is made, in microseconds since the run began.
    pub at_us: u64,
    pub client: u64,
    /// Reports name the call by this number.
    pub call: u64,
    /// The number of the node that is called.
    pub node: usize,
    pub request: Request,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<Token>,
}

impl PlannedCall {
    /// The calls that clients made in a run.
    pub fn all(history: &[Stamped]) -> Vec<PlannedCall> {
        let planned = history.iter().filter_map(|stamped| match &stamped.event {
            Event::Call { op, client, node, request, token, .. } => Some(PlannedCall {
                at_us: stamped.at.0 / 1_000,
                client: *client,
                call: op.call(),
                node: node.0,
                request: request.clone(),
                token: token.clone(),
            }),
            _ => None,
        });
        planned.collect()
    }

    /// Returns the reason why no client can make this call, or `None` if the call is valid.
    pub fn mistake(&self) -> Option<String> {
        const NO_LEASE: &str =
            "the member would choose a lease that no other call can name; expected another lease than 0";
        match &self.request {
            Request::Txn(_) if !is_operation(&self.request) => {
                Some("expected only put, range, delete and txn in a transaction".into())
            }
            Request::Grant(grant) if grant.lease == 0 => Some(NO_LEASE.into()),
            Request::Concurrency(
                Concurrency::Lock { contender, .. }
                | Concurrency::Campaign { contender, .. }
                | Concurrency::Proclaim { contender, .. },
            ) if contender.lease == 0 => Some(NO_LEASE.into()),
            Request::Concurrency(
                Concurrency::Lock { wait_ms, .. }
                | Concurrency::Campaign { wait_ms, .. }
                | Concurrency::Observe { wait_ms, .. },
            ) if *wait_ms > WAIT_MS_MAX => Some(format!("expected a wait_ms of at most {WAIT_MS_MAX}")),
            _ => None,
        }
    }

    pub fn op(&self) -> OpId {
        OpId::new(self.client, self.call)
    }

    pub fn node(&self) -> NodeNumber {
        NodeNumber(self.node)
    }
}

fn is_operation(request: &Request) -> bool {
    match request {
        Request::Txn(txn) => txn.success.iter().chain(&txn.failure).all(is_operation),
        _ => matches!(request, Request::Put(_) | Request::Range(_) | Request::Delete(_)),
    }
}
