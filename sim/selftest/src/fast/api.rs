//! Imitates what a node's services do with a call: validate it, pass it to the replica, and build the answer.
use detcd_core::{
    error::RequestError,
    limits::TXN_OPS_MAX,
    mvcc::{RangeResult, Record},
    replica::{self, Input, LeaseRequest, Proposal},
    state_machine::{
        OpResponse, Response, StateMachine,
        command::{self, Caller, Command},
    },
    types::{LeaseId, Revision, Ticket, TraceId},
};
use detcd_history::{
    Answer, Body, CHANGE_TRACE, Compact, Grant, KeyValue, Lease, OpId, OperationAnswer, Outcome, Request, TimeToLive,
};
use detcd_node::api::{check, status};
use detcd_sim_core::workload::{convert, failure};

use super::{Process, World};

/// Converts a key or lease request into a command, if it is valid.
fn command(request: &Request) -> Result<Command, RequestError> {
    Ok(match request {
        Request::Put(put) => {
            let put = convert::put(put);
            check::put(&put).map(|()| Command::Put(put.into()))?
        }
        Request::Range(range) => {
            let range = convert::range(range);
            Command::Range(check::range(&range).and_then(|()| range.try_into())?)
        }
        Request::Delete(delete) => {
            let delete = convert::delete(delete);
            check::delete(&delete).map(|()| Command::Delete(delete.into()))?
        }
        Request::Txn(txn) => {
            let txn = convert::txn(txn);
            let txn: command::Txn = check::operations(&txn, TXN_OPS_MAX).and_then(|()| txn.try_into())?;
            check::duplicates(&txn).map(|()| Command::Txn(txn))?
        }
        Request::Compact(Compact { revision, .. }) => Command::Compact { revision: Revision(*revision) },
        Request::Grant(Grant { lease, ttl }) => Command::LeaseGrant { id: LeaseId(*lease), ttl: *ttl, ttl_min: None },
        Request::Revoke(Lease { lease }) => Command::LeaseRevoke { id: LeaseId(*lease) },
        Request::Renew(_) | Request::TimeToLive(_) | Request::Leases => Command::Nothing,
        Request::Concurrency(_) | Request::Maintenance(_) | Request::Auth(_) => {
            unreachable!("the scenario has no such call")
        }
    })
}

impl World {
    pub(super) fn serve(&mut self, process: Process, op: OpId) {
        let Some(request) = self.clients.request(op) else { return };
        let (ticket, status) = (Ticket(op.0), self.status(process.node).expect("the process runs"));
        let command = match command(&request) {
            Ok(_) if status.is_learner && !request.is_for_learners() => Err(RequestError::NotForLearners),
            command => command,
        };
        match (command, &*request) {
            (Err(error), _) => self.answer(process, op, Err(error)),
            (_, &(Request::Renew(Lease { lease }) | Request::TimeToLive(TimeToLive { lease, .. }))) => {
                let (renews, received) = (matches!(*request, Request::Renew(_)), self.clock(process));
                self.clients.note_revision(op, status.revision);
                self.step(process, Input::Lease(LeaseRequest { ticket, id: LeaseId(lease), renews, received }));
            }
            (Ok(command), _) if request.writes() => {
                let (trace, caller, command) = (TraceId(op.0), Caller::default(), command.encode());
                self.step(process, Input::Propose(Proposal { ticket, trace, caller, command }));
            }
            _ if request.is_serializable() => self.read_is_ready(process, ticket, Ok(())),
            _ => self.step(process, Input::Read { ticket }),
        }
    }

    pub(super) fn read_is_ready(&mut self, process: Process, ticket: Ticket, result: Result<(), RequestError>) {
        let op = OpId(ticket.0);
        let (Some(request), Some(running)) = (self.clients.request(op), self.running(process)) else { return };
        let state = running.replica.state_machine();
        let answer = result.and_then(|()| read(&request, state)).map(|body| (state.store.revision(), body));
        self.answer(process, op, answer);
    }

