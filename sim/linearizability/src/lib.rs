//! A linearizability checker for histories of registers and key-value stores, including those of Jepsen and Porcupine.
//!
//! A history is linearizable if there is one order of its operations, a linearization, in which a store that executes
//! one operation at a time gives the same answers, and in which no operation comes before one that had returned before
//! it was called.
//!
//! The algorithm is that of Wing and Gong ("Testing and verifying concurrent objects", 1993), a depth-first search for
//! a linearization, with two refinements:
//! - Lowe ("Testing for linearizability", 2017): a cache of the configurations that were tried, so that none is tried
//!   twice.
//! - Horn and Kroening ("Faster linearizability checking via P-compositionality", 2015): keys do not depend on each
//!   other, so each key is searched by itself.
//!
//! The search is exponential in the number of concurrent operations, so it has a budget. The length of a history costs
//! little. The checker uses calls and answers only, and no revision or log index that the cluster reports.
//!
//! - `operation.rs` defines operations and models, `models.rs` has the models of a register and of a key-value store.
//! - `search` is the search, and `verdict.rs` its result.
//! - `formats` reads a file into a history (`history.rs`), with its times (`time.rs`). `order.rs` decides whether lines
//!   or times order it, and `judge.rs` gives it a verdict with counts.
//!
//! This crate uses no other crate of detcd.
mod excerpt;
mod formats;
mod history;
mod judge;
mod models;
mod operation;
mod order;
mod search;
#[cfg(test)]
mod tests;
mod time;
mod verdict;

pub use self::{
    excerpt::ParseError,
    formats::{
        Format, check_file, check_text,
        text::{decode, read_all},
    },
    history::{Counts, Order},
    judge::{Judgement, Options},
    models::{Answer, Kv, KvAction, KvOp, RegisterAction, RegisterOp, Registers, Value},
    operation::{Model, Operation},
    search::{Budget, check_history},
    verdict::{Stuck, Verdict, Violation},
};
