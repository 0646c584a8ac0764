//! A linearizability checker for histories of registers, key-value stores, locks and sets, including those of Jepsen,
//! of Porcupine and of etcd's robustness tests.
//!
//! A history is linearizable if its operations can be put into an order, called a linearization, that meets two
//! conditions. First, a store that executes the operations one at a time in this order gives the recorded answers.
//! Second, if A returned before B was called, A comes before B.
//!
//! The algorithm is that of Wing and Gong ("Testing and verifying concurrent objects", 1993), a depth-first search for
//! a linearization, with two refinements:
//! - Lowe ("Testing for linearizability", 2017): a cache of the configurations that were tried, so that none is tried
//!   twice.
//! - Horn and Kroening ("Faster linearizability checking via P-compositionality", 2015): keys do not depend on each
//!   other, so each key is searched by itself.
//!
//! The search is exponential in the number of concurrent operations, so it has a budget. The length of a history costs
//! little. Operations without an answer are the hard part, and `search` has further methods for them.
//!
//! - `operation.rs` defines operations and models, and `models` has the models for the supported file formats.
//! - `search` is the search, and `verdict.rs` its result.
//! - `formats` reads a file into a history (`history.rs`), with its times (`time.rs`). `order.rs` decides whether lines
//!   or times order it, and `judge.rs` gives it a verdict with counts. `page.rs` shows the verdict as a web page.
//!
//! `formats` also reads histories of transactions, queues and logs, which `detcd-anomalies` checks. This crate uses no
//! other crate of detcd.
mod excerpt;
mod formats;
mod history;
mod judge;
mod models;
mod operation;
mod order;
mod page;
mod search;
#[cfg(test)]
mod tests;
mod time;
mod verdict;

pub use detcd_anomalies::{Claims, Delivery, Isolation, MessageOrder};

pub use self::{
    excerpt::ParseError,
    formats::{
        Format, check_file, check_text,
        etcd_report::EtcdReport,
        text::{decode, read_all},
    },
    history::{Counts, Order},
    judge::{Judgement, Options},
    models::{Answer, Kv, KvAction, KvOp, RegisterAction, RegisterOp, Registers, Value},
    operation::{Effect, Impossible, Model, Operation},
    search::{Budget, check_history},
    verdict::{Located, Stuck, Verdict, Violation},
};