    pub(super) fn respond(&mut self, process: Process, ticket: Ticket, answer: replica::Answer) {
        if self.random_operators.wait_for(ticket) {
            return self.random_operator_is_answered(ticket, answer.result);
        }
        if ticket.0 & CHANGE_TRACE != 0 {
            return self.operator_is_answered(ticket, answer.result);
        }
        let op = OpId(ticket.0);
        let (Some(request), revision) = (self.clients.request(op), self.clients.revision(op)) else { return };
        let Some(running) = self.running(process) else { return };
        let body = match (&*request, answer.result) {
            (Request::Renew(_), Ok(Response::LeaseTime { ttl, .. })) => Ok((revision, Body::Renew { ttl })),
            (Request::Renew(_), Err(RequestError::LeaseNotFound)) => Ok((revision, Body::Renew { ttl: 0 })),
            (Request::TimeToLive(asked), result) => {
                time_to_live(*asked, result, running.replica.state_machine()).map(|body| (answer.revision, body))
            }
            (Request::Compact(_), Ok(Response::Done)) => Ok((answer.revision, Body::Compact)),
            (Request::Revoke(_), Ok(Response::Done)) => Ok((answer.revision, Body::Revoke)),
            (_, result) => result.map(|response| (answer.revision, body(response))),
        };
        self.answer(process, op, body);
    }

    fn answer(&mut self, process: Process, op: OpId, answer: Result<(Revision, Body), RequestError>) {
        let (Some(request), Some(own)) = (self.clients.request(op), self.status(process.node)) else { return };
        let outcome = match answer {
            Ok((revision, body)) => {
                let member = self.machine(process.node).member.0;
                Outcome::Ok(Answer { member, revision: revision.0, term: own.term.0, body })
            }
            Err(error) => failure(&request, &status(error)),
        };
        self.send_outcome(op, outcome);
    }
}

fn read(request: &Request, state: &StateMachine) -> Result<Body, RequestError> {
    Ok(match command(request)? {
        Command::Range(range) => range_body(state.store.range(&range.range, &range.options)?, range.keys_only),
        Command::Txn(txn) => body(state.read_txn(&txn)?),
        _ => Body::Leases(state.leases.iter().map(|(id, _)| id.0).collect()),
    })
}

fn time_to_live(
    asked: TimeToLive,
    result: Result<Response, RequestError>,
    state: &StateMachine,
) -> Result<Body, RequestError> {
    match (result, state.leases.get(LeaseId(asked.lease))) {
        (Ok(Response::LeaseTime { ttl, left_ms }), Some(lease)) => {
            let keys = lease.keys.iter().filter(|_| asked.keys).map(|key| convert::text(key)).collect();
            Ok(Body::TimeToLive { granted: ttl, left: (left_ms / 1_000) as i64, keys })
        }
        (Ok(_) | Err(RequestError::LeaseNotFound), _) => {
            Ok(Body::TimeToLive { granted: 0, left: -1, keys: Vec::new() })
        }
        (Err(error), _) => Err(error),
    }
}

fn body(response: Response) -> Body {
    let operation = |OpResponse { revision, response }| {
        // As in etcd, a nested transaction has an empty header.
        let revision = if matches!(response, Response::Txn { .. }) { 0 } else { revision.0 };
        OperationAnswer { revision, body: body(response) }
    };
    match response {
        Response::Put { previous } => Body::Put { previous: previous.as_ref().map(key_value) },
        Response::Range { result, keys_only } => range_body(result, keys_only),
        Response::DeferredTxn(txn) => body(txn.answer()),
        Response::DeferredRange(range) => range_body(range.read(), range.keys_only()),
        Response::Delete { deleted, previous } => {
            Body::Delete { deleted, previous: previous.iter().map(key_value).collect() }
        }
        Response::Txn { succeeded, responses } => {
            Body::Txn { succeeded, responses: responses.into_iter().map(operation).collect() }
        }
        Response::LeaseGrant { id, ttl } => Body::Grant { lease: id.0, ttl },
        other => Body::Malformed(format!("the answer to another request: {other:?}")),
    }
}

fn range_body(RangeResult { records, count, more }: RangeResult, keys_only: bool) -> Body {
    let shown = |record| if keys_only { KeyValue { value: "".into(), ..key_value(record) } } else { key_value(record) };
    Body::Range { kvs: records.iter().map(shown).collect(), count, more }
}

pub fn key_value(record: &Record) -> KeyValue {
    let fields = record.fields();
    KeyValue {
        key: convert::text(fields.key),
        value: fields.value.with(convert::text),
        created: fields.created.0,
        modified: record.modified().0,
        version: fields.version,
        lease: fields.lease.0,
    }
}
