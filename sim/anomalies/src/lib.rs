//! Finds the anomalies in histories of transactions, queues and logs. An anomaly is a small set of calls that together
//! break a promise of the store.
//!
//! Each value is written only once, so a read shows which call it has seen. The checks therefore need no search for an
//! order of the calls, and their time grows about linearly with the history.
//!
//! - `call.rs` defines the calls of a history, `claims.rs` what they are held to, and `report.rs` the result.
//! - `transactions` checks an isolation level, and `messages` the promises of a queue or a log.
//! - `drawing.rs` draws a cycle of transactions.
//!
//! This crate reads no files and uses no other crate. `detcd-linearizability` reads the formats.
mod call;
mod claims;
mod drawing;
mod messages;
mod report;
mod transactions;

pub use self::{
    call::{Atom, Call, Outcome},
    claims::Claims,
    drawing::escaped,
    messages::{Delivery, LogOp, MessageOrder, Promises, QueueOp, Record, check_log, check_queue},
    report::{Anomaly, Dependency, RepeatedValue, Report, Witness},
    transactions::{Isolation, Step, Transaction, check_transactions},
};
