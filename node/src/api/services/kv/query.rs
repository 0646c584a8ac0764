//! The requests of the service `etcdserverpb.KV` that only read.
use detcd_core::state_machine::{
    StateMachine,
    auth::Action,
    command::{Op, Range, Txn},
};
use tonic::Status;

use crate::{
    api::grpc::{answer::Answer, status::status},
    long_work::deferred::read_all,
    proto::etcdserverpb::ResponseHeader,
};

pub enum Query {
    Range(Range),
    /// A range whose answer is a stream of messages.
    RangeStream(Range),
    Txn(Txn),
}

/// Returns whether the transaction needs no log entry. As in etcd's `IsTxnReadonly`, a nested transaction counts as a
/// write.
pub fn reads_only(txn: &Txn) -> bool {
    txn.success.iter().chain(&txn.failure).all(|op| matches!(op, Op::Range(_)))
}

impl Query {
    pub fn action(&self) -> Action<'_> {
        match self {
            Query::Range(range) | Query::RangeStream(range) => Action::Read(&range.range),
            Query::Txn(txn) => Action::Txn(txn),
        }
    }

    fn ranges(&self) -> impl Iterator<Item = &Range> {
        let (range, ops) = match self {
            Query::Range(range) | Query::RangeStream(range) => (Some(range), [&[][..]; 2]),
            Query::Txn(txn) => (None, [&txn.success[..], &txn.failure[..]]),
        };
        let in_txn =
            ops.into_iter().flatten().filter_map(|op| if let Op::Range(range) = op { Some(&**range) } else { None });
        range.into_iter().chain(in_txn)
    }

    pub fn is_serializable(&self) -> bool {
        self.ranges().all(|range| range.serializable)
    }

    /// Returns an upper bound for the number of records that the query looks at.
    pub fn work(&self, view: &StateMachine) -> usize {
        match self {
            Query::Range(range) | Query::RangeStream(range) => view.store.range_cost(&range.range, &range.options),
            Query::Txn(txn) => view.read_work(txn),
        }
    }

    /// Returns an upper bound for the number of records in the answer.
    pub fn returned(&self, view: &StateMachine) -> usize {
        self.ranges().map(|range| view.store.range_len_max(&range.range, &range.options)).sum()
    }

    pub fn answer(&self, view: &StateMachine, header: &ResponseHeader) -> Result<Answer, Status> {
        let read = |range: &Range| view.store.range(&range.range, &range.options).map_err(status);
        Ok(match self {
            Query::Range(range) => Answer::range(header, read(range)?, range.keys_only),
            Query::RangeStream(range) => Answer::range_stream(header, read(range)?, range.keys_only),
            Query::Txn(txn) => {
                let mut outcome = view.read_txn(txn).map_err(status)?;
                read_all(&mut outcome, &mut 0)?;
                Answer::of(header, outcome)
            }
        })
    }
}
